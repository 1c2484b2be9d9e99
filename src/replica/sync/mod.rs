//! Wake-ups between threads, and the runtime environment of control code. Neither is on the hot path.

pub mod bell;
pub mod env;
