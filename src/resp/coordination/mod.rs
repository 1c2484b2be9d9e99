//! The messages that a coordinator (the node that runs a transaction) sends to the groups of a transaction
//! that spans the partitions of a class, from feature level 4 on. `docs/internals/groups.md#transactions`
//! describes the protocol.
//!
//! - A *part* is one group's share of a transaction: its commands, its locks and the list of all groups.
//! - A command that needs values from other partitions, such as `RENAME`, is a *program* that runs as
//!   numbered *steps*. The writes of a *tentative* step take effect only with the commit.
//! - A transaction is *late* once it has made no progress for its timeout. Any node may then *take it over*
//!   from its coordinator, and finish it.
//! - A *barrier* is a part whose locks exclude only other transactions, and not ordinary commands.
//! - A *pipeline* is a transaction of commands that need only their order. Pipelines do not lock each other
//!   out. The first group of their class orders them instead.
//!
//! ```text
//! message   OPCODE [verb u8 · id · number u32] [extra] [body]
//! part      0 [priority u64 · timeout in ms u32 · kind u8] [group u32...] [lock u64...] [commands] [program] [amount u64, unless it is 0]
//! reply     an array of the status and the items
//! ```
//! The lowest flag bit of a message says that it is tentative. A batch has either only messages or none.

pub mod balance;
pub mod locks;
pub mod search;

use super::Op;
use super::batch::{Command, Frame, Frames, write_frame};
use super::read::{self, Kind};
use super::reply::{Version, Writer};
use bytes::Buf;
use quorate_catalog::Class;
use quorate_consensus::Capabilities;
use quorate_core::base::GroupId;
use quorate_core::limits::MIB;

/// The opcode of a message. It is not an [`Op`], so no transaction or script can contain it.
pub const OPCODE: u8 = 237;
/// The error of a group that a resize is replacing or filling.
pub const FROZEN: &str = "TRYAGAIN the keys are moving to other partitions, and this attempt was not executed; if this lasts, run \
                          `quorate ctl members resume`";
/// The error of group 1 once it holds only metadata.
pub const KEYS_MOVED: &str =
    "TRYAGAIN the keys have moved to other partitions, and this attempt was not executed";
/// The reply to each command of a batch that has not run because of a lock. No command can produce this
/// reply.
pub const LOCKED: &[u8] = b"!6\r\nLOCKED\r\n";
/// Begins the reply of a script that needs another partition.
pub const SUSPENDED: &[u8] = b">2\r\n";
/// Precedes the error of a tentative step that a limit has stopped.
pub const STOPPED: &[u8] = b">1\r\n";
/// The reply of [`Verb::LookUp`] for a command that has not run.
pub const UNRECORDED: &[u8] = b">0\r\n";
/// The error for a command on a key whose transaction cannot end.
pub const STUCK: &str = "TRYAGAIN a key is locked by a transaction that waits for an unavailable partition; this attempt was not executed";

/// The most partitions that a class with transactions may have. A backup captures up to this many groups
/// together.
pub(crate) const PARTITIONS_MAX: u32 = 256;
/// The size limit of one command or transaction across partitions.
pub const COMMAND_BYTES_MAX: usize = 32 * MIB;
/// The most stored data that one command or script may carry to another partition.
pub const CARRIED_BYTES_MAX: usize = 16 * MIB;

/// Whether commands may span the partitions of this class. One node coordinates them, so the class must trust its nodes.
pub fn is_transactional(class: &Class) -> bool {
    allows_transactions(class.partitions, class.protocol.capabilities())
}

/// Whether the class's state may have open transactions. After a switch to a Byzantine-tolerant protocol, a
/// class still finishes earlier ones.
pub fn may_have_transactions(class: &Class) -> bool {
    is_transactional(class) || 0 < class.era.number && (2..=PARTITIONS_MAX).contains(&class.partitions)
}

/// Like [`is_transactional`], for a class with this many partitions and a protocol with these capabilities.
pub fn allows_transactions(partitions: u32, capabilities: Capabilities) -> bool {
    (2..=PARTITIONS_MAX).contains(&partitions) && !capabilities.is_byzantine() && !capabilities.is_eventual()
}

/// The error for more than [`CARRIED_BYTES_MAX`].
pub fn too_much_carried() -> String {
    format!(
        "ERR the command would carry more than {CARRIED_BYTES_MAX} bytes between partitions; give its keys the same {{hash tag}}"
    )
}

