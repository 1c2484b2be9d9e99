//! Describes a load: open or closed loop, connections and commands.

use std::time::Duration;

/// The distribution from which keys are drawn.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Distribution {
    /// Every key is equally likely
    Uniform,
    /// A few keys are hot (exponent 0.99, as in YCSB)
    Zipf,
}

/// Whether every key is written once before the run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(super) enum Preload {
    /// For runs with reads, up to 1 GiB of data; not with --verify on --endpoints
    Auto,
    /// For every run
    Always,
    /// Never
    Never,
}

/// The parameters of a load.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct Plan {
    /// Connections, spread over the endpoints in turn.
    pub connections: usize,
    /// Commands that a connection sends before it waits for replies.
    pub in_flight: usize,
    /// The size of a value in bytes.
    pub value_bytes: usize,
    /// Number of different keys.
    pub keys: u64,
    /// The prefix of every key. The rest is the key's number.
    pub key_prefix: String,
    /// The exponent of the keys' Zipf distribution; 0 for uniform keys.
    pub skew: f64,
    /// The percentage of `GET`s. The other commands are `SET`s.
    pub read_percent: u8,
    /// Commands per second in an open loop, where latency counts from each command's due time. `None` means a
    /// closed loop.
    pub rate: Option<u64>,
    /// In an open loop, the number of consecutive commands that go to one connection.
    pub pipeline: usize,
    /// The duration of the unmeasured load at the start.
    pub warm_up: Duration,
    /// The duration of the measured load.
    pub duration: Duration,
    /// The same seed draws the same commands.
    pub seed: u64,
    /// Sent in an `AUTH` first.
    pub password: Option<String>,
    /// Whether the servers are etcd, in which case every command is a `Put`.
    pub etcd: bool,
}

/// The maximum number of connections. Values beyond these limits are mistakes, or would measure the
/// generator.
pub const CONNECTIONS_MAX: usize = 65_536;
/// The maximum number of commands in flight per connection.
pub const IN_FLIGHT_MAX: usize = 65_536;
/// The skew that YCSB uses.
pub const YCSB_SKEW: f64 = 0.99;
/// With this skew, one key already gets 99.9 % of the commands.
pub const SKEW_MAX: f64 = 10.0;
/// The longest measured time.
pub const DURATION_MAX: Duration = Duration::from_hours(24);
/// The maximum size of a value in bytes.
pub const VALUE_BYTES_MAX: usize = 64 << 20;

impl Plan {
    /// Checks that all values are within their limits.
    pub fn check(&self) -> Result<(), String> {
        let limits = [
            ("connections", self.connections as u64, 1, CONNECTIONS_MAX as u64),
            ("in-flight", self.in_flight as u64, 1, IN_FLIGHT_MAX as u64),
            ("pipeline", self.pipeline as u64, 1, IN_FLIGHT_MAX as u64),
            ("value-bytes", self.value_bytes as u64, 0, VALUE_BYTES_MAX as u64),
            ("keys", self.keys, 1, 1_000_000_000_000),
            ("reads", u64::from(self.read_percent), 0, 100),
            ("rate", self.rate.unwrap_or(1), 1, 1_000_000_000),
            ("duration in ms", self.duration.as_millis() as u64, 1, DURATION_MAX.as_millis() as u64),
        ];
        for (name, value, least, most) in limits {
            if !(least..=most).contains(&value) {
                return Err(format!("{name} is {value}; it must be between {least} and {most}"));
            }
        }
        match (0.0..=SKEW_MAX).contains(&self.skew) {
            true => Ok(()),
            false => Err(format!("skew is {}; it must be between 0 and {SKEW_MAX}", self.skew)),
        }
    }

    /// Returns a short description of the workload, for reports.
    pub fn workload(&self) -> String {
        let mix = match self.read_percent {
            0 => "write".to_string(),
            100 => "read".to_string(),
            reads => format!("{reads}% read"),
        };
        format!("{mix}, {} {} keys, {}", self.keys, self.distribution(), self.pace())
    }

    pub(super) fn distribution(&self) -> String {
        match self.skew {
            0.0 => "uniform".into(),
            YCSB_SKEW => "zipf".into(),
            skew => format!("zipf({skew})"),
        }
    }

    pub(super) fn pace(&self) -> String {
        match self.rate {
            Some(_) => format!("open loop in pipelines of {}", self.pipeline),
            None => "closed loop".to_string(),
        }
    }
}
