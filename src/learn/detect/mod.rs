//! Statistical fault detection.

mod report;

pub use report::*;
