//! [`Credentials`]: a node's certificate, key and trust anchors, and their reload and renewal while it runs.

use super::connector::host_of;
use super::files::{self, Certificate};
use super::{Connector, TlsError, Trust, provider, versions};
use crate::config::{ClientCerts, Tls};
use crate::meter::{Metered, Report};
use quorate_core::base::{Latest, SharedCounter, lock};
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use zeroize::Zeroizing;

/// Replaces rustls's unreadable text for this error, which every certificate made by a plain
/// `openssl req -x509` causes.
const IS_CA: &str = "it is marked as a CA, and needs basicConstraints=CA:FALSE";

/// The certificate, key and trust anchors that a node serves TLS with. Clones share one state.
#[derive(Clone)]
pub struct Credentials {
    settings: Arc<Tls>,
    post_quantum: bool,
    loaded: Latest<Loaded>,
    /// Held while the files are read or written, so that a reload never sees a half-finished renewal.
    files: Arc<Mutex<()>>,
    /// The number of times that changed files were loaded.
    pub(super) reloads: SharedCounter,
    /// 1 while the files have changed but cannot be used, so that the previous credentials are still served.
    is_stale: SharedCounter,
}

/// Everything that is built from one version of the TLS files.
struct Loaded {
    clients: Arc<ServerConfig>,
    admin: Arc<ServerConfig>,
    admin_verifier: Arc<dyn rustls::server::danger::ClientCertVerifier>,
    revoked: files::Revoked,
    connector: Connector,
    certificate: Certificate,
    /// The digest of the files from which this was built.
    digest: blake3::Hash,
}

impl Credentials {
    /// Loads the files that `settings` names.
    pub fn load(settings: &Tls, post_quantum: bool) -> Result<Credentials, TlsError> {
        Ok(Credentials {
            loaded: Latest::new(Loaded::read(settings, post_quantum)?),
            settings: Arc::new(settings.clone()),
            post_quantum,
            files: Arc::default(),
            reloads: SharedCounter::default(),
            is_stale: SharedCounter::default(),
        })
    }

    /// Reads the files again, and returns whether they had changed. After an error, the previous ones stay in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let _files = self.lock();
        let has_changed = digest(&self.settings) != self.loaded.latest().digest;
        let next = has_changed.then(|| Loaded::read(&self.settings, self.post_quantum)).transpose();
        self.is_stale.set(next.is_err().into());
        if let Some(next) = next? {
            self.loaded.put(next);
            self.reloads.add(1);
        }
        Ok(has_changed)
    }

    pub(super) fn for_clients(&self) -> Arc<ServerConfig> {
        self.loaded.latest().clients.clone()
    }
    /// Whether the current revocation lists revoke any certificate of a chain.
    pub fn revokes(&self, chain: &[CertificateDer<'_>]) -> bool {
        let revoked = &self.loaded.latest().revoked;
        !revoked.is_empty()
            && chain
                .iter()
                .filter_map(|der| Certificate::parse(der))
                .any(|it| revoked.contains(&(it.issuer, it.serial)))
    }

    /// The server configuration for the next connection to the admin endpoint.
    pub fn for_admin(&self) -> Arc<ServerConfig> {
        self.loaded.latest().admin.clone()
    }
    /// Accepts an admin connection on a blocking stream. The handshake runs with the first read.
    pub fn accept_admin<S: Read + Write>(&self, stream: S) -> io::Result<StreamOwned<ServerConnection, S>> {
        Ok(StreamOwned::new(ServerConnection::new(self.for_admin()).map_err(io::Error::other)?, stream))
    }
    /// The connector for calls to the admin endpoints of other nodes.
    pub fn connector(&self) -> Connector {
        self.loaded.latest().connector.clone()
    }
    /// The certificate that new connections get.
    pub fn certificate(&self) -> Certificate {
        self.loaded.latest().certificate.clone()
    }

    fn lock(&self) -> MutexGuard<'_, ()> {
        lock(&self.files)
    }

    /// The first step of a renewal: adds a new key to the key file, and returns its public half as PEM.
    ///
    /// The file holds both keys until the certificate is replaced, so the node can restart after a crash at any point.
    pub fn begin_renewal(&self) -> Result<String, TlsError> {
        let (_files, Tls { cert_file, key_file, .. }) = (self.lock(), &*self.settings);
        if cert_file == key_file {
            return Err(files::invalid(
                cert_file,
                "a renewal needs the key in a file of its own; set tls.key_file",
            ));
        }
        let current = self.key_of(&files::text(cert_file)?)?;
        let next = super::authority::generate_key()?;
        let both = Zeroizing::new(format!("{}{}", *current, *Zeroizing::new(next.serialize_pem())));
        files::replace(key_file, &both, 0o600)?;
        Ok(next.public_key_pem())
    }

    /// The second step of a renewal: installs a certificate for the new key, and deletes the old key. A
    /// trusted CA must have issued the certificate for the same hosts as the current one.
    pub fn finish_renewal(&self, pem: &str) -> Result<(), TlsError> {
        let (lock, Tls { cert_file, key_file, .. }) = (self.lock(), &*self.settings);
        let refused = |why: String| TlsError(format!("the new certificate was refused: {why}"));
        let chain = files::certificates_in(Path::new("it"), pem).map_err(|why| refused(why.0))?;
        let hosts = self.certificate().hosts;
        if hosts.is_empty() {
            return Err(refused("the current one names no host; replace the files by hand".into()));
        }
        hosts.iter().try_for_each(|host| self.verify(&chain, host)).map_err(refused)?;
        let key =
            self.key_of(pem).map_err(|_| refused("this node does not have its key; renew again".into()))?;
        files::replace(cert_file, pem, 0o644)?;
        files::replace(key_file, &key, 0o600)?;
        drop(lock);
        self.reload().map(drop)
    }

    /// Checks this node's certificate file as another node would when it calls the admin endpoint at
    /// `address`.
    pub fn verify_own(&self, address: &str) -> Result<(), TlsError> {
        let file = &self.settings.cert_file;
        let remedy = "other nodes and `quorate ctl` would refuse it; replace it, or correct tls.ca_file";
        let (chain, admin) = (files::certificates(file)?, self.loaded.latest().admin_verifier.clone());
        if admin.offer_client_auth()
            && let Err(why) = admin.verify_client_cert(&chain[0], &chain[1..], UnixTime::now())
        {
            return Err(files::invalid(
                file,
                format!(
                    "with tls.admin_certs, it is also this node's client certificate, but: {why}; issue it for clientAuth too"
                ),
            ));
        }
        self.verify(&chain, host_of(address)).map_err(|why| files::invalid(file, format!("{why}; {remedy}")))
    }

    fn verify(&self, chain: &[CertificateDer<'_>], host: &str) -> Result<(), String> {
        let verifier = Trust::of(&self.settings, self.post_quantum).verifier().map_err(|error| error.0)?;
        let name = ServerName::try_from(host).map_err(|error| format!("{host}: {error}"))?;
        let verified = verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], UnixTime::now());
        verified
            .map(drop)
            .map_err(|error| error.to_string().replace("Other(OtherError(CaUsedAsEndEntity))", IS_CA))
    }

    /// The section of the key file that belongs to a certificate.
    fn key_of(&self, pem: &str) -> Result<Zeroizing<String>, TlsError> {
        let Tls { cert_file, key_file, .. } = &*self.settings;
        let chain = files::certificates_in(cert_file, pem)?;
        let (_, index) = files::identity(&chain, (cert_file, key_file), &provider(self.post_quantum))?;
        let text = files::text(key_file)?;
        let section = text.split("-----BEGIN ").filter(|rest| rest.contains("PRIVATE KEY-----")).nth(index);
        let section = section.ok_or_else(|| files::invalid(key_file, "it changed while it was read"))?;
        Ok(Zeroizing::new(format!("-----BEGIN {}\n", section.trim_end())))
    }
}

