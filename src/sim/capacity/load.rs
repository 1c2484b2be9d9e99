//! [`Generator`] models the clients. It sends pipelines of commands, as `bench` does, and records their
//! latencies. In an *open loop* it sends at a fixed rate, and in a closed loop as soon as replies arrive.

use super::Setup;
use hdrhistogram::Histogram;
use quorate_core::base::{Instant, Prng};
use std::time::Duration;

/// The shortest interval between the sends of an open loop.
pub(super) const TICK: Duration = Duration::from_micros(50);

/// Commands that one connection sends together.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pipeline {
    pub connection: usize,
    pub commands: u64,
    /// It holds no write, so it bypasses the log.
    pub is_read_only: bool,
    pub has_failed: bool,
    /// The time from which the latency counts.
    pub due: Instant,
}

pub(super) struct Generator<'a> {
    setup: &'a Setup,
    begins: Instant,
    prng: Prng,
    /// The number of commands sent since the load began. `pipelines` counts their pipelines.
    sent: u64,
    pipelines: usize,
    in_flight: u64,
    /// The latencies since the last `reset`, in nanoseconds.
    pub latencies: Histogram<u64>,
    pub failed: u64,
    pub answered_pipelines: u64,
}

impl Pipeline {
    pub fn failed(self) -> Pipeline {
        Pipeline { has_failed: true, ..self }
    }
}

impl<'a> Generator<'a> {
    pub fn new(setup: &'a Setup, begins: Instant) -> Generator<'a> {
        let (prng, latencies) = (Prng::from_seed(1), Histogram::new(3).expect("a valid precision"));
        Generator {
            setup,
            begins,
            prng,
            sent: 0,
            pipelines: 0,
            in_flight: 0,
            latencies,
            failed: 0,
            answered_pipelines: 0,
        }
    }

    pub fn reset(&mut self) {
        self.latencies.reset();
        (self.failed, self.answered_pipelines) = (0, 0);
    }

    /// Records the replies, and returns the pipelines to send next.
    pub fn turn(&mut self, now: Instant, replies: impl Iterator<Item = Pipeline>) -> Vec<Pipeline> {
        let mut free = Vec::new();
        for reply in replies {
            self.in_flight -= reply.commands;
            self.answered_pipelines += 1;
            free.push(reply.connection);
            match reply.has_failed {
                true => self.failed += reply.commands,
                false => self.latencies.record_n(now.0 - reply.due.0, reply.commands).expect("it grows"),
            }
        }
        let (mut sends, depth) = (Vec::new(), self.setup.in_flight as u64);
        loop {
            let commands = self
                .due_by(now)
                .saturating_sub(self.sent)
                .min(depth)
                .min(self.setup.window() - self.in_flight);
            if commands == 0 {
                return sends;
            }
            let returned = free.pop().filter(|_| self.setup.rate.is_none());
            let connection = returned.unwrap_or(self.pipelines % self.setup.connections);
            let due = self.due_at(self.sent + (commands - 1) / 2).unwrap_or(now).min(now);
            let is_read_only =
                (self.prng.below(1 << 32) as f64) < self.setup.read_only_share() * (1u64 << 32) as f64;
            sends.push(Pipeline { connection, commands, is_read_only, has_failed: false, due });
            (self.sent, self.in_flight, self.pipelines) =
                (self.sent + commands, self.in_flight + commands, self.pipelines + 1);
        }
    }

    /// The time of the next send, if no reply arrives before.
    pub fn deadline(&self, now: Instant) -> Option<Instant> {
        let has_space = self.in_flight < self.setup.window();
        self.due_at(self.sent).filter(|_| has_space).map(|due| due.max(now.after(TICK)))
    }

    /// The number of commands that are due by `now`. Unlimited in a closed loop.
    fn due_by(&self, now: Instant) -> u64 {
        let elapsed = u128::from(now.0 - self.begins.0);
        self.setup.rate.map_or(u64::MAX, |rate| (elapsed * u128::from(rate) / 1_000_000_000) as u64 + 1)
    }
    /// When the command with this number is due. `None` in a closed loop.
    fn due_at(&self, command: u64) -> Option<Instant> {
        let after = (u128::from(command) * 1_000_000_000).div_ceil(self.setup.rate?.into());
        Some(Instant(self.begins.0 + after as u64))
    }
}
