//! What a replica reports for `INFO`.

use crate::database;

/// What is counted. Hits and misses are the keys of the reads that this replica has answered.
#[derive(Clone, Copy)]
pub enum Count {
    Hits,
    Misses,
    Expired,
    Evicted,
}

/// For each database but 0, its keys and how many of them expire.
pub type Sizes = [[u64; 2]; database::COUNT];

/// Receives the statistics of a replica.
pub trait Observer: Send + Sync {
    /// A script calls a command with these arguments.
    fn note_call(&self, _op: super::Op, _args: &[Vec<u8>]) {}
    /// What has happened since the last call, by [`Count`].
    fn add(&self, counts: [u64; 4]);
    /// Is called only if a database other than 0 is in use.
    fn set_sizes(&self, sizes: &Sizes);
}
