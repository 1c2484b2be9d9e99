//! Wake-ups between threads, and the environment of control code. Neither is on the hot path.

pub mod bell;
pub mod env;
