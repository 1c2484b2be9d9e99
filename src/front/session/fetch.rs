//! Fetches the chunks of the large values that `replies::stream` sends.
//!
//! Each such value is a *gap* in the connection's outbox until it is fetched. A *hold* keeps its chunks from
//! being freed meanwhile.

use super::SessionContext;
use super::groups::{FIRST, Handle};
use crate::batching::gather::Cost;
use crate::batching::reply_size::SMALL_BYTES;
use crate::outcome::Kind as BatchKind;
use crate::replies::plan::{Flow, Purpose};
use crate::replies::stream::Streams;
use quorate_core::base::{GroupId, Instant, ReadMode};
use quorate_resp::blob::{CHUNK_BYTES, GRACE_MS, HOLD_MS, Reference};
use std::time::Duration;

/// The bytes of one fetch. A connection has at most one fetch in flight, and starts the next only when less
/// than this is ready to send.
const FETCH_BYTES: usize = 2 << 20;

/// The bytes of one fetch if the node is not a member of the group, so that the replies to a batch must fit a
/// frame.
const FORWARDED_FETCH_BYTES: usize = 1 << 20;

/// How often the holds of a connection are renewed, beginning this long after its first gap.
const HOLD_EVERY: Duration = Duration::from_secs(2);

/// The pause before a failed fetch is repeated.
const RETRY_AFTER: Duration = Duration::from_millis(100);

const _: () =
    assert!(2 * HOLD_EVERY.as_millis() < GRACE_MS as u128 && GRACE_MS <= HOLD_MS, "a renewal may be late");

/// The timers of a connection that has gaps.
pub(crate) struct Fetcher {
    hold_at: Instant,
    /// `Streams::failures` at the last check, and when the next attempt may begin.
    retry: (u32, Instant),
    /// A sum that changes while the client reads or writes, and when it last changed.
    progress: (u64, Instant),
}

pub(crate) enum Fetching {
    /// Call `step` again by this time.
    Until(Instant),
    Done,
    /// Close the connection, for this reason.
    Failed(&'static str),
}

impl Fetcher {
    pub fn new(now: Instant) -> Fetcher {
        Fetcher { hold_at: now.after(HOLD_EVERY), retry: (0, now), progress: (0, now) }
    }

    /// Submits the fetch and the holds that are due. `received` is the number of bytes that the client has sent.
    pub fn step(&mut self, context: &mut SessionContext, flow: &Flow, received: u64) -> Fetching {
        let (mut streams, now) = (flow.streams(), context.now);
        if flow.is_broken() || flow.is_gone() || streams.values.is_empty() {
            return Fetching::Done;
        }
        let progress = flow.sent() + received / CHUNK_BYTES as u64;
        if self.progress.0 != progress {
            self.progress = (progress, now);
        } else if self.progress.1.after(context.options.stall_max) <= now {
            return Fetching::Failed("it stopped reading a large value");
        }
        if self.retry.0 != streams.failures {
            self.retry = (streams.failures, if streams.failures == 0 { now } else { now.after(RETRY_AFTER) });
        }
        let Some(handle) = select(context, streams.values[0].group) else {
            return Fetching::Failed("the group of a large value was dropped");
        };
        if streams.fetching.is_none() && self.retry.1 <= now {
            fetch(context, handle, &mut streams);
        }
        if self.hold_at <= now && renew(context, &mut streams) {
            (self.hold_at, streams.renewed) = (now.after(HOLD_EVERY), 0);
        }
        let timers = [self.hold_at, self.retry.1].into_iter().filter(|at| now < *at);
        Fetching::Until(timers.min().unwrap_or(now.after(RETRY_AFTER)))
    }
}

/// The handle of `group`, or `None` if the group was dropped.
fn select(context: &mut SessionContext, group: GroupId) -> Option<Handle> {
    match context.groups.routes() {
        Some(routes) => routes.groups.contains_key(&group).then(|| context.groups.select(group)),
        None => Some(FIRST),
    }
}

/// Submits the fetch of the next part of the first value, unless enough is ready to send or the batch has no
/// space.
fn fetch(context: &mut SessionContext, handle: Handle, streams: &mut Streams) {
    // While the node holds too many replies, a connection gets one chunk at a time.
    let is_short = context.options.unsent_bytes_total_max < context.unsent + FETCH_BYTES as u64;
    let group = &context.groups[handle];
    let len = match group.view.is_member {
        _ if is_short => CHUNK_BYTES,
        true => FETCH_BYTES,
        false => FORWARDED_FETCH_BYTES,
    };
    if len as u64 <= streams.ready_bytes {
        return;
    }
    let kind = if group.reads_in_log { BatchKind::Write } else { BatchKind::Read };
    // The replica that made the reference has the chunks, so it needs no read index.
    let mode =
        if group.view.is_member && streams.failures == 0 { ReadMode::Local } else { ReadMode::Linearizable };
    if kind == BatchKind::Read
        && group.gather.read_mode != mode
        && (!context.has_space()
            || context
                .groups
                .switch_read_mode(handle, mode, false, context.now, &mut context.requests)
                .is_err())
    {
        return;
    }
    let (window, mut encoded) = (streams.values[0].window().slice(streams.delivered, len), Vec::new());
    window.encode(&mut encoded);
    let cost = Cost { growth: 0, reply: window.len as u64 + SMALL_BYTES };
    if context.send_internal(handle, kind, Purpose::Fetch, cost, &[&encoded]).is_ok() {
        streams.fetching = Some(window.len);
    }
}

/// Submits a hold for each value that has none in this round. Returns false if it ran out of space, and must
/// be called again.
fn renew(context: &mut SessionContext, streams: &mut Streams) -> bool {
    while let Some(source) = streams.values.get(streams.renewed) {
        let is_repeat = 0 < streams.renewed && *source == streams.values[streams.renewed - 1];
        if let Some(handle) = select(context, source.group).filter(|_| !is_repeat) {
            let (reference, cost) = (source.window().reference, Cost { growth: 0, reply: SMALL_BYTES });
            let encoded = Reference::encode(reference.parts());
            if context.send_internal(handle, BatchKind::Write, Purpose::Hold, cost, &[&encoded]).is_err() {
                return false;
            }
        }
        streams.renewed += 1;
    }
    true
}
