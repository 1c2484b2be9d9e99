//! [`Store`]: an [`Applier`] with the Redis [`Keyspace`] as its state machine. Every method delegates to one of the two.

use super::keyspace::Keyspace;
use crate::commands::state::crdt::Replica;
use crate::commands::types::crdt::{self};
use crate::error::Damage;
use crate::options::Options;
#[cfg(test)]
use crate::table::extents::Extent;
use bytes::Bytes;
use quorate_catalog::policy::Writers;
use quorate_catalog::{Catalog, Class};
#[cfg(test)]
use quorate_core::base::bounds::Bounds;
use quorate_core::base::{Digest, GroupId, NodeSet, Origin, Slot, Stamp};
use quorate_core::machine::{Admission, Applier, Replies, Restoring, Sessions, StateMachine};
use quorate_core::wire::Entry;
use quorate_core::wire::hop::SnapshotId;
use std::borrow::{Borrow, BorrowMut};
use std::sync::Arc;

/// The base-2 logarithm of the number of a store's hash buckets. 65,536 buckets cost 2 MiB from the first key
/// on, and as much again from the first digest on. With a million keys, each holds about 15. A digest hashes
/// the whole bucket of a changed record.
pub const BUCKET_BITS: u32 = 16;

/// The replicated state of a group that serves Redis commands. Equal entries produce equal states.
///
/// In the embedded engine, `M` is a machine that contains the keyspace.
pub struct Store<M = Keyspace>(Applier<M>);

/// A snapshot that is being read.
pub struct Loading(Restoring<Keyspace>);

impl<M: StateMachine + AsRef<Keyspace> + AsMut<Keyspace>> Store<M> {
    /// The applier, for a host that does long work in steps.
    #[inline]
    pub fn applier(&self) -> &Applier<M> {
        &self.0
    }
    /// Like [`Store::applier`].
    #[inline]
    pub fn applier_mut(&mut self) -> &mut Applier<M> {
        &mut self.0
    }
    /// The keyspace of the machine.
    #[inline]
    pub fn keyspace(&self) -> &Keyspace {
        self.0.machine().as_ref()
    }
    /// Like [`Store::keyspace`].
    #[inline]
    pub fn keyspace_mut(&mut self) -> &mut Keyspace {
        self.0.machine_mut().as_mut()
    }
}

