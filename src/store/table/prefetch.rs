//! Prefetches into the CPU cache what the next commands of a batch will touch. Skipping this changes no
//! result.
//!
//! A command on a large store misses the cache and the TLB twice in a row: for the record, then for its
//! value. The processor overlaps only page walks that are close together, and a prefetch instruction waits
//! for its walk. So each of the two steps requests one line for a whole *group* of consecutive commands in a
//! short loop. The other cache lines are prefetched while earlier commands run.

use super::collection::Node;
use super::record::{Record, View};
use super::{Place, Table};
use quorate_core::base::prefetch::{LINE_BYTES, line};
use quorate_resp::Op;
use quorate_resp::batch::{Frame, Frames};
use smallvec::SmallVec;
use std::cell::Cell;

/// The number of commands in a group. The memory pages of this many keys fit the first-level TLB.
pub(crate) const GROUP_LEN: usize = 32;
/// A value is prefetched this many commands before the command that uses it.
pub(super) const AHEAD: usize = 4;
/// A longer first argument is rarely a key.
const KEY_BYTES_MAX: usize = 256;
/// The processor prefetches the rest of a longer string by itself.
const STRING_BYTES_MAX: usize = 512;
/// Most records lie within this many cache lines of the slot at which their lookup starts.
const SLOT_LINES: usize = 3;

/// One value for each command of a group.
pub(crate) type Group<T> = SmallVec<[T; GROUP_LEN]>;

/// A range of addresses. It borrows nothing, because prefetching freed memory does no harm.
#[derive(Clone, Copy, Default)]
pub(crate) struct Lines(usize, usize);

impl Lines {
    /// The beginning of a value.
    #[inline(always)]
    pub fn of<T: ?Sized>(value: &T) -> Lines {
        let start = std::ptr::from_ref(value).addr();
        Lines(start, start.wrapping_add(size_of_val(value).min(STRING_BYTES_MAX)))
    }
    #[inline(always)]
    pub fn prefetch_first(self) {
        line(self.0);
    }
    /// Prefetches all lines. The number of iterations depends only on the length, so that the branch is
    /// predicted well.
    #[inline(always)]
    pub fn prefetch(self) {
        let Lines(mut at, end) = self;
        if at < end {
            while at < end {
                line(at);
                at = at.wrapping_add(LINE_BYTES);
            }
            line(end - 1);
        }
    }
}

/// Prefetches a value that lies within one line.
#[inline(always)]
pub(crate) fn word<T>(value: &T) {
    line(std::ptr::from_ref(value).addr());
}

/// The memory that the commands of a group will touch, in their order. It is prefetched one command at a
/// time, because the processor would stall if all lines were requested at once.
#[derive(Default)]
pub(crate) struct Upcoming {
    ranges: Group<Lines>,
    next: Cell<usize>,
}

impl Upcoming {
    pub fn new(ranges: Group<Lines>) -> Upcoming {
        ranges.iter().filter(|lines| lines.0 < lines.1).for_each(|lines| line(lines.0));
        ranges.iter().take(AHEAD / 2).for_each(|lines| lines.prefetch());
        Upcoming { ranges, next: Cell::new(AHEAD / 2) }
    }
    /// Call it once for each command.
    #[inline(always)]
    pub fn step(&self) {
        if let Some(lines) = self.ranges.get(self.next.get()) {
            lines.prefetch();
            self.next.set(self.next.get() + 1);
        }
    }
}

/// The table slot and the memory of the record that a command's first argument names.
#[derive(Clone, Copy, Default)]
struct Found {
    slot: usize,
    value: Lines,
}

/// Iterates over the commands of a batch, and prefetches the record of each command's first argument.
pub(crate) struct Commands<'a> {
    reader: Frames<'a>,
    /// The length of the current group. The batch has left the CPU cache while it waited for its quorum, so
    /// each command prefetches the batch's bytes that lie this far ahead.
    group_bytes: usize,
    /// The commands of the current group that have not been returned.
    left: usize,
    /// The keys of the group. Those before `next_key` have been returned.
    keys: [&'a [u8]; GROUP_LEN],
    places: [Place; GROUP_LEN],
    found: [Found; GROUP_LEN],
    next_key: usize,
    /// A replica that owes no replies skips the reads of a batch.
    runs_reads: bool,
}