/// Identifies a transaction. It names the coordinator by its node, its front end (a thread that serves
/// clients) and its incarnation (the run of its process), and ends with an increasing number in big endian.
pub type Id = [u8; 18];
/// The number of leading bytes of an id that identify its coordinator.
pub const COORDINATOR_BYTES: usize = 10;

/// What a message asks of a group. The numbers are stored in logs. "The items" below are those that follow
/// the status in the reply.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Verb {
    /// Asks for the locks in attempt `number`, below feature level 5. The first attempt has the [`Part`] as its body. The items are the
    /// log's time, and then the index and the error of each refused command.
    Prepare,
    /// Runs the part's commands and releases its locks. It records the replies if `number` is 1. For a
    /// pipeline, `extra` is the item of its `Order`.
    Commit,
    /// Removes a part that has not begun to run.
    Abort,
    /// Removes a committed part.
    Forget,
    /// Takes the part over from its coordinator. The items are the number of the attempt that holds the locks
    /// (or 0), the program, and a 1 if the part came with `Enqueue`.
    Inquire,
    /// A read that lists the group's parts. The items are the id, progress, timeout and groups of each part.
    List,
    /// Sent by a front end (a thread that serves clients) after a group has refused its batch because of a
    /// lock. Unless `number` is 1, the group runs the sender's batches again, and reserves their keys. The
    /// body has a frame with the locks of each waiting connection, and `extra` has the milliseconds since the
    /// first of them began to wait. The item has a byte for each frame, which is 1 while that connection must
    /// wait.
    ///
    /// Below feature level 5, all connections wait until no lock is held, and the whole group is reserved.
    Resume,
    /// Ends the reservation that `Resume` has made.
    Release,
    /// Stores the body as chunk `number` of the upload `extra`.
    Chunk,
    /// Runs the message that was uploaded in chunks as the upload `extra`.
    Large,
    /// Runs the commands of the body. This and the verbs up to `Script` are *steps*: each runs once for its `number`, and its reply is recorded.
    Run,
    /// Like `Run`, but the reply contains large values instead of references to them.
    Inline,
    /// Checks whether an `EXEC` would be admitted.
    Check,
    /// Checks whether a `JSON.MSET` would succeed.
    Rehearse,
    /// Serializes the keys of a command.
    Export,
    /// Like `Run`, with the serialized keys of `extra` as temporary keys.
    Borrow,
    /// Deletes the key `extra` without a notification.
    Remove,
    /// Repeats the recorded reply to a `ONCE`, if there is one.
    LookUp,
    /// Records `extra` as the reply to a `ONCE`.
    Record,
    /// Continues the script whose history is `extra`.
    Script,
    /// Like `Prepare`, but a part that must wait is queued, and gets its locks as soon as they are free. The
    /// first item is the log's time. With `Ok`, a 1 follows if an older transaction waits for the locks. With
    /// `Wait`, from feature level 6 on, a 1 follows if a part of another coordinator wants them too. With
    /// `Stuck`, a 1 follows if the part's commands are to fail, and then the locks that it needs and a late
    /// transaction holds.
    Enqueue,
    /// A read that returns the reply that attempt `number` of an `Enqueue` would get now.
    Poll,
    /// Informs an enqueued part that was taken over that another group has begun to run the transaction.
    Confirm,
    /// A step that drops the writes of all tentative steps, from feature level 6 on.
    Discard,
    /// Commits a pipeline, and gives it the next position in the order that this group keeps, from feature
    /// level 6 on. The item has the ids of the pipelines that some group may yet have to run, in that order and
    /// up to this one. It is empty for any other transaction.
    Order,
}

#[rustfmt::skip]
const VERBS: [Verb; 25] = {
    use Verb::*;
    [Prepare, Commit, Abort, Forget, Inquire, List, Resume, Release, Chunk, Large, Run, Inline, Check, Rehearse, Export, Borrow, Remove,
     LookUp, Record, Script, Enqueue, Poll, Confirm, Discard, Order]
};

