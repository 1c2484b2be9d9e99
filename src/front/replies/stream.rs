//! Sends large values to clients, with bounded memory.
//!
//! The store keeps a large value in chunks, and replies with a reference to it (`resp::blob`). `Reply`, the
//! agent that sends replies, leaves a *gap* for the value in the connection's outbox and lists it in
//! [`Streams`]. `Take`, the agent that submits commands, fetches the first gap's bytes, a part at a time and
//! as fast as the client reads. A fetch is an ordinary batch, so it works for any group, and is verified like
//! any reply. Chunks never change, so the client gets one version of the value.
//!
//! The chunks of a replaced value stay for a few seconds. If the client takes longer, `Take` renews a *hold*
//! on them through the log, which keeps them from being freed.

use super::outbox::Outbox;
use super::plan::Flow;
use bytes::Bytes;
use quorate_core::base::GroupId;
use quorate_resp::blob::Window;
use quorate_resp::read::{self, Kind};
use std::collections::VecDeque;
use std::ops::Range;

/// How often in a row a failed fetch is repeated.
const ATTEMPTS_MAX: u32 = 30;

/// The large values that a connection has yet to be sent: one for each gap of its outbox.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    pub(crate) values: VecDeque<Source>,
    /// The bytes of the first value that are in the outbox or sent.
    pub(crate) delivered: usize,
    /// The length of the fetch in flight.
    pub(crate) fetching: Option<usize>,
    /// Fetches that have failed in a row.
    pub(crate) failures: u32,
    /// The unsent bytes before the first gap.
    pub ready_bytes: u64,
    /// How many of the first values have had their hold renewed in this round.
    pub(crate) renewed: usize,
}

/// Where to fetch a large value from.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Source {
    pub(crate) group: GroupId,
    /// An encoded `Window`: the reference to the value, and the byte range that the client gets.
    window: Box<[u8]>,
}

impl Source {
    /// The approximate memory of this source and its gap. It counts as unsent, which limits the values that a
    /// connection can have waiting.
    fn weight(&self) -> u64 {
        self.window.len() as u64 + 128
    }
    pub(crate) fn window(&self) -> Window<'_> {
        Window::parse(&self.window).expect("it was checked when it arrived")
    }
}

// ---- in `Reply` -----------------------------------------------------------------------------------------------------

/// Whether a reply can hold a reference. Most are too short to be looked at.
#[inline]
pub(crate) fn may_have_large(reply: &[u8]) -> bool {
    Window::REPLY_BYTES_MIN <= reply.len() && matches!(reply[0], b'!' | b'*' | b'%')
}

/// Adds replies to an outbox, with a gap in place of each reference.
#[inline(never)]
pub(crate) fn push_replies(outbox: &mut Outbox, flow: &Flow, whole: &Bytes, mut range: Range<usize>) {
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
    /// Handles the reply to the fetch in flight. `may_retry` means that an error may be transient. Returns
    /// false if a partly sent value cannot be completed.
    pub fn fetched(&mut self, outbox: &mut Outbox, reply: Bytes, may_retry: bool) -> bool {
        let (Some(wanted), Some(source)) = (self.fetching.take(), self.values.front()) else { return true };
        let (len, header) = (source.window().len, format!("={wanted}\r\n"));
        if reply.starts_with(header.as_bytes()) && reply.len() == header.len() + wanted + 2 {
            if self.delivered == 0 {
                outbox.fill_gap(format!("${len}\r\n").into());
            }
            self.delivered += wanted;
            // Keep the line end only after the value's last part.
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
