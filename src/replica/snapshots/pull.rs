//! Fetches (*pulls*) the long values that a received snapshot refers to and this node lacks, and serves
//! values to peers. Long values are stored outside the snapshot, which has only a *stub* for each: a
//! reference by digest.
//!
//! Each value is verified against its digest, so any member may send it. Fetched values are kept for the next
//! attempt, even with a newer snapshot. So a long transfer finishes even if its first snapshot is replaced in
//! the meantime.
//!
//! The request has the tag 5, and the response the tag 6:
//!
//! ```text
//! 5 · request u64 · slot u64 · offset u64 · digest 28...
//! 6 · request u64 · bytes...
//! ```
//!
//! The response has the requested values one after another, from the offset on. It ends before the first
//! value that its sender lacks.

use super::Core;
use super::bodies::{BODY_REQUEST, FIND_REQUEST};
use super::discard::SIZE_REQUEST;
use super::install::CHUNK_BYTES;
use super::restore::{CHUNK_REQUEST, OFFERS_REQUEST};
use super::source::Volume;
use super::writer::Writer;
use crate::sync::bell::Bell;
use crate::sync::env;
use bytes::{Buf, BufMut, Bytes};
use quorate_core::base::{Body, GROUP_ONE, GroupId, NodeId, NodeSet, Slot, SortedMap, SortedSet};
use quorate_core::wire::compare::VALUES_RESPONSE as RESPONSE;
use quorate_core::wire::hop::{Kept, SnapshotId};
use quorate_core::wire::members::Members;
use quorate_runtime::io::driver::Doorbell;
use quorate_store::snapshot::inspect::Inspection;
use quorate_store::snapshot::merge::uses_stubs;
use quorate_store::values::{ValueDigest, Values};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

const REQUEST: u8 = 5;
/// The tags of all requests that this module dispatches, including those of `bodies`, `restore` and
/// `discard`.
const REQUESTS: [u8; 6] = [REQUEST, FIND_REQUEST, BODY_REQUEST, OFFERS_REQUEST, CHUNK_REQUEST, SIZE_REQUEST];
/// The most outstanding requests of one transfer. `SERVED_MAX` is the most that a shard serves at a time.
const WINDOW: usize = 8;
const SERVED_MAX: usize = 16;
/// The most values that one request asks for.
const DIGESTS_MAX: usize = 256;
const TIMEOUT: Duration = Duration::from_secs(2);
/// How often each peer may fail a request before the attempt ends.
const ROUNDS_MAX: usize = 3;

/// A value's digest and length.
pub(super) type Wanted = (ValueDigest, u32);

#[derive(Default)]
struct Response {
    bell: Bell,
    bytes: Cell<Option<Bytes>>,
}

/// The requests between this snapshot manager and those of its peers.
#[derive(Default)]
pub(super) struct Pulls {
    /// The number of the next request.
    requests: Cell<u64>,
    /// The requests that await a response, by number and peer.
    open: RefCell<SortedMap<(u64, NodeId), Rc<Response>>>,
    /// How many requests of peers are being served now.
    served: Cell<usize>,
}

/// The transfer of one snapshot's values.
struct Pull<'a> {
    core: &'a Core,
    values: &'a Values,
    id: SnapshotId,
    peers: Vec<NodeId>,
    /// The index of the peer that answered last.
    source: Cell<usize>,
    /// The peers whose last request has timed out. Those that have left the group never answer.
    silent: RefCell<SortedSet<NodeId>>,
    /// The values on which this transfer holds a reference.
    referenced: RefCell<Vec<ValueDigest>>,
    /// How many values were skipped because no peer that answered has them.
    missing: Cell<usize>,
    fetched: Cell<usize>,
    /// Whether the values replace damaged copies, in which case no reference is taken.
    replaces: bool,
}

impl Core {
    /// Fetches the missing values that a completely received snapshot file refers to.
    pub(super) async fn pull_values(&self, writer: &mut Writer) -> Result<(), String> {
        let Some(values) = self.values() else { return Ok(()) };
        let (mut pull, total) = (Pull::new(self, values, writer.id), writer.len());
        pull.run(total, async |offset, len| writer.read(offset, len).await).await
    }

    /// Like `pull_values`, for a local snapshot. Returns how many values it has fetched.
    pub(super) async fn pull_values_of(&self, own: &Volume) -> Result<usize, String> {
        let Some(values) = self.values() else { return Ok(0) };
        let (mut pull, total) =
            (Pull::new(self, values, own.id), own.len().await.map_err(|it| it.to_string())?);
        pull.run(total, async |offset, len| own.read_chunk(offset, len).await).await?;
        Ok(pull.fetched.get())
    }

