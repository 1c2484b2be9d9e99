//! Statistical fault detection. Nothing here does I/O or reads a clock, so the simulator drives the code that
//! nodes run.
//!
//! ```text
//! data plane:    Sensor -> Window
//! admin thread:  Window -> features -> Detector -> opinions -> matrix (with the peers' opinions) -> Report
//! ```
//!
//! An opinion is the anomaly score that one node (the observer) gives to one peer.
//!
//! - [`Sensor`] probes the peers and counts their messages.
//! - [`Analyst`] owns everything else. `features` compares each measurement with its history and with the
//!   other peers.
//! - `Detector` is the trait that `cusum`, `forest` and `autoencoder` implement. `federation` aggregates the
//!   autoencoder's updates.
//! - `matrix` combines the observers' opinions, and distinguishes a faulty node from a faulty link.
//! - `workers` and `clients` score gradient workers and client connections, which needs no other observer.

mod activity;
mod analyst;
mod autoencoder;
mod baseline;
mod clients;
mod cusum;
mod detector;
mod explain;
mod features;
mod federation;
mod forest;
mod matrix;
mod message;
mod random;
mod report;
mod sensor;
#[cfg(test)]
mod tests;
mod workers;

pub use activity::{Activity, ClientSample, Queue, Round, WorkerSample};
pub use analyst::{Analyst, Subject};
pub use detector::DetectorKind;
pub use matrix::Members;
pub use random::Random;
pub use report::{
    Cause, Opinion, Report, Row, Suspect, SuspectClient, SuspectLink, SuspectWorker, Suspicion, THRESHOLD,
};
pub use sensor::{Now, PERIOD_US, Sample, Sensor, Window};

/// A node's position (its number in ports, status and metrics) is below this, so a set of nodes fits a `u64`
/// bit mask.
const POSITIONS: usize = 64;

/// The nodes of a set, in rising order.
fn nodes_of(mut set: u64) -> impl Iterator<Item = u8> {
    std::iter::from_fn(move || {
        let node = (set != 0).then(|| set.trailing_zeros() as u8);
        set &= set.wrapping_sub(1);
        node
    })
}

/// Whether the bit mask `set` has the node at this position.
fn contains(set: u64, node: u8) -> bool {
    set.checked_shr(node.into()).is_some_and(|rest| rest & 1 == 1)
}
