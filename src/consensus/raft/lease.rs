//! Leader leases (thesis 6.4.1): a leader answers a read without a round of heartbeats while no other leader can exist.
//!
//! The leader asks for promises only while it has lease reads, so other groups and idle groups hold no lease and pay nothing. A follower
//! promises not to vote or campaign for its own minimum election timeout, and states that duration, because nodes may be configured
//! differently. The leader counts it from the moment it *asked*, which is before the follower began to count, and shortens it by the
//! drift bound. It holds the lease while the unexpired promises form a quorum of the configuration that it uses at that moment.
//!
//! - A restart forgets a promise, so a replica that has ever had a term makes a new one when it starts.
//! - The election of a leadership transfer overrides promises, and `TimeoutNow` can be delayed without limit. So a leader that has sent
//!   one uses no lease for the rest of its term.

use super::read::Asker;
use super::{Raft, Role};
use crate::{LeaseCounts, Outbox, QUIESCE_AFTER, ReadClock};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, NodeId, NodeSet, Term};
use quorate_core::wire::raft::Signal;
use std::time::Duration;

/// A follower's promise, as its leader knows it.
#[derive(Clone, Copy, Debug)]
struct Promise {
    from: NodeId,
    /// When the leader asked for it, by the leader's clock.
    asked: Instant,
    duration: Duration,
}

/// This replica's own promise, and the lease that it holds as the leader.
#[derive(Clone, Debug, Default)]
pub(super) struct Lease {
    /// The host has allowed leases since the start. Otherwise this replica promises nothing.
    is_allowed: bool,
    /// Before this instant the replica neither votes nor campaigns, except in a leadership transfer.
    promised_until: Instant,
    /// The term and `asked` time of a lease request from this turn (batch of inputs). The turn's time may be
    /// older than the request, so the promise waits for a fresh reading of the host's clock.
    requested: Option<(Term, Instant)>,
    /// Only at the leader, from the first lease read of its term.
    held: Option<Box<LeaderLease>>,
    /// The last term in which this replica, as leader, told a follower to campaign. It uses no lease in that
    /// term.
    forfeited: Term,
}

/// The leader's lease, and the reads that want to use it.
#[derive(Clone, Debug, Default)]
struct LeaderLease {
    /// The reads of this turn. They wait for a fresh reading of the host's clock.
    askers: Vec<Asker>,
    /// At most one for each follower.
    promises: Vec<Promise>,
    /// The lease is renewed until then, so that it outlasts the gaps between reads.
    wanted_until: Instant,
    /// When the leader next asks its followers for promises.
    renew_at: Instant,
}

impl Lease {
    /// The number of reads that wait for the host's clock.
    pub(super) fn waiting(&self) -> usize {
        self.held.as_ref().map_or(0, |held| held.askers.len())
    }
    /// Moves those reads to `askers`.
    #[inline]
    pub(super) fn release(&mut self, askers: &mut Vec<Asker>) {
        if let Some(held) = &mut self.held {
            askers.append(&mut held.askers);
        }
    }
    /// Gives up the lease.
    pub(super) fn resign(&mut self) {
        self.held = None;
    }
}

/// The follower's side.
impl Raft {
    /// Lets this replica make promises from now on
    /// ([`ProtocolExt::allow_leases`](crate::ProtocolExt::allow_leases)). If it has run before, it first
    /// waits out any promise that it may have made before the restart.
    pub(super) fn start_promising(&mut self, now: Instant) {
        self.reads.lease.is_allowed = true;
        if self.term != Term::ZERO && !canary::on(Canary::LeasePromiseForgotten) {
            self.reads.lease.promised_until = now.after(self.promise_max);
        }
    }

    /// Whether a leader may rely on this replica not to vote.
    pub(super) fn is_promised(&self, now: Instant) -> bool {
        now < self.reads.lease.promised_until
    }

    /// The election timer has expired. Postpones it, and returns true, while a promise lasts.
    pub(super) fn defer_election(&mut self, now: Instant) -> bool {
        let is_promised = self.is_promised(now);
        if is_promised {
            // The other followers' promises end at about the same time.
            let spread = self.draw(self.options.election_min);
            self.election_at = self.reads.lease.promised_until.after(spread);
        }
        is_promised
    }