    /// Fetches values whose stored copies are damaged. Returns how many it has got.
    pub(super) async fn pull_damaged(&self, group: GroupId, wanted: &[Wanted]) -> Pulled {
        let Some(values) = self.values() else { return Pulled::default() };
        let mut pull =
            Pull::new(self, values, SnapshotId { group, slot: Slot(u64::MAX), ..SnapshotId::default() });
        (pull.peers, pull.replaces) = (self.peers_of(group), true);
        let _ = pull.fetch_all(wanted).await;
        Pulled { fetched: pull.fetched.get(), has_denials: 0 < pull.missing.get() }
    }

    /// The other nodes that may have the group's data.
    pub(super) fn peers_of(&self, id: GroupId) -> Vec<NodeId> {
        let Some((directory, group)) = self.directory.as_ref().zip(self.group(id)) else { return Vec::new() };
        let all = if id == GROUP_ONE {
            directory.membership().latest().membership.nodes()
        } else {
            group.placement.positions()
        };
        all.iter().filter(|node| *node != directory.config().node.id).collect()
    }

    /// Sends a request to a peer. Returns the response, or `None` after a timeout.
    pub(super) async fn request(
        &self,
        group: GroupId,
        peer: NodeId,
        tag: u8,
        request: &[u8],
    ) -> Option<Bytes> {
        let pulls = &self.pulls;
        let (number, response) =
            (pulls.requests.replace(pulls.requests.get() + 1), Rc::new(Response::default()));
        pulls.open.borrow_mut().insert((number, peer), response.clone());
        self.send_to(group, peer, [&[tag][..], &number.to_le_bytes(), request].concat()).await;
        // The peer's rate limit may be as low as this node's.
        let rate = self.options.read_bytes_per_second;
        let queued = ((SERVED_MAX * self.chunk_bytes()) as u64 * 1000).checked_div(rate).unwrap_or(0);
        env::timeout(TIMEOUT + Duration::from_millis(queued), response.bell.rung()).await;
        pulls.open.borrow_mut().remove(&(number, peer));
        response.bytes.take()
    }

    pub(super) fn chunk_bytes(&self) -> usize {
        self.directory.as_ref().map_or(CHUNK_BYTES, |directory| directory.config().raft.snapshot_piece_bytes)
    }

    async fn send_to(&self, group: GroupId, to: NodeId, message: Vec<u8>) {
        self.tell(Kept::Send { group, to: [to].into_iter().collect(), body: Body::new(message.into()) })
            .await;
    }

    /// Handles a request or response of this module. Returns false for a message of another module.
    pub(super) fn take_pull_message(self: &Rc<Self>, group: GroupId, from: NodeId, message: &Bytes) -> bool {
        let mut rest = message.clone();
        match (rest.try_get_u8(), rest.try_get_u64_le()) {
            (Ok(tag), Ok(request)) if REQUESTS.contains(&tag) && self.pulls.served.get() < SERVED_MAX => {
                self.pulls.served.update(|count| count + 1);
                let core = self.clone();
                env::detach(async move {
                    let response = match tag {
                        REQUEST => core.read_values(group, rest).await,
                        FIND_REQUEST => core.find_bodies(group, rest).await,
                        BODY_REQUEST => core.read_body(group, rest).await,
                        OFFERS_REQUEST => core.offers(group, rest).await,
                        SIZE_REQUEST => core.snapshot_size(group),
                        _ => core.read_chunk(group, rest).await,
                    };
                    if let Some(bytes) = response {
                        core.send_to(group, from, [&[RESPONSE][..], &request.to_le_bytes(), &bytes].concat())
                            .await;
                    }
                    core.pulls.served.update(|count| count - 1);
                });
            }
            (Ok(RESPONSE), Ok(request)) => {
                if let Some(response) = self.pulls.open.borrow().get(&(request, from)) {
                    response.bytes.set(Some(rest));
                    response.bell.ring();
                }
            }
            (tag, _) => return tag.is_ok_and(|tag| REQUESTS.contains(&tag)),
        }
        true
    }

