//! [`Calibration`]: the cost model of one kind of host.

use quorate_core::base::Prng;
use serde::{Deserialize, Serialize};

/// The built-in calibration, which `plan calibrate` has fitted on the 2-core host of `docs/reference/performance.md`.
pub(super) const DEFAULT: &str = include_str!("default.json");
/// The quantiles that `Calibration::sync_us` holds, in thousandths.
const RANKS: [u64; 5] = [0, 500, 900, 990, 999];

/// An amount for each kind of work: either counts, or the microseconds that one unit takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Work {
    /// One pass of a thread's event loop, with its wake-up.
    pub turn: f64,
    /// One send or receive on a socket.
    pub frame: f64,
    /// One protocol message, sent or received.
    pub message: f64,
    /// One synced write of the log.
    pub sync: f64,
    /// Parsing a client's command, and writing its reply.
    pub request: f64,
    /// Executing a command on one replica.
    pub execution: f64,
    /// 1,000 bytes sent, received or logged.
    pub kilobyte: f64,
    /// Checking the signature of a batch on one replica.
    pub signature: f64,
    /// The threshold cryptography for one proposal on one replica.
    pub decryption: f64,
    /// Encrypting and erasure-coding on one replica, per 1,000 bytes of the coded batch.
    pub coded_kilobyte: f64,
}

/// The costs of one kind of host. Its file also holds the factors of the roles, which are read separately.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Calibration {
    /// The host's cores.
    pub cores: usize,
    /// The CPU time of each kind of work.
    pub cpu_us: Work,
    /// The elapsed time of a turn divided by its CPU time. Interrupts and the kernel's own threads make up the difference.
    pub slowdown: f64,
    /// The load generator's CPU time per command and per pipeline.
    pub generator_us: [f64; 2],
    /// The delay of a message over loopback, until its receiver runs.
    pub loopback_us: f64,
    /// The minimum and the 50th, 90th, 99th and 99.9th percentile of a small synced write.
    pub sync_us: [f64; 5],
    /// The disk's bandwidth for synced writes.
    pub disk_bytes_per_s: f64,
    /// The memory of a loaded node without data.
    pub process_bytes: u64,
    /// The memory of a key besides its value.
    pub key_bytes: u64,
}

impl Work {
    pub(super) fn to_array(self) -> [f64; 10] {
        let Work {
            turn,
            frame,
            message,
            sync,
            request,
            execution,
            kilobyte,
            signature,
            decryption,
            coded_kilobyte,
        } = self;
        [turn, frame, message, sync, request, execution, kilobyte, signature, decryption, coded_kilobyte]
    }
    pub(super) fn from_array(amounts: [f64; 10]) -> Work {
        let [turn, frame, message, sync, request, execution, kilobyte, signature, decryption, coded_kilobyte] =
            amounts;
        Work {
            turn,
            frame,
            message,
            sync,
            request,
            execution,
            kilobyte,
            signature,
            decryption,
            coded_kilobyte,
        }
    }
    pub(super) fn plus(self, more: Work) -> Work {
        let (own, more) = (self.to_array(), more.to_array());
        Work::from_array(std::array::from_fn(|kind| own[kind] + more[kind]))
    }
    pub(super) fn times(self, factor: f64) -> Work {
        Work::from_array(self.to_array().map(|count| count * factor))
    }
    /// The microseconds that these counts take at these costs.
    pub(super) fn at(self, costs: Work) -> f64 {
        self.to_array().iter().zip(costs.to_array()).map(|(count, cost)| count * cost).sum()
    }
}

impl Default for Calibration {
    fn default() -> Calibration {
        Calibration::parse(DEFAULT).expect("a test reads it")
    }
}

impl Calibration {
    /// Reads the JSON that `plan calibrate` writes.
    pub fn parse(text: &str) -> Result<Calibration, String> {
        let read: Calibration = serde_json::from_str(text).map_err(|why| why.to_string())?;
        let times =
            [&read.cpu_us.to_array()[..], &read.generator_us, &read.sync_us, &[read.loopback_us]].concat();
        // With a time of zero, the simulated clock could stand still.
        if let Some(time) = times.into_iter().find(|us| !(0.001..=1e7).contains(us)) {
            Err(format!("it has a time of {time} us, outside 0.001 to 10000000"))
        } else if !read.sync_us.is_sorted() {
            Err("`sync_us` does not rise".into())
        } else if !(1..=4096).contains(&read.cores)
            || !(0.1..=10.0).contains(&read.slowdown)
            || read.disk_bytes_per_s < 1e5
        {
            Err("it needs 1 to 4096 `cores`, a `slowdown` from 0.1 to 10, and at least 100000 `disk_bytes_per_s`".into())
        } else {
            Ok(read)
        }
    }

    /// Picks the values of `sync_us` from a sorted sample.
    pub fn percentiles(sorted_us: &[f64]) -> [f64; 5] {
        RANKS.map(|rank| sorted_us[sorted_us.len() * rank as usize / 1000])
    }

    /// Draws the time of a sync, interpolating between the percentiles.
    pub(super) fn draw_sync_us(&self, prng: &mut Prng) -> f64 {
        let rank = prng.below(1000);
        let Some(above) = RANKS.iter().position(|known| rank < *known) else { return self.sync_us[4] };
        let share = (rank - RANKS[above - 1]) as f64 / (RANKS[above] - RANKS[above - 1]) as f64;
        self.sync_us[above - 1] * (self.sync_us[above] / self.sync_us[above - 1]).powf(share)
    }
}
