//! Reads and replaces PEM files. Errors name the file and the remedy.

use super::TlsError;
use crate::config::text_file;
use quorate_core::base::Arrange;
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use std::net::IpAddr;
use std::path::Path;
use x509_parser::extensions::GeneralName;
use zeroize::Zeroizing;

/// The size limit of a PEM file. A bundle of all public CAs has about 250 KiB.
const PEM_BYTES_MAX: u64 = 8 << 20;

/// The parsed fields of a certificate. None of them is verified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Certificate {
    /// The subject's common name, if it has exactly one.
    pub name: Option<String>,
    /// The host names and IP addresses for which it is valid.
    pub hosts: Vec<String>,
    /// The end of its validity, in seconds since 1970.
    pub expires: i64,
    pub(super) serial: Vec<u8>,
    pub(super) subject: Vec<u8>,
    pub(super) issuer: Vec<u8>,
    pub(super) public_key: Vec<u8>,
}

impl Certificate {
    /// The first certificate in a PEM file.
    pub fn read(path: &Path) -> Result<Certificate, TlsError> {
        Certificate::parse(&certificates(path)?[0])
            .ok_or_else(|| invalid(path, "its first certificate is not valid X.509"))
    }

    /// Parses a DER certificate.
    pub(crate) fn parse(der: &[u8]) -> Option<Certificate> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let names: Vec<_> = certificate.subject().iter_common_name().collect();
        let host = |name: &GeneralName<'_>| match name {
            GeneralName::DNSName(name) => Some(name.to_string()),
            GeneralName::IPAddress(bytes) => {
                let short = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                short
                    .or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from))
                    .ok()
                    .map(|ip| ip.to_string())
            }
            _ => None,
        };
        let alternatives = certificate.subject_alternative_name().ok()?;
        Some(Certificate {
            name: if let [name] = names[..] { name.as_str().ok().map(str::to_owned) } else { None },
            hosts: alternatives
                .iter()
                .flat_map(|names| &names.value.general_names)
                .filter_map(host)
                .collect(),
            expires: certificate.validity().not_after.timestamp(),
            serial: certificate.raw_serial().to_vec(),
            subject: certificate.subject().as_raw().to_vec(),
            issuer: certificate.issuer().as_raw().to_vec(),
            public_key: certificate.public_key().raw.to_vec(),
        })
    }

    /// The last day of its validity, as YYYY-MM-DD in UTC.
    pub fn expiry_date(&self) -> String {
        time::OffsetDateTime::from_unix_timestamp(self.expires)
            .map_or_else(|_| "never".into(), |time| time.date().to_string())
    }
}

pub(super) fn invalid(path: &Path, why: impl std::fmt::Display) -> TlsError {
    TlsError(format!("cannot use {}: {why}", path.display()))
}

pub(super) fn text(path: &Path) -> Result<Zeroizing<String>, TlsError> {
    text_file::read(path, PEM_BYTES_MAX).map_err(|error| match error.kind() {
        std::io::ErrorKind::InvalidData => {
            invalid(path, format!("{error}; convert DER or PKCS#12 to PEM with openssl"))
        }
        _ => invalid(path, format!("{error}; check its path and its owner")),
    })
}

/// Parses all PEM sections of one kind, and fails if there is none. `label` is the text after BEGIN.
fn items<T: PemObject>(path: &Path, text: &str, label: &str) -> Result<Vec<T>, TlsError> {
    // Text that was pasted from YAML or from a web page is often indented.
    let text = Zeroizing::new(text.split(['\r', '\n']).map(str::trim).collect::<Vec<_>>().join("\n"));
    match T::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<T>, _>>() {
        Ok(items) if items.is_empty() => {
            Err(invalid(path, format!("it has no -----BEGIN {label}----- section")))
        }
        Ok(items) => Ok(items),
        Err(_) => Err(invalid(path, "a PEM section is cut off or is not Base64; copy the file again")),
    }
}

/// The certificates in a PEM file, at least one.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    certificates_in(path, &text(path)?)
}

pub(super) fn certificates_in(path: &Path, text: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    items(path, text, "CERTIFICATE")
}

