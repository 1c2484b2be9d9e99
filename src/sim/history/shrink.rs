//! Shrinks a non-linearizable key to its core: a minimal set of operations that is still not linearizable.
//!
//! Removing an operation may make a history fail for another reason (a read of a value whose write is gone).
//! So the history is only *weakened*: every rule keeps a linearizable history linearizable. If the weakened
//! *part* fails, that proves that the whole fails.
//!
//! 1. Find the first end that no order gets past. Operations that start after it are removed. Those in
//!    progress at that time need not take effect.
//! 2. Operations that end before a late cut-off are replaced by the states that they can leave. Those in
//!    progress at the cut-off need not take effect. What remains is the *window*.
//! 3. Reads are removed.
//! 4. Writes are freed: they may take effect at any time or never.
//!
//! Weakening is monotone, so trying each operation once leaves a part in which nothing more can be removed or
//! freed.

use super::models::Machine;
use super::search::{Found, Item, Limits, find_order, last_states};
use super::states::State;
use super::timeline;
use super::verdict::Budget;
use quorate_core::base::Arrange;

/// Step limits: for one attempt, for finding the states before a window, and in total.
const TRIAL_STEPS: u64 = 1 << 18;
const STATES_STEPS: u64 = 1 << 21;
const TOTAL_STEPS: u64 = 1 << 24;
/// The maximum number of states before the window. More would be hard to read.
const STATES_MAX: usize = 8;
/// How many start times are tried for the window, each twice as far back as the one before.
const WINDOWS_MAX: usize = 14;
/// Bytes of a state that are shown.
const SHOWN_BYTES_MAX: usize = 120;

/// A shrunk proof that a key is not linearizable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Counterexample {
    /// The key, as an index into the history's keys.
    pub key: u32,
    /// The key's possible values before the core.
    pub before: Vec<String>,
    /// The indices of the operations that contradict each other, in the order of their starts.
    pub core: Vec<u32>,
    /// Writes that were allowed to take effect at any time or never, and are therefore not part of the core.
    pub freed: Vec<u32>,
    /// The start time of the window. `None` if it starts with the history.
    pub begins: Option<u64>,
    /// The end time that no order of the key's operations gets past. Operations that end later are not needed
    /// to show that.
    pub until: u64,
    /// False if an attempt reached its step limit, so that a smaller counterexample may exist.
    pub minimal: bool,
}

/// The state of the shrinker.
struct Shrink<'a> {
    machine: &'a mut Machine,
    limits: &'a mut dyn Limits,
    /// The key's possible initial states. A part fails only if it fails from each.
    first: Vec<State>,
    /// The start time of the window, once rule 2 has been applied.
    begins: Option<u64>,
    /// The remaining steps for all searches.
    left: u64,
    minimal: bool,
}

/// An operation that remains, possibly weakened.
#[derive(Clone, Debug)]
struct Remnant {
    /// Its index in the history.
    index: u32,
    item: Item,
    is_freed: bool,
}

/// Shrinks the items of a non-linearizable key. `places` has their indexes in the history, and `blocked` is
/// the item at which the search was blocked.
pub fn shrink(
    machine: &mut Machine,
    key: u32,
    places: &[u32],
    items: &[Item],
    blocked: u32,
    limits: &mut dyn Limits,
) -> Counterexample {
    let mut shrink = Shrink {
        machine,
        limits,
        first: vec![State::ABSENT],
        begins: None,
        left: TOTAL_STEPS,
        minimal: true,
    };
    let (mut rest, until) = shrink.cut_short(places, items, blocked);
    shrink.begin_late(&mut rest);
    shrink.leave_out_reads(&mut rest);
    shrink.free_changes(&mut rest);
    let mut core: Vec<_> = rest.iter().filter(|r| !r.is_freed).collect();
    core.arrange_by_key(|r| (r.item.start, r.index));
    Counterexample {
        key,
        core: core.iter().map(|r| r.index).collect(),
        freed: rest.iter().filter(|r| r.is_freed).map(|r| r.index).collect(),
        before: shrink
            .first
            .iter()
            .map(|s| timeline::cut(&shrink.machine.states.show(*s, SHOWN_BYTES_MAX), SHOWN_BYTES_MAX))
            .collect(),
        begins: shrink.begins,
        until,
        minimal: shrink.minimal,
    }
}

/// Applies rule 1 at the time `until`.
fn cut(places: &[u32], items: &[Item], until: u64) -> Vec<Remnant> {
    let all = places.iter().zip(items).filter(|(_, item)| item.start <= until);
    let rest = all.map(|(index, item)| Remnant { index: *index, item: item.clone(), is_freed: false });
    rest.filter_map(|remnant| drop_end_if(remnant, |end| end > until)).collect()
}

/// Removes the operation's end if it satisfies `condition`, so that the operation need not take effect.
/// Returns `None` for a read without an end, which carries no information.
fn drop_end_if(mut remnant: Remnant, condition: impl Fn(u64) -> bool) -> Option<Remnant> {
    remnant.item.end = remnant.item.end.filter(|end| !condition(*end));
    (remnant.item.end.is_some() || !remnant.item.step.is_pure()).then_some(remnant)
}

