//! [`Stall`]: why a group's store is not applying its committed entries.

use quorate_core::base::{GroupId, SharedCounter};
use std::time::Duration;

/// A shorter wait is not reported.
pub(crate) const STALL_AFTER: Duration = Duration::from_secs(5);

/// What the store waits for. `describe` explains each cause.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stall {
    DamagedValue,
    Reads,
    Writes,
    Eviction,
    SavingSnapshot,
    MissingSnapshot,
}

impl Stall {
    const ALL: [Stall; 6] = {
        use Stall::*;
        [DamagedValue, Reads, Writes, Eviction, SavingSnapshot, MissingSnapshot]
    };

    pub fn describe(self, group: GroupId) -> String {
        let cause = match self {
            Stall::DamagedValue => {
                "a damaged value, which no peer has sent; start the members that are down, or let this node rejoin"
            }
            Stall::Reads => "the disk to read values; check the disk",
            Stall::Writes => "the disk to write values; check the disk and its free space",
            Stall::Eviction => "space in the cache; raise store.cache_bytes or store.ram_bytes",
            Stall::SavingSnapshot => "the disk to write a snapshot; check the disk and its free space",
            Stall::MissingSnapshot => "a snapshot to be loaded",
        };
        format!(
            "group {group} has applied no entry for over {} s, and waits for {cause}",
            STALL_AFTER.as_secs()
        )
    }
}

/// A stall that the store sets and the admin endpoint reads.
#[derive(Clone, Debug, Default)]
pub struct SharedStall(SharedCounter);

impl SharedStall {
    pub fn set(&self, stall: Option<Stall>) {
        self.0.set(stall.map_or(0, |stall| stall as u64 + 1));
    }
    pub fn get(&self) -> Option<Stall> {
        Stall::ALL.into_iter().find(|stall| *stall as u64 + 1 == self.0.get())
    }
}
