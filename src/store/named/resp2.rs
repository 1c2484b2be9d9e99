//! Converts a RESP3 reply to the bytes that `Writer` would have written in RESP2.

use crate::resp::named::decimal;
use crate::resp::reply::{Version, Writer};

/// An upper bound of the converted length. A null grows most, from 3 bytes to 5.
pub(super) fn bytes_max(reply: &[u8]) -> usize {
    2 * reply.len()
}

/// Appends `reply` in RESP2. Bytes that are not RESP are copied as they are, because a client can choose the literals of a transaction.
pub(super) fn convert(mut reply: &[u8], out: &mut Vec<u8>) {
    let mut out = Writer::new(out, Version::Resp2);
    while let Some(rest) = convert_first(reply, &mut out) {
        reply = rest;
    }
    out.raw(reply);
}

/// Converts one scalar or the header of one aggregate, and returns what follows it.
fn convert_first<'a>(reply: &'a [u8], out: &mut Writer<'_>) -> Option<&'a [u8]> {
    let (line, mut rest) = reply.split_at(reply.iter().position(|byte| *byte == b'\n')? + 1);
    let (kind, head) = line.strip_suffix(b"\r\n")?.split_first()?;
    let count = decimal(head).and_then(|count| u32::try_from(count).ok()).map(|count| count as usize);
    match (kind, count) {
        (b'_', _) => out.null(),
        (b'#', _) => out.boolean(head == b"t"),
        (b'%', Some(pairs)) => out.map(pairs),
        (b'~', Some(len)) => out.set(len),
        (b'$' | b'=', Some(len)) => {
            let text = rest.get(if *kind == b'=' { 4 } else { 0 }..len)?;
            rest = rest.get(len + 2..)?;
            out.bulk(text);
        }
        (b'!', Some(len)) => {
            let whole = reply.get(..line.len() + len + 2)?;
            rest = &reply[whole.len()..];
            out.raw(whole);
        }
        _ => out.raw(line),
    }
    Some(rest)
}
