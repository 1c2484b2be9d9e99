//! The worker of the continuous backup that uploads the log, and this node's description (the settings that a
//! restore needs).
//!
//! A log object has one *row* of entries per group. A *stretch* is a run of this node's log objects, whose
//! count is recorded so that a lost one is noticed.

use super::super::deployment::Deployment;
use super::Failure;
use super::certificates::{Certificate, Claim, Signers};
use super::client::DestinationClient;
use super::ledger::Stretch;
use super::objects::{Contents, Description, LOG, NODES, Row};
use super::shipping::{Job, Shipping};
use quorate_core::base::hex::to_hex;
use quorate_core::base::{Digest, level, lock};
use quorate_replica::groups::Directory;
use quorate_replica::groups::unshipped::{self, Run};
use quorate_replica::status::audit::now_ms;
use quorate_replica::sync::env;
use quorate_runtime::io::driver::Doorbell;
use std::sync::Arc;
use std::time::{Duration, Instant};

const LOG_PERIOD: Duration = Duration::from_secs(2);
/// The period of log objects without entries, which only record how far the backup reaches.
const IDLE_PERIOD: Duration = Duration::from_secs(4);
const DESCRIPTION_PERIOD: Duration = Duration::from_secs(3600);
const PAUSE: Duration = Duration::from_millis(100);
/// The limits of a `Stretch`. After a loss, the headers of a whole stretch are read.
const STRETCH_MS_MAX: u64 = 20 * 60_000;
const STRETCH_OBJECTS_MAX: u64 = 4096;

/// Builds the payload of a log object, reusing its buffers from one object to the next.
#[derive(Default)]
struct Packer {
    /// The entries of one row.
    plain: Vec<u8>,
    /// The compressed rows. Only the beginning is in use. The rest stays initialised, because the compressor
    /// needs that.
    blocks: Vec<u8>,
}

impl Packer {
    /// Returns the rows, and the claims about those that need signatures.
    fn pack(
        &mut self,
        content: Vec<(Row, Vec<Arc<Run>>)>,
        shipping: &Shipping,
    ) -> (Vec<Row>, Vec<(Claim, Arc<Signers>)>) {
        let (mut rows, mut claims, mut end) = (Vec::with_capacity(content.len()), Vec::new(), 0);
        for (mut row, runs) in content {
            let signers = lock(&shipping.ledger).signers(row.group);
            if let Some(signers) = signers {
                unshipped::copy_comparable(&runs, row.first..=row.last, &mut self.plain);
                let digest = *row.certified.insert(Digest::of(&self.plain));
                claims.push((Claim::of_row(&row, digest), signers));
            } else {
                unshipped::copy(&runs, &mut self.plain);
            }
            row.bytes = self.plain.len() as u32;
            if !runs.is_empty() {
                let end_max = end + lz4_flex::block::get_maximum_output_size(self.plain.len());
                self.blocks.resize(end_max.max(self.blocks.len()), 0);
                let stored = lz4_flex::block::compress_into(&self.plain, &mut self.blocks[end..]);
                row.stored_bytes = stored.expect("the worst case fits") as u32;
                end += row.stored_bytes as usize;
            }
            rows.push(row);
        }
        (rows, claims)
    }

    /// Removes the rows that are not wanted, and returns the payload of the others.
    fn payload(&mut self, rows: &mut Vec<Row>, mut is_wanted: impl FnMut(&Row) -> bool) -> &[u8] {
        let (mut from, mut end) = (0, 0);
        rows.retain(|row| {
            let (length, is_kept) = (row.stored_bytes as usize, is_wanted(row));
            if is_kept && from != end {
                self.blocks.copy_within(from..from + length, end);
            }
            (from, end) = (from + length, end + if is_kept { length } else { 0 });
            is_kept
        });
        &self.blocks[..end]
    }
}

struct LogWorker {
    client: DestinationClient,
    packer: Packer,
    /// The time in the last object's name. `sent` is when that object was sent.
    named_ms: u64,
    sent: Instant,
    /// The objects written since the last failure. A failure ends a stretch, because it is unknown whether
    /// that object exists.
    stretch: Option<Stretch>,
    /// When the node's description was last uploaded, and the `versions` that it has.
    described: Option<(Instant, Option<[u64; 2]>)>,
}

/// The epoch and the catalog's version, if the node signs its description.
fn versions(directory: &Directory) -> Option<[u64; 2]> {
    let (groups, epoch) = (directory.latest(), directory.membership().latest().membership.epoch);
    let signs = groups.catalog.has_byzantine_group() && level::V6 <= groups.first().store.level.get();
    signs.then_some([epoch, groups.catalog.version])
}

