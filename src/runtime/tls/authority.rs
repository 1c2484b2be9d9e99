//! [`Authority`]: a small CA that issues and revokes the certificates of one cluster. All its keys are ECDSA P-256, which every client supports.

use super::TlsError;
use super::files::{self, Certificate};
use crate::io::clock;
use crate::io::entropy::{Entropy, SystemEntropy};
use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PublicKeyData,
    RevokedCertParams, SerialNumber, SubjectPublicKeyInfo,
};
use rustls::pki_types::{CertificateDer, UnixTime};
use std::path::Path;
use time::{Duration, OffsetDateTime};
use zeroize::Zeroizing;

/// How long a new CA's certificate is valid. A revocation list's next update is set equally far ahead.
const AUTHORITY_DAYS: u32 = 3650;
/// A certificate is valid from this long ago, for hosts whose clocks are behind.
const BACKDATE: Duration = Duration::DAY;

/// A CA with its key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: Certificate,
    /// The CA's key identifier, which its revocation lists repeat.
    key_id: Vec<u8>,
    /// The CA's certificate, followed by those of its known issuers.
    chain: Vec<CertificateDer<'static>>,
}

/// The subject of a certificate to issue.
#[derive(Clone, Debug)]
pub struct Subject {
    /// The common name.
    pub name: String,
    /// Host names and IP addresses. Without any, the certificate is for a client and cannot be used to serve.
    pub hosts: Vec<String>,
    /// How long the certificate is valid.
    pub days: u32,
}

impl Subject {
    /// The usual lifetime of a certificate.
    pub const DAYS: u32 = 365;
}

/// A certificate and its key, as PEM.
pub struct Issued {
    pub certificate: String,
    pub key: Zeroizing<String>,
}

impl Authority {
    /// Creates a CA, and returns it with the contents of its files.
    pub fn create() -> Result<(Authority, Issued), TlsError> {
        let name = format!("Quorate CA {:016x}", SystemEntropy.seed());
        let mut params = params(&Subject { name, hosts: Vec::new(), days: AUTHORITY_DAYS })?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = generate_key()?;
        let own = params.self_signed(&key).map_err(failed)?;
        let issued = Issued { certificate: own.pem(), key: Zeroizing::new(key.serialize_pem()) };
        let certificate = Certificate::parse(own.der()).expect("rcgen writes valid certificates");
        let key_id = params.key_identifier(&key);
        Ok((
            Authority {
                issuer: Issuer::new(params, key),
                certificate,
                key_id,
                chain: vec![own.der().clone()],
            },
            issued,
        ))
    }

    /// Opens the CA of `key_file`, whose certificate is one of those in `ca_file`.
    pub fn open(ca_file: &Path, key_file: &Path) -> Result<Authority, TlsError> {
        let key =
            KeyPair::try_from(&files::keys(key_file)?[0]).map_err(|error| files::invalid(key_file, error))?;
        let is_own = |certificate: &Certificate| certificate.public_key == key.subject_public_key_info();
        let mut all = files::certificates(ca_file)?.into_iter();
        let Some((certificate, der)) =
            all.find_map(|der| Some((Certificate::parse(&der).filter(is_own)?, der)))
        else {
            let why = format!(
                "the key belongs to no certificate in {}; pass the key of that CA",
                ca_file.display()
            );
            return Err(files::invalid(key_file, why));
        };
        let key_id = key_id(&der).unwrap_or_else(|| CertificateParams::default().key_identifier(&key));
        let issuer = Issuer::from_ca_cert_der(&der, key).map_err(|error| files::invalid(ca_file, error))?;
        if !x509_parser::parse_x509_certificate(&der).is_ok_and(|(_, it)| it.is_ca() || it.version().0 == 0) {
            return Err(files::invalid(
                key_file,
                "its certificate is not marked as a CA; pass the key of a CA",
            ));
        }
        let (mut others, mut chain, mut top) =
            (files::certificates(ca_file)?, vec![der], certificate.clone());
        while top.issuer != top.subject
            && let Some((at, above)) = others.iter().enumerate().find_map(|(at, der)| {
                Some((at, Certificate::parse(der).filter(|it| it.subject == top.issuer)?))
            })
        {
            chain.push(others.swap_remove(at));
            top = above;
        }
        Ok(Authority { issuer, certificate, key_id, chain })
    }

    /// Issues a certificate with a new key.
    pub fn issue(&self, subject: &Subject) -> Result<Issued, TlsError> {
        let key = generate_key()?;
        Ok(Issued { certificate: self.sign(subject, &key)?, key: Zeroizing::new(key.serialize_pem()) })
    }

    /// Issues a certificate for a public key in PEM, whose private half stays with its owner.
    pub fn certify(&self, subject: &Subject, public_key: &str) -> Result<String, TlsError> {
        self.sign(subject, &SubjectPublicKeyInfo::from_pem(public_key).map_err(failed)?)
    }

