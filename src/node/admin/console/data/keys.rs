//! Scans keys for their sizes, and describes single keys with their deadlines and the beginning of their values.

use super::Reader;
use super::names::{NAME_BYTES_MAX, escape, show, unescape, unescape_prefix};
use quorate_control::resp_client::Reply;
use serde_json::{Value, json};
use std::io;

const PAGE_KEYS: &[u8] = b"2000";
const VALUE_BYTES_SHOWN: usize = 120;
/// The end index for `GETRANGE`. One byte more is read than shown, which reveals whether the string is
/// longer.
const LAST_BYTE_READ: &[u8] = b"120";
/// Most commands return whole elements. A value is not read if its elements are larger than this on average.
const ELEMENT_BYTES_MAX: u64 = 1 << 20;

/// A key with its type and size. A field is `None` if the user may not query it.
struct Key<'a> {
    name: &'a [u8],
    kind: Option<Reply>,
    bytes: Option<u64>,
}

impl Key<'_> {
    fn is_missing(&self) -> bool {
        self.kind.as_ref().is_some_and(|kind| kind.is("none"))
    }

    /// The key's type. If the user may not query it, a string is assumed, so that a user who may only `GET`
    /// still sees strings.
    fn kind(&self) -> &[u8] {
        self.kind.as_ref().map_or(b"string", Reply::text)
    }

    fn to_json(&self) -> Value {
        let (kind, is_cut) =
            (self.kind.as_ref().map(|it| escape(it.text())), NAME_BYTES_MAX < self.name.len());
        json!({ "name": show(self.name), "type": kind, "bytes": self.bytes, "is_cut": is_cut })
    }
}

/// Reads the type and size of each key. Any error fails the whole request, so that no key is left out or
/// counted as empty.
fn measure<'a>(reader: &mut Reader, names: &[&'a [u8]]) -> io::Result<Vec<Key<'a>>> {
    let mut keys = Vec::new();
    // An unavailable group answers late, so the first error ends the request.
    for some in names.chunks(super::PIPELINED / 2) {
        let commands =
            some.iter().flat_map(|name| [vec![&b"TYPE"[..], name], vec![&b"MEMORY"[..], b"USAGE", name]]);
        let mut replies = reader.ask_all(&Vec::from_iter(commands))?.into_iter();
        for name in some {
            let mut next = || replies.next().flatten().map(Reply::ok).transpose();
            let (kind, size) = (next()?, next()?);
            let kind = if size == Some(Reply::Null) { Some(Reply::Text(b"none".into())) } else { kind };
            keys.push(Key { name, kind, bytes: size.and_then(|size| size.number()) });
        }
    }
    Ok(keys)
}

pub(super) fn scan(reader: &mut Reader, prefix: &str, cursor: &str) -> io::Result<Value> {
    let prefix = unescape_prefix(prefix);
    let pattern = Vec::from_iter(prefix.iter().flat_map(|byte| [b'\\', *byte]).chain(*b"*"));
    let cursor = if cursor.is_empty() { "0" } else { cursor };
    let found = reader.call(&[b"SCAN", cursor.as_bytes(), b"MATCH", &pattern, b"COUNT", PAGE_KEYS])?;
    let keys = measure(reader, &Vec::from_iter(found.at(1).items().iter().map(Reply::text)))?;
    let keys = Vec::from_iter(keys.iter().filter(|key| !key.is_missing()).map(Key::to_json));
    Ok(json!({ "prefix": escape(&prefix), "cursor": escape(found.at(0).text()), "keys": keys }))
}

