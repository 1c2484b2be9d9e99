//! Converts the recorded replies whose shape depends on the protocol version. RESP2 has a null array, and does not nest pairs.

use super::resp2;
use crate::commands::types::json::sums_text;
use crate::commands::views::json::Json;
use crate::commands::views::json::Path;
use quorate_core::base::level;
use quorate_resp::Op;
use quorate_resp::batch::{Command, Frames};
use quorate_resp::read::{self, Kind};
use quorate_resp::reply::{Version, Writer};

/// Appends the RESP3 `reply` of `command` in RESP2.
pub(crate) fn convert(command: &Command<'_>, level: u64, reply: &[u8], out: &mut Vec<u8>) {
    use Op::*;
    let is_null = reply == b"_\r\n";
    match command.op {
        Exec | Blpop | Brpop | Lmpop | Blmpop | Zmpop | Bzmpop | Bzpopmin | Bzpopmax if is_null => {
            null_array(out)
        }
        Lpop | Rpop if is_null && command.count == 2 => null_array(out),
        Zrank | Zrevrank if is_null && command.count == 3 => null_array(out),
        FtSearch | FtAggregate | FtInfo | JsonType | JsonNumincrby if level::V4 <= level => {
            let reshaped = match command.op {
                FtInfo => flatten_flags(reply),
                JsonType => reply.strip_prefix(b"*1\r\n").map(Vec::from),
                JsonNumincrby => join_sums(command, level, reply),
                _ => flatten_results(reply),
            };
            resp2::convert(reshaped.as_deref().unwrap_or(reply), out);
        }
        Xread | Xreadgroup => resp2::convert_streams(reply, out),
        Exec | Zrange | Zrevrange | Zrangebyscore | Zrevrangebyscore | Zunion | Zinter | Zdiff | Zpopmin
        | Zpopmax | Zrandmember | Hrandfield => match elements(reply) {
            Some(replies) if command.op == Exec => convert_steps(command, level, &replies, out),
            Some(pairs) if pairs.iter().all(|pair| pair.starts_with(PAIR)) => {
                Writer::new(out, Version::Resp2).array(2 * pairs.len());
                pairs.iter().for_each(|pair| resp2::convert(&pair[PAIR.len()..], out));
            }
            _ => resp2::convert(reply, out),
        },
        _ => resp2::convert(reply, out),
    }
}

const PAIR: &[u8] = b"*2\r\n";

fn null_array(out: &mut Vec<u8>) {
    Writer::new(out, Version::Resp2).null_array();
}

fn convert_steps(exec: &Command<'_>, level: u64, replies: &[&[u8]], out: &mut Vec<u8>) {
    Writer::new(out, Version::Resp2).array(replies.len());
    let mut steps = Frames::new(exec.args().nth(1).unwrap_or_default());
    for reply in replies {
        match steps.next().and_then(|step| step.command()).filter(|step| step.op != Op::Exec) {
            Some(step) => convert(&step, level, reply, out),
            None => resp2::convert(reply, out),
        }
    }
}

/// Flattens a search reply into the total, followed by the key, score and fields of each result. Returns
/// `None` for an error.
fn flatten_results(reply: &[u8]) -> Option<Vec<u8>> {
    let [.., results, _, total, _, _] = entries(reply)?[..] else { return None };
    let mut flat = vec![total];
    for result in elements(results)? {
        flat.extend(entries(result)?.chunks(2).filter(|pair| pair[0] != b"+values\r\n").map(|pair| pair[1]));
    }
    Some(array_of(&flat))
}

/// Flattens an `FT.INFO` reply. In RESP2, the flags of a field directly follow its other properties.
fn flatten_flags(reply: &[u8]) -> Option<Vec<u8>> {
    let flatten = |field: &[u8]| match &entries(field)?[..] {
        [properties @ .., _, flags] => Some(array_of(&[properties, &elements(flags)?].concat())),
        _ => None,
    };
    let mut info = entries(reply)?;
    let at = 2 * info.chunks(2).position(|pair| pair[0] == b"+attributes\r\n")? + 1;
    let fields = array_of(&elements(info[at])?.into_iter().map(flatten).collect::<Option<Vec<_>>>()?);
    info[at] = &fields;
    Some(array_of(&info))
}

/// Converts the sums that `JSON.NUMINCRBY` returns as an array in RESP3 into the one JSON text that it
/// returns in RESP2.
fn join_sums(command: &Command<'_>, level: u64, reply: &[u8]) -> Option<Vec<u8>> {
    let sum = |mut sum: &[u8]| match read::item(&mut sum).map(|item| (item.kind, item.bytes))? {
        (Kind::Integer, digits) => read::number(digits).map(Json::Integer),
        (Kind::Double, digits) => read::number(digits).map(Json::Float),
        _ => Some(Json::Null),
    };
    let sums = elements(reply)?.into_iter().map(sum).collect::<Option<_>>()?;
    let mut joined = Vec::new();
    let mut out = Writer::new(&mut joined, Version::Resp2);
    match sums_text(&Path::parse(command.args().nth(1)?, level).ok()?, sums) {
        Ok(text) => out.bulk(text.as_bytes()),
        Err(error) => out.error(&error.to_string()),
    }
    Some(joined)
}

fn array_of(elements: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut array = Vec::new();
    Writer::new(&mut array, Version::Resp2).array(elements.len());
    elements.iter().for_each(|element| array.extend_from_slice(element.as_ref()));
    array
}

/// The keys and values of a map, alternating. `None` for any other reply.
fn entries(reply: &[u8]) -> Option<Vec<&[u8]>> {
    children(reply, Kind::Map)
}

/// The elements of an array. `None` for any other reply.
fn elements(reply: &[u8]) -> Option<Vec<&[u8]>> {
    children(reply, Kind::Array)
}

fn children(mut reply: &[u8], kind: Kind) -> Option<Vec<&[u8]>> {
    let header =
        read::expect(&mut reply, kind).filter(|header| header.bytes.iter().all(u8::is_ascii_digit))?;
    let children = (0..header.children).map(|_| read::reply(&mut reply)).collect::<Option<_>>()?;
    reply.is_empty().then_some(children)
}
