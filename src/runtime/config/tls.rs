//! The `[tls]` section of the configuration: the certificate of the client and admin ports, and the client
//! certificates that they accept.

use super::ConfigError;
use super::layers::Layers;
use std::path::PathBuf;

/// Whether a port asks for a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientCerts {
    /// It does not ask.
    Off,
    /// It accepts a valid certificate or none.
    Optional,
    /// It accepts only a valid certificate.
    Required,
}

impl ClientCerts {
    /// The values of the settings.
    pub const NAMES: [&'static str; 3] = ["off", "optional", "required"];
}

/// `[tls]`. Resolving reads none of its files.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tls {
    /// The node's certificate, followed by any intermediate ones.
    pub cert_file: PathBuf,
    /// The key of that certificate.
    pub key_file: PathBuf,
    /// The CAs of the nodes' certificates; `None` for the system's.
    pub ca_file: Option<PathBuf>,
    /// The CAs of clients' certificates, if they are not those of `ca_file`.
    pub client_ca_file: Option<PathBuf>,
    /// Certificate revocation lists.
    pub crl_file: Option<PathBuf>,
    /// Whether the client port asks for a certificate.
    pub client_certs: ClientCerts,
    /// Whether the admin endpoint asks for a certificate.
    pub admin_certs: ClientCerts,
}

impl Layers {
    /// The `[tls]` section, or `None` without a certificate.
    pub(super) fn tls(&self) -> Result<Option<Tls>, ConfigError> {
        let missing = |key: &str, cure: &str| ConfigError::Missing { key: key.into(), cure: cure.into() };
        let (client_certs, admin_certs) =
            (self.client_certs("tls.client_certs")?, self.client_certs("tls.admin_certs")?);
        let asks = [client_certs, admin_certs] != [ClientCerts::Off; 2];
        let Some(cert_file) = self.path("tls.cert_file")? else {
            return match asks
                || self.settings.keys().any(|key| key.starts_with("tls.") && key.ends_with("_file"))
            {
                true => Err(missing("tls.cert_file", "set it to turn TLS on, or remove all of [tls]")),
                false => Ok(None),
            };
        };
        let tls = Tls {
            key_file: self.path("tls.key_file")?.unwrap_or_else(|| cert_file.clone()),
            cert_file,
            ca_file: self.path("tls.ca_file")?,
            client_ca_file: self.path("tls.client_ca_file")?,
            crl_file: self.path("tls.crl_file")?,
            client_certs,
            admin_certs,
        };
        // The system's CAs are never used for clients: anyone can get a certificate from them.
        if asks && tls.ca_file.is_none() && tls.client_ca_file.is_none() {
            let cure =
                "name the CA of clients' certificates, or set tls.client_certs and tls.admin_certs to off";
            return Err(missing("tls.client_ca_file", cure));
        }
        Ok(Some(tls))
    }

    fn client_certs(&self, key: &str) -> Result<ClientCerts, ConfigError> {
        Ok(match self.word(key)? {
            "required" => ClientCerts::Required,
            "optional" => ClientCerts::Optional,
            _ => ClientCerts::Off,
        })
    }

    /// Whether the node's ports use TLS.
    pub(super) fn has_tls(&self) -> bool {
        self.settings.contains_key("tls.cert_file")
    }

    /// A boolean whose default depends on other settings.
    pub(super) fn boolean_or(&self, key: &str, default: bool) -> Result<bool, ConfigError> {
        if self.settings.contains_key(key) { self.boolean(key) } else { Ok(default) }
    }
}
