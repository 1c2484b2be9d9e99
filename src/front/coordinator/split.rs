//! Splits commands by partition, and merges the replies. [`Atomic`] makes one `EXEC` for each group.
//!
//! A *step* is one command of a transaction, and a *piece* is the part of a step that one group runs. All
//! pieces for a group are its *share*. A *ticket* identifies a connection's watch in a group.
//!
//! In a batch for the coordinator, the first argument of `WATCH` and `EXEC` has one frame for each watched
//! group: `[group u32] [ticket] [locks]`.

use super::locking::Share;
use super::runtime::integer;
use quorate_catalog::{Class, key_slot};
use quorate_core::base::{GroupId, SortedMap};
use quorate_resp::Op;
use quorate_resp::batch::{Code, Command, FLAGS_CONNECTION, Frame, Frames, write_frame};
use quorate_resp::command::Group;
use quorate_resp::coordination::locks::{self, Locks};
use quorate_resp::coordination::search::{is_scattered, names_index};
use quorate_resp::coordination::{Scoped, decode_groups, frame, unnamed};
use quorate_resp::read::{self, Kind};
use quorate_resp::reply::{Version, Writer};
use quorate_resp::transaction::{FLAG_SHARE, Ticket};

pub(super) const OK: &[u8] = b"+OK\r\n";

#[inline]
pub(super) fn group_of(class: &Class, key: &[u8]) -> GroupId {
    class.group_of_slot(key_slot(key))
}

/// The group of a command's first key, and whether it has keys in others.
pub(super) fn reach(class: &Class, command: &Command<'_>) -> Option<(GroupId, bool)> {
    let mut groups = command.keys().map(|key| group_of(class, key));
    let first = groups.next().or((command.op.group() == Group::Scripting).then_some(class.first_group))?;
    let is_index = names_index(command.op) && command.keys().any(|name| is_scattered(class, name));
    Some((first, is_index || groups.any(|group| group != first)))
}

/// Whether each partition can run its share of the command without knowing the others'.
pub(crate) fn is_separable(op: Op) -> bool {
    use Op::*;
    matches!(op, Mset | Mget | JsonMget | Del | Unlink | Exists | Touch | Xread | Watch)
}

/// Whether a step spans groups whose pieces depend on each other, so that it takes rounds of its own.
pub(super) fn is_dependent(class: &Class, step: &Frame<'_>) -> bool {
    step.command().is_some_and(|command| {
        !is_separable(command.op) && reach(class, &command).is_some_and(|(_, spans)| spans)
    })
}

/// Whether a transaction must run as a program of numbered steps. That includes a script in a transaction
/// across partitions: its keys and work can differ from run to run, so a trial run cannot show that it will
/// fit the limits.
pub(crate) fn needs_program(class: &Class, steps: &[u8]) -> bool {
    let commands = || Frames::new(steps).filter_map(|step| step.command());
    let spans = || {
        let mut reaches = commands().filter_map(|command| reach(class, &command));
        reaches.next().is_some_and(|first| first.1 || reaches.any(|other| other != first))
    };
    Frames::new(steps).any(|step| is_dependent(class, &step))
        || commands().any(|command| command.op.group() == Group::Scripting) && spans()
}

/// The steps of an `EXEC`, or else the command as the only step.
pub(super) fn steps_of(command: &Command<'_>) -> Vec<u8> {
    let mut steps = Vec::new();
    match command.op {
        Op::Exec => steps.extend_from_slice(command.args().nth(1).unwrap_or_default()),
        op => write_frame(&mut steps, op, command.flags & FLAGS_CONNECTION, command.args()),
    }
    steps
}

/// The locks on the keys that the only command of a batch names.
pub(super) fn named_keys(batch: &[u8]) -> Locks {
    let Some(command) = Scoped::all(batch).next().and_then(|only| only.frame.command()) else {
        return Locks::default();
    };
    let (steps, mut all) = (steps_of(&unnamed(command)), Vec::new());
    for step in Frames::new(&steps).filter_map(|step| step.command()) {
        all.extend(step.keys().map(|key| locks::of_key(key, !step.op.is_read())));
    }
    Locks::new(all)
}

/// Appends a watched group.
pub(crate) fn write_watch(out: &mut Vec<u8>, group: GroupId, ticket: &[u8], locks: &Locks) {
    out.extend(frame(0, 0, &[&group.0.to_le_bytes(), ticket, &locks.encode()]));
}

/// The watched groups of a `WATCH` or an `EXEC`.
pub(super) fn watches<'a>(command: &Command<'a>) -> Vec<(GroupId, &'a [u8], Locks)> {
    let read = |frame: Frame<'a>| {
        let mut args = frame.args();
        Some((*decode_groups(args.next()?).first()?, args.next()?, Locks::decode(args.next()?)))
    };
    let table = command.args().next().filter(|_| matches!(command.op, Op::Watch | Op::Exec));
    Frames::new(table.unwrap_or_default()).filter_map(read).collect()
}

