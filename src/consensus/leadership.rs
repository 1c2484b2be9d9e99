//! The leader election logic that Raft and Multi-Paxos share, so that a node can host thousands of groups.
//!
//! [`Pacing`]: when a node fails, all groups that it led need an election at once. The survivors then answer slowly, and fixed timeouts would turn every slow answer into another election. So the first campaigns are spread over time, and timeouts grow with each failure.
//!
//! [`Placement`]: leadership returns to the preferred member, so that the leaders stay spread over the nodes. That member asks for the transfer with a *claim*, because only it knows whether its disk has space and its store has caught up.
//!
//! [`Renewal`]: delayed messages can leave one member in a later term than a leader that a majority still follows. That member cannot follow the leader, so the term must rise. The leader runs for the next term itself, instead of stepping down for an open election.

use super::raft::Options;
use quorate_core::base::{Instant, NodeId, NodeSet, Prng, Term};
use std::time::Duration;

/// Timeouts double at most this many times.
const DOUBLINGS_MAX: u32 = 4;
/// How often a follower's timeouts are doubled when it is woken by an event that probably wakes many groups.
const DOUBLINGS_UNDER_LOAD: u32 = 2;

// The following are multiples of `Options::election_max`.

/// Timeouts return to normal after this long without an election. It exceeds the longest timeout.
const BACKOFF_LASTS: u32 = 2 << DOUBLINGS_MAX;
/// The first campaigns of idle groups are spread over this long.
const SPREAD: u32 = 4;
/// The head start of a preferred leader to which this replica is connected.
const HEAD_START: u32 = 3;
/// A leader with links to a majority steps down after this long without answers, at the earliest.
const LINKED_QUORUM_TIMEOUT: u32 = 8;

/// How long the preferred member follows a leader without falling behind before it asks to lead.
const CLAIM_AFTER: Duration = Duration::from_secs(3);
/// The claims of a node's groups are spread over this long.
const CLAIM_SPREAD: Duration = Duration::from_secs(2);
/// The wait doubles with each claim, at most this many times, so a member that cannot hold leadership rarely gets it.
const CLAIM_DOUBLINGS_MAX: u32 = 6;
/// A member that has led for this long starts again with the shortest wait.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// A random duration below `limit`.
pub(super) fn draw(prng: &mut Prng, limit: Duration) -> Duration {
    Duration::from_nanos(prng.below(limit.as_nanos() as u64))
}

/// The situation that decides how soon a replica first campaigns. The first variant that applies is used, and
/// `Nobody` if no other does.
#[derive(Clone, Copy)]
pub(super) enum Preference {
    /// This replica is the preferred leader.
    Own,
    /// A client's request waits for a leader.
    Busy,
    /// The core's driver does not report which peers are connected.
    NoLinks,
    /// This replica is connected to the preferred leader.
    Linked,
    Nobody,
}

/// The back-off of election timeouts.
#[derive(Clone, Debug, Default)]
pub(super) struct Pacing {
    /// How often the timeouts are doubled, until `until`.
    doublings: u32,
    /// When `doublings` expires.
    until: Instant,
    /// The election timer was set late only to spread the load.
    pub is_deferred: bool,
    /// Until this time the peers may be busy with a long entry, so their silence does not count as a failure.
    /// See [`ProtocolExt::excuse_silence`](super::ProtocolExt::excuse_silence).
    pub excused_until: Instant,
}

impl Pacing {
    /// The factor by which timeouts are stretched.
    #[inline]
    pub fn factor(&self, now: Instant) -> u32 {
        1 << self.doublings(now)
    }
    pub fn reset(&mut self) {
        *self = Pacing::default();
    }
    fn doublings(&self, now: Instant) -> u32 {
        if now < self.until { self.doublings } else { 0 }
    }
    /// Doubles the timeouts, because this or another replica has begun an election.
    pub fn back_off(&mut self, now: Instant, options: &Options) {
        self.raise(now, self.doublings(now) + 1, options);
    }
    /// Lengthens the timeouts, because the leader may be slow to answer while the same event wakes its other
    /// groups.
    pub fn expect_load(&mut self, now: Instant, options: &Options) {
        self.raise(now, DOUBLINGS_UNDER_LOAD, options);
    }
    fn raise(&mut self, now: Instant, doublings: u32, options: &Options) {
        self.doublings = doublings.clamp(self.doublings(now), DOUBLINGS_MAX);
        self.until = now.after(options.election_max * BACKOFF_LASTS);
    }
    /// Resets the back-off, and returns the delay of a first campaign. `timeout` is the usual election
    /// timeout.
    pub fn defer(
        &mut self,
        preference: Preference,
        timeout: Duration,
        options: &Options,
        prng: &mut Prng,
    ) -> Duration {
        *self = Pacing { is_deferred: true, ..Pacing::default() };
        let (min, max) = (options.election_min, options.election_max);
        match preference {
            Preference::Own => draw(prng, min),
            Preference::Busy => timeout,
            Preference::NoLinks => max + timeout,
            Preference::Linked => max * HEAD_START + draw(prng, max),
            Preference::Nobody => min + draw(prng, max * SPREAD),
        }
    }
    /// How long a leader may go without answers from a majority.
    pub fn quorum_timeout(&self, now: Instant, has_linked_majority: bool, options: &Options) -> Duration {
        options.election_max
            * if has_linked_majority { self.factor(now).max(LINKED_QUORUM_TIMEOUT) } else { 1 }
    }
}

