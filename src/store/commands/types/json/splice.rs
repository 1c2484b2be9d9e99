//! Edits one place in the stored text of a JSON document without parsing all of it. The new text reuses the
//! chunks around the edit.
//!
//! A command returns `None` if it cannot make the edit here, as in all rare cases. It has then changed
//! nothing, and `write` edits the parsed document instead.

use super::scan::{Scan, Target};
use super::write::{Mode, check_size, sum};
use super::{Cost, Dialect, FIELD, Json, Path, stored};
use crate::commands::state::State;
use crate::commands::state::builder::Builder;
use crate::commands::types::blob::CHUNK_BYTES;
use crate::commands::views::blob::Value;
use crate::commands::views::json::value::DEPTH_MAX;
use crate::error::{CommandError, Outcome};
use crate::table::record::Kind;
use quorate_core::base::level;
use quorate_resp::blob::Reference;
use quorate_resp::events::Class;
use std::ops::Range;

/// The result of an edit, or `Ok(None)` if the command must edit the parsed document instead.
type Spliced<T> = Result<Option<T>, CommandError>;

/// A byte range of the stored text, and its replacement.
struct Edit(Range<usize>, String);

/// The place that a command changes.
pub(super) struct Site<'a> {
    pub state: &'a mut State,
    pub key: &'a [u8],
    pub path: &'a Path,
    pub cost: &'a mut Cost,
}

fn parse(scan: &Scan<'_>, range: &Range<usize>, cost: &mut Cost) -> Option<Json> {
    let text: Vec<u8> = scan.text(range.start).take(range.len()).collect();
    cost.add_document(&text).and_then(|()| Json::parse(&text)).ok()
}

/// Adds items to the container that closes at `end`.
fn extend(scan: &Scan<'_>, end: usize, items: &str) -> Edit {
    let comma = if matches!(scan.byte(end - 1), Some(b'[' | b'{')) { "" } else { "," };
    Edit(end..end, [comma, items].concat())
}

