//! TLS for the client and admin ports, on rustls. Peer links have their own handshake (`net`).
//!
//! - [`Credentials`] are a node's certificate and trust anchors, which can be reloaded. A [`Connector`] is a client's.
//! - [`Layer`] puts TLS under any user of a `Driver`, which then sees only plaintext.
//! - [`Authority`] is the CA that `quorate init --tls` creates.

mod aes_gcm;
mod authority;
mod connection;
mod connector;
mod credentials;
mod files;
mod layer;
mod layered;
mod records;
pub mod shared_secret;

pub use authority::{Authority, Issued, Subject};
pub(crate) use connector::describe;
pub use connector::{Connector, Trust, system_roots};
pub use credentials::Credentials;
pub use files::{Certificate, certificates, replace};
pub use layer::Layer;
pub use layered::Layered;

use quorate_core::base::prefetch::{self, LINE_BYTES};
use rustls::SupportedProtocolVersion;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{self, kx_group};
use std::sync::Arc;

/// A problem with a certificate, a key or their files. The text includes the remedy.
#[derive(thiserror::Error, Clone, PartialEq, Eq, Debug)]
#[error("{0}")]
pub struct TlsError(pub String);

/// Returns the cryptographic algorithms to use. With `post_quantum`, X25519MLKEM768 is the only key exchange,
/// so there is nothing to downgrade to.
pub fn provider(post_quantum: bool) -> Arc<CryptoProvider> {
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites.clone_from(&aes_gcm::SUITES);
    provider.kx_groups = vec![kx_group::X25519MLKEM768];
    if !post_quantum {
        provider.kx_groups.extend([kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1]);
    }
    Arc::new(provider)
}

fn versions(post_quantum: bool) -> Vec<&'static SupportedProtocolVersion> {
    let older = (!post_quantum).then_some(&rustls::version::TLS12);
    [&rustls::version::TLS13].into_iter().chain(older).collect()
}

/// Prefetches a connection's state. With many connections, that state is evicted from the CPU cache between
/// two records.
fn prefetch<T>(state: &T) {
    let start = std::ptr::from_ref(state).addr();
    for line in 0..=size_of::<T>() / LINE_BYTES {
        prefetch::line(start.wrapping_add(LINE_BYTES * line));
    }
}

/// The first byte of a connection that begins with a TLS handshake.
pub const HANDSHAKE_RECORD: u8 = 0x16;

#[cfg(test)]
mod tests;

/// The log line for a handshake that has failed because of the client's certificate.
pub fn certificate_refusal(error: &std::io::Error) -> Option<String> {
    let rustls::Error::InvalidCertificate(why) = error.get_ref()?.downcast_ref()? else { return None };
    let why = why.to_string().replace(
        "Other(OtherError(UnsupportedCertVersion))",
        "it is X.509 v1; issue it as v3, with extendedKeyUsage=clientAuth",
    );
    Some(format!("refused a TLS client certificate: {why}"))
}
