//! Draws the fault rates and limits of a run from its seed. They vary because one mixture can hide a bug that
//! another shows (Groce et al. 2012, "Swarm testing"), and some bugs show only with tiny limits.

use super::host::Common;
use super::options::{Fault, Options, ProtocolName};
use quorate_consensus::{pbft, raft};
use quorate_core::base::Prng;
use quorate_replica::replica::{group, reads, route};
use std::time::Duration;

/// The fault rates and limits of one run. Chances are per 100,000 events unless stated otherwise.
#[derive(Clone, Debug)]
pub struct Swarm {
    /// The settings that all nodes share.
    pub common: Common,
    /// The chance that a message is lost, per 1,000.
    pub drop_per_mille: u64,
    /// The chance that a message is duplicated, per 1,000.
    pub repeat_per_mille: u64,
    /// The chance that a message is delayed for a long time, per 1,000.
    pub late_per_mille: u64,
    /// Links let no message overtake another.
    pub keeps_order: bool,
    /// Whether an adversary delays the messages of new leaders.
    pub hunt: bool,
    /// The most messages in flight on a link.
    pub queue_max: usize,
    /// A message takes up to this long, in microseconds.
    pub delay_us_max: u64,
    /// A write takes up to this long, in microseconds.
    pub write_us_max: u64,
    /// The store lags by up to this long, in microseconds.
    pub apply_us_max: u64,
    /// The most decided entries that may wait for the store before the replica accepts no more input.
    pub decided_max: usize,
    /// A turn of the replica's agent begins up to this many microseconds after its first input, and handles
    /// all inputs that have arrived by then. With 0, each input is a turn.
    pub turn_us_max: u64,
    /// The chance that a node crashes.
    pub crash: u64,
    /// The chance that a restarted node crashes again at once, per 10.
    pub storm_of_ten: u64,
    /// The chance that all nodes crash at once.
    pub blackout: u64,
    /// The chance that a node is paused.
    pub pause: u64,
    /// The chance that the network splits or heals.
    pub split: u64,
    /// The chance that a network split flaps, per 10.
    pub flap_of_ten: u64,
    /// The chance that a link reconnects.
    pub relink: u64,
    /// The chance that a node shuts down gracefully.
    pub drain: u64,
    /// The chance that a wall clock jumps.
    pub jump: u64,
    /// The chance that a disk drops its obsolete records.
    pub compact: u64,
    /// The chance of a client request, per 1,000 events.
    pub request_per_mille: u64,
    /// The chance that a request is a read, per 10.
    pub reads_of_ten: u64,
    /// Slots between snapshots.
    pub snapshot_every: u64,
    /// The most by which a clock runs slow or fast, per 1,000.
    pub drift_per_mille: u64,
    /// The chance that the operator requests a membership change.
    pub reconfigure: u64,
    /// Whether a Byzantine-tolerant group changes its members in this run.
    pub reconfigures: bool,
    /// Whether a crash-tolerant group changes its members in this run.
    pub changes_members: bool,
    /// The chance that a client sends a batch whose MACs are valid for only some nodes.
    pub big_mac: u64,
}