impl Loaded {
    fn read(settings: &Tls, post_quantum: bool) -> Result<Loaded, TlsError> {
        // Compute the digest first, so that a file that changes during the reads below is reloaded later.
        let digest = digest(settings);
        let Tls { cert_file, key_file, ca_file, client_ca_file, crl_file, .. } = settings;
        let (provider, chain) = (provider(post_quantum), files::certificates(cert_file)?);
        let certificate = Certificate::parse(&chain[0])
            .ok_or_else(|| files::invalid(cert_file, "its first certificate is not valid X.509"))?;
        let identity =
            Arc::new(SingleCertAndKey::from(files::identity(&chain, (cert_file, key_file), &provider)?.0));
        let (lists, revoked) = files::effective_revocations(crl_file.as_deref())?;
        let server = |mode: ClientCerts, authorities: &[Option<&PathBuf>]| {
            let verifier = if mode == ClientCerts::Off {
                WebPkiClientVerifier::no_client_auth()
            } else {
                let roots = files::roots(authorities.iter().flatten().map(|path| path.as_path()))?;
                let builder = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone())
                    .with_crls(lists.clone())
                    .allow_unknown_revocation_status();
                let builder =
                    if mode == ClientCerts::Optional { builder.allow_unauthenticated() } else { builder };
                builder.build().map_err(|error| TlsError(format!("cannot use tls.crl_file: {error}")))?
            };
            let mut config = ServerConfig::builder_with_provider(provider.clone())
                .with_protocol_versions(&versions(post_quantum))
                .expect("the provider supports these versions")
                .with_client_cert_verifier(verifier.clone())
                .with_cert_resolver(identity.clone());
            // A resumed session would skip the checks of expiry and revocation.
            (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
            Ok::<_, TlsError>((Arc::new(config), verifier))
        };
        // Nodes call each other's admin endpoints with their own certificates.
        let (admin, admin_verifier) =
            server(settings.admin_certs, &[client_ca_file.as_ref(), ca_file.as_ref()])?;
        Ok(Loaded {
            clients: server(settings.client_certs, &[client_ca_file.as_ref().or(ca_file.as_ref())])?.0,
            admin,
            admin_verifier,
            revoked,
            connector: Connector::new(&Trust::of(settings, post_quantum))?,
            certificate,
            digest,
        })
    }
}

/// A digest of all TLS files. It covers their contents, because mounts and copies do not preserve
/// modification times reliably.
fn digest(settings: &Tls) -> blake3::Hash {
    let Tls { cert_file, key_file, ca_file, client_ca_file, crl_file, .. } = settings;
    let mut hasher = blake3::Hasher::new();
    for path in
        [cert_file, key_file].into_iter().chain([ca_file, client_ca_file, crl_file].into_iter().flatten())
    {
        hasher.update(blake3::hash(files::text(path).unwrap_or_default().as_bytes()).as_bytes());
    }
    hasher.finalize()
}

impl Metered for Credentials {
    fn report(&self, to: &mut dyn Report) {
        let help = "When the node's TLS certificate expires, in seconds since 1970.";
        let expires = self.loaded.latest().certificate.expires as f64;
        to.gauge("quorate_tls_certificate_expiry_seconds", help, &[], expires);
        to.counter(
            "quorate_tls_reloads_total",
            "Times that changed TLS files were loaded.",
            &[],
            self.reloads.get(),
        );
        let help = "1 while the TLS files cannot be used and the previous ones are served.";
        to.gauge("quorate_tls_reload_failing", help, &[], self.is_stale.get() as f64);
    }
}
