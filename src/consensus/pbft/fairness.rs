//! Detects a PBFT primary that starves one origin (a node or client that submits batches). The goal is "a
//! fair share for each client" (Clement and others, "Making Byzantine Fault Tolerant Systems Tolerate
//! Byzantine Faults", NSDI 2009, 4.3).
//!
//! A *turn* here is a slot that an origin has got and that counts for this comparison. `hears_within` is the
//! time within which a correct primary receives and assigns a batch that a backup has relayed.
//!
//! A correct primary gives the waiting origins one slot each in rotation (`schedule`). So an origin is being
//! skipped if the primary knows its batch, and it gets no slot while another origin gets several. Queue
//! lengths and waiting times are not used, because an origin may show different batches to different
//! replicas.
//!
//! Only executed slots count, in slot order, so a primary cannot hide by sending its pre-prepares in another
//! order.
//!
//! A backup complains if one origin gets no slot while another gets three, spread over time. Counting starts
//! once the backup's copy of the batch must have reached the primary: after an eighth of the timeout or twice
//! the slot latency, whichever is longer. Slots assigned while many bytes are in flight do not count, because
//! the other batch may not have fitted.

use super::schedule::NOBODY;
use quorate_core::base::{Instant, NodeId, SortedMap};
use std::time::Duration;

/// How many slots another origin must get in a row before the waiting origin counts as skipped.
const TURNS: usize = 3;
/// Slots count separately only if they are at least `hears_within / APART` apart. After a pause, a correct
/// primary assigns many slots at once, in whatever order it reads its input, and that is not unfair.
const APART: u32 = 4;

/// When one origin got slots, by the arrival times of the pre-prepares.
#[derive(Clone, Copy, Debug, Default)]
struct Served {
    /// When the origin last got a slot.
    last: Instant,
    /// The last slots that count as turns, oldest first.
    turns: [Instant; TURNS],
}

/// The origins that got slots in this view.
#[derive(Clone, Debug, Default)]
pub(super) struct Turns {
    served: SortedMap<NodeId, Served>,
}

impl Turns {
    /// Records that a batch of `node` was executed. `turn` is when its slot was assigned, if the slot counts
    /// for fairness (`Place::is_turn`).
    pub fn serve(&mut self, now: Instant, node: NodeId, turn: Option<Instant>, hears_within: Duration) {
        let served = self.served.entry(node).or_default();
        served.last = served.last.max(turn.unwrap_or(now));
        if let Some(at) = turn.filter(|at| served.turns[TURNS - 1].after(hears_within / APART) <= *at) {
            served.turns.rotate_left(1);
            served.turns[TURNS - 1] = at;
        }
    }
    /// Whether `node` has got no slot while another origin got several. A backup relayed the batch of `node`
    /// at `relayed_at`, so the primary has had it since `hears_within` later.
    pub fn is_skipping(&self, node: NodeId, relayed_at: Instant, hears_within: Duration) -> bool {
        let last = self.served.get(&node).map_or(Instant::ZERO, |served| served.last);
        let since = relayed_at.max(last).after(hears_within);
        let is_other = |other: NodeId| other != node && other != NOBODY;
        self.served.iter().any(|(other, served)| is_other(*other) && since < served.turns[0])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITHIN: Duration = Duration::from_millis(8);
    const VICTIM: NodeId = NodeId(1);

    /// Whether the victim counts as skipped after the `served` nodes got slots, `pause_ms` apart.
    fn passes_over(pause_ms: u64, served: &[u8]) -> bool {
        let (mut turns, mut now) = (Turns::default(), Instant::ZERO);
        for node in served {
            now = now.after(Duration::from_millis(pause_ms));
            turns.serve(now, NodeId(*node), Some(now), WITHIN);
        }
        turns.is_skipping(VICTIM, Instant::ZERO, WITHIN)
    }

    #[test]
    fn an_origin_is_skipped_if_another_gets_several_slots_in_a_row() {
        assert!(!passes_over(1, &[2; 13]) && passes_over(1, &[2; 14]));
        assert!(!passes_over(20, &[2; 2]) && passes_over(20, &[2; 3]));
        assert!(!passes_over(0, &[2; 99]), "all at once, by a machine that stood still");
        let in_turn: Vec<u8> = [2, 3, VICTIM.0].repeat(99);
        assert!(!passes_over(1, &in_turn));
        assert!(!passes_over(1, &(2..=99).collect::<Vec<u8>>()), "many wait, and each gets one");
        assert!(!passes_over(1, &[NOBODY.0; 99]), "what leads to the end of an epoch is nobody's");
    }

    #[test]
    fn slots_without_a_pre_prepare_here_do_not_count_as_turns() {
        let (mut turns, later) = (Turns::default(), |ms| Instant::ZERO.after(Duration::from_millis(ms)));
        (0..99).for_each(|ms| turns.serve(later(ms), NodeId(2), None, WITHIN));
        assert!(!turns.is_skipping(VICTIM, Instant::ZERO, WITHIN));
        (99..120).for_each(|ms| turns.serve(later(ms), NodeId(2), Some(later(ms)), WITHIN));
        assert!(turns.is_skipping(VICTIM, Instant::ZERO, WITHIN));
        turns.serve(later(120), VICTIM, None, WITHIN);
        assert!(!turns.is_skipping(VICTIM, Instant::ZERO, WITHIN), "its turn has come");
    }
}
