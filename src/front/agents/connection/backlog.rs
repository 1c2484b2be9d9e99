//! Connections that do not read their replies.
//!
//! Many clients write a whole pipeline before they read the first reply. If the node stopped reading such a connection once its unsent
//! replies reach their limit, each side would wait for the other. So:
//!
//! 1. While the client reads, the node does not read ahead, and TCP slows the client down.
//! 2. When it has read nothing for [`BUFFER_AFTER`], the node reads on and buffers the commands without running them (the *backlog*).
//! 3. At the backlog's limit the node stops reading again. A slow reader stays in this state and sees no error.
//! 4. If the client still reads nothing, it is blocked in its write. The node then discards the backlog and all further input, answers each
//!    of these commands with an error ([`Rejection`]), and closes the connection after the last one.
//!
//! Every command gets its own error because a client library reads one reply per command. On an early end of stream it would report a
//! broken connection instead of the error, and might send the whole pipeline again.
//!
//! The commands behind a blocking one are a backlog too. The end of the stream comes after them, so only reading them shows that the client
//! has left and must get no element.

use super::{Connection, WAITING_BYTES_MAX};
use crate::options::Options;
use crate::session::{SessionContext, Stop};
use quorate_core::base::Instant;
use quorate_resp::parse::{Limits, Parsed};
use quorate_runtime::config::units::{show_duration, show_size};
use std::time::Duration;

/// How long a client may read nothing before its commands are buffered.
const BUFFER_AFTER: Duration = Duration::from_millis(50);
/// How long a client with a full backlog may read nothing. A client that was seen reading with a full backlog
/// gets `Options::stall_max` instead.
const REJECT_AFTER: Duration = Duration::from_secs(3);
/// Replaces `REJECT_AFTER` and `Options::stall_max` while the unsent replies of all connections exceed their
/// limit.
const CUT_AFTER: Duration = Duration::from_secs(1);
/// Input counts as progress in steps of this size, so that a trickle does not keep a connection open.
const PROGRESS_BYTES: u64 = 64 << 10;
/// Commands discarded, and errors written, per connection and turn.
const REJECTIONS_MAX: u64 = 2048;
/// The reply to each rejected command but the first, which names the limit.
const REJECTED: &str = "OVERLOADED pipeline too long; command not executed";

/// State of a connection from its first buffered command until it has run them all.
#[derive(Default)]
pub(crate) struct Backlog {
    /// The client has read replies while the backlog was full.
    is_reader: bool,
}

/// A period in which no send to a connection has completed, although its commands wait until replies are
/// sent.
#[derive(Clone, Copy)]
pub(crate) struct Stall {
    /// `Flow::sent` when the stall began.
    sent: u64,
    since: Instant,
    /// `Connection::received` in steps of [`PROGRESS_BYTES`], and when that last changed.
    input: (u64, Instant),
    /// Since when the backlog is full, and the length of the socket's send queue at that time.
    full: Option<(Instant, Option<u64>)>,
}

/// State of a connection whose remaining commands are all rejected.
pub(crate) struct Rejection {
    /// The first error, until it is written.
    first: Option<String>,
    /// Commands that were discarded and are not answered yet.
    owed: u64,
    /// The input can no longer be split into commands, and is dropped uncounted.
    is_lost: bool,
}

/// The totals over all connections.
#[derive(Clone, Copy)]
pub(crate) struct Totals {
    pub unsent: u64,
    pub backlog: usize,
}

/// What to do with a stalled connection.
pub(crate) enum Verdict {
    /// Check again by `until`. `reads` says whether to read from the connection meanwhile.
    Wait { until: Instant, reads: bool },
    /// Its commands are rejected from now on, for this reason.
    Rejected(String),
    /// Close it, for this reason.
    Abandon(String),
}

impl Connection {
    /// Decides what to do with a connection that is held because of its unread replies. `queued` returns the
    /// length of its socket's send queue.
    pub fn check_stall(
        &mut self,
        now: Instant,
        options: &Options,
        totals: Totals,
        queued: impl Fn() -> Option<u64>,
    ) -> Verdict {
        let mut stall = self.note_progress(now);
        let is_cut = options.unsent_bytes_total_max < totals.unsent;
        let timeout = |usual: Duration| options.stall_max.min(if is_cut { CUT_AFTER } else { usual });
        let close_at = stall.input.1.after(timeout(options.stall_max));
        let buffer_at = stall.since.after(BUFFER_AFTER);
        let is_discarding = self.rejection.is_some() || self.session.input.is_closing;
        if !is_discarding && now < buffer_at {
            return Verdict::Wait { until: buffer_at, reads: false };
        }
        let limit = if is_discarding { None } else { self.reached_limit(options, totals.backlog) };
        let Some(limit) = limit else {
            if close_at <= now {
                return Verdict::Abandon(format!(
                    "it read no replies for {}",
                    show_duration(timeout(options.stall_max))
                ));
            }
            if !is_discarding && self.stop != Stop::Starved {
                self.backlog.get_or_insert_default();
            }
            self.stall = Some(Stall { full: None, ..stall });
            return Verdict::Wait { until: close_at, reads: true };
        };
        let backlog = self.backlog.get_or_insert_default();
        let allowed =
            |backlog: &Backlog| timeout(if backlog.is_reader { options.stall_max } else { REJECT_AFTER });
        let (since, before) = stall.full.get_or_insert_with(|| (now, queued()));
        if since.after(allowed(backlog)) <= now {
            // A send completes only after up to a megabyte, so the send queue is what shows a slow reader.
            let after = queued();
            if is_cut || after == *before {
                return Verdict::Rejected(self.begin_rejection(limit));
            }
            (*since, *before, backlog.is_reader) = (now, after, true);
        }
        let until = since.after(allowed(backlog));
        // Restart the timeout for closing the connection, because the client cannot send input while its
        // backlog is full.
        stall.input.1 = now;
        self.stall = Some(stall);
        Verdict::Wait { until, reads: false }
    }

