//! Finishes or undoes the transactions across partitions that the survivors' states have open.
//!
//! One that has begun to run in any group is finished by the code that would do so after a restart. The messages that this takes are
//! kept, and applied again whenever a group is recovered, so that only the groups of open transactions are in memory together.

use super::queued::{apply, keyspace};
use super::survivor::{Recovered, Survivor, combine_keeping};
use crate::control::backup::Manifest;
use crate::error::RunError;
use bytes::Bytes;
use quorate_core::base::{GroupId, NodeId, SortedMap, SortedSet};
use quorate_front::{Settlement, settle_offline};
use quorate_resp::coordination::Id;

/// What became of them.
#[derive(Default)]
pub struct OpenTransactions {
    /// The groups must remember these although their logs say otherwise, because another group has not committed them yet.
    ids: SortedSet<Id>,
    messages: SortedMap<GroupId, Vec<Bytes>>,
    /// A sentence for each kind of outcome.
    pub remarks: Vec<String>,
}

fn send(recovered: &mut Recovered, message: &[u8]) -> quorate_core::machine::Replies {
    let now = recovered.store.stamp();
    apply(recovered, (NodeId(1), now), message)
}

impl OpenTransactions {
    /// Reads the groups of all classes with partitions. It changes no file.
    pub fn settle(survivors: &[Survivor], manifest: &Manifest) -> Result<OpenTransactions, RunError> {
        let mut open = SortedMap::new();
        for (group, _) in manifest.groups().filter(|(_, class)| 1 < class.partitions) {
            if let Some((mut recovered, _)) = combine_keeping(survivors, group, &SortedSet::new())? {
                open.extend(keyspace(&mut recovered).open_transactions());
            }
        }
        let mut all = OpenTransactions { ids: open.keys().copied().collect(), ..OpenTransactions::default() };
        let mut states = SortedMap::new();
        for group in open.values().flatten().collect::<SortedSet<_>>() {
            states.extend(all.recover(survivors, *group)?.map(|(recovered, _)| (*group, recovered)));
        }
        let newest = survivors.iter().map(|it| &it.directory).max_by_key(|it| it.latest().catalog.version);
        let (routes, mut counts) = (newest.expect("there is a survivor").routes(), [0; 2]);
        for (id, groups) in open {
            let mut call = |group: GroupId, message: Bytes| {
                let replies = send(states.get_mut(&group)?, &message);
                all.messages.entry(group).or_default().push(message);
                Some(replies)
            };
            match settle_offline(routes.clone(), id, groups.clone(), &mut call) {
                Settlement::Finished => counts[0] += 1,
                Settlement::Undone => counts[1] += 1,
                Settlement::Partial => all.remarks.push(format!(
                    "A transaction across the groups {} has run only in part, because no survivor has the rest of it.",
                    Vec::from_iter(groups.iter().map(GroupId::to_string)).join(", ")
                )),
            }
        }
        let [finished, undone] = counts;
        if 0 < finished + undone {
            all.remarks.push(format!(
                "Of the open transactions across partitions, {finished} had begun to run and are finished, and {undone} are undone."
            ));
        }
        Ok(all)
    }

    /// Like [`combine`](super::survivor::combine), with the transactions settled.
    pub fn recover(
        &self,
        survivors: &[Survivor],
        group: GroupId,
    ) -> Result<Option<(Recovered, Vec<u32>)>, RunError> {
        let mut found = combine_keeping(survivors, group, &self.ids)?;
        if let Some((recovered, _)) = &mut found {
            self.messages.get(&group).into_iter().flatten().for_each(|message| _ = send(recovered, message));
        }
        Ok(found)
    }
}
