//! [`Merge`]: joins the replies to a command that spans groups. `session::span` splits such a command into *parts*, one for each group.
//!
//! The joined replies are integers, arrays, and `+OK`, whose headers are the same in RESP2 and RESP3. Their
//! elements are copied as each group wrote them. Other nodes write the replies of groups that this node is
//! not a member of, so nothing here trusts their form.

use super::order::failure_text;
use super::scan::{self, Step};
use quorate_core::base::GROUP_ONE;
use quorate_core::limits::{MIB, REPLIES_MADE_MAX, REPLY_BYTES_MAX};
use quorate_core::wire::hop::Failure;
use quorate_resp::Op;
use quorate_resp::command::keys;
use quorate_resp::coordination::{KEYS_MOVED, balance};
use quorate_resp::read::{self, Kind};
use quorate_resp::reply::{Version, Writer};
use std::borrow::Cow;

/// A merge may hold this many bytes although others have used up the node's limit.
const RESERVED_BYTES: usize = 64 << 10;
const MALFORMED: &str = "ERR a group sent a malformed reply";
const OVERLOADED: &str = "OVERLOADED commands that span groups use too much memory; try again later";

/// How to make the reply, once all parts are in.
#[derive(Debug)]
pub(crate) struct End {
    pub layout: Layout,
    /// Why the remaining parts were not submitted.
    pub error: Option<Cow<'static, str>>,
    /// The client wants no reply (`CLIENT REPLY`).
    pub is_silent: bool,
}

/// How the parts' replies are arranged in the whole reply. `Plain` concatenates or sums them.
#[derive(Debug)]
pub(crate) enum Layout {
    Plain,
    /// Like `Plain`, but groups that are down were not asked.
    Partial,
    /// For each key, in the order of the parts, its position in the command.
    Positions(Vec<u32>),
    Scan {
        step: Step,
        has_new_routes: bool,
    },
}

/// The replies to the parts so far.
#[derive(Debug)]
pub(crate) struct Merge {
    op: Op,
    /// If false, the reply may leave out groups that are unavailable.
    needs_every_group: bool,
    /// Whether any group has replied to a part.
    has_answer: bool,
    /// Group 1 has replied `KEYS_MOVED`: a resize has moved all its keys to other groups.
    is_first_empty: bool,
    /// Why a group was left out.
    missed: Option<Failure>,
    /// The elements of the arrays, or the reply to `RANDOMKEY`.
    bytes: Vec<u8>,
    /// The number of elements, or the sum of the integers.
    count: u64,
    /// The number of parts that succeeded. For `SCAN`, the number of groups that are finished.
    done: usize,
    /// The cursor within the first group that `SCAN` did not finish.
    within: u32,
    /// The first error, as a reply.
    error: Option<Vec<u8>>,
    /// Whether a part failed that may have taken effect.
    is_uncertain: bool,
    /// Whether further parts are useless, because one has failed or has decided the answer.
    is_decided: bool,
    /// The sum of the groups' *balances*, which come with the replies. Each transaction across partitions
    /// adds amounts that sum to zero to the balances of its groups. So a sum other than zero shows that the
    /// command saw half of a transaction (`coordinator::listing`).
    pub balance: u64,
}

impl Merge {
    pub fn new(op: Op, needs_every_group: bool) -> Merge {
        let bytes = Vec::new();
        Merge {
            op,
            needs_every_group,
            has_answer: false,
            is_first_empty: false,
            missed: None,
            bytes,
            count: 0,
            done: 0,
            within: 0,
            error: None,
            is_uncertain: false,
            is_decided: false,
            balance: 0,
        }
    }
    /// The number of bytes that it holds.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }
    pub fn is_decided(&self) -> bool {
        self.is_decided
    }

    /// Leaves out the next part, if its group is unavailable and the command can do without it. Returns whether it did.
    pub fn skip(&mut self, why: Failure) -> bool {
        use Failure::{Behind, DiskFull, Indeterminate, NoGroup, NoLeader, Recovering, Stale};
        let skips = !self.needs_every_group
            && matches!(why, NoLeader | Indeterminate | DiskFull | NoGroup | Behind | Recovering | Stale);
        self.missed = self.missed.or(skips.then_some(why));
        skips
    }

