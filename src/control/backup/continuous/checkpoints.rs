//! The worker of the continuous backup that takes checkpoints and uploads them in *parts*. In between, it
//! compares the *ledger* (this node's record of what was shipped) with the objects at the destination, and
//! deletes objects that are too old.
//!
//! A checkpoint is either full, or a *delta* on the one before it, its *base*. A full checkpoint and the
//! deltas that follow it are a *chain*.

use super::client::DestinationClient;
use super::compare::Comparer;
use super::deduplication::{Baseline, Deduplicator, Packed};
use super::objects::Checkpoint;
use super::shipping::{Job, Shipping};
use super::{Failure, Kind, failure, retention};
use bytes::Bytes;
use quorate_core::base::{GroupId, SortedMap, lock};
use quorate_replica::groups::captures::{CaptureItem, Marker};
use quorate_replica::status::audit::now_ms;
use quorate_replica::sync::env;
use quorate_runtime::io::driver::Doorbell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(250);
const POLL_PAUSE: Duration = Duration::from_millis(1);
/// A checkpoint fails if its group sends nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(15);
const PART_BYTES: usize = 8 << 20;

/// A group's last checkpoint, with the fingerprints of its records.
type Base = (Checkpoint, Rc<Baseline>);

struct StateWorker {
    client: DestinationClient,
    comparer: Comparer,
    bases: SortedMap<u32, Base>,
}

pub(super) async fn run(shipping: Arc<Shipping>) {
    let client = DestinationClient::new(shipping.clone(), Job::State);
    let mut worker = StateWorker { client, comparer: Comparer::default(), bases: SortedMap::new() };
    while !shipping.is_stopped() {
        worker.round(&shipping).await;
        env::sleep(PAUSE).await;
    }
}

impl StateWorker {
    /// The groups that may get a checkpoint now, and whether any other waits for one.
    fn due(&mut self, shipping: &Shipping) -> (Vec<u32>, bool) {
        let (ledger, now) = (lock(&shipping.ledger), now_ms());
        self.bases.retain(|_, (base, _)| ledger.may_build_on(base, now));
        let (ready, waiting): (Vec<_>, Vec<_>) =
            ledger.checkpoints_due(now).partition(|(_, may_try)| *may_try);
        (ready.into_iter().map(|(group, _)| group).collect(), !waiting.is_empty())
    }

    /// Compares with the destination if that is due, and then takes the checkpoints that are due.
    async fn round(&mut self, shipping: &Shipping) {
        let (mut due, mut is_waiting) = self.due(shipping);
        // Compare first, because a delta needs its base, and repairing a loss needs to know what is left.
        if self.comparer.is_due(shipping, !due.is_empty()) {
            let outcome = self.comparer.run(&mut self.client).await;
            (due, is_waiting) = self.due(shipping);
            // A checkpoint's error stays visible until that checkpoint is retried.
            if outcome.is_err() || !is_waiting {
                self.client.note(outcome);
            }
        }
        if !self.comparer.knows_checkpoints() {
            return;
        }
        for group in due {
            self.checkpoint(shipping, group).await;
        }
        if !is_waiting {
            self.client.shrink();
        }
    }

    async fn checkpoint(&mut self, shipping: &Shipping, group: u32) {
        let node = shipping.access.directory.config().node.id.0;
        let mut checkpoint = Checkpoint { group, taken_ms: now_ms(), node, ..Checkpoint::default() };
        let outcome = self.take(shipping, &mut checkpoint).await;
        *lock(&shipping.capture) = None;
        let Some(baseline) = self.client.note(outcome) else {
            lock(&shipping.ledger).checkpoint_failed(group, now_ms());
            if 0 < checkpoint.parts {
                // Its leftover parts would look like a missing link of the chain, so start a new chain.
                self.bases.remove(&group);
                // Retention would delete the leftover parts too, but only after a day.
                let _ = retention::delete(&mut self.client, &checkpoint).await;
            }
            return;
        };
        self.comparer.checkpointed(&mut lock(&shipping.ledger), checkpoint);
        self.bases.extend(baseline.map(|baseline| (group, (checkpoint, Rc::new(baseline)))));
        shipping.signals.news.ring();
    }