    async fn read_values(&self, group: GroupId, mut request: Bytes) -> Option<Vec<u8>> {
        let (slot, offset) = (Slot(request.try_get_u64_le().ok()?), request.try_get_u64_le().ok()?);
        let (values, most) = (self.segments.as_ref()?.files.values.clone(), self.chunk_bytes());
        // Both lookups are made for their side effect: they mark the snapshot and the export as in use, which
        // retains their values.
        self.snapshot_sets.borrow_mut().get_mut(&group).and_then(|set| set.ask(Some(slot), env::now()));
        self.export(group);
        let read = move || {
            let (mut out, mut skip) = (Vec::new(), offset as usize);
            for digest in request.as_chunks().0.iter().take(DIGESTS_MAX) {
                let value =
                    (out.len() < most).then(|| values.get(group, &ValueDigest(*digest)).ok()).flatten();
                let Some(rest) = value.as_ref().and_then(|value| value.get(std::mem::take(&mut skip)..))
                else {
                    break;
                };
                out.extend_from_slice(&rest[..rest.len().min(most - out.len())]);
            }
            Ok(out)
        };
        let bytes = env::unblock_apart(read).await.ok()?;
        self.read_pace.spend(bytes.len()).await;
        self.counts.of(group, |tally| tally.shipped_bytes += bytes.len() as u64);
        Some(bytes)
    }
}

/// The result of asking the peers for damaged values.
#[derive(Default)]
pub(super) struct Pulled {
    pub fetched: usize,
    /// Some value is unknown to all peers that have answered.
    pub has_denials: bool,
}