impl<'a> Commands<'a> {
    /// Starts reading the commands of an encoded batch. Call `finish` before the batch is freed.
    #[inline(always)]
    pub fn of(bytes: &'a [u8], runs_reads: bool) -> Commands<'a> {
        bytes.chunks(STRING_BYTES_MAX).take(GROUP_LEN / 2).for_each(|part| Lines::of(part).prefetch());
        Commands {
            reader: Frames::new(bytes),
            group_bytes: 0,
            left: 0,
            keys: [&[]; GROUP_LEN],
            places: [Place::default(); GROUP_LEN],
            found: [Found::default(); GROUP_LEN],
            next_key: 0,
            runs_reads,
        }
    }

    /// Begins the next group if the current one has ended, and then returns its keys.
    #[inline(always)]
    pub fn prefetch(&mut self, table: &mut Table, may_write: bool) -> Option<&[&'a [u8]]> {
        (self.left == 0 && !self.reader.is_clean()).then(|| self.begin_group(table, may_write))
    }

    /// The next command. The table need not hash its key again.
    #[inline(always)]
    pub fn next(&mut self, table: &mut Table) -> Option<Frame<'a>> {
        let rest = self.reader.rest();
        let frame = self.reader.next()?;
        let length = rest.len() - self.reader.rest().len();
        if let Some(ahead) = rest.get(self.group_bytes..self.group_bytes + length) {
            Lines::of(ahead).prefetch();
        }
        self.left = self.left.saturating_sub(1);
        if let (Some(key), Some(first)) = (self.keys.get(self.next_key), key_of(&frame))
            && std::ptr::eq(*key, first)
        {
            table.remember(Some((key, self.places[self.next_key])));
            if let Some(later) = self.found.get(self.next_key + AHEAD) {
                later.value.prefetch();
            }
            self.next_key += 1;
        }
        Some(frame)
    }

    /// The slot in which the record of the last command's key probably is.
    #[inline(always)]
    pub fn slot(&self) -> usize {
        self.found[self.next_key.wrapping_sub(1) % GROUP_LEN].slot
    }

    #[inline(always)]
    pub fn finish(self, table: &mut Table) {
        table.remember(None);
    }

    #[inline(never)]
    fn begin_group(&mut self, table: &mut Table, may_write: bool) -> &[&'a [u8]] {
        let mut ahead = self.reader.clone();
        let mut count = 0;
        while count < GROUP_LEN
            && let Some(frame) = ahead.next()
        {
            self.left += 1;
            if (self.runs_reads || frame.command().is_some_and(|command| !command.op.is_read()))
                && let Some(key) = key_of(&frame).filter(|key| key.len() <= KEY_BYTES_MAX)
            {
                self.places[count] = table.hash(key);
                self.keys[count] = key;
                count += 1;
            }
        }
        self.group_bytes = self.reader.rest().len() - ahead.rest().len();
        self.next_key = 0;
        if find(table, &self.places[..count], &mut self.found) {
            find_contents(table, &self.places[..count]);
        }
        if may_write {
            preserve(table, &self.places[..count]);
        }
        self.found[..AHEAD].iter().for_each(|found| found.value.prefetch());
        &self.keys[..count]
    }
}

/// The argument that is probably the command's key.
#[inline(always)]
fn key_of<'a>(frame: &Frame<'a>) -> Option<&'a [u8]> {
    if frame.opcode == Op::Evalsha as u8 { frame.args().nth(2) } else { frame.args().next() }
}

/// Prefetches the records at the places of a group.
pub(crate) fn records(table: &Table, places: &[Place]) {
    let mut found = [Found::default(); GROUP_LEN];
    find(table, places, &mut found);
    found.iter().for_each(|found| found.value.prefetch());
}