    pub(super) fn on_lease(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        asked: Instant,
        out: &mut Outbox,
    ) {
        if self.reads.lease.is_allowed && self.accept_leader(now, from, term, out) {
            self.reads.lease.requested = Some((term, asked));
        }
    }

    /// Answers this turn's lease request. `now` was read after the request arrived.
    pub(super) fn promise(&mut self, now: Instant, out: &mut Outbox) {
        let requested = self.reads.lease.requested.take().filter(|(term, _)| *term == self.term);
        if let Some(((_, asked), leader)) = requested.zip(self.leader) {
            let duration = match canary::on(Canary::LeaseOutlastsRestart) {
                true => self.options.election_min,
                false => self.options.election_min.min(self.promise_max),
            };
            // An earlier promise may have been longer.
            self.reads.lease.promised_until = self.reads.lease.promised_until.max(now.after(duration));
            let millis = u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
            self.signal(leader, Signal::Promise { asked, millis }, out);
        }
    }
}

/// The leader's side.
impl Raft {
    /// Queues a read that may be answered under the lease.
    pub(super) fn await_lease(&mut self, now: Instant, asker: Asker) {
        assert_eq!(self.role, Role::Leader);
        let held = self.reads.lease.held.get_or_insert_default();
        held.askers.push(asker);
        held.wanted_until = now.after(QUIESCE_AFTER);
    }

    pub(super) fn on_promise(&mut self, now: Instant, from: NodeId, term: Term, asked: Instant, millis: u32) {
        let Some(held) = self.reads.lease.held.as_mut().filter(|_| term == self.term && asked <= now) else {
            return;
        };
        let asked = if canary::on(Canary::LeaseFromAcknowledgement) { now } else { asked };
        let promise = Promise { from, asked, duration: Duration::from_millis(millis.into()) };
        match held.promises.iter_mut().find(|known| known.from == from) {
            Some(known) if known.asked < asked => *known = promise,
            Some(_) => (),
            None => held.promises.push(promise),
        }
    }

    /// Gives up leases for the rest of the term, before a follower is told to campaign.
    pub(super) fn forfeit_lease(&mut self) {
        if !canary::on(Canary::LeaseSurvivesTransfer) {
            self.reads.lease.forfeited = self.term;
        }
    }

    /// Whether this replica holds a lease or has been asked for a promise, and so needs the host to read its
    /// clock ([`ProtocolExt::needs_read_clock`](crate::ProtocolExt::needs_read_clock)).
    #[inline]
    pub(super) fn has_lease_work(&self) -> bool {
        self.reads.lease.held.is_some() || self.reads.lease.requested.is_some()
    }

    /// Answers the waiting reads if the lease is valid at `clock`, and otherwise queues them for a round of
    /// heartbeats. Then asks for new promises if that is due. Without a `clock` the lease is not used
    /// ([`ProtocolExt::serve_leased`](crate::ProtocolExt::serve_leased)).
    pub(super) fn use_lease(&mut self, clock: Option<ReadClock>, counts: &mut LeaseCounts, out: &mut Outbox) {
        let Some(mut held) = self.reads.lease.held.take() else { return };
        let clock = clock.filter(|_| self.reads.lease.forfeited != self.term);
        let count = held.askers.len() as u64;
        if clock.is_some_and(|clock| self.knows_commit() && self.is_leased(&held, clock)) {
            counts.leased += count;
            held.askers.drain(..).for_each(|asker| self.grant(asker, self.commit, out));
        } else {
            counts.confirmed += count;
            held.askers.drain(..).for_each(|asker| self.await_round(asker, out));
        }
        let Some(now) = clock.map(|clock| clock.now).filter(|now| *now < held.wanted_until) else { return };
        // Half the interval, so that every heartbeat renews the lease when there is no other input.
        if held.renew_at <= now {
            held.renew_at = now.after(self.options.heartbeat / 2);
            for peer in 0..self.peers.len() {
                self.signal(self.peers[peer].id, Signal::Lease { asked: now }, out);
            }
        }
        self.reads.lease.held = Some(held);
    }

    /// Whether the promises that have not expired at `clock` form a quorum.
    fn is_leased(&self, held: &LeaderLease, clock: ReadClock) -> bool {
        let lasting = held.promises.iter().filter(|p| clock.earliest_within(p.duration) < p.asked);
        let promised: NodeSet = lasting.map(|promise| promise.from).collect();
        self.has_quorum(|peer| promised.contains(peer.id))
    }
}
