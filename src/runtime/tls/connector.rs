//! [`Connector`]: the client side of TLS, for the tools and for a node that calls another node's admin endpoint.

use super::{TlsError, files, provider, versions};
use crate::config::{ClientCerts, Tls};
use rustls::client::{UnbufferedClientConnection, WebPkiServerVerifier};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::SingleCertAndKey;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ClientConnection, RootCertStore, StreamOwned,
};
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

/// The CAs that a client trusts, and the certificate that it presents.
#[derive(Clone, Default, Debug)]
pub struct Trust {
    /// The CAs of the servers; `None` for the system's.
    pub ca_file: Option<PathBuf>,
    /// Certificate revocation lists.
    pub crl_file: Option<PathBuf>,
    /// The client's certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Refuse every key exchange but X25519MLKEM768.
    pub post_quantum: bool,
}

impl Trust {
    /// The settings for calling admin endpoints, taken from a node's TLS configuration.
    pub fn of(tls: &Tls, post_quantum: bool) -> Trust {
        let identity = (tls.cert_file.clone(), tls.key_file.clone());
        Trust {
            ca_file: tls.ca_file.clone(),
            crl_file: tls.crl_file.clone(),
            identity: (tls.admin_certs == ClientCerts::Required).then_some(identity),
            post_quantum,
        }
    }

    pub(super) fn verifier(&self) -> Result<Arc<WebPkiServerVerifier>, TlsError> {
        let roots = match &self.ca_file {
            Some(path) => files::roots([path.as_path()])?,
            None => {
                let mut roots = RootCertStore::empty();
                if roots.add_parsable_certificates(system_roots()).0 == 0 {
                    return Err(TlsError(
                        "this system has no CA certificates; pass --cacert, or set tls.ca_file".into(),
                    ));
                }
                roots
            }
        };
        self.verifier_of(roots)
    }

    fn verifier_of(&self, roots: RootCertStore) -> Result<Arc<WebPkiServerVerifier>, TlsError> {
        let builder = WebPkiServerVerifier::builder_with_provider(roots.into(), provider(self.post_quantum));
        let builder = builder.with_crls(files::effective_revocations(self.crl_file.as_deref())?.0);
        let built = builder.allow_unknown_revocation_status().build();
        built.map_err(|error| TlsError(format!("cannot use tls.crl_file: {error}")))
    }
}

/// The CA certificates of the operating system, or those that `SSL_CERT_FILE` and `SSL_CERT_DIR` name.
pub fn system_roots() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs
}

/// Opens TLS sessions. It always verifies the server's certificate and name.
#[derive(Clone, Debug)]
pub struct Connector(Arc<ClientConfig>);

impl Connector {
    /// Creates a connector from the files that `trust` names.
    pub fn new(trust: &Trust) -> Result<Connector, TlsError> {
        Connector::with_verifier(trust, trust.verifier()?)
    }

    /// Creates a connector that trusts only the CAs in this PEM text, and presents no certificate.
    pub fn trusting(pem: &str) -> Result<Connector, TlsError> {
        let (mut roots, trust, name) = (RootCertStore::empty(), Trust::default(), "`ca`".as_ref());
        if roots.add_parsable_certificates(files::certificates_in(name, pem)?).0 == 0 {
            return Err(files::invalid(name, "none of its certificates is valid X.509"));
        }
        Connector::with_verifier(&trust, trust.verifier_of(roots)?)
    }

    fn with_verifier(trust: &Trust, verifier: Arc<WebPkiServerVerifier>) -> Result<Connector, TlsError> {
        let provider = provider(trust.post_quantum);
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&versions(trust.post_quantum))
            .expect("the provider supports these versions")
            .with_webpki_verifier(verifier);
        let mut config = match &trust.identity {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => {
                let (identity, _) = files::identity(&files::certificates(cert)?, (cert, key), &provider)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
        };
        config.resumption = rustls::client::Resumption::disabled();
        Ok(Connector(config.into()))
    }

    /// A session with the server at `host:port`, before its handshake.
    pub(super) fn session(&self, address: &str) -> io::Result<UnbufferedClientConnection> {
        self.start(address, UnbufferedClientConnection::new)
    }

    fn start<T>(
        &self,
        address: &str,
        new: fn(Arc<ClientConfig>, ServerName<'static>) -> Result<T, rustls::Error>,
    ) -> io::Result<T> {
        let host = host_of(address);
        let name = ServerName::try_from(host.to_owned()).map_err(|_| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("TLS needs a host name or an IP address, not {host}"),
            )
        })?;
        new(self.0.clone(), name).map_err(|error| describe(io::Error::other(error)))
    }

    /// Completes a handshake on a blocking stream to `host:port`. A refusal has the kind `InvalidData`.
    pub fn connect<S: Read + Write>(
        &self,
        address: &str,
        mut stream: S,
    ) -> io::Result<StreamOwned<ClientConnection, S>> {
        let mut session = self.start(address, ClientConnection::new)?;
        while session.is_handshaking() {
            session.complete_io(&mut stream).map_err(describe)?;
        }
        Ok(StreamOwned::new(session, stream))
    }
}

pub(super) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// Adds the remedy to a rustls error, and gives it the kind `InvalidData`. Other errors are returned
/// unchanged.
pub(crate) fn describe(error: io::Error) -> io::Error {
    use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage, PeerIncompatible};
    let Some(cause) = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) else {
        return error;
    };
    let remedy = match cause {
        InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "pass the cluster's ca.crt with --cacert"
        }
        InvalidCertificate(CertificateError::NotValidForNameContext { .. }) => {
            "connect by one of these names"
        }
        InvalidCertificate(_) => {
            "renew the node's certificate with `quorate tls renew`, and check the clocks"
        }
        InvalidMessage(_) => "the port does not speak TLS",
        PeerIncompatible(_)
        | AlertReceived(AlertDescription::HandshakeFailure | AlertDescription::ProtocolVersion) => {
            "both sides must support the key exchange, which is X25519MLKEM768 in a post-quantum cluster"
        }
        AlertReceived(_) => "pass a valid client certificate with --cert and --key",
        _ => "connect again",
    };
    io::Error::new(io::ErrorKind::InvalidData, format!("TLS failed: {cause}; {remedy}"))
}
