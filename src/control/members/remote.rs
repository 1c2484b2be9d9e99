//! [`Remote`] reads and changes the membership of group 1 through the nodes' admin endpoints.
//!
//! In a protocol with learners, a request goes to the leader. If the protocol has no leader, the voter with
//! the highest commit index takes that role. In a Byzantine-tolerant protocol, the signed request goes to
//! every member.

use super::edit::Rules;
use super::editor::{Group, Pending, View};
use super::nodes::{Nodes, admins, ask_all, membership_in};
use super::signed::{self, VerifiedMembership};
use super::{Control, Failure, Kind};
use quorate_core::wire::members::{MemberId, Membership};
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::{ClientError, HTTP_TIMEOUT, Reply};
use serde_json::Value;
use std::cell::RefCell;

pub(super) struct Remote<'a> {
    control: &'a Control<'a>,
    pub config: &'a Resolved,
    pub rules: Rules,
    /// Whether changes need the operator's signature.
    pub needs_signature: bool,
    /// The advice to print if a new node is not running.
    pub how_to_start: &'a str,
    /// Whether to ask the admin addresses that the membership lists, instead of the given endpoints. The two
    /// are not mixed, because a node under two addresses would count twice.
    follows_members: bool,
    known: RefCell<Known>,
}

/// What earlier requests have shown: the admin addresses to ask, the leader's address, and the newest
/// membership.
#[derive(Clone)]
struct Known {
    addresses: Vec<String>,
    leader: Option<String>,
    membership: Membership,
}

