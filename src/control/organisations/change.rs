//! [`Change`]: what a proposal asks for. Its fields are a file format, and organisations sign them.

use super::profile::{Keys, Profile, as_text};
use crate::members::nodes::admins;
use crate::members::{ClassChange, Failure, Request, Trust};
use quorate_catalog::change::{self, check_prefix};
use quorate_catalog::organisations::needs_dealer;
use quorate_catalog::{Catalog, Definition};
use quorate_consensus::ProtocolKind;
use quorate_core::base::{NodeId, NodeSet};
use quorate_core::crypto::PublicKey;
use quorate_core::limits::{NODES_MAX, is_client};
use quorate_core::machine::quota::Eviction;
use quorate_core::wire::members::{MemberId, MemberRole, Membership};
use quorate_runtime::config::HealingMode;
use quorate_runtime::config::units::show_size;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Change {
    /// A profile with a known name replaces that organisation's keys, nodes and native clients.
    Organisations {
        threshold: Option<u8>,
        f: Option<u8>,
        expel: Vec<String>,
        admit: Vec<Profile>,
    },
    /// The only change that the node's own organisation approves alone.
    RotateKeys {
        node: u32,
        #[serde(with = "as_text")]
        old: PublicKey,
        new: Keys,
    },
    CreateClass {
        name: String,
        protocol: String,
        prefix: String,
        nodes: Option<Vec<u8>>,
        partitions: u32,
        replicas: Option<u8>,
        maxmemory: Option<u64>,
    },
    DropClass {
        name: String,
        accept_data_loss: bool,
    },
    SetProtocol {
        name: String,
        protocol: String,
    },
    SetQuota {
        name: String,
        maxmemory: u64,
        policy: Option<String>,
    },
    /// 0 replicas stand for all nodes.
    Resize {
        name: String,
        partitions: Option<u32>,
        replicas: Option<u8>,
        copiers: Vec<u32>,
    },
    /// With both nodes, one replaces the other.
    ClassMembers {
        name: String,
        remove: Option<u32>,
        add: Option<u32>,
        f: Option<u8>,
        accept_data_loss: bool,
    },
    Rebalance {},
    ClientRules {
        client: u8,
        rules: Vec<String>,
    },
    /// The arguments of `ACL`, with hashes in place of passwords.
    Users {
        reset: bool,
        words: Vec<String>,
    },
    Healing {
        mode: String,
    },
    /// The plan of the continuous backup as JSON, or none to stop it.
    Backup {
        plan: Option<String>,
    },
    Resume {},
    Cancel {},
}

/// How a change is carried out.
pub(super) enum Work {
    Members(Request),
    Classes(change::Request),
    /// `execute` knows the steps.
    Own,
}

pub(super) fn node_id(number: u32) -> Result<MemberId, Failure> {
    MemberId::new(number).ok_or_else(|| Failure::usage("node ids begin with 1"))
}

fn protocol(class: &str, name: &str) -> Result<ProtocolKind, Failure> {
    match ProtocolKind::named(name) {
        Some(kind) if kind.capabilities().dealt_keys => {
            Err(Failure::usage(needs_dealer(class, kind.title())))
        }
        Some(kind) => Ok(kind),
        None => {
            Err(Failure::usage(format!("{name:?} is not a protocol; see `quorate ctl groups create --help`")))
        }
    }
}

fn bytes(words: &[String]) -> Vec<&[u8]> {
    words.iter().map(String::as_bytes).collect()
}

fn positions(ids: &[u8]) -> Result<NodeSet, Failure> {
    match ids.iter().find(|id| !(1..=NODES_MAX).contains(&usize::from(**id))) {
        Some(id) => Err(Failure::usage(format!("there is no node {id}; positions are 1 to {NODES_MAX}"))),
        None => Ok(ids.iter().copied().map(NodeId).collect()),
    }
}