impl<'a> Pull<'a> {
    fn new(core: &'a Core, values: &'a Values, id: SnapshotId) -> Pull<'a> {
        let (peers, source, silent, referenced, missing, fetched, replaces) = Default::default();
        Pull { core, values, id, peers, source, silent, referenced, missing, fetched, replaces }
    }

    /// Fetches the values of a snapshot of `total` bytes. `read` returns a range of that snapshot.
    async fn run(
        &mut self,
        total: u64,
        read: impl AsyncFnMut(u64, usize) -> std::io::Result<Bytes>,
    ) -> Result<(), String> {
        let outcome = self.fetch_referenced(total, read).await;
        self.values.hold_for(self.id.group, self.id.slot, &self.referenced.take());
        outcome
    }

    /// Scans the snapshot for stubs, and fetches the values that this node lacks.
    async fn fetch_referenced(
        &mut self,
        total: u64,
        mut read: impl AsyncFnMut(u64, usize) -> std::io::Result<Bytes>,
    ) -> Result<(), String> {
        let mut inspection = Inspection::of_any();
        inspection.take_values();
        for offset in (0..total).step_by(CHUNK_BYTES) {
            let chunk = read(offset, CHUNK_BYTES.min((total - offset) as usize)).await;
            let chunk = chunk.map_err(|error| error.to_string())?;
            if offset == 0 && !uses_stubs(&chunk) {
                return Ok(());
            }
            inspection.feed(&chunk).map_err(|damage| damage.to_string())?;
            let mut wanted = inspection.take_values();
            wanted.retain(|(digest, _)| !self.hold(digest));
            if !wanted.is_empty() {
                self.find_peers(&inspection);
                self.fetch_all(&wanted).await?;
            }
            env::yield_if_needed().await;
        }
        match self.missing.get() {
            0 => Ok(()),
            count => Err(format!(
                "no peer has {count} of its values any more; the transfer continues with a newer checkpoint"
            )),
        }
    }

    /// Takes a reference on a value if this node has it. Returns whether it does.
    fn hold(&self, digest: &ValueDigest) -> bool {
        let is_stored = self.values.acquire(self.id.group, digest);
        self.referenced.borrow_mut().extend(is_stored.then_some(*digest));
        is_stored
    }

    /// Lists the peers to ask. The leader comes first, because the received snapshot is probably its own.
    fn find_peers(&mut self, inspection: &Inspection) {
        let Some(group) = self.core.group(self.id.group).filter(|_| self.peers.is_empty()) else { return };
        let members = Members::decode(inspection.snapshot_meta().members.bytes());
        let named =
            members.as_ref().and_then(Members::now).map(|(_, now)| now.nodes().without(now.witnesses));
        let leader = NodeId(group.status.leader.get() as u8);
        let all = NodeSet(named.unwrap_or(group.class.members).0 | group.class.members.0);
        let me = self.core.directory.as_ref().map(|directory| directory.config().node.id);
        let others = all.iter().filter(|node| *node != leader);
        self.peers =
            [leader].into_iter().chain(others).filter(|node| node.0 != 0 && Some(*node) != me).collect();
    }

    /// Splits `wanted` into requests of about one chunk each, and runs up to `WINDOW` of them concurrently.
    async fn fetch_all(&self, wanted: &[Wanted]) -> Result<(), String> {
        let rest = Cell::new(wanted);
        let next = || {
            let (mut bytes, most) = (0, self.core.chunk_bytes());
            let fits = |(_, len): &&Wanted| {
                bytes += *len as usize;
                bytes <= most.max(*len as usize)
            };
            let (now, later) =
                rest.get().split_at(rest.get().iter().take(DIGESTS_MAX).take_while(fits).count());
            rest.set(later);
            (!now.is_empty()).then_some(now)
        };
        let work = |_| async {
            while let Some(some) = next() {
                self.fetch(some).await.inspect_err(|_| rest.set(&[]))?;
            }
            Ok(())
        };
        env::join_all((0..WINDOW).map(work)).await.into_iter().collect()
    }

    /// Fetches the values in order. Skips a value that every responsive peer lacks.
    async fn fetch(&self, mut wanted: &[Wanted]) -> Result<(), String> {
        let (mut partial, mut failures, mut denials) = (Vec::new(), 0, NodeSet::default());
        let mut source = self.source.get();
        while let Some((_, len)) = wanted.first() {
            if self.core.is_dropped(self.id.group) {
                return Err("the group was dropped".into());
            }
            if self.core.installs.is_superseded(self.id) {
                return Err("a newer checkpoint has arrived; the transfer continues with that".into());
            }
            if ROUNDS_MAX * self.peers.len() <= failures {
                if denials.is_empty() {
                    return Err("no peer sends its values".into());
                }
                self.missing.update(|count| count + 1);
                (wanted, failures, denials) = (&wanted[1..], 0, NodeSet::default());
                continue;
            }
            let peer = self.peers[source % self.peers.len()];
            let is_useless =
                denials.contains(peer) || !denials.is_empty() && self.silent.borrow().contains(&peer);
            let response = if is_useless { None } else { self.request(peer, partial.len(), wanted).await };
            let is_progress = response.as_ref().is_some_and(|bytes| !bytes.is_empty());
            partial.extend_from_slice(response.as_deref().unwrap_or_default());
            let stored = self.store(&mut partial, wanted).await?;
            wanted = &wanted[stored..];
            if 0 < stored {
                self.source.set(source);
                (failures, denials) = (0, NodeSet::default());
            } else if !is_progress || *len as usize <= partial.len() {
                denials = NodeSet(denials.0 | response.map_or(0, |_| NodeSet::from_iter([peer]).0));
                (partial, source) = (Vec::new(), source + 1);
                failures += 1;
            }
        }
        Ok(())
    }

    /// Takes the complete and correct values from the beginning of `bytes`, and returns their number.
    async fn store(&self, bytes: &mut Vec<u8>, wanted: &[Wanted]) -> Result<usize, String> {
        if self.values.is_disk_behind() {
            self.core.write_values(false).await.map_err(|error| error.to_string())?;
        }
        let (mut rest, mut count) = (&bytes[..], 0);
        for (digest, len) in wanted {
            let Some(value) = rest.get(..*len as usize).filter(|value| ValueDigest::of(value) == *digest)
            else {
                break;
            };
            if self.replaces {
                self.values.replace(self.id.group, digest, value);
            } else {
                self.values.put(self.id.group, digest, value);
                self.referenced.borrow_mut().push(*digest);
            }
            self.fetched.update(|count| count + 1);
            (rest, count) = (&rest[value.len()..], count + 1);
        }
        let used = bytes.len() - rest.len();
        self.core.counts.of(self.id.group, |tally| tally.taken_bytes += used as u64);
        bytes.drain(..used);
        Ok(count)
    }

    async fn request(&self, peer: NodeId, offset: usize, wanted: &[Wanted]) -> Option<Bytes> {
        let mut message = Vec::new();
        [self.id.slot.0, offset as u64].into_iter().for_each(|number| message.put_u64_le(number));
        wanted.iter().for_each(|(digest, _)| message.put_slice(&digest.0));
        let bytes = self.core.request(self.id.group, peer, REQUEST, &message).await;
        let mut silent = self.silent.borrow_mut();
        match bytes {
            Some(_) => silent.remove(&peer),
            None => silent.insert(peer),
        };
        bytes
    }
}
