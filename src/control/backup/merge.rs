//! Backs up the groups of eventually consistent (*eventual*) classes. No single member is sure to have all
//! their writes, so the states of all members are fetched and merged.

use super::Progress;
use super::protocol::{Role, Transfer};
use super::survey::Node;
use bytes::Bytes;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{GroupId, SortedMap};
use quorate_core::machine::Applier;
use quorate_replica::groups::captures::CaptureItem;
use quorate_replica::sync::env;
use quorate_runtime::http::client::Access;
use quorate_store::{
    BUCKET_BITS, ExportStep, HashKey, Keyspace, Loading, Options, Store, bucket_bits_of, id_of,
};
use std::borrow::BorrowMut;
use std::collections::BTreeSet;

const ATTEMPTS: usize = 2;

/// The state with all writes of two replicas of an eventual group.
pub(crate) fn merged(first: Store, second: Store) -> Store {
    if canary::on(Canary::BackupOfOneReplica) {
        return first;
    }
    // The result keeps the earlier time, so that one clock that is ahead expires nothing in a restored cluster.
    let (mut store, mut other) =
        if second.timestamp() < first.timestamp() { (second, first) } else { (first, second) };
    // Merge in both directions, because only the replica that has renewed a key can tell that the other was
    // wrong to expire it.
    other.merge_replica(&store);
    store.merge_replica(&other);
    store
}

/// A full snapshot of `store`, in chunks.
pub fn snapshot_of(mut store: Store) -> impl Iterator<Item = Bytes> {
    let (id, sessions) = (store.begin_snapshot(), store.sessions().clone());
    store.end_snapshot();
    keyspace(&mut store).begin_export(id, &sessions);
    std::iter::from_fn(move || {
        loop {
            match keyspace(&mut store).blocking_export_step() {
                ExportStep::Chunk(chunk) => return Some(chunk),
                ExportStep::Pending => {}
                ExportStep::Done | ExportStep::Abandoned => return None,
            }
        }
    })
}

fn keyspace(store: &mut Store) -> &mut Keyspace {
    BorrowMut::<Applier<Keyspace>>::borrow_mut(store).machine_mut()
}

/// The merged states of a few groups.
pub(super) struct Merger<'a> {
    pub access: &'a Access,
    pub key: HashKey,
    pub progress: &'a mut dyn Progress,
    pub states: SortedMap<GroupId, Store>,
}

