//! [`Comparer`]: finds the objects that the destination of the continuous backup has lost, by comparing its listings with the *ledger*, this node's record of what was shipped.
//!
//! Requests to a bucket cost money, so it reads only names. Each node checks the marker object that names the
//! cluster, its own description, and the checkpoints of the groups that it ships. The node that ships group 1
//! also counts the log objects, and reads headers only around a loss and before each checkpoint of an
//! eventually consistent group. The same listings serve retention. The
//! pause after a listing grows with its length.
//!
//! A log object's header has one *row* per group, with the slots that it holds. A *stretch* is a run of log
//! objects from one node, with their number. A *chain* is a full checkpoint and the *deltas* that build on
//! it.

use super::client::DestinationClient;
use super::inventory::{Inventory, Key, key_of};
use super::ledger::{Ledger, Progress, Stretch, TAKEOVER_MS};
use super::objects::{self, Checkpoint, NODES, PARTS, Row, numbers};
use super::sequence::{NEIGHBOURS_MS, SequenceCheck};
use super::shipping::Shipping;
use super::{Failure, retention};
use quorate_core::base::{Arrange, GROUP_ONE, SortedMap, SortedSet, lock};
use quorate_replica::status::audit::now_ms;
use quorate_runtime::io::driver::Doorbell;
use std::ops::Range;

const DIRECTORY_PAUSE_MS: u64 = 4000;
const BUCKET_PAUSE_MS: u64 = 60_000;
/// The extra pause for each listed name. This amounts to one request to a bucket every two seconds, the same
/// rate as for the log.
const PAUSE_MS_PER_NAME: u64 = 2;
/// A listing is reused for the checkpoints that begin within this time.
const FRESH_MS: u64 = 1000;
const RETRY_MS: u64 = 2000;
const MARKER_PERIOD_MS: u64 = 24 * 3600 * 1000;

/// The ledger's progress of each group, and whether this node ships the group.
type Records = SortedMap<u32, (Progress, bool)>;

#[derive(Default)]
pub(super) struct Comparer {
    /// When the last comparison ended. `has_failed` is its outcome.
    ended_ms: u64,
    has_failed: bool,
    /// Whether the last comparison listed the checkpoints, which a node does only while it ships a group.
    has_listed: bool,
    log_due_ms: u64,
    /// When this node last wrote the marker object.
    marked_ms: u64,
    /// The checkpoints that can be restored, by group.
    intact: SortedMap<u32, Vec<Checkpoint>>,
    /// Every checkpoint that was ever listed, for as long as its chain is listed.
    known: SortedSet<Key>,
    /// The number of missing objects of each `Stretch` whose loss has been examined.
    examined: SortedMap<(u64, u8), u64>,
    sequences: SequenceCheck,
}

impl Comparer {
    pub fn knows_checkpoints(&self) -> bool {
        self.has_listed && !self.has_failed
    }

    /// Whether to compare now. `precedes_checkpoints` says that checkpoints are about to be taken, which need
    /// a recent listing.
    pub fn is_due(&self, shipping: &Shipping, precedes_checkpoints: bool) -> bool {
        let (now, due_ms) = (now_ms(), shipping.comparison_due_ms.get());
        // The clock may have been set back.
        let waited_ms = now.abs_diff(self.ended_ms);
        match self.has_failed {
            true => RETRY_MS <= waited_ms,
            false => {
                due_ms <= now
                    || shipping.is_comparison_wanted()
                    || precedes_checkpoints && (!self.has_listed || FRESH_MS <= waited_ms)
            }
        }
    }

    pub async fn run(&mut self, client: &mut DestinationClient) -> Result<(), Failure> {
        let shipping = client.shipping.clone();
        let signals = &shipping.signals;
        let request_counts = (signals.comparisons.begin(), signals.doubts.begin());
        let outcome = self.compare(client, &shipping).await;
        (self.ended_ms, self.has_failed) = (now_ms(), outcome.is_err());
        if outcome.is_ok() {
            signals.comparisons.finish(request_counts.0);
            signals.doubts.finish(request_counts.1);
        }
        signals.news.ring();
        outcome
    }

