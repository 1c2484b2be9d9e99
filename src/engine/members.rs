//! [`Change`] adds or removes one member of an engine's cluster. `control::members` plans the steps, and
//! executes them through this node's own replica.

use super::Error;
use super::join::{Candidate, Greeting, Invitation};
use super::keys::Keys;
use super::node::Access;
use super::run::{POLL, Run};
use crossbeam::channel::bounded;
use quorate_consensus::bft::EpochCertificate;
use quorate_control::members::edit::Rules;
use quorate_control::members::editor::{Editor, Group, Pending, View};
use quorate_control::members::planner::{self, Observed};
use quorate_control::members::{Failure, Joiner, Kind, Operator, Options, Request, Step};
use quorate_core::base::NodeId;
use quorate_core::base::hex::to_hex;
use quorate_core::wire::current_membership::CurrentMembership;
use quorate_core::wire::members::{Member, MemberId, MemberRole, Membership, Signed};
use quorate_replica::identity::members;
use quorate_replica::identity::members::plan::Rejected;
use quorate_replica::replica::agent::Question;
use quorate_replica::sync::env;
use quorate_runtime::io::wait;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Instant;

/// One membership change. Its methods block.
pub(super) struct Change<'a> {
    run: &'a Run,
    access: &'a Access,
    /// The node that is added or removed.
    node_id: &'a str,
    /// Whether members join as learners. Otherwise any member submits a request that the operator has signed.
    has_learners: bool,
    /// Whether the replica may have accepted the current request.
    is_submitted: Cell<bool>,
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
        let change = Change { run, access, node_id, has_learners, is_submitted: Cell::new(false) };
        change.check_leader().map(|()| change)
    }

    /// Adds the node: makes it a member, sends it the invitation with which it starts, and promotes it if it
    /// is a learner. Steps that an earlier call has completed are skipped. Returns false if it was a voter
    /// already.
    pub fn add(&self) -> Result<bool, Error> {
        let current = self.current_membership();
        let listed = self.position_in(&current.membership);
        let is_voter = listed.is_some_and(|node| !current.membership.learners.contains(node));
        match listed {
            None => {
                self.admit()?;
                self.invite(self.await_candidate()?)?;
            }
            // Invite a listed node again, because an earlier call may have ended before the invitation. But
            // skip a node that is known to have been a voter, which must not start again without its data.
            Some(node)
                if !is_voter
                    || !(self.has_learners
                        || self.access.identity.is_initial(current.membership.id_at(node))) =>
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

    /// Returns false if the node is not a member.
    pub fn remove(&self) -> Result<bool, Error> {
        self.change(|now| Ok(self.position_in(now).map(|node| Request::Remove(now.id_at(node)))))
    }

    /// Makes the node a member: a learner if the protocol has them, and a voter otherwise.
    fn admit(&self) -> Result<(), Error> {
        let keys = Keys(&self.run.config);
        keys.check_address(self.node_id)?;
        let (key, signing_key) = keys.public(self.node_id)?;
        // Wait until the node listens. Adding a member that does not run would only weaken the quorum.
        drop(self.await_candidate()?);
        let admit = |now: &Membership| {
            let full = || {
                Error::Membership("the cluster has 63 members, which is the limit; remove one first".into())
            };
            let id = now.next_id().ok_or_else(full)?;
            let member =
                Member { key, signing_key, peer: self.node_id.into(), ..Member::bare(id.position()) };
            // The node can catch up only after its invitation, so it starts as a learner if possible.
            let role = if self.has_learners { MemberRole::Learner } else { MemberRole::Voter };
            Ok(self
                .position_in(now)
                .is_none()
                .then_some(Request::Add(Joiner { id, member, region: None }, role)))
        };
        self.change(admit).map(drop)
    }

    fn promote(&self) -> Result<(), Error> {
        let promote = |now: &Membership| {
            let node = self.position_in(now).ok_or_else(|| self.removed_meanwhile())?;
            Ok(Some(Request::Promote(now.id_at(node))))
        };
        self.change(promote).map(drop).map_err(|error| match error {
            Error::Membership(why) => Error::Membership(format!(
                "{why}. {} stays a learner until add_node is called again, or remove_node",
                self.node_id
            )),
            other => other,
        })
    }

    /// Calls `request` with the current membership, and carries out the request that it returns. Returns
    /// false if there is none.
    fn change(&self, request: impl Fn(&Membership) -> Result<Option<Request>, Error>) -> Result<bool, Error> {
        let (config, current) = (self.access.directory.config(), self.current_membership());
        let rules = Rules {
            schedule: (current.window, current.checkpoint_every),
            is_embedded: true,
            ..Rules::of(config)
        };
        let editor = Editor {
            group: self,
            rules,
            operator: None,
            wait: self.run.config.request_timeout(),
            progress: |_| {},
        };
        self.is_submitted.set(false);
        let View { membership, up, .. } = env::block_on(editor.settled()).map_err(|why| self.error(why))?;
        let Some(request) = request(&membership)? else { return Ok(false) };
        // An engine has one group and writes no catalog, so only the steps of group 1 apply.
        let observed = Observed::new(rules, membership, config.catalog(), 0, up);
        let plan = planner::plan(&observed, &request, &Options::default()).map_err(|why| self.error(why))?;
        let key =
            (!self.has_learners).then(|| Keys(&self.run.config).authority(&self.run.node_id)).transpose()?;
        let editor = Editor { operator: key.as_ref().map(|key| key as &dyn Operator), ..editor };
        for step in &plan.steps {
            if let Step::Members(edit, _) = step {
                env::block_on(editor.commit(edit)).map_err(|why| self.error(why))?;
            }
        }
        Ok(true)
    }

    fn error(&self, failure: Failure) -> Error {
        if self.is_submitted.get() && failure.kind == Kind::Unknown {
            return Error::Indeterminate(format!(
                "the change of {} is not committed within request_timeout_ms, and may still be; repeat the call on the leader",
                self.node_id
            ));
        }
        self.check_leader().err().unwrap_or_else(|| Error::Membership(self.with_names(&failure.message)))
    }

    /// Connects to the node that waits to be added, and retries for the request timeout.
    fn await_candidate(&self) -> Result<Candidate, Error> {
        let connect = || self.run.running().and_then(|_| self.connect());
        let timeout = self.run.config.request_timeout();
        wait::poll(timeout, 10 * POLL, connect, |outcome| !matches!(outcome, Ok(Err(_))))?.map_err(|error| {
            Error::Membership(format!(
                "{0} does not wait to be added: {error}; start it first with an empty data_dir, the members as peers, and join = true",
                self.node_id
            ))
        })
    }

    /// Connects to the node that waits to be added, and checks its id, protocol and key. The outer error is a
    /// mismatch. The inner error means that no node waits at the address.
    fn connect(&self) -> Result<std::io::Result<Candidate>, Error> {
        let config = &self.run.config;
        let candidate = Candidate::connect(&config.dial_address(self.node_id)?);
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
        let current = self.current_membership();
        let node = self.position_in(&current.membership).ok_or_else(|| self.removed_meanwhile())?;
        let invitation = Invitation {
            from: self.run.node_id.clone(),
            identity: self.access.identity.of_added(self.node_id, current.membership.id_at(node)),
            certificates: self
                .certificates(&current)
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
    fn certificates(&self, current: &CurrentMembership) -> Vec<EpochCertificate> {
        let mut chain = members::initial_chain(self.access.directory.config());
        chain.follow_all(current.certificates.iter());
        match chain.latest().epoch == current.membership.epoch {
            true => chain.charters().to_vec(),
            false => vec![EpochCertificate::unsigned(current.base, current.membership.clone())],
        }
    }

    /// A value that changes as long as the membership change makes progress, which extends its deadline.
    ///
    /// - Without learners: the commit slot, while a signed change waits for its boundary, the slot at which
    ///   it takes effect.
    /// - For a learner: its matched slot, or the time of its last reply during a snapshot transfer.
    fn progress(&self) -> Option<u64> {
        if !self.has_learners {
            return self.current_membership().boundary.map(|_| self.run.commit().0);
        }
        let node = self.position_in(&self.current_membership().membership)?;
        let (_, counters) = self.access.group.status.members.iter().find(|(id, _)| *id == node)?;
        let is_learner = self.current_membership().membership.learners.contains(node);
        is_learner
            .then(|| if counters.restored.get() == 0 { counters.matched.get() } else { counters.heard.get() })
    }

    /// Replaces the positions in a message of the protocol core with node ids.
    fn with_names(&self, why: &str) -> String {
        let named = |text: String, member: &Member| {
            text.replace(&format!("node {} ", member.id), &format!("node {} ", member.peer))
        };
        self.current_membership().membership.members.iter().fold(why.into(), named)
    }

    /// Whether this node may submit a membership change: it leads, or the protocol needs no leader for one.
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
    fn current_membership(&self) -> Arc<CurrentMembership> {
        self.access.directory.membership().latest()
    }
    fn deadline(&self) -> Instant {
        Instant::now() + self.run.config.request_timeout()
    }
}

impl Group for Change<'_> {
    async fn view(&self, _: Option<MemberId>) -> Result<View, Pending> {
        // Read the end flag before the membership, because a leader stops once it has removed itself.
        let (has_ended, current) = (self.run.end.get().is_some(), self.current_membership());
        let is_changing = current.membership.is_joint() || (!self.has_learners && current.boundary.is_some());
        if has_ended && is_changing {
            return Err(stopped("the node has stopped"));
        }
        let (facts, me) = (self.access.status.facts(), self.access.directory.config().node.id);
        let linked = facts.peers.iter().filter(|peer| peer.up).map(|peer| NodeId(peer.node)).chain([me]);
        // With learners, assume that all nodes are up. The leader knows better which nodes answer, and
        // refuses an unsafe change itself.
        let up = if self.has_learners { current.membership.nodes() } else { linked.collect() };
        Ok(View {
            membership: current.membership.clone(),
            is_changing,
            up,
            progress: self.progress(),
            ..View::default()
        })
    }

    async fn submit(&self, request: &[u8], is_dry_run: bool) -> Result<(), Pending> {
        match self.check_leader() {
            Ok(()) => (),
            Err(error @ Error::NotLeader { .. }) if self.is_submitted.get() => {
                return Err(Pending::Waiting(error.to_string()));
            }
            // The next call of `view` shows whether the node has stopped because the change is committed.
            Err(error) if self.is_submitted.get() => {
                return Err(Pending::Refused(Failure::new(Kind::Unknown, error.to_string())));
            }
            Err(error) => return Err(stopped(&error.to_string())),
        }
        let (batch, (give, answer)) = (Signed::decode(request), bounded(1));
        let batch =
            batch.ok_or_else(|| stopped(&format!("{} has the key of another member", self.node_id)))?;
        self.access.probe.send(if self.has_learners {
            Question::Reconfigure {
                batch,
                is_dry_run,
                answer: Box::new(move |verdict| drop(give.send(verdict))),
            }
        } else {
            let answer = move |verdict: Result<String, String>| {
                drop(give.send(verdict.map(drop).map_err(|why| Rejected { why, is_transient: false })));
            };
            Question::ReconfigureSigned { batch, answer: Box::new(answer) }
        });
        match self.run.wait_until(self.deadline(), || answer.try_recv().ok()) {
            Ok(Some(Err(Rejected { why, is_transient: true }))) => Err(Pending::Waiting(why)),
            Ok(Some(Err(Rejected { why, .. }))) => Err(Pending::Refused(Failure::new(Kind::Unhealthy, why))),
            // Without an answer, the replica may still have accepted the request.
            _ => {
                self.is_submitted.set(true);
                Ok(())
            }
        }
    }
}

fn stopped(why: &str) -> Pending {
    Pending::Failed(Failure::new(Kind::Unknown, why))
}