    fn sign(&self, subject: &Subject, key: &impl PublicKeyData) -> Result<String, TlsError> {
        let (issued_at, mut params) = (now().unix_timestamp(), params(subject)?);
        (params.is_ca, params.use_authority_key_identifier_extension) = (IsCa::ExplicitNoCa, true);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params
            .extended_key_usages
            .extend((!subject.hosts.is_empty()).then_some(ExtendedKeyUsagePurpose::ServerAuth));
        let issued = params.signed_by(key, &self.issuer).map_err(failed)?;
        self.verify(issued.der(), issued_at).map_err(|why| {
            TlsError(format!(
                "clients would refuse this CA's certificate for {}: {why}; use another CA",
                subject.name
            ))
        })?;
        let mut pem = issued.pem();
        // A client that trusts only the root needs the CAs below it.
        for der in
            self.chain.iter().filter(|der| Certificate::parse(der).is_some_and(|it| it.issuer != it.subject))
        {
            let lines = String::from_iter(der.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n"));
            pem += &format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n");
        }
        Ok(pem)
    }

    /// Checks that a client would accept `issued` at the time `at`, in seconds since 1970.
    fn verify(&self, issued: &CertificateDer<'_>, at: i64) -> Result<(), Box<dyn std::error::Error>> {
        if self.certificate.expires < at {
            return Err(format!("the CA expired on {}", self.certificate.expiry_date()).into());
        }
        let (mut roots, (top, between)) =
            (rustls::RootCertStore::empty(), self.chain.split_last().expect("it has its own certificate"));
        roots.add(top.clone())?;
        let verifier =
            rustls::server::WebPkiClientVerifier::builder_with_provider(roots.into(), super::provider(false))
                .build()?;
        match verifier.verify_client_cert(
            issued,
            between,
            UnixTime::since_unix_epoch(std::time::Duration::from_secs(at as u64)),
        ) {
            // A CA that is restricted to server certificates is good enough for a node.
            Ok(_)
            | Err(rustls::Error::InvalidCertificate(rustls::CertificateError::InvalidPurposeContext {
                ..
            })) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// A revocation list without entries, as PEM.
    pub fn empty_revocations(&self) -> Result<String, TlsError> {
        self.sign_revocations(Vec::new())
    }

    /// Adds a certificate to this CA's list in `crl_file`. The lists of other CAs in that file stay.
    pub fn revoke(&self, certificate: &Certificate, crl_file: &Path) -> Result<(), TlsError> {
        if certificate.issuer != self.certificate.subject {
            return Err(TlsError("another CA has issued this certificate; revoke it there".into()));
        }
        let entry = |serial: &[u8], revocation_time| RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial),
            revocation_time,
            reason_code: None,
            invalidity_date: None,
        };
        let (mut entries, mut others) = (vec![entry(&certificate.serial, now())], String::new());
        let existing = Some(crl_file).filter(|path| path.exists());
        let text = existing.map(files::text).transpose()?.unwrap_or_default();
        for (der, section) in files::revocations(existing)?.iter().zip(text.split(CRL_BEGIN).skip(1)) {
            let (_, list) =
                x509_parser::parse_x509_crl(der).map_err(|error| files::invalid(crl_file, error))?;
            if list.issuer().as_raw() != self.certificate.subject {
                others += &format!("{CRL_BEGIN}{}\n", section.trim_end());
                continue;
            }
            let earlier =
                list.iter_revoked_certificates().filter(|old| old.raw_serial() != certificate.serial);
            entries.extend(earlier.map(|old| entry(old.raw_serial(), old.revocation_date.to_datetime())));
        }
        files::replace(crl_file, &(self.sign_revocations(entries)? + &others), 0o644)
    }

    fn sign_revocations(&self, revoked_certs: Vec<RevokedCertParams>) -> Result<String, TlsError> {
        let params = CertificateRevocationListParams {
            this_update: now() - BACKDATE,
            next_update: now() + Duration::days(AUTHORITY_DAYS.into()),
            crl_number: SerialNumber::from(revoked_certs.len() as u64 + 1),
            issuing_distribution_point: None,
            revoked_certs,
            key_identifier_method: KeyIdMethod::PreSpecified(self.key_id.clone()),
        };
        params.signed_by(&self.issuer).and_then(|list| list.pem()).map_err(failed)
    }
}

const CRL_BEGIN: &str = "-----BEGIN X509 CRL-----";

fn key_id(der: &[u8]) -> Option<Vec<u8>> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    certificate.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        x509_parser::extensions::ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
        _ => None,
    })
}

pub(super) fn generate_key() -> Result<KeyPair, TlsError> {
    KeyPair::generate().map_err(failed)
}

fn params(subject: &Subject) -> Result<CertificateParams, TlsError> {
    let mut params = CertificateParams::new(subject.hosts.clone()).map_err(failed)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject.name.as_str());
    (params.not_before, params.not_after) = (now() - BACKDATE, now() + Duration::days(subject.days.into()));
    Ok(params)
}

fn now() -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH + Duration::seconds((clock::wall().0 / 1000) as i64)
}

fn failed(error: rcgen::Error) -> TlsError {
    TlsError(format!("cannot issue a certificate: {error}"))
}
