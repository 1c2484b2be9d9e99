//! Recovers a node whose disk has filled up while the other members kept going.
//!
//! Such a node can store neither the entries between its position and a deletion, nor a peer's snapshot
//! beside its own. So once the other members hold less data than it does, it discards the snapshots and
//! values of the stuck replicas, and restarts. Those replicas are then suspended until `restore` has fetched
//! a peer's snapshot. The log is kept, including all votes.
//!
//! ```text
//! 11 · request u64          the size of the newest snapshot
//! response   slot u64 · bytes u64
//! ```

use super::Core;
use super::requests::Retry;
use crate::events::Event;
use crate::groups::{Directory, Group};
use crate::snapshot_files::fences::Mark;
use crate::sync::env;
use crate::value_files::ValueFiles;
use bytes::Buf;
use quorate_core::base::{Arrange, GroupId, SortedMap};
use std::io;
use std::rc::Rc;
use std::time::Duration;

pub(super) const SIZE_REQUEST: u8 = 11;
/// A replica on a nearly full disk counts as stuck if it has made no progress for this long.
const PERIOD: Duration = Duration::from_secs(3);

/// Whether to discard replicas, given the bytes of each on this node and on its peers. All of them must fit afterwards, with a reserve.
fn is_worth_it(sizes: &[(GroupId, [u64; 2])], reserve: u64) -> bool {
    let [own, peers] = [0, 1].map(|at| sizes.iter().fold(0u64, |sum, (_, it)| sum.saturating_add(it[at])));
    peers.saturating_add(reserve) < own
}

impl Core {
    pub(super) fn tend_full_disk(self: &Rc<Self>) {
        let (core, Some(directory)) = (self.clone(), self.directory.clone()) else { return };
        let Some(files) = self.segments.as_ref().map(|segments| segments.files.clone()) else { return };
        env::detach(async move {
            let (mut before, mut retry) = (SortedMap::new(), Retry::default());
            loop {
                env::sleep(PERIOD).await;
                core.retry_failed(&directory, &mut retry);
                let groups = directory.latest();
                let hosted = groups.hosted(core.shard).filter(|_| directory.storage().disk.is_short());
                let written = files.values.counters.written_bytes.get();
                let now = SortedMap::from_iter(hosted.map(|it| (it.id, [it.store.applied.get(), written])));
                let is_stuck =
                    |it: &&Group| before.get(&it.id).is_some_and(|was| now.get(&it.id) == Some(was));
                let stuck = Vec::from_iter(groups.hosted(core.shard).map(|it| &**it).filter(is_stuck));
                if let Err(error) = core.review_stuck(&directory, &files, &stuck).await {
                    core.pause_after("discarding a replica", &error).await;
                }
                before = now;
            }
        });
    }

    async fn review_stuck(
        &self,
        directory: &Directory,
        files: &ValueFiles,
        stuck: &[&Group],
    ) -> io::Result<()> {
        let (storage, mut sizes) = (directory.storage(), Vec::new());
        let suspended = storage.damage.suspended();
        for group in stuck {
            let is_replaceable = directory.may_take_snapshot(group)
                && !group.class.protocol.capabilities().is_eventual()
                && group.usage.is_quorum_short.get() == 0
                && suspended.get(&group.id).is_none_or(|lack| lack.is_discarded);
            if is_replaceable && let Some(bytes) = self.size_on_peers(group).await {
                sizes.push((group.id, [group.snapshot.bytes.get(), bytes]));
            }
        }
        if sizes.is_empty() {
            return Ok(());
        }
        let stored = files.values.clone();
        let files = files.clone();
        let values = env::unblock_apart(move || files.bytes_by_group(&stored.written_segments())).await?;
        sizes.iter_mut().for_each(|(id, [own, _])| *own += values.get(id).unwrap_or(&0));
        if !is_worth_it(&sizes, storage.disk.reserve_bytes() / u64::from(directory.config().cluster.shards)) {
            return Ok(());
        }
        for (group, [own, peers]) in sizes.into_iter().filter(|(_, [own, peers])| peers < own) {
            let place = self.options.directory.clone();
            env::unblock(move || Mark::Discard.touch(&place, group)).await?;
            let what = format!(
                "the disk is too full for this replica to catch up, so the node discards its {} MiB and fetches the peers' {} MiB",
                own >> 20,
                peers >> 20
            );
            self.emit(group, Event::Warning { what });
        }
        let _ = storage.damage.restarts.0.try_send(());
        Ok(())
    }

    /// The size of the group's snapshot and values on the peers. `None` unless a quorum without this node has
    /// snapshots that are ahead of it.
    async fn size_on_peers(&self, group: &Group) -> Option<u64> {
        let (peers, applied) = (self.peers_of(group.id), group.store.applied.get());
        let asked = peers.iter().map(|peer| self.request(group.id, *peer, SIZE_REQUEST, &[]));
        let ahead = env::join_all(asked).await.into_iter().flatten().filter_map(|mut response| {
            (applied < response.try_get_u64_le().ok()?).then_some(response.try_get_u64_le().ok()?)
        });
        let mut sizes = Vec::from_iter(ahead);
        sizes.arrange();
        let tolerated = peers.len() / if self.is_byzantine(group.id) { 3 } else { 2 };
        sizes.get(peers.len() - tolerated).copied()
    }

    /// The response to `SIZE_REQUEST`.
    pub(super) fn snapshot_size(&self, group: GroupId) -> Option<Vec<u8>> {
        let (own, newest) = (self.group(group)?, self.newest(group));
        let is_trusted = !self.is_fenced(group) && !self.has_suspect_snapshots(group);
        let is_settled = is_trusted && own.usage.compaction.is_saving.get() == 0;
        let values = own.usage.long_bytes.get().max(own.usage.saved_long_bytes.get());
        let numbers = newest.filter(|_| is_settled).map(|it| [it.id.slot.0, it.bytes + values]);
        Some(numbers.into_iter().flatten().flat_map(u64::to_le_bytes).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_are_discarded_only_if_all_fit_afterwards() {
        let sizes = |other| [(GroupId(1), [100, 10]), (GroupId(2), [10, other])];
        assert_eq!(
            [0, 79, 80, u64::MAX].map(|other| is_worth_it(&sizes(other), 20)),
            [true, true, false, false]
        );
    }
}
