//! [`Timeline`]: which moments the checkpoints and log objects of a continuous backup cover, and which objects restore a given moment. It does no I/O.
//!
//! A *row* describes the entries of one group in one log object, and its `through_ms` is the time up to which
//! they are complete. *Eventual* groups are eventually consistent, and have checkpoints but no log.

use super::objects::{Checkpoint, Row};
use super::{SKEW_MS, show_time};
use std::collections::{BTreeMap, BTreeSet};

/// In normal operation, the groups' logs end within this time of each other.
const LAG_MS_USUAL: u64 = SKEW_MS / 2;
/// A failover is over within this time.
pub(crate) const LAG_MS_MAX: u64 = 6 * SKEW_MS;

/// Disjoint time spans in ascending order. Both ends are inclusive.
pub(crate) type Spans = Vec<[u64; 2]>;

#[derive(Default)]
struct Group {
    checkpoints: Vec<Checkpoint>,
    /// The rows by first and last slot, each with the number of its object. Among equal rows, the latest
    /// `through_ms` is kept.
    rows: BTreeMap<(u64, u64), (Row, usize)>,
    dropped_ms: Option<u64>,
    is_eventual: bool,
    /// The times of the checkpoints that the rows of an eventual group name.
    named: BTreeSet<u64>,
}

#[derive(Default)]
pub(crate) struct Timeline(BTreeMap<u32, Group>, Certified);

/// Which groups need signatures is known only once the catalog is restored, so both views are kept until then.
#[derive(Default)]
struct Certified {
    /// The groups as their signed rows alone show them.
    groups: BTreeMap<u32, Group>,
    /// The groups whose other rows are ignored.
    required: BTreeSet<u32>,
    /// The groups that have rows without signatures.
    incomplete: BTreeSet<u32>,
}

/// The objects that restore a group: a checkpoint or else the empty state, and the entries that follow it
/// without a hole.
#[derive(Clone, Debug, Default)]
pub(crate) struct Route {
    pub checkpoint: Option<Checkpoint>,
    /// Each with the number of its object.
    pub rows: Vec<(Row, usize)>,
    /// The route has all entries up to this time.
    pub through_ms: u64,
}

impl Route {
    /// The last slot that it reaches.
    pub fn last(&self) -> u64 {
        self.rows.last().map(|(row, _)| row.last).or(self.checkpoint.map(|it| it.slot)).unwrap_or(0)
    }
}

/// A group whose newest state is older than other objects of the backup.
pub(crate) struct Shortfall {
    pub text: String,
    /// Whether objects are missing. Otherwise the group may only have been shipped late.
    pub is_loss: bool,
}

impl Group {
    fn add(&mut self, object: usize, row: &Row) {
        let known = self.rows.entry((row.first, row.last)).or_insert((*row, object));
        known.0.through_ms = known.0.through_ms.max(row.through_ms);
        self.is_eventual |= row.is_eventual;
        self.named.extend(row.checkpoint_ms);
        self.dropped_ms = self.dropped_ms.into_iter().chain(row.is_dropped.then_some(row.through_ms)).min();
    }

    /// Follows the rows from `checkpoint`, or from the empty state, up to the first hole or the time `until`.
    fn route(&self, checkpoint: Option<Checkpoint>, until: u64) -> Route {
        let mut route =
            Route { checkpoint, rows: Vec::new(), through_ms: checkpoint.map_or(0, |it| it.taken_ms) };
        let mut slot = checkpoint.map_or(0, |it| it.slot);
        for (row, object) in self.rows.values() {
            if slot + 1 < row.first || until <= route.through_ms {
                break;
            }
            route.rows.extend((slot < row.last).then_some((*row, *object)));
            (slot, route.through_ms) = (slot.max(row.last), route.through_ms.max(row.through_ms));
        }
        route
    }

    /// The times at which an eventual group would return to a checkpoint that is missing or unusable, or to
    /// a delta on one.
    fn lost_spans(&self) -> Spans {
        let mut spans = Spans::new();
        let is_lost = |time: &&u64| self.checkpoints.binary_search_by_key(*time, |it| it.taken_ms).is_err();
        for lost_ms in self.named.iter().filter(is_lost) {
            let resumed = self.checkpoints.iter().find(|it| *lost_ms < it.root_ms);
            let end_ms = resumed.map(|it| it.timestamp_ms).or(self.dropped_ms);
            if end_ms.is_none_or(|end_ms| *lost_ms < end_ms) {
                add(&mut spans, [*lost_ms, end_ms.map_or(u64::MAX, |end_ms| end_ms - 1)]);
            }
        }
        spans
    }

