//! Limits the work of a search, in estimated nanoseconds. Changing any number here needs a new feature level.
//!
//! The scan for matches is estimated before it runs, from the query and the totals of the index. Its real
//! work cannot be used, because that depends on how this replica has numbered the documents and on where the
//! scan was cut into steps. Parsing, loading and aggregation are counted as they go. They run in a fixed
//! order, except for the rows of a streamed aggregation, of which only the total [`Work`] counts.

use super::arguments::{Parsed, error, limit};
use super::document::Value;
use super::index::Index;
use super::query::{Node, Query, Terms};
use super::request::{Order, Request};
use super::text::Pattern;
use quorate_core::base::{SortedMap, level};
use quorate_core::limits::BATCH_REPLIES_MAX;
use std::cell::Cell;

const WORK_PER_MILLISECOND: u64 = 1_000_000;
/// A search may do this much work, and more for each document and each byte that its index has.
const WORK_MAX: u64 = 2_000_000_000;
const WORK_PER_DOCUMENT: u64 = 4096;
const WORK_PER_BYTE: u64 = 64;
/// This much work counts as one reply byte. Only the replicas that answer the client run a search, so its
/// work counts against the replies of its batch, not against `EntryContext::work`.
pub(super) const WORK_PER_REPLY_BYTE: u64 = 64;
pub(crate) const BATCH_WORK_MAX: u64 = WORK_PER_REPLY_BYTE * BATCH_REPLIES_MAX as u64;
/// The estimate assumes a scan. For a query that the planner can answer from the index, it is divided by this
/// before it is compared with the timeout.
const PLANNED_DIVISOR: usize = 16;
/// The most posting lists that narrow the estimate of one clause.
const LISTS_MAX: usize = 512;

/// The most work that one search counts for in its batch, so that a single search cannot use up the reply
/// space of other clients.
pub(super) const SHARE_MAX: u64 = BATCH_WORK_MAX / 3;

/// The work of some rows of a streamed aggregation.
#[derive(Clone, Copy, Default)]
pub(super) struct Work {
    pub spent: u64,
    /// The part of `spent` beyond what the loaded documents allow.
    unjustified: u64,
}

impl std::ops::AddAssign for Work {
    fn add_assign(&mut self, other: Work) {
        (self.spent, self.unjustified) = (self.spent + other.spent, self.unjustified + other.unjustified);
    }
}

impl std::ops::SubAssign for Work {
    fn sub_assign(&mut self, other: Work) {
        (self.spent, self.unjustified) = (self.spent - other.spent, self.unjustified - other.unjustified);
    }
}

/// The work that is left until the nearer of a search's limit and its timeout.
#[derive(Clone, Copy)]
pub(super) struct Room {
    units: u64,
    is_timeout: bool,
}

impl Room {
    /// Once this is true for some rows, it is true for all rows together.
    pub fn is_exceeded(self, work: Work) -> bool {
        self.units < if self.is_timeout { work.spent } else { work.unjustified }
    }
}

/// The work of one search so far.
#[derive(Default)]
pub(super) struct Meter {
    spent: Cell<u64>,
    /// The work limit, or `None` while there is none.
    limit: Cell<Option<u64>>,
    /// The query's `TIMEOUT`, or 0.
    timeout_ms: Cell<u64>,
    /// The part of the reserved scan that a graph or the planner is expected to save. It does not count against the timeout.
    saved: Cell<u64>,
    /// The amount by which loaded documents have raised the limit.
    allowed: Cell<u64>,
}

impl Meter {
    /// A meter for one row of a streamed aggregation.
    pub fn of_row() -> Meter {
        Meter { limit: Cell::new(Some(WORK_MAX)), ..Meter::default() }
    }

    pub fn work(&self) -> Work {
        Work { spent: self.spent(), unjustified: self.unjustified() as u64 }
    }

