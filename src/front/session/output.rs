//! [`Output`]: counts a connection's replies and reserves memory for them. *Local* replies, which the front end makes without the store, are written here too.
//!
//! A *run* is one call of `Session::run` on the connection's input.

use super::acl::guard::named;
use super::groups::Handle;
use super::{Session, SessionContext, Stop};
use crate::arguments::Args;
use crate::shared::outcomes::Reason;
use quorate_core::base::{GROUP_ONE, GroupId};
use quorate_resp::command::Kind;
use quorate_resp::reply::Writer;
use quorate_resp::{Op, table};
use std::collections::VecDeque;

/// A connection that has read all its replies may reserve this much, however much others leave unread.
const SHARE_BYTES: u64 = 64 << 10;

/// The setting of `CLIENT REPLY`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Replies {
    #[default]
    On,
    Off,
    SkipNext,
}

#[derive(Debug, Default)]
pub(crate) struct Output {
    pub replies: Replies,
    /// How many commands of the connection have been accepted, and so have a place in its reply order.
    /// `Flow::answered` is at most this.
    pub planned: u64,
    /// While this is set, a local reply goes here instead of to the client.
    pub captured: Option<Vec<u8>>,
    /// Why the current command was refused here, until that is counted.
    pub failure: Option<Reason>,
    /// The group of the last command that was queued after `MULTI`. A refused `EXEC` counts there.
    pub queued_for: Option<GroupId>,
    /// For each run with unanswered commands: `planned` at its end, and the most bytes that its replies can have.
    reservations: VecDeque<(u64, u64)>,
    /// The sum of the reservations, including that of the current run.
    reserved: u64,
}

impl Output {
    pub fn reserved(&self) -> u64 {
        self.reserved
    }

    #[inline]
    pub fn reserve(&mut self, bytes: u64) {
        self.reserved += bytes;
    }

    /// Records the reservation of the run that ends. `before` is the value of `reserved` when the run began.
    #[inline]
    pub(super) fn end_run(&mut self, before: u64) {
        if before < self.reserved {
            self.reservations.push_back((self.planned, self.reserved - before));
        }
    }

    /// Frees the reservations of the runs that are answered.
    #[inline]
    pub(super) fn release(&mut self, answered: u64) {
        while let Some((planned, bytes)) = self.reservations.front()
            && *planned <= answered
        {
            self.reserved -= bytes;
            self.reservations.pop_front();
        }
    }

    /// Whether the client must read some replies before it gets more.
    #[inline]
    pub(super) fn is_full(&self, context: &SessionContext, unsent: u64) -> bool {
        if context.options.unsent_bytes_max <= unsent + self.reserved {
            return true;
        }
        let is_within_share = unsent == 0 && self.reserved <= SHARE_BYTES;
        !is_within_share && context.options.unsent_bytes_total_max < context.unsent
    }

    /// Whether the current command gets no reply. Call it once for each command.
    #[inline]
    pub fn is_silent(&mut self) -> bool {
        match self.replies {
            Replies::On => false,
            Replies::Off => true,
            Replies::SkipNext => {
                self.replies = Replies::On;
                true
            }
        }
    }
}

impl Session {
    /// Checks that a reply of this many bytes fits the connection's limit and the node's.
    #[inline(always)]
    pub(super) fn check_reply_space(
        &self,
        context: &SessionContext,
        handle: Handle,
        reply: u64,
    ) -> Result<(), Stop> {
        let own = self.flow.unsent() + self.output.reserved;
        if 0 < own && context.options.unsent_bytes_max < own + reply {
            return Err(Stop::Unread);
        }
        if context.groups.fits_reply(handle, reply) { Ok(()) } else { Err(Stop::Full) }
    }

    /// Answers a command locally, in the order of the connection.
    pub fn reply(&mut self, context: &mut SessionContext, write: impl FnOnce(&mut Writer)) {
        if let Some(captured) = &mut self.output.captured {
            write(&mut Writer::new(captured, self.settings.version));
            context.composed += captured.len();
            return;
        }
        let start = context.replies.len();
        write(&mut Writer::new(&mut context.replies, self.settings.version));
        context.composed += context.replies.len() - start;
        if self.output.is_silent() {
            context.replies.truncate(start);
        }
        self.output.reserved += (context.replies.len() - start) as u64;
        context.replied += 1;
        self.output.planned += 1;
    }

    /// Answers a command with pushes, which `CLIENT REPLY` does not suppress.
    pub fn reply_with_pushes(&mut self, context: &mut SessionContext, pushes: &[u8]) {
        let was_off = std::mem::take(&mut self.output.replies) == Replies::Off;
        self.reply(context, |out| out.raw(pushes));
        self.output.replies = if was_off { Replies::Off } else { Replies::On };
    }

    /// Counts a command that gets no reply at all.
    pub fn no_reply(&mut self, context: &mut SessionContext) {
        context.replied += 1;
        self.output.planned += 1;
    }

    /// Sends a last error, after input that cannot be parsed.
    pub fn give_up(&mut self, context: &mut SessionContext, text: &str) {
        self.output.replies = Replies::On;
        self.error(context, text);
        self.input.is_closing = true;
        self.input.is_malformed = true;
    }

    /// Answers a command with an error.
    pub fn error(&mut self, context: &mut SessionContext, text: &str) {
        context.front_ends.statistics().count_error(text.as_bytes(), 1);
        self.output.failure = Reason::of(text.as_bytes());
        self.reply(context, |out| out.error(text));
    }

    /// Counts a command for the store that was refused before it reached a batch, in the group of its first key.
    #[cold]
    pub(super) fn count_failure(&mut self, context: &SessionContext, args: Args) {
        let Some(reason) = self.output.failure.take() else { return };
        let Some(outer) = args.get(0).and_then(table::find) else { return };
        let (command, first) = named(outer, args.from(1));
        let Kind::Data(op) = command.kind else { return };
        if self.login.is_console {
            return;
        }
        let group = match (op.keys(args.from(first)).next(), context.groups.routes()) {
            (Some(key), Some(routes)) => routes.router.group_of(key),
            _ if op == Op::Exec => self.output.queued_for.unwrap_or(GROUP_ONE),
            _ => GROUP_ONE,
        };
        context.front_ends.statistics().outcomes.count_failure(group, reason, 1, u32::from(!op.is_read()));
    }
}
