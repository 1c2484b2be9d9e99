//! The digest of a whole state, from those of its parts.

use crate::routing::Routing;
use crate::table::watches::Watches;
use quorate_core::base::Digest;

/// The digest of everything but the records. Without watches and routing it is the digest of the sessions.
pub(crate) fn preamble_digest(sessions: Digest, watches: &Watches, routing: &Routing) -> Digest {
    let rest = watches_digest(sessions, watches);
    if routing.is_empty() {
        return rest;
    }
    Digest::of(&[&b"quorate routing"[..], &rest.0, &routing.encode()].concat())
}

fn watches_digest(sessions: Digest, watches: &Watches) -> Digest {
    if watches.is_empty() {
        return sessions;
    }
    let mut bytes = b"quorate watches".to_vec();
    bytes.extend_from_slice(&sessions.0);
    watches.encode(&mut bytes);
    Digest::of(&bytes)
}

/// Combines the digests of a state's preamble and of its records.
pub(crate) fn state_digest(preamble: Digest, records: Digest) -> Digest {
    let mut bytes = b"quorate state".to_vec();
    bytes.extend_from_slice(&preamble.0);
    bytes.extend_from_slice(&records.0);
    Digest::of(&bytes)
}
