//! [`Gaps`]: what a backup lacks. It is stored in the file as JSON, so fields may be added but never change.

use super::Manifest;
use quorate_core::base::GROUP_ONE;
use serde::{Deserialize, Serialize};

/// The maximum length of a reason. It keeps the list of all possible groups within one frame of the file.
const REASON_BYTES_MAX: usize = 400;

/// What could not be saved. The default is a complete backup.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Gaps {
    /// The groups that are not in the backup.
    pub missing: Vec<Missing>,
    /// The members of eventual classes whose state is not in the backup.
    pub unreached: Vec<Unreached>,
}

/// A group that is not in the backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Missing {
    pub id: u32,
    /// The name of its class.
    pub name: String,
    /// Why it could not be saved.
    pub reason: String,
}

/// A member of an eventual class that may hold writes which the backup lacks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Unreached {
    /// The name of the class.
    pub name: String,
    /// The node's id.
    pub node: u32,
    /// Why its state could not be saved.
    pub reason: String,
}

impl Gaps {
    pub(crate) fn add_missing(&mut self, id: u32, name: &str, reason: &str) {
        self.missing.push(Missing { id, name: name.into(), reason: shortened(reason) });
    }

    /// Keeps one reason for each class and node.
    pub(crate) fn add_unreached(&mut self, name: &str, node: u32, reason: &str) {
        if let Err(at) = self.unreached.binary_search_by_key(&(name, node), |it| (&it.name, it.node)) {
            self.unreached.insert(at, Unreached { name: name.into(), node, reason: shortened(reason) });
        }
    }

    /// One sentence for each class with missing groups, and one for each unreached member.
    pub fn warnings(&self, manifest: &Manifest) -> Vec<String> {
        let missing = manifest.classes.iter().filter_map(|class| {
            let groups: Vec<_> =
                self.missing.iter().filter(|group| class.groups().any(|id| id.0 == group.id)).collect();
            let (name, reason) = (&class.name, &groups.first()?.reason);
            let part = match (manifest.sets_of(class), groups.len()) {
                ([first, _, ..], _) => format!("partition {} of ", class.first_group - first.first_group),
                (_, count) if count == class.partitions as usize => String::new(),
                (_, count) => format!("{count} of the {} partitions of ", class.partitions),
            };
            let has_users = groups.iter().any(|group| group.id == GROUP_ONE.0);
            let users = if has_users { ", and with it all users and their access rules" } else { "" };
            Some(format!(
                "the backup lacks {part}the class {name}{users} ({reason}); a restore leaves that empty"
            ))
        });
        let unreached = self.unreached.iter().map(|Unreached { name, node, reason }| {
            format!("the backup lacks any writes to the class {name} that only node {node} held ({reason})")
        });
        missing.chain(unreached).collect()
    }
}

fn shortened(reason: &str) -> String {
    reason.char_indices().take_while(|(at, _)| *at < REASON_BYTES_MAX).map(|(_, letter)| letter).collect()
}
