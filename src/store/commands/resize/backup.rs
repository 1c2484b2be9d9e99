//! [`BackupSource`]: restores one partition of a backup, by acting as the source of a resize. It runs in the operator's process.
//!
//! A group with consensus gets the same numbered batches (pieces) as in a resize, each with a signature. An
//! eventually consistent group has no common log, so one of its replicas gets plain writes, and passes them
//! on like a client's.

use super::source::{self, CopyStep};
use super::target;
use crate::commands::state::State;
use crate::commands::state::resize::CopyOrder;
use crate::commands::types::carry;
use crate::commands::types::crdt::NAME_BYTES_MAX;
use crate::commands::views::blob::Value;
use crate::routing::Routing;
use crate::table::collection::Type;
use crate::table::read_ahead::ReadAhead;
use crate::table::record::{Record, View};
use crate::table::{Table, usage};
use bytes::Bytes;
use quorate_catalog::restore::Restore;
use quorate_catalog::{Class, database, key_slot};
use quorate_core::base::{GROUP_ONE, GroupId, SortedMap, Stamp};
use quorate_core::crypto::SigningKey;
use quorate_core::limits::BULK_BYTES_MAX;
use quorate_resp::{Op, batch};

/// Describes the restore of one partition of a backup.
pub struct RestoreOrder<'a> {
    /// The number of the partition.
    pub partition: u32,
    /// The number of partitions that the class has in the backup.
    pub partitions: u32,
    /// The whole new class.
    pub to: &'a Class,
    /// The approximate size of a batch.
    pub piece_bytes: usize,
    /// Signs the pieces.
    pub key: &'a SigningKey,
    /// The keys that have expired at this time are left out.
    pub now: Stamp,
}

/// The totals of the partitions of a backup.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// The keys that are restored.
    pub keys: usize,
    /// The keys that have expired since the backup.
    pub expired_keys: usize,
    /// The logical bytes of the restored keys, by their new group.
    pub key_bytes: SortedMap<GroupId, u64>,
    /// The bytes that all groups together store, for one replica each.
    pub bytes: u64,
    /// The part of `bytes` that must stay in memory.
    pub ram_bytes: u64,
}

/// Yields the batches that fill the new groups.
pub struct BackupSource<'a> {
    state: State,
    order: RestoreOrder<'a>,
    /// For an eventual class: the next key, as its bucket and its index there, and the number of its entries
    /// that have been sent.
    cursor: (usize, usize, usize),
    /// For an eventual class: the writes for each group that do not fill a batch yet.
    writes: SortedMap<GroupId, Vec<u8>>,
}

impl<'a> BackupSource<'a> {
    /// `table` has the partition as it was at `timestamp`. The keys that `keeps` accepts, and that have not expired, are added to `contents`.
    pub(crate) fn new(
        (table, timestamp): (Table, Stamp),
        order: RestoreOrder<'a>,
        keeps: &mut dyn FnMut(&[u8]) -> bool,
        contents: &mut Contents,
    ) -> Result<BackupSource<'a>, String> {
        let mut state = State::new(GroupId(GROUP_ONE.0 + order.partition), table);
        // Mark the state as frozen (closed to writes), because a resize's source sends its last piece only
        // once its group is frozen.
        (state.routing, state.now) =
            (Routing { fences: vec![String::new()], ..Routing::default() }, timestamp);
        let mut backup = BackupSource { state, order, cursor: (0, 0, 0), writes: SortedMap::new() };
        backup.select(keeps, contents)?;
        if !backup.is_eventual() {
            let RestoreOrder { partitions, to, piece_bytes, .. } = backup.order;
            let from = Restore::source_class(partitions, to);
            let order = CopyOrder { from, to: to.clone(), stream: 0, piece_bytes };
            source::begin(&mut backup.state, order, ReadAhead::none());
            source::check_indexes(&mut backup.state)?;
        } else if let Some(index) = crate::commands::search::definitions(&backup.state) {
            let name = index.items().first().map_or(&[][..], |it| it.name()).escape_ascii();
            return Err(format!("the backup has the index \"{name}\", which an eventual class cannot hold"));
        }
        Ok(backup)
    }

    fn is_eventual(&self) -> bool {
        self.order.to.protocol.capabilities().is_eventual()
    }

    /// Removes the keys that are not restored, and counts the others.
    fn select(
        &mut self,
        keeps: &mut dyn FnMut(&[u8]) -> bool,
        contents: &mut Contents,
    ) -> Result<(), String> {
        let (is_eventual, State { table, now: backup_time, .. }) = (self.is_eventual(), &mut self.state);
        for bucket in 0..table.bucket_count() {
            let mut unwanted = Vec::new();
            for record in table.bucket(bucket).iter().filter(|record| record.is_listed(Stamp::ZERO)) {
                let key = record.key();
                if record.is_expired(*backup_time) || !keeps(key) {
                    unwanted.push(key.to_vec());
                } else if record.is_expired(self.order.now) {
                    contents.expired_keys += 1;
                    unwanted.push(key.to_vec());
                } else {
                    if is_eventual {
                        check_mergeable(table, table.load(record))?;
                    }
                    let group = self.order.to.group_of_slot(key_slot(key));
                    *contents.key_bytes.entry(group).or_default() += usage::size(record);
                    contents.keys += 1;
                }
            }
            table.drop_loaded();
            unwanted.iter().for_each(|key| _ = table.remove(table.place(key), key));
        }
        contents.bytes += table.memory();
        let storage = &table.storage;
        contents.ram_bytes += match is_eventual || storage.is_separated {
            true => table.resident_bytes(),
            false => {
                (table.resident_bytes() + storage.stub_bytes()).saturating_sub(storage.cacheable_bytes())
            }
        };
        Ok(())
    }

    /// The next batch, and its group. Each group must get its batches in this order.
    pub fn next_batch(&mut self) -> Result<Option<(GroupId, Bytes)>, String> {
        loop {
            self.state.table.drop_loaded();
            let step = if self.is_eventual() { self.write_step() } else { source::step(&mut self.state) };
            match step {
                CopyStep::Pending | CopyStep::CaughtUp => {}
                CopyStep::Piece(group, writes, _) if self.is_eventual() => return Ok(Some((group, writes))),
                CopyStep::Piece(group, piece, _) => {
                    return Ok(Some((group, target::sign(group, &piece, self.order.key))));
                }
                CopyStep::Done => return Ok(None),
                CopyStep::Failed(why) => return Err(why),
            }
        }
    }

    /// Turns the next key, or about `piece_bytes` of its entries, into writes.
    fn write_step(&mut self) -> CopyStep {
        let (table, (bucket, rank, sent)) = (&self.state.table, self.cursor);
        if bucket == table.bucket_count() {
            let rest = self.writes.pop_first();
            return rest.map_or(CopyStep::Done, |(group, writes)| CopyStep::Piece(group, writes.into(), 100));
        }
        let Some(record) = table.bucket(bucket).iter().nth(rank) else {
            self.cursor = (bucket + 1, 0, 0);
            return CopyStep::Pending;
        };
        self.cursor = (bucket, rank + 1, 0);
        if !record.is_listed(Stamp::ZERO) {
            return CopyStep::Pending;
        }
        let mut next = Vec::new();
        if let Some(sent) = write_key(&mut next, table, table.load(record), sent, self.order.piece_bytes) {
            self.cursor = (bucket, rank, sent);
        }
        let group = self.order.to.group_of_slot(key_slot(record.key()));
        let writes = self.writes.entry(group).or_default();
        if writes.is_empty() || writes.len() + next.len() <= self.order.piece_bytes {
            writes.append(&mut next);
            return CopyStep::Pending;
        }
        CopyStep::Piece(group, std::mem::replace(writes, next).into(), 0)
    }
}