impl Swarm {
    /// Draws the mixture of a seed, within what the options allow.
    pub fn draw(prng: &mut Prng, options: &Options) -> Swarm {
        let sizes: &[u64] =
            if options.groups { &[1, 3, 3, 4, 4, 5, 5, 5, 7] } else { &[1, 2, 3, 3, 3, 4, 5, 5, 7] };
        let drawn = often(prng, sizes);
        let nodes = options.nodes.unwrap_or(drawn as usize);
        let mut often = |chances: &[u64]| often(prng, chances);
        let mut swarm = Swarm {
            drop_per_mille: often(&[0, 0, 10, 50, 200]),
            repeat_per_mille: often(&[0, 0, 20, 100]),
            late_per_mille: often(&[0, 0, 5, 30]),
            keeps_order: often(&[0, 1]) == 1,
            hunt: often(&[0, 0, 1]) == 1,
            queue_max: often(&[2, 16, 1 << 20, 1 << 20]) as usize,
            delay_us_max: often(&[500, 5_000, 20_000]),
            write_us_max: often(&[200, 3_000, 30_000, 100_000]),
            apply_us_max: often(&[100, 2_000, 50_000]),
            decided_max: often(&[1, 16, 1024]) as usize,
            turn_us_max: often(&[0, 0, 50, 1_000]),
            crash: often(&[0, 30, 100, 300]),
            storm_of_ten: often(&[0, 0, 5]),
            blackout: often(&[0, 0, 10, 30]),
            pause: often(&[0, 0, 50]),
            split: often(&[0, 30, 150]),
            flap_of_ten: often(&[0, 0, 3]),
            relink: often(&[0, 50, 500]),
            drain: often(&[0, 0, 20]),
            jump: often(&[0, 0, 30]),
            compact: often(&[100, 1_000]),
            request_per_mille: often(&[20, 100, 300]),
            reads_of_ten: often(&[0, 3, 8]),
            snapshot_every: often(&[1, 7, 40, 200, 10_000]),
            drift_per_mille: often(&[0, 0, 50]),
            reconfigure: 0,
            reconfigures: false,
            changes_members: options.members && options.protocol.capabilities().has_learners(),
            big_mac: 0,
            common: Swarm::common(nodes, prng, options),
        };
        if options.protocol.capabilities().is_byzantine() {
            // Draw from a copy of the generator, so that the other draws of a seed stay the same.
            let mut prng_copy = prng.clone();
            swarm.reconfigure = self::often(&mut prng_copy, &[0, 0, 60, 200]);
            if options.protocol == ProtocolName::Pbft {
                swarm.big_mac = self::often(&mut prng_copy, &[0, 0, 300, 2_000]);
            }
        }
        if swarm.changes_members {
            let mut prng_copy = prng.clone();
            swarm.reconfigure = self::often(&mut prng_copy, &[200, 600, 3_000]);
            swarm.common.raft.witness_bytes_max = self::often(&mut prng_copy, &[1, 1_000, 1 << 30, 1 << 30]);
            // With neither pre-vote nor check-quorum, a removed member deposes each leader through a member
            // that lags (Raft thesis 4.2.3). A real node has both.
            swarm.common.raft.check_quorum |= !swarm.common.raft.pre_vote;
        }
        swarm.forbid(options);
        swarm.reconfigures = swarm.reconfigure != 0 && !swarm.changes_members;
        swarm.common.pbft.client_macs = swarm.big_mac != 0;
        swarm
    }

    /// Draws the protocol limits and timeouts that all nodes share.
    fn common(nodes: usize, prng: &mut Prng, options: &Options) -> Common {
        let mut often = |chances: &[u64]| often(prng, chances);
        let raft = raft::Options {
            max_log_entries_per_append: often(&[1, 1, 2, 7, 100]) as usize,
            append_bytes_max: often(&[1, 64, 1 << 20]) as usize,
            window_appends_max: often(&[1, 2, 8, 64]) as usize,
            window_bytes_max: often(&[1, 256, 1 << 20]) as usize,
            cache_entries_max: often(&[0, 1, 8, 64]) as usize,
            cache_bytes_max: often(&[0, 128, 1 << 20]) as usize,
            unapplied_entries_max: often(&[0, 1, 8, 16 << 10]) as usize,
            unapplied_bytes_max: often(&[0, 128, 32 << 20]) as usize,
            catch_up_entries_max: often(&[1, 3, 1024]) as usize,
            catch_up_bytes_max: often(&[1, 64, 1 << 20]) as usize,
            trailing_entries: often(&[1, 3, 20, 1024]),
            chunk_bytes_max: often(&[8, 33, 4096]) as usize,
            chunk_window_bytes_max: often(&[1, 64, 1 << 20]),
            uncommitted_entries_max: often(&[1, 8, 200]),
            reads_max: often(&[1, 5, 100]) as usize,
            read_rounds_max: often(&[1, 2, 8]) as usize,
            pre_vote: often(&[0, 1, 1]) == 1,
            check_quorum: often(&[0, 1, 1]) == 1,
            ..raft::Options::default()
        };
        let route = route::Options {
            write_wait: Duration::from_millis(often(&[300, 1000])),
            answer_within: Duration::from_millis(often(&[500, 2000])),
            retry_after: Duration::from_millis(often(&[50, 300, 1000])),
            batches_max: often(&[1, 4, 32]) as usize,
            ..route::Options::default()
        };
        let reads = reads::Options { pending_max: often(&[1, 16]) as usize, ..reads::Options::default() };
        let unapplied_bytes_max = often(&[16, 100, 256 << 20]) as usize;
        let guards = group::Guards { unapplied_bytes_max, ..group::Guards::default() };
        let mut common = Common { raft, route, reads, guards, ..Common::new(nodes, options.protocol) };
        if options.protocol.capabilities().is_byzantine() {
            Swarm::of_pbft(&mut common, prng, options);
        }
        common
    }

