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
pub(crate) struct Timeline(BTreeMap<u32, Group>);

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

impl Timeline {
    /// `checkpoints` must be in ascending order.
    pub fn new(checkpoints: &[Checkpoint], dropped: &BTreeMap<u32, u64>) -> Timeline {
        let mut groups = BTreeMap::<u32, Group>::new();
        checkpoints.iter().for_each(|it| groups.entry(it.group).or_default().checkpoints.push(*it));
        dropped.iter().for_each(|(id, time)| groups.entry(*id).or_default().dropped_ms = Some(*time));
        Timeline(groups)
    }

    pub fn add(&mut self, object: usize, rows: &[Row]) {
        for row in rows {
            let group = self.0.entry(row.group).or_default();
            let known = group.rows.entry((row.first, row.last)).or_insert((*row, object));
            known.0.through_ms = known.0.through_ms.max(row.through_ms);
            group.is_eventual |= row.is_eventual;
            group.named.extend(row.checkpoint_ms);
            group.dropped_ms =
                group.dropped_ms.into_iter().chain(row.is_dropped.then_some(row.through_ms)).min();
        }
    }

    /// The checkpoint and those that it may be a delta on.
    pub fn chain(&self, checkpoint: &Checkpoint) -> Vec<Checkpoint> {
        self.0[&checkpoint.group].checkpoints.iter().filter(|it| checkpoint.needs(it)).copied().collect()
    }

    /// The newest checkpoint without an entry after `until`.
    pub fn checkpoint(&self, id: u32, until: u64) -> Option<Checkpoint> {
        self.0.get(&id)?.checkpoints.iter().rfind(|it| it.timestamp_ms <= until).copied()
    }

    /// The time of a missing or unusable checkpoint that would bring an eventual group closer to `until`.
    pub fn lost_checkpoint(&self, id: u32, until: u64) -> Option<u64> {
        let (group, chosen_ms) = (self.0.get(&id)?, self.checkpoint(id, until).map_or(0, |it| it.taken_ms));
        let is_lost =
            |time: &u64| chosen_ms < *time && group.checkpoints.iter().all(|it| it.taken_ms != *time);
        group.named.range(..=until).copied().find(is_lost)
    }

    /// Whether the rows show that an eventual group had a whole state before the checkpoint of this time.
    pub fn was_whole_before(&self, id: u32, taken_ms: u64) -> bool {
        self.0.get(&id).and_then(|group| group.named.first()).is_some_and(|first| *first < taken_ms)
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

    /// The times that all groups cover. Eventual ones do not count.
    pub fn spans(&self) -> Spans {
        let of_groups = self.0.values().filter(|group| !group.is_eventual).map(Group::spans);
        let both = |one: Spans, other: Spans| {
            let pairs = one.iter().flat_map(|a| other.iter().map(move |b| [a[0].max(b[0]), a[1].min(b[1])]));
            Vec::from_iter(BTreeSet::from_iter(pairs.filter(|[from, to]| from <= to)))
        };
        of_groups.reduce(both).unwrap_or_default()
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
        for group in self.0.values_mut() {
            group.rows.retain(|_, (row, other)| *other != object || row.last < row.first);
        }
    }

    /// The eventual groups that lack their newest checkpoint. They have no log that could stand in for it.
    pub fn incomplete_eventual(&self) -> impl Iterator<Item = u32> {
        let live = self.0.iter().filter(|(_, group)| group.is_eventual && group.dropped_ms.is_none());
        live.filter(|(id, group)| {
            group.checkpoints.is_empty() || self.lost_checkpoint(**id, u64::MAX).is_some()
        })
        .map(|(id, _)| *id)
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
        live().filter_map(shortfall).collect()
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
    fn the_rows_of_an_eventual_group_show_which_checkpoints_are_lost() {
        let checkpoint =
            |taken_ms| Checkpoint { group: 1, taken_ms, timestamp_ms: taken_ms, ..Checkpoint::default() };
        // The group was still being filled at 10.
        let mut timeline = Timeline::new(&[10, 30].map(checkpoint), &BTreeMap::new());
        let row = |checkpoint_ms| Row { group: 1, is_eventual: true, checkpoint_ms, ..Row::default() };
        timeline.add(0, &[None, Some(20), Some(30)].map(row));
        assert_eq!(
            [19, 20, 29, 30].map(|until| timeline.lost_checkpoint(1, until)),
            [None, Some(20), Some(20), None]
        );
        assert!(!timeline.was_whole_before(1, 20));
        assert_eq!(timeline.incomplete_eventual().count(), 0);
        timeline.add(1, &[row(Some(40))]);
        assert!(timeline.was_whole_before(1, 40));
        assert_eq!(Vec::from_iter(timeline.incomplete_eventual()), [1]);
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
