//! The keyspace's part in creating and dropping groups. A *fence* is a key prefix that a group refuses,
//! because another class owns it.
//!
//! - `Routing` is the replicated state: a group's fences, and in group 1 the catalog.
//! - `commands::execute::catalog` changes and reads it. These commands have no name, so Redis clients cannot
//!   send them.
//! - [`Procedure`] sends them, to carry out a `quorate_catalog::change::Change`.

pub(crate) mod procedure;

#[cfg(test)]
pub(crate) use procedure::CALLS_OPEN_MAX;
pub use procedure::{Call, Outcome, Procedure, ProcedureError};

use crate::error::CommandError;
use bytes::BufMut;
use quorate_catalog::policy::Writers;
use quorate_catalog::{CATALOG_BYTES_MAX, Catalog, Class};
use quorate_core::base::level;
use quorate_resp::batch::{Command, Frame};
use quorate_resp::command::keys;
use quorate_resp::coordination::{FROZEN, KEYS_MOVED};
use std::sync::Arc;

/// The maximum encoded size: one catalog, and fences that are a subset of a catalog.
pub(crate) const ENCODED_BYTES_MAX: usize = 2 * CATALOG_BYTES_MAX;
const HAS_WRITERS: u16 = 1 << 15;

/// Which keys a group refuses because they belong to other groups.
///
/// ```text
/// version u64 · fences u16 · (length u8 · prefix)... · writers, if the top bit of `fences` is set · the catalog, in group 1 from version 1 on
/// ```
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Routing {
    /// The version of the catalog that the fences come from.
    pub(crate) version: u64,
    /// Invariant: sorted, and none begins with another. An empty prefix fences all keys, which freezes the
    /// group.
    pub(crate) fences: Vec<String>,
    /// Invariant: its version is `version`.
    pub(crate) catalog: Option<Arc<Catalog>>,
    /// The native clients that may write, in a zero-trust cluster. The restriction applies while the group is
    /// Byzantine-tolerant.
    pub(crate) writers: Option<Box<Writers>>,
}

impl Routing {
    /// The fences that `catalog` gives the groups of `class`.
    pub fn of(catalog: &Catalog, class: &Class) -> Routing {
        let fences = catalog.fences(class).into_iter().map(String::from).collect();
        let writers = catalog.policy().map(|policy| Box::new(policy.writers.clone()));
        Routing { version: catalog.version, fences, catalog: None, writers }
    }
    /// Whether there is nothing to save or to hash.
    pub fn is_empty(&self) -> bool {
        self.version == 0 && self.fences.is_empty() && self.writers.is_none()
    }
    pub fn has_fences(&self) -> bool {
        !self.fences.is_empty()
    }
    pub fn is_frozen(&self) -> bool {
        self.fences.first().is_some_and(String::is_empty)
    }
    pub fn is_fenced(&self, key: &[u8]) -> bool {
        self.fence_of(key).is_some()
    }
    pub fn catalog(&self) -> Option<&Arc<Catalog>> {
        self.catalog.as_ref()
    }

    /// Fails if the command names a fenced key. The steps of an `EXEC` must be checked one by one.
    #[inline]
    pub fn admit(&self, command: &Command<'_>) -> Result<(), CommandError> {
        if self.fences.is_empty() { Ok(()) } else { self.admit_keys(command) }
    }

    #[inline(never)]
    fn admit_keys(&self, command: &Command<'_>) -> Result<(), CommandError> {
        if self.is_frozen() && (command.op.key_layout() == keys::EVERY || command.keys().next().is_some()) {
            return Err(self.frozen_error());
        }
        match command.keys().find_map(|key| self.fence_of(key)) {
            Some(prefix) => {
                Err(CommandError::Fenced { prefix: prefix.as_bytes().escape_ascii().to_string() })
            }
            None => Ok(()),
        }
    }

    #[cold]
    pub fn frozen_error(&self) -> CommandError {
        let has_no_keys =
            self.version == 0 || self.catalog().is_some_and(|it| !it.is_owner(it.default_class()));
        CommandError::text(if has_no_keys { KEYS_MOVED } else { FROZEN })
    }

    /// Returns a fence that covers some key that begins with `prefix`.
    pub fn overlapping_fence(&self, prefix: &[u8]) -> Option<&String> {
        self.fence_of(prefix)
            .or_else(|| self.fences.iter().find(|fence| fence.as_bytes().starts_with(prefix)))
    }

    pub fn fence_of(&self, key: &[u8]) -> Option<&String> {
        let after = self.fences.partition_point(|prefix| prefix.as_bytes() <= key);
        self.fences[..after].last().filter(|prefix| key.starts_with(prefix.as_bytes()))
    }

    /// An empty `Routing` is encoded as no bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        if self.is_empty() {
            return out;
        }
        out.put_u64_le(self.version);
        out.put_u16_le(self.fences.len() as u16 | if self.writers.is_some() { HAS_WRITERS } else { 0 });
        for prefix in &self.fences {
            out.put_u8(prefix.len() as u8);
            out.put_slice(prefix.as_bytes());
        }
        self.writers.iter().for_each(|writers| writers.put(&mut out));
        out.extend(self.catalog.iter().flat_map(|catalog| catalog.encode()));
        out
    }

    /// `None` for bytes that `encode` cannot have written.
    pub fn decode(bytes: &[u8]) -> Option<Routing> {
        if bytes.is_empty() {
            return Some(Routing::default());
        }
        let (version, rest) = bytes.split_first_chunk()?;
        let (count, mut rest) = rest.split_first_chunk()?;
        let (count, mut fences) = (u16::from_le_bytes(*count), Vec::new());
        for _ in 0..count & !HAS_WRITERS {
            let (length, tail) = rest.split_first()?;
            let (prefix, tail) = tail.split_at_checked(usize::from(*length))?;
            fences.push(String::from_utf8(prefix.to_vec()).ok()?);
            rest = tail;
        }
        let writers = if count & HAS_WRITERS == 0 { None } else { Some(Box::new(Writers::take(&mut rest)?)) };
        let catalog = if rest.is_empty() { None } else { Some(Arc::new(Catalog::decode(rest)?)) };
        let routing = Routing { version: u64::from_le_bytes(*version), fences, catalog, writers };
        let is_valid = routing.fences.is_sorted_by(|a, b| a < b && !b.starts_with(a))
            && routing.catalog.as_ref().is_none_or(|catalog| catalog.version == routing.version);
        (is_valid && !routing.is_empty()).then_some(routing)
    }
}

/// The opcodes of the internal commands, from here to `MEASURE`. `commands::execute::catalog` describes each.
pub const IMPORT: u8 = 239;

pub(crate) const GET: u8 = 240;

pub(crate) const SET: u8 = 241;

pub(crate) const FENCE: u8 = 242;

pub(crate) const FIND: u8 = 243;

pub(crate) const MEASURE: u8 = 248;

pub(crate) const CONFLICT: &str = "CONFLICT";

/// Returns the internal command if `batch` consists of exactly one, and the feature level allows it.
#[inline]
pub(crate) fn only_in(batch: &[u8], level: u64) -> Option<Frame<'_>> {
    let level_min = match *batch.first()? {
        IMPORT => level::V4,
        GET..=FIND => level::V3,
        MEASURE => level::V5,
        _ => return None,
    };
    if level < level_min {
        return None;
    }
    let mut frames = quorate_resp::batch::Frames::new(batch);
    frames.next().filter(|_| frames.is_clean())
}
