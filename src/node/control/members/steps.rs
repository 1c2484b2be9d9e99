//! [`Driver`]: submits the steps of `members::plan` to group 1's leader, one after another, and shows the progress.
//! If the protocol has no leader, the voter that has committed most stands in for it.

use super::nodes::{self, Nodes, ask, ask_all, membership_in};
use super::{Failure, Kind, Progress};
use crate::identity::members::approval;
use crate::identity::members::plan::{Action, Step};
use crate::status::Client;
use quorate_core::base::NodeId;
use quorate_core::crypto::SigningKey;
use quorate_core::wire::members::{Amendment, Membership, Signed};
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::{ClientError, PATIENCE};
use quorate_runtime::http::token::Token;
use serde_json::Value;
use std::time::{Duration, Instant};

pub(super) const PAUSE: Duration = Duration::from_millis(50);
/// A new leader has not heard from every member yet, so a refusal counts only when it has lasted this long.
const REFUSAL_AFTER: Duration = Duration::from_secs(1);
/// The least time between two lines about one wait.
const REPORT_PERIOD: Duration = Duration::from_secs(2);

/// One change of members.
pub(super) trait Plan {
    /// The next step from the committed membership.
    fn step(&self, now: &Membership) -> Result<Step, String>;
    /// Runs once before a step is submitted, when the leader would accept it. Returns the line that announces the step.
    fn prepare(&self, driver: &Driver, action: Action, now: &Membership) -> Result<String, Failure>;
    /// Runs whenever the committed membership is a new one.
    fn observe(&self, _now: &Membership) -> Result<(), Failure> {
        Ok(())
    }
    /// The node that has to catch up, and how to start it.
    fn newcomer(&self) -> Option<(NodeId, String)> {
        None
    }
}

/// A cluster whose members are to change by joint consensus.
pub struct Driver<'a> {
    /// The configuration of any node.
    pub config: &'a Resolved,
    /// Its nodes before the change.
    pub nodes: Nodes,
    /// The admin token.
    pub token: Token,
    /// The operator's key, where changes need signatures.
    pub key: Option<SigningKey>,
    /// How long the command waits without progress.
    pub wait: Duration,
    /// Receives the progress.
    pub progress: Progress,
}

/// The leader's answer to `GET /members/progress`.
struct Leader {
    address: String,
    membership: Membership,
    answer: Value,
}

/// Why an attempt has not completed the change.
enum Pending {
    /// A step is under way.
    Submitted,
    Waiting(String),
    Refused(String),
}

/// What the driver remembers between attempts.
#[derive(Default)]
struct Run {
    leader: Option<Leader>,
    /// The epoch for which `Plan::prepare` has run.
    prepared: Option<u64>,
    /// The epoch, and the newcomer's position in the log.
    progress: Option<(u64, u64)>,
}

