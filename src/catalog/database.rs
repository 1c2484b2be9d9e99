//! Encodes Redis's numbered databases in the keys. A key in databases 1 to 15 is stored as
//! `name · MARK · database u8`.

use std::borrow::Cow;

/// The number of databases.
pub const COUNT: usize = 16;
/// The bytes between a key's name and its database number. They are not valid UTF-8, so that no class prefix
/// can extend into them. The last ones are arbitrary, so that no ordinary key ends with them.
const MARK: [u8; 7] = *b"\xffdb\xfe\x8e\x13\xc9";

/// The name that clients know a stored key by, and its database.
#[inline]
pub fn split(key: &[u8]) -> (&[u8], u8) {
    match key.split_last_chunk::<8>() {
        Some((name, [mark @ .., database @ 1..=15])) if *mark == MARK => (name, *database),
        _ => (key, 0),
    }
}

/// Formats a stored key for error messages.
pub fn describe(key: &[u8]) -> String {
    match split(key) {
        (name, 0) => format!("\"{}\"", name.escape_ascii()),
        (name, database) => format!("\"{}\" in database {database}", name.escape_ascii()),
    }
}

/// The name that clients know a stored key by.
#[inline]
pub fn name(key: &[u8]) -> &[u8] {
    split(key).0
}

/// The stored form of a name.
pub fn stored(name: &[u8], database: u8) -> Cow<'_, [u8]> {
    if database == 0 { name.into() } else { [name, &MARK, &[database]].concat().into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_slot;

    #[test]
    fn a_key_has_a_fixed_form_and_one_slot_in_all_databases() {
        assert_eq!(*stored(b"k", 15), *b"k\xffdb\xfe\x8e\x13\xc9\x0f");
        for (key, database) in [(&b""[..], 1), (b"a{", 2), (b"{a}b", 15), (b"plain key", 0)] {
            assert_eq!(split(&stored(key, database)), (key, database));
            assert_eq!(key_slot(&stored(key, database)), key_slot(key));
        }
    }
}
