//! Executes the internal commands that read or change the catalog and move keys between groups, from feature
//! level 3 on.
//!
//! The catalog defines the key classes and their groups. A fence is a key prefix that a group refuses because
//! another class owns it. Each command must be alone in its batch, so a log entry needs at most one signature
//! check.
//!
//! | opcode | arguments | reply |
//! |---|---|---|
//! | [`GET`], a read | | the catalog, or null at version 0 |
//! | [`SET`] | catalog | `+OK` if group 1 now holds it, `+CONFLICT` if it does not directly follow the one that group 1 holds |
//! | [`FENCE`] | catalog | `+OK` if the group now has its fences, `+CONFLICT` if it keeps others that are not older |
//! | [`FIND`], a read | prefix, bucket u32 | the beginning of a key with the prefix, or else the next bucket, or 0 at the end |
//! | [`MEASURE`], a read, from level 5 | partitions u32, bucket u32 | see [`measure_batch`](crate::measure_batch) |
//! | [`IMPORT`], from level 4 | a numbered batch of a resize | `+OK` if the group has applied it, `+CONFLICT` if an earlier one is missing |
//!
//! They are not [`Op`](quorate_resp::Op)s. A transaction that contains one is discarded, like any with an
//! unknown opcode.

use crate::CommandError;
use crate::commands::reply::write_error;
use crate::commands::resize::target;
use crate::commands::state::State;
use crate::routing::{CONFLICT, FIND, GET, IMPORT, MEASURE, Routing, SET};
use crate::table::hidden::is_hidden;
use crate::table::record::Record;
use crate::table::usage;
use quorate_catalog::change::EXAMPLE_BYTES_MAX;
use quorate_catalog::{Catalog, Class, SLOTS, key_slot};
use quorate_core::base::{GROUP_ONE, GroupId};
use quorate_core::crypto::{ClusterId, VerifyingKey};
use quorate_core::machine::Replies;
use quorate_resp::batch::Frame;
use quorate_resp::reply::{Version, Writer};
use std::sync::Arc;

/// One `FIND` or `MEASURE` stops at the first bucket boundary after this many keys, so that it does not delay other commands.
const KEYS_PER_FIND: usize = 4096;

/// The conditions under which a group accepts a catalog. They are the same on all replicas.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Authority {
    pub cluster: ClusterId,
    /// Whether catalogs need the operator's signature. Crash-tolerant replicas may have different `cluster.operator` settings, so
    /// they could disagree about a signature.
    pub is_byzantine: bool,
    pub operator: Option<VerifyingKey>,
}

/// The properties of the consensus protocol that affect how a log entry is executed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FaultModel {
    /// Whether members may be Byzantine.
    pub is_byzantine: bool,
    /// The key that signs catalogs.
    pub operator: Option<VerifyingKey>,
}

impl FaultModel {
    /// Returns the fault model of the class's current protocol.
    pub fn of(class: &Class) -> FaultModel {
        FaultModel { is_byzantine: class.protocol.capabilities().is_byzantine(), operator: class.operator }
    }
}

/// An internal command, with the context in which a group executes it.
pub(crate) struct Internal<'a> {
    pub frame: Frame<'a>,
    pub group: GroupId,
    /// `None` in a store that belongs to no cluster.
    pub authority: Option<Authority>,
    /// Whether the command came through the log, and not as a read.
    pub may_write: bool,
}

