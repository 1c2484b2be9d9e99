//! Converts a snapshot for a new cluster. [`Import`] reads it, and [`Imported`] writes the new one.
//!
//! A key's bucket depends on the cluster's id, so every record is placed anew. Sessions, cached replies, the membership, level votes,
//! watches, locks, fences and the catalog belong to the old cluster and are left out. Other hidden records are keys, and stay.

use super::digest::{preamble_digest, state_digest};
use super::export::{self, ExportStep};
use super::inspect::Counter;
use super::load::{Parser, Sink};
use crate::Options;
use crate::commands::execute::dump::{Paged, Part};
use crate::commands::resize::backup::{BackupSource, Contents, RestoreOrder};
use crate::error::Damage;
use crate::routing::Routing;
use crate::table::fields::Fields;
use crate::table::format::{self, Header};
use crate::table::hidden::is_hidden;
use crate::table::record::{Kind, Record};
use crate::table::saving::{Content, Saving};
use crate::table::{Place, Table, audit};
use crate::values::Values;
use bytes::Bytes;
use quorate_catalog::Router;
use quorate_core::base::{Digest, GroupId, Slot, Stamp, Term};
use quorate_core::machine::Sessions;
use quorate_core::wire::hop::SnapshotId;
use quorate_resp::{database, rdb};
use std::io;
use std::sync::Arc;

const STEP_BYTES: usize = 1 << 20;

/// A snapshot of another cluster that is being read.
pub struct Import<'a> {
    parser: Parser,
    builder: Builder<'a>,
}

/// The state of one group of the new cluster.
pub struct Imported {
    group: GroupId,
    table: Table,
    routing: Routing,
    /// The log's time in the snapshot.
    stamp: Stamp,
    /// Why values could not be written. The records after that were skipped.
    failure: Option<io::Error>,
}

/// A key to export to Redis, the name of its type, and its value if Redis has that type.
type RedisKey = (rdb::Key, &'static str, Option<rdb::write::Value>);

/// What [`Imported::stream_to_redis`] yields.
pub enum RedisPart {
    /// A key with its value, or with the beginning of a large one.
    Key(RedisKey),
    /// The next part of the last key's value.
    More(rdb::write::Value),
}

fn redis_key(record: &Record) -> rdb::Key {
    let ((name, database), deadline) =
        (database::split(record.key()), Some(record.deadline().0).filter(|at| *at != 0));
    rdb::Key { database: database.into(), name: name.into(), deadline }
}

struct Builder<'a> {
    router: Option<&'a Router>,
    state: Imported,
    /// Counts the skipped records too, as the snapshot's trailer does.
    counter: Counter,
    /// The hash whose fields are being read, unless it is skipped.
    hash: Option<super::load::PartialRecord>,
}

impl<'a> Import<'a> {
    /// Begins the state of a store with these `options`, in the cluster whose first catalog `router` indexes.
    ///
    /// Keys that belong to another group are skipped. A group can hold such keys if a class was created or dropped between the moments
    /// at which the two groups were saved.
    pub fn new(options: Options, router: &'a Router) -> Import<'a> {
        let (group, catalog) = (options.group, router.catalog());
        let state = Imported {
            group,
            table: Table::new(options.key, options.bucket_bits),
            routing: Routing::of(catalog, catalog.class_of(group).expect("the group is in the catalog")),
            stamp: Stamp::ZERO,
            failure: None,
        };
        Import {
            parser: Parser::new(),
            builder: Builder { router: Some(router), state, counter: Counter::default(), hash: None },
        }
    }

    /// Begins a state that keeps all keys, to be [converted](Imported::stream_to_redis).
    pub fn whole(group: GroupId, bucket_bits: u32) -> Import<'a> {
        let table = Table::new(crate::table::HashKey::derive(&[]), bucket_bits);
        let state = Imported { group, table, routing: Routing::default(), stamp: Stamp::ZERO, failure: None };
        Import {
            parser: Parser::new(),
            builder: Builder { router: None, state, counter: Counter::default(), hash: None },
        }
    }