    pub fn room(&self) -> Room {
        let limit = self.limit.get().unwrap_or(u64::MAX);
        let timeout = match self.timeout_ms.get() {
            0 => u64::MAX,
            ms => ms.saturating_mul(WORK_PER_MILLISECOND).saturating_add(self.saved.get()),
        };
        Room { units: limit.min(timeout).saturating_sub(self.spent()), is_timeout: timeout < limit }
    }

    /// Charges the rows of a streamed aggregation. One that has run out of room has stopped at a different
    /// row on each replica, so it is charged the least that fails.
    pub fn absorb(&self, work: Work) -> Parsed<()> {
        let room = self.room();
        if room.is_exceeded(work) {
            return self.charge(room.units as usize + 1);
        }
        self.limit.set(self.limit.get().map(|limit| limit + (work.spent - work.unjustified)));
        self.charge(work.spent as usize)
    }

    pub fn spent(&self) -> u64 {
        self.spent.get()
    }

    /// Whether a limit is set. Below `level::V4` a search has none.
    pub fn has_limit(&self) -> bool {
        self.limit.get().is_some()
    }

    /// Adds work without checking the limits.
    pub fn add(&self, work: usize) {
        self.spent.set(self.spent().saturating_add(work as u64));
    }

    /// Adds work that has been done, and fails if a limit is exceeded.
    pub fn charge(&self, work: usize) -> Parsed<()> {
        self.add(work);
        self.check(self.spent())
    }

    /// Charges work that is yet to be done. If it would exceed a limit, fails without charging.
    pub fn reserve(&self, work: usize) -> Parsed<()> {
        self.check(self.spent().saturating_add(work as u64)).map(|()| self.add(work))
    }

    /// Raises the limit for a document that is loaded.
    pub fn allow_for(&self, bytes: usize) {
        self.limit.set(self.limit.get().map(|limit| limit + WORK_PER_BYTE * bytes as u64));
        self.allowed.set(self.allowed.get() + WORK_PER_BYTE * bytes as u64);
    }

    /// The work beyond what the loaded documents allow.
    pub fn unjustified(&self) -> usize {
        self.spent().saturating_sub(self.allowed.get()) as usize
    }

    /// Sets the limits, and reserves the work of finding the matches. `graph_work` is the expected work of an
    /// HNSW search, if the query can use one.
    pub fn admit(
        &self,
        request: &Request,
        index: &Index,
        level: u64,
        graph_work: Option<usize>,
    ) -> Parsed<()> {
        let documents = index.slots.len() as u64;
        let dimensions =
            request.query.probes.iter().map(|probe| probe.vector.singles.len() as u64).sum::<u64>();
        let allowance =
            (WORK_PER_DOCUMENT + dimensions) * documents + WORK_PER_BYTE * index.columns.sizes.total as u64;
        self.limit_to(request, allowance);
        let scan = scan_work(request, index);
        let planned =
            (level::V5 <= level && request.query.root.is_indexed()).then_some(scan / PLANNED_DIVISOR);
        self.saved.set(
            graph_work.into_iter().chain(planned).min().map_or(0, |work| scan.saturating_sub(work) as u64),
        );
        self.reserve(scan)
    }

    /// Sets the limits. `allowance` is the work that the size of the index justifies.
    pub fn limit_to(&self, request: &Request, allowance: u64) {
        self.limit.set(Some(WORK_MAX + allowance));
        self.timeout_ms.set(request.query.timeout_ms);
    }

    fn check(&self, work: u64) -> Parsed<()> {
        let (needed, timeout) =
            (work.saturating_sub(self.saved.get()).div_ceil(WORK_PER_MILLISECOND), self.timeout_ms.get());
        match self.limit.get() {
            Some(max) if max < work => Err(limit(format_args!(
                "the search needs at least {work} units of work, and its limit is {max}; \
                 narrow it by a tag or a word, or use fewer clauses, patterns, fields and steps"
            ))),
            _ if 0 < timeout && timeout < needed => Err(error(format_args!(
                "Timeout limit was reached: the search is estimated at {needed} ms or more, and TIMEOUT is {timeout}; \
                 raise it, or narrow the search"
            ))),
            _ => Ok(()),
        }
    }
}

