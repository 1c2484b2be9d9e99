//! The two threads that write to the destination. One ships the log. The other takes checkpoints, and deletes what is too old.

use super::super::deployment::Deployment;
use super::agent::{GENESIS, Shipping, Worker};
use super::objects::{Checkpoint, Description, LOG, NODES, Recipients};
use super::{Destination, Failure, Kind, Plan, failure, retention};
use crate::groups::captures::{Marker, Piece};
use crate::snapshot_files::format::{Baseline, Encoder};
use crate::status::audit::now_ms;
use crate::sync::env;
use bytes::Bytes;
use quorate_core::base::{GROUP_ONE, GroupId, SortedMap, lock};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

const LOG_PERIOD: Duration = Duration::from_secs(2);
/// Without entries, an object only says how far the backup reaches.
const IDLE_PERIOD: Duration = Duration::from_secs(4);
const DESCRIPTION_PERIOD: Duration = Duration::from_secs(3600);
const RETENTION_PERIOD: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_millis(100);
const POLL_PAUSE: Duration = Duration::from_millis(1);
/// A checkpoint fails if its group sends nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(15);
const PART_BYTES: usize = 8 << 20;

pub(super) fn start(shipping: &Arc<Shipping>) -> std::io::Result<()> {
    for (name, job) in [("backup-log", ship_log as fn(&Shipping)), ("backup-state", ship_checkpoints)] {
        let shipping = shipping.clone();
        std::thread::Builder::new().name(name.into()).spawn(move || job(&shipping))?;
    }
    Ok(())
}

/// One thread's access to the destination.
struct Uploader<'a> {
    shipping: &'a Shipping,
    worker: &'a Worker,
    /// With the plan that they were made from.
    link: Option<(Plan, Destination, Recipients)>,
}

