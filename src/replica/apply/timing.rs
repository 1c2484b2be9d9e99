//! [`Timings`]: how long batches stay in the store, by the kind of their commands.

use hdrhistogram::Histogram;
use quorate_core::base::Instant;
use quorate_resp::Op;
use quorate_resp::batch::Frames;
use quorate_resp::command::Group;
use quorate_runtime::meter::{Report, Stage, latencies};

/// Nanoseconds for each of the store's stages.
pub(super) struct Timings {
    apply: Histogram<u64>,
    /// The other stages that have occurred. Most stores have no searches or scripts.
    others: Vec<(Stage, Histogram<u64>)>,
    /// The reads that this turn has answered, and when they arrived. One reading of the clock times them all.
    answered: Vec<(Stage, Instant)>,
}

/// The stage of a command that takes much longer than others.
fn stage_of(opcode: u8) -> Option<Stage> {
    match Op::from_u8(opcode)?.group() {
        Group::Search => Some(Stage::Search),
        Group::Scripting => Some(Stage::Script),
        _ => None,
    }
}

impl Timings {
    pub fn new() -> Timings {
        Timings { apply: latencies(), others: Vec::new(), answered: Vec::new() }
    }

    /// Records an entry's time from its commit until its replies were ready. `own_batch` is its body if this
    /// node has submitted it.
    #[inline]
    pub fn applied(&mut self, nanos: u64, own_batch: Option<&[u8]>) {
        self.apply.saturating_record(nanos);
        let mut slow = Frames::new(own_batch.unwrap_or_default()).filter_map(|frame| stage_of(frame.opcode));
        if let Some(first) = slow.next() {
            self.record(first, nanos);
            slow.find(|other| *other != first).into_iter().for_each(|other| self.record(other, nanos));
        }
    }

    /// Notes that a batch of reads is answered. It holds either only searches or none.
    pub fn answered(&mut self, batch: &[u8], arrived: Instant) {
        let first = Frames::new(batch).find(|frame| frame.opcode != Op::Scope as u8);
        self.answered.push((first.and_then(|frame| stage_of(frame.opcode)).unwrap_or(Stage::Read), arrived));
    }

    #[inline]
    pub fn end_turn(&mut self, clock: &dyn Fn() -> Instant) {
        if !self.answered.is_empty() {
            let now = clock();
            while let Some((stage, arrived)) = self.answered.pop() {
                self.record(stage, now.since(arrived).as_nanos() as u64);
            }
        }
    }

    fn record(&mut self, stage: Stage, nanos: u64) {
        let at = self.others.iter().position(|(other, _)| *other == stage).unwrap_or_else(|| {
            self.others.push((stage, latencies()));
            self.others.len() - 1
        });
        self.others[at].1.saturating_record(nanos);
    }

    /// `of` is the label of the group or the shard.
    pub fn report(&self, of: (&'static str, &str), to: &mut dyn Report) {
        Stage::Apply.report(of, &self.apply, to);
        self.others.iter().for_each(|(stage, nanos)| stage.report(of, nanos, to));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_resp::batch::encode;

    #[test]
    fn a_batch_counts_once_for_each_kind_of_its_commands() {
        let batch = |ops: &[Op]| Vec::from_iter(ops.iter().flat_map(|op| encode(*op, &[b"k"])));
        let mut timings = Timings::new();
        timings.applied(1000, Some(&batch(&[Op::Set, Op::Eval, Op::Eval, Op::FtSearch])));
        timings.applied(1000, Some(&batch(&[Op::Set])));
        timings.answered(&batch(&[Op::Scope, Op::FtSearch]), Instant::ZERO);
        timings.answered(&batch(&[Op::Get]), Instant::ZERO);
        timings.end_turn(&|| Instant(5000));
        let counts = Vec::from_iter(timings.others.iter().map(|(stage, nanos)| (*stage, nanos.len())));
        assert_eq!(counts, [(Stage::Script, 1), (Stage::Search, 2), (Stage::Read, 1)]);
        assert_eq!(timings.apply.len(), 2);
    }
}