/// The command that adds entries to such a key in an eventual class.
fn merging_command(record: &Record) -> Option<Op> {
    match record.view() {
        View::String(_) => Some(Op::Set),
        View::Hash(_) => Some(Op::Hset),
        View::Collection(it) if it.kind() == Type::Hash && record.field_deadlines().is_none() => {
            Some(Op::Hset)
        }
        View::Collection(it) if it.kind() == Type::Set => Some(Op::Sadd),
        _ => None,
    }
}

/// Checks that an eventual class can hold the record. The backup may be from a time at which the class had
/// another protocol.
fn check_mergeable(table: &Table, record: &Record) -> Result<(), String> {
    let fits = |name: &[u8], value| {
        record.key().len() + name.len() <= NAME_BYTES_MAX
            && Value::of(value, u64::MAX).len() <= BULK_BYTES_MAX
    };
    if merging_command(record).is_some() && carry::entries(table, record).all(|it| fits(it.1.name, it.2)) {
        return Ok(());
    }
    Err(format!(
        "the backup has the {} {}, which an eventual class cannot hold; create the class with another protocol",
        record.type_name(),
        database::describe(record.key())
    ))
}

/// Appends the writes for a key's entries from index `first` on. If they exceed `bytes_max`, it stops and
/// returns the index of the next entry.
fn write_key(
    out: &mut Vec<u8>,
    table: &Table,
    record: &Record,
    first: usize,
    bytes_max: usize,
) -> Option<usize> {
    let (op, key, mut next) = (merging_command(record)?, record.key(), None);
    let (mut args, mut bytes) = (vec![key.to_vec()], 0);
    for (rank, (name, stored)) in (first..).zip(entries_from(table, record, first)) {
        let value = Value::of(stored, u64::MAX);
        // The class stores the key again with each entry.
        bytes += key.len() + name.len() + value.len() + 16;
        if first < rank && bytes_max < bytes {
            next = Some(rank);
            break;
        }
        args.extend((op != Op::Set).then(|| name.to_vec()));
        args.extend((op != Op::Sadd).then(|| Vec::from_iter(value.chunks(table)).concat()));
    }
    batch::write(out, op, 0, args.iter().map(Vec::as_slice));
    if next.is_none() && record.deadline() != Stamp::ZERO {
        batch::write(out, Op::Pexpireat, 0, [key, record.deadline().0.to_string().as_bytes()].into_iter());
    }
    next
}

/// The names and values of a record's entries from index `first` on. It reads no page before that entry.
fn entries_from<'a>(
    table: &'a Table,
    record: &'a Record,
    first: usize,
) -> Box<dyn Iterator<Item = (&'a [u8], &'a [u8])> + 'a> {
    let View::Collection(collection) = record.view() else {
        return Box::new(carry::entries(table, record).skip(first).map(|(_, key, value)| (key.name, value)));
    };
    let tree = crate::table::collection::Reader::new(table, collection).tree(0);
    Box::new(tree.range(first..tree.len()).map(|entry| (entry.key.name, entry.value)))
}