impl Change {
    /// The admin address of a node that the change takes away. It is not asked, so that it cannot hold anything up.
    pub(super) fn leaver(&self, members: &Membership, catalog: &Catalog) -> Option<String> {
        let Change::Organisations { expel, admit, .. } = self else { return None };
        admins(members).find(|address| {
            let is_dropped = |profile: &Profile| profile.nodes.iter().all(|node| node.admin != *address);
            catalog.organisations().and_then(|all| all.at(address)).is_none_or(|owner| {
                admit
                    .iter()
                    .find(|profile| profile.name == owner.name)
                    .map_or(expel.contains(&owner.name), is_dropped)
            })
        })
    }

    /// Also checks all that does not depend on the cluster's state.
    pub(super) fn work(&self) -> Result<Work, Failure> {
        let unknown = |what: &str, name: &str| Failure::usage(format!("{name:?} is not {what}"));
        Ok(Work::Members(match self.clone() {
            Change::Organisations { admit, .. } => {
                return admit.iter().try_for_each(Profile::check).map(|()| Work::Own).map_err(Failure::usage);
            }
            Change::RotateKeys { node, .. } => Request::RotateKeys(node_id(node)?),
            Change::Backup { .. } => return Ok(Work::Own),
            Change::CreateClass { name, protocol: kind, prefix, nodes, partitions, maxmemory, .. } => {
                check_prefix(&prefix)?;
                let (nodes, plain) = (
                    nodes.as_deref().map(positions).transpose()?,
                    Definition::new(&name, protocol(&name, &kind)?, prefix),
                );
                return Ok(Work::Classes(change::Request::Create(Definition {
                    nodes,
                    partitions,
                    memory_max: maxmemory,
                    ..plain
                })));
            }
            Change::DropClass { name, .. } => return Ok(Work::Classes(change::Request::Drop(name))),
            Change::SetProtocol { name, protocol: kind } => {
                Request::Switch(name.clone(), protocol(&name, &kind)?)
            }
            Change::SetQuota { name, maxmemory, policy } => {
                let named = |name: String| {
                    Eviction::ALL
                        .iter()
                        .find(|it| it.1 == name)
                        .map(|it| it.0)
                        .ok_or_else(|| unknown("an eviction policy", &name))
                };
                Request::Quota(name, maxmemory, policy.map(named).transpose()?)
            }
            Change::Resize { name, partitions, replicas, copiers } => Request::Resize {
                name,
                partitions,
                replicas,
                trusted: copiers.into_iter().map(node_id).collect::<Result<_, _>>()?,
            },
            Change::ClassMembers { name, remove, add, .. } => Request::Class(
                name,
                match (remove.map(node_id).transpose()?, add.map(node_id).transpose()?) {
                    (Some(old), Some(new)) => ClassChange::Replace(old, new),
                    (Some(old), None) => ClassChange::Remove(old),
                    (None, Some(new)) => ClassChange::Add(new, MemberRole::Voter),
                    (None, None) => {
                        return Err(Failure::usage("the proposal names no node to add or remove"));
                    }
                },
            ),
            Change::Rebalance {} => Request::Rebalance,
            Change::ClientRules { client, .. } if !is_client(NodeId(client)) || 127 < client => {
                return Err(unknown("the id of a native client", &client.to_string()));
            }
            Change::ClientRules { client, rules } => {
                Request::Trust(Trust::rules(NodeId(client), &bytes(&rules))?)
            }
            Change::Users { reset, words } => Request::Trust(Trust::users(&bytes(&words), None, reset)?),
            Change::Healing { mode } => Request::Trust(Trust::Healing(
                HealingMode::named(&mode).ok_or_else(|| unknown("a healing mode", &mode))?,
            )),
            Change::Resume {} => Request::Resume,
            Change::Cancel {} => Request::Cancel,
        }))
    }

