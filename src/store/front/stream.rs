//! Sends large values to clients, with bounded memory.
//!
//! The store replies with a reference to a large value (`resp::blob`). `Reply` leaves a gap for it in the connection's outbox and lists
//! it in [`Streams`]. `Take` fetches the first gap's bytes, a piece at a time and as fast as the client reads. A fetch is an ordinary
//! batch, so it works for any group, and is verified like any reply. Chunks never change, so the client gets one version of the value.
//!
//! The chunks of a replaced value stay for a few seconds. If the client takes longer, `Take` renews a hold on them through the log.

use super::bound::SMALL_BYTES;
use super::exchange::Kind as Road;
use super::gather::Cost;
use super::groups::{FIRST, Handle};
use super::outbox::Outbox;
use super::plan::{Flow, Purpose};
use super::session::Desk;
use crate::resp::blob::{CHUNK_BYTES, GRACE_MS, HOLD_MS, Reference, Window};
use crate::resp::read::{self, Kind};
use bytes::Bytes;
use quorate_core::base::{GroupId, Instant, ReadMode};
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

/// The bytes of one fetch. A connection has at most one in flight, and less than that ready to send when it asks for the next.
const FETCH_BYTES: usize = 2 << 20;
/// The same where the node is not a member, and the replies to a batch must fit a frame.
const FORWARDED_FETCH_BYTES: usize = 1 << 20;
/// How often the holds of a connection are renewed, beginning this long after its first gap.
const HOLD_EVERY: Duration = Duration::from_secs(2);
/// A fetch that fails is repeated after this time, and this often.
const RETRY_AFTER: Duration = Duration::from_millis(100);
const ATTEMPTS_MAX: u32 = 30;

const _: () =
    assert!(2 * HOLD_EVERY.as_millis() < GRACE_MS as u128 && GRACE_MS <= HOLD_MS, "a renewal may be late");

/// The large values that a connection has yet to be sent: one for each gap of its outbox.
#[derive(Debug, Default)]
pub(super) struct Streams {
    values: VecDeque<Source>,
    /// The bytes of the first value that are in the outbox or sent.
    delivered: usize,
    /// The length of the fetch in flight.
    fetching: Option<usize>,
    /// Fetches that have failed in a row.
    failures: u32,
    /// The unsent bytes before the first gap.
    pub ready_bytes: u64,
    /// How many of the first values have had their hold renewed in this round.
    renewed: usize,
}

#[derive(PartialEq, Eq, Debug)]
struct Source {
    group: GroupId,
    window: Box<[u8]>,
}

impl Source {
    /// The memory of it and its gap. It counts as unsent, which limits the values that a connection can have waiting.
    fn weight(&self) -> u64 {
        self.window.len() as u64 + 128
    }
    fn window(&self) -> Window<'_> {
        Window::parse(&self.window).expect("it was checked when it arrived")
    }
}

// ---- in `Reply` -----------------------------------------------------------------------------------------------------

/// Whether a reply can hold a reference. Most are too short to be looked at.
#[inline]
pub(super) fn may_have_large(reply: &[u8]) -> bool {
    Window::REPLY_BYTES_MIN <= reply.len() && matches!(reply[0], b'!' | b'*' | b'%')
}

/// Adds replies to an outbox, with a gap in place of each reference.
#[inline(never)]
pub(super) fn push_replies(outbox: &mut Outbox, flow: &Flow, whole: &Bytes, mut range: Range<usize>) {
    while let Some((found, source)) = find_large(&whole[range.clone()]) {
        outbox.push(whole, range.start, range.start + found.start);
        outbox.open_gap(source.weight());
        flow.streams().values.push_back(source);
        range.start += found.end;
    }
    outbox.push(whole, range.start, range.end);
}

/// The first reference in a sequence of replies. Other nodes may have written them, so nothing here trusts their form.
fn find_large(replies: &[u8]) -> Option<(Range<usize>, Source)> {
    let mut rest = replies;
    loop {
        let start = replies.len() - rest.len();
        let item = read::item(&mut rest)?;
        if item.kind == Kind::Reference
            && let Some((group, window)) = Window::split_reply(item.bytes)
            && Window::parse(window).is_some()
        {
            return Some((start..replies.len() - rest.len(), Source { group, window: window.into() }));
        }
    }
}

impl Streams {
    /// Takes the reply to the fetch in flight. `may_retry` says that an error may pass. Returns false if the value is cut off for good.
    pub fn fetched(&mut self, outbox: &mut Outbox, reply: Bytes, may_retry: bool) -> bool {
        let (Some(wanted), Some(source)) = (self.fetching.take(), self.values.front()) else { return true };
        let (len, header) = (source.window().len, format!("={wanted}\r\n"));
        if reply.starts_with(header.as_bytes()) && reply.len() == header.len() + wanted + 2 {
            if self.delivered == 0 {
                outbox.fill_gap(format!("${len}\r\n").into());
            }
            self.delivered += wanted;
            // The last piece brings its line end.
            outbox
                .fill_gap(reply.slice(header.len()..reply.len() - if self.delivered < len { 2 } else { 0 }));
            self.failures = 0;
            if self.delivered < len {
                return true;
            }
        } else if (may_retry || reply.starts_with(b"-TRYAGAIN")) && self.failures < ATTEMPTS_MAX {
            self.failures += 1;
            return true;
        } else if self.delivered == 0 {
            outbox.fill_gap(Bytes::from_static(UNAVAILABLE.as_bytes()));
        } else {
            return false;
        }
        outbox.close_gap(source.weight());
        self.values.pop_front();
        (self.delivered, self.failures, self.renewed) = (0, 0, self.renewed.saturating_sub(1));
        true
    }
}

