//! Lets the blocking pops of a pipeline share a log entry.
//!
//! Nothing behind a blocking pop may run until that pop has its reply. So the pop and the commands behind it
//! are sent as the steps of one `EXEC`, which the store ends before the first pop that finds nothing. That
//! pop then waits like any other. The `EXEC` is an attempt of `blocking`, which repeats it after a failure.
//!
//! Only a connection whose last pop did not wait looks ahead, so consumers that wait pay nothing for it.

use super::blocking::is_valid_wait;
use super::groups::Handle;
use super::route::owner;
use super::{Replies, Session, SessionContext, databases, transaction};
use crate::arguments::Args;
use crate::batching::gather::Cost;
use crate::batching::reply_size::batch_bytes;
use crate::replies::order::failure_text;
use quorate_core::base::level;
use quorate_core::wire::hop::Failure;
use quorate_resp::batch::write_frame;
use quorate_resp::command::{Flags, Group, Kind};
use quorate_resp::parse::{Parsed, Parser};
use quorate_resp::transaction::FLAG_ENDS;
use quorate_resp::waiting::hash;
use quorate_resp::{Op, table};

const WINDOW_MIN: usize = 32;
const WINDOW_MAX: usize = 1024;
const STEPS_BYTES_MAX: usize = 32 << 10;

#[derive(Debug, Default)]
pub(crate) struct Lookahead {
    /// How many commands the next `EXEC` may have.
    window: usize,
    /// How many of the next commands of the input were steps of the last one, and must not run again.
    pub(super) taken: usize,
    /// Whether their outcome is unknown. Otherwise they have their replies.
    is_unknown: bool,
}

/// A blocking pop and the commands behind it.
#[derive(Debug)]
pub(super) struct Steps {
    pub bytes: Vec<u8>,
    pub count: usize,
    pub writes: u32,
    pub cost: Cost,
}

impl Lookahead {
    /// Notes that a blocking command has ended.
    pub(super) fn note(&mut self, has_waited: bool) {
        self.window = if has_waited { 0 } else { self.window.max(WINDOW_MIN) };
    }

    /// Notes that the first `ran` of the steps have run.
    pub(super) fn end(&mut self, steps: &Steps, ran: usize) {
        let window = if ran < steps.count { 0 } else { (4 * ran).clamp(self.window, WINDOW_MAX) };
        *self = Lookahead { window, taken: ran, is_unknown: false };
    }

    /// Notes that the next `count` commands may have run.
    pub(super) fn lose(&mut self, count: usize) {
        *self = Lookahead { window: 0, taken: count, is_unknown: true };
    }
}

/// Whether the command needs nothing from its front end but routing, and uses only the keys that it names.
fn is_plain(op: Op) -> bool {
    use Group::*;
    matches!(op.group(), List | Set | SortedSet | Stream | String | Hash)
        || matches!(op, Op::Del | Op::Unlink | Op::Expire | Op::Pexpire)
}

impl Session {
    /// The steps that begin with the blocking pop at the start of `input`, if another one follows closely.
    pub(super) fn look_ahead(
        &self,
        context: &mut SessionContext,
        handle: Handle,
        mut input: &[u8],
    ) -> Option<Steps> {
        let group = &context.groups[handle];
        // Without a replica, only the store knows which keys other clients wait for.
        let has_replica = group.view.is_member && context.front_ends.hub().is_connected();
        let is_suited = has_replica && !group.id.is_class() && level::V6 <= group.view.level.get();
        let is_usual = self.output.replies == Replies::On && !self.fallback.is_on && context.pause.is_none();
        if !(is_suited && is_usual && self.in_flight.partitions.has_more) {
            return None;
        }
        let (mut parser, mut bytes, mut writes, mut end) = (Parser::new(), Vec::new(), 0, (0, 0, 0));
        for count in 1..=self.current.lookahead.window {
            let Ok(Parsed::Command { used }) = parser.parse(input, &context.options.limits) else { break };
            if self.settings.database != 0 {
                databases::qualify_keys(&mut parser, input, self.settings.database);
            }
            let args = Args { parser: &parser, bytes: input };
            let fits = bytes.len() + batch_bytes(args.from(0)) <= STEPS_BYTES_MAX;
            let Some(op) = fits.then(|| self.step_of(context, handle, args)).flatten() else { break };
            let may_block = op.flags().has(Flags::BLOCKING);
            write_frame(&mut bytes, op, self.flags() | if may_block { FLAG_ENDS } else { 0 }, args.from(1));
            writes += u32::from(!op.is_read());
            if may_block {
                end = (bytes.len(), count, writes);
            }
            input = &input[used..];
        }
        let (length, count, writes) = Some(end).filter(|(_, count, _)| 1 < *count)?;
        bytes.truncate(length);
        Some(Steps {
            cost: transaction::cost(&mut context.groups[handle].largest, &bytes),
            bytes,
            count,
            writes,
        })
    }

    /// The operation of a command that may be a step in this group.
    fn step_of(&self, context: &SessionContext, handle: Handle, args: Args) -> Option<Op> {
        let command = table::find(args.get(0)?).filter(|command| command.accepts(args.len()))?;
        let Kind::Data(op) = command.kind else { return None };
        let (group, hub) = (context.groups[handle].id.group(), context.front_ends.hub());
        let is_step = is_plain(op)
            && context.groups.routes().is_none_or(|it| owner(&it.router, op, args.from(1)) == Some(group))
            && (!op.flags().has(Flags::BLOCKING) || is_valid_wait(op, args))
            && !(hub.has_queues() && op.keys(args.from(1)).any(|key| hub.may_have_queue(hash(key))))
            && self.is_admitted_freely(context, command, args);
        is_step.then_some(op)
    }

    /// Takes the next command if it was a step, and returns whether it was.
    pub(crate) fn skip_step(&mut self, context: &mut SessionContext) -> bool {
        let Lookahead { taken, is_unknown, .. } = &mut self.current.lookahead;
        let Some(left) = taken.checked_sub(1) else { return false };
        *taken = left;
        if *is_unknown {
            self.error(context, failure_text(Failure::Indeterminate)[1..].trim_end());
        }
        true
    }
}
