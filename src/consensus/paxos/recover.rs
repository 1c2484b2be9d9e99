//! Recovers a Paxos replica from its newest snapshot and its log records.
//!
//! No record truncates the log. Once a replica knows that a slot is chosen, that slot's newest record holds
//! the chosen value, so the log can serve it to peers. The commit index costs no sync of its own, and can be
//! a few slots behind after a restart. The replica then fetches those slots, or the group decides them again.
//!
//! If the snapshot is newer than the recorded commit index, the logged values below it may not be the chosen
//! ones. Recovery then compacts the log up to the snapshot before it writes anything else.

use super::acceptor::{Acceptance, Acceptor};
use super::learner::Learner;
use super::members::{Roles, is_change};
use super::replica::Replica;
use crate::raft::{Base, Mark, Options};
use crate::{LogSpace, RecoveryError};
use quorate_core::base::{Instant, NodeId, NodeSet, Prng, Slot, Ticket};
use quorate_core::wire::paxos::Note;
use quorate_core::wire::{Entry, Record};

/// The parameters from which a replica is built.
#[derive(Clone, Debug)]
pub struct Setup {
    /// This replica's node id.
    pub me: NodeId,
    /// The group's initial members. A replica that joins later is not among them.
    pub members: NodeSet,
    /// Timeouts and limits, which have the same meaning as in Raft.
    pub options: Options,
    /// The random seed. It must differ between replicas and between restarts.
    pub seed: u64,
    /// How many slots above its commit index a proposer may use. At least 1, and equal on all replicas for ever.
    pub alpha: u64,
    /// The memory limit that a proposer puts into its entries; 0 for none.
    pub memory_mib_max: u32,
    /// The voter that should lead in `MultiPaxos`, counted from the lowest id.
    pub leader_offset: Option<usize>,
    /// What the replica knows of the members apart from the log.
    pub base: Base,
}

/// The state that is built up while a log's records are replayed. It keeps no more values in memory than a
/// running replica.
#[derive(Clone, Debug)]
pub struct Replay {
    options: Options,
    acceptor: Acceptor,
    learner: Learner,
    /// The slot of the newest compaction record.
    compacted: Slot,
    /// The chosen changes of members.
    changes: Vec<Entry>,
}

impl Replay {
    /// The state of an empty log.
    pub fn new(options: &Options) -> Replay {
        let (acceptor, learner, compacted, changes) = Default::default();
        Replay { options: options.clone(), acceptor, learner, compacted, changes }
    }

    /// Replays the next record, in the order of writing.
    pub fn record(&mut self, record: Record) -> Result<(), RecoveryError> {
        match record {
            Record::Paxos { note: Note::Promised { ballot }, .. } => {
                self.acceptor.promise_all(ballot);
            }
            Record::Paxos { note: Note::PromisedSlot { slot, ballot }, .. } => {
                if self.learner.commit() < slot {
                    self.acceptor.promise(slot, ballot);
                }
            }
            Record::Paxos { note: Note::Accepted { ballot, commit, entry }, .. } => {
                self.commit_through(commit);
                if self.learner.commit() < entry.slot {
                    self.acceptor.accept(Acceptance { ballot, entry, ticket: Ticket::ZERO });
                }
            }
            Record::Paxos { note: Note::Chosen { commit }, .. } => self.commit_through(commit),
            Record::Compaction { slot, reset: false, .. } => {
                self.compacted = self.compacted.max(slot);
                self.skip_through(slot);
            }
            _ => return Err(RecoveryError::OtherProtocol),
        }
        Ok(())
    }

    /// Advances the commit index. A missing value has been removed by a compaction whose record may come
    /// later.
    fn commit_through(&mut self, commit: Slot) {
        while self.learner.commit() < commit {
            let slot = self.learner.commit().next();
            match self.acceptor.take(slot) {
                Some(Acceptance { entry, ticket, .. }) => {
                    self.changes.extend(is_change(&entry).then(|| entry.clone()));
                    self.learner.learn(entry, ticket);
                }
                None => {
                    let next = self.acceptor.accepted_from(slot).next().map(|(_, entry)| entry.slot.prev());
                    self.skip_through(next.map_or(commit, |next| next.min(commit)));
                }
            }
        }
        self.learner.evict(&self.options, Ticket::ZERO);
    }

    fn skip_through(&mut self, slot: Slot) {
        if self.learner.commit() < slot {
            self.acceptor.forget_through(slot);
            self.learner.skip_through(slot);
        }
        self.learner.advance_compaction(slot);
    }
}

impl Replica {
    pub(super) fn recover(
        setup: Setup,
        now: Instant,
        snapshot: Mark,
        mut replay: Replay,
    ) -> Result<Replica, RecoveryError> {
        let Setup { me, members, options, seed, alpha, base, .. } = setup;
        options.check();
        assert!(1 <= alpha);
        if snapshot.slot < replay.compacted {
            return Err(RecoveryError::Snapshot { compacted: replay.compacted, snapshot: snapshot.slot });
        }
        if snapshot.slot < replay.learner.compacted() {
            return Err(RecoveryError::Entries {
                expected: snapshot.slot.next(),
                found: replay.learner.compacted().next(),
            });
        }
        // The log's values below a newer snapshot may not be the chosen ones, and a later commit index would
        // make them look chosen.
        if replay.learner.commit() < snapshot.slot {
            replay.skip_through(snapshot.slot);
        }
        let Replay { acceptor, mut learner, compacted, changes, .. } = replay;
        learner.restart_at(snapshot.slot, snapshot.stamp);
        let mut roles = Roles::new(members, base.start_membership, base.snapshot, alpha);
        changes.iter().filter(|entry| snapshot.slot < entry.slot).for_each(|entry| roles.apply(entry));
        Ok(Replica {
            options,
            me,
            generation: base.generation,
            memory_mib_max: setup.memory_mib_max,
            trimmed: Slot::ZERO,
            cluster: base.cluster,
            prng: Prng::from_seed(seed),
            now,
            recorded: learner.commit(),
            owes_compaction: compacted < learner.compacted(),
            acceptor,
            learner,
            roles,
            change: None,
            written: Ticket::ZERO,
            durable: Ticket::ZERO,
            recording: None,
            loopback: Default::default(),
            peers: Vec::new(),
            linked: None,
            catch_up: Default::default(),
            next_job: Default::default(),
            log_space: LogSpace::Enough,
            is_draining: false,
            busy_until: Instant::ZERO,
        })
    }
}