    /// Adds the reply to the next part. `is_uncertain` means that the part failed but may have taken effect.
    /// `others` is the number of bytes that the other merges of this shard hold.
    pub fn add(&mut self, mut reply: &[u8], is_uncertain: bool, others: usize) {
        self.balance = self.balance.wrapping_add(balance::take(&mut reply).unwrap_or(0));
        if reply.strip_prefix(b"-").is_some_and(|text| text.starts_with(KEYS_MOVED.as_bytes()))
            && self.op.key_layout() == keys::EVERY
        {
            return self.is_first_empty = true;
        }
        self.is_uncertain |= is_uncertain;
        self.has_answer = true;
        if reply.starts_with(b"-") {
            if !std::mem::replace(&mut self.is_decided, true) {
                self.error = Some(reply.to_vec());
            }
        } else if self.op == Op::Script {
            // The groups give equal replies, except for the digits of `SCRIPT EXISTS`, where a 0 wins.
            if self.bytes.len() != reply.len() {
                self.bytes = reply.to_vec();
            }
            self.bytes.iter_mut().zip(reply).for_each(|(kept, new)| *kept = (*kept).min(*new));
        } else if !self.op.is_read() {
            self.done += 1;
        } else if !self.is_decided {
            let bytes = self.bytes.len() + reply.len();
            if REPLY_BYTES_MAX < bytes {
                let limit = REPLY_BYTES_MAX / MIB;
                self.fail(&format!(
                    "ERR the reply would exceed {limit} MiB; use SCAN, or ask for fewer keys"
                ));
            } else if RESERVED_BYTES < bytes && REPLIES_MADE_MAX < others + bytes {
                self.fail(OVERLOADED);
            } else if self.append(reply).is_none() {
                self.fail(MALFORMED);
            }
        }
    }

    fn fail(&mut self, text: &str) {
        if !std::mem::replace(&mut self.is_decided, true) {
            self.error = Some(error(text));
        }
    }

    /// Adds a successful reply to a part of a read. Returns `None` if it is malformed.
    fn append(&mut self, mut reply: &[u8]) -> Option<()> {
        match self.op {
            Op::Randomkey => {
                self.is_decided = read::bulk(reply).is_some();
                self.bytes = reply.to_vec();
            }
            Op::Mget | Op::Keys | Op::FtList | Op::FtAliaslist => self.append_array(reply)?,
            // This is the reply to the extra read from group 1 that checks this node's catalog
            // (`Step::confirms`).
            Op::Scan if reply.starts_with(b":") => {}
            Op::Scan => {
                reply = reply.strip_prefix(b"*2\r\n")?;
                let within = read::number(read::expect(&mut reply, Kind::Bulk)?.bytes)?;
                self.append_array(reply)?;
                (self.within, self.is_decided) = (within, within != 0);
                self.done += usize::from(within == 0);
            }
            _ => {
                let count = read::number(read::expect(&mut reply, Kind::Integer)?.bytes)?;
                self.count = self.count.checked_add(count)?;
            }
        }
        Some(())
    }

    fn append_array(&mut self, mut reply: &[u8]) -> Option<()> {
        let array = read::expect(&mut reply, Kind::Array).filter(|array| array.children <= reply.len())?;
        self.count += array.children as u64;
        self.bytes.extend_from_slice(reply);
        Some(())
    }

    /// The reply to the whole command.
    pub fn finish(mut self, end: &End) -> Vec<u8> {
        if let Some(error) = &end.error {
            self.fail(error);
        }
        if self.is_first_empty
            && matches!(&end.layout, Layout::Scan { step, .. } if step.groups.contains(&GROUP_ONE))
        {
            return error(KEYS_MOVED);
        }
        let missed = self.missed.or(matches!(end.layout, Layout::Partial).then_some(Failure::NoLeader));
        // Nil from `RANDOMKEY` would claim that all groups are empty. If a key was found, the merge is
        // already decided and `fail` does nothing.
        if let Some(why) = missed.filter(|_| !self.has_answer || self.op == Op::Randomkey) {
            self.fail(failure_text(why)[1..].trim_end());
        }
        match self.error.take() {
            Some(cause)
                if !self.op.is_read() && self.op != Op::Script && (0 < self.done || self.is_uncertain) =>
            {
                let (name, cause) = (self.op.name(), String::from_utf8_lossy(&cause[1..]).into_owned());
                return error(&format!(
                    "INDETERMINATE {name} may have emptied only some groups; send it again. One group replied: {}",
                    cause.trim_end()
                ));
            }
            // A scan keeps its progress, and meets the failed group again in its next call.
            Some(_) if self.op == Op::Scan && 0 < self.done => {}
            Some(error) => return error,
            None => {}
        }
        let mut reply = Vec::with_capacity(self.bytes.len() + 64);
        let out = &mut Writer::new(&mut reply, Version::Resp2);
        match (self.op, &end.layout) {
            (Op::Flushall | Op::Flushdb, _) => out.ok(),
            (Op::Randomkey | Op::Script, _) => return self.bytes,
            (Op::Mget, Layout::Positions(positions)) => {
                let Some(values) = reorder(&self.bytes, positions) else { return error(MALFORMED) };
                out.array(values.len());
                values.into_iter().for_each(|value| out.raw(value));
            }
            (Op::Keys | Op::Scan | Op::FtList | Op::FtAliaslist, layout) => {
                if let Layout::Scan { step, has_new_routes } = layout {
                    out.array(2);
                    out.bulk(self.cursor(step, *has_new_routes).to_string().as_bytes());
                }
                out.array(self.count as usize);
                out.raw(&self.bytes);
            }
            _ => out.integer(i64::try_from(self.count).unwrap_or(i64::MAX)),
        }
        reply
    }