impl<'a> Remote<'a> {
    pub async fn connect(control: &'a Control<'a>) -> Result<Remote<'a>, Failure> {
        let access = &control.access;
        let (config, mut addresses) = (control.config()?, control.askable(control.endpoints.iter().cloned()));
        let (rules, needs_signature, membership) = if config.group.protocol.capabilities().has_learners() {
            let nodes = Nodes::discover(config, &addresses, control.lost.clone(), access).await;
            nodes.check_answered()?;
            addresses = nodes.answers.into_iter().map(|(address, _)| address).collect();
            (nodes.rules, nodes.needs_signature, nodes.membership)
        } else {
            let lost = control.lost.as_deref();
            if addresses.is_empty() {
                let named = config.cluster.members.iter().chain(&config.cluster.joined);
                let named = control.askable(named.filter_map(|member| member.admin.clone()));
                addresses = control.askable(admins(
                    signed::chain_without(config, &named, control.lost.as_slice(), access).await.latest(),
                ));
            }
            (
                Rules::of(config),
                true,
                VerifiedMembership::ask(&addresses, config, lost, access).await?.membership,
            )
        };
        let follows_members = addresses.iter().all(|address| admins(&membership).any(|it| it == *address));
        let known = RefCell::new(Known { addresses, leader: None, membership });
        Ok(Remote {
            control,
            config,
            rules,
            needs_signature,
            how_to_start: "start it",
            follows_members,
            known,
        })
    }

    /// Returns the newest membership seen so far.
    pub fn membership(&self) -> Membership {
        self.known.borrow().membership.clone()
    }

    /// The state of a Byzantine-tolerant group 1, as more than f members report it.
    async fn view_of_members(&self) -> Result<View, Pending> {
        let addresses = self.known.borrow().addresses.clone();
        let Control { lost, access, .. } = self.control;
        let verified = VerifiedMembership::ask(&addresses, self.config, lost.as_deref(), access).await;
        let VerifiedMembership { membership, certificates, answering, is_settled } =
            verified.map_err(|failure| Pending::Waiting(failure.message))?;
        let mut known = self.known.borrow_mut();
        let is_stale = membership.epoch < known.membership.epoch;
        if is_settled && !is_stale {
            known.membership = membership.clone();
            if self.follows_members {
                known.addresses = self.control.askable(admins(&membership));
            }
        }
        Ok(View {
            membership,
            certificates,
            is_changing: !is_settled || is_stale,
            up: answering,
            ..View::default()
        })
    }

    /// The state of a group 1 with learners, as its leader reports it.
    async fn view_of_leader(&self, joiner: Option<MemberId>) -> Result<View, Pending> {
        let leaderless = "no node of group 1 takes the request; start a majority of the voters";
        let (address, membership, answer) =
            self.find_leader().await.ok_or(Pending::Waiting(leaderless.into()))?;
        // The operator must not sign a change that is based on a membership forged by a faulty leader.
        if self.needs_signature && !self.rules.is_approved(&membership) {
            let message = format!(
                "the leader at {address} reports members of epoch {} that the operator has not signed, so a node of group 1 is faulty",
                membership.epoch
            );
            return Err(Pending::Failed(Failure::new(Kind::CheckFailed, message)));
        }
        let mut known = self.known.borrow_mut();
        (known.leader, known.membership) = (Some(address), membership.clone());
        let learner = joiner.filter(|id| membership.learners.contains(id.position()));
        let follower = |id: MemberId| {
            Some((id, answer["followers"].as_array()?.iter().find(|it| it["node"] == id.position().0)?))
        };
        let describe = |(id, follower): (MemberId, &Value)| {
            let matched = follower["matched"].as_u64().unwrap_or_default();
            match follower["state"].as_str() {
                _ if follower["up"] != true => {
                    (matched, format!("node {id} is not connected; {}", self.how_to_start))
                }
                // A snapshot transfer reports no position, so it counts as progress as long as the node is
                // connected.
                Some("snapshot") => {
                    (env::unix_time().as_millis() as u64, format!("node {id} is receiving a snapshot"))
                }
                _ => (matched, format!("node {id} has {matched} of {} log entries", answer["commit"])),
            }
        };
        let (progress, note) = learner.and_then(follower).map(describe).unzip();
        Ok(View { membership, is_changing: answer["changing"] == true, progress, note, ..View::default() })
    }

    /// Asks the previous leader, then the nodes that have answered before, then the other members.
    async fn find_leader(&self) -> Option<(String, Membership, Value)> {
        let Known { addresses, leader, membership: mut newest } = self.known.borrow().clone();
        let epoch = newest.epoch;
        for asked in [Some(Vec::from_iter(leader)), Some(addresses.clone()), None] {
            let others = || self.control.askable(admins(&newest).filter(|it| !addresses.contains(it)));
            let asked = asked.unwrap_or_else(others);
            let mut leaders = Vec::new();
            for (address, answer) in
                ask_all(&asked, "/members/progress", self.config, &self.control.access).await
            {
                let Some(membership) = membership_in(&answer, self.config) else { continue };
                if newest.epoch < membership.epoch
                    && (!self.needs_signature || self.rules.is_approved(&membership))
                {
                    newest = membership.clone();
                }
                if epoch <= membership.epoch
                    && (answer["leader"] == answer["node"] || answer["takes_changes"] == true)
                {
                    leaders.push((address, membership, answer));
                }
            }
            if !leaders.is_empty() {
                return leaders.into_iter().max_by_key(|(.., answer)| answer["commit"].as_u64());
            }
        }
        None
    }

    async fn post(&self, address: &str, path: &str, body: &[u8]) -> Result<Reply, ClientError> {
        Client::new(address, HTTP_TIMEOUT, &self.control.access).post_body(path, body).await
    }

    async fn submit_to_leader(&self, request: &[u8], is_dry_run: bool) -> Result<(), Pending> {
        // Forget the leader unless it accepts the request, because it may be cut off. The next `view` then
        // searches again.
        let leader = self.known.borrow_mut().leader.take().unwrap_or_default();
        let path = if is_dry_run { "/members?dry_run" } else { "/members" };
        self.post(&leader, path, request).await.map_err(|error| match error {
            ClientError::Refused { status: 503, body, .. } => Pending::Waiting(reason(body)),
            ClientError::Refused { status: 409, body, .. } => {
                Pending::Refused(Failure::new(Kind::Unhealthy, reason(body)))
            }
            ClientError::Refused { .. } | ClientError::Foreign { .. } => Pending::Failed(error.into()),
            // The next attempt sees whether the step was taken.
            _ => Pending::Waiting(error.to_string()),
        })?;
        self.known.borrow_mut().leader = Some(leader);
        Ok(())
    }

    /// Submits a signed request to all members. It succeeds if f + 1 accept, because one correct member is
    /// enough to get the request ordered.
    async fn submit_to_members(&self, request: &[u8]) -> Result<(), Pending> {
        let Known { addresses, membership, .. } = self.known.borrow().clone();
        let replies =
            env::join_all(addresses.iter().map(|address| self.post(address, "/members", request))).await;
        let errors: Vec<ClientError> = replies.into_iter().filter_map(Result::err).collect();
        let (taken, needed) = (addresses.len() - errors.len(), usize::from(membership.faulty) + 1);
        if needed <= taken {
            return Ok(());
        }
        let reasons: String = errors.iter().map(|error| format!("\n{error}")).collect();
        let asked = addresses.len();
        let why = format!(
            "{taken} of {asked} nodes accepted the reconfiguration request, but {needed} (f + 1) are needed:{reasons}"
        );
        let refusals = errors.iter().filter(|error| matches!(error, ClientError::Refused { .. })).count();
        Err(match taken {
            _ if refusals < needed => Pending::Waiting(why),
            0 => Pending::Refused(Failure::new(Kind::ServerError, why)),
            _ => Pending::Refused(Failure::new(Kind::Unknown, why)),
        })
    }
}

impl Group for Remote<'_> {
    async fn view(&self, joiner: Option<MemberId>) -> Result<View, Pending> {
        match self.rules.protocol.has_learners() {
            true => self.view_of_leader(joiner).await,
            false => self.view_of_members().await,
        }
    }

    async fn submit(&self, request: &[u8], is_dry_run: bool) -> Result<(), Pending> {
        match self.rules.protocol.has_learners() {
            true => self.submit_to_leader(request, is_dry_run).await,
            false => self.submit_to_members(request).await,
        }
    }
}

/// The message in a node's refusal.
fn reason(body: String) -> String {
    let answer: Value = serde_json::from_str(&body).unwrap_or_default();
    answer["error"].as_str().map_or(body, str::to_owned)
}
