//! Chooses the *cut* of a restore, the last slot of each group, so that no effect is restored without its
//! cause.
//!
//! The groups' leaders have different clocks. So a cut by time alone could keep a transaction that has run in
//! one partition, but lack its part in another. It could also keep the end of a resize, but lack keys that
//! were copied before.
//!
//! A transaction across partitions first sends each group its *part*, and then runs in numbered *steps*.
//! `until` is the time to restore.

use super::SKEW_MS;
use quorate_core::base::{GroupId, SortedMap};
use quorate_core::wire::{Entry, EntryKind};
use quorate_resp::batch::Frames;
use quorate_resp::coordination::{Id, Message, OPCODE, Part, Verb, decode_groups};

/// Transactions older than this have reached all their groups.
const RECENT_MS: u64 = 6 * SKEW_MS;

const COMMIT: u32 = u32::MAX;

/// The slots of a transaction's messages in one group.
#[derive(Default)]
struct Seen {
    /// The slot and time of the first message.
    first: (u64, u64),
    /// The number and the first slot of each step, in ascending order. The commit counts as the step
    /// `COMMIT`, and the ordering of a pipeline as step 0.
    steps: Vec<(u32, u64)>,
    /// The slot at which the part was told to run after a takeover. That needs the other parts, as a step
    /// does, but no step needs it.
    confirmed: Option<u64>,
    /// All groups that take part in the transaction.
    groups: Vec<GroupId>,
}

impl Seen {
    /// Records only the first occurrence of a step. A node that takes over a transaction repeats its steps,
    /// and a repetition has no effect.
    fn add_step(&mut self, number: u32, slot: u64) {
        if self.steps.last().is_none_or(|(last, _)| *last < number) {
            self.steps.push((number, slot));
        }
    }
}

fn messages(batch: &[u8]) -> impl Iterator<Item = Message<'_>> {
    Frames::new(batch).filter_map(|frame| Message::decode(&frame))
}

/// The information from one group's entries that determines its cut.
#[derive(Default)]
pub(crate) struct Scan {
    /// The last slot to restore.
    pub last: u64,
    /// The entries up to this time are in the checkpoint, and were not scanned.
    from_ms: u64,
    /// Whether an entry after the time to restore has been seen.
    is_past_until: bool,
    transactions: SortedMap<Id, Seen>,
    /// The chunks of messages that are too long for one batch.
    uploads: SortedMap<Id, Vec<Vec<u8>>>,
}

impl Scan {
    pub fn new(slot: u64, from_ms: u64) -> Scan {
        Scan { last: slot, from_ms, ..Scan::default() }
    }

    /// Takes the next entry. `is_owner` says that the group serves keys at `until`. The cut of such a group
    /// also includes any later entry that a resize has copied keys with.
    pub fn add(&mut self, entry: &Entry, until: u64, is_owner: bool) {
        let (slot, body) =
            (entry.slot.0, if entry.kind == EntryKind::Batch { &entry.body.bytes()[..] } else { &[] });
        self.is_past_until |= until < entry.stamp.0;
        if !self.is_past_until || is_owner && quorate_store::is_import(body) {
            self.last = slot;
        }
        if body.first() != Some(&OPCODE) || entry.stamp.0.saturating_add(RECENT_MS) < until {
            return;
        }
        for message in messages(body) {
            match message.verb {
                Verb::Chunk => {
                    let chunks = self.uploads.entry(message.id).or_default();
                    chunks.extend((message.number as usize == chunks.len()).then(|| message.body.into()));
                }
                Verb::Large => {
                    let whole = self.uploads.remove(&message.id).unwrap_or_default().concat();
                    messages(&whole).for_each(|inner| self.add_message(inner, slot, entry.stamp.0));
                }
                _ => self.add_message(message, slot, entry.stamp.0),
            }
        }
    }

    fn add_message(&mut self, message: Message<'_>, slot: u64, time_ms: u64) {
        let first = || Seen { first: (slot, time_ms), ..Seen::default() };
        let seen = self.transactions.entry(message.id).or_insert_with(first);
        match message.verb {
            Verb::Prepare | Verb::Enqueue => seen
                .groups
                .extend(Part::decode(message.body).into_iter().flat_map(|it| decode_groups(it.groups))),
            Verb::Confirm => _ = seen.confirmed.get_or_insert(slot),
            Verb::Order => seen.add_step(0, slot),
            Verb::Commit => seen.add_step(COMMIT, slot),
            verb if (Verb::Run..=Verb::Script).contains(&verb) || verb == Verb::Discard => {
                seen.add_step(message.number, slot)
            }
            _ => {}
        }
    }