enum Answer<'a> {
    Status(&'static str),
    Bytes(Option<Vec<u8>>),
    Key(&'a [u8]),
    Bucket(usize),
}

impl Internal<'_> {
    #[cold]
    pub fn execute(&self, state: &mut State, replies: Option<&mut Replies>) {
        let answer = match self.frame.opcode {
            GET | FIND | MEASURE if replies.is_none() => return,
            GET => Ok(Answer::Bytes(state.routing.catalog().map(|catalog| catalog.encode()))),
            FIND => self.find(state),
            MEASURE => self.measure(state).map(|bytes| Answer::Bytes(Some(bytes))),
            _ if !self.may_write => Err(CommandError::WriteAmongReads("catalog")),
            IMPORT => target::import(state, self.frame.args()).map(status),
            SET => self.set(state).map(status),
            _ => self.fence(state).map(status),
        };
        let Some(replies) = replies else { return };
        let mut out = Writer::new(&mut replies.bytes, Version::Resp2);
        match answer {
            Ok(Answer::Status(status)) => out.simple(status),
            Ok(Answer::Bytes(Some(bytes))) => out.bulk(&bytes),
            Ok(Answer::Bytes(None)) => out.null(),
            Ok(Answer::Key(key)) => out.bulk(&key[..key.len().min(EXAMPLE_BYTES_MAX)]),
            Ok(Answer::Bucket(next)) => out.integer(next as i64),
            Err(error) => write_error(replies, &error),
        }
        replies.ends.push(replies.bytes.len() as u32);
    }

    /// Executes `SET`. Returns whether group 1 now holds the catalog.
    fn set(&self, state: &mut State) -> Result<bool, CommandError> {
        if self.group != GROUP_ONE {
            return Err(CommandError::Catalog("only group 1 holds it"));
        }
        let next = self.catalog()?;
        let current = state.routing.catalog();
        if current.is_some_and(|current| **current == next) {
            return Ok(true);
        }
        if Some(next.version) != state.routing.version.checked_add(1) {
            return Ok(false);
        }
        if current.is_some_and(|current| !next.continues(current)) {
            return Err(CommandError::Catalog("it redefines an existing or dropped group"));
        }
        let is_source =
            |catalog: &Catalog| catalog.resize().is_some_and(|resize| resize.from.start == GROUP_ONE.0);
        if current.is_some_and(|current| is_source(current))
            && !is_source(&next)
            && !next.is_owner(next.default_class())
        {
            crate::commands::system::named::records::flush_others(state);
            crate::commands::search::reload(state);
        }
        let fences = Routing::of(&next, next.default_class());
        replace(state, Routing { catalog: Some(Arc::new(next)), ..fences });
        Ok(true)
    }

    /// Executes `FENCE`. Returns whether the group now has the catalog's fences.
    fn fence(&self, state: &mut State) -> Result<bool, CommandError> {
        let catalog = self.catalog()?;
        let class = catalog.class_of(self.group).ok_or(CommandError::Catalog("it lacks this group"))?;
        let offered = Routing::of(&catalog, class);
        // Group 1 takes its fences from the catalog that it holds.
        if state.routing.version < offered.version && self.group != GROUP_ONE {
            if state.routing.version == 0 {
                target::open(state, &catalog);
            }
            replace(state, offered);
            return Ok(true);
        }
        Ok(state.routing.fences == offered.fences && state.routing.writers == offered.writers)
    }

    /// Decodes the catalog in the first argument. Fails unless this group may act on it.
    fn catalog(&self) -> Result<Catalog, CommandError> {
        let catalog = self.frame.args().next().and_then(Catalog::decode);
        let catalog = catalog.ok_or(CommandError::Catalog("it is malformed"))?;
        let Some(Authority { cluster, is_byzantine, operator }) = self.authority else { return Ok(catalog) };
        if catalog.cluster != cluster {
            return Err(CommandError::Catalog("it belongs to another cluster"));
        }
        if is_byzantine && !operator.is_some_and(|operator| catalog.is_signed_by(operator)) {
            return Err(CommandError::Catalog("it lacks the operator's signature"));
        }
        Ok(catalog)
    }

    fn measure(&self, state: &State) -> Result<Vec<u8>, CommandError> {
        let mut numbers = self.frame.args().filter_map(|arg| arg.try_into().ok().map(u32::from_le_bytes));
        let partitions = numbers.next().filter(|count| (1..=SLOTS.into()).contains(count));
        let (partitions, start) = partitions.zip(numbers.next()).ok_or(CommandError::Syntax)?;
        let (mut sums, mut visited, mut at) = (vec![0; partitions as usize], 0, start as usize);
        while at < state.table.bucket_count() && visited < KEYS_PER_FIND {
            let bucket = state.table.bucket(at);
            for record in bucket.iter().filter(|it| !is_hidden(it.key()) && !it.is_expired(state.now)) {
                let partition = u32::from(key_slot(record.key())) * partitions / u32::from(SLOTS);
                sums[partition as usize] += usage::size(record);
            }
            (visited, at) = (visited + bucket.len(), at + 1);
        }
        let next = if at < state.table.bucket_count() { at as u64 } else { 0 };
        Ok([next].into_iter().chain(sums).flat_map(u64::to_le_bytes).collect())
    }

    fn find<'s>(&self, state: &'s State) -> Result<Answer<'s>, CommandError> {
        let mut args = self.frame.args();
        let (prefix, start) = args.next().zip(args.next()).ok_or(CommandError::Syntax)?;
        let start = u32::from_le_bytes(start.try_into().map_err(|_| CommandError::Cursor)?);
        let is_wanted = |record: &&Record| record.key().starts_with(prefix) && !record.is_expired(state.now);
        let mut visited = 0;
        for at in start as usize..state.table.bucket_count() {
            let bucket = state.table.bucket(at);
            // The order within a bucket differs between replicas, and their replies must not.
            if let Some(key) = bucket.iter().filter(is_wanted).map(Record::key).min() {
                return Ok(Answer::Key(key));
            }
            visited += bucket.len();
            if KEYS_PER_FIND <= visited {
                return Ok(Answer::Bucket(at + 1));
            }
        }
        Ok(Answer::Bucket(0))
    }
}

fn status(is_done: bool) -> Answer<'static> {
    Answer::Status(if is_done { "OK" } else { CONFLICT })
}

/// Installs a new routing, which holds the group's fences.
fn replace(state: &mut State, routing: Routing) {
    // This group would not see a change to a watched key that another group now owns. Watches store only
    // hashes of keys, so all of them are dropped.
    if routing.fences.iter().any(|prefix| state.routing.fence_of(prefix.as_bytes()).is_none()) {
        *state.table.watches_mut() = Default::default();
    }
    state.routing = routing;
}