    /// Draws PBFT's options.
    fn of_pbft(common: &mut Common, prng: &mut Prng, options: &Options) {
        let mut prng_copy = prng.clone();
        let mut often = |chances: &[u64]| often(prng, chances);
        let every = often(&[1, 2, 4, 16]);
        let request_timeout = Duration::from_millis(often(&[200, 400, 1000]));
        let faulty_max = (often(&[0, 0, 1]) == 1).then_some((common.nodes - 1) / 3);
        let window = every * often(&[2, 3, 8]);
        // Draw from a copy of the generator, so that the other draws of a seed stay the same.
        let open_bytes_max = self::often(&mut prng_copy, &[1, 200, 256 << 20, 256 << 20]) as usize;
        let sign_pause = Duration::from_micros(self::often(&mut prng_copy, &[0, 5_000, 5_000, 300_000]));
        // A group may be configured with a smaller f than its size allows, unless a test chooses the
        // Byzantine nodes. Use a freshly seeded generator, because `prng_copy` would repeat the draw that has
        // decided whether f is configured.
        let mut fresh_prng = Prng::from_seed(prng_copy.next_u64());
        let fewer = |most: usize| most.min(fresh_prng.below(most as u64 + 2) as usize);
        let faulty_max =
            if options.faults.has(Fault::Byzantine) { faulty_max.map(fewer) } else { faulty_max };
        // Avoid a size threshold so small that every checkpoint gets a snapshot. A replica outside the
        // current view could then follow only by state transfer, and its clients would get no replies.
        let snapshot_bytes = self::often(&mut fresh_prng, &[100, 300, 1_000, u64::MAX, u64::MAX, u64::MAX]);
        let early_pre_prepares = self::often(&mut fresh_prng, &[0, 1, 1]) == 1;
        let shared_body_bytes_min = self::often(&mut fresh_prng, &[1, u64::MAX]) as usize;
        common.pbft = pbft::Options {
            shared_body_bytes_min,
            early_pre_prepares,
            open_bytes_max,
            sign_pause,
            faulty_max,
            window,
            checkpoint_every: every,
            // As in a node: at most one snapshot is not stable yet.
            snapshot_every: 2 * window * often(&[1, 1, 2]),
            snapshot_bytes,
            request_timeout,
            // Disable the skew check, because simulated clocks drift, and jump by a minute or more. The code
            // that relies on clocks has its own tests.
            clock_skew_max_ms: 1 << 40,
            sign_pre_prepares: often(&[0, 1, 1]) == 1,
            proposals_max: often(&[1, 3, 64]) as usize,
            message_bytes_max: often(&[1, 100, 256 << 10]) as usize,
            origin_batches_max: often(&[2, 40, 512]) as usize,
            // A replica that is behind the second-newest snapshot gets a state transfer. Any other replica
            // gets the missing entries.
            cache_entries_max: 10 * window as usize,
            chunk_bytes_max: often(&[8, 33, 4096]) as usize,
            note_pause: Duration::from_micros(often(&[0, 5_000, 100_000])),
            cache_bytes_max: often(&[0, 100, 64 << 20]) as usize,
            collect_from: often(&[1, usize::MAX as u64]) as usize,
            fast_path: often(&[0, 1, 1]) == 1,
            ..pbft::Options::default()
        };
    }