    /// Whether the cut keeps the group's part of a transaction that had begun elsewhere at `began_ms`, and its steps below `step`.
    fn keeps(&self, id: &Id, step: u32, began_ms: u64, until: u64) -> bool {
        let Some(seen) = self.transactions.get(id) else {
            // The part may precede the entries that were scanned.
            return began_ms < self.from_ms.max(until.saturating_sub(RECENT_MS)) + SKEW_MS / 2;
        };
        seen.first.0 <= self.last
            && seen.steps.iter().all(|&(number, slot)| step <= number || slot <= self.last)
    }
}

/// Moves the cuts back until each step that they keep has its causes: the transaction's part in every group, and all earlier steps.
pub(crate) fn settle(scans: &mut SortedMap<GroupId, Scan>, until: u64) {
    while let Some((group, slot)) =
        scans.iter().find_map(|(group, scan)| Some((*group, first_torn_slot(scans, scan, until)?)))
    {
        scans.entry(group).and_modify(|scan| scan.last = slot - 1);
    }
}

/// The first slot within the cut of `scan` whose step lacks a cause in another group.
fn first_torn_slot(scans: &SortedMap<GroupId, Scan>, scan: &Scan, until: u64) -> Option<u64> {
    let lacks_cause = |id: &Id, seen: &Seen, step: u32| {
        scans.iter().any(|(group, other)| {
            let takes_part = seen.groups.contains(group) || other.transactions.contains_key(id);
            takes_part && !other.keeps(id, step, seen.first.1, until)
        })
    };
    let torn = scan.transactions.iter().flat_map(|(id, seen)| {
        let steps = seen.steps.iter().copied().chain(seen.confirmed.map(|slot| (0, slot)));
        steps.filter(move |&(step, slot)| slot <= scan.last && lacks_cause(id, seen, step))
    });
    torn.map(|(_, slot)| slot).min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{Body, Slot, Stamp};
    use quorate_resp::coordination::PartKind;

    const UNTIL: u64 = 1_000_000;

    /// Each message is its verb, its transaction, and its time relative to `UNTIL`.
    fn cut(logs: [&[(Verb, u8, i64)]; 2]) -> Vec<u64> {
        let cuts = cut_with(logs, |message| message);
        assert_eq!(cut_with(logs, uploaded), cuts, "uploaded messages give the same cuts");
        cuts
    }

    fn uploaded(message: Vec<u8>) -> Vec<u8> {
        let id = [0xff; 18];
        let chunk = |(number, body)| Message { number, body, ..Message::new(Verb::Chunk, id) };
        let messages = (0..).zip(message.chunks(16)).map(chunk).chain([Message::new(Verb::Large, id)]);
        messages.flat_map(|message| message.encode()).collect()
    }

    fn cut_with(logs: [&[(Verb, u8, i64)]; 2], send: fn(Vec<u8>) -> Vec<u8>) -> Vec<u64> {
        let part = Part {
            priority: 0,
            timeout_ms: 0,
            kind: PartKind::Exclusive,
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
                let message = Message { body: &part, number: slot as u32, ..Message::new(*verb, [*id; 18]) };
                let body = Body::new(send(message.encode()).into());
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

    #[test]
    fn a_confirmation_needs_all_parts_and_no_step_needs_it() {
        use Verb::{Commit, Confirm, Enqueue};
        assert_eq!(cut([&[(Enqueue, 1, -9), (Confirm, 1, -8)], &[(Enqueue, 1, 4)]]), [1, 0]);
        let whole = [(Enqueue, 1, -9), (Commit, 1, -8)];
        assert_eq!(cut([&whole, &[(Enqueue, 1, -9), (Confirm, 1, 1), (Commit, 1, 2)]]), [2, 1]);
    }

    #[test]
    fn a_pipeline_that_has_run_is_kept_only_with_its_place_in_the_order() {
        use Verb::{Commit, Enqueue, Order};
        let ran = [(Enqueue, 1, -9), (Commit, 1, -7)];
        assert_eq!(cut([&[(Enqueue, 1, -2), (Order, 1, -1), (Commit, 1, 2)], &ran]), [2, 2]);
        assert_eq!(cut([&[(Enqueue, 1, -2), (Order, 1, 1), (Commit, 1, 2)], &ran]), [1, 1]);
        assert_eq!(cut([&[(Enqueue, 1, -9), (Order, 1, -8)], &[(Enqueue, 1, 4)]]), [1, 0]);
    }

    #[test]
    fn a_step_is_kept_only_with_all_earlier_steps() {
        use Verb::{Commit, Enqueue, Poll, Script};
        // The number of a step is its slot here.
        let later = [(Enqueue, 1, -9), (Poll, 1, -9), (Script, 1, -8), (Commit, 1, -7)];
        assert_eq!(cut([&later, &[(Enqueue, 1, -1), (Script, 1, -1), (Commit, 1, 5)]]), [4, 2]);
        assert_eq!(cut([&later, &[(Enqueue, 1, -1), (Script, 1, 1), (Commit, 1, 5)]]), [2, 1]);
    }
}