    /// Writes the long values to `values` if they outgrow its cache. The result then needs [`Imported::write_values`].
    #[must_use]
    pub fn with_values(mut self, values: Arc<Values>) -> Import<'a> {
        let Imported { group, table, .. } = &mut self.builder.state;
        (table.storage.disk, table.storage.evicts_early) = (Some((values, *group)), true);
        self
    }

    /// Reads the next bytes, in chunks of any size.
    pub fn feed(&mut self, chunk: &[u8]) -> Result<(), Damage> {
        self.parser.feed(chunk, &mut self.builder)?;
        let Imported { table, failure, .. } = &mut self.builder.state;
        if table.storage.has_cold() && failure.is_none() && table.storage.values().is_disk_behind() {
            *failure = table.storage.values().write_now(false).err();
        }
        Ok(())
    }
    /// Checks that the snapshot is complete.
    pub fn finish(self) -> Result<Imported, Damage> {
        self.parser.finish().map(|()| self.builder.state)
    }
}

impl Imported {
    /// The number of keys, including expired ones that are not yet purged.
    pub fn keys(&self) -> usize {
        self.table.keys()
    }

    /// If any long value has left memory, makes all of them durable. The snapshot then only refers to them.
    pub fn write_values(&mut self) -> io::Result<()> {
        self.failure.take().map_or(Ok(()), Err)?;
        if self.table.storage.has_cold() {
            let values = self.table.storage.values().clone();
            values.cache_bytes.set(0);
            self.table.separate();
            while values.is_cache_full() {
                self.table.evict(STEP_BYTES);
                values.write_now(false)?;
            }
            values.write_now(true)?;
        }
        Ok(())
    }

    /// Passes all keys to `put` in Redis's format, within bounded memory. A large collection comes in parts.
    pub fn stream_to_redis<E>(&mut self, mut put: impl FnMut(RedisPart) -> Result<(), E>) -> Result<(), E> {
        for bucket in 0..self.table.bucket_count() {
            for at in 0..self.table.bucket(bucket).len() {
                self.table.drop_loaded();
                let record = self.record_at((bucket, at));
                if !record.is_listed(self.stamp) {
                    continue;
                }
                let (key, kind) = (redis_key(record), self.table.load(record).type_name());
                let Some(paged) = self.paged((bucket, at)) else {
                    put(RedisPart::Key(self.redis_value(record)))?;
                    continue;
                };
                let (mut rank, mut nodes) = (paged.is_stream().then_some(0), 0);
                while let Some(part) = self.next_part((bucket, at), &mut rank) {
                    nodes += part.nodes;
                }
                put(RedisPart::Key((key, kind, self.paged((bucket, at)).map(|paged| paged.header(nodes)))))?;
                let mut rank = Some(0);
                while let Some(part) = self.next_part((bucket, at), &mut rank) {
                    put(RedisPart::More(part.value))?;
                }
            }
        }
        Ok(())
    }
    fn record_at(&self, (bucket, at): (usize, usize)) -> &Record {
        self.table.bucket(bucket).iter().nth(at).expect("the table does not change")
    }
    /// The record at this bucket and index, if it is a collection that is converted in parts.
    fn paged(&self, position: (usize, usize)) -> Option<Paged<'_>> {
        Paged::of(&self.table, self.table.load(self.record_at(position)), self.stamp)
    }
    fn next_part(&mut self, position: (usize, usize), rank: &mut Option<usize>) -> Option<Part> {
        self.table.drop_loaded();
        let part = self.paged(position)?.next_part((*rank)?, STEP_BYTES);
        *rank = part.next;
        Some(part)
    }
    fn redis_value(&self, record: &Record) -> RedisKey {
        let record = self.table.load(record);
        let value = crate::commands::execute::dump::encode(&self.table, record, self.stamp, usize::MAX);
        (redis_key(record), record.type_name(), value.ok())
    }

    /// Returns the source of the batches that bring these keys into the new groups of a class. `keeps`
    /// chooses the keys, and `contents` counts them.
    pub fn into_source<'a>(
        self,
        order: RestoreOrder<'a>,
        keeps: &mut dyn FnMut(&[u8]) -> bool,
        contents: &mut Contents,
    ) -> Result<BackupSource<'a>, String> {
        BackupSource::new((self.table, self.stamp), order, keeps, contents)
    }

    /// The commands that create the state's search indexes.
    pub fn index_commands(&self) -> Vec<Vec<Vec<u8>>> {
        crate::commands::search::creating_commands(&self.table)
    }

    /// Whether a group that starts without a snapshot has the same data.
    pub fn is_empty(&self) -> bool {
        self.table.len() == 0
    }
    /// The digest that a store has after it has loaded the snapshot.
    pub fn digest(&mut self) -> Digest {
        self.table.begin_digest();
        let records = self.table.digest_step(usize::MAX).expect("the budget is unlimited");
        let preamble =
            preamble_digest(Sessions::default().digest(self.stamp), self.table.watches(), &self.routing);
        state_digest(preamble, records)
    }
    /// The state as a snapshot at `slot`, in chunks. It keeps the log's time, so expired keys stay expired.
    pub fn snapshot(&mut self, slot: Slot, term: Term) -> (SnapshotId, impl Iterator<Item = Bytes>) {
        let id = SnapshotId { group: self.group, slot, term, stamp: self.stamp };
        let (table, sessions, has_stubs) =
            (&self.table, Sessions::default(), self.table.storage.is_separated);
        let header = export::header(table, id, &sessions);
        let preamble = format::preamble(&header, &sessions, table.watches(), &self.routing, has_stubs);
        let saving = Saving::new(&preamble, table, if has_stubs { Content::Stubs } else { Content::Whole });
        self.table.replace_export(Some(saving));
        let next = || loop {
            match export::step(&mut self.table, STEP_BYTES) {
                ExportStep::Chunk(chunk) => return Some(chunk),
                ExportStep::Pending => {}
                ExportStep::Done | ExportStep::Abandoned => return None,
            }
        };
        (id, std::iter::from_fn(next))
    }
}