    /// The change in plain words, one sentence for each line. Every field appears, and text is quoted so that it cannot
    /// pose as another sentence.
    pub fn describe(&self) -> Vec<String> {
        let some = |value: Option<String>| value.into_iter();
        let tolerate = |f: &Option<u8>| some(f.map(|f| format!("Tolerate {f} Byzantine nodes.")));
        let lose =
            |accepts: &bool| some(accepts.then(|| "Do so even if acknowledged writes are lost.".into()));
        let quota = |bytes: u64| {
            if bytes == 0 { "no limit".into() } else { format!("{} ({bytes} bytes)", show_size(bytes)) }
        };
        let copies = |count: &Option<u8>| {
            some(count.map(|count| match count {
                0 => "Keep each partition on all nodes.".into(),
                _ => format!("Keep each partition on {count} nodes."),
            }))
        };
        let crash = |name: &str| {
            let is_weak = ProtocolKind::named(name).is_some_and(|kind| !kind.capabilities().is_byzantine());
            some(is_weak.then(|| "That protocol tolerates only crashes: any one organisation can then change the class's keys.".into()))
        };
        let one = |sentence: String| std::iter::once(sentence);
        match self {
            Change::Organisations { threshold, f, expel, admit } => (expel.iter())
                .map(|name| format!("Expel the organisation {name:?} with its nodes and native clients, and give up writes that only they hold."))
                .chain(admit.iter().map(|it| format!("Admit {}, in place of any organisation of that name.", it.describe())))
                .chain(threshold.map(|count| format!("Require {count} organisations to approve each later change.")))
                .chain(tolerate(f))
                .collect(),
            Change::RotateKeys { node, old, new } => {
                vec![format!("Replace the keys of node {node} ({old}) with {} and {}.", new.link, new.signing)]
            }
            Change::CreateClass { name, protocol, prefix, nodes, partitions, replicas, maxmemory } => {
                one(format!("Create the class {name:?} for the keys that begin with {prefix:?}, under {protocol:?}; partitions: {partitions}."))
                    .chain(crash(protocol))
                    .chain(nodes.as_ref().map(|nodes| format!("Keep it on the nodes {nodes:?}.")))
                    .chain(copies(replicas))
                    .chain(maxmemory.map(|bytes| format!("Set its memory quota to {}.", quota(bytes))))
                    .collect()
            }
            Change::DropClass { name, accept_data_loss } => {
                one(format!("Drop the class {name:?}, and delete all its keys.")).chain(lose(accept_data_loss)).collect()
            }
            Change::SetProtocol { name, protocol } => one(format!("Switch the class {name:?} to {protocol:?}.")).chain(crash(protocol)).collect(),
            Change::SetQuota { name, maxmemory, policy } => one(format!("Set the memory quota of the class {name:?} to {}.", quota(*maxmemory)))
                .chain(policy.as_ref().map(|policy| format!("When it is full, follow the eviction policy {policy:?}.")))
                .collect(),
            Change::Resize { name, partitions, replicas, copiers } => one(format!("Resize the class {name:?}."))
                .chain(partitions.map(|count| format!("Give it {count} partitions.")))
.chain((!copiers.is_empty()).then(|| format!("Let only the nodes {copiers:?} copy its keys.")))
                .chain(copies(replicas))
                .collect(),
            Change::ClassMembers { name, remove, add, f, accept_data_loss } => some(remove.map(|id| format!("Remove node {id} from the class {name:?}.")))
                .chain(add.map(|id| format!("Add node {id} to the class {name:?}.")))
                .chain(tolerate(f))
                .chain(lose(accept_data_loss))
                .collect(),
            Change::Rebalance {} => vec!["Spread replicas and leaders evenly over the nodes.".into()],
            Change::ClientRules { client, rules } => vec![format!("Let native client {client} write only what these rules allow: {rules:?}.")],
            Change::Users { reset, words } => some(reset.then(|| "Delete all users and quotas.".into()))
                .chain((!words.is_empty()).then(|| format!("Change users, quotas or settings with ACL {words:?}.")))
                .collect(),
            Change::Healing { mode } => vec![format!("Set the healing mode to {mode:?}.")],
            Change::Backup { plan: Some(plan) } => vec![format!("Have the nodes ship all data continuously, by this plan: {}.", plan.escape_debug().to_string().replace("\\\"", "\""))],
            Change::Backup { plan: None } => vec!["Stop the continuous backup.".into()],
            Change::Resume {} => vec!["Finish the interrupted changes.".into()],
            Change::Cancel {} => vec!["Take back the interrupted change.".into()],
        }
    }
}