    fn spans(&self) -> Spans {
        let mut spans = Spans::new();
        for start in [None].into_iter().chain(self.checkpoints.iter().copied().map(Some)) {
            let (from, taken) = start.map_or((0, 0), |it| (it.timestamp_ms, it.taken_ms));
            if spans.last().is_none_or(|[_, to]| *to <= taken) {
                add(&mut spans, [from, self.route(start, u64::MAX).through_ms]);
            }
        }
        spans.retain(|[_, to]| 0 < *to);
        self.dropped_ms.into_iter().for_each(|time| add(&mut spans, [time, u64::MAX]));
        spans
    }
}

/// Adds a span, and merges it with those that it overlaps or touches.
fn add(spans: &mut Spans, [from, to]: [u64; 2]) {
    let touching =
        spans.extract_if(.., |[begin, end]| *begin <= to.saturating_add(1) && from <= end.saturating_add(1));
    let whole = touching.fold([from, to], |[from, to], [begin, end]| [from.min(begin), to.max(end)]);
    spans.insert(spans.partition_point(|span| *span < whole), whole);
}

/// The times that are in none of the spans.
fn complement(spans: Spans) -> Spans {
    let begins = [0].into_iter().chain(spans.iter().filter_map(|[_, to]| to.checked_add(1)));
    let ends = spans.iter().map(|[from, _]| from.saturating_sub(1)).chain([u64::MAX]);
    begins.zip(ends).map(|(from, to)| [from, to]).collect()
}

impl Timeline {
    /// `checkpoints` must be in ascending order.
    pub fn new(checkpoints: &[Checkpoint], dropped: &BTreeMap<u32, u64>) -> Timeline {
        let mut groups = BTreeMap::<u32, Group>::new();
        checkpoints.iter().for_each(|it| groups.entry(it.group).or_default().checkpoints.push(*it));
        dropped.iter().for_each(|(id, time)| groups.entry(*id).or_default().dropped_ms = Some(*time));
        Timeline(groups, Certified::default())
    }

    pub fn add(&mut self, object: usize, rows: &[Row]) {
        for row in rows {
            let Timeline(groups, Certified { groups: signed, required, incomplete }) = self;
            let (is_required, is_signed) = (required.contains(&row.group), row.certified.is_some());
            if is_signed || !is_required {
                groups.entry(row.group).or_default().add(object, row);
            }
            if is_signed && !is_required {
                signed.entry(row.group).or_default().add(object, row);
            }
            incomplete.extend((!is_signed).then_some(row.group));
        }
    }

    /// From now on, only the group's signed rows count.
    pub fn require_signatures(&mut self, id: u32) {
        if self.1.required.insert(id) {
            let (group, signed) =
                (self.0.entry(id).or_default(), self.1.groups.remove(&id).unwrap_or_default());
            *group = Group { checkpoints: std::mem::take(&mut group.checkpoints), ..signed };
        }
    }

    pub fn requires_signatures(&self, id: u32) -> bool {
        self.1.required.contains(&id)
    }

    /// The groups with rows that are ignored, because they lack signatures.
    pub fn unsigned(&self) -> impl Iterator<Item = u32> {
        self.1.required.intersection(&self.1.incomplete).copied()
    }

    /// The checkpoint and those that it may be a delta on.
    pub fn chain(&self, checkpoint: &Checkpoint) -> Vec<Checkpoint> {
        self.0[&checkpoint.group].checkpoints.iter().filter(|it| checkpoint.needs(it)).copied().collect()
    }

    /// The newest checkpoint without an entry after `until`.
    pub fn checkpoint(&self, id: u32, until: u64) -> Option<Checkpoint> {
        self.0.get(&id)?.checkpoints.iter().rfind(|it| it.timestamp_ms <= until).copied()
    }

