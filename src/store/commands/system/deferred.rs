//! Executes the writes that a node has queued during a network split, each at most once, and computes the
//! versions of keys.
//!
//! A node sends its oldest queued writes in order, and repeats them until it has stored their results. So a
//! group needs only the node's highest sequence number and the results of its last batch. Unlike the records
//! of `ONCE` these never expire, because a split can last any length of time. They share the key prefix of
//! the audit trail, whose records are hidden and survive `FLUSHALL`. A position is a node's number in the
//! cluster.
//!
//! ```text
//! audit::PREFIX · q · position u8   a hash: "last" -> queue u64 · sequence u64; sequence u64 -> result
//! audit::PREFIX · Q · queue u8      the same for the queue of a removed node
//! ```
//! Changing a limit of this module, or the hash of a version, needs a new feature level.

pub(crate) mod inherited;

use super::{acl, named};
use crate::commands::reply::{Reply, write_error};
use crate::commands::state::{Executor, State};
use crate::commands::views::hash::Hash;
use crate::commands::work;
use crate::error::{CommandError, Outcome};
use crate::table::collection::{self, Reader};
use crate::table::fields::Fields;
use crate::table::record::{Kind, View};
use quorate_catalog::clients::sender_of;
use quorate_core::base::{Arrange, Stamp, level};
use quorate_core::machine::Replies;
use quorate_resp::Op;
use quorate_resp::batch::{self, Args, Command, FLAG_RESP3};
use quorate_resp::deferred::{
    self, BATCH_WRITES_MAX, Condition, DeferredHeader, HANDED_OVER, Status, version_text,
};
use quorate_resp::reply::{Version, Writer};

const LAST: &[u8] = b"last";
/// The longest reply that is stored as a result.
const REPLY_BYTES_MAX: usize = 2 << 10;
/// The largest value that is hashed for its version, in logical bytes.
const VERSIONED_BYTES_MAX: u64 = 4 << 20;
const DENIED: &str =
    "NOPERM the user was no longer allowed to run this write when it was submitted; it was not executed";
const FORGOTTEN: &str =
    "EXPIRED the group no longer has the result of this write, so it may or may not have run";

const ERASED_REPLY: &str = "EXECUTED the write has run, but a compaction has erased its reply";
const ERASED_ERROR: &str = "ERR the write has failed, and a compaction has erased its error";

/// Returns the result with which a compaction replaces `outcome`, if `outcome` may quote a key or a value. A
/// compaction erases deleted data for good.
pub fn without_data(outcome: &deferred::Outcome) -> Option<deferred::Outcome> {
    let text = match outcome.status {
        Status::Applied if named::records::may_hold_data(outcome.reply(Version::Resp3)) => ERASED_REPLY,
        Status::Failed if claimed_at(outcome).is_none() => ERASED_ERROR,
        _ => return None,
    };
    let is_own = |own: &&str| *outcome == deferred::Outcome::error(outcome.status, own);
    (![text, DENIED, DROPPED, FORGOTTEN].iter().any(is_own))
        .then(|| deferred::Outcome::error(outcome.status, text))
}

/// The key, the field and the replacement of each stored result that may hold data.
fn results_with_data(state: &State) -> impl Iterator<Item = [Vec<u8>; 3]> {
    b"Qfq".iter().flat_map(|kind| inherited::keys(state, *kind)).flat_map(|key| {
        let fields = state.look_object(key, Kind::Audit).ok().flatten().map_or(&[][..], Fields::items);
        fields.iter().filter(|field| field.name().len() == size_of::<u64>()).filter_map(move |field| {
            let erased = without_data(&deferred::Outcome::decode(field.value())?)?;
            Some([key.to_vec(), field.name().to_vec(), erased.encode()])
        })
    })
}

pub(crate) fn has_results_with_data(state: &State) -> bool {
    results_with_data(state).next().is_some()
}

