//! Damages the logs of all nodes at once, but leaves one copy of every entry. The nodes must repair them, and
//! lose nothing.
//!
//! A log is written in *batches* of records. Its *mirror* holds a copy of the headers and of short record
//! bodies, so only a long body must come from another node.

use super::disk::Disk;
use super::faults::RESTS_AFTER_MS;
use super::inspect::id;
use super::node::data;
use super::world::World;
use quorate_catalog::Configuration;
use quorate_catalog::switch::untagged;
use quorate_consensus::ProtocolKind;
use quorate_core::base::{Digest, GROUP_ONE, GroupId, Slot, SortedSet};
use quorate_core::wire::hop::RecordKind;
use quorate_runtime::log::record::{BATCH_HEADER, BatchHeader, Keys, Records};
use quorate_runtime::log::{self, Identity, MIRRORED_BODY_BYTES_MAX};
use std::ops::Range;
use std::path::PathBuf;

const BLOCK: usize = 4096;

/// Identifies a record body that is too long for the mirror, so that only another node can replace it.
pub(super) type Body = (GroupId, Slot, Digest);

/// A batch of a log whose header is intact.
pub(super) struct Batch {
    pub path: PathBuf,
    pub range: Range<usize>,
    header: Vec<u8>,
    /// The batch's intact bodies that only other nodes can replace.
    pub bodies: Vec<Body>,
    /// Whether all its records are intact.
    is_whole: bool,
    /// Whether the batch has records and is the last. If it is destroyed, the node cannot tell whether
    /// another batch followed it.
    is_open_end: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum DiskDamage {
    Flip,
    /// The device has lost the write.
    Zero,
    /// A write that belongs elsewhere has landed here.
    Misdirect,
    Unreadable,
}

impl DiskDamage {
    pub const ALL: [DiskDamage; 4] =
        [DiskDamage::Flip, DiskDamage::Zero, DiskDamage::Misdirect, DiskDamage::Unreadable];
}

/// Parses the batches of one log file.
fn batches_in(disk: &Disk, keys: &Keys, path: PathBuf) -> Vec<Batch> {
    let bytes = disk.readable_content(&path);
    let read = |at: usize| {
        let (header, _) = BatchHeader::read(keys, &bytes[at..]).ok()?;
        let range = (header.position as usize == at).then_some(at..at + header.length as usize)?;
        let next = bytes.get(range.end..).and_then(|rest| BatchHeader::read(keys, rest).ok());
        let is_followed = next.is_some_and(|(next, _)| header.number < next.number);
        let (mut records, mut bodies, mut is_whole) =
            (Records::of(keys, header, bytes.get(range.clone())?), vec![], true);
        while let Some(Ok(found)) = records.read().inspect(|it| is_whole &= it.is_ok()) {
            let (record, fits) = (found.header, found.header.fits(found.body));
            let is_long = matches!(record.kind, RecordKind::Entry | RecordKind::Value)
                && MIRRORED_BODY_BYTES_MAX < record.body as usize;
            bodies.extend((is_long && fits).then_some((record.group, record.place, record.digest)));
            is_whole &= fits;
        }
        Some(Batch {
            path: path.clone(),
            range,
            header: bytes[at..at + BATCH_HEADER].to_vec(),
            bodies,
            is_whole,
            is_open_end: 0 < header.records && !is_followed,
        })
    };
    (0..bytes.len()).step_by(BLOCK).filter_map(read).collect()
}

impl World {
    pub(super) fn batches(&mut self, node: usize) -> Vec<Batch> {
        let identity = Identity { cluster: self.common.config.cluster.id.0, node: self.nodes[node].id() };
        let (shards, disk) = (self.common.config.cluster.shards, &*self.nodes[node].disk());
        let of_shard = |shard: u16| {
            let (keys, directory) = (Keys::derive(&identity, shard), log::directory(&data(), shard));
            Vec::from_iter(disk.names_in(&directory).flat_map(|path| batches_in(disk, &keys, path.into())))
        };
        (0..shards.into()).flat_map(of_shard).collect()
    }