impl Builder<'_> {
    /// Where the key goes, or `None` if it is skipped.
    fn place(&self, key: &[u8]) -> Result<Option<Place>, Damage> {
        let place = self.state.table.place(key);
        if self.state.table.peek(place, key).is_some() {
            return Err(Damage::Malformed { at: 0, what: "a key is stored in two buckets" });
        }
        let is_lock = key.strip_prefix(audit::PREFIX).and_then(<[u8]>::first) == Some(&audit::TRANSACTIONS);
        if is_lock || self.state.failure.is_some() {
            return Ok(None);
        }
        Ok((is_hidden(key) || self.router.is_none_or(|it| it.group_of(key) == self.state.group))
            .then_some(place))
    }
}

impl Sink for Builder<'_> {
    fn stubs(&mut self) -> Result<(), Damage> {
        Err(Damage::Malformed { at: 0, what: "it is a checkpoint, which lacks the long values" })
    }
    fn header(&mut self, header: &Header, sessions: Sessions) -> Result<(), Damage> {
        self.state.stamp = header.id.stamp;
        self.counter.header(header, sessions)
    }
    fn bucket(&mut self, _number: u32) {}
    fn string(&mut self, key: &[u8], value: &[u8], deadline: Stamp) -> Result<(), Damage> {
        if let Some(place) = self.place(key)? {
            self.state.table.insert_saved(place, Record::string(place.mark, key, value, deadline));
        }
        self.counter.string(key, value, deadline)
    }
    fn hash(&mut self, key: &[u8], kind: Kind, deadline: Stamp) -> Result<(), Damage> {
        self.hash = self.place(key)?.map(|place| (place, key.into(), kind, deadline, Fields::default()));
        self.counter.hash(key, kind, deadline)
    }
    /// The pages of a skipped collection stay as orphans, which the first entries free.
    fn record(&mut self, record: Record) -> Result<(), Damage> {
        self.counter.count(&record);
        if let Some(place) = self.place(record.key())? {
            self.state.table.insert_saved(place, record.placed(place.mark));
        }
        Ok(())
    }
    fn field(&mut self, name: &[u8], value: &[u8], last: bool) -> bool {
        if let Some((.., fields)) = &mut self.hash {
            fields.set(self.state.table.field_mark(name), name, value);
        }
        if let Some((place, key, kind, deadline, fields)) = self.hash.take_if(|_| last) {
            self.state
                .table
                .insert_saved(place, Record::with_fields(kind, place.mark, &key, fields, deadline));
        }
        self.counter.field(name, value, last)
    }
    fn totals(&self) -> (u64, u64) {
        self.counter.totals()
    }
}