/// Keeps only the status of results that may hold data, from feature level 6 on.
pub(crate) fn erase_results(state: &mut State) {
    for [key, name, result] in Vec::from_iter(results_with_data(state)) {
        state.put_object_field(&key, Kind::Audit, &name, &result);
    }
}

/// The error of a write whose class no longer has the groups for which the write was queued.
pub const DROPPED: &str =
    "ERR the class of this write was dropped or restored since, or resized below feature level 6";
/// Begins the error text in which a `Condition::Claim` records its time. A claim marks a queued write that a
/// transaction will run instead.
const CLAIMED: &str = "CLAIMED ";

/// The time in the result of a `Condition::Claim`. `None` for the result of a write.
pub fn claimed_at(outcome: &deferred::Outcome) -> Option<Stamp> {
    let text = outcome.reply(Version::Resp2).strip_prefix(b"-")?.strip_prefix(CLAIMED.as_bytes())?;
    quorate_resp::named::decimal(text.trim_ascii_end()).map(Stamp)
}

/// Returns how many writes this one counts as, towards a batch's limit of [`BATCH_WRITES_MAX`]. A write that
/// can reach a log entry's work limit takes the whole batch.
pub fn places(command: &[u8], is_conditional: bool) -> usize {
    match deferred::command_of(command) {
        Some(command) if work::is_counted(command.op) || matches!(command.op, Op::Lrem | Op::Linsert) => {
            BATCH_WRITES_MAX
        }
        _ if is_conditional => BATCH_WRITES_MAX / 8,
        _ => 1,
    }
}

/// Executes a `DEFERRED` and appends one reply to `replies.bytes`.
#[inline(never)]
pub(crate) fn run(
    state: &mut State,
    command: &Command<'_>,
    replies: Option<&mut Replies>,
    execute: Executor,
) {
    if state.routing.is_frozen() {
        return replies.into_iter().for_each(|replies| write_error(replies, &state.routing.frozen_error()));
    }
    let mut args = command.args();
    let (header, commands) = (args.next().and_then(DeferredHeader::decode), args.next().unwrap_or_default());
    let scope = batch::Reader::new(commands).nth(1).filter(|scope| scope.op == Op::Scope);
    // Older replicas cannot read a command of a later feature level. Earlier releases did not check this, so
    // the commands that they accepted must keep their results.
    let is_known = |inner: &Command<'_>| inner.op.level() <= state.level.max(level::V4);
    let header = header.filter(|header| header.origin.is_none() || level::V6 <= state.level);
    let write = header.zip(deferred::command_of(commands).filter(is_known));
    let result = write.map(|(header, inner)| match acl::author::admit(state, command) {
        Ok(()) => run_once(state, &header, &inner.as_op(inner.op, FLAG_RESP3), scope, execute),
        Err(error) => deferred::Outcome::error(Status::Failed, &error.to_string()).encode(),
    });
    match (replies, result) {
        (Some(replies), Some(result)) => Writer::new(&mut replies.bytes, Version::Resp2).bulk(&result),
        (Some(replies), None) => write_error(replies, &CommandError::Syntax),
        (None, _) => {}
    }
}

