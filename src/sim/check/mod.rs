//! The properties that every run must satisfy. Each has its own file, which starts by citing its source. A
//! checker that finds a violation panics with the property's stable name ([`super::violation`]).
//!
//! [`Checks`] itself verifies what holds for every protocol: a single history, equal states and correct
//! replies. Properties of one protocol's messages are in that protocol's module ([`raft`]).

pub(crate) mod bounded_queues;
pub(crate) mod bounded_wal;
pub(crate) mod dropped;
pub(crate) mod durability;
pub(crate) mod election_safety;
pub(crate) mod exactly_once;
pub(crate) mod idle;
pub(crate) mod isolation;
pub(crate) mod leader_append_only;
pub(crate) mod leader_completeness;
pub(crate) mod leader_spread;
pub(crate) mod linearizability;
pub(crate) mod log_matching;
pub(crate) mod membership;
pub(crate) mod monotonic;
pub(crate) mod monotonic_commit;
pub(crate) mod one_vote;
pub(crate) mod paxos;
pub(crate) mod pbft;
pub(crate) mod progress;
pub(crate) mod promises;
pub(crate) mod raft;
pub(crate) mod serializability;
pub(crate) mod staleness;
pub(crate) mod state_digest;
pub(crate) mod state_machine_safety;
#[cfg(test)]
mod testing;
pub(crate) mod validity;

use super::asynchronous::ReplicaChecks;
use super::coverage::{Coverage, Reached};
use super::host::{Common, Host};
use crate::host::replica::Replica;
use quorate_consensus::paxos::Replica as PaxosReplica;
use quorate_consensus::{Engine, ProtocolExt};
use quorate_core::base::{NodeSet, Slot};
use quorate_core::crypto::ClusterId;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::hop::Decided;
use quorate_core::wire::members::{Membership, ReconfigRequest};
use quorate_core::wire::sequence::Verdict;
use quorate_core::wire::{Batch, Entry, Record};
use quorate_replica::replica::Effects;
use quorate_replica::replica::group::GroupReplica;

/// All checkers of a run.
pub struct Checks {
    common: Common,
    raft: raft::RaftChecks,
    pbft: pbft::PbftChecks,
    paxos: paxos::PaxosChecks,
    honeybadger: ReplicaChecks,
    monotonic_commit: monotonic_commit::MonotonicCommit,
    state_digest: state_digest::StateDigest,
    /// The Byzantine nodes, of which nothing is required.
    corrupted: NodeSet,
    /// The situations that the run has reached.
    pub coverage: Coverage,
    /// The checker that knows which commands clients submitted.
    pub validity: validity::Validity,
    /// The checker that holds the committed history.
    pub state_machine_safety: state_machine_safety::StateMachineSafety,
    /// The checker of the results of writes.
    pub exactly_once: exactly_once::ExactlyOnce,
    /// The checker of the real-time order of the clients' results.
    pub linearizability: linearizability::Linearizability,
}

impl Checks {
    /// Creates the checkers for a cluster with these settings.
    pub fn of(common: &Common) -> Checks {
        Checks {
            common: common.clone(),
            raft: Default::default(),
            pbft: Default::default(),
            paxos: Default::default(),
            honeybadger: Default::default(),
            monotonic_commit: Default::default(),
            state_digest: Default::default(),
            corrupted: NodeSet::default(),
            coverage: Default::default(),
            validity: Default::default(),
            state_machine_safety: Default::default(),
            exactly_once: Default::default(),
            linearizability: Default::default(),
        }
    }

    /// Tells the checkers which nodes are Byzantine.
    pub fn corrupt(&mut self, corrupted: NodeSet) {
        self.corrupted = corrupted;
        self.pbft.expect_proofs(corrupted);
    }
    /// The nodes against which a correct node has proof.
    pub fn proven_faulty(&self) -> NodeSet {
        self.pbft.proven_faulty()
    }

    /// Builds the operator's request for a Raft configuration, and registers it as valid. The leader may
    /// append the final configuration too, so that is registered as well.
    pub(crate) fn reconfiguration(&mut self, next: Membership) -> Batch {
        let [target, next] =
            [next.target(), next].map(|it| ReconfigRequest::immediate(ClusterId::default(), it).batch(1));
        [&target, &next].into_iter().for_each(|batch| self.validity.asked(batch.origin, batch.body.digest()));
        next
    }

    /// Checks the `effects` of a turn of node `at`, before any of them is carried out.
    pub fn check_turn(&mut self, hosts: &[Host], at: usize, effects: &Effects) {
        let host = &hosts[at];
        bounded_queues::check_gate(host.id(), host.shard.held(), self.common.nodes * self.common.window());
        self.check_group_turn(
            hosts,
            at,
            host.shard.replica(host.group).expect("the group is hosted"),
            effects,
        );
    }