    /// Records a new checkpoint in the ledger. If it repairs a loss, also records the gap that the loss has
    /// left.
    pub fn checkpointed(&mut self, ledger: &mut Ledger, checkpoint: Checkpoint) {
        let (intact, now) = (self.intact.entry(checkpoint.group).or_default(), now_ms());
        intact.push(checkpoint);
        self.known.insert(key_of(&checkpoint));
        // Compare only after a loss, because the listing may otherwise lack a checkpoint that another node
        // has just taken.
        let is_repair = ledger.record(checkpoint.group).is_some_and(|record| record.has_lost_objects());
        ledger.checkpointed(now, &checkpoint);
        if let Some(record) = ledger.record(checkpoint.group).filter(|_| is_repair) {
            ledger.compare_checkpoints(now, checkpoint.group, &record, intact);
        }
    }

    /// Lists the destination, reports lost checkpoints and log objects to the ledger, deletes useless and
    /// expired objects, and schedules the next comparison.
    async fn compare(&mut self, client: &mut DestinationClient, shipping: &Shipping) -> Result<(), Failure> {
        // Read the records first, so that everything that they name was written before the listings.
        let (records, stretches, retention_ms) = {
            let ledger = lock(&shipping.ledger);
            (ledger.records(now_ms()), ledger.stretches.all(), ledger.plan.retention_ms)
        };
        let is_log_due = shipping.is_comparison_wanted() || self.log_due_ms <= now_ms();
        let with_log = is_log_due && records.get(&GROUP_ONE.0).is_some_and(|(_, is_own)| *is_own);
        self.has_listed = records.values().any(|(_, is_own)| *is_own);
        let (inventory, log) = list(client, self.has_listed, with_log).await?;
        let (earlier, broken_deltas) =
            (std::mem::take(&mut self.intact), self.update_from_inventory(&inventory));
        let now = now_ms();
        for (id, (record, _)) in records.iter().filter(|(_, (_, is_own))| *is_own) {
            let (mut ledger, intact) = (lock(&shipping.ledger), self.intact_of(*id));
            ledger.compare_checkpoints(now, *id, record, intact);
            // Retention deletes only the oldest checkpoints, so a newer one that is missing was lost.
            let is_lost =
                |it: &&Checkpoint| intact.first().is_some_and(|first| first < *it) && !intact.contains(it);
            earlier
                .get(id)
                .into_iter()
                .flatten()
                .filter(is_lost)
                .for_each(|it| ledger.lost_checkpoint(now, it, intact));
        }
        // Delete deltas with a broken chain, because a restore could not tell from their names that they are
        // useless. A locked bucket may refuse.
        for delta in
            broken_deltas.iter().filter(|it| records.get(&it.group).is_some_and(|(_, is_own)| *is_own))
        {
            let _ = client.delete(&delta.name()).await;
        }
        let least_ms = if client.is_metered() { BUCKET_PAUSE_MS } else { DIRECTORY_PAUSE_MS };
        let due_after =
            |names: usize| now + (least_ms + PAUSE_MS_PER_NAME * names as u64).min(retention_ms / 8);
        if with_log {
            self.compare_log(client, &log, &stretches, &records).await?;
            self.sequences.run(client, &log, &self.intact).await?;
            let outcome = self.maintain(client, (&inventory, &log), retention_ms).await;
            shipping.failures.add(outcome.is_err().into());
            *lock(&shipping.retention_error) = outcome.err().map(|why| why.message);
            self.log_due_ms = due_after(log.len());
        } else if is_log_due {
            *lock(&shipping.retention_error) = None;
        }
        // Compare again soon if the node has only just started. It ships nothing yet, so it has compared
        // nothing.
        let has_listened = lock(&shipping.ledger).has_listened(now);
        shipping.comparison_due_ms.set(if has_listened {
            due_after(inventory.parts.len())
        } else {
            now + FRESH_MS
        });
        Ok(())
    }