    /// Takes a checkpoint, and fills in `checkpoint` as it goes. Returns what the next one needs to be a
    /// delta on it.
    async fn take(
        &mut self,
        shipping: &Shipping,
        checkpoint: &mut Checkpoint,
    ) -> Result<Option<Baseline>, Failure> {
        let (access, id) = (&shipping.access, GroupId(checkpoint.group));
        let gone = || failure(Kind::Unhealthy, format!("group {id} has left this node"));
        let group = access
            .directory
            .latest()
            .all
            .get(&id)
            .filter(|_| !shipping.is_stopped())
            .cloned()
            .ok_or_else(gone)?;
        let (marker, is_ordered) =
            (Marker(env::random_bytes()), group.class.protocol.capabilities().is_byzantine());
        *lock(&shipping.capture) = Some(group.store.captures.arm_yielding(marker.hash(), is_ordered));
        let captures = group.store.captures.clone();
        access.caller.call(id, marker.batch(), is_ordered, move |result| {
            if result.is_err() {
                captures.give_up(marker.hash(), "it has no leader or no quorum".into());
            }
        });
        let mut next = next_chunk(shipping, id).await?;
        let state = next.as_deref().and_then(|head| quorate_store::id_of(head).ok()).ok_or_else(gone)?;
        (checkpoint.slot, checkpoint.timestamp_ms) = (state.slot.0, state.stamp.0);
        let base = self.bases.get(&id.0).filter(|(earlier, _)| earlier.slot < checkpoint.slot).cloned();
        let (mut deduplicator, mut part) =
            (Deduplicator::new(state, base.as_ref().map(|(_, it)| it.clone())), Vec::new());
        while let Some(chunk) = next {
            deduplicator.feed(&chunk);
            part.append(&mut deduplicator.output());
            if PART_BYTES <= part.len() {
                self.put_part(checkpoint, &mut part).await?;
            }
            next = next_chunk(shipping, id).await?;
        }
        if group.status.repairing.get() != 0 {
            return Err(failure(Kind::Unhealthy, format!("group {id} is being repaired on this node")));
        }
        let Packed { rest, is_delta, baseline } = deduplicator.finish();
        checkpoint.root_ms = match base {
            Some((earlier, _)) if is_delta => earlier.root_ms,
            _ => checkpoint.taken_ms,
        };
        part.extend(rest);
        self.put_part(checkpoint, &mut part).await?;
        self.client.put(&checkpoint.name(), Vec::new(), &[]).await.map(|()| baseline)
    }

    /// Uploads `bytes` as the next part, and clears the buffer.
    async fn put_part(&mut self, checkpoint: &mut Checkpoint, bytes: &mut Vec<u8>) -> Result<(), Failure> {
        checkpoint.parts += 1;
        self.client.put(&checkpoint.part(checkpoint.parts - 1), Vec::new(), bytes).await?;
        bytes.clear();
        Ok(())
    }
}

/// The next bytes of the captured state. `None` at its end.
async fn next_chunk(shipping: &Shipping, group: GroupId) -> Result<Option<Bytes>, Failure> {
    let began = env::now();
    let failed =
        |why: &str| failure(Kind::Unhealthy, format!("cannot take a checkpoint of group {group}: {why}"));
    loop {
        let item =
            lock(&shipping.capture).as_ref().ok_or_else(|| failed("the destination is too slow"))?.next();
        match item {
            Some(CaptureItem::Chunk(chunk)) => return Ok(Some(chunk)),
            Some(CaptureItem::End) => return Ok(None),
            Some(CaptureItem::Failed(why)) => return Err(failed(&why)),
            None if SILENCE_MAX < env::since(began) => return Err(failed("it has no leader or no quorum")),
            None => env::sleep(POLL_PAUSE.max(env::since(began) / 16)).await,
        }
    }
}
