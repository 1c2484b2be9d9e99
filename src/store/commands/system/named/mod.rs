//! `ONCE`: executes a command at most once, and gives retries the same reply. The command's *name* is its
//! client id and a sequence number. The id contains its creation time. A command's *fingerprint* is a hash of
//! its arguments, which detects the reuse of a name for another command.
//!
//! A group keeps one record per client (`records`), with the replies to its latest commands. Each record has
//! an owner, which is a user. Three rules refuse a retry whose reply is gone:
//!
//! 1. Sequence numbers that are equal modulo `WINDOW` share a slot of the record. A command is refused if its
//!    slot holds a higher sequence number.
//! 2. A record expires `RETENTION_MS` after the client's last command or after the id's creation time,
//!    whichever is later. So a client without a record is accepted only if its id is younger than
//!    `RETENTION_MS`, in which case no record of it can have expired.
//! 3. The eviction of a record raises its owner's *horizon* to the id's creation time. A client without a
//!    record is refused if its id was created at or before the horizon.
//!
//! Front ends refuse a retry whose keys have passed to another class (`catalog::handovers`).
//!
//! Replies are replicated state. Every replica produces them in RESP3, from inputs that do not depend on
//! which replica serves the client.

pub(crate) mod records;
mod resp2;
pub(crate) mod shapes;

use self::records::{Lookup, Recorded};
use super::channels::{note_attempt, status_of};
use crate::commands::reply::{Reserve, write_error};
use crate::commands::state::{Executor, Mode, State};
use crate::commands::types::crdt;
use crate::error::CommandError;
use quorate_core::base::{Prng, level};
use quorate_core::limits::{BATCH_REPLIES_MAX, REPLIES_MADE_MAX};
use quorate_core::machine::Replies;
use quorate_resp::Op;
use quorate_resp::acl::decode_number;
use quorate_resp::batch::{Code, Command, EXTENDED, FLAG_RESP3, FLAGS_DATABASE, Frames, write_frame};
use quorate_resp::blob::{CHUNK_BYTES, is_reference, mark_values};
use quorate_resp::command::Flags;
use quorate_resp::coordination::UNRECORDED;
use quorate_resp::named::{Name, Owner};
use quorate_resp::reply::Version;
use quorate_resp::transaction::{FLAG_ENDS, LITERAL};

/// A reply of at most this many bytes is sent however long the other replies of its batch are.
const SMALL_BYTES: usize = 64;
const ABORTED_BECAUSE: &[u8] = b"-EXECABORT Transaction discarded because of: ";

/// Executes a `ONCE` and appends one reply to `replies.bytes`.
#[inline(never)]
pub(crate) fn once(
    state: &mut State,
    command: &Command<'_>,
    mut replies: Option<&mut Replies>,
    execute: Executor,
) {
    let (level, reserve) = (state.level, state.entry.reserve);
    let outcome = run(state, command, execute, |reply, inner| match replies.as_deref_mut() {
        Some(replies) => send(replies, reply, inner, Version::of_flags(command.flags), level, reserve),
        None => Ok(()),
    });
    if let (Err(error), Some(replies)) = (outcome, replies) {
        write_error(replies, &if level::V5 <= level { with_safe_advice(error) } else { error });
    }
}

/// Rewrites errors so that they do not advise a retry under a new name, which would run a completed command
/// again. Replicas compare replies, so lower feature levels keep the old texts.
fn with_safe_advice(error: CommandError) -> CommandError {
    match error {
        CommandError::SequenceReused { sequence } => CommandError::text(format!(
            "ERR sequence {sequence} of this client id has named a different command, which has run; this one has not. A retry must \
             have the same arguments, database and user, and each sequence must name only one command"
        )),
        CommandError::ClientExpired { .. } => {
            CommandError::text(format!("{error}, but repeat this command only if it has not taken effect"))
        }
        _ => error,
    }
}

