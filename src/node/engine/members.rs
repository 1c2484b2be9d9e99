//! [`Change`]: adds or removes one member. Each step follows from the committed membership, so a repeated call resumes an interrupted one.

use super::Error;
use super::join::{self, Candidate, Greeting, Invitation};
use super::keys::Keys;
use super::node::Access;
use super::run::{POLL, Run};
use crate::identity::members;
use crate::identity::members::plan::{self, Rejected};
use crate::replica::agent::Question;
use crossbeam::channel::bounded;
use quorate_core::base::hex::to_hex;
use quorate_core::base::{GROUP_ONE, NodeId};
use quorate_core::crypto::threshold::Dealing;
use quorate_core::protocol::bft::{EpochCertificate, Quorum};
use quorate_core::wire::members::{Amendment, Member, Membership, Signed};
use quorate_core::wire::roster::Roll;
use quorate_runtime::io::entropy::random_bytes;
use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// Its methods block.
pub(super) struct Change<'a> {
    run: &'a Run,
    access: &'a Access,
    /// The node that is added or removed.
    node_id: &'a str,
    /// Whether members join as learners. Otherwise any member submits a request that the operator has signed.
    has_learners: bool,
    /// The number of a signed request. Of two for one epoch, the later has the higher one.
    number: u64,
    /// The secret for the next threshold keys. It is kept, so that a repeated request is the same one.
    seed: [u8; 32],
}

