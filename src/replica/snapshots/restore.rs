//! Fetches what a suspended replica lacks (`groups::damage`), and serves snapshots to suspended replicas of
//! other nodes. A replica is *suspended*, and neither votes nor answers, while part of its log or snapshot is
//! damaged. An *eventual* replica is one of an eventually consistent group.
//!
//! The repair tries three things in order: the values that the replica's own snapshot refers to, the bodies
//! of its damaged log records, and a peer's snapshot that covers those records. The first two are verified by
//! their digests. A Byzantine-tolerant group accepts a snapshot only if more than f members report the same
//! digest for it. No record is ever discarded as uncommitted. Instead, the other members continue until their
//! state is past it.
//!
//! ```text
//! 8 · request u64 · slot u64                               the snapshots from that slot on
//! 9 · request u64 · slot u64 · offset u64                  a chunk of one
//! offer    slot u64 · term u64 · stamp u64 · length u64 · digest 32
//! ```
//!
//! Responses have the same format as in `pull`. They are empty if the peer lacks the bytes.

use super::Core;
use super::install::CHUNK_BYTES;
use super::source::Volume;
use super::writer::Writer;
use crate::events::Event;
use crate::groups::damage::Lack;
use crate::sync::env;
use bytes::{Buf, BufMut, Bytes};
use quorate_consensus::merging::Service;
use quorate_core::base::{Arrange, Digest, GroupId, NodeId, Slot, SortedMap, Stamp, Term, level, lock};
use quorate_core::wire::hop::{Load, SnapshotId};
use quorate_runtime::log::MissingBody;
use quorate_store::snapshot::ranges::Indexing;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) const OFFERS_REQUEST: u8 = 8;
pub(super) const CHUNK_REQUEST: u8 = 9;
const OFFER_BYTES: usize = 64;
/// The response of an eventual replica that has a state, instead of offers.
const HAS_STATE: u8 = 1;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Repaired replicas wait this long for others, so that one restart is usually enough for all.
const RESTART_DELAY: Duration = Duration::from_secs(10);
/// A repair without progress logs a warning after this many attempts, and at doubling intervals from then on.
const WARN_AFTER: u32 = 16;
/// How many attempts must fail before an eventual replica is restarted empty, which can lose writes.
const ATTEMPTS_BEFORE_LOSS: u32 = 2;
/// Peers make a group take a snapshot at most this often.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(3);

/// When each group was last made to take a snapshot for a peer.
pub(super) type Prompted = RefCell<SortedMap<GroupId, Instant>>;

/// A snapshot that a peer can send.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Offer {
    id: SnapshotId,
    len: u64,
    digest: Digest,
}

impl Offer {
    fn decode(group: GroupId, bytes: &[u8; OFFER_BYTES]) -> Offer {
        let mut rest = &bytes[..];
        let [slot, term, stamp, len] = [(); 4].map(|()| rest.get_u64_le());
        let id = SnapshotId { group, slot: Slot(slot), term: Term(term), stamp: Stamp(stamp) };
        Offer { id, len, digest: Digest(*bytes.last_chunk().expect("it ends with one")) }
    }
}

fn numbers(all: &[u64]) -> Vec<u8> {
    all.iter().flat_map(|number| number.to_le_bytes()).collect()
}

impl Core {
    /// Reports what recovery has found, and begins the repairs.
    pub(super) fn tend_suspended(self: &Rc<Self>) {
        let Some(directory) = self.directory.clone() else { return };
        let damage = &directory.storage().damage;
        std::mem::take(&mut *lock(&damage.findings))
            .into_iter()
            .for_each(|what| self.report_damage("reading the data directory", what));
        for (group, lack) in
            damage.suspended().into_iter().filter(|(id, _)| directory.shard_of(*id) == self.shard)
        {
            env::detach(self.clone().restore(group, lack));
        }
    }

