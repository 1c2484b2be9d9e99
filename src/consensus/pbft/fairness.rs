//! Whether a primary serves each in turn: "a fair share for each client" (Clement and others, "Making Byzantine Fault Tolerant Systems
//! Tolerate Byzantine Faults", NSDI 2009, 4.3).
//!
//! A correct primary gives whoever waits one slot in turn (`schedule`). So somebody whose batch it was told of, and who gets no slot while
//! another gets one after another, is passed over. How many batches somebody has lined up does not count, nor how long they wait: of that,
//! others may be told anything.
//!
//! What counts is what was executed, in the order of the slots: no primary hides by telling of them in another order.
//!
//! A backup complains if one origin gets no slot while another gets three, spread over time. Counting starts once the backup's copy of the
//! batch must have reached the primary: after an eighth of the timeout or twice the slot latency, whichever is longer. Slots assigned while
//! many bytes are in flight do not count, because the other batch may not have fitted.

use super::schedule::NOBODY;
use quorate_core::base::{Instant, NodeId, SortedMap};
use std::time::Duration;

/// So many turns of another, one after another, are more than one's share.
const TURNS: usize = 3;
/// Turns are at least a quarter of the time apart that the primary has to hear of a batch. A machine that has stood still hands out many slots
/// at once, in whatever order it reads what has come, and nobody is passed over by that.
const APART: u32 = 4;

/// When one of them got slots, as the assignments came here.
#[derive(Clone, Copy, Debug, Default)]
struct Served {
    last: Instant,
    /// The newest last.
    turns: [Instant; TURNS],
}

/// Who got slots in this view.
#[derive(Clone, Debug, Default)]
pub(super) struct Turns {
    served: SortedMap<NodeId, Served>,
}

impl Turns {
    /// A batch of `node` was executed. `turn`: when its slot was assigned, if that was one (`Place::is_turn`).
    pub fn serve(&mut self, now: Instant, node: NodeId, turn: Option<Instant>, hears_within: Duration) {
        let served = self.served.entry(node).or_default();
        served.last = served.last.max(turn.unwrap_or(now));
        if let Some(at) = turn.filter(|at| served.turns[TURNS - 1].after(hears_within / APART) <= *at) {
            served.turns.rotate_left(1);
            served.turns[TURNS - 1] = at;
        }
    }
    /// Whether `node` gets no slot while another gets one after another, by a primary that must have heard of its batch within so long.
    pub fn pass_over(&self, node: NodeId, relayed_at: Instant, hears_within: Duration) -> bool {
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

    /// Whether the victim is passed over after slots of these nodes, so many milliseconds apart.
    fn passes_over(pause_ms: u64, served: &[u8]) -> bool {
        let (mut turns, mut now) = (Turns::default(), Instant::ZERO);
        for node in served {
            now = now.after(Duration::from_millis(pause_ms));
            turns.serve(now, NodeId(*node), Some(now), WITHIN);
        }
        turns.pass_over(VICTIM, Instant::ZERO, WITHIN)
    }

    #[test]
    fn who_gets_nothing_while_another_gets_slot_after_slot_is_passed_over() {
        assert!(!passes_over(1, &[2; 13]) && passes_over(1, &[2; 14]));
        assert!(!passes_over(20, &[2; 2]) && passes_over(20, &[2; 3]));
        assert!(!passes_over(0, &[2; 99]), "all at once, by a machine that stood still");
        let in_turn: Vec<u8> = [2, 3, VICTIM.0].repeat(99);
        assert!(!passes_over(1, &in_turn));
        assert!(!passes_over(1, &(2..=99).collect::<Vec<u8>>()), "many wait, and each gets one");
        assert!(!passes_over(1, &[NOBODY.0; 99]), "what leads to the end of an epoch is nobody's");
    }

    #[test]
    fn what_the_primary_did_not_tell_here_is_held_against_nobody() {
        let (mut turns, later) = (Turns::default(), |ms| Instant::ZERO.after(Duration::from_millis(ms)));
        (0..99).for_each(|ms| turns.serve(later(ms), NodeId(2), None, WITHIN));
        assert!(!turns.pass_over(VICTIM, Instant::ZERO, WITHIN));
        (99..120).for_each(|ms| turns.serve(later(ms), NodeId(2), Some(later(ms)), WITHIN));
        assert!(turns.pass_over(VICTIM, Instant::ZERO, WITHIN));
        turns.serve(later(120), VICTIM, None, WITHIN);
        assert!(!turns.pass_over(VICTIM, Instant::ZERO, WITHIN), "its turn has come");
    }
}
