//! The kernel interface: sockets, files, buffers, clocks, entropy and CPU cores. No other module makes such
//! system calls.
//!
//! The data plane does its I/O through [`Driver`], which the io_uring driver (`uring`) and the simulator
//! implement. This module knows nothing about frames, records or commands.

pub mod affinity;
pub mod agent;
mod aligned;
pub mod allocator;
pub mod backend;
pub mod bind_retry;
pub mod clock;
pub mod driver;
pub mod entropy;
pub mod fatal;
pub mod heap;
pub mod host;
pub mod huge_pages;
pub mod listener;
pub mod memory;
pub mod page_cache;
pub mod pipe;
pub mod pkcs11;
pub mod port;
pub mod process;
pub mod profile;
pub mod progress;
pub mod restart;
pub mod scratch;
pub mod unauthenticated;
pub(crate) mod uncached;
pub mod uring;
pub mod wait;

pub use agent::Agent;
pub use driver::{Buffer, BufferId, Completion, Driver, Fd, FileId, Op, Outcome, Token};
pub use entropy::{Entropy, SystemEntropy};
pub use uring::{DriverError, Uring, UringOptions};