impl Uploader<'_> {
    fn is_running(&self) -> bool {
        self.shipping.is_stopped.get() == 0
    }

    fn with<T>(
        &mut self,
        request: impl FnOnce(&Destination, &Recipients) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let plan = lock(&self.shipping.ledger).plan.clone();
        self.worker.busy_ms.set(now_ms());
        let connect = || {
            let destination = Destination::parse(&plan.to, plan.credentials_file.as_deref())?;
            destination.claim(&self.shipping.access.directory.config().cluster.id.to_string(), false)?;
            Ok((plan.clone(), destination, Recipients::parse(&plan.recipients)?))
        };
        let link = self.link.take().filter(|(known, ..)| *known == plan).map_or_else(connect, Ok);
        let outcome = link.and_then(|link| request(&link.1, &link.2).inspect(|_| self.link = Some(link)));
        self.worker.busy_ms.set(0);
        outcome
    }

    fn put(&mut self, name: &str, rows: Vec<super::objects::Row>, payload: &[u8]) -> Result<(), Failure> {
        let sent = self.with(|destination, recipients| {
            let bytes = recipients.seal(name, rows, payload);
            destination.put(name, &bytes).map(|()| bytes.len())
        });
        self.worker.sent_bytes.add(sent? as u64);
        Ok(())
    }

    fn note<T>(&self, outcome: Result<T, Failure>) -> Option<T> {
        self.shipping.failures.add(outcome.is_err().into());
        *lock(&self.worker.error) = outcome.as_ref().err().map(ToString::to_string);
        outcome.ok()
    }

    fn describe_node(&mut self) -> Result<(), Failure> {
        let directory = &self.shipping.access.directory;
        let deployment = Deployment::of(directory.config(), &directory.roster().latest().membership);
        let description = Description {
            written_ms: now_ms(),
            genesis: lock(&GENESIS).clone().unwrap_or_default(),
            deployment,
        };
        let text = serde_json::to_vec(&description).expect("plain data");
        self.put(&format!("{NODES}/{}", directory.config().node.id), Vec::new(), &text)
    }

    /// Returns whether more is waiting. `last` is the time in the last name, and when that object was sent.
    fn ship_entries(&mut self, last: &mut (u64, Instant)) -> Result<bool, Failure> {
        let (content, has_more) = lock(&self.shipping.ledger).next_rows(now_ms());
        if content.is_empty()
            || content.iter().all(|(_, runs)| runs.is_empty()) && last.1.elapsed() < IDLE_PERIOD
        {
            return Ok(false);
        }
        let (mut rows, mut payload) = (Vec::new(), Vec::new());
        for (mut row, runs) in content {
            if !runs.is_empty() {
                let block = lz4_flex::block::compress(
                    &Vec::from_iter(runs.iter().map(|run| &run.bytes[..])).concat(),
                );
                row.stored_bytes = block.len() as u32;
                payload.extend_from_slice(&block);
            }
            rows.push(row);
        }
        *last = (now_ms().max(last.0 + 1), Instant::now());
        let name = format!("{LOG}/{:013}-{}", last.0, self.shipping.access.directory.config().node.id);
        self.put(&name, rows.clone(), &payload)?;
        lock(&self.shipping.ledger).shipped(&rows);
        Ok(has_more)
    }

    /// The next bytes of the captured state. `None` at its end.
    fn next_chunk(&self, group: GroupId) -> Result<Option<Bytes>, Failure> {
        let (began, failed) = (Instant::now(), |why: &str| {
            failure(Kind::Unhealthy, format!("cannot take a checkpoint of group {group}: {why}"))
        });
        loop {
            let piece = lock(&self.shipping.capture)
                .as_ref()
                .ok_or_else(|| failed("the destination is too slow"))?
                .next();
            match piece {
                Some(Piece::Chunk(chunk)) => return Ok(Some(chunk)),
                Some(Piece::End) => return Ok(None),
                Some(Piece::Failed(why)) => return Err(failed(&why)),
                None if SILENCE_MAX < began.elapsed() => return Err(failed("it has no leader or no quorum")),
                None => std::thread::sleep(POLL_PAUSE),
            }
        }
    }

    /// Fills in `checkpoint` as it goes. Returns what the next one needs to be a delta on it.
    fn take_checkpoint(
        &mut self,
        checkpoint: &mut Checkpoint,
        base: Option<&Base>,
    ) -> Result<Option<Baseline>, Failure> {
        let (access, id) = (&self.shipping.access, GroupId(checkpoint.group));
        let gone = || failure(Kind::Unhealthy, format!("group {id} has left this node"));
        let group = access.directory.latest().all.get(&id).cloned().ok_or_else(gone)?;
        let (marker, is_ordered) =
            (Marker(env::random_bytes()), group.class.protocol.capabilities().is_byzantine());
        *lock(&self.shipping.capture) = Some(group.store.captures.arm_yielding(marker.hash(), is_ordered));
        let captures = group.store.captures.clone();
        access.caller.call(id, marker.batch(), is_ordered, move |result| {
            if result.is_err() {
                captures.give_up(marker.hash(), "it has no leader or no quorum".into());
            }
        });
        let mut next = self.next_chunk(id)?;
        let state = next.as_deref().and_then(|head| quorate_store::id_of(head).ok()).ok_or_else(gone)?;
        (checkpoint.slot, checkpoint.stamp_ms) = (state.slot.0, state.stamp.0);
        let base = base.filter(|(earlier, _)| earlier.slot < checkpoint.slot);
        let (mut encoder, mut part) =
            (Encoder::new(state, base.map(|(_, baseline)| baseline.clone())), Vec::new());
        while let Some(chunk) = next {
            encoder.feed(&chunk);
            part.append(&mut encoder.output());
            if PART_BYTES <= part.len() {
                self.put_part(checkpoint, &std::mem::take(&mut part))?;
            }
            next = self.next_chunk(id)?;
        }
        if group.told.repairing.get() != 0 {
            return Err(failure(Kind::Unhealthy, format!("group {id} is being repaired on this node")));
        }
        encoder.choose(true);
        let root = base.filter(|_| encoder.is_delta() == Some(true)).map(|(earlier, _)| earlier.root_ms);
        checkpoint.root_ms = root.unwrap_or(checkpoint.taken_ms);
        let (rest, _, baseline) = encoder.finish();
        self.put_part(checkpoint, &[part, rest].concat())?;
        self.put(&checkpoint.name(), Vec::new(), &[]).map(|()| baseline)
    }

    fn put_part(&mut self, checkpoint: &mut Checkpoint, bytes: &[u8]) -> Result<(), Failure> {
        checkpoint.parts += 1;
        self.put(&checkpoint.part(checkpoint.parts - 1), Vec::new(), bytes)
    }
}

