//! [`Disk`]: keeps a reserve on the data directory's file system, so that a full node can still delete data and take a snapshot.
//!
//! A disk is *short* while less than the reserve is free. Each log then creates at most one more file, and
//! batches that add data are refused. The *ballast* is a file that protects part of the reserve from other
//! programs, and is deleted when they have used up the rest.
//!
//! Values that exist only in the log are a *debt*: the next snapshot must write them again, and only then can
//! their log space be reused for the entries that delete data. So the disk is also short when further writes
//! would leave too little space for that snapshot.

use quorate_core::base::SharedCounter;
use quorate_core::limits::{BATCH_BYTES_MAX, MIB};
use quorate_resp::batch::Frames;
use quorate_resp::coordination::{Message, Part, Verb};
use quorate_runtime::io::host;
use quorate_runtime::log::SyncDelay;
use std::io;
use std::path::Path;

const BALLAST: &str = "ballast";
/// The reserve is the file system's size divided by this, up to `SHARE_BYTES_MAX`.
const SHARE: u64 = 50;
const SHARE_BYTES_MAX: u64 = 1 << 30;
/// Fast writes can use this much space between two regular disk checks.
const NEAR_BYTES_MIN: u64 = 256 << 20;
/// The free space that the logs report on a short disk. It is too little for batches that add data.
pub(crate) const SHORT_DISK_LOG_SPACE: u64 = (BATCH_BYTES_MAX + MIB) as u64;

/// Whether a batch adds data. `growth` is the front end's estimate. A transaction across partitions counts
/// only in its first step, so that one that has begun can finish. A resize counts only while it copies.
#[cold]
pub(crate) fn adds_data(growth: u64, body: &[u8]) -> bool {
    let may_grow =
        |commands: &[u8]| Frames::new(commands).filter_map(|it| it.command()).any(|it| 0 < it.growth());
    let begins_to_add = |message: Message<'_>| {
        matches!(message.verb, Verb::Prepare | Verb::Enqueue)
            && Part::decode(message.body)
                .is_some_and(|part| may_grow(part.commands) || may_grow(part.program))
    };
    0 < growth
        || quorate_store::is_import(body)
        || Frames::new(body).filter_map(|frame| Message::decode(&frame)).any(begins_to_add)
}

pub struct Disk {
    /// The most free space that the logs may report.
    pub log_space_max: SharedCounter,
    /// 1 while the logs may create further files although the disk is short.
    pub log_may_grow: SharedCounter,
    /// Increases when a group learns that the set of members with a short disk has changed.
    pub news: SharedCounter,
    /// What the node's other use of the disk does to its logs.
    pub sync_delay: SyncDelay,
    free_bytes: SharedCounter,
    reserve_bytes: SharedCounter,
    debt_bytes: SharedCounter,
}

/// What to do with the ballast.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ballast {
    Keep,
    Create,
    Delete,
}

/// The free and total bytes of the file system. Some user-space file systems report no size.
fn space(data: &Path) -> Option<[u64; 2]> {
    host::space(data).filter(|[_, size]| 0 < *size)
}

impl Default for Disk {
    fn default() -> Disk {
        let [log_space_max, free_bytes] = [(); 2].map(|()| SharedCounter::new(u64::MAX));
        let (log_may_grow, news, sync_delay, reserve_bytes, debt_bytes) = Default::default();
        Disk { log_space_max, log_may_grow, news, sync_delay, free_bytes, reserve_bytes, debt_bytes }
    }
}

impl Disk {
    pub fn is_short(&self) -> bool {
        self.log_space_max.get() != u64::MAX
    }

    /// The free bytes beyond the reserve and the debt, or `None` if the file system does not report them.
    /// Blocks.
    pub fn available_bytes(&self, data: &Path) -> Option<u64> {
        if self.is_short() {
            return Some(0);
        }
        let [free, _] = space(data).filter(|_| self.free_bytes.get() != u64::MAX)?;
        Some(free.saturating_sub(self.needed_bytes()))
    }

    pub fn reserve_bytes(&self) -> u64 {
        self.reserve_bytes.get()
    }

    fn needed_bytes(&self) -> u64 {
        self.reserve_bytes.get() + self.debt_bytes.get()
    }

    /// Whether writes could soon make the disk short.
    pub fn is_nearly_short(&self) -> bool {
        !self.is_short() && self.free_bytes.get() / 8 < self.needed_bytes().max(NEAR_BYTES_MIN / 8)
    }

