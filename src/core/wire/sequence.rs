//! The rule that applies each batch at most once, and in the order in which its origin (the front end or
//! client that submitted it) created it. See [`super::Entry`].
//!
//! Each batch carries a gapless sequence number and `min_pending`: the origin has completed or abandoned all
//! batches with lower numbers. Keeping the last applied number of each origin takes less space than a bitmap
//! window, and also preserves order.

use crate::base::canary::{self, Canary};

/// What happens to a batch when its entry is applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The batch takes effect, and becomes the origin's last applied batch.
    Applied,
    /// This batch or a later one has already taken effect, so it is ignored.
    Duplicate,
    /// An earlier batch that the origin has not abandoned is missing. This batch is ignored, and the origin
    /// sends both again.
    Gap,
}

/// Classifies the batch `sequence` of an origin whose last applied batch is `last`. When the origin created
/// the batch, it had completed or abandoned all batches below `min_pending`.
pub fn classify(last: u64, sequence: u64, min_pending: u64) -> Verdict {
    if sequence <= last && !canary::on(Canary::DuplicateApplied) {
        Verdict::Duplicate
    } else if min_pending.max(last + 1) < sequence {
        Verdict::Gap
    } else {
        Verdict::Applied
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sequence_takes_effect_once_and_in_order() {
        assert_eq!(classify(0, 1, 1), Verdict::Applied);
        assert_eq!(classify(1, 1, 1), Verdict::Duplicate);
        assert_eq!(classify(1, 3, 1), Verdict::Gap, "2 may still come");
        assert_eq!(classify(1, 3, 2), Verdict::Gap, "2 is still alive at its origin");
        assert_eq!(classify(1, 3, 3), Verdict::Applied, "2 was given up");
        assert_eq!(classify(3, 2, 2), Verdict::Duplicate, "given up means never after 3");
    }
}