impl Merger<'_> {
    /// Adds the replicas of `node`. Returns the groups that it did not deliver, each with the reason.
    pub async fn add(&mut self, node: &Node, groups: &[GroupId]) -> SortedMap<GroupId, String> {
        let mut remaining: SortedMap<_, _> = groups.iter().map(|group| (*group, String::new())).collect();
        for _ in 0..ATTEMPTS {
            if !remaining.is_empty()
                && let Err(why) = self.attempt(node, &mut remaining).await
            {
                remaining.values_mut().for_each(|reason| reason.clone_from(&why));
            }
        }
        remaining
    }

    /// Makes one request for the `remaining` groups. Removes those that arrive, and stores the reason for
    /// each that the node refuses.
    async fn attempt(
        &mut self,
        node: &Node,
        remaining: &mut SortedMap<GroupId, String>,
    ) -> Result<(), String> {
        let groups: BTreeSet<GroupId> = remaining.keys().copied().collect();
        let opened =
            Transfer::open((&node.address, ""), self.access, groups, Role::Source(env::random_bytes())).await;
        let (mut transfer, mut current) = (opened.map_err(|error| error.to_string())?, None);
        while let Some((group, item)) = transfer.next_item().await? {
            match (item, current.take()) {
                (CaptureItem::Chunk(chunk), in_progress) => {
                    let (store, mut loading) = in_progress.map_or_else(|| self.begin(group, &chunk), Ok)?;
                    loading.feed(&chunk).map_err(|why| why.to_string())?;
                    self.progress.add_bytes(chunk.len());
                    current = Some((store, loading));
                }
                (CaptureItem::End, Some((mut store, loading))) => {
                    store.replace(loading).map_err(|why| why.to_string())?;
                    let all = self.states.remove(&group).into_iter().chain([store]).reduce(merged);
                    self.states.extend(all.map(|store| (group, store)));
                    remaining.remove(&group);
                }
                (CaptureItem::End, None) => return Err("it sent an empty snapshot".into()),
                (CaptureItem::Failed(why), _) => _ = remaining.insert(group, why),
            }
        }
        Ok(())
    }

    /// Begins loading a replica's state. `preamble` is the first chunk of its snapshot.
    fn begin(&self, group: GroupId, preamble: &[u8]) -> Result<(Store, Loading), String> {
        let id = id_of(preamble).ok().filter(|id| id.group == group);
        let bits = bucket_bits_of(preamble).filter(|bits| (1..=BUCKET_BITS).contains(bits));
        let (id, bucket_bits) = id.zip(bits).ok_or("it sent a snapshot with an invalid header")?;
        let store = Store::new(Options { group, key: self.key, bucket_bits }).merging(Default::default());
        let loading = store.loading(id);
        Ok((store, loading))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{Body, NodeId, Origin, Stamp};
    use quorate_core::machine::Replies;
    use quorate_core::wire::crdt::{LANE, Message, VersionVector};
    use quorate_core::wire::{Entry, EntryKind};
    use quorate_resp::{Op, batch};

    fn apply(store: &mut Store, lane: u8, body: Body, stamp: Stamp) {
        let (slot, origin, kind) =
            (store.applied().next(), Origin { lane, ..Origin::default() }, EntryKind::Batch);
        let (sequence, min_pending) = (slot.0, slot.0);
        store.apply(
            &Entry { slot, kind, origin, sequence, min_pending, stamp, body, ..Entry::default() },
            None,
        );
    }

    fn encoded(op: Op, args: &str) -> Vec<u8> {
        let (mut body, args) = (Vec::new(), Vec::from_iter(args.split(' ').map(str::as_bytes)));
        batch::write(&mut body, op, 0, args.into_iter());
        body
    }

    fn replica(node: u8, commands: &[(Op, &str)]) -> Store {
        let options = Options { group: GroupId(2), key: HashKey([3; 16]), bucket_bits: 4 };
        let mut store = Store::new(options).merging(Default::default());
        apply(&mut store, LANE, Message::Start { me: NodeId(node), boot: 1 }.packet().0, Stamp(1));
        commands
            .iter()
            .for_each(|(op, args)| apply(&mut store, 0, Body::new(encoded(*op, args).into()), Stamp(1)));
        store
    }

    /// Merges in both orders.
    #[track_caller]
    fn check(replicas: impl Fn() -> [Store; 2], keys: &str, expected: &str) {
        let ([a, b], [c, d]) = (replicas(), replicas());
        for mut store in [merged(a, b), merged(d, c)] {
            let mut replies = Replies::default();
            store.read(&encoded(Op::Mget, keys), &mut replies);
            assert_eq!(String::from_utf8_lossy(&replies.bytes).replace("\r\n", " "), expected);
            store.check();
        }
    }

    #[test]
    fn concurrent_writes_are_all_kept_and_shared_ones_count_once() {
        let first = || replica(1, &[(Op::Set, "a x"), (Op::Incr, "n")]);
        let both = || merged(replica(2, &[(Op::Set, "b y"), (Op::Incr, "n")]), first());
        check(|| [first(), both()], "a b n", "*3 $1 x $1 y $1 2 ");
    }

    #[test]
    fn an_old_state_does_not_undo_a_deletion_whose_tombstone_is_collected() {
        let replicas = || {
            let mut newer = replica(1, &[(Op::Set, "a x"), (Op::Del, "a")]);
            let (stable, before) = (VersionVector::parse("1:9").unwrap(), newer.memory());
            apply(&mut newer, LANE, Message::Collect(stable).packet().0, Stamp(1));
            assert!(newer.memory() < before);
            [replica(1, &[(Op::Set, "a x")]), newer]
        };
        check(replicas, "a", "*1 $-1 ");
    }

    #[test]
    fn a_renewed_key_keeps_its_value_although_another_replica_has_let_it_expire() {
        let replicas = |last_write| {
            let first = || replica(1, &[(Op::Set, "n 5 PX 1000")]);
            let (mut renewed, mut stale) = (first(), first());
            apply(&mut renewed, 0, Body::new(encoded(Op::Persist, "n").into()), Stamp(500));
            apply(&mut renewed, 0, Body::new(encoded(Op::Set, "a x").into()), Stamp(last_write));
            apply(&mut stale, LANE, Message::Start { me: NodeId(2), boot: 1 }.packet().0, Stamp(2000));
            apply(&mut stale, 0, Body::new(encoded(Op::Incr, "n").into()), Stamp(2000));
            [renewed, stale]
        };
        [600, 3000].into_iter().for_each(|time| check(|| replicas(time), "n", "*1 $1 6 "));
    }

    #[test]
    fn a_clock_that_is_ahead_expires_nothing() {
        let replicas = || {
            let mut ahead = replica(2, &[]);
            apply(&mut ahead, 0, Body::new(encoded(Op::Set, "b y").into()), Stamp(1_000_000));
            [replica(1, &[(Op::Set, "a x PX 1000")]), ahead]
        };
        check(replicas, "a b", "*2 $1 x $1 y ");
    }
}
