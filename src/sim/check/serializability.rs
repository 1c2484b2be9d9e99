//! Strict serializability (Papadimitriou, 1979): the transactions have one order that explains what each saw, and in which none comes before
//! another that had ended when it began. Every write of a key makes its next version, so the replies give the order for each key.

use crate::violation::hold;
use quorate_core::base::{Arrange, SortedMap};
use std::collections::VecDeque;

const PROPERTY: &str = "strict-serializability";

/// A transaction whose client got its replies.
#[derive(Debug)]
pub(crate) struct Observed {
    pub began: u64,
    pub ended: u64,
    pub is_write: bool,
    /// Its keys, each with the version that it read or made.
    pub versions: Vec<(usize, u64)>,
}

/// Searches for a serial order, by repeatedly removing a transaction that no other must precede. On each key,
/// the write that makes a version precedes the reads of that version, and those precede later versions.
pub(crate) fn check(history: &[Observed]) {
    let mut positions = SortedMap::<(usize, u64, bool), usize>::new();
    for (one, (key, version)) in history.iter().flat_map(|one| one.versions.iter().map(move |it| (one, it))) {
        let count = positions.entry((*key, *version, !one.is_write)).or_default();
        hold!(PROPERTY, *count == 0 || !one.is_write, "two writes made version {version} of key {key}");
        *count += 1;
    }
    let mut left = Vec::from_iter(history);
    left.arrange_by_key(|one| one.ended);
    let mut left = VecDeque::from(left);
    while let Some(oldest) = left.front() {
        let is_next = |one: &&Observed| {
            let is_first = |(key, version): &(usize, u64)| {
                positions.range((*key, 0, false)..(*key, *version, !one.is_write)).next().is_none()
            };
            one.began <= oldest.ended && one.versions.iter().all(is_first)
        };
        let next = left.iter().position(is_next);
        hold!(PROPERTY, next.is_some(), "no order explains {:#?}", Vec::from_iter(left.iter().take(6)));
        let Some(one) = next.and_then(|at| left.remove(at)) else { return };
        for position in one.versions.iter().map(|(key, version)| (*key, *version, !one.is_write)) {
            if let Some(count @ 2..) = positions.remove(&position) {
                positions.insert(position, count - 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::violation::violates;

    #[test]
    fn fractured_reads_lost_updates_and_crossed_writes_are_violations() {
        let write = |first, second| Observed {
            began: 0,
            ended: 9,
            is_write: true,
            versions: vec![(0, first), (1, second)],
        };
        let read = |at, key, version| Observed {
            began: at,
            ended: at,
            is_write: false,
            versions: vec![(key, version)],
        };
        check(&[write(2, 2), write(1, 1), read(1, 1, 0), read(2, 0, 1)]);
        violates("strict-serializability", || check(&[write(1, 1), read(1, 0, 1), read(2, 1, 0)]));
        violates("strict-serializability", || check(&[write(1, 1), write(1, 2)]));
        violates("strict-serializability", || check(&[write(1, 2), write(2, 1)]));
        violates("strict-serializability", || check(&[write(1, 1), read(10, 0, 0)]));
    }
}
