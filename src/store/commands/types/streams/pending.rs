//! Commands on the entries that a group has delivered and that are not yet acknowledged.

use super::id::Id;
use super::layout::{self, Consumer, Group, PENDING_BYTES, Pending, Stream, Writer, owned_id};
use super::{is, no_key_or_group, quoted};
use crate::commands::reply::Reply;
use crate::commands::state::{State, memory};
use crate::commands::types::collection::pass::Span;
use crate::commands::types::strings::next;
use crate::error::{CommandError, Outcome};
use crate::numbers::{integer, parse_i64};
use quorate_core::limits::REPLY_BYTES_MAX;
use quorate_resp::batch::Args;

/// `XAUTOCLAIM` examines this many pending entries for each that it may claim.
const EXAMINED_PER_CLAIM: usize = 10;
/// The cap on the `COUNT` of `XAUTOCLAIM`. The client reaches the remaining entries through the cursor.
/// Changing it needs a new feature level.
const CLAIMED_MAX: usize = 16 << 10;

/// A reply counts 24 bytes for each of a pending entry's five elements, so this many entries always exceed
/// the reply limit.
const LISTED_MAX: usize = REPLY_BYTES_MAX / 96;

const ALL: (Id, Id) = (Id::MIN, Id::MAX);

impl Pending {
    fn idle(&self, now: u64) -> i64 {
        now.saturating_sub(self.delivered_at) as i64
    }
}

/// XACK key group id...
pub(super) fn acknowledge(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, name) = (next(&mut args)?, next(&mut args)?);
    let mut writer = Writer::open(state, key)?;
    let Some(group) = writer.read().group(name) else {
        reply.count(0);
        return Ok(());
    };
    args.clone().try_for_each(|id| Id::parse(id).map(drop))?;
    reply.count(args.flat_map(Id::parse).filter(|id| writer.remove_pending(group, *id)).count());
    Ok(())
}

fn find_group<'s>(state: &'s State, key: &[u8], name: &[u8]) -> Result<(Stream<'s>, Group), CommandError> {
    let found = Stream::read(state, key)?.and_then(|stream| Some((stream, stream.group(name)?)));
    found.ok_or_else(|| no_key_or_group(key, name, ""))
}

/// XPENDING key group [[IDLE ms] start end count [consumer]].
pub(super) fn list(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, name) = (next(&mut args)?, next(&mut args)?);
    match args.clone().count() {
        0 => return summarize(state, key, name, reply),
        3..=6 => {}
        _ => return Err(CommandError::Syntax),
    }
    let (mut start, mut idle_min) = (next(&mut args)?, 0);
    if is(start, "IDLE") {
        idle_min = integer(next(&mut args)?)?;
        start = next(&mut args)?;
    }
    let (end, count) = (next(&mut args)?, integer(next(&mut args)?)?.max(0) as usize);
    let interval = (Id::parse_start(start)?, Id::parse_end(end)?);
    let ((stream, group), now) = (find_group(state, key, name)?, state.now.0);
    let consumer = args.next();
    let span = match consumer.map(|name| stream.consumer(group, name)) {
        None => stream.pending_span(group, interval),
        Some(Some(consumer)) => stream.owned_span(group, consumer, interval),
        Some(None) => Span::forward(0, 0..0),
    };
    let (mut found, mut len) = (Vec::new(), 0);
    if 0 < count {
        layout::scan(state, key, span, |stream, entry| {
            let pending = match consumer {
                Some(_) => stream.pending_entry(group, owned_id(entry)),
                None => Some(Pending::of(entry)),
            };
            reply.looked_at(pending.iter().len());
            if let Some(pending) = pending.filter(|pending| idle_min <= pending.idle(now)) {
                found.extend((len < LISTED_MAX).then_some(pending));
                len += 1;
            }
            len < count
        });
    }
    reply.array(len);
    reply.each(found.into_iter(), |reply, pending| {
        reply.array(4);
        pending.id.write(reply);
        reply.bulk(Stream::reopen(state, key).owner(pending));
        reply.integer(pending.idle(now));
        reply.integer(pending.deliveries as i64);
    });
    Ok(())
}

