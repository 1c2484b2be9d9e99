//! Converts the recorded replies whose shape depends on the protocol version. RESP2 has a null array, and does not nest pairs.

use super::resp2;
use crate::client::split::ends;
use crate::resp::Op;
use crate::resp::batch::{Command, Frames};
use crate::resp::named::decimal;
use crate::resp::reply::{Version, Writer};

/// Appends the RESP3 `reply` of `command` in RESP2.
pub(crate) fn convert(command: &Command<'_>, reply: &[u8], out: &mut Vec<u8>) {
    use Op::*;
    let is_null = reply == b"_\r\n";
    match command.op {
        Exec | Blpop | Brpop | Lmpop | Blmpop | Zmpop | Bzmpop | Bzpopmin | Bzpopmax if is_null => {
            null_array(out)
        }
        Lpop | Rpop if is_null && command.count == 2 => null_array(out),
        Zrank | Zrevrank if is_null && command.count == 3 => null_array(out),
        Xread | Xreadgroup => resp2::convert_streams(reply, out),
        Exec | Zrange | Zrevrange | Zrangebyscore | Zrevrangebyscore | Zunion | Zinter | Zdiff | Zpopmin
        | Zpopmax | Zrandmember | Hrandfield => match elements(reply) {
            Some(replies) if command.op == Exec => convert_steps(command, &replies, out),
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

fn convert_steps(exec: &Command<'_>, replies: &[&[u8]], out: &mut Vec<u8>) {
    Writer::new(out, Version::Resp2).array(replies.len());
    let mut steps = Frames::new(exec.args().nth(1).unwrap_or_default());
    for reply in replies {
        match steps.next().and_then(|step| step.command()).filter(|step| step.op != Op::Exec) {
            Some(step) => convert(&step, reply, out),
            None => resp2::convert(reply, out),
        }
    }
}

/// The elements of an array. `None` for any other reply.
fn elements(reply: &[u8]) -> Option<Vec<&[u8]>> {
    let (head, rest) = reply.split_at(reply.iter().position(|byte| *byte == b'\n')? + 1);
    let count = decimal(head.strip_prefix(b"*")?.strip_suffix(b"\r\n")?)?;
    let mut start = 0;
    let element = |end: u32| &rest[std::mem::replace(&mut start, end as usize)..end as usize];
    Some(ends(rest, usize::try_from(count).ok()?)?.into_iter().map(element).collect())
}