/// Like `records`, for long values that are about to change. Also returns the slot of each, for `Table::overwrite`.
pub(crate) fn upcoming(table: &mut Table, places: &[Place]) -> (Upcoming, [usize; GROUP_LEN]) {
    let mut found = [Found::default(); GROUP_LEN];
    find(table, places, &mut found);
    preserve(table, places);
    (Upcoming::new(found.map(|found| found.value).into()), found.map(|found| found.slot))
}

/// Finds and prefetches the records at these places. Returns whether any is not a string. Addresses are
/// computed in separate loops, because few loads overlap if many instructions lie between them.
fn find(table: &Table, places: &[Place], found: &mut [Found; GROUP_LEN]) -> bool {
    let buckets = &table.buckets;
    let mut homes = [0; GROUP_LEN];
    for (home, place) in homes.iter_mut().zip(places) {
        *home = buckets.home_address(*place);
        table.digesting.prefetch_mark(place.bucket as usize);
    }
    homes.iter().take(places.len()).for_each(|home| line(*home));
    for home in homes.iter().take(places.len()) {
        (1..SLOT_LINES).for_each(|at| line(home.wrapping_add(at * LINE_BYTES)));
    }
    let mut has_others = false;
    for (found, place) in found.iter_mut().zip(places) {
        *found = buckets.first(*place).map_or(Found::default(), |(record, slot)| {
            has_others |= !record.is_string();
            Found { slot, value: record.lines() }
        });
    }
    found.iter().take(places.len()).filter(|found| found.value.0 != 0).for_each(|found| line(found.value.0));
    has_others
}

#[inline(never)]
fn find_contents(table: &Table, places: &[Place]) {
    let mut records: Group<&Record> =
        places.iter().filter_map(|it| Some(table.buckets.first(*it)?.0)).collect();
    records.dedup_by(|one, next| std::ptr::eq(*one, *next));
    records.iter().for_each(|record| record.lines().prefetch());
    contents(records.iter().copied());
}

/// Lets a digest and a snapshot read these buckets together, rather than one by one as each is about to change.
#[inline(always)]
fn preserve(Table { digesting, saving, buckets, storage, .. }: &mut Table, places: &[Place]) {
    if digesting.waits() {
        digesting.before_changes(marked(places, |at| digesting.lacks(at)), buckets, storage);
    }
    if let Some(saving) = saving {
        saving.before_changes(marked(places, |at| saving.lacks(at)), buckets, storage);
    }
}

/// The places whose buckets are in a set. The loop has no branch to mispredict.
#[inline(always)]
fn marked(places: &[Place], contains: impl Fn(usize) -> bool) -> Group<Place> {
    let mut kept = [Place::default(); GROUP_LEN];
    let mut len = 0;
    for place in places.iter().take(GROUP_LEN) {
        kept[len] = *place;
        len += usize::from(contains(place.bucket as usize));
    }
    Group::from_buf_and_len(kept, len)
}

/// Prefetches the fields and the tree roots of records that were themselves already prefetched. Each loop
/// follows one more pointer.
#[inline(never)]
pub(crate) fn contents<'r>(records: impl Iterator<Item = &'r Record> + Clone) {
    let views = records
        .filter(|record| !record.is_string())
        .filter_map(|record| Some((record, record.cached_view()?)));
    for (record, view) in views.clone() {
        Lines::of(record.key()).prefetch_first();
        match view {
            View::Hash(fields) | View::Object(_, fields) => Lines::of(fields.items()).prefetch(),
            View::Collection(collection) => Lines::of(&collection.roots[..]).prefetch(),
            View::Page(page) => page.node().prefetch_first(),
            View::String(_) => {}
        }
    }
    for (_, view) in views {
        match view {
            View::Hash(fields) => {
                fields.items().iter().take(AHEAD).for_each(|it| it.lines().prefetch_first())
            }
            View::Collection(collection) => collection.roots.iter().take(2).for_each(Node::prefetch_first),
            _ => {}
        }
    }
}

/// Prefetches the first line of each range, and then the others.
#[inline(always)]
pub(crate) fn all(ranges: impl Iterator<Item = Lines> + Clone) {
    ranges.clone().for_each(Lines::prefetch_first);
    ranges.for_each(Lines::prefetch);
}