/// Executes the write unless it has run before. Returns the encoded result of the first attempt.
///
/// A write is *handed over* if a member submits it for a removed node. It is then recorded under the id of
/// its queue, and not under the sender's position.
fn run_once(
    state: &mut State,
    header: &DeferredHeader,
    command: &Command<'_>,
    scope: Option<Command<'_>>,
    execute: Executor,
) -> Vec<u8> {
    if let Some(origin) = header.origin {
        return inherited::run_once(state, origin, header, command, scope, execute);
    }
    let is_handed_over = level::V5 <= state.level && header.min_pending & HANDED_OVER != 0;
    let (node, name) = (sender_of(state.group, state.entry.origin.node), header.sequence.to_be_bytes());
    let key = if is_handed_over { former_key(header.queue) } else { position_key(node.0) };
    // The removed node may have submitted the write itself, without hearing the result.
    let positions = (0..=u8::MAX).filter(|_| is_handed_over).map(position_key);
    for key in std::iter::once(key.clone()).chain(positions) {
        if last_of(state, &key).is_some_and(|(queue, last)| queue == header.queue && header.sequence <= last)
        {
            let forgotten = || deferred::Outcome::error(Status::Failed, FORGOTTEN).encode();
            return field(state, &key, &name).map_or_else(forgotten, <[u8]>::to_vec);
        }
    }
    let other = last_of(state, &key).filter(|(queue, _)| *queue != header.queue);
    if let Some((queue, last)) = other {
        state.remove(&key);
        // Another node had this position before, and its queue may still be submitted. So keep that queue's
        // last sequence number.
        let is_known = last_of(state, &former_key(queue)).is_some_and(|(known, _)| known == queue);
        if level::V5 <= state.level && !is_handed_over && !is_known {
            state.remove(&former_key(queue));
            put_last(state, &former_key(queue), queue, last);
        }
    }
    let result = attempt(state, header, command, scope, execute).encode();
    put_last(state, &key, header.queue, header.sequence);
    forget(state, &key, if is_handed_over { header.min_pending & !HANDED_OVER } else { header.min_pending });
    state.put_object_field(&key, Kind::Audit, &name, &result);
    result
}

fn position_key(position: u8) -> Vec<u8> {
    [&crate::table::audit::PREFIX[..], &[b'q', position]].concat()
}

/// The key of the record for a removed node's queue. It has only one byte of the queue's id, so that no node
/// can create records without limit.
fn former_key(queue: u64) -> Vec<u8> {
    [&crate::table::audit::PREFIX[..], &[b'Q', queue as u8]].concat()
}

/// Returns the queue id and the highest sequence number that the record at `key` stores.
fn last_of(state: &State, key: &[u8]) -> Option<(u64, u64)> {
    let (queue, sequence) = field(state, key, LAST)?.split_first_chunk()?;
    Some((u64::from_be_bytes(*queue), u64::from_be_bytes(*sequence.first_chunk()?)))
}

fn put_last(state: &mut State, key: &[u8], queue: u64, sequence: u64) {
    state.put_object_field(key, Kind::Audit, LAST, [queue, sequence].map(u64::to_be_bytes).as_flattened());
}

/// Checks the write's condition, and runs the write under its user's rules. Returns the result to store.
fn attempt(
    state: &mut State,
    header: &DeferredHeader,
    command: &Command<'_>,
    scope: Option<Command<'_>>,
    execute: Executor,
) -> deferred::Outcome {
    let refusal = match header.condition {
        Condition::Always => None,
        Condition::Denied => Some((Status::Failed, DENIED.to_string())),
        Condition::Claim => Some((Status::Failed, format!("{CLAIMED}{}", state.now.0))),
        Condition::Version(expected) => {
            let key = command.keys().next().unwrap_or_default();
            match named::records::admit(state, command).and_then(|()| charged_version(state, key)) {
                Ok(found) if found == expected => None,
                Ok(found) => Some((Status::Conflict, conflict(expected, found))),
                Err(error) => Some((Status::Failed, error.to_string())),
            }
        }
    };
    if let Some((status, text)) = refusal {
        return deferred::Outcome::error(status, &text);
    }
    let (mut built, mut resp2, memory_max) = (Replies::default(), Vec::new(), state.entry.memory_max);
    if memory_max == 0 {
        state.entry.memory_max = header.quota;
    }
    if let Some(scope) = scope {
        acl::scope::run(state, (&scope, Some(*command)), Some(&[]), Some(&mut built), execute);
        // Drop the reply of the `SCOPE` itself.
        built.bytes.drain(..built.ends[0] as usize);
    } else {
        execute(state, command, Some(&mut built));
    }
    state.entry.memory_max = memory_max;
    let status = if built.bytes.starts_with(b"-") { Status::Failed } else { Status::Applied };
    if REPLY_BYTES_MAX < built.bytes.len() {
        let text: std::borrow::Cow<str> = match status {
            Status::Applied => "EXECUTED the write has run, but its reply was too long to keep".into(),
            _ => String::from_utf8_lossy(&built.bytes[1..REPLY_BYTES_MAX / 4]),
        };
        return deferred::Outcome::error(status, &text);
    }
    named::shapes::convert(command, state.level, &built.bytes, &mut resp2);
    deferred::Outcome { status, replies: [resp2, built.bytes] }
}

