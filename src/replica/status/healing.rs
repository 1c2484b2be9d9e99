//! [`Local`]: a node's own part in *healing*, the automatic reaction to failed or suspicious nodes. One node, the *controller*, observes the others and may put *restrictions* on them, such as not leading or not serving reads. A restriction is a lease, so it ends by itself if the controller dies or is cut off.

use crate::groups::Directory;
use crate::probe::Probe;
use crate::replica::agent::Question;
use crate::sync::env;
use quorate_catalog::tolerance::Tolerance;
use quorate_core::base::{NodeId, NodeSet, SortedMap, SortedSet, lock};
use quorate_runtime::meter::{Metered, Report};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// A restriction ends this long after the controller's last request.
const LEASE: Duration = Duration::from_secs(15);
/// Where the controller may be Byzantine, a node accepts restrictions only for this long after it has last
/// suspected itself.
const REASON_LASTS: Duration = Duration::from_secs(60);
/// After a longer gap between two checks of the links, all outages count as new, because a link may have been
/// up in between.
const GAP_MAX: Duration = Duration::from_secs(5);

/// The controller's request to a node: the body of `POST /healing/observe`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Instruction {
    /// Replaces the node's restrictions.
    pub restrictions: SortedSet<Step>,
    /// Asks the node to fill in `Observation::leads` and `Observation::is_slow`.
    pub wants_probe: bool,
    /// Asks the node to fill in `Observation::reads`.
    pub wants_reads: bool,
}

/// The answer to an `Instruction`. Nodes are identified by their positions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Observation {
    pub id: u32,
    pub is_controller: bool,
    /// For how long each peer has been unreachable from this node.
    pub down_ms: SortedMap<u8, u64>,
    /// The peers against which this node holds proof.
    pub convicted: SortedSet<u8>,
    /// Whether the operator has drained the node.
    pub is_drained: bool,
    pub is_diverged: bool,
    pub restrictions: SortedSet<Step>,
    pub connections: u64,
    pub leads: bool,
    /// Whether a linearizable read has taken too long.
    pub is_slow: bool,
    /// The read commands since the node's start.
    pub reads: Option<u64>,
    /// Whether an event loop is stalled, or the disk has failed.
    pub is_broken: bool,
    pub queued_writes: u64,
    /// Whether a client has asked for queued writes since the node's start.
    pub is_queue_requested: bool,
    /// The logical bytes of its replicas.
    pub memory: u64,
    /// The operator's current approvals to replace a node with a spare, each as (spare, node, fingerprint).
    /// `None` if the node does not report them.
    pub approvals: Option<SortedSet<(u32, u32, String)>>,
}

/// Shared by the admin thread and the healing thread.
#[derive(Default)]
pub struct Local(Mutex<Inner>);

#[derive(Default)]
pub struct Inner {
    pub is_drained: bool,
    pub restrictions: SortedSet<Step>,
    /// When the lease of the restrictions was last renewed. `None` without restrictions.
    renewed: Option<Instant>,
    /// When this node last suspected itself.
    pub suspected: Option<Instant>,
    /// Since when each peer has been unreachable, by position and id.
    down: SortedMap<(NodeId, u32), Instant>,
    /// When the links were last checked.
    looked: Option<Instant>,
    /// The id of the node that this one considers the controller.
    pub controller: Option<u32>,
    /// Whether this node or another has news for the controller.
    pub has_news: bool,
    /// Whether this node has news that it must tell all members, because any of them may be the controller.
    pub must_notify: bool,
    /// How many actions of each kind this node has begun.
    pub actions: SortedMap<&'static str, u64>,
    /// At the controller, the number of incidents that wait for a person.
    pub escalated: usize,
    pub unusable_spares: usize,
    /// The failure tolerance of each class, counting only the nodes that this one reaches.
    pub tolerances: Vec<Tolerance>,
}

