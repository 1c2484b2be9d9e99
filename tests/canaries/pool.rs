//! Simulates the votes on a class's quota, while its partitions grow and shrink and members fail.

use quorate_core::base::{NodeId, NodeSet, Prng};
use quorate_core::machine::pool::{Pool, Tally, Vote};
use quorate_core::machine::quota::Eviction;
use quorate_core::machine::sessions::Sessions;

const QUOTA: u64 = 64 << 20;
const PARTITIONS: usize = 4;

fn cast(sessions: &mut Sessions, voter: NodeId, vote: Vote) {
    let batch = vote.batch(voter);
    sessions.admit(batch.origin, batch.sequence, batch.min_pending);
}

/// Lets the members in `up` vote until none wants to, and returns the limit of a partition of `size` bytes.
fn settle(sessions: &mut Sessions, [voters, up]: [NodeSet; 2], pool: &Pool, size: u64) -> u64 {
    for _ in 0..4 {
        let tally = Tally::of(sessions, voters, 0);
        let next =
            |voter| Some((voter, tally.next_vote(Vote::of(sessions, voter), pool, (size, QUOTA), up)?));
        let votes = Vec::from_iter(up.iter().filter_map(next));
        if votes.is_empty() {
            return if tally.limit == 0 { QUOTA } else { tally.limit };
        }
        votes.into_iter().for_each(|(voter, vote)| cast(sessions, voter, vote));
    }
    panic!("the votes do not end");
}

/// Each partition gets the free space, and little more, whatever failed or Byzantine members have voted for.
pub fn every_partition_gets_the_free_space() {
    for seed in 0..200 {
        let mut prng = Prng::from_seed(seed);
        let (count, is_byzantine) = [(3, false), (5, false), (4, true), (7, true)][seed as usize % 4];
        let voters = NodeSet::from_iter((1..=count).map(NodeId));
        let mut partitions = [(); PARTITIONS].map(|()| Sessions::default());
        let tolerated = (count - 1) / if is_byzantine { 3 } else { 2 };
        for _ in 0..20 {
            let first = if is_byzantine { 0 } else { prng.below(count.into()) as u8 };
            let failed = NodeSet::from_iter((0..tolerated).map(|at| NodeId(1 + (first + at) % count)));
            let sizes = [(); PARTITIONS].map(|()| prng.below(QUOTA / 2));
            let pool = Pool::new(QUOTA, Eviction::Never, sizes.into());
            for (sessions, size) in partitions.iter_mut().zip(sizes) {
                for liar in failed.iter().filter(|_| is_byzantine) {
                    let lie = Vote::of(sessions, liar).followed_by(prng.below(100), 1 << prng.below(40));
                    cast(sessions, liar, lie);
                }
                let limit = settle(sessions, [voters, voters.without(failed)], &pool, size);
                assert!(!pool.is_too_low(limit, size), "seed {seed}: {limit} for {size} of {pool:?}");
                assert!(
                    limit <= 1 + size + pool.free() / 4 * 5 + 4,
                    "seed {seed}: {limit} for {size} of {pool:?}"
                );
            }
        }
    }
}