impl<'a> Change<'a> {
    pub fn new(run: &'a Run, node_id: &'a str) -> Result<Change<'a>, Error> {
        let (access, protocol) = (run.running()?, run.config.protocol);
        let has_learners = protocol.capabilities().has_learners();
        if !protocol.capabilities().is_reconfigurable() {
            return Err(Error::Unsupported(format!("the members of a {protocol} cluster cannot change")));
        }
        if run.config.trusted_transport {
            let why = "members change only over the engine's own links; turn trusted_transport off";
            return Err(Error::Unsupported(why.into()));
        }
        let number = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let change = Change { run, access, node_id, has_learners, number, seed: random_bytes() };
        change.check_leader().map(|()| change)
    }

    pub fn add(&self) -> Result<bool, Error> {
        let roll = self.roll();
        let listed = self.position_in(&roll.membership);
        let is_voter = listed.is_some_and(|node| !roll.membership.learners.contains(node));
        match listed {
            None => {
                self.admit()?;
                self.invite(self.await_candidate()?)?;
            }
            // An earlier call may have ended before the invitation. A node that has voted must not start again without its data.
            Some(node)
                if !is_voter
                    || !(self.has_learners
                        || self.access.identity.is_initial(roll.membership.id_at(node))) =>
            {
                self.connect()?.ok().map(|candidate| self.invite(candidate)).transpose()?;
            }
            Some(_) => {}
        }
        if !is_voter && self.has_learners {
            self.promote()?;
        }
        Ok(!is_voter)
    }

    pub fn remove(&self) -> Result<bool, Error> {
        self.change(|next| {
            let node = self.position_in(next);
            node.inspect(|node| next.retire(*node));
            Ok(node.is_some())
        })
    }

    /// Makes the node a member: a learner if the protocol has them, and a voter otherwise.
    fn admit(&self) -> Result<(), Error> {
        let keys = Keys(&self.run.config);
        keys.check_address(self.node_id)?;
        let (key, signing_key) = keys.public(self.node_id)?;
        // A member that does not run would only weaken the quorum.
        drop(self.await_candidate()?);
        let admit = |next: &mut Membership| {
            if self.position_in(next).is_some() {
                return Ok(false);
            }
            let full = || {
                Error::Membership("the cluster has 63 members, which is the limit; remove one first".into())
            };
            let id = next.next_id().ok_or_else(full)?;
            next.admit(
                id,
                Member { key, signing_key, peer: self.node_id.into(), ..Member::bare(id.position()) },
            );
            next.learners.extend(self.has_learners.then_some(id.position()));
            Ok(true)
        };
        self.change(admit).map(drop)
    }

    fn promote(&self) -> Result<(), Error> {
        let promote = |next: &mut Membership| {
            let node = self.position_in(next).ok_or_else(|| self.removed_meanwhile())?;
            let is_learner = next.learners.contains(node);
            next.learners.remove(node);
            Ok(is_learner)
        };
        self.change(promote).map(drop).map_err(|error| match error {
            Error::Membership(why) => Error::Membership(format!(
                "{why}. {} stays a learner until add_node is called again, or remove_node",
                self.node_id
            )),
            other => other,
        })
    }

    /// Commits the membership that `edit` makes of the current one, unless it returns false. Returns whether that was needed.
    fn change(&self, edit: impl Fn(&mut Membership) -> Result<bool, Error>) -> Result<bool, Error> {
        let (mut until, mut progress, mut is_submitted) = (self.deadline(), self.progress(), false);
        loop {
            // Read first: a leader that has removed itself stops.
            let (has_ended, roll) = (self.run.end.get().is_some(), self.roll());
            let mut target = roll.membership.target();
            if !edit(&mut target)? && !roll.membership.is_joint() {
                return Ok(is_submitted);
            }
            if std::mem::replace(&mut progress, self.progress()) != progress {
                until = self.deadline();
            }
            let is_late = until <= Instant::now();
            if is_submitted && (is_late || has_ended) {
                return Err(Error::Indeterminate(format!(
                    "the change of {} is not committed within request_timeout_ms, and may still be; repeat the call on the leader",
                    self.node_id
                )));
            }
            if !is_submitted {
                self.check_leader()?;
            }
            // A leader drops a change if a voter does not confirm it, so the change is submitted until it is committed or refused.
            if is_submitted && !self.has_learners {
                // A view change may have lost it. A refusal proves nothing now, because another replica may hold the request.
                let _ = self.submit(&roll, target);
            } else if !is_submitted || self.takes_changes() {
                match self.submit(&roll, target)? {
                    Ok(()) if is_submitted => {}
                    Ok(()) => (is_submitted, until) = (true, self.deadline()),
                    Err(Rejected { is_transient: true, .. }) if !is_late => {}
                    Err(Rejected { why, .. }) => return Err(Error::Membership(self.with_names(&why))),
                }
            }
            std::thread::sleep(4 * POLL);
        }
    }

    /// Gives the change to the replica. The inner error is its refusal.
    fn submit(&self, roll: &Roll, mut target: Membership) -> Result<Result<(), Rejected>, Error> {
        let (cluster, (give, answer)) = (self.access.directory.config().cluster.id, bounded(1));
        if roll.membership.is_joint() || (!self.has_learners && roll.boundary.is_some()) {
            return Ok(Err(Rejected {
                why: "another membership change is in progress".into(),
                is_transient: true,
            }));
        }
        let question = if self.has_learners {
            let batch = plan::request(cluster, roll.membership.change_to(target));
            Question::Reconfigure {
                batch,
                is_dry_run: false,
                answer: Box::new(move |verdict| drop(give.send(verdict))),
            }
        } else {
            target.epoch += 1;
            self.check_quorum(&target)?;
            if self.run.config.protocol.capabilities().dealt_keys {
                target.dealing = Dealing::deal(&target, &self.seed);
            }
            let (window, checkpoint_every) = (roll.window, roll.checkpoint_every);
            let amendment = Amendment { cluster, window, checkpoint_every, membership: target };
            let key = Keys(&self.run.config).authority(&self.run.node_id)?;
            let batch = Signed::decode(&Signed::new(&amendment, self.number, GROUP_ONE, &key).bytes())
                .ok_or_else(|| {
                    Error::Membership(format!("{} has the key of another member", self.node_id))
                })?;
            let answer = move |verdict: Result<String, String>| {
                drop(give.send(verdict.map(drop).map_err(|why| Rejected { why, is_transient: false })));
            };
            Question::Amend { batch, answer: Box::new(answer) }
        };
        self.access.probe.send(question);
        let verdict = self.run.wait_until(self.deadline(), || answer.try_recv().ok())?;
        verdict.ok_or_else(|| Error::Indeterminate("the replica does not answer; check its disk".into()))
    }

    /// A Byzantine-tolerant core takes whatever the operator signs, so the engine checks that the next members could go on.
    fn check_quorum(&self, next: &Membership) -> Result<(), Error> {
        let (count, faulty) = (next.members.len(), usize::from(next.faulty));
        let Some(quorum) = Quorum::new(count, faulty) else {
            return Err(Error::Membership(format!(
                "{count} members would remain, but max_byzantine_nodes = {faulty} needs {}; add another node first",
                3 * faulty + 1
            )));
        };
        let (facts, me) = (self.access.status.facts(), self.access.directory.config().node.id);
        let is_up =
            |node: &NodeId| *node == me || facts.peers.iter().any(|peer| peer.node == node.0 && peer.up);
        let (reachable, needed) = (next.nodes().iter().filter(is_up).count(), quorum.strong());
        match needed <= reachable {
            true => Ok(()),
            false => Err(Error::Membership(format!(
                "the change would lose the quorum: {reachable} of {count} members would be reachable, and {needed} are needed; start or remove the unreachable members first"
            ))),
        }
    }

    fn await_candidate(&self) -> Result<Candidate, Error> {
        let until = self.deadline();
        loop {
            self.run.running()?;
            match self.connect()? {
                Ok(candidate) => return Ok(candidate),
                Err(_) if Instant::now() < until => std::thread::sleep(10 * POLL),
                Err(error) => {
                    return Err(Error::Membership(format!(
                        "{0} does not wait to be added: {error}; start it first with an empty data_dir, the members as peers, and join = true",
                        self.node_id
                    )));
                }
            }
        }
    }

    /// The inner error means that no node waits at the address.
    fn connect(&self) -> Result<std::io::Result<Candidate>, Error> {
        let config = &self.run.config;
        let candidate = Candidate::connect(&join::dial_address(config, self.node_id)?);
        let Ok(Candidate { greeting: Greeting { node_id, protocol, faulty, key, .. }, .. }) = &candidate
        else {
            return Ok(candidate);
        };
        let why = if node_id != self.node_id {
            format!("the node at that address has the id {node_id:?}")
        } else if (protocol.as_str(), *faulty) != (config.protocol.value(), config.faulty()) {
            format!(
                "it has protocol {protocol:?} with {faulty} Byzantine nodes, and this cluster {} with {}",
                config.protocol,
                config.faulty()
            )
        } else if *key != Keys(config).public(self.node_id)?.0.to_string() {
            "its key is not the one that this node knows; give all nodes the files of one generate_keys directory".into()
        } else {
            return Ok(candidate);
        };
        Err(Error::Membership(format!("{} cannot be added: {why}", self.node_id)))
    }

    fn invite(&self, candidate: Candidate) -> Result<(), Error> {
        let roll = self.roll();
        let node = self.position_in(&roll.membership).ok_or_else(|| self.removed_meanwhile())?;
        let invitation = Invitation {
            from: self.run.node_id.clone(),
            identity: self.access.identity.of_added(self.node_id, roll.membership.id_at(node)),
            certificates: self
                .certificates(&roll)
                .iter()
                .map(|one| to_hex(one.body().bytes()) + "\n")
                .collect(),
        };
        let key = Keys(&self.run.config).authority(&self.run.node_id)?;
        candidate.invite(&invitation, &key).map_err(|error| {
            Error::Membership(format!(
                "{} is a member but has not started: {error}; call add_node again, or remove_node",
                self.node_id
            ))
        })
    }

    /// The signed chain from the first epoch if this replica has it. Otherwise the invitation's own signature attests to the members.
    fn certificates(&self, roll: &Roll) -> Vec<EpochCertificate> {
        let mut chain = members::lineage(self.access.directory.config());
        chain.follow_all(roll.charters.iter());
        match chain.latest().epoch == roll.membership.epoch {
            true => chain.charters().to_vec(),
            false => vec![EpochCertificate::unsigned(roll.base, roll.membership.clone())],
        }
    }

    /// A value that changes as long as the change makes progress, which extends its deadline: the commit slot on the way to a signed
    /// change's boundary, a learner's matched slot, or the time of its last reply during a snapshot transfer.
    fn progress(&self) -> Option<u64> {
        if !self.has_learners {
            return self.roll().boundary.map(|_| self.run.commit().0);
        }
        let node = self.position_in(&self.roll().membership)?;
        let (_, numbers) = self.access.group.told.members.iter().find(|(id, _)| *id == node)?;
        let is_learner = self.roll().membership.learners.contains(node);
        is_learner
            .then(|| if numbers.restored.get() == 0 { numbers.matched.get() } else { numbers.heard.get() })
    }

    /// The core names nodes by their positions.
    fn with_names(&self, why: &str) -> String {
        let named = |text: String, member: &Member| {
            text.replace(&format!("node {} ", member.id), &format!("node {} ", member.peer))
        };
        self.roll().membership.members.iter().fold(why.into(), named)
    }

    fn takes_changes(&self) -> bool {
        self.access.is_leader()
            || !self.has_learners
            || self.run.config.protocol.capabilities().is_leaderless()
    }
    fn check_leader(&self) -> Result<(), Error> {
        self.run.running()?;
        match self.takes_changes() {
            true => Ok(()),
            false => Err(Error::NotLeader { leader: self.access.leader() }),
        }
    }
    fn removed_meanwhile(&self) -> Error {
        Error::Membership(format!("another call has removed {} meanwhile", self.node_id))
    }
    fn position_in(&self, membership: &Membership) -> Option<NodeId> {
        membership.members.iter().find(|member| member.peer == self.node_id).map(|member| member.id)
    }
    fn roll(&self) -> Arc<Roll> {
        self.access.directory.roster().latest()
    }
    fn deadline(&self) -> Instant {
        Instant::now() + self.run.config.request_timeout()
    }
}