    /// Disables the faults that the options do not allow. All values were drawn before, so the others stay as
    /// the seed has them.
    fn forbid(&mut self, options: &Options) {
        let zero = |fault, chance: &mut u64| {
            if !options.faults.has(fault) {
                *chance = 0;
            }
        };
        zero(Fault::Drop, &mut self.drop_per_mille);
        zero(Fault::Duplicate, &mut self.repeat_per_mille);
        zero(Fault::Delay, &mut self.late_per_mille);
        zero(Fault::Crash, &mut self.crash);
        zero(Fault::Storm, &mut self.storm_of_ten);
        zero(Fault::Blackout, &mut self.blackout);
        zero(Fault::Pause, &mut self.pause);
        zero(Fault::Split, &mut self.split);
        zero(Fault::Flap, &mut self.flap_of_ten);
        zero(Fault::Relink, &mut self.relink);
        zero(Fault::Drain, &mut self.drain);
        zero(Fault::Jump, &mut self.jump);
        zero(Fault::Drift, &mut self.drift_per_mille);
        zero(Fault::Reconfigure, &mut self.reconfigure);
        zero(Fault::BigMac, &mut self.big_mac);
        if options.groups && !self.changes_members {
            // The simulated operator that reconfigures PBFT supports only runs with one group.
            self.reconfigure = 0;
        }
        self.keeps_order |= !options.faults.has(Fault::Reorder);
        self.hunt &= options.faults.has(Fault::Hunt);
        if !options.faults.has(Fault::Queue) {
            self.queue_max = usize::MAX;
        }
    }

    /// Ends all faults and long delays. The limits stay as they are, however tiny.
    pub(crate) fn calm(&mut self) {
        (self.drop_per_mille, self.repeat_per_mille, self.late_per_mille) = (0, 0, 0);
        (self.crash, self.storm_of_ten, self.blackout, self.pause) = (0, 0, 0, 0);
        (self.split, self.flap_of_ten, self.relink, self.drain, self.jump) = (0, 0, 0, 0, 0);
        (self.reconfigure, self.big_mac) = (0, 0);
        (self.hunt, self.queue_max) = (false, usize::MAX);
        self.delay_us_max = self.delay_us_max.min(5_000);
        self.write_us_max = self.write_us_max.min(10_000);
        self.apply_us_max = self.apply_us_max.min(2_000);
    }
}

/// Draws one of `chances` uniformly. A value that is listed twice is twice as likely.
pub(crate) fn often(prng: &mut Prng, chances: &[u64]) -> u64 {
    chances[prng.below(chances.len() as u64) as usize]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Faults;

    #[test]
    fn forbidden_faults_are_off_and_the_other_draws_stay_the_same() {
        for seed in 0..50 {
            let draw = |faults| {
                let options = Options { faults, ..Options::of(1) };
                Swarm::draw(&mut Prng::from_seed(seed), &options)
            };
            let (all, some) = (draw(Faults::ALL), draw(Faults::ALL.without(Fault::Drop)));
            assert_eq!(some.drop_per_mille, 0);
            assert_eq!((all.crash, all.common.nodes, all.split), (some.crash, some.common.nodes, some.split));
            let none = draw(Faults::NONE);
            assert!(none.keeps_order && none.queue_max == usize::MAX && !none.hunt);
            assert_eq!(none.crash + none.pause + none.split + none.jump + none.drift_per_mille, 0);
            assert_eq!(none.common.raft, all.common.raft);
        }
    }
}