    pub(super) fn report_damage(&self, operation: &'static str, what: String) {
        self.events.emit(Event::DiskError { operation: operation.into(), why: what.clone() });
        let Some(directory) = &self.directory else { return };
        directory.storage().damage.count_finding();
        self.status.audit.alert("disk_damage", Some(directory.config().member_id().get()), what);
    }

    pub(super) fn count_repairs(&self, count: usize) {
        self.directory.iter().for_each(|directory| _ = directory.storage().damage.repaired.add(count as u64));
    }

    pub(super) fn is_suspended(&self, group: GroupId) -> bool {
        self.directory.as_ref().is_some_and(|directory| directory.storage().damage.is_suspended(group))
    }

    fn is_eventual(&self, group: GroupId) -> bool {
        self.group(group).is_some_and(|it| it.class.protocol.capabilities().is_eventual())
    }

    pub(super) fn is_byzantine(&self, group: GroupId) -> bool {
        self.group(group).is_some_and(|it| {
            [&*it, it.earliest()].iter().any(|it| it.class.protocol.capabilities().is_byzantine())
        })
    }

    /// Repeats the repair of a group until it succeeds, and then asks for a restart of the node.
    async fn restore(self: Rc<Self>, group: GroupId, lack: Arc<Lack>) {
        let mut bodies = lack.bodies.clone();
        bodies.arrange_by_key(|body| body.slot);
        for attempt in 1u32.. {
            // Restarting an eventual replica empty can lose writes, so give the connections time to come up
            // first.
            let may_replace = !self.is_eventual(group) || ATTEMPTS_BEFORE_LOSS < attempt;
            let outcome = match self.is_dropped(group) {
                true => Ok(()),
                false => self.attempt(group, (&lack, may_replace), &mut bodies).await,
            };
            let Err(why) = outcome else { break };
            if WARN_AFTER <= attempt && attempt.is_power_of_two() {
                let what = format!(
                    "{}; it is not repaired yet, because {why}. Start the members that are down. If they cannot supply it, let this node rejoin \
                     with an empty data directory, or use `quorate force-new-cluster`",
                    lack.what
                );
                self.emit(group, Event::Warning { what });
            }
            env::sleep(RETRY_PAUSE).await;
        }
        lack.is_repaired.set(1);
        let damage = &self.directory.as_ref().expect("it has groups").storage().damage;
        let are_all_repaired = async || damage.suspended().values().all(|it| it.is_repaired.get() != 0);
        env::wait_until(RESTART_DELAY, RETRY_PAUSE / 10, are_all_repaired).await;
        let _ = damage.restarts.0.try_send(());
    }

    /// Makes one attempt at a repair. `bodies` are the record bodies that are still missing. Only with
    /// `may_replace` may the replica's state be replaced, by a peer's snapshot or an empty one.
    async fn attempt(
        &self,
        group: GroupId,
        (lack, may_replace): (&Lack, bool),
        bodies: &mut Vec<MissingBody>,
    ) -> Result<(), String> {
        if lack.bodies.is_empty() {
            for (slot, path) in &lack.unusable {
                let id = SnapshotId { group, slot: *slot, ..SnapshotId::default() };
                if let Ok(own) = Volume::load(id, path.clone(), &self.readers).await
                    && let Ok(count @ 1..) = self.pull_values_of(&own).await
                {
                    self.count_repairs(count);
                    return self.write_values(true).await.map_err(|error| error.to_string());
                }
            }
        } else if self.fetch_bodies(group, bodies).await? {
            return Ok(());
        }
        let from = lack.snapshot_from.filter(|_| may_replace).ok_or("no member has sent it")?;
        match self.is_eventual(group) {
            true => self.restart_empty(group, from).await?,
            false => {
                self.fetch_snapshot(group, bodies.iter().map(|body| body.slot).fold(from, Slot::max)).await?
            }
        }
        // Deltas that were based on a damaged file would be skipped at every start.
        let kept = self.snapshot_sets.borrow().get(&group).map(|set| set.paths()).unwrap_or_default();
        for (_, path) in lack.unusable.iter().filter(|(_, path)| !kept.contains(path)) {
            let _ = env::file::remove(path.clone()).await;
        }
        Ok(())
    }