/// Looks up the command's name, and passes the recorded reply to `send`. If the name is new, it first
/// executes the command and records the reply. With `Mode::Record`, it records the given reply instead of
/// executing, and with `Mode::LookUp` it neither executes nor records.
fn run(
    state: &mut State,
    command: &Command<'_>,
    execute: Executor,
    send: impl FnOnce(&[u8], &Command<'_>) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    if state.crdt.is_some() {
        return Err(crdt::refuse_named(command));
    }
    super::acl::author::admit(state, command)?;
    let name = command
        .args()
        .next()
        .and_then(Name::decode)
        .filter(|it| it.op.level() <= state.level)
        .ok_or(CommandError::Syntax)?;
    let inner = command.without_first_argument().as_op(name.op, FLAG_RESP3);
    if name.is_probe(state.level) {
        return Err(probe(state, &name, &inner).unwrap_or_else(|error| error));
    }
    // A reply can hold more than the keys that the command names, so a restricted user must not get a reply
    // that was made for another user.
    let user = state.entry.access.scope.as_ref().map_or(0, |scope| scope.fingerprint);
    let (context, level) = (state.entry.staged.unwrap_or(0) ^ user, state.level);
    let (fingerprint, is_same) = recognize(&inner, context, name.owner(level), level);
    if let Mode::Record(reply) = &mut state.entry.mode {
        let reply = std::mem::take(reply);
        // The command has run, so the client gets its reply even if its client id or sequence number has
        // expired meanwhile.
        if !is_transient(&reply) && matches!(records::look_up(state, &name), Ok(Lookup::New)) {
            records::put(state, &name, Recorded { sequence: name.sequence, fingerprint, reply: &reply });
        }
        return send(&without_abort(reply, level), &inner);
    }
    let is_lookup = matches!(state.entry.mode, Mode::LookUp);
    match records::look_up(state, &name)? {
        Lookup::Found(first) if !is_same(first.fingerprint) => {
            return Err(CommandError::SequenceReused { sequence: name.sequence });
        }
        Lookup::Found(first) if first.reply.is_empty() => return Err(CommandError::ReplyNotKept),
        Lookup::Found(first) if is_lookup => return send(first.reply, &inner),
        Lookup::Found(first) => {
            let (status, sent) = (status_of(first.reply), send(first.reply, &inner));
            note_attempt(state, &name, &inner, status);
            return sent;
        }
        Lookup::New if is_lookup => return send(UNRECORDED, &inner),
        Lookup::New if name.is_full => return Err(CommandError::OutOfMemory),
        Lookup::New => {}
    }
    if REPLIES_MADE_MAX <= state.entry.named_reply_bytes {
        return Err(CommandError::RepliesTooLong { limit: REPLIES_MADE_MAX });
    }
    // Seed the random generator anew. Reads without `ONCE` in the same batch advance it, and only the
    // client's node executes those.
    state.entry.prng = Prng::from_seed(state.now.0 ^ name.sequence.rotate_left(32));
    let mut made = Replies::default();
    match with_resp3_steps(&inner) {
        Some(frame) => Frames::new(&frame)
            .filter_map(|exec| exec.command())
            .for_each(|exec| execute(state, &exec, Some(&mut made))),
        None => execute(state, &inner, Some(&mut made)),
    }
    state.entry.named_reply_bytes += made.spent;
    if !is_transient(&made.bytes) {
        records::put(state, &name, Recorded { sequence: name.sequence, fingerprint, reply: &made.bytes });
    }
    note_attempt(state, &name, &inner, status_of(&made.bytes));
    send(&without_abort(made.bytes, level), &inner)
}

/// Returns the fingerprint to record for a command, and a test of whether a recorded fingerprint belongs to
/// an earlier attempt of it. `context` is the fingerprint of the command's uploaded values and, for a
/// restricted user, of the user's name. `owner` distinguishes a user from all others, including a deleted
/// user of the same name.
fn recognize(command: &Command<'_>, context: u64, owner: Owner, level: u64) -> (u64, impl Fn(u64) -> bool) {
    let at = move |level| fingerprint(command, level) ^ context;
    let owned = at(level) ^ u64::from(owner.0);
    // The feature level may have risen since the first attempt, and a front end that has not seen that yet
    // sends no owner.
    let ignored = if level::V6 <= level && owner == Owner::NONE { Owner::MASK } else { 0 };
    (owned, move |first| (first ^ owned) & !ignored == 0 || (level::V3..level).any(|it| first == at(it)))
}

/// Handles a *probe*, which a front end sends in place of a command that it has refused, to learn whether an
/// earlier attempt has run. Returns an `EXECUTED` error if one has, and otherwise the front end's refusal.
fn probe(state: &State, name: &Name<'_>, exec: &Command<'_>) -> Result<CommandError, CommandError> {
    let mut steps = Frames::new(exec.args().nth(1).unwrap_or_default());
    let refusal = steps.next().and_then(|literal| literal.args().next()).ok_or(CommandError::Syntax)?;
    let refusal = String::from_utf8_lossy(refusal).into_owned();
    steps.filter_map(|step| step.command()).try_for_each(|read| state.routing.admit(&read))?;
    let was_aborted = |reply: &[u8]| {
        refusal.starts_with("EXECABORT") && (reply == b"_\r\n" || reply.starts_with(b"-EXECABORT"))
    };
    Ok(CommandError::text(match records::look_up(state, name)? {
        Lookup::Found(first) if !was_aborted(first.reply) => format!(
            "EXECUTED the command with sequence {} of this client id ran in an earlier attempt, but its reply cannot be repeated, \
             because this attempt was refused; do not send it again",
            name.sequence
        ),
        _ => refusal,
    }))
}

