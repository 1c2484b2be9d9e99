//! Tests of quiescence (an idle group stops its timers and messages) and of leader placement, on one group of
//! each protocol. The test driver behaves like a shard: it reports links, and sends no `Durable` to a
//! quiescent core.

mod group;
mod pbft;
mod raft;

use super::{Input, ProtocolExt, ProtocolKind};
use group::Group;
use quorate_core::base::Prng;

const SEEDS: u64 = 20;

/// Applies random faults and requests, heals everything, and expects a group that is silent and still serves.
fn survives_faults(protocol: ProtocolKind, ids: &[u8], seed: u64) {
    let mut prng = Prng::from_seed(seed);
    let mut group = Group::new(protocol, ids, Some(seed as usize % ids.len()), seed);
    group.loss = [0, 20][prng.below(2) as usize];
    for round in 1..=25 {
        let mut pick = || ids[prng.below(ids.len() as u64) as usize];
        let (a, b) = (pick(), pick());
        match prng.below(8) {
            0 if a != b => group.cut(a, b),
            1 | 2 if a != b => group.join(a, b),
            3 => group.crash(a),
            4 | 5 => group.start(a),
            6 if seed.is_multiple_of(2) => group.input(a, Input::Read { id: round }),
            _ => group.write(a),
        }
        let scale = [5, 300, 4000][prng.below(3) as usize];
        group.run(prng.below(scale));
    }
    group.loss = 0;
    group.heal();
    group.run(20_000);
    let before = group.core(ids[0]).commit();
    group.write(ids[seed as usize % ids.len()]);
    group.run(60_000);
    assert!(before < group.core(ids[0]).commit(), "seed {seed}: the write was not committed");
    assert!(ids.iter().all(|id| group.core(*id).commit() == group.core(ids[0]).commit()), "seed {seed}");
    assert!(group.is_silent(), "seed {seed}: {}", group.describe());
}

#[test]
fn raft_serves_and_quiesces_after_random_faults() {
    (0..SEEDS).for_each(|seed| {
        survives_faults(ProtocolKind::Raft, &[1, 2, 3, 4, 5][..3 + seed as usize % 3], seed)
    });
}

/// A replica that is alone in a later view holds the only copy of a batch.
#[test]
fn pbft_orders_a_batch_whose_origin_has_crashed() {
    survives_faults(ProtocolKind::Pbft, &[2, 5, 7, 40], 29);
}

#[test]
fn pbft_serves_and_quiesces_after_random_faults() {
    (0..SEEDS).for_each(|seed| survives_faults(ProtocolKind::Pbft, &[2, 5, 7, 40], seed));
}

#[test]
fn a_commit_is_announced_and_excused_silence_costs_no_leader() {
    let ids = [1, 2, 3, 4];
    for protocol in [ProtocolKind::Raft, ProtocolKind::MultiPaxos, ProtocolKind::Pbft] {
        let mut group = Group::quiescent(protocol, &ids);
        group.write(1);
        group.run(5);
        group.control(1, |core, _| core.announce_commit());
        group.run(2);
        assert!(ids.iter().all(|id| group.core(*id).commit() == group.core(1).commit()), "{protocol:?}");

        let leaders = |group: &Group| ids.map(|id| (group.core(id).leader(), group.term(id)));
        let before = leaders(&group);
        group.drops = |_, _, _| true;
        for id in ids {
            group.write(id);
            group.control(id, |core, now| core.excuse_silence(now.after(std::time::Duration::from_secs(6))));
        }
        group.run(5900);
        assert_eq!(leaders(&group), before, "{protocol:?}");
        group.run(3000);
        assert_ne!(leaders(&group), before, "{protocol:?}");
    }
}
