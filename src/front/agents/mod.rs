//! The two agents of the client port: `take` reads commands, and `reply` sends their results.

pub(crate) mod activity;
pub(crate) mod connection;
pub(crate) mod reply;
pub(crate) mod take;
#[cfg(test)]
mod tests;
