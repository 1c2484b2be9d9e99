//! The steps of each command that has keys in several partitions. A *step* is one round of commands under the
//! transaction's locks (see `program`). A command first finds every reason to fail, and then writes.

use super::program::Program;
use super::split::{OK, each_stream, group_of, is_separable, steps_of};
use quorate_core::base::{GroupId, SortedMap};
use quorate_resp::batch::{Command, FLAGS_CONNECTION, encode};
use quorate_resp::coordination::{CARRIED_BYTES_MAX, Verb, frame, too_much_carried};
use quorate_resp::{Op, read};

const ZERO: &[u8] = b":0\r\n";
const ONE: &[u8] = b":1\r\n";

fn is_error(reply: &[u8]) -> bool {
    reply.starts_with(b"-")
}

/// Encodes a command with the same connection flags, such as the RESP version, as `command`.
fn like(command: &Command<'_>, op: Op, args: &[&[u8]]) -> Vec<u8> {
    frame(op, command.flags & FLAGS_CONNECTION, args)
}

/// Whether a move takes from the right end, and whether it adds there. `None` if the store would refuse its arguments.
fn ends(op: Op, options: &[&[u8]]) -> Option<(bool, bool)> {
    let is_right = |end: &[u8]| {
        ["LEFT", "RIGHT"].iter().position(|name| end.eq_ignore_ascii_case(name.as_bytes())).map(|at| at == 1)
    };
    if matches!(op, Op::Blmove | Op::Brpoplpush) {
        read::number::<f64>(options.last()?)
            .filter(|seconds| (0.0..i64::MAX as f64).contains(&(seconds * 1000.0).ceil()))?;
    }
    match options {
        [from, to, ..] => Some((is_right(from)?, is_right(to)?)),
        _ => Some((true, false)),
    }
}

