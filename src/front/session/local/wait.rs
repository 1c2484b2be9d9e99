//! `WAIT`: how many other nodes have made the connection's earlier writes durable.
//!
//! Under consensus the reply to a write proves a quorum of its group, and waiting cannot make that number
//! larger. An eventually consistent group replies earlier, so the connection waits for the reports of the
//! other members.

use super::{NOT_AN_INTEGER, integer};
use crate::arguments::Args;
use crate::session::groups::Group;
use crate::session::{CommandCounts, Session, SessionContext, Stop, Taken};
use quorate_consensus::merging::{Replication, Service};
use quorate_core::base::{GROUP_ONE, GroupId, Instant, Slot, SortedMap};
use quorate_resp::Op;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(10);

/// The groups that a connection has written to.
#[derive(Debug, Default)]
pub(crate) struct Written {
    /// The group of the last write, unless a `WAIT` has followed.
    last: Option<crate::batching::destination::Destination>,
    /// Whether it has written to group 1.
    has_first: bool,
    /// The fewest other nodes that are known to have an acknowledged write, over the consensus groups other
    /// than group 1.
    fewest: Option<usize>,
    /// The last write in each eventually consistent group.
    open: SortedMap<GroupId, LastWrite>,
    /// When the current `WAIT` began.
    pub since: Option<Instant>,
}

/// What is known of a connection's last write in an eventually consistent group. A local write advances from
/// `Submitted` over `Logged` to `Numbered`.
#[derive(Clone, Copy, Debug)]
enum LastWrite {
    /// Another node has accepted the write, so this node cannot track it.
    Forwarded,
    Submitted,
    /// It is at or before this slot of the local log.
    Logged(Slot),
    /// It is applied, and its number among this replica's writes is at most this. Peers report such numbers.
    Numbered(u64),
}

impl LastWrite {
    /// The number of peers that have the write. Call it only after the write was answered.
    fn copies(&mut self, replica: &Replication) -> usize {
        *self = match *self {
            _ if replica.service == Service::Forwarded => LastWrite::Forwarded,
            LastWrite::Submitted => LastWrite::Logged(replica.last),
            other => other,
        };
        if matches!(*self, LastWrite::Logged(slot) if slot <= replica.applied) {
            *self = LastWrite::Numbered(replica.written);
        }
        let LastWrite::Numbered(counter) = *self else { return 0 };
        replica.copied.iter().filter(|copied| counter <= **copied).count()
    }
}

impl Written {
    #[inline]
    pub fn note(&mut self, group: &Group, op: Op) {
        if self.last != Some(group.id) && !op.is_read() {
            self.add(group, op);
        }
    }

    #[inline(never)]
    fn add(&mut self, Group { id, view, .. }: &Group, op: Op) {
        match view.availability.is_eventual {
            // `SCRIPT` goes to every group, and writes no key.
            _ if op == Op::Script => return,
            _ if *id == GROUP_ONE.into() => self.has_first = true,
            true if view.is_member => _ = self.open.insert(id.group(), LastWrite::Submitted),
            true => _ = self.open.insert(id.group(), LastWrite::Forwarded),
            false => {
                let copies =
                    (view.availability.voters.len() / 2).min(view.availability.quorum.saturating_sub(1));
                self.fewest = Some(self.fewest.map_or(copies, |fewest| fewest.min(copies)));
            }
        }
        self.last = Some(*id);
    }

    /// The number of other nodes that have all of the connection's writes, and the highest number that
    /// waiting could reach.
    fn copies(&mut self, context: &SessionContext) -> (usize, usize) {
        self.last = None;
        self.open.retain(|id, _| context.groups.routes().is_none_or(|routes| routes.groups.contains_key(id)));
        let counts_first = self.has_first || (self.fewest.is_none() && self.open.is_empty());
        let first = counts_first.then(|| context.view.replicas_of_a_write() as usize);
        let proved = first.into_iter().chain(self.fewest).min().unwrap_or(usize::MAX);
        self.open.iter_mut().fold((proved, proved), |(copies, most), (id, write)| {
            let Some(replica) = context.front_ends.replication(*id) else { return (0, 0) };
            let copies = copies.min(write.copies(&replica));
            (copies, if matches!(write, LastWrite::Forwarded) { 0 } else { most.min(replica.copied.len()) })
        })
    }
}

/// The number of replicas, and the timeout in milliseconds.
fn parse(args: Args) -> Result<(i64, u64), &'static str> {
    let timeout = integer(args.at(2)).ok_or("ERR timeout is not an integer or out of range")?;
    let wanted = integer(args.at(1)).ok_or(NOT_AN_INTEGER)?;
    Ok((wanted, timeout.try_into().map_err(|_| "ERR timeout is negative")?))
}

/// Answers at once, as Redis does in a transaction.
pub(super) fn answer(session: &mut Session, context: &mut SessionContext, args: Args) {
    if let Err(error) = parse(args) {
        return session.error(context, error);
    }
    let is_unanswered = !session.in_flight.written.open.is_empty()
        && session.flow.answered() < session.in_flight.sequence.last();
    // A queued write is on this node alone.
    let is_queued = session.fallback.is_on && 0 < context.front_ends.split_state().queued();
    let copies = if is_unanswered || is_queued { 0 } else { session.in_flight.written.copies(context).0 };
    session.reply(context, |out| out.integer(copies as i64));
}

/// Takes a `WAIT` outside a transaction.
pub(crate) fn take(
    session: &mut Session,
    context: &mut SessionContext,
    args: Args,
    counts: &CommandCounts,
) -> Taken {
    if let Ok((wanted, timeout_ms)) = parse(args)
        && !session.in_flight.written.open.is_empty()
    {
        if counts.answered < session.in_flight.sequence.last() {
            return Taken::Not(Stop::Waiting);
        }
        let waited = context.now.since(*session.in_flight.written.since.get_or_insert(context.now));
        let is_late = timeout_ms != 0 && Duration::from_millis(timeout_ms) <= waited;
        let (copies, most) = session.in_flight.written.copies(context);
        if (copies as i64) < wanted
            && copies < most
            && !is_late
            && !session.input.is_ending
            && !context.draining
        {
            return Taken::Not(session.park(context, context.now.after(POLL)));
        }
    }
    session.in_flight.written.since = None;
    answer(session, context, args);
    Taken::Yes
}