impl Inner {
    fn may_lead(&self) -> bool {
        !self.is_drained
            && !self.restrictions.contains(&Step::MoveLeadership)
            && !self.restrictions.contains(&Step::Repair)
    }

    pub fn down_for(&self) -> impl Iterator<Item = (NodeId, Duration)> {
        self.looked
            .into_iter()
            .flat_map(|looked| self.down.iter().map(move |((node, _), since)| (*node, looked - *since)))
    }

    pub fn down(&self) -> NodeSet {
        self.down.keys().map(|(node, _)| *node).collect()
    }

    /// Notes which peers are unreachable now.
    pub fn look(&mut self, now: Instant, down: impl Iterator<Item = (NodeId, u32)>) {
        let mut before = std::mem::take(&mut self.down);
        if self.looked.replace(now).is_some_and(|looked| looked + GAP_MAX < now) {
            before.clear();
        }
        self.down = down.map(|peer| (peer, before.get(&peer).copied().unwrap_or(now))).collect();
    }
}

impl Local {
    pub fn lock(&self) -> MutexGuard<'_, Inner> {
        lock(&self.0)
    }

    /// Whether the node is neither drained nor restricted.
    pub fn may_lead(&self) -> bool {
        self.lock().may_lead()
    }

    /// Notes the operator's `drain`. Healing and the operator never undo each other.
    pub fn set_drained(&self, is_drained: bool) {
        self.lock().is_drained = is_drained;
    }

    /// Replaces the restrictions, and renews their lease.
    pub fn restrict(&self, mut steps: SortedSet<Step>, probe: &dyn Probe, directory: &Directory) {
        let (mut inner, groups, config) = (self.lock(), directory.latest(), directory.config());
        let has_reason = inner.suspected.is_some_and(|at| env::since(at) < REASON_LASTS);
        if !has_reason && groups.catalog.has_byzantine_group() {
            steps.clear();
        }
        directory
            .routes()
            .latest()
            .front_ends
            .restrict(steps.contains(&Step::StopReads), steps.contains(&Step::RateLimit));
        let could_lead = inner.may_lead();
        (inner.renewed, inner.restrictions) = ((!steps.is_empty()).then(env::now), steps);
        let is_eligible = inner.may_lead();
        // Repeat the request to give up leadership while this node still leads. A Byzantine-tolerant group
        // sometimes declines a transfer, and its leadership can rotate back to this node.
        let still_leads =
            inner.renewed.is_some() && groups.first().status.leader.get() == u64::from(config.node.id.0);
        if could_lead != is_eligible || (!is_eligible && still_leads) {
            for shard in 0..config.cluster.shards {
                probe.question(shard, Question::Eligible { is_eligible, answer: Box::new(|| {}) });
            }
        }
    }

    pub fn end_expired_lease(&self, probe: &dyn Probe, directory: &Directory) {
        let has_expired = self.lock().renewed.is_some_and(|at| LEASE <= env::since(at));
        if has_expired {
            self.restrict(SortedSet::new(), probe, directory);
        }
    }
}

impl Metered for Local {
    fn report(&self, to: &mut dyn Report) {
        let inner = self.lock();
        for action in Action::NAMES {
            let (help, count) = ("Healing actions that this node has begun.", inner.actions.get(action));
            to.counter(
                "quorate_healing_actions_total",
                help,
                &[("action", action)],
                count.copied().unwrap_or(0),
            );
        }
        let help = "The number of restrictions that healing has put on this node.";
        to.gauge("quorate_healing_restricted", help, &[], inner.restrictions.len() as f64);
        let help = "At the healing controller, the incidents that wait for a person.";
        to.gauge("quorate_healing_escalated", help, &[], inner.escalated as f64);
        let help = "At the healing controller, the spares that could not replace a member.";
        to.gauge("quorate_healing_unusable_spares", help, &[], inner.unusable_spares as f64);
        for Tolerance { class, may_fail, suggested, .. } in &inner.tolerances {
            let labels = [("class", class.as_str())];
            let help =
                "How many more nodes may fail before the class stops taking writes; -1 without a quorum.";
            to.gauge(
                "quorate_class_failures_tolerated",
                help,
                &labels,
                may_fail.map_or(-1.0, |count| count as f64),
            );
            let help = "How many failures the cluster's size suggests that the class tolerates.";
            to.gauge("quorate_class_failures_suggested", help, &labels, *suggested as f64);
        }
    }
}

