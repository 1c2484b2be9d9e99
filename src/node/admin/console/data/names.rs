//! Keys and values as text, escaped as by `redis-cli`. Different names never give the same text.

use std::fmt::Write;

/// A longer name is cut, and cannot be looked up.
pub(super) const NAME_BYTES_MAX: usize = 1024;
const ESCAPES: [(u8, u8); 7] =
    [(b'\\', b'\\'), (b'"', b'"'), (b'\n', b'n'), (b'\r', b'r'), (b'\t', b't'), (7, b'a'), (8, b'b')];

/// Escapes bytes, without adding quotes around them.
pub(super) fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for byte in bytes {
        match ESCAPES.iter().find(|(raw, _)| raw == byte) {
            Some((_, letter)) => text.extend(['\\', char::from(*letter)]),
            None if (b' '..=b'~').contains(byte) => text.push(char::from(*byte)),
            None => _ = write!(text, "\\x{byte:02x}"),
        }
    }
    text
}

/// Like `escape`. A name that is cut ends with its length and its digest.
pub fn show(name: &[u8]) -> String {
    if name.len() <= NAME_BYTES_MAX {
        return escape(name);
    }
    format!(
        "{}… ({} bytes, {:.16})",
        escape(&name[..NAME_BYTES_MAX]),
        name.len(),
        blake3::hash(name).to_hex().as_str()
    )
}

/// The inverse of `escape`. It also accepts surrounding quotes and unescaped characters.
pub(super) fn unescape(text: &str) -> Vec<u8> {
    let unquoted = text.strip_prefix('"').and_then(|text| text.strip_suffix('"'));
    let (mut rest, mut bytes) = (unquoted.unwrap_or(text).as_bytes(), Vec::new());
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    while let Some(first) = rest.first() {
        let escaped = match rest {
            [b'\\', b'x', high, low, ..] => {
                digit(high).zip(digit(low)).map(|(high, low)| ((16 * high + low) as u8, 4))
            }
            [b'\\', letter, ..] => ESCAPES.iter().find(|(_, it)| it == letter).map(|(raw, _)| (*raw, 2)),
            _ => None,
        };
        let (byte, used) = escaped.unwrap_or((*first, 1));
        bytes.push(byte);
        rest = &rest[used..];
    }
    bytes
}

/// Like `unescape`, but ignores a trailing `*`, because the page shows prefixes with one.
pub(super) fn unescape_prefix(text: &str) -> Vec<u8> {
    unescape(text.strip_suffix('*').unwrap_or(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_comes_back_and_long_names_stay_distinct() {
        let all = Vec::from_iter(0..=u8::MAX);
        for name in [&all[..], b"\"a\"", b"\\x41", b""] {
            assert_eq!(unescape(&escape(name)), name);
        }
        assert_eq!(escape(b"a b\n\x07\xff\""), r#"a b\n\a\xff\""#);
        assert_eq!(unescape(r#""é \q\xz1\x4""#), r"é \q\xz1\x4".as_bytes());
        assert_eq!([unescape_prefix("user:*"), unescape_prefix(r"user\x2a")], [b"user:", b"user*"]);
        let long = |last| show(&[vec![b'k'; NAME_BYTES_MAX], vec![last]].concat());
        assert_ne!(long(1), long(2));
    }
}