/// A request to one group. Its [`Verb`] gives the other fields their meaning.
#[derive(Clone, Copy, Debug)]
pub struct Message<'a> {
    pub verb: Verb,
    pub id: Id,
    pub number: u32,
    pub extra: &'a [u8],
    pub body: &'a [u8],
    /// The writes of this step take effect only with the commit, and any limit stops it. The flag has an
    /// effect from feature level 6 on.
    pub is_tentative: bool,
}

impl<'a> Message<'a> {
    /// A message without a number or data.
    pub fn new(verb: Verb, id: Id) -> Message<'a> {
        Message { verb, id, number: 0, extra: &[], body: &[], is_tentative: false }
    }
    /// A batch of this message.
    pub fn encode(&self) -> Vec<u8> {
        let header = [&[self.verb as u8][..], &self.id, &self.number.to_le_bytes()].concat();
        frame(OPCODE, self.is_tentative.into(), &[&header, self.extra, self.body])
    }
    /// `None` for a frame that `encode` cannot have written.
    pub fn decode(frame: &Frame<'a>) -> Option<Message<'a>> {
        let mut args = (frame.opcode == OPCODE).then(|| frame.args())?;
        let (verb, rest) = args.next()?.split_first()?;
        let (id, mut number) = rest.split_first_chunk()?;
        let (verb, number) = (*VERBS.get(usize::from(*verb))?, number.try_get_u32_le().ok()?);
        let (extra, body, is_tentative) = (args.next()?, args.next()?, frame.flags & 1 != 0);
        Some(Message { verb, id: *id, number, extra, body, is_tentative })
    }
}

/// Whom the locks of a part exclude. The numbers are stored in logs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum PartKind {
    /// All other parts and commands.
    #[default]
    Exclusive,
    /// Only other parts. From feature level 6 on, barriers do not exclude each other.
    Barrier,
    /// All but the parts of other pipelines, from feature level 6 on.
    Pipeline,
}

/// What one group keeps of a transaction until it commits.
#[derive(Clone, Copy, Debug)]
pub struct Part<'a> {
    /// The part with the lower number gets a contested lock.
    pub priority: u64,
    /// After this long without progress, other nodes finish the transaction.
    pub timeout_ms: u32,
    pub kind: PartKind,
    /// All groups of the transaction.
    pub groups: &'a [u8],
    /// An encoded [`locks::Locks`].
    pub locks: &'a [u8],
    /// The commands that the commit runs.
    pub commands: &'a [u8],
    /// The command that the transaction's steps are derived from, if it has steps. Only the first group
    /// stores it.
    pub program: &'a [u8],
    /// The amount that the commit adds to the group's [`balance`], a checksum by which reads detect that they
    /// have seen only part of a transaction.
    pub amount: u64,
}

impl<'a> Part<'a> {
    /// The body of a first [`Verb::Prepare`] or [`Verb::Enqueue`].
    pub fn encode(&self) -> Vec<u8> {
        let header =
            [&self.priority.to_le_bytes()[..], &self.timeout_ms.to_le_bytes(), &[self.kind as u8]].concat();
        let args =
            [&header, self.groups, self.locks, self.commands, self.program, &self.amount.to_le_bytes()];
        frame(0, 0, &args[..args.len() - usize::from(self.amount == 0)])
    }
    /// `None` for bytes that `encode` cannot have written.
    pub fn decode(bytes: &'a [u8]) -> Option<Part<'a>> {
        let mut args = Frames::new(bytes).next()?.args();
        let mut header = args.next().filter(|header| header.len() == 13)?;
        let (priority, timeout_ms) = (header.get_u64_le(), header.get_u32_le());
        let kind =
            *[PartKind::Exclusive, PartKind::Barrier, PartKind::Pipeline].get(usize::from(header[0]))?;
        let [groups, locks, commands, program] = [args.next()?, args.next()?, args.next()?, args.next()?];
        let amount = args.next().and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes);
        Some(Part { priority, timeout_ms, kind, groups, locks, commands, program, amount })
    }
}

/// Whether a batch has only messages that pipelines send while none of them waits for a lock.
pub fn has_only_pipelines(batch: &[u8]) -> bool {
    Frames::new(batch).filter_map(|frame| Message::decode(&frame)).all(|message| match message.verb {
        Verb::Enqueue => Part::decode(message.body).is_some_and(|part| part.kind == PartKind::Pipeline),
        Verb::Commit => !message.extra.is_empty(),
        verb => matches!(verb, Verb::Order | Verb::Forget),
    })
}

