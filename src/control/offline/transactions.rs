//! Finishes or undoes the cross-partition transactions that are open in the recovered states of surviving
//! nodes. Such a transaction first gives each group its *part* and locks the keys there. Its *program*, the
//! client's command, then runs as a series of *steps* in the groups. To *settle* a transaction is to finish
//! or undo it.
//!
//! A transaction that has begun to run in any group is finished by the same code as after a restart. The
//! resulting steps are recorded, and applied again whenever a group is recovered. So only the groups of open
//! transactions are in memory together.
//!
//! The states are not from the same moment. A transaction may have run in one group, while the state of
//! another group is so old that the transaction still waits for its locks there. It is then finished after
//! the transactions that hold those locks.

use super::queued::{apply, keyspace};
use super::survivor::{Recovered, Survivor, combine_keeping};
use crate::backup::Manifest;
use bytes::Bytes;
use quorate_core::base::{GroupId, Latest, NodeId, SortedMap, SortedSet};
use quorate_front::shared::routes::Routes;
use quorate_front::{Settlement, settle_offline};
use quorate_replica::error::RunError;
use quorate_resp::coordination::Id;
use quorate_store::Keyspace;

/// The steps that settle the open transactions, and their outcomes.
#[derive(Default)]
pub struct OpenTransactions {
    /// The groups must keep their records of these transactions even where their logs drop them, because
    /// another group has not committed them yet.
    ids: SortedSet<Id>,
    steps: SortedMap<GroupId, Vec<Step>>,
    /// A sentence for each kind of outcome.
    pub remarks: Vec<String>,
}

enum Step {
    Message(Bytes),
    ForceLocks(Id),
}

type States = SortedMap<GroupId, Recovered>;

/// Returns whether a transaction has run in any group, and whether it waits for locks in any. The transaction
/// with the lowest pair is settled first.
fn run_status(states: &mut States, id: &Id, groups: &[GroupId]) -> (bool, bool) {
    let (mut has_run, mut waits) = (false, false);
    for group in groups {
        let Some(state) = states.get_mut(group).map(keyspace) else { continue };
        has_run |= state.has_run_part(id);
        waits |= state.has_waiting_part(id);
    }
    (has_run, waits)
}

/// Whether a group may lack steps of a transaction, while no group still has the program from which the steps
/// could be derived.
fn may_lack_steps(states: &mut States, id: &Id, groups: &[GroupId]) -> bool {
    let mut any = |holds: fn(&Keyspace, &Id) -> bool| {
        groups.iter().any(|group| states.get_mut(group).is_some_and(|state| holds(keyspace(state), id)))
    };
    any(Keyspace::awaits_steps) && !any(Keyspace::has_program)
}

fn send(recovered: &mut Recovered, message: &[u8]) -> quorate_core::machine::Replies {
    let now = recovered.store.timestamp();
    apply(recovered, (NodeId(1), now), message)
}

impl OpenTransactions {
    /// Settles the open transactions of all classes that have several partitions. Changes no file.
    pub fn settle(survivors: &[Survivor], manifest: &Manifest) -> Result<OpenTransactions, RunError> {
        let newest = survivors.iter().map(|it| &it.directory).max_by_key(|it| it.latest().catalog.version);
        let partitions =
            manifest.groups().filter(|(_, class)| 1 < manifest.partitions_of(class)).map(|(group, _)| group);
        OpenTransactions::settle_with(
            partitions,
            newest.expect("there is a survivor").routes(),
            |group, kept| Ok(combine_keeping(survivors, group, kept)?.map(|(recovered, _)| recovered)),
        )
    }

    /// Like `settle`. `recover` returns a group's state, which must keep its records of the given
    /// transactions.
    pub(crate) fn settle_with<E>(
        partitions: impl Iterator<Item = GroupId>,
        routes: Latest<Routes>,
        recover: impl Fn(GroupId, &SortedSet<Id>) -> Result<Option<Recovered>, E>,
    ) -> Result<OpenTransactions, E> {
        let mut open = SortedMap::new();
        for group in partitions {
            if let Some(mut recovered) = recover(group, &SortedSet::new())? {
                open.extend(keyspace(&mut recovered).open_transactions());
            }
        }
        let mut all = OpenTransactions { ids: open.keys().copied().collect(), ..OpenTransactions::default() };
        let (mut states, mut counts) = (SortedMap::new(), [0; 2]);
        for group in open.values().flatten().collect::<SortedSet<_>>() {
            states.extend(recover(*group, &all.ids)?.map(|recovered| (*group, recovered)));
        }
        while let Some(((has_run, _), id)) =
            open.iter().map(|(id, groups)| (run_status(&mut states, id, groups), *id)).min()
        {
            let groups = open.remove(&id).expect("it was just found");
            for group in groups.iter().filter(|_| has_run) {
                states.get_mut(group).into_iter().for_each(|state| keyspace(state).force_locks(id));
                all.steps.entry(*group).or_default().push(Step::ForceLocks(id));
            }
            let may_lack_steps = may_lack_steps(&mut states, &id, &groups);
            let names = Vec::from_iter(groups.iter().map(GroupId::to_string)).join(", ");
            let mut call = |group: GroupId, message: Bytes| {
                let replies = send(states.get_mut(&group)?, &message);
                all.steps.entry(group).or_default().push(Step::Message(message));
                Some(replies)
            };
            match settle_offline(routes.clone(), id, groups.clone(), &mut call) {
                Settlement::Finished if may_lack_steps => all.remarks.push(format!(
                    "A transaction across the groups {names} may lack some of its writes, because no survivor has its command any more."
                )),
                Settlement::Finished => counts[0] += 1,
                Settlement::Undone => counts[1] += 1,
                Settlement::Partial => all.remarks.push(format!(
                    "A transaction across the groups {names} has run only in part, because no survivor has the rest of it."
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

    /// The transactions that a state must remember for `finish`.
    pub(crate) fn ids(&self) -> &SortedSet<Id> {
        &self.ids
    }

    /// Applies the recorded steps of this group to its recovered state.
    pub(crate) fn finish(&self, recovered: &mut Recovered) {
        for step in self.steps.get(&recovered.store.group()).into_iter().flatten() {
            match step {
                Step::Message(message) => _ = send(recovered, message),
                Step::ForceLocks(id) => keyspace(recovered).force_locks(*id),
            }
        }
    }

    /// Like `combine`, with the transactions settled.
    pub fn recover(
        &self,
        survivors: &[Survivor],
        group: GroupId,
    ) -> Result<Option<(Recovered, Vec<u32>)>, RunError> {
        let mut found = combine_keeping(survivors, group, &self.ids)?;
        found.iter_mut().for_each(|(recovered, _)| self.finish(recovered));
        Ok(found)
    }
}
