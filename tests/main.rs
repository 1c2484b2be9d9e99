//! The single integration test binary: whole clusters, scenarios from papers, and repository conventions.
//! Unit tests live with their modules.

#[cfg(feature = "canaries")]
mod canaries;
mod cluster;
mod full;
mod fuzz;
mod histories;
mod honeybadger;
#[cfg(feature = "canaries")]
mod model;
mod paper;
mod pbft;
mod peers;
mod regions;
mod scenario;
mod store;
mod sweep;
mod switching;
mod tidy;
mod tune;

/// A number from the environment.
fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name)
        .map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// Returns the first seed of randomised tests. CI passes a different one for each commit.
fn first_seed() -> u64 {
    setting("QUORATE_SEED", 1)
}

/// Says that this test leaves out some or all of its checks. `scripts/check` then counts it as skipped.
fn skip(reason: &str) {
    println!("skipped: {reason}");
}

#[global_allocator]
static ALLOCATOR: quorate_runtime::io::allocator::Allocator = quorate_runtime::io::allocator::Allocator;
