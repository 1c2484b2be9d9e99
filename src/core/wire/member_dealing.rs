//! The encoding of a membership's [`Dealing`], which holds its threshold keys. The catalog uses the same
//! encoding. `faulty` is the membership's `f`, whose byte has spare bits for flags.
//!
//! ```text
//! dealing   length u16 · bytes      (present if bit 6 of the encoded `faulty` is set; from feature level 3 on)
//! ```

use super::members::{Membership, array};
use crate::crypto::threshold::{DEALING_BYTES_MAX, Dealing, Recipients};
use bytes::BufMut;

/// The bit of an encoded `faulty` that announces a dealing.
const HAS_DEALING: u8 = 0x40;
const _: () = assert!(DEALING_BYTES_MAX <= u16::MAX as usize);

impl From<&Membership> for Recipients {
    fn from(membership: &Membership) -> Recipients {
        let keys = membership.members.iter().map(|member| (member.id, member.signing_key));
        Recipients { faulty: membership.faulty, keys: keys.collect() }
    }
}

impl Membership {
    /// Returns whether the membership carries threshold keys for exactly its members.
    pub fn is_dealt(&self) -> bool {
        self.dealing.as_ref().is_some_and(|dealing| dealing.is_for(self))
    }
}

/// Encodes `faulty`, with the flag that says whether a dealing follows.
pub fn flagged(faulty: u8, dealing: Option<&Dealing>) -> u8 {
    if dealing.is_some() { faulty | HAS_DEALING } else { faulty }
}

pub fn put(out: &mut Vec<u8>, dealing: Option<&Dealing>) {
    if let Some(dealing) = dealing {
        out.put_u16_le(dealing.bytes().len() as u16);
        out.put_slice(dealing.bytes());
    }
}

/// Reads the dealing that an encoded `faulty` announces. Returns it with the plain `faulty`.
pub fn take(bytes: &mut &[u8], flagged: u8) -> Option<(u8, Option<Dealing>)> {
    if flagged & HAS_DEALING == 0 {
        return Some((flagged, None));
    }
    let length = u16::from_le_bytes(array(bytes)?);
    let (dealing, rest) = bytes.split_at_checked(length.into())?;
    *bytes = rest;
    Some((flagged & !HAS_DEALING, Some(Dealing::decode(dealing)?)))
}