/// A leader has seen members in a later term, and checks whether the others still follow it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Renewal {
    /// The members in a later term.
    pub ahead: NodeSet,
    /// When the leader first saw the later term.
    since: Instant,
}

impl Renewal {
    pub fn new(now: Instant) -> Renewal {
        Renewal { ahead: NodeSet::default(), since: now }
    }
    /// Whether a follower that last answered at `heard` may still follow the leader.
    pub fn may_confirm(&self, follower: NodeId, heard: Instant, now: Instant, options: &Options) -> bool {
        !self.ahead.contains(follower) && now.since(heard) < options.election_min
    }
    /// Whether the follower has answered well after the later term was seen. Earlier answers may have been
    /// queued while the leader was paused.
    pub fn has_confirmed(&self, follower: NodeId, heard: Instant, options: &Options) -> bool {
        !self.ahead.contains(follower) && self.since.after(options.heartbeat / 2) < heard
    }
    /// Whether the followers have had time to answer.
    pub fn is_due(&self, now: Instant, options: &Options) -> bool {
        options.election_min <= now.since(self.since)
    }
}

/// The preferred leader, and this replica's claims to leadership if it is that member.
#[derive(Clone, Debug, Default)]
pub(super) struct Placement {
    /// Which of the voters with data is preferred, counted from the lowest id.
    offset: Option<usize>,
    preferred: Option<NodeId>,
    /// The term whose leader an operator chose.
    pinned: Option<Term>,
    /// When to claim leadership next. It is set while this replica is the preferred member and could take
    /// over.
    claim_at: Option<Instant>,
    /// The number of claims since this replica last led for `STABLE_AFTER`.
    claims: u32,
    leads_since: Option<Instant>,
}

impl Placement {
    pub fn new(offset: Option<usize>) -> Placement {
        Placement { offset, ..Placement::default() }
    }
    /// Determines the preferred member among those that can lead.
    pub fn choose(&mut self, voters: NodeSet) {
        let index = self.offset.and_then(|offset| offset.checked_rem(voters.len()));
        self.preferred = index.and_then(|index| voters.iter().nth(index));
        self.restart_wait();
    }
    pub fn preferred(&self) -> Option<NodeId> {
        self.preferred
    }
    pub fn claim_at(&self) -> Option<Instant> {
        self.claim_at
    }
    /// Records that an operator chose the leader of `term`, which then ignores claims.
    pub fn pin(&mut self, term: Term) {
        self.pinned = Some(term);
    }
    pub fn is_pinned(&self, term: Term) -> bool {
        self.pinned == Some(term)
    }
    /// Restarts the wait before a claim, because this replica is behind, or because its leader or the link to
    /// the leader has changed.
    pub fn restart_wait(&mut self) {
        self.claim_at = None;
    }
    /// Updates the claim timer, and returns whether to ask the leader for a transfer now. The preferred
    /// member calls it from each `settle`. `leads` says whether it is the leader already, and `could_lead`
    /// whether it is ready to take over.
    pub fn is_claim_due(&mut self, now: Instant, leads: bool, could_lead: bool, prng: &mut Prng) -> bool {
        if leads {
            self.leads_since.get_or_insert(now);
            return false;
        }
        if self.leads_since.take().is_some_and(|since| STABLE_AFTER <= now.since(since)) {
            self.claims = 0;
        }
        if !could_lead {
            self.restart_wait();
            return false;
        }
        let is_due = self.claim_at.take_if(|at| *at <= now).is_some();
        self.claims = CLAIM_DOUBLINGS_MAX.min(self.claims + u32::from(is_due));
        if self.claim_at.is_none() {
            self.claim_at = Some(now.after(CLAIM_AFTER * (1 << self.claims) + draw(prng, CLAIM_SPREAD)));
        }
        is_due
    }
}