impl Store {
    /// Puts the keyspace into another state machine.
    pub fn wrap<M: StateMachine>(self, wrap: impl FnOnce(Keyspace) -> M) -> Store<M> {
        Store(self.0.map_machine(wrap))
    }
    /// The state before the first entry.
    pub fn new(options: Options) -> Store {
        Store(Applier::new(options.group, Keyspace::new(options)))
    }
    /// The empty store of a group that began at feature level `level` with `members`. Without this call a store is at the newest level.
    #[must_use]
    pub fn starting_at(self, level: u64, members: NodeSet) -> Store {
        Store(self.0.starting_at(level, members))
    }
    /// The empty store of a group of `class`, in the cluster whose catalog began as `genesis` (version 0).
    ///
    /// A fence makes a group refuse the keys of a prefix that belongs to another class. A group of version 0
    /// starts with the fences of that version. A later group starts with none, because every front end that
    /// knows the group also knows the classes below its prefix. A Byzantine-tolerant group accepts only
    /// catalogs that the operator has signed.
    #[must_use]
    pub fn of_class(mut self, genesis: &Catalog, class: &Class) -> Store {
        assert_eq!(self.applied(), Slot::ZERO, "no entry has been applied");
        self.0.machine_mut().join_class(genesis, class);
        self
    }
    /// The empty store of a group that is created in a zero-trust cluster. Its replicas may start from
    /// different versions of the catalog, so it accepts no writes until its log contains a catalog.
    #[must_use]
    pub fn closed(mut self) -> Store {
        self.0
            .machine_mut()
            .state
            .routing
            .writers
            .get_or_insert(Box::new(Writers { is_closed: true, ..Writers::default() }));
        self
    }
    /// The empty store of an eventually consistent (CRDT) group that belongs to no class. It passes the
    /// packets for its protocol core to `packets`.
    #[must_use]
    pub fn merging(mut self, packets: quorate_core::wire::crdt::Packets) -> Store {
        let keyspace = self.0.machine_mut();
        keyspace.state.crdt = Some(Replica::load(&keyspace.state));
        keyspace.send_packets_to(&packets);
        self
    }
    /// Makes the store keep long values on disk, in `values`. See [`Keyspace::use_values`].
    pub fn use_values(&mut self, values: &Arc<crate::values::Values>) {
        let level = self.level();
        self.0.machine_mut().use_values(values, level);
    }
    /// The newest committed catalog. Only group 1 holds one, from version 1 on. Compare its `version` to notice a change.
    pub fn catalog(&self) -> Option<&Arc<Catalog>> {
        self.0.machine().catalog()
    }
    /// The feature level in force.
    pub fn level(&self) -> u64 {
        self.0.level()
    }
    /// The group whose entries are applied.
    pub fn group(&self) -> GroupId {
        self.0.group()
    }
    /// The last applied slot.
    pub fn applied(&self) -> Slot {
        self.0.applied()
    }
    /// The log's time at that slot. Keys that have expired by then are invisible.
    pub fn timestamp(&self) -> Stamp {
        self.0.timestamp()
    }
    /// The number of keys, including expired ones that are not yet purged.
    pub fn len(&self) -> usize {
        self.0.machine().keys()
    }
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// The logical size in bytes, equal on all replicas.
    pub fn memory(&self) -> u64 {
        self.0.machine().size_bytes()
    }
    /// The number of keys that expire. Keys with the same deadline and the same hash count once.
    #[cfg(test)]
    pub(crate) fn expiring(&self) -> usize {
        self.0.machine().expiring()
    }
    /// The sizes of the largest key, string and record, which bound the length of replies.
    #[cfg(test)]
    pub(crate) fn extent(&self) -> Extent {
        self.0.machine().extent()
    }
    /// Publishes the size bounds of each bucket in `to` from now on (`Options::bounds`).
    #[cfg(test)]
    pub(crate) fn publish(&mut self, to: Bounds) {
        self.0.machine_mut().publish_bounds(to);
    }
    /// The time at which the next key expires. The key expires only once an entry with this timestamp or a
    /// later one is applied.
    #[cfg(test)]
    pub(crate) fn next_deadline(&self) -> Option<Stamp> {
        self.0.machine().next_deadline()
    }
    /// The session table, the reply cache and the membership.
    pub fn sessions(&self) -> &Sessions {
        self.0.sessions()
    }
    /// The sequence number of the last applied batch of this origin (the front end that submitted it).
    pub fn last_sequence(&self, origin: Origin) -> u64 {
        self.0.sessions().last(origin)
    }

    /// Applies the next entry and appends its replies to `replies`. Without `replies`, reads in the entry are skipped.
    pub fn apply(&mut self, entry: &Entry, replies: Option<&mut Replies>) -> Admission {
        let admission = self.0.apply(entry, replies);
        self.0.finish_work();
        admission
    }
    /// Executes read-only commands.
    pub fn read(&mut self, commands: &[u8], replies: &mut Replies) {
        self.0.query(commands, replies);
    }

    /// Begins a digest of the current state. The previous digest must have finished.
    pub fn begin_digest(&mut self) {
        self.0.begin_digest();
    }
    /// The slot whose digest is being computed.
    pub fn digesting(&self) -> Option<Slot> {
        self.0.digesting()
    }
    /// Hashes about `budget` more bytes. Returns the digest and its slot once it is complete.
    pub fn digest_step(&mut self, budget: usize) -> Option<(Slot, Digest)> {
        self.0.digest_step(budget)
    }
    /// Computes the digest of the current state in one call. The result of a digest in progress is lost.
    pub fn digest(&mut self) -> Digest {
        self.0.digest()
    }
    /// Frees about `count` objects that are no longer part of the state, and returns how many it freed.
    pub fn drop_step(&mut self, count: usize) -> usize {
        self.0.machine_mut().reclaim(count)
    }