/// Turns an `EXECABORT` that a `TRYAGAIN` has caused into that `TRYAGAIN`. A group that has handed its keys
/// over does not know whether the transaction has run in their new group.
fn without_abort(reply: Vec<u8>, level: u64) -> Vec<u8> {
    match reply.strip_prefix(ABORTED_BECAUSE).filter(|cause| cause.starts_with(b"TRYAGAIN ")) {
        Some(cause) if level::V6 <= level => [b"-", cause].concat(),
        _ => reply,
    }
}

/// Whether the reply says that nothing ran and that a later attempt may succeed. Such a reply is not
/// recorded.
fn is_transient(reply: &[u8]) -> bool {
    let cause = reply.strip_prefix(ABORTED_BECAUSE).or(reply.strip_prefix(b"-"));
    cause.is_some_and(|cause| cause.starts_with(b"TRYAGAIN ") || cause.starts_with(b"OOM "))
}

/// Returns a copy of an `EXEC` whose steps reply in RESP3. Returns `None` for any other command, and for a
/// malformed `EXEC`, which will be refused.
fn with_resp3_steps(command: &Command<'_>) -> Option<Vec<u8>> {
    if command.op != Op::Exec {
        return None;
    }
    let mut args = command.args();
    let (ticket, mut steps) = (args.next()?, Frames::new(args.next()?));
    let (mut rewritten, mut frame) = (Vec::new(), Vec::new());
    for step in steps.by_ref() {
        let can_block = || step.command().is_some_and(|step| step.op.flags().has(Flags::BLOCKING));
        let kept = FLAGS_DATABASE | if step.flags & FLAG_ENDS != 0 && can_block() { FLAG_ENDS } else { 0 };
        write_frame(&mut rewritten, step.code(), FLAG_RESP3 | step.flags & kept, step.args());
    }
    write_frame(&mut frame, Op::Exec as u8, FLAG_RESP3, [ticket, &rewritten].into_iter());
    steps.is_clean().then_some(frame)
}

/// Hashes a command, to detect the reuse of a sequence number for another command. The hash omits whatever
/// differs between connections: the protocol version, the watch, the replies that a front end has made for
/// local commands, and the chunks of large values. The front end hashes those values.
///
/// Whether a command is uploaded in chunks depends on the partitions, which can change before a retry. So
/// from feature level 5 on, the values that an upload would put into chunks are hashed in the same way as in
/// the front end.
fn fingerprint(command: &Command<'_>, level: u64) -> u64 {
    let (mut hasher, mut large) = (blake3::Hasher::new(), None::<Box<blake3::Hasher>>);
    let mut add = |code: Code, args: &mut dyn Iterator<Item = (&[u8], bool)>| {
        hasher.update(&[0, code.opcode]);
        if code.opcode == EXTENDED && level::V6 <= level {
            hasher.update(&[code.extension]);
        }
        // `PUBLISH` may have a third argument, the number of receivers on the sending node, which must not
        // affect the hash.
        let is_counted = level::V4 <= level && matches!(code.op(), Some(Op::Publish | Op::Spublish));
        for (mut arg, is_value) in args.take(if is_counted { 2 } else { usize::MAX }) {
            if is_reference(arg) {
                arg = &[];
            } else if is_value && CHUNK_BYTES < arg.len() && level::V5 <= level {
                large.get_or_insert_default().update(std::mem::take(&mut arg));
            }
            hasher.update(&[1]).update(&(arg.len() as u32).to_le_bytes()).update(arg);
        }
    };
    if command.op == Op::Exec {
        add(Op::Exec.into(), &mut std::iter::empty());
        for step in Frames::new(command.args().nth(1).unwrap_or_default()) {
            let op = step.command().map_or(Op::Exec, |command| command.op);
            add(step.code(), &mut mark_values(op, step.args()).filter(|_| step.opcode != LITERAL));
        }
    } else {
        add(command.op.into(), &mut mark_values(command.op, command.args()));
    }
    let number = |hasher: &blake3::Hasher| decode_number(hasher.finalize().as_bytes());
    number(&hasher) ^ large.map_or(0, |large| number(&large))
}

/// Appends the RESP3 `reply` of a command in the client's version.
fn send(
    replies: &mut Replies,
    reply: &[u8],
    command: &Command<'_>,
    version: Version,
    level: u64,
    reserve: Reserve,
) -> Result<(), CommandError> {
    if SMALL_BYTES < reply.len()
        && BATCH_REPLIES_MAX < reserve.spent_before(command.op, level, replies) + resp2::bytes_max(reply)
    {
        return Err(CommandError::ReplyLost { limit: BATCH_REPLIES_MAX });
    }
    let start = replies.bytes.len();
    match version {
        Version::Resp2 if reply != UNRECORDED => shapes::convert(command, level, reply, &mut replies.bytes),
        _ => replies.bytes.extend_from_slice(reply),
    }
    replies.spent += replies.bytes.len() - start;
    Ok(())
}
