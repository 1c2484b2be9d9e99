//! The limits on the size of one document in a search index. They are needed because an index reads a
//! document in one uninterrupted step.
//!
//! From `level::V6` on, the limits never silently leave a document out of an index. A write or a new
//! index that would exceed them is refused. A larger document that was stored earlier is indexed if it has at
//! most `READ_BYTES_MAX` bytes, and otherwise the searches of its index fail. Changing a limit needs a new
//! feature level.

use super::arguments::{limit, quoted};
use super::containment::contain;
use super::schema::Schema;
use super::source::flattened;
use crate::commands::views::blob::Value;
use crate::commands::views::hash::Hash;
use crate::commands::views::json::{self, Json, VISITS_MAX};
use crate::error::CommandError;
use crate::table::Table;
use crate::table::record::{Record, View};
use quorate_core::base::{Stamp, level};

/// The most bytes that a document's indexed values may have.
pub(crate) const INDEXED_BYTES_MAX: usize = 4 << 20;
/// The most bytes of values that an index reads from a document that was stored above `INDEXED_BYTES_MAX`.
pub(crate) const READ_BYTES_MAX: usize = if cfg!(test) { 8 << 20 } else { 64 << 20 };
/// The bytes that a JSON value other than a string counts as.
const SCALAR_BYTES: usize = 4;
/// A path visit is one JSON value that a path examines. An estimate of the visits up to this is certain to be
/// within `VISITS_MAX`. The margin covers the visit that each segment of each path costs.
const SAFE_VISITS_MAX: usize = VISITS_MAX * 3 / 4;

/// The bytes and path visits that the fields of one document have used so far.
pub(crate) struct Allowance {
    pub bytes: usize,
    pub visits: usize,
    bytes_max: usize,
    pub is_exceeded: bool,
}

impl Allowance {
    pub fn new(bytes_max: usize) -> Allowance {
        Allowance { bytes: 0, visits: 0, bytes_max, is_exceeded: false }
    }

    pub fn refuse(&mut self, reason: String) -> String {
        self.is_exceeded = true;
        reason
    }

    fn check(&mut self, more: usize) -> Result<(), String> {
        if self.bytes_max < self.bytes + more {
            return Err(
                self.refuse(format!("the indexed values of the document exceed {} bytes", self.bytes_max))
            );
        }
        Ok(())
    }

    pub fn charge(&mut self, more: usize) -> Result<(), String> {
        self.check(more).map(|()| self.bytes += more)
    }

    /// Charges the values that a path has selected for one field.
    pub fn charge_json(&mut self, selected: &[&Json]) -> Result<(), String> {
        let (mut count, mut bytes) = (0, 0);
        for value in flattened(selected) {
            (count, bytes) = (count + 1, bytes + value.as_str().map_or(SCALAR_BYTES, str::len));
            self.check(SCALAR_BYTES * count)?;
        }
        self.charge(bytes)
    }
}

/// The total bytes of a hash's indexed values. `get` looks up a field.
pub(crate) fn hash_bytes<'a>(schema: &Schema, get: impl Fn(&[u8]) -> Option<&'a [u8]>) -> usize {
    let values = schema.fields.iter().filter_map(|field| get(&field.attribute.identifier));
    values.map(|stored| Value::of(stored, level::V3).len()).sum()
}

/// False if no JSON text of this length can exceed a limit.
fn may_json_exceed(schema: &Schema, len: usize) -> bool {
    // A value takes at least two bytes of text, so this bounds the indexed bytes too.
    let paths = schema.fields.iter().flat_map(|field| &field.attribute.path);
    let factor: Option<usize> = paths.map(|path| path.visits_per_byte()).sum();
    factor.is_none_or(|factor| SAFE_VISITS_MAX < factor * len)
}

/// Whether a JSON document, whose text has `len` bytes, exceeds a limit.
pub(crate) fn json_exceeds<'j>(schema: &Schema, len: usize, root: impl FnOnce() -> Option<&'j Json>) -> bool {
    let Some(root) = may_json_exceed(schema, len).then(root).flatten() else { return false };
    let mut allowance = Allowance::new(INDEXED_BYTES_MAX);
    let exceeds = |path: &json::Path| {
        let selected = path.select_counted(root, &mut allowance.visits);
        selected.is_none_or(|selected| allowance.charge_json(&selected).is_err())
    };
    contain(|| schema.fields.iter().flat_map(|field| &field.attribute.path).any(exceeds)).unwrap_or(false)
}

/// False if a record is within the limits whatever its contents are. The record may be a stub whose value is
/// on disk.
pub(super) fn may_exceed(schema: &Schema, table: &Table, record: &Record) -> bool {
    match record.cached_view() {
        _ if !schema.takes(record) => false,
        None if schema.is_json => may_json_exceed(schema, record.weight() as usize),
        None => (INDEXED_BYTES_MAX as u64) < record.weight() * schema.repeats_max(),
        Some(View::Object(..)) => may_json_exceed(schema, json::document_bytes(table, record)),
        Some(_) => true,
    }
}

/// Whether a record, expired or not, exceeds a limit.
pub(crate) fn exceeds(schema: &Schema, table: &Table, record: &Record) -> bool {
    if !may_exceed(schema, table, record) {
        return false;
    }
    let record = table.load(record);
    if schema.is_json {
        let root = contain(|| json::document(table, record)).flatten();
        return json_exceeds(schema, json::document_bytes(table, record), || root.as_ref());
    }
    let hash = Hash::of(table, record, Stamp::ZERO);
    hash.is_some_and(|hash| INDEXED_BYTES_MAX < hash_bytes(schema, |name| hash.get(name)))
}

pub(crate) fn refusal(key: &[u8], index: &[u8]) -> CommandError {
    limit(format_args!(
        "the document {} is too large for the index {}, which takes {INDEXED_BYTES_MAX} bytes of indexed values and {VISITS_MAX} \
         visits of JSON paths for each; split the document, or index fewer of its fields",
        quoted(quorate_resp::database::name(key)),
        quoted(index)
    ))
}