impl Program<'_> {
    /// Runs any command but a script. `verb` is used for the step that produces the reply.
    pub async fn command(&mut self, command: &Command<'_>, verb: Verb) -> Option<Vec<u8>> {
        use Op::*;
        let (args, whole) = (Vec::from_iter(command.args()), steps_of(command));
        let last = match command.op {
            op if is_separable(op) => whole,
            Msetnx if args.len() % 2 == 1 => whole,
            Msetnx => return self.set_new(command, &args).await,
            JsonMset => match self.one(Verb::Rehearse, &whole).await? {
                error if is_error(&error) => return Some(error),
                _ => whole,
            },
            Xreadgroup => self.check_streams(command).await?.unwrap_or(whole),
            Lmpop | Zmpop | Blmpop | Bzmpop | Blpop | Brpop | Bzpopmin | Bzpopmax => {
                self.choose_key(command, &args).await?
            }
            Lmove | Blmove | Rpoplpush | Brpoplpush => match ends(command.op, args.get(2..)?) {
                Some(ends) => return self.move_element(command, (args[0], args[1]), ends).await,
                None => whole,
            },
            Smove => return self.move_member(args.first_chunk()?).await,
            _ => return self.borrow(command, &whole).await,
        };
        self.one(verb, &last).await
    }

    /// Runs one command as a step, and returns its reply. Here and below, `None` means that a step has
    /// failed, which ends the program.
    async fn one(&mut self, verb: Verb, command: &[u8]) -> Option<Vec<u8>> {
        self.together(verb, command).await?.pop()
    }

    async fn two(&mut self, verb: Verb, commands: [Vec<u8>; 2]) -> Option<[Vec<u8>; 2]> {
        self.together(verb, &commands.concat()).await?.try_into().ok()
    }

    /// Runs `MSETNX`.
    async fn set_new(&mut self, command: &Command<'_>, args: &[&[u8]]) -> Option<Vec<u8>> {
        let exists = encode(Op::Exists, &Vec::from_iter(command.keys()));
        let reply = match self.one(Verb::Run, &exists).await? {
            existing if existing == ZERO => self.one(Verb::Run, &encode(Op::Mset, args)).await?,
            other => other,
        };
        Some(if is_error(&reply) { reply } else { Vec::from(if reply == OK { ONE } else { ZERO }) })
    }

    /// Rewrites a multi-key pop to pop from only the first key that exists.
    async fn choose_key(&mut self, command: &Command<'_>, args: &[&[u8]]) -> Option<Vec<u8>> {
        let keys = Vec::from_iter(command.keys());
        let probes = Vec::from_iter(keys.iter().flat_map(|key| encode(Op::Exists, &[key])));
        let key = keys
            [self.together(Verb::Run, &probes).await?.iter().position(|found| found != ZERO).unwrap_or(0)];
        let head: &[&[u8]] = match command.op {
            Op::Lmpop | Op::Zmpop => &[b"1"],
            Op::Blmpop | Op::Bzmpop => &[args[0], b"1"],
            _ => &[],
        };
        Some(like(command, command.op, &[head, &[key], &args[head.len() + keys.len()..]].concat()))
    }

    /// If a stream lacks the consumer group or has an invalid id, returns a read of only the first such
    /// stream. That read fails with the error that the whole command must return.
    async fn check_streams(&mut self, command: &Command<'_>) -> Option<Option<Vec<u8>>> {
        let (streams, mut probes) = (each_stream(command).unwrap_or_default(), Vec::new());
        let group = quorate_resp::waiting::stream_option("GROUP", command.args()).unwrap_or_default();
        for [key, id] in streams.iter().filter_map(|args| args.last_chunk()) {
            // Check the id by passing it to `XPENDING`. That command accepts a few more forms, none of which
            // begins with a digit, so those are replaced with an invalid id.
            let id: &[u8] = if *id == b">" {
                b"0"
            } else if id.first().is_some_and(u8::is_ascii_digit) {
                id
            } else {
                b"?"
            };
            probes.extend(encode(Op::Xpending, &[key, group, id, id, b"1"]));
        }
        let failing = self.together(Verb::Run, &probes).await?.iter().position(|reply| is_error(reply));
        Some(failing.map(|at| like(command, command.op, &streams[at])))
    }

    async fn move_element(
        &mut self,
        command: &Command<'_>,
        (from, to): (&[u8], &[u8]),
        (from_right, to_right): (bool, bool),
    ) -> Option<Vec<u8>> {
        let index: &[u8] = if from_right { b"-1" } else { b"0" };
        let [found, length] = self
            .two(Verb::Inline, [like(command, Op::Lindex, &[from, index]), encode(Op::Llen, &[to])])
            .await?;
        let Some(element) = read::bulk(&found) else { return Some(found) };
        if is_error(&length) {
            return Some(length);
        }
        let (pop, push) =
            (if from_right { Op::Rpop } else { Op::Lpop }, if to_right { Op::Rpush } else { Op::Lpush });
        self.two(Verb::Run, [encode(pop, &[from]), encode(push, &[to, element])]).await?;
        Some(found)
    }

    async fn move_member(&mut self, [from, to, member]: &[&[u8]; 3]) -> Option<Vec<u8>> {
        let probes =
            [encode(Op::Scard, &[from]), encode(Op::Scard, &[to]), encode(Op::Sismember, &[from, member])];
        let [source, destination, is_member] =
            self.together(Verb::Run, &probes.concat()).await?.try_into().ok()?;
        if is_error(&destination) && source != ZERO {
            return Some(destination);
        }
        if is_member == ONE {
            self.two(Verb::Run, [encode(Op::Srem, &[from, member]), encode(Op::Sadd, &[to, member])]).await?;
        }
        Some(is_member)
    }

    /// Runs a command that reads whole keys in the partition of its destination, with copies of the others.
    async fn borrow(&mut self, command: &Command<'_>, whole: &[u8]) -> Option<Vec<u8>> {
        let (keys, is_rename) =
            (Vec::from_iter(command.keys()), matches!(command.op, Op::Rename | Op::Renamenx));
        let home = group_of(self.class, keys.get(command.op.destination_index())?);
        let mut foreign = SortedMap::<GroupId, Vec<u8>>::new();
        keys.iter().for_each(|key| {
            foreign.entry(group_of(self.class, key)).or_default().extend(frame(0, 0, &[key]))
        });
        foreign.remove(&home);
        let mut copies = Vec::new();
        for reply in self.round(Verb::Export, &[], &Vec::from_iter(foreign)).await? {
            let Some(keys) = read::bulk(&reply) else { return Some(reply.into()) };
            copies.extend_from_slice(keys);
            if CARRIED_BYTES_MAX < copies.len() {
                return self.refuse(too_much_carried());
            }
        }
        let reply = self.step(Verb::Borrow, home, &copies, &[self.scope, whole].concat()).await?;
        if is_rename && (reply == OK || reply == ONE) {
            self.step(Verb::Remove, group_of(self.class, keys[0]), keys[0], &[]).await?;
        }
        Some(reply.into())
    }
}
