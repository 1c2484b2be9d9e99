//! Tests that a Raft leader delays sending large entries to a *spare* follower, one that its quorum does not
//! need, and later sends them together.
//!
//! The `TestBed` is the leader `A`, and the test plays the followers `B` and `C`. `durable` completes the
//! leader's log writes, and `time_out` fires its next timer.

use super::*;

/// A leader of three whose followers have caught up. With 32 bytes per append, the 8 bytes of a test's batch are large.
fn loaded() -> TestBed {
    let mut bed = TestBed::leader(Options { append_bytes_max: 32, ..Options::default() });
    [B, C].into_iter().for_each(|follower| bed.acknowledge(follower, 1, 0));
    bed.clear();
    bed
}

/// The slots in each append to `follower` since the last call.
fn appends(bed: &mut TestBed, follower: NodeId) -> Vec<Vec<u64>> {
    let sent = bed.sent().into_iter().filter(|(_, to, _)| *to == follower);
    sent.map(|(_, _, message)| entries_of(&message)).filter(|slots| !slots.is_empty()).collect()
}

#[test]
fn a_spare_follower_gets_its_backlog_in_one_append() {
    let mut bed = loaded();
    for sequence in 1..=8 {
        bed.propose(sequence);
        bed.durable();
        bed.acknowledge(B, sequence + 1, 0);
        assert_eq!(bed.committed(), [sequence + 1], "no commit waits for it");
    }
    assert_eq!(appends(&mut bed, C), [Vec::from_iter(2..=9)]);
}

#[test]
fn a_spare_follower_takes_the_place_of_one_that_stalls() {
    let mut bed = loaded();
    bed.propose(1);
    bed.durable();
    assert!(appends(&mut bed, C).is_empty());
    let before = bed.now;
    bed.time_out();
    assert!(bed.now <= before.after(std::time::Duration::from_millis(8)));
    assert_eq!(appends(&mut bed, C), [[2]]);
    bed.acknowledge(C, 2, 0);
    assert_eq!(bed.committed(), [2]);
    bed.propose(2);
    assert_eq!(appends(&mut bed, C), [[3]]);
}

#[test]
fn an_entry_of_a_followers_own_clients_is_not_deferred() {
    let mut bed = loaded();
    let batch = Batch { origin: Origin { node: C, lane: 0, boot: 1 }, ..batch(1) };
    bed.input(Input::Propose { batch, clock: Stamp(1) });
    assert_eq!(appends(&mut bed, C), [[2]]);
}