/// The key's version. The work of hashing it is charged to the entry.
fn charged_version(state: &mut State, key: &[u8]) -> Result<u64, CommandError> {
    work::admit_measured(state)?;
    let version = version(state, key)?;
    if level::V4 <= state.level {
        state.entry.work += state.look(key).map_or(0, |record| record.size());
    }
    Ok(version)
}

fn conflict(expected: u64, found: u64) -> String {
    let (expected, found) = (version_text(expected), version_text(found));
    format!(
        "CONFLICT the key has version {found}, not {expected}; the write was not executed, so read the key again"
    )
}

fn field<'s>(state: &'s State, key: &[u8], name: &[u8]) -> Option<&'s [u8]> {
    state.look_object(key, Kind::Audit).ok()??.get(state.table.field_mark(name), name)
}

/// Removes the results below `min_pending`, and leaves space for one more.
fn forget(state: &mut State, key: &[u8], min_pending: u64) {
    let fields =
        state.look_object(key, Kind::Audit).ok().flatten().into_iter().flat_map(|fields| fields.items());
    let mut sequences: Vec<u64> =
        fields.filter_map(|field| Some(u64::from_be_bytes(field.name().try_into().ok()?))).collect();
    sequences.arrange();
    let excess = (sequences.len() + 1).saturating_sub(BATCH_WRITES_MAX);
    for sequence in &sequences[..sequences.partition_point(|sequence| *sequence < min_pending).max(excess)] {
        state.remove_object_field(key, &sequence.to_be_bytes());
    }
}

/// KEYVERSION key
pub(crate) fn keyversion(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.next().ok_or(CommandError::Syntax)?;
    let version = version(state, key)?;
    reply.spent += state.look(key).map_or(0, |record| record.size() as usize);
    reply.bulk(version_text(version).as_bytes());
    Ok(())
}