fn summarize(state: &mut State, key: &[u8], name: &[u8], reply: &mut Reply<'_>) -> Outcome {
    let (stream, group) = find_group(state, key, name)?;
    let mut all = stream.pending(group, ALL);
    reply.array(4);
    reply.count(all.len());
    let first = all.next();
    for pending in [first, { all }.next_back().or(first)] {
        match pending {
            Some(pending) => pending.id.write(reply),
            None => reply.null(),
        }
    }
    let (consumers, mut owners) = (stream.consumer_span(group), 0);
    reply.looked_at(consumers.ranks.len());
    state.measure(4 * crate::table::work::LOOKUP * consumers.ranks.len() as u64);
    layout::scan(state, key, consumers.clone(), |stream, entry| {
        owners += stream.owned(group, Consumer::of(entry), ALL).len().min(1);
        true
    });
    if owners == 0 {
        reply.null_array();
        return Ok(());
    }
    reply.array(owners);
    layout::scan(state, key, consumers, |stream, entry| {
        if let count @ 1.. = stream.owned(group, Consumer::of(entry), ALL).len() {
            reply.array(2);
            reply.bulk(entry.key.name);
            reply.bulk_integer(count as i64);
        }
        reply.wants_more()
    });
    Ok(())
}

/// Parses an integer argument. `what` names it in the error message.
fn argument(text: &[u8], what: &str, command: &str) -> Result<i64, CommandError> {
    parse_i64(text).ok_or_else(|| CommandError::text(format!("ERR Invalid {what} argument for {command}")))
}

/// The options of `XCLAIM`.
#[derive(Default)]
struct Claim {
    /// `FORCE`: an entry that is not pending is claimed too.
    is_forced: bool,
    /// `JUSTID`.
    is_id_only: bool,
    /// The delivery time that `IDLE` or `TIME` gives.
    delivered_at: Option<u64>,
    /// `RETRYCOUNT`.
    deliveries: Option<u64>,
    /// `LASTID`.
    last: Id,
}

impl Claim {
    fn parse<'a>(mut args: impl Iterator<Item = &'a [u8]>, now: u64) -> Result<Claim, CommandError> {
        let mut claim = Claim::default();
        let past = |at: i64| u64::try_from(at).ok().filter(|at| *at <= now);
        while let Some(option) = args.next() {
            let unknown =
                || CommandError::text(format!("ERR Unrecognized XCLAIM option '{}'", quoted(option)));
            let mut value = || args.next().ok_or_else(unknown);
            if is(option, "FORCE") {
                claim.is_forced = true;
            } else if is(option, "JUSTID") {
                claim.is_id_only = true;
            } else if is(option, "IDLE") {
                let idle = argument(value()?, "IDLE option", "XCLAIM")?;
                claim.delivered_at = past((now as i64).saturating_sub(idle));
            } else if is(option, "TIME") {
                claim.delivered_at = past(argument(value()?, "TIME option", "XCLAIM")?);
            } else if is(option, "RETRYCOUNT") {
                claim.deliveries = u64::try_from(argument(value()?, "RETRYCOUNT option", "XCLAIM")?).ok();
            } else if is(option, "LASTID") {
                claim.last = Id::parse(value()?)?;
            } else {
                return Err(unknown());
            }
        }
        Ok(claim)
    }
}

