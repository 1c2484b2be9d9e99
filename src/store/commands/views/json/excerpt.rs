//! [`Excerpt`]: a document of which only the needed parts are parsed.
//!
//! The rest appears as ranges of the stored text: `Json::Unread` for one value, and `Json::Gap` for
//! consecutive members or elements. A path gives the same matches and visits as in the whole document, if its
//! [`Need`] was included. So commands and indexes run the same code on both.
//!
//! Reading stops after the last needed value. An *open* gap then stands for all the remaining text, including
//! the ends of the containers around it. The lengths of those containers are too low, but no path that was
//! included can tell.

use super::members::Members;
use super::need::{Extent, Need};
use super::parse_bracketed;
use super::path::Path;
use super::scan::{Label, Scan};
use super::sparse::Sparse;
use super::value::Json;
use smallvec::SmallVec;
use std::ops::Range;

/// A document of at most this many bytes is quicker to parse whole.
pub(crate) const WHOLE_BYTES_MAX: usize = 512;
/// The work of putting a value into an excerpt, besides scanning and parsing it.
const VALUE_WORK: usize = 16;
/// An excerpt may have this many items, and one more for each `BYTES_PER_ITEM` of the text. A denser one would
/// take more time and memory than the whole document.
const ITEMS_MIN: usize = 1024;
const BYTES_PER_ITEM: usize = 16;
/// The length that is assumed for an array until its end is found.
const UNKNOWN_LEN: usize = u32::MAX as usize;

pub(crate) struct Excerpt {
    pub root: Json,
    pub effort: Effort,
}

/// What it took to read an excerpt. It depends only on the stored text, its chunks and the need.
#[derive(Clone, Copy, Default)]
pub(crate) struct Effort {
    pub parsed_bytes: usize,
    /// The `[` and `{` among the parsed bytes.
    pub parsed_containers: usize,
    /// All but parsing, in the unit of `commands::work`.
    pub scan_work: usize,
}

pub(crate) fn count_containers(text: &[u8]) -> usize {
    text.iter().filter(|byte| matches!(byte, b'[' | b'{')).count()
}

impl Excerpt {
    /// Returns `None` if the text is not a stored document.
    pub fn read(scan: Scan<'_>, need: &Need) -> Option<Excerpt> {
        let len = scan.len();
        let mut reader =
            Reader { scan, effort: Effort::default(), items_left: ITEMS_MIN + len / BYTES_PER_ITEM };
        let root =
            reader.value(1, need, false).map(|read| read.0).or_else(|| Some(reader.parse(1..len)?.0))?;
        let scan_work = reader.effort.scan_work + reader.scan.work();
        Some(Excerpt { root, effort: Effort { scan_work, ..reader.effort } })
    }

    /// An excerpt with the whole values that these paths select.
    pub fn of_paths<'p>(scan: Scan<'_>, paths: impl Iterator<Item = &'p Path>) -> Option<Excerpt> {
        if scan.len() <= WHOLE_BYTES_MAX {
            let root = parse_bracketed(&scan.slice(0..scan.len())).ok()?;
            return Some(Excerpt { root, effort: Effort { parsed_bytes: scan.len(), ..Effort::default() } });
        }
        let mut need = Need::default();
        paths.for_each(|path| need.add(path, Extent::Whole));
        Excerpt::read(scan, &need)
    }
}

/// A value, and the position after it. That is `None` if the value ends with an open gap.
type Read = (Json, Option<usize>);

struct Reader<'a> {
    scan: Scan<'a>,
    effort: Effort,
    items_left: usize,
}

fn gap(range: Range<usize>, count: usize) -> Json {
    Json::Gap(range.start as u32..range.end as u32, count as u32)
}