    /// Gives an eventual replica an empty state, from which its core copies the data from the others. Each
    /// eventual replica has a separate log, so no peer has a snapshot of this replica's slots.
    async fn restart_empty(&self, group: GroupId, slot: Slot) -> Result<(), String> {
        let (peers, request) = (self.peers_of(group), numbers(&[0]));
        let asked = peers.iter().map(|peer| self.request(group, *peer, OFFERS_REQUEST, &request));
        if !env::join_all(asked).await.iter().flatten().any(|response| response[..] == [HAS_STATE]) {
            return Err("no member with an intact replica answers".into());
        }
        let mut store = self.group(group).ok_or("the group is dropped")?.empty_store();
        store.begin_rebuild(slot);
        let id = store.begin_snapshot();
        while !store.snapshot_step(usize::MAX) {}
        let bytes = Vec::from_iter(std::iter::from_fn(|| store.snapshot_chunk())).concat();
        let written = async {
            let mut writer = Writer::create(&self.options.directory, id, "received", None).await?;
            writer.append(&bytes, &self.write_pace).await?;
            writer.complete(&self.write_pace).await?;
            self.publish(writer).await
        };
        written.await.map_err(|error| format!("a snapshot cannot be written: {error}"))?;
        self.count_repairs(1);
        let what = "the replica begins anew from its peers; any writes that only it had are lost".into();
        self.emit(group, Event::Warning { what });
        Ok(())
    }

    /// Asks all peers for their snapshots of slot `from` or later, and downloads one that enough of them
    /// offer.
    async fn fetch_snapshot(&self, group: GroupId, from: Slot) -> Result<(), String> {
        let (peers, request) = (self.peers_of(group), numbers(&[from.0]));
        let responses =
            env::join_all(peers.iter().map(|peer| self.request(group, *peer, OFFERS_REQUEST, &request)))
                .await;
        let mut offers = Vec::new();
        for (peer, bytes) in peers.iter().zip(responses.into_iter().map(Option::unwrap_or_default)) {
            offers.extend(bytes.as_chunks().0.iter().take(2).map(|it| (*peer, Offer::decode(group, it))));
        }
        let needed = if self.is_byzantine(group) { self.faulty_max(group) + 1 } else { 1 };
        let voters = |offer: &Offer| peers.iter().filter(|peer| offers.contains(&(**peer, *offer))).count();
        let is_usable = |offer: &Offer| {
            from <= offer.id.slot && offer.len <= self.options.received_bytes_max && needed <= voters(offer)
        };
        let mut why = match needed {
            1 => format!("no member offers it, or a snapshot of slot {from} or later"),
            _ => format!(
                "no member offers it, and no {needed} members agree on a snapshot of slot {from} or later"
            ),
        };
        for (peer, offer) in offers.iter().filter(|(_, offer)| is_usable(offer)) {
            let created =
                Writer::create(&self.options.directory, offer.id, "received", Some(offer.len)).await;
            let mut writer = created.map_err(|error| format!("a snapshot cannot be written: {error}"))?;
            if let Err(failure) = self.download(*peer, offer, &mut writer).await {
                writer.discard().await;
                why = format!("the transfer of a snapshot from node {peer} has failed: {failure}");
                continue;
            }
            self.publish(writer).await.map_err(|error| format!("a snapshot cannot be written: {error}"))?;
            self.count_repairs(1);
            self.emit(group, Event::SnapshotInstalled { slot: offer.id.slot.0, bytes: offer.len });
            return Ok(());
        }
        Err(why)
    }

    fn faulty_max(&self, group: GroupId) -> usize {
        let of_class = self.group(group).map_or(0, |it| usize::from(it.class.faulty));
        of_class.max(self.peers_of(group).len() / 3)
    }