    /// Damages one batch of each node, if it has one that can be repaired.
    pub(super) fn damage_all(&mut self) {
        self.has_damaged_all = true;
        // The only node of a cluster does not repair its log.
        if self.swarm.members.is_some() && self.members.newest().nodes().len() < 3 {
            return;
        }
        let first = self.prng.below(self.nodes.len() as u64) as usize;
        let mut all = Vec::from_iter((0..self.nodes.len()).map(|node| self.batches(node)));
        for node in (first..all.len()).chain(0..first) {
            let others = (0..all.len()).filter(|other| *other != node && !self.is_byzantine(*other));
            let held_bodies = others
                .flat_map(|other| all[other].iter().flat_map(|it| &it.bodies).map(move |it| (other, it)));
            let copies: SortedSet<&Body> = held_bodies
                .filter(|(other, body)| self.keeps_copies(*other, body.0))
                .map(|(_, body)| body)
                .collect();
            let may_lose = |body: &Body| match self.catalog().class_of(untagged(body.0)).map(|it| it.protocol)
            {
                Some(ProtocolKind::Eventual) => self.may_begin_anew(node, body.0),
                _ => copies.contains(body) && self.keeps_copies(node, body.0),
            };
            let is_fit =
                |batch: &Batch| batch.is_whole && !batch.is_open_end && batch.bodies.iter().all(may_lose);
            let fit = Vec::from_iter((0..all[node].len()).filter(|at| is_fit(&all[node][*at])));
            let Some(at) = fit.get(self.prng.below(fit.len().max(1) as u64) as usize) else { continue };
            let (batch, harm) = (all[node].remove(*at), DiskDamage::ALL[self.prng.below(4) as usize]);
            if self.is_mirrored(node, &batch) {
                self.damage(node, &batch, harm);
            }
        }
    }

    /// Whether the node has a replica of a group in which a snapshot can replace entries. Other logs can drop the last copy of a body.
    fn keeps_copies(&self, node: usize, group: GroupId) -> bool {
        let (catalog, group) = (self.catalog(), untagged(group));
        let Some(class) = catalog.class_of(group) else { return false };
        let placement = catalog.placement(class);
        let has_data = |it: &Configuration| it.members.without(it.witnesses).contains(id(node));
        let is_host = group == GROUP_ONE || has_data(&placement.current) && has_data(placement.goal());
        self.serves(node) && is_host && class.protocol != ProtocolKind::Hierarchical && !class.is_switching()
    }

    /// Whether an eventually consistent replica may lose its entries. It needs another replica that is
    /// intact, so only the first member of its class may.
    fn may_begin_anew(&self, node: usize, group: GroupId) -> bool {
        let first =
            self.common.config.catalog().class_of(group).and_then(|class| class.members.iter().next());
        let others = (0..self.nodes.len()).filter(|other| *other != node && self.keeps_copies(*other, group));
        first == Some(id(node)) && 2 <= others.count()
    }

    /// Whether the batch's header has reached the log's mirror.
    fn is_mirrored(&self, node: usize, batch: &Batch) -> bool {
        let (data_disk, name) = (&self.nodes[node].data_disk, batch.path.to_string_lossy());
        let copy = PathBuf::from(name.replacen("wal", "headers", 1)).with_extension("headers");
        data_disk.readable_content(&copy).windows(BATCH_HEADER).any(|it| it == batch.header)
    }

    /// Damages a random block of the batch, unless it was written too recently.
    pub(super) fn damage(&mut self, node: usize, batch: &Batch, harm: DiskDamage) {
        let Batch { path, range, .. } = batch;
        let (seed, disk) = (self.prng.next_u64() as usize, self.nodes[node].disk());
        let (content, block) =
            (disk.readable_content(path), range.start + seed % range.len() / BLOCK * BLOCK);
        let mut bytes = content[block..][..BLOCK].to_vec();
        match harm {
            DiskDamage::Flip => {
                let used = 1 + bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
                bytes[(seed >> 16) % used] ^= 1 << (seed >> 61);
            }
            DiskDamage::Zero | DiskDamage::Unreadable => bytes.fill(0),
            DiskDamage::Misdirect => {
                bytes.copy_from_slice(&content[(seed >> 16) % block / BLOCK * BLOCK..][..BLOCK])
            }
        }
        if disk.corrupt((path, block), &bytes, matches!(harm, DiskDamage::Unreadable), RESTS_AFTER_MS / 10) {
            self.say_of(node, format_args!("{harm:?} at offset {block} of {}", path.display()));
        }
    }
}