/// The error for a command whose `EXEC` a group has refused.
pub(super) fn refusal(op: Op, error: &[u8]) -> Vec<u8> {
    match error.strip_prefix(b"-EXECABORT Transaction discarded because of: ") {
        Some(cause) if op != Op::Exec => [b"-", cause].concat(),
        _ => error.to_vec(),
    }
}

/// Builds the reply to a command from the replies to its `steps_of`.
pub(super) fn reply_of(op: Op, steps: &[Vec<u8>]) -> Vec<u8> {
    let mut reply = Vec::new();
    if op == Op::Exec {
        Writer::new(&mut reply, Version::Resp2).array(steps.len());
    }
    steps.iter().for_each(|step| reply.extend_from_slice(step));
    reply
}

/// How the replies to the pieces of a step become one. An error among them always wins.
enum Merge {
    /// `OK` if all pieces are `OK`, and else the first other reply.
    Agree,
    Sum,
    /// For each element of the reply, the piece that has it.
    Elements(Vec<usize>),
    Streams,
}

/// Steps that run together.
pub(super) struct Atomic<'a> {
    class: &'a Class,
    /// The lowest group with a key, which also gets the steps without one.
    pub home: GroupId,
    pub shares: SortedMap<GroupId, Share>,
    tickets: Vec<(GroupId, &'a [u8])>,
    /// For each step, the groups of its pieces.
    merges: Vec<(Merge, Vec<GroupId>)>,
    /// Whether the steps write and span several groups. A group must then not undo its share by itself when
    /// it meets a limit.
    pub is_shared: bool,
}

impl<'a> Atomic<'a> {
    /// Divides the steps among their groups. A step that cannot be split goes whole to each of its groups,
    /// which is only useful for locks and checks.
    pub fn new(class: &'a Class, steps: &[u8], home: Option<GroupId>) -> Atomic<'a> {
        let lowest = || Frames::new(steps).filter_map(|step| Some(reach(class, &step.command()?)?.0)).min();
        let home = home.or_else(lowest).unwrap_or(class.first_group);
        let mut atomic = Atomic {
            class,
            home,
            shares: SortedMap::new(),
            tickets: Vec::new(),
            merges: Vec::new(),
            is_shared: false,
        };
        for step in Frames::new(steps) {
            let merge = match step.command().and_then(|command| Some((command, reach(class, &command)?))) {
                Some((command, (_, true))) => atomic.split(&command),
                one => {
                    let group = one.map_or(home, |(_, (group, _))| group);
                    one.into_iter()
                        .for_each(|(command, _)| locks::of_command(command, &mut atomic.share(group).locks));
                    (
                        Merge::Agree,
                        vec![atomic.push(group, (step.code(), step.flags), &Vec::from_iter(step.args()))],
                    )
                }
            };
            atomic.merges.push(merge);
        }
        let writes = || Frames::new(steps).filter_map(|step| step.command()).any(|step| !step.op.is_read());
        atomic.is_shared = 1 < atomic.shares.len() && writes();
        atomic
    }

    /// All steps and watches of a client's command.
    pub fn of(class: &'a Class, command: &Command<'a>) -> Atomic<'a> {
        let mut atomic = Atomic::new(class, &steps_of(command), None);
        atomic.share(atomic.home);
        for (group, ticket, locks) in watches(command) {
            atomic.share(group).locks.extend(locks.as_slice());
            atomic.tickets.push((group, ticket));
        }
        atomic
    }

    fn share(&mut self, group: GroupId) -> &mut Share {
        self.shares.entry(group).or_default()
    }

    fn push(&mut self, group: GroupId, (code, flags): (Code, u8), args: &[&[u8]]) -> GroupId {
        write_frame(&mut self.share(group).commands, code, flags & FLAGS_CONNECTION, args.iter().copied());
        group
    }