/// Describes keys in JSON. As in Redis, the type of a missing key is `none`, and `ttl_ms` is negative without
/// a deadline. A field is null if the user may not query it.
pub(super) fn describe(reader: &mut Reader, names: &[String]) -> io::Result<Vec<Value>> {
    let names = Vec::from_iter(names.iter().map(|name| unescape(name)));
    let keys = measure(reader, &Vec::from_iter(names.iter().map(Vec::as_slice)))?;
    let mut numbers = |command: fn(&Key) -> Option<&'static [u8]>| -> io::Result<Vec<Option<i64>>> {
        let commands = keys.iter().map(|key| command(key).map_or(Vec::new(), |name| vec![name, key.name]));
        Ok(reader.ask_all(&Vec::from_iter(commands))?.into_iter().map(|reply| reply?.number()).collect())
    };
    let (ttls, lens) = (numbers(|_| Some(b"PTTL"))?, numbers(|key| length_command(key.kind()))?);
    let lens = Vec::from_iter(lens.into_iter().map(|len| len?.try_into().ok()));
    let reads = Vec::from_iter(keys.iter().zip(&lens).map(|(key, len)| read_command(reader, key, *len)));
    let replies =
        reader.ask_all(&Vec::from_iter(reads.iter().map(|read| read.clone().unwrap_or_default())))?;
    let row = |index: usize| {
        let mut row = keys[index].to_json();
        row["ttl_ms"] = json!(ttls[index]);
        match (&reads[index], &replies[index]) {
            (Err(why), _) => row["hidden"] = json!(why),
            (_, None) => row["hidden"] = json!("this user may not read it"),
            (_, Some(Reply::Error(error))) => row["hidden"] = json!(error),
            (_, Some(Reply::Null)) => row["type"] = json!("none"),
            (_, Some(reply)) => row["value"] = json!(beginning(keys[index].kind(), reply, lens[index])),
        }
        row
    };
    Ok((0..keys.len()).map(row).collect())
}

fn length_command(kind: &[u8]) -> Option<&'static [u8]> {
    Some(match kind {
        b"list" => b"LLEN",
        b"zset" => b"ZCARD",
        b"stream" => b"XLEN",
        b"hash" => b"HLEN",
        b"set" => b"SCARD",
        _ => return None,
    })
}

/// The command that reads the beginning of a value with `len` elements, or why there is none.
fn read_command<'a>(reader: &Reader, key: &Key<'a>, len: Option<u64>) -> Result<Vec<&'a [u8]>, &'static str> {
    let (name, range): (_, Vec<&[u8]>) = (key.name, vec![b"GETRANGE", key.name, b"0", LAST_BYTE_READ]);
    Ok(match key.kind() {
        b"string" if key.kind.is_some() && reader.may(&range) => range,
        _ if ELEMENT_BYTES_MAX < key.bytes.unwrap_or(0) / len.unwrap_or(1).max(1) => {
            return Err("too large to show; read it with a client");
        }
        b"string" => vec![b"GET", name],
        b"ReJSON-RL" => vec![b"JSON.GET", name],
        b"list" => vec![b"LRANGE", name, b"0", b"4"],
        b"zset" => vec![b"ZRANGE", name, b"0", b"4", b"WITHSCORES"],
        b"stream" => vec![b"XRANGE", name, b"-", b"+", b"COUNT", b"2"],
        b"hash" => vec![b"HSCAN", name, b"0", b"COUNT", b"5"],
        b"set" => vec![b"SSCAN", name, b"0", b"COUNT", b"5"],
        b"none" => return Err("no such key"),
        _ => return Err("the console cannot show this type"),
    })
}

fn beginning(kind: &[u8], reply: &Reply, len: Option<u64>) -> String {
    let found = if matches!(kind, b"hash" | b"set") { reply.at(1) } else { reply };
    let elements = found.items().len() / if matches!(kind, b"hash" | b"zset") { 2 } else { 1 };
    // If the length of a collection is unknown, assume that it has more elements.
    quote(found, len.map_or(length_command(kind).is_some(), |len| (elements as u64) < len))
}

/// The first strings of a reply, each in quotes. `…` marks that the value goes on.
fn quote(reply: &Reply, has_more: bool) -> String {
    let (mut open, mut parts, mut space) = (vec![reply], Vec::new(), VALUE_BYTES_SHOWN);
    let mut is_cut = has_more;
    while let Some(reply) = open.pop() {
        let Reply::Text(text) = reply else {
            open.extend(reply.items().iter().rev());
            continue;
        };
        parts.push(format!("\"{}\"", escape(&text[..text.len().min(space)])));
        if space <= text.len() {
            is_cut |= space < text.len() || !open.is_empty();
            break;
        }
        space -= text.len().max(1);
    }
    parts.extend(is_cut.then(|| "…".into()));
    parts.join(" ")
}