    async fn download(&self, peer: NodeId, offer: &Offer, writer: &mut Writer) -> Result<(), String> {
        let (Offer { id, len, digest }, io) = (*offer, |error: std::io::Error| error.to_string());
        let mut indexing = self.is_byzantine(id.group).then(Indexing::begin);
        while writer.len() < len {
            let chunk =
                self.request(id.group, peer, CHUNK_REQUEST, &numbers(&[id.slot.0, writer.len()])).await;
            let chunk = chunk.filter(|it| !it.is_empty()).ok_or("it has stopped sending")?;
            indexing.iter_mut().try_for_each(|it| it.feed(&chunk)).map_err(|damage| damage.to_string())?;
            writer.append(&chunk, &self.write_pace).await.map_err(io)?;
        }
        if let Some(indexing) = indexing
            && indexing.finish().map_err(|damage| damage.to_string())?.manifest().digest() != digest
        {
            return Err("it does not have the certified digest".into());
        }
        writer.complete(&self.write_pace).await.map_err(io)?;
        self.check(writer).await?;
        self.pull_values(writer).await
    }

    /// The response to `OFFERS_REQUEST`. If no snapshot is new enough, this makes the group take one.
    pub(super) async fn offers(&self, group: GroupId, mut request: Bytes) -> Option<Vec<u8>> {
        let (from, mut out) = (Slot(request.try_get_u64_le().ok()?), Vec::new());
        if self.is_eventual(group) {
            let own = self.group(group)?;
            let replication = self.directory.as_ref()?.routes().latest().front_ends.replication(group)?;
            let is_loaded = !self.is_suspended(group) && Slot::ZERO < replication.applied;
            let has_state = is_loaded && replication.service == Service::Local;
            return Some(Vec::from_iter(
                (has_state && level::is_served(own.store.level.get())).then_some(HAS_STATE),
            ));
        }
        let is_trusted = !self.is_fenced(group) && !self.has_suspect_snapshots(group);
        let volumes = self.snapshot_sets.borrow().get(&group).map(|set| set.durable()).unwrap_or_default();
        for volume in volumes.iter().filter(|volume| is_trusted && from <= volume.id.slot) {
            // Mark the snapshot as in use, because the peer may wait for other offers while this node takes a
            // newer one.
            self.snapshot_sets.borrow_mut().get_mut(&group)?.ask(Some(volume.id.slot), env::now());
            let digest = match self.is_byzantine(group) {
                true => volume.index(&self.read_pace).await.ok().map(|index| index.manifest().digest()),
                false => Some(Digest::default()),
            };
            let Some((digest, len)) = digest.zip(volume.len().await.ok()) else { continue };
            out.extend(numbers(&[volume.id.slot.0, volume.id.term.0, volume.id.stamp.0, len]));
            out.put_slice(&digest.0);
        }
        let is_recent = self.prompted.borrow().get(&group).is_some_and(|at| env::since(*at) < SNAPSHOT_PAUSE);
        if out.is_empty() && !is_recent && !self.is_suspended(group) {
            self.prompted.borrow_mut().insert(group, env::now());
            let own = self.group(group)?;
            match self.schedules_snapshots(group) && from.0 <= own.store.applied.get() {
                true => self.hand_over(group, Load::Wanted).await,
                false => own.usage.want_snapshot(from, Slot(own.store.applied.get())),
            }
        }
        Some(out)
    }

    /// The response to `CHUNK_REQUEST`.
    pub(super) async fn read_chunk(&self, group: GroupId, mut request: Bytes) -> Option<Vec<u8>> {
        let (slot, offset) = (Slot(request.try_get_u64_le().ok()?), request.try_get_u64_le().ok()?);
        let chunk = self.fetch(group, Some(slot), offset, self.chunk_bytes().min(CHUNK_BYTES)).await;
        Some(chunk.map_or(Vec::new(), |(.., body)| body.bytes().to_vec()))
    }
}