/// The restrictions that healing can put on a node. They are reversible, and none takes a vote away. They are
/// tried in this order, until the outcomes of earlier attempts suggest another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Keeps all leadership away from a replica while it fetches the ranges in which it differs from a quorum.
    Repair,
    MoveLeadership,
    StopReads,
    RateLimit,
}

impl Step {
    pub const ALL: [Step; 4] = [Step::Repair, Step::MoveLeadership, Step::StopReads, Step::RateLimit];
}

/// What the cluster can do by itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Restricts a node. If `is_scored`, the outcome trains the multi-armed bandit that chooses among the
    /// steps. A precautionary restriction has no outcome.
    Restrict {
        node: u32,
        step: Step,
        is_scored: bool,
    },
    Replace {
        node: u32,
        spare: u32,
    },
    AddReadReplica {
        spare: u32,
    },
    Rebalance {
        onto: BTreeSet<u32>,
    },
    /// Adds a voter, and rebalances.
    Grow {
        spare: u32,
    },
}

impl Action {
    pub const NAMES: [&'static str; 8] = [
        "repair",
        "move_leadership",
        "stop_reads",
        "rate_limit",
        "replace",
        "add_read_replica",
        "rebalance",
        "grow",
    ];

    pub fn name(&self) -> &'static str {
        Action::NAMES[match self {
            Action::Restrict { step, .. } => *step as usize,
            Action::Replace { .. } => 4,
            Action::AddReadReplica { .. } => 5,
            Action::Rebalance { .. } => 6,
            Action::Grow { .. } => 7,
        }]
    }
    /// The node that it concerns.
    pub fn node(&self) -> Option<u32> {
        match self {
            Action::Restrict { node, .. } | Action::Replace { node, .. } => Some(*node),
            Action::AddReadReplica { spare } | Action::Grow { spare } => Some(*spare),
            Action::Rebalance { .. } => None,
        }
    }
    /// Describes the action as an imperative sentence.
    pub fn describe(&self) -> String {
        match self {
            Action::Restrict { node, step, .. } => match step {
                Step::Repair => format!("isolate node {node} while it repairs its state by ranges"),
                Step::MoveLeadership => format!("keep leadership away from node {node}"),
                Step::StopReads => format!("stop serving reads on node {node}"),
                Step::RateLimit => format!("limit the rate of the clients of node {node}"),
            },
            Action::Replace { node, spare } => format!("replace node {node} with the spare {spare}"),
            Action::AddReadReplica { spare } => format!("add the spare {spare} as a read replica"),
            Action::Grow { spare } => format!("add the spare {spare}, and rebalance"),
            Action::Rebalance { onto } => {
                let ids: Vec<String> = onto.iter().map(u32::to_string).collect();
                format!("rebalance groups and leaders onto node {}", ids.join(", "))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_begins_anew_after_a_contact_a_gap_or_a_change_of_holder() {
        let (mut inner, start) = (Inner::default(), Instant::now());
        let mut look = |second, id: Option<u32>| {
            inner.look(start + Duration::from_secs(second), id.map(|id| (NodeId(2), id)).into_iter());
            inner.down_for().next().map(|(_, time)| time.as_secs())
        };
        assert_eq!([look(0, Some(2)), look(3, Some(2)), look(4, None)], [Some(0), Some(3), None]);
        assert_eq!(
            [look(5, Some(2)), look(20, Some(2)), look(21, Some(2)), look(22, Some(65))],
            [0, 0, 1, 0].map(Some)
        );
    }
}