/// A histogram of the sizes of the values in each field. An average would hide a few huge values among many small ones.
#[derive(Default)]
pub(crate) struct Sizes {
    /// The number of values and their bytes, by field and by the logarithm of the size.
    buckets: SortedMap<(usize, u32), (usize, usize)>,
    /// The bytes of all values.
    pub total: usize,
}

impl Sizes {
    /// Adds a value (`sign` 1) or removes it (-1).
    pub fn count(&mut self, field: usize, value: Value<'_>, sign: isize) {
        let size = match value {
            Value::Terms(terms) => terms.size,
            Value::Numbers(numbers) => 8 * numbers.len(),
            Value::Missing | Value::Null | Value::Vector => return,
        };
        let (count, bytes) = self.buckets.entry((field, size.ilog2())).or_default();
        let apply = |sum: usize, part: usize| sum.wrapping_add_signed(sign * part as isize);
        (*count, *bytes, self.total) = (apply(*count, 1), apply(*bytes, size), apply(self.total, size));
    }

    /// An upper bound of the bytes that any `documents` documents have in a field. It is at most twice the
    /// bytes of the largest ones.
    fn largest(&self, field: usize, mut documents: usize) -> usize {
        let mut sum = 0;
        for ((_, log), (count, bytes)) in self.buckets.range((field, 0)..(field + 1, 0)).rev() {
            let taken = documents.min(*count);
            documents -= taken;
            sum += (taken << (log + 1)).min(*bytes);
        }
        sum
    }
}

/// Counts the posting lists that an estimate has found, and the lookups that it has made.
#[derive(Default)]
pub(super) struct Lookups {
    lists: usize,
    lookups: usize,
}

impl Lookups {
    pub fn work(&self) -> usize {
        200 * (self.lists + self.lookups)
    }

    /// An upper bound of the documents, out of `all`, that the posting lists of a clause contain.
    pub fn visited(&mut self, index: &Index, node: &Node, all: usize) -> usize {
        self.lookups += if let Node::Tags { tags, .. } = node { tags.len() } else { 1 };
        let len = |field: &usize, stem: &[u8]| {
            index.dictionary(*field).postings(*field, stem).map(|postings| postings.len())
        };
        match node {
            _ if 2 * LISTS_MAX < self.lists => all,
            Node::And(nodes) => nodes.iter().map(|node| self.visited(index, node, all)).min().unwrap_or(all),
            Node::Or(nodes) => {
                nodes.iter().map(|node| self.visited(index, node, all)).sum::<usize>().min(all)
            }
            Node::Weighted(_, node) | Node::Text { node, .. } => self.visited(index, node, all),
            Node::Tags { field, tags } if tags.len() <= LISTS_MAX => {
                self.union(&mut tags.iter().filter_map(|tag| len(field, tag)), all)
            }
            Node::Stem { field, stem, .. } => self.union(&mut len(field, stem).into_iter(), all),
            Node::Phrase { field, words, .. } => words
                .iter()
                .take(8)
                .map(|word| self.union(&mut len(field, &word.stem).into_iter(), all))
                .min()
                .unwrap_or(all),
            Node::Pattern { field, pattern: Pattern::Prefix(prefix), .. } => self.union(
                &mut index.dictionary(*field).with_prefix(*field, prefix).map(|(_, postings)| postings.len()),
                all,
            ),
            _ => all,
        }
    }

    /// Estimates the documents in the union of posting lists with these lengths. Returns `all` if there are
    /// too many lists to count.
    fn union(&mut self, lengths: &mut dyn Iterator<Item = usize>, all: usize) -> usize {
        let (count, sum) =
            lengths.take(LISTS_MAX + 1).fold((0, 0), |(count, sum), len| (count + 1, sum + len));
        self.lists += count;
        if count <= LISTS_MAX { all.min(sum) } else { all }
    }
}