    fn split(&mut self, command: &Command<'_>) -> (Merge, Vec<GroupId>) {
        use Op::*;
        let (op, args, head) =
            (command.op, Vec::from_iter(command.args()), (Code::from(command.op), command.flags));
        let (mut groups, mut pieces) = (Vec::new(), Vec::new());
        for key in command.keys() {
            let group = group_of(self.class, key);
            self.share(group).locks.push(locks::of_key(key, !op.is_read()));
            pieces.push(groups.iter().position(|known| *known == group).unwrap_or_else(|| {
                groups.push(group);
                groups.len() - 1
            }));
        }
        if names_index(op) {
            groups = self.class.groups().collect();
        }
        if names_index(op) || command.has_patterns() {
            groups.iter().for_each(|group| self.share(*group).locks.push(locks::WHOLE));
        }
        if matches!(op, Xread | Xreadgroup)
            && let Some(streams) = each_stream(command)
        {
            let send = |(args, piece): (&Vec<&[u8]>, usize)| self.push(groups[piece], head, args);
            return (Merge::Streams, streams.iter().zip(pieces).map(send).collect());
        }
        let (width, tail) = match op {
            Mset => (2, 0),
            JsonMset => (3, 0),
            JsonMget => (1, 1),
            Mget | Del | Unlink | Exists | Touch => (1, 0),
            _ => (0, args.len()),
        };
        // With a wrong number of arguments, each group gets all of them and refuses them.
        let (own, tail) =
            args.split_at(if pieces.len() * width + tail == args.len() { args.len() - tail } else { 0 });
        let mut split = vec![Vec::new(); groups.len()];
        own.chunks(width.max(1)).zip(&pieces).for_each(|(args, piece)| split[*piece].extend_from_slice(args));
        groups
            .iter()
            .zip(split)
            .for_each(|(group, own)| _ = self.push(*group, head, &[&own[..], tail].concat()));
        match op {
            Mget | JsonMget => (Merge::Elements(pieces), groups),
            Del | Unlink | Exists | Touch => (Merge::Sum, groups),
            _ => (Merge::Agree, groups),
        }
    }

    /// The `EXEC` for a group, after its `SCOPE`.
    pub fn exec(&self, group: GroupId, scope: &[u8], flags: u8) -> Vec<u8> {
        let (unwatched, mut out) = (Ticket { connection: 0, token: 0 }.encode(), scope.to_vec());
        let ticket = self
            .tickets
            .iter()
            .find(|(watched, _)| *watched == group)
            .map_or(&unwatched[..], |(_, ticket)| ticket);
        write_frame(
            &mut out,
            Op::Exec as u8,
            flags & FLAGS_CONNECTION | if self.is_shared { FLAG_SHARE } else { 0 },
            [ticket, &self.shares[&group].commands].into_iter(),
        );
        out
    }

    /// The reply to each step, from the replies to the `EXEC`s in the order of `shares`.
    pub fn merge(&self, replies: &[&[u8]]) -> Vec<Vec<u8>> {
        let (groups, mut rests) = (Vec::from_iter(self.shares.keys().copied()), replies.to_vec());
        rests.iter_mut().for_each(|rest| _ = read::item(rest));
        let mut next = |group: &GroupId| {
            let at = groups.partition_point(|other| other < group);
            // An error in place of the array stands for each of its elements.
            read::reply(&mut rests[at]).unwrap_or(replies[at])
        };
        self.merges
            .iter()
            .map(|(merge, groups)| merge.apply(groups.iter().map(&mut next).collect()))
            .collect()
    }
}

/// The arguments of a stream read for each of its streams alone. `None` if the numbers of keys and ids differ.
pub(super) fn each_stream<'a>(command: &Command<'a>) -> Option<Vec<Vec<&'a [u8]>>> {
    let (args, count, first) =
        (Vec::from_iter(command.args()), command.keys().count(), command.keys().next()?);
    let (options, streams) = args.split_at(args.len() - 2 * count);
    std::ptr::eq(streams[0], first)
        .then(|| (0..count).map(|at| [options, &[streams[at], streams[count + at]]].concat()).collect())
}

impl Merge {
    fn apply(&self, mut pieces: Vec<&[u8]>) -> Vec<u8> {
        if let Some(error) = pieces.iter().find(|piece| piece.starts_with(b"-")) {
            return error.to_vec();
        }
        let (first, mut reply) = (pieces[0], Vec::new());
        let mut out = Writer::new(&mut reply, Version::Resp3);
        match self {
            Merge::Agree => out.raw(pieces.iter().find(|piece| **piece != OK).unwrap_or(&OK)),
            Merge::Sum => out.integer(pieces.iter_mut().filter_map(integer).sum()),
            Merge::Elements(order) => {
                pieces.iter_mut().for_each(|piece| _ = read::item(piece));
                out.array(order.len());
                order.iter().for_each(|at| out.raw(read::reply(&mut pieces[*at]).unwrap_or(b"$-1\r\n")));
            }
            Merge::Streams => {
                let found: Vec<_> =
                    pieces.iter_mut().filter_map(read::item).filter(|header| 0 < header.children).collect();
                match found.first() {
                    None => out.raw(first),
                    Some(header) if header.kind == Kind::Map => out.map(found.len()),
                    Some(_) => out.array(found.len()),
                }
                pieces.iter().for_each(|piece| out.raw(piece));
            }
        }
        reply
    }
}