/// Reads [`Part::groups`].
pub fn decode_groups(bytes: &[u8]) -> Vec<GroupId> {
    bytes.as_chunks().0.iter().map(|id| GroupId(u32::from_le_bytes(*id))).collect()
}

/// The first element of a reply. The numbers are stored in recorded replies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Status {
    /// The group has done what was asked.
    Ok,
    /// Other transactions hold the locks, or are ahead in the queue. For a step or a commit, it means that
    /// the part needs a `Confirm`.
    Wait,
    /// A command of the part cannot be admitted.
    Refused,
    /// A transaction that is late, or cannot end, holds the locks.
    Stuck,
    /// The part is unknown, or another node has taken it over.
    Gone,
    /// The part has begun to run.
    Running,
    /// The part has run, and the reply was not recorded.
    Committed,
}

impl Status {
    /// A reply with `count` encoded items.
    pub fn reply(self, count: usize, items: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(items.len() + 16);
        let mut out = Writer::new(&mut bytes, Version::Resp2);
        out.array(1 + count);
        out.integer(self as i64);
        out.raw(items);
        bytes
    }
    /// Takes the status from the front of a reply, which leaves the items.
    pub fn take(reply: &mut &[u8]) -> Option<Status> {
        use Status::*;
        read::expect(reply, Kind::Array)?;
        let number: usize = read::number(read::expect(reply, Kind::Integer)?.bytes)?;
        [Ok, Wait, Refused, Stuck, Gone, Running, Committed].get(number).copied()
    }
}

/// A batch of one frame.
pub fn frame(code: impl Into<crate::batch::Code>, flags: u8, args: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::with_capacity(8 + args.iter().map(|arg| 4 + arg.len()).sum::<usize>());
    write_frame(&mut out, code, flags, args.iter().copied());
    out
}

/// A command of a batch, with the `SCOPE` command that precedes it and holds its user's access rules.
#[derive(Clone, Copy, Debug)]
pub struct Scoped<'a> {
    /// The encoded `SCOPE` and command together.
    pub bytes: &'a [u8],
    /// The encoded `SCOPE`, which holds the user's access rules. Empty if there is none.
    pub scope: &'a [u8],
    pub frame: Frame<'a>,
}

impl<'a> Scoped<'a> {
    /// The commands of a batch.
    pub fn all(batch: &'a [u8]) -> impl Iterator<Item = Scoped<'a>> {
        let mut frames = Frames::new(batch);
        std::iter::from_fn(move || {
            let (start, mut frame, mut scope) = (frames.rest(), frames.next()?, &[][..]);
            if frame.opcode == Op::Scope as u8 {
                scope = &start[..start.len() - frames.rest().len()];
                frame = frames.next()?;
            }
            Some(Scoped { bytes: &start[..start.len() - frames.rest().len()], scope, frame })
        })
    }
    /// The number of its replies, of which the last is the command's.
    pub fn replies(&self) -> usize {
        1 + usize::from(!self.scope.is_empty())
    }
}

/// The command that a `ONCE` wraps, or else the command itself.
#[inline]
pub fn unnamed(command: Command<'_>) -> Command<'_> {
    match (command.op == Op::Once).then(|| super::named::Name::decode(command.args().next()?)).flatten() {
        Some(name) => command.without_first_argument().as_op(name.op, super::batch::FLAG_RESP3),
        None => command,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_message_that_is_not_a_pipelines_may_mean_a_wait() {
        let message =
            |verb, extra, body: &[u8]| Message { extra, body, ..Message::new(verb, Id::default()) }.encode();
        let enqueue = |kind| {
            let part = Part {
                priority: 0,
                timeout_ms: 0,
                kind,
                groups: &[],
                locks: &[],
                commands: &[],
                program: &[],
                amount: 0,
            };
            message(Verb::Enqueue, &[], &part.encode())
        };
        let ordered =
            [message(Verb::Forget, &[], &[]), enqueue(PartKind::Pipeline), message(Verb::Commit, b"id", &[])]
                .concat();
        assert!(has_only_pipelines(&ordered));
        for other in
            [enqueue(PartKind::Exclusive), message(Verb::Commit, &[], &[]), message(Verb::Resume, &[], &[])]
        {
            assert!(!has_only_pipelines(&[&ordered[..], &other].concat()));
        }
    }
}
