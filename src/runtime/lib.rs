//! The services that a node needs from its host: configuration, io_uring, metrics, the write-ahead log and
//! authenticated peer connections.
//!
//! Nothing here knows a consensus protocol or a command. Records and frames are bytes with a group and a
//! kind.

pub mod auth;
pub mod config;
pub mod fs;
pub mod http;
pub mod io;
pub mod log;
pub mod meter;
pub mod net;
pub mod tls;