    /// Begins a snapshot of the current state.
    pub fn begin_snapshot(&mut self) -> SnapshotId {
        self.0.begin_snapshot()
    }
    /// Serializes about `budget` more bytes. Returns true once the rest of the snapshot is ready in chunks.
    pub fn snapshot_step(&mut self, budget: usize) -> bool {
        self.0.snapshot_step(budget)
    }
    /// Takes the next chunk of the snapshot, if one is ready.
    pub fn snapshot_chunk(&mut self) -> Option<Bytes> {
        self.0.snapshot_chunk()
    }
    /// The bytes of chunks that are ready and not yet taken. Writes add to them.
    #[cfg(test)]
    pub(crate) fn snapshot_ready_bytes(&mut self) -> usize {
        self.0.machine().snapshot_ready_bytes()
    }
    /// Ends the snapshot, complete or not.
    pub fn end_snapshot(&mut self) {
        self.0.end_snapshot();
    }

    /// Begins to read a snapshot of this store's group.
    pub fn loading(&self, id: SnapshotId) -> Loading {
        Loading(self.0.begin_restore(id))
    }
    /// Replaces the state with the snapshot if that is newer, and returns whether it was.
    pub fn replace(&mut self, loading: Loading) -> Result<bool, Damage> {
        let is_newer = self.0.finish_restore(loading.0)?;
        let state = &mut self.0.machine_mut().state;
        state.local.search.open_accounts(&mut state.table);
        Ok(is_newer)
    }
    /// Adds all writes of another replica of the same eventual group, outside any log. The time is proportional to both states.
    pub fn merge_replica(&mut self, other: &Store) {
        crdt::join(&mut self.0.machine_mut().state, &other.0.machine().state);
        self.drop_step(usize::MAX);
    }
    /// Turns the empty store of an eventual group into that of a replica which has lost its state, and whose
    /// log continues after `slot`.
    pub fn begin_rebuild(&mut self, slot: Slot) {
        self.0.skip_to(slot, quorate_core::base::Term(1));
        crdt::begin_rebuild(&mut self.0.machine_mut().state);
    }
    /// Whether the replica is still being rebuilt: it has not been readmitted since [`Store::begin_rebuild`].
    pub fn is_rebuilding(&self) -> bool {
        self.0.machine().state.crdt.as_ref().is_some_and(|replica| replica.is_rebuilding)
    }
    /// Whether an eventual replica has merged this write.
    pub fn has_write(&self, dot: quorate_core::wire::crdt::Dot) -> bool {
        self.0.machine().state.crdt.as_ref().is_some_and(|replica| replica.writes().contains(dot))
    }
    /// Leaves a partly read snapshot to be freed by `drop_step`.
    pub fn discard(&mut self, loading: Loading) {
        self.0.abort_restore(loading.0);
    }

    /// Panics when an invariant does not hold.
    pub fn check(&self) {
        self.0.machine().check();
    }
}

impl Borrow<Applier<Keyspace>> for Store {
    fn borrow(&self) -> &Applier<Keyspace> {
        &self.0
    }
}

impl BorrowMut<Applier<Keyspace>> for Store {
    fn borrow_mut(&mut self) -> &mut Applier<Keyspace> {
        &mut self.0
    }
}

impl AsRef<Keyspace> for Keyspace {
    #[inline]
    fn as_ref(&self) -> &Keyspace {
        self
    }
}

impl AsMut<Keyspace> for Keyspace {
    #[inline]
    fn as_mut(&mut self) -> &mut Keyspace {
        self
    }
}

impl Loading {
    /// Reads the next bytes, in chunks of any size. The work is proportional to the chunk.
    pub fn feed(&mut self, chunk: &[u8]) -> Result<(), Damage> {
        self.0.feed(chunk)
    }
}
