//! [`Timeline`]: which moments the checkpoints and rows of a backup cover, and how to get to one. It does no I/O.

use super::SKEW_MS;
use super::objects::{Checkpoint, Row};
use std::collections::{BTreeMap, BTreeSet};

/// Spans of time with both ends, rising and apart.
pub(crate) type Spans = Vec<[u64; 2]>;

#[derive(Default)]
struct Group {
    checkpoints: Vec<Checkpoint>,
    /// By their first and last slots, each with the number of its object. Of equal ones, the one that reaches furthest.
    rows: BTreeMap<(u64, u64), (Row, usize)>,
    dropped_ms: Option<u64>,
    is_eventual: bool,
}

#[derive(Default)]
pub(crate) struct Timeline(BTreeMap<u32, Group>);

/// A checkpoint, or else the empty state, and the entries that follow it without a hole.
#[derive(Clone, Debug, Default)]
pub(crate) struct Route {
    pub checkpoint: Option<Checkpoint>,
    /// Each with the number of its object.
    pub rows: Vec<(Row, usize)>,
    /// They have all entries up to this time.
    pub through_ms: u64,
}

impl Group {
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
            let (from, taken) = start.map_or((0, 0), |it| (it.stamp_ms, it.taken_ms));
            if spans.last().is_none_or(|[_, to]| *to <= taken) {
                add(&mut spans, [from, self.route(start, u64::MAX).through_ms]);
            }
        }
        spans.retain(|[_, to]| 0 < *to);
        self.dropped_ms.into_iter().for_each(|time| add(&mut spans, [time, u64::MAX]));
        spans
    }
}

fn add(spans: &mut Spans, [from, to]: [u64; 2]) {
    let touching =
        spans.extract_if(.., |[begin, end]| *begin <= to.saturating_add(1) && from <= end.saturating_add(1));
    let whole = touching.fold([from, to], |[from, to], [begin, end]| [from.min(begin), to.max(end)]);
    spans.insert(spans.partition_point(|span| *span < whole), whole);
}

impl Timeline {
    /// `checkpoints` are in rising order.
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
        self.0.get(&id)?.checkpoints.iter().rfind(|it| it.stamp_ms <= until).copied()
    }

    /// The way to a group's state at `until`, or else the one that comes closest. It goes a little further if it can, and with `margin`
    /// begins that much earlier, because other groups have other clocks.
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

    /// The newest time that all groups have reached which the rows name.
    pub fn reached_ms(&self) -> Option<u64> {
        let live = self.0.values().filter(|group| group.dropped_ms.is_none());
        live.filter_map(|group| group.rows.values().map(|(row, _)| row.through_ms).max()).min()
    }
}