    fn intact_of(&self, group: u32) -> &[Checkpoint] {
        self.intact.get(&group).map_or(&[], Vec::as_slice)
    }

    /// Sets `intact`. Returns the deltas whose chain has a missing checkpoint.
    fn update_from_inventory(&mut self, inventory: &Inventory) -> Vec<Checkpoint> {
        let listed = SortedSet::from_iter(inventory.listed.iter().map(key_of));
        let ever = self.known.iter().copied().chain(inventory.part_counts().into_keys());
        let missing = SortedSet::from_iter(ever.filter(|key| !listed.contains(key)));
        let chain_of = |it: &Checkpoint| [it.group.into(), it.node.into(), it.root_ms]..key_of(it);
        let (broken_deltas, intact): (Vec<_>, Vec<_>) =
            inventory.complete().into_iter().partition(|it| missing.range(chain_of(it)).next().is_some());
        self.intact = intact
            .chunk_by(|one, next| one.group == next.group)
            .map(|it| (it[0].group, it.to_vec()))
            .collect();
        self.known = listed;
        self.known.extend(broken_deltas.iter().flat_map(|it| missing.range(chain_of(it))).copied());
        broken_deltas
    }

    /// Rewrites the marker object before a lifecycle rule can expire it, and deletes objects that are too
    /// old.
    async fn maintain(
        &mut self,
        client: &mut DestinationClient,
        (inventory, log): (&Inventory, &[(u64, String)]),
        retention_ms: u64,
    ) -> Result<(), Failure> {
        let (mut renewed, cluster) = (Ok(()), client.shipping.cluster());
        if self.marked_ms + MARKER_PERIOD_MS.min(retention_ms / 2) <= now_ms() {
            renewed = client.request(|destination| destination.renew_marker(&cluster)).await;
            self.marked_ms = if renewed.is_ok() { now_ms() } else { 0 };
        }
        retention::clean(client, inventory, &self.intact, log, retention_ms).await.and(renewed)
    }

    /// Finds the stretches with fewer objects than were written, reads the headers around them, and reports
    /// each group's missing slots to the ledger.
    async fn compare_log(
        &mut self,
        client: &mut DestinationClient,
        log: &[(u64, String)],
        stretches: &[Stretch],
        records: &Records,
    ) -> Result<(), Failure> {
        let short = SortedMap::from_iter(stretches.iter().filter_map(|it| {
            let missing = it.count.saturating_sub(count_objects(log, it));
            (0 < missing).then_some(((it.first_ms, it.node), (missing, it.last_ms)))
        }));
        let mut losses = Vec::<Loss>::new();
        for (key, (_, last_ms)) in
            short.iter().filter(|(key, (missing, _))| self.examined.get(key) != Some(missing))
        {
            let loss = Loss::around(log, [key.0, *last_ms]);
            match losses.last_mut().filter(|last| loss.objects.start <= last.objects.end) {
                Some(last) => {
                    (last.objects.end, last.to_ms) =
                        (last.objects.end.max(loss.objects.end), last.to_ms.max(loss.to_ms))
                }
                None => losses.push(loss),
            }
        }
        for loss in losses {
            let mut rows = SortedMap::<u32, Vec<(u64, Row)>>::new();
            for (time, name) in &log[loss.objects.clone()] {
                let found = client.rows_of(name).await?;
                found.into_iter().for_each(|row| add_row(rows.entry(row.group).or_default(), *time, row));
            }
            records.keys().for_each(|id| _ = rows.entry(*id).or_default());
            let (mut ledger, now) = (lock(&client.shipping.ledger), now_ms());
            for (id, mut rows) in rows {
                let end = records.get(&id).map(|(record, _)| record.slot);
                for hole in loss.holes(&mut rows, end.filter(|_| loss.objects.end == log.len())) {
                    ledger.lost_entries(now, id, hole, self.intact_of(id));
                }
                // Losing the last entries of a group that has since been dropped leaves no hole, so check for
                // that separately.
                if let Some((_, last)) = rows.last().filter(|(_, row)| end.is_none() && !row.is_dropped) {
                    ledger.found_gap(now, [last.through_ms, loss.to_ms]);
                }
            }
        }
        self.examined = short.into_iter().map(|(key, (missing, _))| (key, missing)).collect();
        Ok(())
    }
}