pub(super) fn revocations(
    path: Option<&Path>,
) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    path.map_or(Ok(Vec::new()), |path| items(path, &text(path)?, "X509 CRL"))
}

/// The issuer and the serial number of each revoked certificate.
pub(super) type Revoked = std::collections::HashSet<(Vec<u8>, Vec<u8>)>;

/// Returns the revocation lists, longest first, and all the certificates that they revoke. The order matters
/// because a verifier reads only the first list that applies.
pub(super) fn effective_revocations(
    path: Option<&Path>,
) -> Result<(Vec<CertificateRevocationListDer<'static>>, Revoked), TlsError> {
    let Some(path) = path else { return Ok(Default::default()) };
    let (mut lists, mut scopes, mut all) = (Vec::new(), Vec::new(), Revoked::new());
    for der in revocations(Some(path))? {
        let (_, list) = x509_parser::parse_x509_crl(&der).map_err(|error| invalid(path, error))?;
        let issuer = list.issuer().as_raw().to_vec();
        let revoked = Revoked::from_iter(
            list.iter_revoked_certificates().map(|it| (issuer.clone(), it.raw_serial().into())),
        );
        let point = list
            .extensions()
            .iter()
            .find(|it| it.oid == x509_parser::oid_registry::OID_X509_EXT_ISSUER_DISTRIBUTION_POINT);
        lists.push((revoked, (issuer, point.map(|it| it.value.to_vec())), der));
    }
    lists.arrange_by_key(|(revoked, ..)| std::cmp::Reverse(revoked.len()));
    for (revoked, scope, _) in &lists {
        if scopes.contains(&scope) && !revoked.is_subset(&all) {
            return Err(invalid(
                path,
                "it has two lists of one CA, and neither contains the other; keep only the newest full list in tls.crl_file",
            ));
        }
        scopes.push(scope);
        all.extend(revoked.iter().cloned());
    }
    Ok((lists.into_iter().map(|(.., der)| der).collect(), all))
}

pub(super) fn roots<'a>(paths: impl IntoIterator<Item = &'a Path>) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for path in paths {
        if roots.add_parsable_certificates(certificates(path)?).0 == 0 {
            return Err(invalid(path, "none of its certificates is valid X.509"));
        }
    }
    Ok(roots)
}

/// The keys in a file. It holds two while a certificate is renewed.
pub(super) fn keys(path: &Path) -> Result<Vec<PrivateKeyDer<'static>>, TlsError> {
    let text = text(path)?;
    if text.contains("ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(invalid(
            path,
            "the key has a passphrase; remove it with `openssl pkey -in OLD -out NEW`",
        ));
    }
    items(path, &text, "PRIVATE KEY")
}

/// A certificate chain with its key, and the key's index in its file.
pub(super) fn identity(
    chain: &[CertificateDer<'static>],
    (cert_file, key_file): (&Path, &Path),
    provider: &CryptoProvider,
) -> Result<(CertifiedKey, usize), TlsError> {
    let mut why = String::new();
    for (index, key) in keys(key_file)?.into_iter().enumerate() {
        why = match CertifiedKey::from_der(chain.to_vec(), key, provider) {
            Ok(identity) => return Ok((identity, index)),
            Err(rustls::Error::InconsistentKeys(_)) => format!(
                "the key does not belong to the first certificate in {}; put the certificate before those of its CAs",
                cert_file.display()
            ),
            Err(rustls::Error::InvalidCertificate(error)) => {
                return Err(invalid(
                    cert_file,
                    format!("{error}; issue an X.509 v3 certificate with a subjectAltName"),
                ));
            }
            Err(_) => "the key is not RSA of at least 2048 bits, ECDSA or Ed25519".into(),
        };
    }
    Err(invalid(key_file, why))
}

/// Replaces or creates a file atomically and durably. An existing file keeps its mode and, as far as the caller may, its owner.
pub fn replace(path: &Path, text: &str, mode: u32) -> Result<(), TlsError> {
    crate::fs::update(path, text.as_bytes(), mode).map_err(|error| {
        TlsError(format!("cannot write {}: {error}; its directory must be writable", path.display()))
    })
}
