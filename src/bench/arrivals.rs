//! [`Timetable`] says when each command of an open loop (a load at a fixed rate, whatever the replies) is
//! due. A command's time is a function of its number, so a backlog needs no queue.

use quorate_core::base::Prng;
use quorate_runtime::config::units::show_duration;
use std::fmt;
use std::time::Duration;

const NANOS_PER_S: u64 = 1_000_000_000;
/// Poisson gaps repeat after this many commands.
const CYCLE: u64 = 1 << 18;
const BURST_FACTOR_MAX: f64 = 1000.0;
const BURST_PERIOD_MAX: Duration = Duration::from_secs(3600);

/// A higher load at the start of each period. The load between bursts is so low that the mean is kept.
#[derive(Clone, Copy, PartialEq, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct Bursts {
    /// The load during a burst, as a multiple of the mean.
    pub factor: f64,
    pub length: Duration,
    pub every: Duration,
}

/// How commands are spread over time.
#[derive(Clone, Copy, PartialEq, Debug, Default, clap::ValueEnum, serde::Serialize, serde::Deserialize)]
pub(super) enum Arrivals {
    /// At equal intervals
    #[default]
    Even,
    /// At exponentially distributed intervals, as from many independent users; needs --rate
    Poisson,
    /// Three times the mean load for 200 ms of each second, and half of it otherwise
    Bursty,
    /// The bursts of a workload file.
    #[value(skip)]
    InBursts(Bursts),
}

impl Bursts {
    const USUAL: Bursts =
        Bursts { factor: 3.0, length: Duration::from_millis(200), every: Duration::from_secs(1) };

    pub fn check(self) -> Result<(), String> {
        let Bursts { factor, length, every } = self;
        if !(1.0 < factor && factor <= BURST_FACTOR_MAX) {
            Err(format!(
                "the factor of the bursts is {factor}; write a number above 1, up to {BURST_FACTOR_MAX}"
            ))
        } else if length < Duration::from_millis(1) || BURST_PERIOD_MAX < every.max(length) {
            Err(format!("the times of the bursts must be from 1ms to {}", show_duration(BURST_PERIOD_MAX)))
        } else if every < length.mul_f64(factor) {
            let least = show_duration(length.mul_f64(factor));
            Err(format!("the bursts alone would exceed the mean load; make `every` at least {least}"))
        } else {
            Ok(())
        }
    }

    /// The load between bursts, as a multiple of the mean.
    fn quiet_factor(self) -> f64 {
        let quiet = self.every.saturating_sub(self.length);
        self.every.saturating_sub(self.length.mul_f64(self.factor)).div_duration_f64(quiet)
    }

    /// Compresses the first part of each period into the burst, and stretches the rest.
    fn warp(self, nanos: u64) -> u64 {
        let [length, every] = [self.length, self.every].map(|time| time.as_nanos() as u64);
        let (within, compressed) = (nanos % every, self.length.mul_f64(self.factor).as_nanos() as u64);
        let moved = match within.checked_sub(compressed) {
            None => length.min((within as f64 / self.factor) as u64),
            Some(rest) => length + (rest as f64 / self.quiet_factor()) as u64,
        };
        nanos - within + moved.min(every)
    }
}

impl Arrivals {
    pub fn bursts(self) -> Option<Bursts> {
        match self {
            Arrivals::Even | Arrivals::Poisson => None,
            Arrivals::Bursty => Some(Bursts::USUAL),
            Arrivals::InBursts(bursts) => Some(bursts),
        }
    }

    /// Whether a burst is in progress at the time `elapsed` after the start of the load.
    pub fn is_burst(self, elapsed: Duration) -> bool {
        self.bursts().is_some_and(|it| elapsed.as_nanos() % it.every.as_nanos() < it.length.as_nanos())
    }

    /// How many commands a connection of a closed loop keeps in flight. The mean over time and connections is `in_flight`.
    pub fn window(self, in_flight: usize, connection: usize, is_burst: bool) -> usize {
        let Some(bursts) = self.bursts() else { return in_flight };
        let mean = in_flight as f64 * if is_burst { bursts.factor } else { bursts.quiet_factor() };
        let of_first = |connections: usize| (mean * connections as f64).ceil() as usize;
        of_first(connection + 1) - of_first(connection)
    }
}

impl fmt::Display for Arrivals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Arrivals::Even => f.write_str("even arrivals"),
            Arrivals::Poisson => f.write_str("Poisson arrivals"),
            Arrivals::Bursty => f.write_str("bursty arrivals"),
            Arrivals::InBursts(Bursts { factor, length, every }) => {
                write!(
                    f,
                    "{factor} times the load for {} of every {}",
                    show_duration(length),
                    show_duration(every)
                )
            }
        }
    }
}

/// The due times of one open loop, counted from its start.
pub(super) struct Timetable {
    rate: u64,
    bursts: Option<Bursts>,
    /// The nanoseconds from the start of a cycle to each of its commands; empty for even arrivals.
    offsets: Vec<u64>,
}

impl Timetable {
    pub fn new(arrivals: Arrivals, rate: u64, seed: u64) -> Timetable {
        let mut timetable = Timetable { rate, bursts: arrivals.bursts(), offsets: Vec::new() };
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
        Duration::from_nanos(self.bursts.map_or(nanos, |bursts| bursts.warp(nanos)))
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
        let rare = Bursts { factor: 4.0, length: Duration::from_millis(500), every: Duration::from_secs(2) };
        let thousands =
            counts(Arrivals::InBursts(rare), 500, 8).into_iter().map(|count| (count / 1e3).round());
        assert_eq!(Vec::from_iter(thousands), [20.0, 0.0, 0.0, 0.0, 20.0, 0.0, 0.0, 0.0]);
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
