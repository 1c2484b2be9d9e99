//! Tests a Raft follower's lease promise: for a stated time it votes for no other candidate, so that the
//! leader can serve reads locally. The `TestBed` is the follower, and the test plays the leader `B` and the
//! candidate `C`.

use super::*;
use crate::{LeaseCounts, ProtocolExt, ReadClock};
use quorate_core::wire::raft::Signal;

#[test]
fn a_promise_counts_from_a_clock_that_was_read_after_the_request() {
    let (mut bed, duration) = (TestBed::follower(), Options::default().election_min);
    bed.raft.allow_leases(bed.now);
    // The process pauses between the start of its turn and the arrival of the request.
    let (turn, asked) = (bed.now, bed.now.after(duration));
    let message = Message::Signal { term: Term(1), signal: Signal::Lease { asked } };
    bed.raft.step(turn, Input::Receive { from: B, message }, &mut bed.out);
    assert!(bed.raft.needs_read_clock());
    let clock = ReadClock { now: asked, trusted_since: Instant::ZERO, drift_percent: 10 };
    bed.raft.serve_leased(clock, false, &mut LeaseCounts::default(), &mut bed.out);
    let signal = Signal::Promise { asked, millis: duration.as_millis() as u32 };
    assert!(bed.sent().iter().any(|it| it.1 == B && it.2 == Message::Signal { term: Term(1), signal }));
    for (elapsed, vote) in [(duration / 2, None), (duration, Some(C))] {
        bed.now = asked.after(elapsed);
        let (term, last_slot, last_term) = (Term(2), Slot(1), Term(1));
        bed.receive(C, Message::Vote { term, last_slot, last_term, pre: false, transfer: false });
        assert_eq!(bed.raft.vote(), vote);
    }
}
