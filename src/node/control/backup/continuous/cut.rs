//! Chooses the last slot of each group for a restore, so that no effect is restored without its cause.
//!
//! The groups' leaders have different clocks. So a cut by time alone could keep a transaction that has run in one partition, and lack
//! its part in another. It could also keep the end of a resize, and lack keys that were copied before.

use super::SKEW_MS;
use quorate_core::base::{GroupId, SortedMap};
use quorate_core::wire::{Entry, EntryKind};
use quorate_resp::batch::Frames;
use quorate_resp::coordination::{Id, Message, OPCODE, Part, Verb, decode_groups};

/// Older transactions have reached all their groups.
const RECENT_MS: u64 = 6 * SKEW_MS;

/// The slots of a transaction's messages in one group.
#[derive(Default)]
struct Seen {
    /// The first, with its time.
    first: (u64, u64),
    /// The first that runs anything.
    run: Option<u64>,
    groups: Vec<GroupId>,
}

/// What matters of one group's entries.
#[derive(Default)]
pub(crate) struct Scan {
    /// The last slot to restore.
    pub last: u64,
    /// The entries up to this time are in the checkpoint, and were not scanned.
    from_ms: u64,
    has_passed: bool,
    transactions: SortedMap<Id, Seen>,
}

impl Scan {
    pub fn new(slot: u64, from_ms: u64) -> Scan {
        Scan { last: slot, from_ms, ..Scan::default() }
    }

    /// Takes the next entry. `is_owner` says that the group serves keys at `until`.
    pub fn add(&mut self, entry: &Entry, until: u64, is_owner: bool) {
        let (slot, body) =
            (entry.slot.0, if entry.kind == EntryKind::Batch { &entry.body.bytes()[..] } else { &[] });
        self.has_passed |= until < entry.stamp.0;
        if !self.has_passed || is_owner && quorate_store::is_import(body) {
            self.last = slot;
        }
        if body.first() != Some(&OPCODE) || entry.stamp.0.saturating_add(RECENT_MS) < until {
            return;
        }
        for message in Frames::new(body).filter_map(|frame| Message::decode(&frame)) {
            let seen = self
                .transactions
                .entry(message.id)
                .or_insert_with(|| Seen { first: (slot, entry.stamp.0), ..Seen::default() });
            match message.verb {
                // A long part is uploaded in chunks, and arrives with `Large`.
                Verb::Chunk if seen.run.is_none() && seen.groups.is_empty() => seen.first.0 = slot + 1,
                Verb::Prepare | Verb::Enqueue => seen
                    .groups
                    .extend(Part::decode(message.body).into_iter().flat_map(|it| decode_groups(it.groups))),
                Verb::Commit | Verb::Run | Verb::Inline | Verb::Borrow | Verb::Remove | Verb::Script => {
                    seen.run = seen.run.or(Some(slot))
                }
                _ => {}
            }
        }
    }

    /// Whether it has its part of a transaction that had begun elsewhere at `began_ms`.
    fn has(&self, id: &Id, began_ms: u64, until: u64) -> bool {
        let may_be_older = began_ms < self.from_ms.max(until.saturating_sub(RECENT_MS)) + SKEW_MS / 2;
        self.transactions.get(id).map_or(may_be_older, |seen| seen.first.0 <= self.last)
    }
}

/// Moves the cuts back until every transaction that has run somewhere has its part everywhere.
pub(crate) fn settle(scans: &mut SortedMap<GroupId, Scan>, until: u64) {
    let is_torn = |scans: &SortedMap<GroupId, Scan>, id: &Id, seen: &Seen| {
        let is_named =
            |group: &GroupId, scan: &Scan| seen.groups.contains(group) || scan.transactions.contains_key(id);
        scans.iter().any(|(group, scan)| is_named(group, scan) && !scan.has(id, seen.first.1, until))
    };
    loop {
        let torn = scans.iter().find_map(|(group, scan)| {
            let has_run = |seen: &Seen| seen.run.filter(|slot| *slot <= scan.last);
            let runs = scan
                .transactions
                .iter()
                .filter_map(|(id, seen)| has_run(seen).filter(|_| is_torn(scans, id, seen)));
            Some((*group, runs.min()?))
        });
        let Some((group, slot)) = torn else { return };
        scans.entry(group).and_modify(|scan| scan.last = slot - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{Body, Slot, Stamp};

    const UNTIL: u64 = 1_000_000;

    /// Each message is its verb, its transaction, and its time after `UNTIL`.
    fn cut(logs: [&[(Verb, u8, i64)]; 2]) -> Vec<u64> {
        let part = Part {
            priority: 0,
            timeout_ms: 0,
            is_barrier: false,
            groups: &[1, 0, 0, 0, 2, 0, 0, 0],
            locks: &[],
            commands: &[],
            amount: 0,
            program: &[],
        }
        .encode();
        let scan = |log: &[(Verb, u8, i64)]| {
            let mut scan = Scan::new(0, 0);
            for (slot, (verb, id, time)) in (1..).zip(log) {
                let body =
                    Body::new(Message { body: &part, ..Message::new(*verb, [*id; 18]) }.encode().into());
                scan.add(
                    &Entry {
                        slot: Slot(slot),
                        stamp: Stamp(UNTIL.wrapping_add_signed(*time)),
                        kind: EntryKind::Batch,
                        body,
                        ..Entry::default()
                    },
                    UNTIL,
                    true,
                );
            }
            scan
        };
        let mut scans = SortedMap::from_iter([GroupId(1), GroupId(2)].into_iter().zip(logs.map(scan)));
        settle(&mut scans, UNTIL);
        scans.values().map(|scan| scan.last).collect()
    }

    #[test]
    fn a_transaction_that_has_run_is_kept_only_with_all_its_parts() {
        use Verb::{Commit, Enqueue};
        let whole = [(Enqueue, 1, -9), (Commit, 1, -8)];
        assert_eq!(cut([&whole, &[(Enqueue, 1, -1), (Commit, 1, 5)]]), [2, 1]);
        assert_eq!(cut([&whole, &[(Enqueue, 1, 4), (Commit, 1, 5)]]), [1, 0], "the other clock is ahead");
        assert_eq!(cut([&whole, &[]]), [1, 0], "the other log ends early");
        let first = [(Enqueue, 1, -9), (Commit, 1, -8), (Enqueue, 2, -7)];
        assert_eq!(
            cut([&first, &[(Enqueue, 2, -3), (Commit, 2, -2), (Enqueue, 1, 4)]]),
            [1, 1],
            "one cut causes the next"
        );
    }
}
