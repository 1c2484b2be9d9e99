//! HoneyBadgerBFT against the asynchronous adversary: single epochs, simulated groups and real processes.

mod epochs;
mod groups;
#[cfg(feature = "byzantine")]
mod processes;

use crate::first_seed;
