//! The reader of RESP2 and RESP3 replies.
//!
//! A reply is a flat sequence of [`Item`]s, in which the elements of an aggregate follow its header. Other nodes and clients can choose
//! the bytes, so nothing here allocates, recurses or panics. `None` means that the bytes are incomplete or malformed.
//!
//! Replicas read replies while they execute commands. A change to what is accepted therefore needs a feature level.

use std::str::FromStr;

/// The type of an item.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// `+`
    Status,
    /// `-`
    Error,
    /// `:`, or `(` for a big one.
    Integer,
    /// `,`
    Double,
    /// `#`
    Boolean,
    /// `_`
    Null,
    /// A string with a negative length, as in RESP2.
    NullBulk,
    /// An aggregate with a negative length, as in RESP2.
    NullArray,
    /// `$`
    Bulk,
    /// `=`
    Verbatim,
    /// `!`, which the store uses for a reference to a large value.
    Reference,
    /// `*`
    Array,
    /// `~`
    Set,
    /// `>`
    Push,
    /// `%`
    Map,
}

/// A scalar, or the header of an aggregate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Item<'a> {
    pub kind: Kind,
    /// The content of a string, or else the line after the type marker.
    pub bytes: &'a [u8],
    /// How many replies are nested directly in it. A map has two for each pair.
    pub children: usize,
}

impl<'a> Item<'a> {
    /// Parses a line with its CR LF. For a string, it also returns the length of the content, which follows with a CR LF of its own.
    #[inline]
    pub fn header(line: &'a [u8]) -> Option<(Item<'a>, Option<usize>)> {
        use Kind::*;
        let (marker, bytes) = line.strip_suffix(b"\r\n")?.split_first()?;
        let item = |kind, children| Item { kind, bytes, children };
        let length = || number::<i64>(bytes).map(|length| usize::try_from(length).ok());
        let scalar = |kind| Some((item(kind, 0), None));
        let string = |kind| length().map(|length| (item(length.map_or(NullBulk, |_| kind), 0), length));
        let list = |kind| Some((length()?.map_or(item(NullArray, 0), |length| item(kind, length)), None));
        match marker {
            b'+' => scalar(Status),
            b'-' => scalar(Error),
            b':' | b'(' => scalar(Integer),
            b',' => scalar(Double),
            b'#' => scalar(Boolean),
            b'_' => scalar(Null),
            b'$' => string(Bulk),
            b'=' => string(Verbatim),
            b'!' => string(Reference),
            b'*' => list(Array),
            b'~' => list(Set),
            b'>' => list(Push),
            b'%' => Some((item(Map, length()??.checked_mul(2)?), None)),
            _ => None,
        }
    }
}

/// Parses the bytes of an item.
#[inline]
pub fn number<T: FromStr>(bytes: &[u8]) -> Option<T> {
    str::from_utf8(bytes).ok()?.parse().ok()
}

/// Splits after the first LF, for callers of [`Item::header`].
#[inline]
pub fn split_line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    bytes.split_at_checked(bytes.iter().position(|byte| *byte == b'\n')? + 1)
}

/// Takes the first item off `bytes`.
#[inline]
pub fn item<'a>(bytes: &mut &'a [u8]) -> Option<Item<'a>> {
    let (line, mut rest) = bytes.split_at(bytes.windows(2).position(|two| two == b"\r\n")? + 2);
    let (mut item, length) = Item::header(line)?;
    if let Some(length) = length {
        (item.bytes, rest) = rest.split_at_checked(length)?;
        rest = rest.strip_prefix(b"\r\n")?;
    }
    *bytes = rest;
    Some(item)
}

/// Like [`item`], but any other kind counts as malformed.
pub fn expect<'a>(bytes: &mut &'a [u8], kind: Kind) -> Option<Item<'a>> {
    item(bytes).filter(|item| item.kind == kind)
}

/// Takes the first reply off `bytes`, with all that is nested in it.
#[inline]
pub fn reply<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (mut rest, mut missing) = (*bytes, 1usize);
    while 0 < missing {
        missing = (missing - 1).checked_add(item(&mut rest)?.children)?;
    }
    bytes.split_off(..bytes.len() - rest.len())
}

/// The content of `reply`, if it is one bulk string.
pub fn bulk(mut reply: &[u8]) -> Option<&[u8]> {
    expect(&mut reply, Kind::Bulk).filter(|_| reply.is_empty()).map(|item| item.bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_taken_only_when_it_is_complete() {
        let whole = b"%1\r\n$4\r\na\r\nb\r\n*2\r\n$-1\r\n:7\r\n";
        let mut rest = &whole[..];
        let items: Vec<_> = std::iter::from_fn(|| item(&mut rest)).map(|it| (it.kind, it.children)).collect();
        use Kind::*;
        assert_eq!(items, [(Map, 2), (Bulk, 0), (Array, 2), (NullBulk, 0), (Integer, 0)]);
        assert_eq!((bulk(&whole[4..14]), bulk(&whole[4..])), (Some(&b"a\r\nb"[..]), None));
        assert!((0..whole.len()).all(|end| reply(&mut &whole[..end]).is_none()));
        let deep = [&b"*1\r\n".repeat(100_000)[..], whole].concat();
        assert_eq!(reply(&mut &deep[..]), Some(&deep[..]));
        assert_eq!(reply(&mut &b"%9223372036854775807\r\n".repeat(2)[..]), None);
    }
}
