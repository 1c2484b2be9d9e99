//! Restarts a Raft replica from its newest durable snapshot and its log records, in the order in which they
//! were written (thesis 3.8).
//!
//! A witness, which is a voter without data, has no snapshots. It logs *markers* instead: compaction points
//! with the membership at that slot. A *reset* is a compaction or marker record that also discards all later
//! entries.

use super::commit::CatchUp;
use super::configuration::Configurations;
use super::log_cache::{LogCache, Mark};
use super::options::Options;
use super::read::Reads;
use super::transfer::Transfer;
use super::witness::Holdings;
use super::writes::Writes;
use super::{Raft, Role};
use crate::configuration::Configuration;
use crate::{Cause, RecoveryError};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, JobId, NodeId, NodeSet, Prng, Slot, Term};
use quorate_core::crypto::ClusterId;
use quorate_core::wire::members::{Members, Membership};
use quorate_core::wire::{Entry, Record};

/// The identity and configuration with which a replica starts.
#[derive(Clone, Debug)]
pub struct Setup {
    pub me: NodeId,
    /// The group's initial members. A replica that joins later is not among them.
    pub members: NodeSet,
    pub options: Options,
    /// Seeds the election timeouts and read request numbers. It must differ between restarts and between
    /// replicas.
    pub seed: u64,
}

/// What a replica knows of its group's members apart from the log.
#[derive(Clone, Debug, Default)]
pub struct Base {
    /// The cluster that reconfiguration requests must name.
    pub cluster: ClusterId,
    /// Distinguishes this member from earlier nodes that had the same id (position) in the group. A
    /// configuration with another generation lists one of those nodes.
    pub generation: u32,
    /// The committed membership that a joining replica is given, at every start. The replica skips older
    /// memberships in the log, and does not vote until its log has reached this one.
    pub start_membership: Option<Membership>,
    /// The membership state in the snapshot.
    pub snapshot: Members,
}

/// The state that is rebuilt from the log's records. It is given all of them in order, including those that
/// were later truncated or reset. However long the log is, it keeps only as many entries in memory as a
/// running core would.
#[derive(Clone, Debug)]
pub struct Replay {
    term: Term,
    vote: Option<NodeId>,
    /// The log read so far. Its compaction point is the slot before the first entry, whose term is unknown
    /// until a record states it.
    log: LogCache,
    /// The compaction point in the newest compaction or marker record.
    compacted: Option<Mark>,
    configurations: Configurations,
    /// The log has a marker, so it is a witness's.
    is_witness: bool,
    /// The size of the entries above the last marker, which a witness needs.
    holdings: Holdings,
    /// The limits on the entries that stay in memory: their number, and (`bytes_max`) their size.
    entries_max: usize,
    bytes_max: usize,
}

impl Replay {
    pub fn new(options: &Options) -> Replay {
        Replay {
            term: Term::ZERO,
            vote: None,
            log: LogCache::new(Mark::ZERO),
            compacted: None,
            configurations: Configurations::default(),
            is_witness: false,
            holdings: Holdings::default(),
            entries_max: options.unapplied_entries_max,
            bytes_max: options.unapplied_bytes_max,
        }
    }

    /// Applies the next record.
    pub fn record(&mut self, record: Record) -> Result<(), RecoveryError> {
        match record {
            Record::Vote { term, vote, .. } => {
                assert!(self.term <= term, "terms are written in rising order");
                (self.term, self.vote) = (term, vote.filter(|_| !canary::on(Canary::VoteForgotten)));
            }
            Record::Entry { entry, .. } => return self.entry(entry),
            Record::Compaction { slot, term, stamp, reset, .. } => {
                self.raise(Mark { slot, term, stamp }, reset)
            }
            Record::Marker { slot, term, stamp, reset, members, .. } => {
                let state = Members::decode(members.bytes()).ok_or(RecoveryError::OtherProtocol)?;
                self.raise(Mark { slot, term, stamp }, reset);
                Configuration::of_state(&state).into_iter().for_each(|it| self.configurations.adopt(it));
                self.is_witness = true;
            }
            Record::Pbft { .. }
            | Record::Paxos { .. }
            | Record::HoneyBadger { .. }
            | Record::Catalog { .. }
            | Record::Drop { .. } => {
                return Err(RecoveryError::OtherProtocol);
            }
        }
        Ok(())
    }

    /// Replays a compaction or marker record at `mark`.
    fn raise(&mut self, mark: Mark, reset: bool) {
        self.compacted = Some(mark);
        self.holdings.release(mark.slot, reset);
        if reset || self.log.last() < mark.slot {
            self.configurations.cut(Slot::ZERO);
            self.log.reset(mark);
        } else if self.log.compacted().slot <= mark.slot {
            self.log.compact_to(mark);
        }
    }

    /// Replays an entry, which first truncates the log at its slot.
    fn entry(&mut self, entry: Entry) -> Result<(), RecoveryError> {
        // The entries between the compaction point and this first entry were removed by a later compaction,
        // whose record is still to come.
        let begins = self.is_empty() && entry.slot != self.log.last().next();
        if begins || entry.slot <= self.log.compacted().slot {
            self.log.reset(Mark { slot: entry.slot.prev(), ..Mark::ZERO });
        } else if entry.slot <= self.log.last() {
            self.log.cut(entry.slot);
        } else if entry.slot != self.log.last().next() {
            return Err(RecoveryError::Entries { expected: self.log.last().next(), found: entry.slot });
        }
        self.configurations.cut(entry.slot);
        self.configurations.append(&entry);
        self.holdings.add(&entry);
        self.log.push(entry);
        self.log.evict(self.log.last(), self.entries_max, self.bytes_max);
        Ok(())
    }