/// XCLAIM key group consumer min-idle id... [IDLE ms] [TIME unix-ms] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id].
pub(super) fn claim(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, name, consumer) = (next(&mut args)?, next(&mut args)?, next(&mut args)?);
    let ((stream, mut group), now) = (find_group(state, key, name)?, state.now.0);
    let idle_min = argument(next(&mut args)?, "min-idle-time", "XCLAIM")?;
    let mut ids: Vec<Id> = args.clone().map_while(|id| Id::parse(id).ok()).collect();
    let claim = Claim::parse(args.skip(ids.len()), now)?;
    let forced = if claim.is_forced { PENDING_BYTES * ids.len() as u64 } else { 0 };
    memory::admit_within_margin(state, stream.consumer_growth(group, consumer) + forced)?;
    let mut writer = Writer::open(state, key)?;
    if group.last < claim.last {
        group.last = claim.last;
        writer.put_group(name, group);
    }
    let mut consumer = writer.see_consumer(key, group, consumer);
    ids.retain(|&id| {
        writer.relieve();
        if writer.read().entry(id).is_none() {
            writer.remove_pending(group, id);
            return false;
        }
        let before = match writer.read().pending_entry(group, id) {
            Some(pending) if idle_min <= pending.idle(now) => pending.deliveries,
            None if claim.is_forced => 1,
            _ => return false,
        };
        let deliveries = claim.deliveries.unwrap_or(before.saturating_add(u64::from(!claim.is_id_only)));
        writer.put_pending(group, consumer, id, (claim.delivered_at.unwrap_or(now), deliveries));
        consumer.active_at = Some(now);
        true
    });
    writer.put_consumer(group, consumer);
    write_claimed(&mut writer, &ids, claim.is_id_only, reply);
    Ok(())
}

/// The entries must exist unless only their ids are written.
fn write_claimed(writer: &mut Writer<'_>, ids: &[Id], is_id_only: bool, reply: &mut Reply<'_>) {
    reply.array(ids.len());
    for id in ids {
        writer.relieve();
        let stream = writer.read();
        if is_id_only {
            id.write(reply);
        } else if let Some(entry) = stream.entry(*id) {
            writer.measure(stream.work(entry));
            stream.write_entry(entry, reply);
        }
    }
}

/// XAUTOCLAIM key group consumer min-idle start [COUNT count] [JUSTID].
pub(super) fn claim_idle(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, name, consumer) = (next(&mut args)?, next(&mut args)?, next(&mut args)?);
    let idle_min = argument(next(&mut args)?, "min-idle-time", "XAUTOCLAIM")?;
    let (start, mut count, mut is_id_only) = (Id::parse_start(next(&mut args)?)?, 100, false);
    while let Some(option) = args.next() {
        if is(option, "JUSTID") {
            is_id_only = true;
            continue;
        }
        let value = args.next().filter(|_| is(option, "COUNT")).ok_or(CommandError::Syntax)?;
        let value = parse_i64(value).filter(|count| 0 < *count);
        count = CLAIMED_MAX.min(value.ok_or(CommandError::text("ERR COUNT must be > 0"))? as usize);
    }
    let ((stream, group), now) = (find_group(state, key, name)?, state.now.0);
    memory::admit_within_margin(state, stream.consumer_growth(group, consumer))?;
    let (mut claimed, mut deleted, mut cursor) = (Vec::new(), Vec::new(), Id::MIN);
    let (span, mut examined) = (stream.pending_span(group, (start, Id::MAX)), 0);
    layout::scan(state, key, span, |stream, entry| {
        let pending = Pending::of(entry);
        examined += 1;
        if count * EXAMINED_PER_CLAIM < examined || claimed.len() + deleted.len() == count {
            cursor = pending.id;
            return false;
        } else if stream.entry(pending.id).is_none() {
            deleted.push(pending.id);
        } else if idle_min <= pending.idle(now) {
            claimed.push((pending.id, pending.deliveries.saturating_add(u64::from(!is_id_only))));
        }
        true
    });
    reply.looked_at(examined);
    state.measure(4 * crate::table::work::LOOKUP * examined as u64);
    let mut writer = Writer::open(state, key)?;
    let mut consumer = writer.see_consumer(key, group, consumer);
    for &(id, deliveries) in &claimed {
        writer.put_pending(group, consumer, id, (now, deliveries));
        consumer.active_at = Some(now);
    }
    for id in &deleted {
        writer.remove_pending(group, *id);
    }
    writer.put_consumer(group, consumer);
    let claimed: Vec<Id> = claimed.into_iter().map(|(id, _)| id).collect();
    reply.array(3);
    cursor.write(reply);
    write_claimed(&mut writer, &claimed, is_id_only, reply);
    write_claimed(&mut writer, &deleted, true, reply);
    Ok(())
}
