//! HoneyBadgerBFT against the asynchronous adversary: single epochs, simulated groups and real processes.

mod epochs;
mod groups;
#[cfg(feature = "byzantine")]
mod processes;

/// The gate passes another seed for each commit.
fn first_seed() -> u64 {
    std::env::var("QUORATE_SEED").map_or(1, |text| text.parse().expect("QUORATE_SEED must be a number"))
}