pub(super) async fn run(shipping: Arc<Shipping>) {
    let (client, signals) = (DestinationClient::new(shipping.clone(), Job::Log), &shipping.signals);
    let mut worker = LogWorker {
        client,
        packer: Packer::default(),
        named_ms: 0,
        sent: env::now(),
        stretch: None,
        described: None,
    };
    while !shipping.is_stopped() {
        let (began, requested) = (env::now(), signals.rounds.begin());
        let outcome = worker.round().await;
        let has_more = worker.client.note(outcome);
        if has_more == Some(true) {
            continue;
        }
        // After a failure, rewriting the description tests whether the destination works, even while other
        // nodes ship all groups.
        worker.described = worker.described.filter(|_| has_more.is_some());
        signals.rounds.finish(requested);
        // Upload early once a sixteenth of the buffer for unshipped entries is used. The other members free
        // their copies only when this node's progress report reaches them.
        let full_bytes = lock(&shipping.ledger).plan.buffer_bytes / 16;
        let used = &shipping.access.directory.storage().unshipped_bytes;
        while env::since(began) < LOG_PERIOD && !shipping.is_stopped() {
            env::sleep(PAUSE).await;
            let is_pressing = full_bytes < used.get() || signals.descriptions.is_pending();
            if signals.rounds.is_pending() || has_more.is_some() && is_pressing {
                break;
            }
        }
    }
}

impl LogWorker {
    /// Uploads the description if it is due, and then one log object. Returns whether more entries are
    /// waiting.
    async fn round(&mut self) -> Result<bool, Failure> {
        let shipping = self.client.shipping.clone();
        let (descriptions, retention_ms) =
            (&shipping.signals.descriptions, lock(&shipping.ledger).plan.retention_ms);
        let period = DESCRIPTION_PERIOD.min(Duration::from_millis(retention_ms / 2));
        let versions = versions(&shipping.access.directory);
        let is_outdated = |(at, known)| period <= env::since(at) || known != versions;
        if descriptions.is_pending() || self.described.is_none_or(is_outdated) {
            let requested = descriptions.begin();
            self.describe_node(&shipping, versions.is_some()).await?;
            descriptions.finish(requested);
            self.described = Some((env::now(), versions));
        }
        self.ship_entries(&shipping, retention_ms).await
    }

    async fn describe_node(&mut self, shipping: &Shipping, signs: bool) -> Result<(), Failure> {
        let (directory, current) =
            (&shipping.access.directory, shipping.access.directory.membership().latest());
        let deployment =
            Deployment::of(directory.config(), &directory.explicit_settings(), &current.membership);
        let signers = Signers::first(&directory.latest().catalog, &current.membership).filter(|_| signs);
        let has_epochs = signs && directory.config().group.protocol.capabilities().is_byzantine();
        let epochs = if has_epochs { crate::epochs::certificates(directory).await } else { Vec::new() };
        let epochs = epochs.iter().map(|it| to_hex(it.body().bytes())).collect();
        let genesis = directory.config().genesis.clone();
        let text = serde_json::to_vec(&Description { written_ms: now_ms(), genesis, deployment, epochs })
            .expect("plain data");
        let mut contents = Contents::default();
        if let Some(signers) = signers {
            contents.certificate =
                Some(Certificate::own(shipping, Claim::of_description(&text), &signers).await);
        }
        self.client.put(&format!("{NODES}/{}", directory.config().node.id), contents, &text).await
    }

    async fn ship_entries(&mut self, shipping: &Shipping, retention_ms: u64) -> Result<bool, Failure> {
        let content = lock(&shipping.ledger).next_rows(now_ms());
        let is_idle = content.rows.iter().all(|(_, runs)| runs.is_empty());
        if is_idle {
            self.packer = Packer::default();
            self.client.shrink();
        }
        let waited = env::since(self.sent);
        if content.rows.is_empty() || !content.is_urgent && is_idle && waited < IDLE_PERIOD {
            return Ok(false);
        }
        let (mut rows, claims) = self.packer.pack(content.rows, shipping);
        let (certificate, outcomes) = Certificate::collect(shipping, &claims).await;
        let mut outcomes = outcomes.into_iter();
        let payload = self.packer.payload(&mut rows, |row| {
            let outcome = row.certified.and_then(|_| outcomes.next());
            outcome.is_none_or(|outcome| lock(&shipping.ledger).signed(now_ms(), row, outcome))
        });
        if rows.is_empty() {
            return Ok(false);
        }
        (self.named_ms, self.sent) = (now_ms().max(self.named_ms + 1), env::now());
        let (node, time) = (shipping.access.directory.config().node.id, self.named_ms);
        let has_space = |it: &Stretch| {
            it.count < STRETCH_OBJECTS_MAX && time - it.first_ms < STRETCH_MS_MAX.min(retention_ms / 8)
        };
        let stretch = self.stretch.take().filter(has_space);
        let contents =
            Contents { rows: rows.clone(), certificate: (!claims.is_empty()).then_some(certificate) };
        self.client.put(&format!("{LOG}/{time:013}-{node}"), contents, payload).await?;
        let (first_ms, count) = stretch.map_or((time, 1), |it| (it.first_ms, it.count + 1));
        let stretch = *self.stretch.insert(Stretch { node: node.0, first_ms, last_ms: time, count });
        // After a stop, the next plan's ledger may need the entries that this one would drop.
        if !shipping.is_stopped() {
            let mut ledger = lock(&shipping.ledger);
            ledger.stretches.merge(stretch);
            ledger.shipped(now_ms(), &rows);
        }
        shipping.signals.news.ring();
        Ok(content.is_full && !payload.is_empty())
    }
}