    /// Whether an eventual group has lost the checkpoint to which it would return at `until`.
    pub fn has_lost_checkpoint(&self, id: u32, until: u64) -> bool {
        let lost = self.0.get(&id).map_or_default(Group::lost_spans);
        lost.iter().any(|[from, to]| (*from..=*to).contains(&until))
    }

    /// The route to a group's state at `until`, or else the one that comes closest. The groups' clocks
    /// differ, so if possible the route extends a little beyond `until`, and begins with a checkpoint that is
    /// `margin` older.
    pub fn route(&self, id: u32, until: u64, margin: u64) -> Option<Route> {
        let group = self.0.get(&id)?;
        let starts = [until.saturating_sub(margin), until].map(|time| self.checkpoint(id, time));
        let [early, late] = starts.map(|start| group.route(start, until.saturating_add(SKEW_MS)));
        let best = if until <= early.through_ms || late.through_ms < early.through_ms { early } else { late };
        Some(best).filter(|route| 0 < route.through_ms)
    }

    /// The times that all groups cover. An eventual group covers all but those that need a lost checkpoint.
    pub fn spans(&self) -> Spans {
        let of_groups = self.0.values().filter(|group| !group.is_eventual).map(Group::spans);
        let both = |one: Spans, other: Spans| {
            let pairs = one.iter().flat_map(|a| other.iter().map(move |b| [a[0].max(b[0]), a[1].min(b[1])]));
            Vec::from_iter(BTreeSet::from_iter(pairs.filter(|[from, to]| from <= to)))
        };
        let of_eventual = self.0.values().map(|group| complement(group.lost_spans()));
        of_eventual.fold(of_groups.reduce(both).unwrap_or_default(), both)
    }

    /// A route that includes the entry at `slot` and extends as far as possible.
    pub fn route_over(&self, id: u32, slot: u64) -> Option<Route> {
        let group = self.0.get(&id)?;
        let route = group.route(group.checkpoints.iter().rfind(|it| it.slot < slot).copied(), u64::MAX);
        (slot <= route.last()).then_some(route)
    }

    /// Leaves out a checkpoint that cannot be used, with the deltas on it.
    pub fn remove_checkpoint(&mut self, checkpoint: &Checkpoint) {
        self.0.entry(checkpoint.group).or_default().checkpoints.retain(|it| !it.needs(checkpoint));
    }

    /// Leaves out the entries of an object that cannot be used.
    pub fn remove_entries(&mut self, object: usize) {
        for group in self.0.values_mut().chain(self.1.groups.values_mut()) {
            group.rows.retain(|_, (row, other)| *other != object || row.last < row.first);
        }
    }

    /// The eventual groups that have no checkpoint yet. They have no log that could stand in for it.
    pub fn unsaved_eventual(&self) -> impl Iterator<Item = u32> {
        let is_unsaved = |group: &Group| {
            group.is_eventual
                && group.dropped_ms.is_none()
                && group.checkpoints.is_empty()
                && group.named.is_empty()
        };
        self.0.iter().filter(move |(_, group)| is_unsaved(group)).map(|(id, _)| *id)
    }