impl Site<'_> {
    /// Sets or merges the value at the path, as `mode` says. Returns whether the value was written.
    pub fn put(self, new: &Json, mode: Mode, event: &'static str) -> Spliced<bool> {
        if self.path.is_root() {
            return Ok(None);
        }
        self.change(new.depth(), event, |scan, target, cost| {
            let edit = match (target, mode) {
                (Target::Value { .. }, Mode::IfAbsent) | (Target::NewMember { .. }, Mode::IfPresent) => {
                    return Some((None, false));
                }
                (Target::Value { value, .. }, Mode::Merge) => {
                    let mut merged = parse(scan, &value, cost)?;
                    merged.merge(new.clone());
                    Edit(value, merged.to_text())
                }
                (Target::Value { value, .. }, _) => Edit(value, new.to_text()),
                (Target::NewMember { end, label }, _) => extend(scan, end, &(label + &new.to_text())),
            };
            Some((Some(edit), true))
        })
    }

    /// Appends values to the array at the path, and returns its new length.
    pub fn append(self, new: &[Json]) -> Spliced<usize> {
        let Some(depth) = new.iter().map(Json::depth).max() else { return Ok(None) };
        self.change(1 + depth, "json.arrappend", |scan, target, _| match target {
            Target::Value { value, children, .. } if scan.byte(value.start) == Some(b'[') => {
                let items: Vec<String> = new.iter().map(Json::to_text).collect();
                Some((Some(extend(scan, value.end - 1, &items.join(","))), children + new.len()))
            }
            _ => None,
        })
    }

    /// Adds to the number at the path, and returns the sum.
    pub fn increment(self, by: &Json) -> Spliced<Json> {
        self.change(0, "json.numincrby", |scan, target, cost| {
            let Target::Value { value, children: 0, .. } = target else { return None };
            let old = parse(scan, &value, cost)?;
            // How a large integer is added depends on the other elements of its array.
            let is_plain = [&old, by].iter().all(|it| matches!(it, Json::Integer(_) | Json::Float(_)));
            let new = sum(&old, by, true).ok().filter(|_| is_plain)?;
            Some((Some(Edit(value, new.to_text())), new))
        })
    }

    /// Returns the number of deleted values.
    pub fn delete(self) -> Spliced<usize> {
        let depth = self.path.segments.len();
        if depth == 0 {
            return Ok(None);
        }
        self.change(0, "json.del", |scan, target, _| {
            let Target::Value { item, value, .. } = target else { return Some((None, 0)) };
            let range = match (scan.byte(item - 1)?, scan.byte(value.end)?) {
                (b',', _) => item - 1..value.end,
                (_, b',') => item..value.end + 1,
                // Emptying the root also deletes the key, which is left to `write`.
                _ if depth == 1 => return None,
                _ => item..value.end,
            };
            Some((Some(Edit(range, String::new())), 1))
        })
    }

    /// Scans to the path's target, and calls `decide`, which returns the edit to apply, if any, and the
    /// command's result. If `decide` returns `None`, so does this. `depth` is the nesting depth of the
    /// inserted text.
    fn change<T>(
        self,
        depth: usize,
        event: &'static str,
        decide: impl FnOnce(&Scan<'_>, Target, &mut Cost) -> Option<(Option<Edit>, T)>,
    ) -> Spliced<T> {
        let Site { state, key, path, cost } = self;
        // If a search index covers the key, the whole document is parsed anyway.
        if path.dialect == Dialect::Level3
            || !path.is_static()
            || DEPTH_MAX < path.segments.len() + depth
            || (cost.indexing.is_charged_for)(state, key)
        {
            return Ok(None);
        }
        let mut summaries = std::mem::take(&mut state.table.blobs_mut().summaries);
        let decided = stored(state, key).ok().flatten().and_then(|text| {
            let mut scan = Scan::new(&state.table, text, &mut summaries);
            let target = scan.follow(&path.segments);
            cost.add_scan(scan.bytes + text.len().min(CHUNK_BYTES), scan.members);
            decide(&scan, target?, cost)
        });
        state.table.blobs_mut().summaries = summaries;
        let Some((edit, result)) = decided else { return Ok(None) };
        if let Some(edit) = edit {
            store(state, key, edit)?;
            state.notify(Class::Module, event, key);
        }
        Ok(Some(result))
    }
}

/// An upper bound of the bytes that an edit copies from chunks shared by `COPY`. It includes the adjacent
/// chunks, which the edit may merge.
fn unshared_by(state: &State, reference: Reference<'_>, range: &Range<usize>) -> usize {
    let start = range.start.saturating_sub(CHUNK_BYTES);
    let near =
        reference.whole().slice(start, (range.end + CHUNK_BYTES).min(reference.len()) - start).reference;
    near.parts().filter(|part| state.table.blobs().is_shared(part.chunk)).map(|part| part.len).sum()
}

fn store(state: &mut State, key: &[u8], Edit(range, text): Edit) -> Outcome {
    let (field, copied) = match stored(state, key)? {
        Some(Value::Inline(bytes)) => (bytes.to_vec(), 0),
        Some(Value::Large(reference)) => {
            (Reference::encode(reference.parts()), unshared_by(state, reference, &range))
        }
        None => return Err(super::no_key()),
    };
    let old = Value::of(&field, level::V3);
    check_size((old.len() - range.len() + text.len()).saturating_sub(2))?;
    if state.entry.memory_max != 0
        && state.is_full_by((copied + text.len()).saturating_sub(range.len()) as u64)
    {
        return Err(state.out_of_memory());
    }
    let mut builder = Builder::default();
    builder.push_range(state, old, 0, range.start);
    builder.push(state, text.as_bytes());
    builder.push_range(state, old, range.end, old.len());
    let new = builder.finish(state);
    state.put_object_field(key, Kind::Json, FIELD, &new);
    Ok(())
}
