//! The statistics that a replica reports for `INFO`.

use crate::database;

/// The counters. Hits and misses count the keys of the reads that this replica has answered.
#[derive(Clone, Copy)]
pub enum Count {
    Hits,
    Misses,
    Expired,
    Evicted,
}

/// For each database except 0, the number of keys and the number of those with an expiry time.
pub type Sizes = [[u64; 2]; database::COUNT];

/// Receives the statistics of a replica.
pub trait Observer: Send + Sync {
    /// Called when a script calls a command with these arguments.
    fn note_call(&self, _op: super::Op, _args: &[Vec<u8>]) {}
    /// Adds the counts since the last call, indexed by [`Count`].
    fn add(&self, counts: [u64; 4]);
    /// Reports the sizes of the databases. Called only if a database other than 0 is in use.
    fn set_sizes(&self, sizes: &Sizes);
}