impl Driver<'_> {
    /// Takes steps until the plan is done, and returns the membership then.
    pub(super) fn reach(&self, plan: &dyn Plan) -> Result<Membership, Failure> {
        let (mut run, mut progressed, mut reported) = (Run::default(), Instant::now(), Instant::now());
        let mut refused: Option<Instant> = None;
        loop {
            let before = (run.progress, run.prepared);
            let pending = match self.attempt(plan, &mut run)? {
                Ok(membership) => return Ok(membership),
                Err(pending) => pending,
            };
            let is_restoring =
                Driver::newcomer(plan, &run).is_some_and(|f| f["state"] == "snapshot" && f["up"] == true);
            if before != (run.progress, run.prepared) || is_restoring {
                progressed = Instant::now();
            }
            if before.1 != run.prepared {
                reported = Instant::now();
            }
            let since = refused.take().unwrap_or_else(Instant::now);
            let why = match pending {
                Pending::Submitted => "the step is not committed".into(),
                Pending::Refused(why) if REFUSAL_AFTER <= since.elapsed() => {
                    return Err(Failure::new(Kind::Unhealthy, why));
                }
                Pending::Refused(why) => {
                    refused = Some(since);
                    why
                }
                Pending::Waiting(why) => Driver::catching_up(plan, &run).unwrap_or(why),
            };
            if self.wait < progressed.elapsed() && refused.is_none() {
                let message = format!(
                    "no progress for {} s: {why}; the steps so far are kept, so repeat the command to continue",
                    self.wait.as_secs()
                );
                return Err(Failure::new(Kind::Unknown, message));
            }
            if REPORT_PERIOD <= reported.elapsed() {
                reported = Instant::now();
                self.report(&format!("waiting: {why}"));
            }
            std::thread::sleep(PAUSE);
        }
    }

    fn attempt(&self, plan: &dyn Plan, run: &mut Run) -> Result<Result<Membership, Pending>, Failure> {
        run.leader = self.find_leader(run.leader.take());
        let Some(Leader { address, membership: now, answer }) = &run.leader else {
            return Ok(Err(Pending::Waiting(
                "no node of group 1 takes the request; start a majority of the voters".into(),
            )));
        };
        self.check_signed(now, address)?;
        if run.progress.is_none_or(|(epoch, _)| epoch != now.epoch) {
            plan.observe(now)?;
        }
        let matched = Driver::newcomer(plan, run).and_then(|follower| follower["matched"].as_u64());
        run.progress = Some((now.epoch, matched.unwrap_or_default()));
        let (action, mut next) = match plan.step(now).map_err(|why| Failure::new(Kind::Usage, why))? {
            _ if answer["changing"] == true => return Ok(Err(Pending::Submitted)),
            Step::Wait => return Ok(Err(Pending::Submitted)),
            Step::Done => return Ok(Ok(now.clone())),
            Step::Submit(action, next) => (action, *next),
        };
        // A cluster of release 0.1.0 may have got its operator key after an earlier change.
        next.operator = self.config.cluster.operator.unwrap_or(next.operator);
        self.key.iter().for_each(|key| approval::sign(&mut next, self.config.cluster.id, key));
        let request = Signed::unsigned(&Amendment::immediate(self.config.cluster.id, next), 1).bytes();
        if run.prepared != Some(now.epoch) {
            // Removing a learner is always safe, but the node refuses it until the learner's groups have moved.
            if action != Action::Retire
                && let Err(pending) = self.post(address, "/members?dry_run", &request)?
            {
                return Ok(Err(pending));
            }
            self.report(&plan.prepare(self, action, now)?);
            run.prepared = Some(now.epoch);
        }
        Ok(Err(self.post(address, "/members", &request)?.err().unwrap_or(Pending::Submitted)))
    }

    /// The operator must not sign what follows from a membership that a faulty leader made up.
    fn check_signed(&self, now: &Membership, address: &str) -> Result<(), Failure> {
        if !self.nodes.needs_signature || nodes::is_signed(now, self.config) {
            return Ok(());
        }
        let message = format!(
            "the leader at {address} reports members of epoch {} that the operator has not signed, so a node of group 1 is faulty",
            now.epoch
        );
        Err(Failure::new(Kind::CheckFailed, message))
    }

    /// Asks the previous leader, then the node that it names, then everybody.
    fn find_leader(&self, previous: Option<Leader>) -> Option<Leader> {
        const PATH: &str = "/members/progress";
        let as_leader = |(address, answer): (String, Value)| {
            let takes_changes = answer["leader"] == answer["node"] || answer["takes_changes"] == true;
            let membership = membership_in(&answer, self.config).filter(|_| takes_changes)?;
            (self.nodes.membership.epoch <= membership.epoch).then_some(Leader {
                address,
                membership,
                answer,
            })
        };
        let mut addresses: Vec<String> =
            self.nodes.answers.iter().map(|(address, _)| address.clone()).collect();
        if let Some(Leader { address, membership, .. }) = previous {
            let answer = ask(&address, PATH, self.config);
            if let Some(leader) = answer.and_then(|answer| as_leader((address, answer))) {
                return Some(leader);
            }
            addresses.extend(nodes::admins(&membership).filter(|address| !self.nodes.is_lost(address)));
        }
        let mut answers = ask_all(&addresses, PATH, self.config);
        // The leader may have started or joined since the search.
        let named = |(_, answer): &(String, Value)| {
            let (membership, leader) = (membership_in(answer, self.config)?, answer["leader"].as_u64()?);
            membership
                .members
                .into_iter()
                .find(|member| u64::from(member.id.0) == leader)
                .map(|member| member.admin)
        };
        let others: Vec<String> =
            answers.iter().filter_map(named).filter(|admin| !addresses.contains(admin)).take(1).collect();
        answers.extend(ask_all(&others, PATH, self.config));
        answers.into_iter().filter_map(as_leader).max_by_key(|leader| leader.answer["commit"].as_u64())
    }

    fn post(&self, address: &str, path: &str, body: &[u8]) -> Result<Result<(), Pending>, Failure> {
        match self.client(address).post_body(path, body) {
            Ok(_) => Ok(Ok(())),
            Err(ClientError::Refused { status: 503, body, .. }) => Ok(Err(Pending::Waiting(reason(body)))),
            Err(ClientError::Refused { status: 409, body, .. }) => Ok(Err(Pending::Refused(reason(body)))),
            Err(error @ (ClientError::Refused { .. } | ClientError::Foreign { .. })) => Err(error.into()),
            // The next attempt sees whether the step was taken.
            Err(error) => Ok(Err(Pending::Waiting(error.to_string()))),
        }
    }

    /// The leader's view of the node that has to catch up.
    fn newcomer<'r>(plan: &dyn Plan, run: &'r Run) -> Option<&'r Value> {
        let (node, _) = plan.newcomer()?;
        run.leader.as_ref()?.answer["followers"]
            .as_array()?
            .iter()
            .find(|follower| follower["node"] == node.0)
    }

    fn catching_up(plan: &dyn Plan, run: &Run) -> Option<String> {
        let (leader, (node, hint), follower) =
            (run.leader.as_ref()?, plan.newcomer()?, Driver::newcomer(plan, run)?);
        let (id, commit) = (leader.membership.id_at(node), &leader.answer["commit"]);
        leader.membership.learners.contains(node).then(|| match follower["state"].as_str() {
            _ if follower["up"] != true => format!("node {id} is not connected; {hint}"),
            Some("snapshot") => format!("node {id} is receiving a snapshot"),
            _ => format!("node {id} has {} of {commit} log entries", follower["matched"]),
        })
    }

    pub(super) fn client(&self, address: &str) -> Client {
        Client::new(address, PATIENCE, Some(self.token.clone()))
    }

    pub(super) fn report(&self, line: &str) {
        (self.progress)(line);
    }
}

/// The message in a node's refusal.
fn reason(body: String) -> String {
    let answer: Value = serde_json::from_str(&body).unwrap_or_default();
    answer["error"].as_str().map_or(body, str::to_owned)
}
