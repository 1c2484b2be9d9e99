//! Converts a RESP3 reply to the bytes that `Writer` would have written in RESP2.

use quorate_resp::named::decimal;
use quorate_resp::read::{Item, Kind, split_line};
use quorate_resp::reply::{Version, Writer};

/// An upper bound of the converted length. A double grows most, from 4 bytes to 7.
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

/// Like `convert`, for the reply of `XREAD` or `XREADGROUP`. Its map becomes an array of pairs, and each null stands for an array.
pub(super) fn convert_streams(mut reply: &[u8], out: &mut Vec<u8>) {
    let mut out = Writer::new(out, Version::Resp2);
    // How many elements the current pair still lacks.
    let mut open = 0;
    while let Some((line, rest)) = split_line(reply) {
        let count = line.get(1..line.len().saturating_sub(2)).and_then(decimal).unwrap_or(0) as usize;
        if open == 0 && reply[0] == b'$' {
            out.array(2);
            open = 2;
        }
        open = usize::saturating_sub(open, 1).saturating_add(if reply[0] == b'*' { count } else { 0 });
        match reply[0] {
            b'%' => out.array(count),
            b'_' => out.null_array(),
            _ => {
                let Some(rest) = convert_first(reply, &mut out) else { break };
                reply = rest;
                continue;
            }
        }
        reply = rest;
    }
    out.raw(reply);
}

/// Converts one scalar or the header of one aggregate, and returns the remaining bytes. Results are
/// replicated, so this must keep accepting input that `read::item` refuses: unknown lines, and strings
/// without a line end.
fn convert_first<'a>(reply: &'a [u8], out: &mut Writer<'_>) -> Option<&'a [u8]> {
    let (line, mut rest) = split_line(reply).filter(|(line, _)| matches!(line, [_, .., b'\r', b'\n']))?;
    let (kind, head) = Item::header(line).map_or((Kind::Status, line), |(item, _)| (item.kind, item.bytes));
    let count = decimal(head).and_then(|count| u32::try_from(count).ok()).map(|count| count as usize);
    match (kind, count) {
        (Kind::Null, _) => out.null(),
        (Kind::Double, _) => out.bulk(head),
        (Kind::Boolean, _) => out.boolean(head == b"t"),
        (Kind::Map, Some(pairs)) => out.map(pairs),
        (Kind::Set, Some(len)) => out.set(len),
        (Kind::Bulk | Kind::Verbatim, Some(len)) => {
            let text = rest.get(if kind == Kind::Verbatim { 4 } else { 0 }..len)?;
            rest = rest.get(len + 2..)?;
            out.bulk(text);
        }
        (Kind::Reference, Some(len)) => {
            let whole = reply.get(..line.len() + len + 2)?;
            rest = &reply[whole.len()..];
            out.raw(whole);
        }
        _ => out.raw(line),
    }
    Some(rest)
}

#[cfg(test)]
mod tests {
    #[test]
    fn huge_counts_in_a_literal_are_copied() {
        let (literal, mut out) = (b"*18446744073709551615\r\n".repeat(2), Vec::new());
        super::convert_streams(&literal, &mut out);
        assert_eq!(out, literal);
    }
}
