//! Numerical computation for replicated models. It does no I/O, and equal inputs give equal bits on every processor.

pub mod adapt;
pub mod aggregate;
pub mod descent;
pub mod detect;
pub mod distance;
pub mod encoding;
pub mod nearest;

const _: () =
    assert!(cfg!(target_endian = "little"), "values in memory are read as their little-endian bytes");