    /// Why a restore of the newest moment would lack writes that the backup shows to exist.
    pub fn shortfalls(&self) -> Vec<Shortfall> {
        let live = || self.0.iter().filter(|(_, group)| !group.is_eventual && group.dropped_ms.is_none());
        let written = live().flat_map(|(_, group)| {
            let rows = group.rows.values().filter(|(row, _)| row.first <= row.last);
            rows.map(|(row, _)| row.through_ms).chain(group.checkpoints.iter().map(|it| it.timestamp_ms))
        });
        let written_ms = written.max().unwrap_or(0);
        let shortfall = |(id, group): (&u32, &Group)| {
            let route = group.route(group.checkpoints.last().copied(), u64::MAX);
            let (next, end) = (route.last() + 1, show_time(route.through_ms));
            let (text, is_loss) = match group.rows.keys().find(|(first, _)| next < *first) {
                Some(_) if route.through_ms == 0 => {
                    (format!("a checkpoint of group {id} is missing, or is not complete yet"), true)
                }
                Some((first, _)) => (
                    format!(
                        "the entries {next} to {} of group {id} are missing from the log, so its writes after {end} cannot be restored",
                        first - 1
                    ),
                    true,
                ),
                None if 0 < route.through_ms && route.through_ms + LAG_MS_USUAL < written_ms => (
                    format!(
                        "the log of group {id} ends at {end}, but other groups have writes until {}",
                        show_time(written_ms)
                    ),
                    route.through_ms + LAG_MS_MAX < written_ms,
                ),
                None => return None,
            };
            Some(Shortfall { text, is_loss })
        };
        let lost = self.0.keys().filter(|id| self.has_lost_checkpoint(**id, u64::MAX)).map(|id| Shortfall {
            text: format!("the newest checkpoint of the eventual group {id} is missing"),
            is_loss: true,
        });
        live().filter_map(shortfall).chain(lost).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row is its group, its first and last slots, and its time in seconds. Each checkpoint is its group, its slot and its time.
    fn shortfalls(checkpoints: &[[u64; 3]], rows: &[[u64; 4]]) -> Vec<(bool, String)> {
        let checkpoint = |&[group, slot, time]: &[u64; 3]| Checkpoint {
            group: group as u32,
            slot,
            taken_ms: time * 1000,
            timestamp_ms: time * 1000,
            ..Checkpoint::default()
        };
        let mut timeline =
            Timeline::new(&Vec::from_iter(checkpoints.iter().map(checkpoint)), &BTreeMap::new());
        for (object, &[group, first, last, time]) in rows.iter().enumerate() {
            timeline.add(
                object,
                &[Row { group: group as u32, first, last, through_ms: time * 1000, ..Row::default() }],
            );
        }
        timeline.shortfalls().into_iter().map(|it| (it.is_loss, it.text)).collect()
    }

    #[test]
    fn a_hole_is_a_loss_until_a_checkpoint_follows_it() {
        for after in [[1, 31, 40, 9], [1, 31, 30, 9]] {
            let rows = [[1, 11, 20, 3], after];
            let [(true, text)] = &shortfalls(&[[1, 10, 1]], &rows)[..] else { panic!() };
            assert!(text.contains("entries 21 to 30 of group 1") && text.contains("00:00:03.000Z"), "{text}");
            assert_eq!(shortfalls(&[[1, 10, 1], [1, 30, 8]], &rows), []);
        }
        assert!(shortfalls(&[], &[[1, 11, 20, 3]])[0].1.contains("a checkpoint of group 1 is missing"));
        assert_eq!(shortfalls(&[], &[[1, 1, 20, 3]]), []);
    }

    #[test]
    fn an_eventual_group_lacks_the_times_of_a_lost_checkpoint_and_of_the_deltas_on_it() {
        let checkpoint = |[taken_ms, root_ms]: [u64; 2]| Checkpoint {
            group: 2,
            taken_ms,
            root_ms,
            timestamp_ms: taken_ms - 2,
            ..Checkpoint::default()
        };
        let mut timeline = Timeline::new(&[[10, 10], [30, 10], [40, 40]].map(checkpoint), &BTreeMap::new());
        timeline.add(0, &[Row { group: 1, first: 1, last: 5, through_ms: 60, ..Row::default() }]);
        let row = |checkpoint_ms| Row { group: 2, is_eventual: true, checkpoint_ms, ..Row::default() };
        timeline.add(1, &[None, Some(10), Some(20), Some(30), Some(40)].map(row));
        assert_eq!(timeline.spans(), [[0, 19], [38, 60]]);
        assert_eq!(
            [19, 20, 37, 38].map(|until| timeline.has_lost_checkpoint(2, until)),
            [false, true, true, false]
        );
        assert!(timeline.shortfalls().is_empty());
        timeline.add(2, &[row(Some(50))]);
        assert_eq!(timeline.spans(), [[0, 19], [38, 49]]);
        assert!(timeline.shortfalls()[0].is_loss);
    }

    #[test]
    fn a_log_that_ends_early_counts_only_if_others_have_later_writes() {
        let beside = |other| {
            Vec::from_iter(shortfalls(&[], &[[1, 1, 5, 10], [2, 1, 5, 10], other]).into_iter().map(|it| it.0))
        };
        assert_eq!([beside([2, 6, 6, 12]), beside([2, 6, 5, 900])], [[false; 0]; 2]);
        assert_eq!([beside([2, 6, 6, 30]), beside([2, 6, 6, 900])], [[false], [true]]);
    }
}