    /// Whether to take snapshots now. On a short disk they free the log and deleted data. Before that, they
    /// keep the log from using the space that the values need.
    pub fn wants_snapshot(&self) -> bool {
        let (free, debt) = (self.free_bytes.get(), self.debt_bytes.get());
        match self.is_short() {
            true => debt < free,
            false => {
                self.reserve_bytes.get() / 4 <= debt
                    && (self.needed_bytes()..2 * self.needed_bytes()).contains(&free)
            }
        }
    }

    /// Whether a snapshot does not fit until keys are deleted, but another log file does. A quorum that
    /// depends on this node then needs that file for the deletions, and for the entries accepted before
    /// writes were refused.
    pub fn needs_another_log_file(&self, file_bytes: u64) -> bool {
        self.is_short()
            && !self.wants_snapshot()
            && self.reserve_bytes.get() + file_bytes <= self.free_bytes.get()
    }

    /// Decides whether the disk is short, and what to do with the ballast.
    ///
    /// `free` and `size` are the file system's free and total bytes. `ballast_on_disk` is the current size of
    /// the ballast file, and `ballast` the wanted one. A full snapshot may need `state_bytes` in addition to
    /// the `debt`.
    pub fn assess(
        &self,
        [free, size]: [u64; 2],
        [ballast_on_disk, ballast]: [u64; 2],
        [state_bytes, debt]: [u64; 2],
    ) -> Ballast {
        let reserve = ballast.max((size / SHARE).min(SHARE_BYTES_MAX)) + state_bytes;
        // Allow for the writes that add to the debt before the refusal takes effect.
        let expected_debt = debt + debt / 4;
        // A short disk needs some extra space to recover, so that the state does not flap. If another program
        // has taken the space for the debt, refusing writes would not bring it back, so the debt then does
        // not count.
        let margin = match self.is_short() {
            true => reserve / 4 + expected_debt,
            false if debt <= free + ballast_on_disk => expected_debt,
            false => 0,
        };
        let is_short = free + ballast_on_disk < reserve + ballast + margin;
        self.free_bytes.set(free);
        self.reserve_bytes.set(reserve);
        self.debt_bytes.set(debt);
        self.log_space_max.set(if is_short { SHORT_DISK_LOG_SPACE } else { u64::MAX });
        match ballast_on_disk {
            _ if !is_short && ballast_on_disk != ballast => Ballast::Create,
            1.. if is_short
                && (free < reserve / 2 || (free..free + ballast_on_disk).contains(&(debt + reserve / 2))) =>
            {
                Ballast::Delete
            }
            _ => Ballast::Keep,
        }
    }

    /// Checks the free space of the data directory's file system, and creates or deletes the ballast. `needs`
    /// is the size of the state and the debt, as for `assess`. Blocks.
    pub fn review(&self, data: &Path, ballast_bytes: u64, needs: [u64; 2]) -> io::Result<()> {
        let Some(space) = space(data) else { return Ok(()) };
        let path = data.join(BALLAST);
        let ballast_on_disk = std::fs::metadata(&path).map_or(0, |file| file.len());
        match self.assess(space, [ballast_on_disk, ballast_bytes], needs) {
            Ballast::Keep => Ok(()),
            Ballast::Create => host::allocate(&path, ballast_bytes),
            Ballast::Delete => std::fs::remove_file(&path),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_disk_gives_up_its_ballast_and_recovers_only_with_room_for_it() {
        let disk = Disk::default();
        let steps = [
            ((500, 0), Ballast::Create, false),
            ((24, 10), Ballast::Keep, false),
            ((23, 10), Ballast::Keep, true),
            ((11, 10), Ballast::Delete, true),
            ((39, 0), Ballast::Keep, true),
            ((40, 0), Ballast::Create, false),
        ];
        for ((free, ballast_on_disk), action, is_short) in steps {
            assert_eq!(
                (disk.assess([free, 1000], [ballast_on_disk, 10], [4, 0]), disk.is_short()),
                (action, is_short),
                "{free}"
            );
        }
    }

    #[test]
    fn a_snapshot_is_taken_early_and_writes_stop_while_one_still_fits() {
        let disk = Disk::default();
        let mut at = |debt| {
            disk.assess([200, 1000], [10, 10], [0, debt]);
            (disk.wants_snapshot(), disk.is_short())
        };
        assert_eq!(
            [4, 80, 81, 144].map(&mut at),
            [(false, false), (false, false), (true, false), (true, false)]
        );
        assert_eq!(at(300), (false, false), "another program has taken the space");
        assert_eq!([145, 300, 140].map(&mut at), [(true, true), (false, true), (true, false)]);
    }
}