    /// Joins the log to the newest durable snapshot, and returns whether they match. If not, the whole log is
    /// discarded, and a reset record must be written.
    fn join(&mut self, snapshot: Mark) -> Result<bool, RecoveryError> {
        if let Some(compacted) = self.compacted.filter(|compacted| snapshot.slot < compacted.slot) {
            return Err(RecoveryError::Snapshot { compacted: compacted.slot, snapshot: snapshot.slot });
        }
        let before = self.log.compacted();
        // The log's first entry does not reveal the term of the slot before it.
        let is_known = before.slot == Slot::ZERO
            || self.compacted.is_some_and(|compacted| compacted.slot == before.slot);
        let first = if is_known { before.slot } else { before.slot.next() };
        if snapshot.slot < first && !self.is_empty() {
            return Err(RecoveryError::Entries { expected: snapshot.slot.next(), found: before.slot.next() });
        }
        let agrees = self.log.term_at(snapshot.slot) == Some(snapshot.term);
        if agrees {
            self.log.compact_to(snapshot);
        } else {
            self.log.reset(snapshot);
            self.configurations.cut(Slot::ZERO);
        }
        Ok(agrees)
    }

    fn is_empty(&self) -> bool {
        self.log.compacted().slot == self.log.last()
    }
}

impl Raft {
    /// Creates a replica that has never run.
    pub fn new(setup: Setup, now: Instant) -> Raft {
        let replay = Replay::new(&setup.options);
        let recovered = Raft::recover(setup, now, Mark::ZERO, replay);
        recovered.expect("nothing has no holes")
    }

    /// Restores a replica to its state before the shutdown or crash. `snapshot` is the newest durable
    /// snapshot, or `Mark::ZERO` if there is none. `replay` must have been given the whole log, including the
    /// entries at and below the snapshot, which show whether the log matches it.
    pub fn recover(
        setup: Setup,
        now: Instant,
        snapshot: Mark,
        replay: Replay,
    ) -> Result<Raft, RecoveryError> {
        Raft::recover_from(setup, now, snapshot, replay, Base::default())
    }

    /// Like `recover`, for a group whose members may have changed.
    pub(crate) fn recover_from(
        setup: Setup,
        now: Instant,
        snapshot: Mark,
        mut replay: Replay,
        base: Base,
    ) -> Result<Raft, RecoveryError> {
        // A witness's marker stands for a snapshot.
        let snapshot = replay.compacted.filter(|_| replay.is_witness).unwrap_or(snapshot);
        // The node may have crashed after saving a snapshot but before logging that. The logged entries are
        // then not known to continue from the snapshot.
        let owes_reset = !replay.join(snapshot)?;
        // A snapshot may become durable before the term of its last entry does. This replica has then sent no
        // vote in that term.
        if replay.term < snapshot.term {
            (replay.term, replay.vote) = (snapshot.term, None);
        }
        let mut known = Configurations::new(setup.members, base.start_membership);
        let configuration = known.committed();
        replay.is_witness |=
            configuration.lists(setup.me, base.generation) && configuration.witnesses.contains(setup.me);
        Configuration::of_state(&base.snapshot).into_iter().for_each(|committed| known.adopt(committed));
        known.extend(replay.configurations);
        known.commit(snapshot.slot);
        replay.configurations = known;
        Ok(Raft {
            cluster: base.cluster,
            generation: base.generation,
            ..Raft::start(setup, now, snapshot, replay, owes_reset)
        })
    }

    /// Builds a follower from the replayed state. `owes_reset` means that the log on disk does not match the
    /// snapshot.
    fn start(setup: Setup, now: Instant, snapshot: Mark, replay: Replay, owes_reset: bool) -> Raft {
        let Setup { me, options, seed, .. } = setup;
        options.check();
        let mut prng = Prng::from_seed(seed);
        // Clearing the top bit leaves half of the range for counting up.
        let first_question = prng.next_u64() >> 1;
        let Replay { term, vote, log, configurations, is_witness, holdings, .. } = replay;
        let mut raft = Raft {
            me,
            cluster: ClusterId::default(),
            generation: 0,
            memory_mib_max: 0,
            trimmed: Slot::ZERO,
            owes_compaction: false,
            configurations,
            now,
            term,
            vote,
            role: Role::Follower,
            leader: None,
            votes: NodeSet::default(),
            elections: 0,
            cause: Cause::Start,
            writes: Writes::new(log.last()),
            log,
            commit: snapshot.slot,
            delivered: snapshot.slot,
            catch_up: CatchUp::default(),
            applied: snapshot.slot,
            verified: snapshot.slot,
            owes_reset,
            credited: Slot::ZERO,
            lacked: (Term::ZERO, Slot::ZERO),
            election_at: now,
            election_timeout: options.election_min,
            promise_max: options.election_min,
            heard: None,
            deferred: None,
            heartbeat_at: now,
            peers: Vec::new(),
            request: None,
            departure_ends: None,
            witnessing: Default::default(),
            holdings: is_witness.then(|| Box::new(holdings)),
            beat: false,
            recount: false,
            next_job: JobId::default(),
            reads: Reads::new(first_question),
            transfer: Transfer::default(),
            round_echoed: 0,
            acknowledgement: None,
            staging: None,
            linked: None,
            quiescence: Default::default(),
            pacing: Default::default(),
            placement: Default::default(),
            renewal: None,
            options,
            prng,
        };
        raft.arm_election(now);
        raft
    }
}
