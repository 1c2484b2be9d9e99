//! Mutual TLS between two programs that share a random secret and no CA. Both derive one key from it, and trust only that key.

use super::provider;
use rustls::pki_types::{PrivatePkcs8KeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned};
use std::io::{self, Read, Write};
use std::net::TcpStream;

/// The host name in the certificate that both sides derive.
const NAME: &str = "quorate.invalid";
/// What precedes an Ed25519 seed in PKCS#8 (RFC 8410).
const KEY_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// A blocking connection.
pub trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

/// Wraps a stream in TLS. The handshake runs with the first read or write.
pub fn secure(stream: TcpStream, secret: &str, is_server: bool) -> io::Result<Box<dyn Stream>> {
    let wrap = || -> Result<Box<dyn Stream>, Box<dyn std::error::Error + Send + Sync>> {
        let key = PrivatePkcs8KeyDer::from(
            [KEY_PREFIX, &blake3::derive_key("quorate v1 shared TLS key", secret.as_bytes())].concat(),
        );
        let certificate = rcgen::CertificateParams::new(vec![NAME.to_owned()])?
            .self_signed(&rcgen::KeyPair::try_from(&key)?)?;
        let (chain, mut roots) = (vec![certificate.der().clone()], RootCertStore::empty());
        roots.add(chain[0].clone())?;
        if is_server {
            let verifier =
                WebPkiClientVerifier::builder_with_provider(roots.into(), provider(true)).build()?;
            let config = ServerConfig::builder_with_provider(provider(true))
                .with_protocol_versions(&super::versions(true))?;
            let config = config.with_client_cert_verifier(verifier).with_single_cert(chain, key.into())?;
            return Ok(Box::new(StreamOwned::new(ServerConnection::new(config.into())?, stream)));
        }
        let config = ClientConfig::builder_with_provider(provider(true))
            .with_protocol_versions(&super::versions(true))?;
        let config = config.with_root_certificates(roots).with_client_auth_cert(chain, key.into())?;
        Ok(Box::new(StreamOwned::new(
            ClientConnection::new(config.into(), ServerName::try_from(NAME)?)?,
            stream,
        )))
    };
    wrap().map_err(io::Error::other)
}