/// Lists the checkpoints and the log if they are wanted, and requests this node's description if it is
/// missing.
async fn list(
    client: &mut DestinationClient,
    with_checkpoints: bool,
    with_log: bool,
) -> Result<(Inventory, Vec<(u64, String)>), Failure> {
    let (mut inventory, mut log) = (Inventory::default(), Vec::new());
    if with_checkpoints {
        // Parts are written before their checkpoint, so they are listed after it.
        inventory.listed = client.request(Checkpoint::list).await?;
        inventory.parts = client.request(|destination| destination.list(PARTS)).await?;
    }
    if with_log {
        log = client.request(objects::list_log).await?;
    }
    // A directory whose mount is missing lists as empty, so check the marker object again.
    client.distrust();
    let described = client.request(|destination| destination.list(NODES)).await?;
    if !described.contains(&client.shipping.access.directory.config().node.id.to_string()) {
        client.shipping.signals.descriptions.add();
    }
    Ok((inventory, log))
}

fn count_objects(log: &[(u64, String)], stretch: &Stretch) -> u64 {
    let from = log.partition_point(|(time, _)| *time < stretch.first_ms);
    let within = log[from..].iter().take_while(|(time, _)| *time <= stretch.last_ms);
    let node = |name: &str| numbers(name.rsplit('-').next()?);
    within.filter(|(_, name)| node(name) == Some([stretch.node.into()])).count() as u64
}

/// Merges a row with the previous one if no entry lies between them, which keeps a group's list short.
fn add_row(rows: &mut Vec<(u64, Row)>, time: u64, row: Row) {
    match rows.last_mut().filter(|(_, last)| (last.first..=last.last + 1).contains(&row.first)) {
        Some((_, last)) => {
            (last.last, last.through_ms) = (last.last.max(row.last), last.through_ms.max(row.through_ms));
            last.is_dropped |= row.is_dropped;
        }
        None => rows.push((time, row)),
    }
}

/// A time span in which log objects are missing, and the listed objects around it.
struct Loss {
    from_ms: u64,
    to_ms: u64,
    /// The indexes of those objects in the listing.
    objects: Range<usize>,
}

impl Loss {
    fn around(log: &[(u64, String)], [from_ms, to_ms]: [u64; 2]) -> Loss {
        let position = |time: u64| log.partition_point(|(other, _)| *other < time);
        // Start from the nearest listed objects, because the cluster may have been down before or after the
        // loss.
        let before_ms = log[..position(from_ms)].last().map_or(from_ms, |(time, _)| *time);
        let after_ms = log.get(position(to_ms + 1)).map_or(to_ms, |(time, _)| *time);
        let objects = position(before_ms.saturating_sub(NEIGHBOURS_MS))..position(after_ms + NEIGHBOURS_MS);
        Loss { from_ms, to_ms, objects }
    }

    /// The holes among a group's rows. Each is the time up to which the log is complete, and the last missing
    /// slot. `end` is the slot that the rows should reach.
    fn holes(&self, rows: &mut [(u64, Row)], end: Option<u64>) -> Vec<(u64, u64)> {
        rows.arrange_by_key(|(_, row)| row.first);
        let earlier = rows.first().filter(|(time, _)| *time < self.from_ms);
        let (mut slot, mut holes) = (earlier.map_or(0, |(_, row)| row.first.saturating_sub(1)), Vec::new());
        let mut through_ms = if earlier.is_some() { 0 } else { self.from_ms.saturating_sub(2 * TAKEOVER_MS) };
        for (_, row) in &*rows {
            holes.extend((slot + 1 < row.first).then(|| (through_ms, row.first - 1)));
            (slot, through_ms) = (slot.max(row.last), through_ms.max(row.through_ms));
        }
        holes.extend(end.filter(|end| slot < *end).map(|end| (through_ms, end)));
        holes
    }
}
