//! The worker of the continuous backup that takes checkpoints and uploads them in *parts*. In between, it
//! compares the *ledger* (this node's record of what was shipped) with the objects at the destination, and
//! deletes objects that are too old.
//!
//! A checkpoint is either full, or a *delta* on the one before it, its *base*. A full checkpoint and the
//! deltas that follow it are a *chain*.

use super::super::protocol::{Fingerprinting, STALL_MAX};
use super::certificates::collect::{self, Outcome};
use super::certificates::{Certificate, Claim, Signers};
use super::client::DestinationClient;
use super::compare::Comparer;
use super::deduplication::{Baseline, Deduplicator, Packed};
use super::objects::{Checkpoint, Contents};
use super::shipping::{Job, Shipping};
use super::{Failure, Kind, failure, retention};
use bytes::Bytes;
use quorate_core::base::{GroupId, SortedMap, lock};
use quorate_replica::groups::Group;
use quorate_replica::groups::captures::{Capture, CaptureItem, Marker};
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
const NO_QUORUM: &str = "it has no leader or no quorum";
const UNSIGNED: &str = "too few of its members have confirmed the state";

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
        let signers = lock(&shipping.ledger).signers(group);
        let outcome = self.take(shipping, &mut checkpoint, signers.as_ref()).await;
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
        let ledger = &mut *lock(&shipping.ledger);
        self.comparer.checkpointed(ledger, checkpoint);
        if signers.is_some() {
            ledger.signed_checkpoint(&checkpoint);
        }
        self.bases.extend(baseline.map(|baseline| (group, (checkpoint, Rc::new(baseline)))));
        shipping.signals.news.ring();
    }

    /// Takes a checkpoint, and fills in `checkpoint` as it goes. Returns what the next one needs to be a
    /// delta on it.
    async fn take(
        &mut self,
        shipping: &Shipping,
        checkpoint: &mut Checkpoint,
        signers: Option<&Arc<Signers>>,
    ) -> Result<Option<Baseline>, Failure> {
        let (id, began) = (GroupId(checkpoint.group), env::now());
        let gone = || failure(Kind::Unhealthy, format!("group {id} has left this node"));
        let group =
            shipping.access.directory.latest().all.get(&id).filter(|_| !shipping.is_stopped()).cloned();
        let group = group.ok_or_else(gone)?;
        begin_capture(shipping, &group, signers).await?;
        let item =
            || lock(&shipping.capture).as_ref().map(Capture::next).ok_or("the destination is too slow");
        let (mut next, mut fingerprinting) =
            (next_chunk(id, item).await?, signers.map(|_| Fingerprinting::default()));
        let state = next.as_deref().and_then(|head| quorate_store::id_of(head).ok()).ok_or_else(gone)?;
        (checkpoint.slot, checkpoint.timestamp_ms) = (state.slot.0, state.stamp.0);
        let base = self.bases.get(&id.0).filter(|(earlier, _)| earlier.slot < checkpoint.slot).cloned();
        let (mut deduplicator, mut part) =
            (Deduplicator::new(state, base.as_ref().map(|(_, it)| it.clone())), Vec::new());
        while let Some(chunk) = next {
            deduplicator.feed(&chunk);
            fingerprinting
                .iter_mut()
                .try_for_each(|it| it.feed(&chunk).map(drop))
                .map_err(|why| failed(id, why))?;
            part.append(&mut deduplicator.output());
            if PART_BYTES <= part.len() {
                self.put_part(checkpoint, &mut part).await?;
            }
            next = next_chunk(id, item).await?;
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
        let mut contents = Contents::default();
        if let Some((signers, fingerprinting)) = signers.zip(fingerprinting) {
            let claim = Claim::of_checkpoint(
                checkpoint,
                fingerprinting.finish(id).map_err(|why| failed(id, why))?.digest,
            );
            let within = STALL_MAX + 10 * env::since(began);
            contents.certificate = Some(
                certify(shipping, (claim, signers.clone()), within)
                    .await
                    .ok_or_else(|| failed(id, UNSIGNED))?,
            );
        }
        self.client.put(&checkpoint.name(), contents, &[]).await.map(|()| baseline)
    }

    /// Uploads `bytes` as the next part, and clears the buffer.
    async fn put_part(&mut self, checkpoint: &mut Checkpoint, bytes: &mut Vec<u8>) -> Result<(), Failure> {
        checkpoint.parts += 1;
        self.client.put(&checkpoint.part(checkpoint.parts - 1), Contents::default(), bytes).await?;
        bytes.clear();
        Ok(())
    }
}

fn failed(group: GroupId, why: impl std::fmt::Display) -> Failure {
    failure(Kind::Unhealthy, format!("cannot take a checkpoint of group {group}: {why}"))
}

/// Makes this node's replica, and those of the `signers`, capture the group's state.
async fn begin_capture(
    shipping: &Shipping,
    group: &Group,
    signers: Option<&Arc<Signers>>,
) -> Result<(), Failure> {
    let (marker, is_ordered) =
        (Marker(env::random_bytes()), group.class.protocol.capabilities().is_byzantine());
    if let Some(signers) = signers
        && !collect::arm(shipping, signers, group.id.0, marker.hash()).await
    {
        return Err(failed(group.id, NO_QUORUM));
    }
    *lock(&shipping.capture) = Some(group.store.captures.arm_yielding(marker.hash(), is_ordered));
    let captures = group.store.captures.clone();
    shipping.access.caller.call(group.id, marker.batch(), is_ordered, move |result| {
        if result.is_err() {
            captures.give_up(marker.hash(), NO_QUORUM.into());
        }
    });
    Ok(())
}

/// Waits until the other members have read their states, and signed the claim.
async fn certify(shipping: &Shipping, claim: (Claim, Arc<Signers>), within: Duration) -> Option<Certificate> {
    let claims = [claim];
    let collect = async || Certificate::collect(shipping, &claims).await;
    let is_final = |(_, outcomes): &(_, Vec<Outcome>)| outcomes != &[Outcome::Open] || shipping.is_stopped();
    let (certificate, outcomes) = env::poll(within, PAUSE, collect, is_final).await;
    (outcomes == [Outcome::Certified]).then_some(certificate)
}

/// The next bytes of a captured state. `None` at its end.
pub(super) async fn next_chunk(
    group: GroupId,
    item: impl Fn() -> Result<Option<CaptureItem>, &'static str>,
) -> Result<Option<Bytes>, Failure> {
    let (began, failed) = (env::now(), |why: &str| failed(group, why));
    loop {
        match item().map_err(failed)? {
            Some(CaptureItem::Chunk(chunk)) => return Ok(Some(chunk)),
            Some(CaptureItem::End) => return Ok(None),
            Some(CaptureItem::Failed(why)) => return Err(failed(&why)),
            None if SILENCE_MAX < env::since(began) => return Err(failed(NO_QUORUM)),
            None => env::sleep(POLL_PAUSE.max(env::since(began) / 16)).await,
        }
    }
}