    /// Like `check_turn`, for one group of a shard. `hosts` are the group's members, and `effects` are its own.
    pub(crate) fn check_group_turn(
        &mut self,
        hosts: &[impl AsRef<Replica>],
        at: usize,
        replica: &GroupReplica<Engine>,
        effects: &Effects,
    ) {
        let host = hosts[at].as_ref();
        replica.check();
        self.monotonic_commit.observe(host, replica.engine.commit());
        bounded_queues::check_replica(host.id(), replica, &self.common);
        match &replica.engine {
            Engine::Raft(core) => {
                bounded_queues::check_raft(host, core, &self.common);
                self.raft.check_turn(host, core, effects, &mut self.coverage);
            }
            Engine::Pbft(core) => self.pbft.check_turn(hosts, host, core, effects, &mut self.coverage),
            Engine::Eventual(_) => unreachable!("only level 2 runs it"),
            Engine::Paxos(core) => self.check_paxos_turn(host, core.replica(), effects),
            Engine::MultiPaxos(core) => self.check_paxos_turn(host, core.replica(), effects),
            Engine::Hierarchical(_) => unreachable!("`regions` has its own checkers"),
            Engine::HoneyBadger(core) => {
                self.pbft.check_proofs(host.id(), replica.engine.proven_faulty(), &mut self.coverage);
                self.honeybadger.check_turn(host.id(), core, effects);
            }
        }
        self.commits(hosts, &replica.engine, effects);
        let history = self.state_machine_safety.reference();
        if let Some((_, now)) = history.members.now() {
            for (_, record) in &effects.records {
                // Check a witness's marker, the record with which it discards entries. Skip a slot that the
                // history does not have yet: it learns of a commit only when a core passes the entry to its
                // store, which can be later.
                if let Record::Marker { slot, term, .. } = record
                    && *slot <= history.applied
                {
                    membership::check_marker(hosts, now, host, *slot, *term);
                }
            }
        }
    }

    fn check_paxos_turn(&mut self, host: &Replica, core: &PaxosReplica, effects: &Effects) {
        bounded_queues::check_acceptor(host.id(), core.acceptor().size().0, &self.common);
        self.paxos.check_turn(host, core, effects, &mut self.coverage);
    }

    /// The newest entry of a Raft group's history must be on a quorum of disks.
    fn check_durable(&mut self, hosts: &[impl AsRef<Replica>], entry: &Entry) {
        let now = self.state_machine_safety.reference().members.now();
        membership::check_durable(hosts, now, entry.slot, entry.term);
        self.note_joint(entry);
    }

    /// The newest entry of a Paxos group's history must have been chosen.
    fn check_chosen(&mut self, hosts: &[impl AsRef<Replica>], entry: &Entry) {
        let now = self.state_machine_safety.reference().members.now();
        self.paxos.committed(hosts, entry, now, self.common.alpha());
        self.note_joint(entry);
    }

    fn note_joint(&mut self, entry: &Entry) {
        let now = self.state_machine_safety.reference().members.now();
        if now.is_some_and(|(since, now)| *since == entry.slot && now.is_joint()) {
            self.coverage.saw(Reached::JointCommitted);
        }
    }

    /// Adds the newly committed entries in `effects` to the history and checks each. The newest one must also
    /// be durable on a quorum.
    fn commits(&mut self, hosts: &[impl AsRef<Replica>], engine: &Engine, effects: &Effects) {
        let mut newest = None;
        for decided in &effects.decided {
            if let Decided::Commit { entry, .. } = decided
                && let Some(verdict) = self.state_machine_safety.committed(entry)
            {
                self.exactly_once.committed(entry, verdict);
                self.validity.committed(entry, self.corrupted);
                self.reached(verdict);
                match engine {
                    Engine::Raft(core) => self.raft.committed(core, entry, &mut self.coverage),
                    Engine::Pbft(_) | Engine::Eventual(_) | Engine::Hierarchical(_) => (),
                    Engine::Paxos(_) | Engine::MultiPaxos(_) => self.check_chosen(hosts, entry),
                    Engine::HoneyBadger(_) => self.honeybadger.committed(entry),
                }
                newest = Some(entry);
                if matches!(engine, Engine::Raft(_)) && entry.origin.node == OPERATOR {
                    self.check_durable(hosts, entry);
                    newest = None;
                }
            }
        }
        if let Some(entry) = newest {
            match engine {
                Engine::Raft(_) => self.check_durable(hosts, entry),
                Engine::Pbft(_) => self.pbft.is_held(hosts, entry),
                _ => (),
            }
        }
    }

    fn reached(&mut self, verdict: Option<Verdict>) {
        match verdict {
            Some(Verdict::Duplicate) => self.coverage.saw(Reached::Duplicate),
            Some(Verdict::Gap) => self.coverage.saw(Reached::Gap),
            Some(Verdict::Applied) | None => (),
        }
    }

    /// Checks the state of `host`, which has applied up to `slot`.
    pub fn applied(&mut self, host: &Replica, slot: Slot) {
        self.state_machine_safety.applied(host, slot);
        self.state_digest.applied(host);
    }
}