/// The number and size of the text fields of the tested documents. Scoring reads all of them, whether they
/// are searched or not.
#[derive(Clone, Copy)]
struct Texts {
    fields: usize,
    bytes: usize,
}

/// Estimates the work of finding, testing and ranking the matches of a request.
fn scan_work(request: &Request, index: &Index) -> usize {
    let query = &request.query;
    let mut size = Lookups::default();
    let tested = size.visited(index, &query.root, index.slots.len());
    let kept = tested.min(request.wanted());
    let distance = |probe: usize| tested * query.probes[probe].work();
    let ranking = match request.order {
        Order::Distance { probe, .. } if query.knn.is_none() => distance(probe),
        Order::Key | Order::Length | Order::Score | Order::Distance { .. } => 0,
        // The hits hold copies of their sort keys.
        Order::Field { field, .. } => {
            8 * index.columns.sizes.largest(field, tested) + 24 * index.columns.sizes.largest(field, kept)
        }
    };
    let nearest = query.knn.map_or(0, |knn| distance(knn.probe));
    let seeking = size.work() + tested * (20 + 4 * size.lists);
    let fields = index.schema.fields.iter().enumerate().filter(|(_, field)| field.is_searched_text());
    let bytes = fields.clone().map(|(at, _)| index.columns.sizes.largest(at, tested)).sum();
    let texts = Texts { fields: fields.count(), bytes };
    clause_work(&query.root, query, index, tested, texts)
        .saturating_add(seeking + nearest + ranking + 500 * kept)
}

/// Estimates the work of testing `tested` documents against a clause.
fn clause_work(node: &Node, query: &Query, index: &Index, tested: usize, texts: Texts) -> usize {
    let of = |node| clause_work(node, query, index, tested, texts);
    let bytes = |field: &usize| index.columns.sizes.largest(*field, tested);
    let lookup = |stem: &[u8]| tested * (200 + stem.len());
    let work = match node {
        Node::All | Node::Missing { .. } => 0,
        Node::And(nodes) | Node::Or(nodes) => nodes.iter().map(of).fold(0, usize::saturating_add),
        Node::Not(node) | Node::Optional(node) | Node::Weighted(_, node) => of(node),
        Node::Text { node, terms, .. } => {
            let matched = Lookups::default().visited(index, node, tested);
            let term = |text: &[u8]| matched * (200 + text.len() + texts.fields * (8 + text.len() / 8));
            of(node).saturating_add(match &**terms {
                Terms::Exact(words) => words.iter().map(|word| term(word)).sum(),
                Terms::Stemmed { word, .. } => term(&word.text) + term(&word.stem),
                Terms::Pattern(_) => of(node).saturating_add(term(b"") + texts.bytes),
            })
        }
        Node::Numeric { field, .. } => bytes(field) / 4,
        Node::Geo { field, .. } => bytes(field) / 16 * super::geo::DISTANCE_WORK,
        Node::Tags { field, tags } => {
            let scoring = (16 * bytes(field)).min(bytes(field) * 4 + 200 * tested * tags.len());
            bytes(field) * (1 + tags.len().ilog2() as usize) + usize::from(query.scores_tags) * scoring
        }
        Node::Stem { field, stem, skips_stopword } => {
            lookup(stem) + if *skips_stopword { bytes(field) } else { 0 }
        }
        Node::Phrase { field, words, .. } => {
            words.iter().map(|word| lookup(&word.stem)).sum::<usize>() + bytes(field) * (3 * words.len() - 2)
        }
        Node::Pattern { field, pattern: Pattern::Prefix(_) | Pattern::Suffix(_), .. } => 2 * bytes(field),
        Node::Pattern { field, pattern: Pattern::Infix(_), .. } => 4 * bytes(field),
        Node::Pattern { field, .. } => 16 * bytes(field),
        Node::Near { probe } => tested * query.probes[*probe].work(),
    };
    work.saturating_add(30 * tested)
}