/// Returns a hash of the key's type, value and expiry, or 0 if the key does not exist. For a large value it
/// hashes the list of chunks, which identifies one version of the value.
fn version(state: &State, key: &[u8]) -> Result<u64, CommandError> {
    let Some(record) = state.look(key) else { return Ok(0) };
    if VERSIONED_BYTES_MAX < record.size() {
        return Err(CommandError::limit(format!(
            "ERR the key has {} bytes, and only keys of up to {VERSIONED_BYTES_MAX} bytes have a version; make the write conditional \
             on a smaller key, or unconditional",
            record.size()
        )));
    }
    let mut hasher = blake3::Hasher::new();
    let mut add = |parts: &[&[u8]]| {
        parts.iter().for_each(|part| _ = hasher.update(&(part.len() as u32).to_le_bytes()).update(part));
    };
    add(&[&record.deadline().0.to_le_bytes()]);
    let mut add_fields = |kind: Kind, fields: &Fields| {
        let mut items: Vec<_> = fields.items().iter().map(|field| [field.name(), field.value()]).collect();
        items.arrange();
        add(&[&[kind as u8]]);
        items.iter().for_each(|item| add(item));
    };
    match record.view() {
        View::Hash(fields) => add_fields(Kind::Hash, fields),
        View::Object(kind, fields) => add_fields(kind, fields),
        View::String(value) => add(&[&[0], value]),
        View::Collection(collection) => {
            let reader = Reader::new(&state.table, collection);
            add(&[&[collection.kind() as u8], reader.meta()]);
            for tree in (0..collection::TREES_MAX).map(|tree| reader.tree(tree)) {
                add(&[&(tree.len() as u64).to_le_bytes()]);
                tree.iter()
                    .for_each(|entry| add(&[&entry.key.order.to_le_bytes(), entry.key.name, entry.value]));
            }
        }
        View::Page(_) => return Err(CommandError::ReservedKey),
    }
    // A field's expiry is a change, although the field is still stored.
    if let Some(expired @ 1..) = Hash::of(&state.table, record, state.now).map(Hash::expired_count) {
        hasher.update(&(expired as u64).to_le_bytes());
    }
    Ok(u64::from_le_bytes(*hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes")).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Store;
    use crate::tests::support::{OPTIONS, call, command, entry_after};
    use quorate_core::base::hex::to_hex;

    const HEADER: DeferredHeader = DeferredHeader {
        queue: 7,
        sequence: 1,
        min_pending: 1,
        quota: 0,
        condition: Condition::Always,
        origin: None,
    };

    fn argv(line: &str) -> Vec<Vec<u8>> {
        line.split(' ').map(|arg| arg.as_bytes().to_vec()).collect()
    }
    fn batch(header: DeferredHeader, line: &str) -> Vec<u8> {
        let (mut inner, mut batch) = (Vec::new(), Vec::new());
        command(&mut inner, 0, &argv(line));
        header.write(&mut batch, &inner);
        batch
    }
    /// The status, and the reply in RESP2. Each entry is a day after the last.
    fn submit(store: &mut Store, header: DeferredHeader, line: &str) -> (Status, String) {
        let (mut replies, day) = (Replies::default(), Stamp(86_400_000 * (1 + store.applied().0)));
        store.apply(&entry_after(store, day, batch(header, line)), Some(&mut replies));
        let outcome = deferred::Outcome::of_reply(&replies.bytes).expect("a result");
        (outcome.status, String::from_utf8_lossy(&outcome.replies[0]).trim_end().to_string())
    }
    fn ask(store: &mut Store, line: &str) -> String {
        let timestamp = Stamp(86_400_000 * (1 + store.applied().0));
        call(store, timestamp, 0, &argv(line))
    }
    fn version_of(store: &mut Store, key: &str) -> u64 {
        let text = ask(store, &format!("KEYVERSION {key}"));
        deferred::parse_version(text.trim_matches(|c: char| !c.is_ascii_hexdigit()).as_bytes())
            .expect("a version")
    }

    #[test]
    fn a_repeated_write_gets_its_first_result_however_late_it_comes() {
        let mut store = Store::new(OPTIONS);
        let second = DeferredHeader { sequence: 5, ..HEADER };
        for condition in [Condition::Always, Condition::Always, Condition::Denied] {
            assert_eq!(
                submit(&mut store, DeferredHeader { condition, ..HEADER }, "INCR n"),
                (Status::Applied, ":1".into())
            );
            assert_eq!(submit(&mut store, DeferredHeader { condition, ..second }, "INCR n").1, ":2");
            ask(&mut store, "FLUSHALL");
        }
        assert_eq!(
            submit(&mut store, DeferredHeader { sequence: 6, min_pending: 6, ..HEADER }, "INCR n").1,
            ":1"
        );
        assert!(submit(&mut store, second, "INCR n").1.starts_with("-EXPIRED"));
        assert_eq!(
            submit(&mut store, DeferredHeader { queue: 8, ..HEADER }, "INCR n").1,
            ":2",
            "a new node's queue"
        );
        assert!(ask(&mut store, "DBSIZE").ends_with('1'));
    }

    #[test]
    fn a_write_that_is_handed_over_runs_once_and_leaves_the_members_own_results() {
        let mut store = Store::new(OPTIONS);
        let handed = |sequence| DeferredHeader { sequence, min_pending: 1 | HANDED_OVER, ..HEADER };
        let own = DeferredHeader { queue: 8, ..HEADER };
        assert_eq!(submit(&mut store, HEADER, "INCR n").1, ":1");
        assert_eq!(submit(&mut store, handed(1), "INCR n").1, ":1");
        assert_eq!(submit(&mut store, own, "INCR n").1, ":2", "a new node has the position");
        assert!(submit(&mut store, handed(1), "INCR n").1.starts_with("-EXPIRED"));
        for _ in 0..2 {
            assert_eq!(submit(&mut store, handed(2), "INCR n").1, ":3");
            assert_eq!(submit(&mut store, own, "INCR n").1, ":2");
        }
    }

    #[test]
    fn a_refused_write_changes_nothing() {
        let mut store = Store::new(OPTIONS);
        let mut sequences = 1..;
        let mut refused = |header: DeferredHeader, line| {
            let (status, reply) =
                submit(&mut store, DeferredHeader { sequence: sequences.next().unwrap(), ..header }, line);
            format!("{} {reply}", status.name())
        };
        assert!(
            refused(DeferredHeader { condition: Condition::Denied, ..HEADER }, "SET a 1")
                .starts_with("failed -NOPERM")
        );
        assert!(refused(DeferredHeader { quota: 1, ..HEADER }, "SET a 1").starts_with("failed -OOM"));
        assert!(refused(HEADER, "SET a 1 EX soon").starts_with("failed -ERR"));
        let conditional = DeferredHeader { condition: Condition::Version(9), ..HEADER };
        assert!(refused(conditional, "SET a 1").starts_with("conflict -CONFLICT the key has version 0, not"));
        assert_eq!(version_of(&mut store, "a"), 0);
    }

    #[test]
    fn every_change_of_a_key_changes_its_version_and_fails_a_conditional_write() {
        let mut store = Store::new(OPTIONS);
        let changes = [
            "SET k a",
            "APPEND k b",
            "EXPIREAT k 99999999999",
            "DEL k",
            "HSET k f 1",
            "HSET k f 2",
            "DEL k",
            "RPUSH k a",
            "RPUSH k a",
            "DEL k",
            "SADD k a",
            "DEL k",
            "ZADD k 1 a",
            "ZINCRBY k 0.5 a",
            "DEL k",
            "XADD k 1-1 f v",
            "XGROUP CREATE k g 0",
            "DEL k",
            "JSON.SET k $ 1",
            "JSON.NUMINCRBY k $ 1",
        ];
        for (line, sequence) in changes.into_iter().zip((1..).step_by(2)) {
            let header = DeferredHeader {
                sequence,
                condition: Condition::Version(version_of(&mut store, "k")),
                ..HEADER
            };
            assert_eq!(submit(&mut store, header, line).0, Status::Applied, "{line}");
            assert_eq!(
                submit(&mut store, DeferredHeader { sequence: sequence + 1, ..header }, line).0,
                Status::Conflict,
                "{line}"
            );
        }
    }

    #[test]
    fn the_encodings_are_fixed() {
        let header = DeferredHeader { quota: 3, condition: Condition::Version(4), ..HEADER };
        let expected = "ee0002003e000000290000000700000000000000010000000000000001000000000000000300000000000000\
                        0400000000000000010d0000000c00010005000000010000006e";
        assert_eq!(to_hex(&batch(header, "INCR n")), expected);
        assert_eq!(deferred::Outcome::error(Status::Failed, "E").encode(), b"\x02\x04\0\0\0-E\r\n-E\r\n");
        let mut store = Store::new(OPTIONS);
        ask(&mut store, "SET k a");
        assert_eq!(version_text(version_of(&mut store, "k")), "5515386c5029d2f7");
    }
}
