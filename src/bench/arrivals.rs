//! [`Timetable`] says when each command of an open loop (a load at a fixed rate, whatever the replies) is
//! due. A command's time is a function of its number, so a backlog needs no queue.

use quorate_core::base::Prng;
use std::time::Duration;

const NANOS_PER_S: u64 = 1_000_000_000;
/// Poisson gaps repeat after this many commands.
const CYCLE: u64 = 1 << 18;
/// Each second begins with a burst of this length.
const BURST: Duration = Duration::from_millis(200);
/// The load during a burst and between bursts, as multiples of the mean: 0.2 * 3 + 0.8 / 2 = 1.
const BURST_FACTOR: u64 = 3;
const QUIET_DIVISOR: u64 = 2;

/// How commands are spread over time.
#[derive(
    Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum, serde::Serialize, serde::Deserialize,
)]
pub(super) enum Arrivals {
    /// At equal intervals
    #[default]
    Even,
    /// At exponentially distributed intervals, as from many independent users; needs --rate
    Poisson,
    /// Three times the mean load for 200 ms of each second, and half of it otherwise
    Bursty,
}

impl Arrivals {
    pub fn name(self) -> &'static str {
        match self {
            Arrivals::Even => "even",
            Arrivals::Poisson => "Poisson",
            Arrivals::Bursty => "bursty",
        }
    }

    /// Whether a burst is in progress at the time `elapsed` after the start of the load.
    pub fn is_burst(self, elapsed: Duration) -> bool {
        self == Arrivals::Bursty && elapsed.subsec_nanos() < BURST.subsec_nanos()
    }

    /// How many commands a connection of a closed loop keeps in flight. The mean over time and connections is `in_flight`.
    pub fn window(self, in_flight: usize, connection: usize, is_burst: bool) -> usize {
        let divisor = QUIET_DIVISOR as usize;
        match self {
            Arrivals::Bursty if is_burst => in_flight * BURST_FACTOR as usize,
            Arrivals::Bursty => (in_flight + divisor - 1 - connection % divisor) / divisor,
            Arrivals::Even | Arrivals::Poisson => in_flight,
        }
    }
}

/// The due times of one open loop, counted from its start.
pub(super) struct Timetable {
    rate: u64,
    is_bursty: bool,
    /// The nanoseconds from the start of a cycle to each of its commands; empty for even arrivals.
    offsets: Vec<u64>,
}

impl Timetable {
    pub fn new(arrivals: Arrivals, rate: u64, seed: u64) -> Timetable {
        let mut timetable = Timetable { rate, is_bursty: arrivals == Arrivals::Bursty, offsets: Vec::new() };
        if arrivals != Arrivals::Even {
            // A stream of its own, so that the gaps do not correlate with the keys.
            let (mut random, mut sum) = (Prng::from_seed(!seed), 0.0);
            let mut times = Vec::with_capacity(CYCLE as usize);
            for _ in 0..CYCLE {
                times.push(sum);
                sum -= (1.0 - fraction(&mut random)).ln();
            }
            // Scaled so that the mean rate over a cycle is exact.
            let scale = timetable.even(CYCLE) as f64 / sum;
            timetable.offsets = times.into_iter().map(|time| (time * scale) as u64).collect();
        }
        timetable
    }

    /// When the command with this number is due. It never falls as the number rises.
    pub fn due_at(&self, number: u64) -> Duration {
        if self.offsets.is_empty() {
            return Duration::from_nanos(self.even(number));
        }
        let place = number % CYCLE;
        let nanos = self.even(number - place) + self.offsets[place as usize];
        Duration::from_nanos(if self.is_bursty { in_bursts(nanos) } else { nanos })
    }

    /// How many commands are due before `elapsed`, given that at least `known` are.
    pub fn due_before(&self, elapsed: Duration, known: u64) -> u64 {
        let (mut low, mut high, mut step) = (known, known, 1);
        while self.due_at(high) < elapsed {
            (low, high, step) = (high + 1, high + step, 2 * step);
        }
        while low < high {
            let middle = low + (high - low) / 2;
            (low, high) = if self.due_at(middle) < elapsed { (middle + 1, high) } else { (low, middle) };
        }
        low
    }

    /// The nanoseconds after which this command is due at an even rate.
    fn even(&self, number: u64) -> u64 {
        (u128::from(number) * u128::from(NANOS_PER_S) / u128::from(self.rate)) as u64
    }
}

/// Compresses the first part of each second into the burst, and stretches the rest.
fn in_bursts(nanos: u64) -> u64 {
    let (within, burst) = (nanos % NANOS_PER_S, u64::from(BURST.subsec_nanos()));
    let moved = match within.checked_sub(burst * BURST_FACTOR) {
        None => within / BURST_FACTOR,
        Some(rest) => burst + rest * QUIET_DIVISOR,
    };
    nanos - within + moved
}

/// A uniform number from 0 to below 1.
pub(super) fn fraction(random: &mut Prng) -> f64 {
    (random.next_u64() >> 11) as f64 / (1u64 << 53) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(arrivals: Arrivals, step_ms: u64, steps: u64) -> Vec<f64> {
        let timetable = Timetable::new(arrivals, 10_000, 1);
        let before = |step: u64| timetable.due_before(Duration::from_millis(step * step_ms), 0);
        (0..steps).map(|step| (before(step + 1) - before(step)) as f64).collect()
    }

    #[test]
    fn counts_and_times_agree_across_cycles() {
        for arrivals in [Arrivals::Even, Arrivals::Poisson, Arrivals::Bursty] {
            let timetable = Timetable::new(arrivals, 70_001, 3);
            for number in (0..3 * CYCLE).step_by(997).chain([CYCLE - 1, CYCLE]) {
                let at = timetable.due_at(number);
                assert!(at <= timetable.due_at(number + 1));
                assert!(timetable.due_before(at, 0) <= number);
                assert!(number < timetable.due_before(at + Duration::from_nanos(1), number / 2));
            }
        }
    }

    #[test]
    fn poisson_counts_have_a_variance_equal_to_their_mean_and_even_ones_have_none() {
        assert!(counts(Arrivals::Even, 10, 100).iter().all(|count| *count == 100.0));
        let counts = counts(Arrivals::Poisson, 10, 2000);
        let mean = counts.iter().sum::<f64>() / 2000.0;
        let variance = counts.iter().map(|count| (count - mean).powi(2)).sum::<f64>() / 1999.0;
        assert!((99.0..101.0).contains(&mean) && (85.0..115.0).contains(&variance), "{mean} {variance}");
    }

    #[test]
    fn bursts_keep_the_mean_load() {
        for (step, count) in counts(Arrivals::Bursty, 200, 20).into_iter().enumerate() {
            let expected = if step.is_multiple_of(5) { 6000.0 } else { 1000.0 };
            assert!((count / expected - 1.0).abs() < 0.12, "{step}: {count}");
        }
        for in_flight in [1, 5, 16] {
            let window = |ms, connection| {
                let is_burst = Arrivals::Bursty.is_burst(Duration::from_millis(ms));
                Arrivals::Bursty.window(in_flight, connection, is_burst)
            };
            let sum: usize = (1000..2000).map(|ms| window(ms, 0) + window(ms, 1)).sum();
            assert_eq!(sum, 2000 * in_flight);
            assert!(0 < window(500, 0), "a single connection never idles");
        }
    }
}
