//! [`State`] is the state of healing, the cluster's automatic response to faults. It is stored as JSON in a
//! replicated register, so any node can take over from it. Nodes are identified by their ids.

use super::bandit::Bandit;
use quorate_catalog::operation::Joiner;
use quorate_core::base::{SortedMap, SortedSet};
use quorate_core::crypto::{PublicKey, VerifyingKey};
use quorate_core::wire::members::{ADDRESS_BYTES_MAX, Member, MemberId};
use quorate_replica::groups::Directory;
use quorate_replica::status::healing::{Action, Step};
use quorate_runtime::config::HealingMode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The replicated state of healing.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// The cluster that wrote this state. A cluster that was restored from a backup must not inherit the
    /// spares and incidents of the original.
    pub cluster: String,
    /// The mode that the operator has set. It overrides `healing.mode`.
    pub mode: Option<String>,
    pub spares: Vec<Spare>,
    pub incidents: SortedMap<u32, Incident>,
    /// The one action in progress.
    pub running: Option<Running>,
    /// When the last action ended; 0 for never.
    pub ended_ms: u64,
    pub bandit: Bandit,
    /// The voters at the last rebalancing; empty for the initial members.
    pub balanced: BTreeSet<u32>,
    /// The members that the operator has drained. They may be away for maintenance.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub drained: BTreeSet<u32>,
    /// The members that may have held the only copy of a write when they last answered.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub sole_holders: BTreeSet<u32>,
    /// The members whose clients have asked for queued writes. During a network split, such a client may use
    /// any node.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub queuing: BTreeSet<u32>,
    /// The warnings that have raised an alert and still hold. Invariant: one for each value of `spare` at most.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
    /// The last change of members or groups, if it has failed and may be half done.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interrupted: Option<Action>,
    /// A spare joins when a node holds more logical bytes than this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grow_above: Option<u64>,
}

/// A lack of redundancy that the next failure would expose: an unusable spare, or a class that tolerates
/// fewer failures than it should.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Warning {
    /// The spare that is unusable; `None` for the tolerance of the classes.
    pub spare: Option<u32>,
    pub text: String,
}

impl Warning {
    /// The name of the alert for this warning.
    pub fn name(&self) -> &'static str {
        if self.spare.is_some() { "unusable_spare" } else { "reduced_tolerance" }
    }
}

impl State {
    /// Decodes the register. Returns the initial state if the value is empty, unreadable or from another
    /// cluster.
    pub fn decode(value: &[u8], cluster: &str) -> State {
        let own = serde_json::from_slice(value).ok().filter(|state: &State| state.cluster == cluster);
        own.unwrap_or_else(|| State { cluster: cluster.into(), ..State::default() })
    }
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain data")
    }
    pub fn mode_in(&self, directory: &Directory) -> HealingMode {
        // Any node can write this state, so with zero trust the mode is in the catalog.
        let name = match directory.latest().catalog.policy() {
            Some(policy) => {
                policy.healing.and_then(|mode| HealingMode::NAMES.get(usize::from(mode)).copied())
            }
            None => self.mode.as_deref(),
        };
        name.and_then(HealingMode::named).unwrap_or(directory.config().healing.mode)
    }
    /// The phase of the action in progress, or else the most advanced one of any incident.
    pub fn phase(&self) -> Phase {
        let of_incidents = self.incidents.values().map(|incident| incident.phase).max();
        self.running.as_ref().map(|running| running.phase).or(of_incidents).unwrap_or(Phase::Monitor)
    }
    /// The nodes with a restriction.
    pub fn isolated(&self) -> impl Iterator<Item = u32> {
        self.incidents.iter().filter(|(_, incident)| !incident.restrictions.is_empty()).map(|(id, _)| *id)
    }
}

/// The states of the machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Nothing is wrong, or the fault is contained.
    Monitor,
    /// A fault is known, and no step is due yet.
    Diagnose,
    /// A restriction has been decided, but the node has not applied it yet.
    Isolate,
    /// State or members are being restored.
    Recover,
    /// The step was taken, and its effect is awaited.
    Confirm,
    /// The operator has been alerted.
    Escalate,
}

/// How strong the evidence against a node is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// Only measurements point to a fault. They justify only reversible steps.
    Suspected,
    Unreachable,
    /// There is proof that the node is Byzantine.
    Convicted,
}

/// One node's fault, from its discovery to its end.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Incident {
    pub fault: Fault,
    pub cause: String,
    pub phase: Phase,
    pub since_ms: u64,
    /// The description of the fault, or the reason why the operator was alerted.
    pub text: String,
    /// The steps in force. Invariant: empty unless the fault is `Suspected`.
    pub restrictions: SortedSet<Step>,
    /// The steps that have been tried in this incident.
    pub tried: SortedSet<Step>,
    /// When the fault was first seen to be gone.
    pub clear_ms: Option<u64>,
    /// The spare of the last attempt to replace the node, and when that failed.
    pub failed: Option<(u32, u64)>,
}

/// An action in progress.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Running {
    pub action: Action,
    /// `Isolate`, `Recover` or `Confirm`.
    pub phase: Phase,
    /// When the action entered `phase`.
    pub since_ms: u64,
}

/// A node that waits to replace a member. It is the body of `POST /healing/spares`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Spare {
    pub id: u32,
    key: String,
    signing_key: String,
    pub peer: String,
    pub client: String,
    pub admin: String,
}

impl Spare {
    pub fn new(id: MemberId, member: &Member) -> Spare {
        let Member { key, signing_key, peer, client, admin, .. } = member.clone();
        Spare {
            id: id.get(),
            key: key.to_string(),
            signing_key: signing_key.to_string(),
            peer,
            client,
            admin,
        }
    }

    pub(crate) fn joiner(&self, region: Option<String>) -> Option<Joiner> {
        self.member().map(|(id, member)| Joiner { id, member, region })
    }

    /// Converts the spare to a member. Returns `None` if its id, keys or addresses are not valid for a
    /// membership.
    pub fn member(&self) -> Option<(MemberId, Member)> {
        let Spare { id, key, signing_key, peer, client, admin } = self.clone();
        let fits =
            [&peer, &client, &admin].iter().all(|address| (1..=ADDRESS_BYTES_MAX).contains(&address.len()));
        let id = MemberId::new(id).filter(|_| fits)?;
        let (key, signing_key) = (PublicKey::parse(&key).ok()?, VerifyingKey::parse(&signing_key).ok()?);
        Some((id, Member { id: id.position(), key, signing_key, peer, client, admin }))
    }
}