    /// Whether to buffer the commands behind one that may block forever. `total` is the backlog of all
    /// connections.
    pub fn buffers_while_blocked(&mut self, options: &Options, total: usize) -> bool {
        let is_blocked = self.stop == Stop::Blocked && self.session.waits_without_limit();
        let buffers = is_blocked && self.reached_limit(options, total).is_none();
        if buffers {
            self.backlog.get_or_insert_default();
        }
        buffers
    }

    /// Starts or continues the stall.
    fn note_progress(&mut self, now: Instant) -> Stall {
        let (sent, step) = (self.session.flow.sent(), self.received / PROGRESS_BYTES);
        if self.stall.is_some_and(|stall| stall.sent != sent) {
            self.end_stall();
        }
        let stall = self.stall.get_or_insert(Stall { sent, since: now, input: (step, now), full: None });
        if stall.input.0 != step {
            stall.input = (step, now);
        }
        *stall
    }

    /// Ends the stall, because the client has read replies.
    pub fn end_stall(&mut self) {
        if let Some((stall, backlog)) = self.stall.take().zip(self.backlog.as_mut()) {
            backlog.is_reader |= stall.full.is_some();
        }
    }

    /// The limit that forbids buffering more, if any.
    fn reached_limit(&self, options: &Options, total: usize) -> Option<(&'static str, usize)> {
        if self.rest.len() < WAITING_BYTES_MAX || self.stop == Stop::Starved {
            None
        } else if !self.session.login.is_authenticated {
            Some(("the limit before AUTH", WAITING_BYTES_MAX))
        } else if options.backlog_bytes_max <= self.rest.len() {
            Some(("client.input_bytes_max", options.backlog_bytes_max))
        } else {
            let limit = options.backlog_bytes_total_max;
            (limit <= total).then_some(("client.input_bytes_total_max", limit))
        }
    }

    fn begin_rejection(&mut self, (name, bytes): (&str, usize)) -> String {
        let why =
            format!("commands sent without reading replies exceed {name} ({})", show_size(bytes as u64));
        let first = format!(
            "OVERLOADED pipeline too long: {why}; this command and all later ones were not executed, and the connection will be \
             closed; send shorter pipelines, read replies while sending, or raise the limit"
        );
        self.rejection = Some(Rejection { first: Some(first), owed: 0, is_lost: false });
        (self.stop, self.stall) = (Stop::Budget, None);
        why
    }

    /// Runs one turn of a connection whose commands are rejected. `is_crowded` means that the incomplete
    /// commands of all connections exceed their limit.
    pub fn reject(&mut self, context: &mut SessionContext, is_crowded: bool) -> Stop {
        if !context.has_space() {
            return Stop::Full;
        }
        let Some(mut has_reply) = self.session.probe_outcome(self.session.flow.answered()) else {
            return Stop::Waiting;
        };
        self.session.abandon_blocking(context);
        // The first command is partly executed, so it cannot be discarded with the others.
        if let Some(span) = self.session.current.span.take() {
            self.session.end_span(context, *span, Some("OVERLOADED pipeline too long".into()));
            has_reply = true;
        }
        while (std::mem::take(&mut has_reply) || self.session.skip_step(context))
            && let Ok(Parsed::Command { used }) =
                self.parser.parse(self.rest.bytes(), &context.options.limits)
        {
            self.rest.consume(used);
        }
        context.flush_replies();
        let has_more = self.discard(context, is_crowded);
        let (session, rejection) = (&mut self.session, self.rejection.as_mut().expect("the caller checked"));
        let is_answered = session.flow.answered() == session.output.planned;
        let unsent = session.flow.unsent();
        if 0 < rejection.owed && is_answered && unsent < context.options.unsent_bytes_max.min(1 << 20) {
            if context.plans_space <= context.plans.len() {
                return Stop::Full;
            }
            let count = rejection.owed.min(REJECTIONS_MAX);
            for _ in 0..count {
                session.error(context, rejection.first.take().as_deref().unwrap_or(REJECTED));
            }
            context.flush_replies();
            rejection.owed -= count;
        } else if rejection.owed == 0 && is_answered && unsent == 0 && !has_more {
            (session.input.is_closing, session.input.is_malformed) =
                (true, rejection.is_lost || !self.rest.is_empty());
            return Stop::Closing;
        }
        if has_more { Stop::Budget } else { Stop::Unread }
    }

    /// Counts and drops buffered commands. Returns whether whole commands may be left.
    fn discard(&mut self, context: &mut SessionContext, is_crowded: bool) -> bool {
        let rejection = self.rejection.as_mut().expect("the caller checked");
        let limits = if self.session.login.is_authenticated {
            &context.options.limits
        } else {
            &Limits::UNAUTHENTICATED
        };
        for _ in 0..REJECTIONS_MAX {
            if rejection.is_lost {
                self.rest.clear();
                self.backlog = None;
                return false;
            }
            match self.parser.parse(self.rest.bytes(), limits) {
                Ok(Parsed::Command { used }) => {
                    // An empty line gets no reply.
                    let count = u64::from(0 < self.parser.count());
                    rejection.owed += count;
                    context.counters.refused_overload += count;
                    context.counters.commands += 1;
                    self.rest.consume(used);
                }
                Ok(Parsed::Partial { .. }) if !is_crowded || self.rest.is_empty() => {
                    self.backlog = None;
                    return false;
                }
                _ => (rejection.owed, rejection.is_lost) = (rejection.owed + 1, true),
            }
        }
        true
    }
}