    /// The cursor that `SCAN` returns. `has_new_routes` means that the catalog has changed since `step` was
    /// planned.
    fn cursor(&self, step: &Step, has_new_routes: bool) -> u64 {
        let cursor = match step.groups.get(self.done) {
            Some(group) if *group == step.from || !has_new_routes => scan::cursor(*group, self.within),
            None if !has_new_routes => step.after,
            // The step may have passed a group that this node did not know yet.
            _ => step.again,
        };
        if cursor == 0 { 0 } else { cursor | step.tag }
    }
}

fn error(text: &str) -> Vec<u8> {
    let mut reply = Vec::new();
    Writer::new(&mut reply, Version::Resp2).error(text);
    reply
}

/// Splits `bytes` into strings and nulls, and puts each at its position.
fn reorder<'a>(mut bytes: &'a [u8], positions: &[u32]) -> Option<Vec<&'a [u8]>> {
    let mut values = vec![&[][..]; positions.len()];
    for position in positions {
        let mut rest = bytes;
        read::item(&mut rest)
            .filter(|item| matches!(item.kind, Kind::Bulk | Kind::Reference | Kind::Null | Kind::NullBulk))?;
        (values[*position as usize], bytes) = bytes.split_at(bytes.len() - rest.len());
    }
    bytes.is_empty().then_some(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(op: Op, layout: Layout, replies: &[&[u8]], others: usize) -> String {
        let mut merge = Merge::new(op, true);
        replies.iter().for_each(|reply| merge.add(reply, false, others));
        String::from_utf8(merge.finish(&End { layout, error: None, is_silent: false })).unwrap()
    }

    #[test]
    fn a_malformed_part_is_an_error() {
        let replies: [&[u8]; 6] = [
            b"",
            b"*1\r\n",
            b"*2\r\n$-1\r\n_\r\n",
            b"*1\r\n$9\r\nab\r\n",
            b"*1\r\n$18446744073709551615\r\n",
            b":1\r\n",
        ];
        for reply in replies {
            assert_eq!(
                merged(Op::Mget, Layout::Positions(vec![0]), &[reply], 0),
                format!("-{MALFORMED}\r\n")
            );
        }
        assert!(
            merged(Op::Dbsize, Layout::Plain, &[b":18446744073709551615\r\n", b":1\r\n"], 0)
                .starts_with("-ERR")
        );
    }

    #[test]
    fn one_merge_and_all_merges_together_have_limits() {
        let part = [&b"*1\r\n$1048576\r\n"[..], &vec![b'k'; MIB], b"\r\n"].concat();
        assert!(merged(Op::Keys, Layout::Plain, &[&part[..]; 31], 0).starts_with("*31\r\n"));
        assert!(
            merged(Op::Keys, Layout::Plain, &[&part[..]; 32], 0)
                .starts_with("-ERR the reply would exceed 32 MiB")
        );
        assert!(merged(Op::Keys, Layout::Plain, &[&part], REPLIES_MADE_MAX).starts_with("-OVERLOADED"));
        assert_eq!(merged(Op::Keys, Layout::Plain, &[b"*0\r\n"], REPLIES_MADE_MAX), "*0\r\n");
    }
}
