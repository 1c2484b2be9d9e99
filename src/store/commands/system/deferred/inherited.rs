//! Keeps queued writes from running twice after a resize, from feature level 6 on. The new groups inherit the
//! old groups' records of which writes have run.
//!
//! A write's origin is the group for which it was queued. The field `floor` holds the lowest pending sequence
//! number.
//!
//! ```text
//! audit::PREFIX · F                            a hash: group u32 -> nothing, for each group whose keys have come here
//! audit::PREFIX · f · origin u32 · queue u64   a hash: "floor" -> sequence u64; sequence u64 -> result
//! ```
//! The writes of one origin go to several groups in parallel, and a later resize can merge those groups. So a
//! highest sequence number would not tell which writes have run. A write has run if it is below the lowest
//! pending sequence number, or has a result.

use super::{DROPPED, FORGOTTEN, LAST, attempt, field, forget, last_of};
use crate::commands::state::{Executor, State};
use crate::table::audit::PREFIX;
use crate::table::record::Kind;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{GroupId, level};
use quorate_resp::batch::Command;
use quorate_resp::deferred::{DeferredHeader, HANDED_OVER, Outcome, Status};

const MIN_PENDING: &[u8] = b"floor";
/// Limits the number of records, because a faulty node could name any number of queues.
const RECORDS_MAX: usize = 1 << 14;

/// The key of the record that lists the groups whose keys have come here.
fn ancestors_key() -> Vec<u8> {
    [&PREFIX[..], b"F"].concat()
}

fn record_key(origin: GroupId, queue: u64) -> Vec<u8> {
    [&PREFIX[..], b"f", &origin.0.to_be_bytes(), &queue.to_be_bytes()].concat()
}

/// The keys of the hidden records whose prefix is followed by `kind`.
pub(super) fn keys(state: &State, kind: u8) -> impl Iterator<Item = &[u8]> {
    let [first, end] = [kind, kind + 1].map(|kind| Box::<[u8]>::from([&PREFIX[..], &[kind]].concat()));
    state.table.hidden().audit.keys.range(first..end).map(|key| &key[..])
}

fn fields<'s>(state: &'s State, key: &[u8]) -> impl Iterator<Item = (&'s [u8], &'s [u8])> + use<'s> {
    let items = state.look_object(key, Kind::Audit).ok().flatten().map_or(&[][..], |fields| fields.items());
    items.iter().map(|field| (field.name(), field.value()))
}

/// Returns the key, the name and the value of each field that the groups which replace this one must
/// [`merge`].
pub(crate) fn legacy(state: &State) -> Vec<[Vec<u8>; 3]> {
    if state.level < level::V6 {
        return Vec::new();
    }
    let mut all = vec![[ancestors_key(), state.group.0.to_be_bytes().into(), Vec::new()]];
    for key in keys(state, b'F').chain(keys(state, b'f')) {
        all.extend(fields(state, key).map(|(name, value)| [key, name, value].map(Vec::from)));
    }
    for own in
        keys(state, b'Q').chain(keys(state, b'q')).filter(|_| !canary::on(Canary::ResizeForgetsResults))
    {
        let Some((queue, last)) = last_of(state, own) else { continue };
        let (key, results) =
            (record_key(state.group, queue), || fields(state, own).filter(|(name, _)| *name != LAST));
        // The results that are kept are the newest.
        let min_pending = results()
            .map(|(name, _)| name.to_vec())
            .min()
            .unwrap_or(last.saturating_add(1).to_be_bytes().into());
        all.extend(results().map(|(name, value)| [&key, name, value].map(Vec::from)));
        all.push([key, MIN_PENDING.into(), min_pending]);
    }
    all
}

/// Adds a field of [`legacy`]. Returns false if the key is of another kind.
pub(crate) fn merge(state: &mut State, key: &[u8], name: &[u8], value: &[u8]) -> bool {
    let is_inherited =
        matches!(key.strip_prefix(PREFIX), Some([b'F' | b'f', ..])) && level::V6 <= state.level;
    if is_inherited && field(state, key, name).is_none_or(|known| name == MIN_PENDING && known < value) {
        state.put_object_field(key, Kind::Audit, name, value);
    }
    is_inherited
}

/// Executes the write unless it has run in this group or in one that this group has replaced. Returns the
/// encoded result of the first attempt.
pub(super) fn run_once(
    state: &mut State,
    origin: GroupId,
    header: &DeferredHeader,
    command: &Command<'_>,
    scope: Option<Command<'_>>,
    execute: Executor,
) -> Vec<u8> {
    let (key, name) = (record_key(origin, header.queue), header.sequence.to_be_bytes());
    let failed = |text| Outcome::error(Status::Failed, text).encode();
    if field(state, &ancestors_key(), &origin.0.to_be_bytes()).is_none() {
        return failed(DROPPED);
    }
    match (field(state, &key, &name), field(state, &key, MIN_PENDING)) {
        (Some(result), _) => return result.to_vec(),
        (_, Some(min_pending)) if &name[..] < min_pending => return failed(FORGOTTEN),
        (_, None) if keys(state, b'f').nth(RECORDS_MAX).is_some() => {
            return failed("OOM the group has the records of too many queues; the write was not executed");
        }
        _ => {}
    }
    let (result, min_pending) =
        (attempt(state, header, command, scope, execute).encode(), header.min_pending & !HANDED_OVER);
    merge(state, &key, MIN_PENDING, &min_pending.to_be_bytes());
    forget(state, &key, min_pending);
    state.put_object_field(&key, Kind::Audit, &name, &result);
    result
}

#[test]
fn the_encodings_are_fixed() {
    use quorate_core::base::hex::to_hex;
    use quorate_resp::deferred::Condition;
    let keys = [ancestors_key(), record_key(GroupId(2), 7)].map(|key| to_hex(&key[PREFIX.len()..]));
    assert_eq!(keys, ["46", "66000000020000000000000007"]);
    let header = DeferredHeader {
        queue: 7,
        sequence: 1,
        min_pending: 1,
        quota: 0,
        condition: Condition::Claim,
        origin: Some(GroupId(2)),
    };
    let mut batch = Vec::new();
    header.write(&mut batch, b"");
    assert!(to_hex(&batch).ends_with("030200000000000000"), "{}", to_hex(&batch));
}
