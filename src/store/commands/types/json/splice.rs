//! Edits one place in the stored text of a JSON document without parsing all of it. The new text reuses the
//! chunks around the edit.
//!
//! Feature levels 4 and 5 use this for documents of any length, so it decides their work and their chunks.
//! Later levels use it only for short documents, where it is quicker than an excerpt.
//!
//! A command returns `None` if it cannot make the edit here, as in all rare cases. It has then changed
//! nothing, and `write` edits the parsed document instead.

use super::write::{Mode, check_size, sum};
use super::{Cost, Dialect, FIELD, Json, Path, Scan, stored};
use crate::commands::state::State;
use crate::commands::state::builder::Builder;
use crate::commands::types::blob::CHUNK_BYTES;
use crate::commands::views::blob::Value;
use crate::commands::views::json::path::{Segment, Selector};
use crate::commands::views::json::scan::{Label, label};
use crate::commands::views::json::value::DEPTH_MAX;
use crate::error::{CommandError, Outcome};
use crate::table::record::Kind;
use quorate_core::base::level;
use quorate_resp::blob::Reference;
use quorate_resp::events::Class;
use std::ops::Range;

/// From `level::V6` on, a longer text is left to `write`.
const TEXT_BYTES_MAX: usize = 4 << 10;

/// The result of an edit, or `Ok(None)` if the command must edit the parsed document instead.
type Spliced<T> = Result<Option<T>, CommandError>;

/// A byte range of the stored text, and its replacement.
struct Edit(Range<usize>, Vec<u8>);

/// The place that a command changes.
pub(super) struct Site<'a> {
    pub state: &'a mut State,
    pub key: &'a [u8],
    pub path: &'a Path,
    pub cost: &'a mut Cost,
}

fn parse(scan: &Scan<'_>, range: &Range<usize>, cost: &mut Cost) -> Option<Json> {
    let text = scan.slice(range.clone());
    cost.add_document(&text).and_then(|()| Json::parse(&text)).ok()
}

/// Adds items to the container that closes at `end`.
fn extend(scan: &Scan<'_>, end: usize, label: &[u8], items: &str) -> Edit {
    let comma = if matches!(scan.byte(end - 1), Some(b'[' | b'{')) { "" } else { "," };
    Edit(end..end, [comma.as_bytes(), label, items.as_bytes()].concat())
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
                    Edit(value, merged.to_text().into())
                }
                (Target::Value { value, .. }, _) => Edit(value, new.to_text().into()),
                (Target::NewMember { end, label }, _) => extend(scan, end, &label, &new.to_text()),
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
                Some((Some(extend(scan, value.end - 1, &[], &items.join(","))), children + new.len()))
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
            Some((Some(Edit(value, new.to_text().into())), new))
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
            Some((Some(Edit(range, Vec::new())), 1))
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
        // Only `write` asks the search indexes to admit the new text.
        if path.dialect == Dialect::Level3
            || !path.is_static()
            || DEPTH_MAX < path.segments.len() + depth
            || (cost.indexing.is_charged_for)(state, key)
        {
            return Ok(None);
        }
        let is_spliced = |text: &Value<'_>| state.level < level::V6 || text.len() <= TEXT_BYTES_MAX;
        let decided = stored(state, key).ok().flatten().filter(is_spliced).and_then(|text| {
            let mut finder = Finder { scan: Scan::of(&state.table, text), bytes: 0, members: 0 };
            let target = finder.follow(&path.segments);
            cost.add_scan(finder.bytes + text.len().min(CHUNK_BYTES), finder.members);
            decide(&finder.scan, target?, cost)
        });
        let Some((edit, result)) = decided else { return Ok(None) };
        if let Some(edit) = edit {
            store(state, key, edit)?;
            state.notify(Class::Module, event, key);
        }
        Ok(Some(result))
    }
}

/// The place that a path leads to. Positions count from the start of the stored text.
enum Target {
    /// An existing value. `item` is where its element or member begins, including a member's name.
    Value { item: usize, value: Range<usize>, children: usize },
    /// Only the last name is missing. Its object closes at `end`.
    NewMember { end: usize, label: Label },
}

/// Finds the target of a path.
struct Finder<'a> {
    scan: Scan<'a>,
    /// The bytes and the members that have been passed, whether they were read or skipped.
    bytes: usize,
    members: usize,
}

impl Finder<'_> {
    fn pass(&mut self, from: usize, count: usize) -> Option<(usize, usize)> {
        self.scan.pass(from, count, &[]).inspect(|(end, _)| self.bytes += end - from)
    }

    /// The end of the value at `at`, and the number of its children.
    fn measure(&mut self, at: usize) -> Option<(usize, usize)> {
        if !matches!(self.scan.byte(at)?, b'[' | b'{') {
            return Some((self.pass(at, 1)?.0, 0));
        }
        let (last, commas) = self.pass(at + 1, usize::MAX)?;
        Some((last + 1, commas + usize::from(at + 1 < last)))
    }

    /// The position of an element of the array that begins at `array`. A negative index counts from the end.
    fn element(&mut self, array: usize, index: i64) -> Option<usize> {
        let index = if index < 0 { index + self.measure(array)?.1 as i64 } else { index };
        match usize::try_from(index).ok()? {
            0 => (self.scan.byte(array + 1)? != b']').then_some(array + 1),
            index => {
                self.pass(array + 1, index).filter(|(_, commas)| *commas == index).map(|(end, _)| end + 1)
            }
        }
    }

    /// The position of the member that begins with `label`, or else that of the closing brace.
    fn member(&mut self, object: usize, label: &Label) -> Option<Result<usize, usize>> {
        let (first, labels) = (object + 1, std::slice::from_ref(label));
        if self.scan.label_at(first, labels).is_some() {
            return Some(Ok(first));
        }
        let (end, commas) = self.scan.pass(first, usize::MAX, labels)?;
        let is_found = self.scan.byte(end)? == b',';
        self.members += commas + usize::from(!is_found);
        // The commas between members do not count.
        self.bytes += end + usize::from(is_found) - first - commas;
        Some(if is_found { Ok(end + 1) } else { Err(end) })
    }

    /// Follows a path whose segments are all single names or indexes. Returns `None` if it has no target.
    fn follow(&mut self, segments: &[Segment]) -> Option<Target> {
        // Skip the square bracket that encloses the stored document.
        let (mut item, mut at) = (1, 1);
        for (number, segment) in (1..).zip(segments) {
            (item, at) = match (&*segment.selectors, self.scan.byte(at)?) {
                ([Selector::Index(index)], b'[') => self.element(at, *index).map(|at| (at, at))?,
                ([Selector::Name(name)], b'{') => {
                    let label = label(name);
                    match self.member(at, &label)? {
                        Ok(item) => (item, item + label.len()),
                        Err(end) => {
                            return (number == segments.len()).then_some(Target::NewMember { end, label });
                        }
                    }
                }
                _ => return None,
            };
        }
        let (end, children) = self.measure(at)?;
        Some(Target::Value { item, value: at..end, children })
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
    builder.push(state, &text);
    builder.push_range(state, old, range.end, old.len());
    let new = builder.finish(state);
    state.put_object_field(key, Kind::Json, FIELD, &new);
    Ok(())
}
