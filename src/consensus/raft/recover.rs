//! A start from what was stored (thesis 3.8): the newest durable snapshot, and the records of the log in the order of their writing.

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

/// What a replica is made of.
#[derive(Clone, Debug)]
pub struct Setup {
    /// This replica's id.
    pub me: NodeId,
    /// The group's initial members. A replica that joins later is not among them.
    pub members: NodeSet,
    /// The protocol's tuning options.
    pub options: Options,
    /// Must differ from life to life and from replica to replica: time-outs and question numbers are drawn from it.
    pub seed: u64,
}

/// What a replica knows of its group's members apart from the log.
#[derive(Clone, Debug, Default)]
pub struct Base {
    /// The cluster that reconfiguration requests must name.
    pub cluster: ClusterId,
    /// The generation of this replica's member id. A configuration with another one lists an earlier holder of its position.
    pub generation: u32,
    /// A committed membership that a joining replica starts with, at every start. It skips older ones, and does not vote until its log
    /// has reached this one.
    pub start_membership: Option<Membership>,
    /// The membership state in the snapshot.
    pub snapshot: Members,
}

/// What the records of a log add up to, told one at a time in the order of their writing: those that were cut or voided later too.
/// Of entries only what a running core would keep of them stays in memory, however long the log is.
#[derive(Clone, Debug)]
pub struct Replay {
    term: Term,
    vote: Option<NodeId>,
    /// The log as far as it was read. Its floor is what comes before the first entry, with a term as soon as a record tells it.
    log: LogCache,
    /// The newest record of a floor.
    compacted: Option<Mark>,
    configurations: Configurations,
    /// The log has a marker, so it is a witness's.
    is_witness: bool,
    holdings: Holdings,
    entries_max: usize,
    bytes_max: usize,
}

impl Replay {
    /// Nothing has been read yet.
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

    /// Takes the next record.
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

    /// "Cuts every entry at its slot and above, then appends."
    fn entry(&mut self, entry: Entry) -> Result<(), RecoveryError> {
        // What lay between a floor and the first entry has left the log for a later floor, of which it is yet to be told.
        let begins = self.is_void() && entry.slot != self.log.last().next();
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

    /// Puts the log on top of the newest durable snapshot. True if they agree; else nothing of the log stays, and it owes a reset.
    fn join(&mut self, snapshot: Mark) -> Result<bool, RecoveryError> {
        if let Some(compacted) = self.compacted.filter(|compacted| snapshot.slot < compacted.slot) {
            return Err(RecoveryError::Snapshot { compacted: compacted.slot, snapshot: snapshot.slot });
        }
        let before = self.log.compacted();
        // An entry that comes first tells nothing of the term before it.
        let is_known = before.slot == Slot::ZERO
            || self.compacted.is_some_and(|compacted| compacted.slot == before.slot);
        let first = if is_known { before.slot } else { before.slot.next() };
        if snapshot.slot < first && !self.is_void() {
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

    fn is_void(&self) -> bool {
        self.log.compacted().slot == self.log.last()
    }
}

impl Raft {
    /// A replica that has never run.
    pub fn new(setup: Setup, now: Instant) -> Raft {
        let replay = Replay::new(&setup.options);
        let recovered = Raft::recover(setup, now, Mark::ZERO, replay);
        recovered.expect("nothing has no holes")
    }

    /// A replica as it was when its node went down. `snapshot` is the newest durable one (`Mark::ZERO` if there is none); `replay` was
    /// told all that the log still holds: what is at and below the snapshot too, since that tells whether the log agrees with it.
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
        // A crash may have come between the snapshot and what the log says of it: what follows in the log is not known to follow it.
        let owes_reset = !replay.join(snapshot)?;
        // A snapshot may be durable before the term of its last entry: no vote of that term has left then.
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

    fn start(setup: Setup, now: Instant, snapshot: Mark, replay: Replay, owes_reset: bool) -> Raft {
        let Setup { me, options, seed, .. } = setup;
        options.check();
        let mut prng = Prng::from_seed(seed);
        // Half of the numbers are left to count on from there.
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
