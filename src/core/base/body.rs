//! [`Body`]: shared bytes that pass through the node without being copied, together with their digest.
//!
//! The digest is computed once, where the bytes are created, and has three uses. A frame's MAC covers the
//! digests and thereby the bodies, so a body is hashed once and not once per peer. A log record includes the
//! digest. A Byzantine protocol votes on it.

use bytes::Bytes;
use std::fmt;

/// BLAKE3 of a body, 32 bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Hash)]
pub struct Digest(pub [u8; 32]);

impl Digest {
    /// Hashes `bytes`.
    pub fn of(bytes: &[u8]) -> Digest {
        Digest(*blake3::hash(bytes).as_bytes())
    }
}
impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0[..4].iter().try_for_each(|b| write!(f, "{b:02x}"))
    }
}

/// Bytes and their digest. Invariant: `digest` is the BLAKE3 hash of `bytes`, or all zero when `bytes` is empty.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Body {
    bytes: Bytes,
    digest: Digest,
}

impl Body {
    /// No bytes; its digest is zero, so that empty entries cost no hash.
    pub const EMPTY: Body = Body { bytes: Bytes::new(), digest: Digest([0; 32]) };

    /// Hashes `bytes` and keeps both.
    pub fn new(bytes: Bytes) -> Body {
        let digest = Body::digest_of(&bytes);
        Body { bytes, digest }
    }
    /// Returns a body if `bytes` hash to `digest`, and `None` otherwise.
    pub fn verified(bytes: Bytes, digest: Digest) -> Option<Body> {
        (Body::digest_of(&bytes) == digest).then_some(Body { bytes, digest })
    }
    /// A copy that does not keep a larger buffer alive.
    pub fn detached(&self) -> Body {
        Body { bytes: Bytes::copy_from_slice(&self.bytes), digest: self.digest }
    }
    /// Returns the body's bytes.
    #[inline]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }
    /// Returns the digest of the bytes, computed when the body was created.
    #[inline]
    pub fn digest(&self) -> Digest {
        self.digest
    }
    /// Returns the BLAKE3 hash of the bytes. Unlike the digest, it is not zero for an empty body.
    #[inline]
    pub fn hash(&self) -> Digest {
        if self.is_empty() { Digest::of(&[]) } else { self.digest }
    }
    /// Number of bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }
    /// Whether there are no bytes.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }
    fn digest_of(bytes: &[u8]) -> Digest {
        if bytes.is_empty() { Digest::default() } else { Digest::of(bytes) }
    }
}
impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{} B {:?}]", self.len(), self.digest)
    }
}