impl Shrink<'_> {
    /// Whether the part is certainly not linearizable.
    fn fails(&mut self, rest: &[Remnant]) -> bool {
        let items: Vec<Item> = rest.iter().map(|r| r.item.clone()).collect();
        let first = self.first.clone();
        self.fails_from(&items, &first)
    }

    fn fails_from(&mut self, items: &[Item], first: &[State]) -> bool {
        first.iter().all(|state| {
            let found = self.within(items.len(), TRIAL_STEPS, |machine, budget| {
                find_order(machine, items, *state, budget)
            });
            self.minimal &= found != Found::Stopped;
            matches!(found, Found::NoOrder { .. })
        })
    }

    /// Applies rule 1, and returns the part and its end time. The search's own rule 4 looks ahead to a later
    /// read, so the search may have been blocked too early. In that case, this finds the first end at which
    /// the part fails.
    fn cut_short(&mut self, places: &[u32], items: &[Item], blocked: u32) -> (Vec<Remnant>, u64) {
        let until = items[blocked as usize].end.expect("only an end can be in the way");
        let rest = cut(places, items, until);
        if self.fails(&rest) {
            return (rest, until);
        }
        let mut ends: Vec<u64> =
            items.iter().filter_map(|item| item.end).filter(|end| *end > until).collect();
        ends.arrange();
        // A later end adds constraints, so the ends at which the part fails come last, and a binary search
        // works.
        let first = ends.partition_point(|end| !self.fails(&cut(places, items, *end)));
        let until = ends.get(first).or(ends.last()).map_or(until, |end| *end);
        (cut(places, items, until), until)
    }

    /// Runs a search over `items` items within the limits. Building its list counts as steps too.
    fn within<R>(
        &mut self,
        items: usize,
        steps_max: u64,
        run: impl FnOnce(&mut Machine, &mut Budget<'_>) -> R,
    ) -> R {
        let left = steps_max.min(self.left);
        let mut budget = Budget { outer: self.limits, left, used: 0, is_over: false };
        let result = run(self.machine, &mut budget);
        self.left = self.left.saturating_sub(budget.used + items as u64);
        result
    }

    /// Applies rule 2: starts the window at the latest time that leaves few states.
    fn begin_late(&mut self, rest: &mut Vec<Remnant>) {
        let mut moments: Vec<u64> = rest.iter().filter_map(|r| r.item.end).collect();
        moments.arrange();
        // Start with the second-last end, because the last is the one that no order gets past.
        for back in (0..WINDOWS_MAX).map(|attempt| 1 << attempt) {
            let Some(moment) = moments.len().checked_sub(back + 1).map(|at| moments[at]) else { return };
            let before = rest.iter().filter(|r| r.item.start <= moment).cloned();
            let before = before.filter_map(|r| Some(drop_end_if(r, |end| end > moment)?.item));
            let before: Vec<Item> = before.collect();
            let states = self.within(before.len(), STATES_STEPS, |machine, budget| {
                last_states(machine, &before, State::ABSENT, STATES_MAX, budget)
            });
            let Some(states) = states.filter(|states| !states.is_empty()) else { continue };
            let window: Vec<Remnant> = rest.iter().filter_map(|r| after(r, moment)).collect();
            let items: Vec<Item> = window.iter().map(|r| r.item.clone()).collect();
            if self.fails_from(&items, &states) {
                *rest = window;
                (self.first, self.begins) = (states, Some(moment));
                return;
            }
        }
    }

    /// Applies rule 3: removes the reads that the failure does not need.
    fn leave_out_reads(&mut self, rest: &mut Vec<Remnant>) {
        let is_read = |r: &Remnant| r.item.step.is_pure();
        self.weaken(rest, is_read, |part| part.clear());
    }

    /// Applies rule 4: lets writes take effect at any time or never, where the failure persists.
    fn free_changes(&mut self, rest: &mut Vec<Remnant>) {
        let is_change = |r: &Remnant| !r.item.step.is_pure();
        self.weaken(rest, is_change, |part| {
            for remnant in part {
                remnant.item.start = 0;
                remnant.item.end = None;
                remnant.is_freed = true;
            }
        });
    }

    /// Applies `weaker` to ever smaller groups of the operations that `may` selects, and keeps each weakening
    /// after which the part still fails.
    fn weaken(
        &mut self,
        rest: &mut Vec<Remnant>,
        may: impl Fn(&Remnant) -> bool,
        weaker: impl Fn(&mut Vec<Remnant>),
    ) {
        let (mut candidates, mut fixed): (Vec<_>, Vec<_>) = std::mem::take(rest).into_iter().partition(may);
        let mut group = candidates.len();
        while group > 0 {
            let mut kept = Vec::new();
            let mut ahead = candidates;
            while !ahead.is_empty() {
                let tail = ahead.split_off(ahead.len().min(group));
                let mut attempt = ahead.clone();
                weaker(&mut attempt);
                let others = fixed.iter().chain(&kept).chain(&tail);
                let part: Vec<Remnant> = others.chain(&attempt).cloned().collect();
                let still_fails = self.left > 0 && self.fails(&part);
                self.minimal &= self.left > 0;
                if still_fails {
                    fixed.append(&mut attempt)
                } else {
                    kept.append(&mut ahead)
                }
                ahead = tail;
            }
            candidates = kept;
            group = if group == 1 { 0 } else { group.min(candidates.len()).div_ceil(2) };
        }
        fixed.append(&mut candidates);
        *rest = fixed;
    }
}

/// What remains of an operation after `moment`. One that is in progress then may have taken effect before.
fn after(remnant: &Remnant, moment: u64) -> Option<Remnant> {
    let is_over = remnant.item.end.is_some_and(|end| end <= moment);
    let was_begun = remnant.item.start <= moment;
    if is_over { None } else { drop_end_if(remnant.clone(), |_| was_begun) }
}