impl Reader<'_> {
    /// Reads the value at `at`. With `needs_end` it leaves no open gap.
    fn value(&mut self, at: usize, need: &Need, needs_end: bool) -> Option<Read> {
        self.effort.scan_work += VALUE_WORK;
        let needs_end = needs_end || Extent::Place <= need.extent;
        let is_entered = need.extent == Extent::Outline || need.each.is_some();
        match self.scan.byte(at)? {
            _ if need.is_whole() => self.whole(at),
            b'{' if is_entered || !need.members.is_empty() => self.object(at, need, needs_end),
            b'[' if is_entered || !need.elements.is_empty() => self.array(at, need, needs_end),
            _ if need.extent == Extent::Outline => self.whole(at),
            _ => {
                let (end, _) = self.scan.pass(at, 1, &[])?;
                Some((Json::Unread(at as u32..end as u32), Some(end)))
            }
        }
    }

    fn whole(&mut self, at: usize) -> Option<Read> {
        // Within the last piece the parser finds the end, which saves a pass.
        let is_last = at + self.scan.rest(at).len() == self.scan.len();
        let end = if is_last { self.scan.len() } else { self.scan.pass(at, 1, &[])?.0 };
        let (value, len) = self.parse(at..end)?;
        Some((value, Some(at + len)))
    }

    /// Parses the value with which the range begins, and returns it with its length.
    fn parse(&mut self, range: Range<usize>) -> Option<(Json, usize)> {
        let text = self.scan.slice(range);
        let (value, len) = Json::parse_first(&text)?;
        self.effort.parsed_bytes += len;
        self.effort.parsed_containers += count_containers(&text[..len]);
        Some((value, len))
    }

    /// Makes a gap of the items that `Scan::pass` skips.
    fn skip(&mut self, at: usize, count: usize, labels: &[Label]) -> Option<Read> {
        let (end, commas) = self.scan.pass(at, count, labels)?;
        Some((gap(at..end, commas + usize::from(self.scan.byte(end)? != b',')), Some(end)))
    }

    fn open_gap(&self, at: usize) -> Read {
        (gap(at..self.scan.len(), 1), None)
    }

    /// Calls `read` with the position of each item or gap of the container at `start`. It returns where that
    /// item ends, and this returns where the container ends, both as in `Read`.
    fn items(
        &mut self,
        start: usize,
        mut read: impl FnMut(&mut Self, usize) -> Option<Option<usize>>,
    ) -> Option<Option<usize>> {
        let mut end = start;
        if matches!(self.scan.byte(start + 1)?, b']' | b'}') {
            return Some(Some(start + 2));
        }
        while end == start || self.scan.byte(end)? == b',' {
            self.items_left = self.items_left.checked_sub(1)?;
            let Some(next) = read(self, end + 1)? else { return Some(None) };
            end = next;
        }
        Some(Some(end + 1))
    }

    fn object(&mut self, start: usize, need: &Need, needs_end: bool) -> Option<Read> {
        let (mut members, mut missing) = (Vec::new(), need.members.len());
        let end = self.items(start, |reader, at| {
            let labels = if missing == 0 { &[] } else { &need.labels[..] };
            reader.effort.scan_work += labels.len();
            let (name, (value, end)) = match (reader.scan.label_at(at, labels), &need.each) {
                (Some(found), each) => {
                    missing -= 1;
                    let (name, child) = &need.members[found];
                    let child = if each.is_some() { Need::WHOLE } else { child };
                    (name.clone(), reader.value(at + labels[found].len(), child, needs_end || 0 < missing)?)
                }
                (None, Some(each)) => {
                    let colon = reader.scan.string_end(at)?;
                    let (Json::String(name), _) = reader.parse(at..colon)? else { return None };
                    (name, reader.value(colon + 1, each, true)?)
                }
                (None, None) if missing == 0 && !needs_end => (Box::default(), reader.open_gap(at)),
                (None, None) => (Box::default(), reader.skip(at, usize::MAX, labels)?),
            };
            members.push((name, value));
            Some(end)
        })?;
        Some((Json::Object(Members::of_excerpt(members)), end))
    }

    fn array(&mut self, start: usize, need: &Need, needs_end: bool) -> Option<Read> {
        let is_counted =
            Extent::Outline <= need.extent || need.elements.iter().any(|(span, _)| span.needs_length());
        let counted = if is_counted { Some(self.scan.pass(start + 1, usize::MAX, &[])?) } else { None };
        let len = counted.map_or(UNKNOWN_LEN, |(_, commas)| commas + 1);
        let spans = need.elements.iter().map(|(span, child)| (span.within(len), child));
        let each = need.each.as_deref().map(|each| (0..len, each));
        let spans: SmallVec<[_; 2]> = spans.chain(each).filter(|(range, _)| !range.is_empty()).collect();
        let next_needed = |index: usize| {
            spans.iter().filter(|(range, _)| index < range.end).map(|(range, _)| range.start.max(index)).min()
        };
        let (mut items, mut index) = (Vec::new(), 0);
        let end = self.items(start, |reader, at| {
            reader.effort.scan_work += spans.len();
            let mut needs = spans.iter().filter(|(range, _)| range.contains(&index)).map(|(_, child)| *child);
            let (item, end) = match (needs.next(), next_needed(index + 1), counted) {
                (Some(child), next, _) => {
                    let child = if needs.next().is_some() { Need::WHOLE } else { child };
                    reader.value(at, child, needs_end || is_counted || next.is_some())?
                }
                (None, Some(next), _) => reader.skip(at, next - index, &[])?,
                (None, None, Some((end, _))) => (gap(at..end, len - index), Some(end)),
                (None, None, None) if needs_end => reader.skip(at, usize::MAX, &[])?,
                (None, None, None) => reader.open_gap(at),
            };
            index += item.stands_for();
            items.push(item);
            Some(end)
        })?;
        Some((Sparse::array(items), end))
    }
}
