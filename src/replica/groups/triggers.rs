//! When a group takes a snapshot.

use std::time::Duration;

/// When snapshots are taken, and how fast they are written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Triggers {
    /// A snapshot is due after this many entries. `u64::MAX` means that the protocol requests all snapshots.
    pub entries: u64,
    /// A snapshot is also due after this many bytes of log.
    pub bytes: u64,
    /// How much earlier the first snapshot is due, in thousandths of both limits. It differs between nodes, which would otherwise all
    /// write their snapshots at once and leave no majority free of that work.
    pub ahead: u64,
    /// The most bytes applied during a snapshot. Further entries wait, which bounds the log.
    pub beside: u64,
    /// The number of entries between two snapshots, whether the agent or the protocol requests them. Each is
    /// paced to finish long before the next.
    pub every: u64,
    /// The longest time over which a snapshot is spread. It differs between nodes too.
    pub within: Duration,
}

impl Triggers {
    /// The initial offset for a threshold of `whole`; see `ahead`.
    pub(crate) fn head_start(&self, whole: u64) -> u64 {
        (u128::from(whole) * u128::from(self.ahead.min(1000)) / 1000) as u64
    }
    /// The thousandths of a snapshot that should be written after this many entries and bytes were applied during it.
    /// `log_bytes` is the growth of the log that made it due, which exceeds `bytes` for a large state.
    pub(crate) fn target(&self, entries: u64, bytes: u64, log_bytes: u64) -> u64 {
        let of =
            |done: u64, whole: u64| (u128::from(done) * 1000 / u128::from(whole.max(1))).min(1000) as u64;
        of(entries, self.every / 4).max(of(bytes, (self.bytes / 8).max(log_bytes / 4).min(self.beside / 8)))
    }
}