/// A group's last checkpoint, with the fingerprints of its records.
type Base = (Checkpoint, Rc<Baseline>);

fn ship_log(shipping: &Shipping) {
    let mut uploader = Uploader { shipping, worker: &shipping.workers[0], link: None };
    let (mut described, mut last) = (None::<Instant>, (0, Instant::now()));
    while uploader.is_running() {
        let began = Instant::now();
        // That also shows whether the destination works again, while other nodes ship all groups.
        let outcome = match described.filter(|at| at.elapsed() < DESCRIPTION_PERIOD) {
            Some(_) => Ok(()),
            None => uploader.describe_node().map(|()| described = Some(began)),
        };
        let outcome = outcome.and_then(|()| uploader.ship_entries(&mut last));
        let has_more = uploader.note(outcome);
        described = described.filter(|_| has_more.is_some());
        // A fraction of the buffer is left to the time that a report takes to reach the other members.
        let (used, limit) =
            (&shipping.access.directory.storage().unshipped_bytes, lock(&shipping.ledger).plan.buffer_bytes);
        while has_more != Some(true) && began.elapsed() < LOG_PERIOD {
            std::thread::sleep(PAUSE);
            if has_more.is_some() && limit / 16 < used.get() {
                break;
            }
        }
    }
}

fn ship_checkpoints(shipping: &Shipping) {
    let mut uploader = Uploader { shipping, worker: &shipping.workers[1], link: None };
    let (mut bases, mut cleaned) = (SortedMap::<u32, Base>::new(), Instant::now());
    let directory = &shipping.access.directory;
    while uploader.is_running() {
        let (ledger, now) = (lock(&shipping.ledger), now_ms());
        // Retention may delete any checkpoint but the newest.
        bases.retain(|group, (base, _)| ledger.own_checkpoint_ms(*group) == Some(base.taken_ms));
        let (due, retention_ms) = (Vec::from_iter(ledger.checkpoints_due(now)), ledger.plan.retention_ms);
        let cleans = ledger.ships(GROUP_ONE.0, now)
            && RETENTION_PERIOD.min(Duration::from_millis(retention_ms / 4)) < cleaned.elapsed();
        drop(ledger);
        for (group, _) in due.iter().filter(|(_, may_try)| *may_try && shipping.is_stopped.get() == 0) {
            let mut checkpoint = Checkpoint {
                group: *group,
                taken_ms: now_ms(),
                node: directory.config().node.id.0,
                ..Checkpoint::default()
            };
            let outcome = uploader.take_checkpoint(&mut checkpoint, bases.get(group));
            *lock(&shipping.capture) = None;
            let Some(baseline) = uploader.note(outcome) else {
                lock(&shipping.ledger).checkpoint_failed(*group, now_ms());
                // Retention deletes what is left, but only after a day.
                let _ = uploader.with(|destination, _| retention::delete(destination, &checkpoint));
                continue;
            };
            lock(&shipping.ledger).checkpointed(checkpoint);
            bases.extend(baseline.map(|baseline| (*group, (checkpoint, Rc::new(baseline)))));
        }
        if cleans {
            let (catalog, worker) = (directory.latest().catalog.clone(), uploader.worker);
            let outcome = uploader.with(|destination, _| {
                retention::clean(
                    destination,
                    (now, retention_ms),
                    &|group| catalog.has_dropped(GroupId(group)),
                    &|| worker.busy_ms.set(now_ms()),
                )
            });
            (_, cleaned) = (uploader.note(outcome), Instant::now());
        } else if due.is_empty() && !lock(&shipping.ledger).ships(GROUP_ONE.0, now) {
            uploader.note(Ok(()));
        }
        std::thread::sleep(5 * PAUSE);
    }
}