const UNAVAILABLE: &str = "-ERR the command ran, but its large value could not be fetched: it was replaced or flushed, \
                           or its group is unavailable\r\n";

// ---- in `Take` ------------------------------------------------------------------------------------------------------

/// The timers of a connection that has gaps.
pub(super) struct Fetcher {
    hold_at: Instant,
    /// `Streams::failures` when it was last looked at, and when the next attempt may begin.
    retry: (u32, Instant),
    /// A sum that changes while the client reads or writes, and when it last changed.
    progress: (u64, Instant),
}

pub(super) enum Fetching {
    /// Look again at this time at the latest.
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
    pub fn step(&mut self, desk: &mut Desk, flow: &Flow, received: u64) -> Fetching {
        let (mut streams, now) = (flow.streams(), desk.now);
        if flow.is_broken() || flow.is_gone() || streams.values.is_empty() {
            return Fetching::Done;
        }
        let progress = flow.sent() + received / CHUNK_BYTES as u64;
        if self.progress.0 != progress {
            self.progress = (progress, now);
        } else if self.progress.1.after(desk.options.stall_max) <= now {
            return Fetching::Failed("it stopped reading a large value");
        }
        if self.retry.0 != streams.failures {
            self.retry = (streams.failures, if streams.failures == 0 { now } else { now.after(RETRY_AFTER) });
        }
        let Some(handle) = select(desk, streams.values[0].group) else {
            return Fetching::Failed("the group of a large value was dropped");
        };
        if streams.fetching.is_none() && self.retry.1 <= now {
            fetch(desk, handle, &mut streams);
        }
        if self.hold_at <= now && renew(desk, &mut streams) {
            (self.hold_at, streams.renewed) = (now.after(HOLD_EVERY), 0);
        }
        let timers = [self.hold_at, self.retry.1].into_iter().filter(|at| now < *at);
        Fetching::Until(timers.min().unwrap_or(now.after(RETRY_AFTER)))
    }
}

fn select(desk: &mut Desk, group: GroupId) -> Option<Handle> {
    match desk.groups.routes() {
        Some(routes) => routes.groups.contains_key(&group).then(|| desk.groups.select(group)),
        None => Some(FIRST),
    }
}

fn fetch(desk: &mut Desk, handle: Handle, streams: &mut Streams) {
    // While the node holds too many replies, a connection gets one chunk at a time.
    let is_short = desk.options.unsent_bytes_total_max < desk.unsent + FETCH_BYTES as u64;
    let group = &desk.groups[handle];
    let len = match group.view.is_member {
        _ if is_short => CHUNK_BYTES,
        true => FETCH_BYTES,
        false => FORWARDED_FETCH_BYTES,
    };
    if len as u64 <= streams.ready_bytes {
        return;
    }
    let road = if group.reads_in_log { Road::Write } else { Road::Read };
    // The replica that made the reference has the chunks, so it needs no read index.
    let mode =
        if group.view.is_member && streams.failures == 0 { ReadMode::Local } else { ReadMode::Linearizable };
    if road == Road::Read
        && group.gather.read_mode != mode
        && (!desk.has_room()
            || desk.groups.switch_read_mode(handle, mode, desk.now, &mut desk.demands).is_err())
    {
        return;
    }
    let (window, mut encoded) = (streams.values[0].window().slice(streams.delivered, len), Vec::new());
    window.encode(&mut encoded);
    let cost = Cost { growth: 0, reply: window.len as u64 + SMALL_BYTES };
    if desk.send_internal((handle, road), Purpose::Fetch, cost, &[&encoded]).is_ok() {
        streams.fetching = Some(window.len);
    }
}

/// Returns true once all values have been held in this round.
fn renew(desk: &mut Desk, streams: &mut Streams) -> bool {
    while let Some(source) = streams.values.get(streams.renewed) {
        let is_repeat = 0 < streams.renewed && *source == streams.values[streams.renewed - 1];
        if let Some(handle) = select(desk, source.group).filter(|_| !is_repeat) {
            let (reference, cost) = (source.window().reference, Cost { growth: 0, reply: SMALL_BYTES });
            let encoded = Reference::encode(reference.parts());
            if desk.send_internal((handle, Road::Write), Purpose::Hold, cost, &[&encoded]).is_err() {
                return false;
            }
        }
        streams.renewed += 1;
    }
    true
}
