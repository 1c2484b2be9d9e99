//! Numerical computation for replicated models. It does no I/O, and equal inputs give equal bits on every processor.

pub mod aggregate;
