//! Verifies a chain's checksums in the background after each delta, because writing a delta does not read the files that it depends on.
//!
//! It takes no lock on the files, so they can be retired and reused meanwhile. An error counts only for a file that is still needed.

use super::Core;
use super::rate_limit::Pace;
use super::source::read_exactly;
use crate::snapshot_files::format::{Block, Part};
use crate::sync::env;
use crate::sync::env::file::{File, Open};
use quorate_core::base::GroupId;
use quorate_core::wire::hop::{Load, SnapshotId};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;

/// The rate of one shard. It is low because the log shares the disk.
const BYTES_PER_SECOND: u64 = 8 << 20;

/// The group that is being verified, followed by those that wait, each at most once.
pub(super) type Queue = VecDeque<GroupId>;

impl Core {
    pub(super) fn scrub_later(self: &Rc<Self>, group: GroupId) {
        let mut queue = self.scrubs.borrow_mut();
        if queue.iter().skip(1).all(|waiting| *waiting != group) {
            queue.push_back(group);
        }
        let is_first = queue.len() == 1;
        drop(queue);
        if is_first {
            env::detach(self.clone().scrub_queued());
        }
    }

    async fn scrub_queued(self: Rc<Self>) {
        let (pace, next) = (Pace::new(BYTES_PER_SECOND), || self.scrubs.borrow().front().copied());
        while let Some(group) = next() {
            let parts = self.newest(group).map(|newest| newest.parts.clone()).unwrap_or_default();
            // A received snapshot may have replaced the chain. It is a plain file, without blocks.
            for part in parts.iter().filter(|_| 1 < parts.len()) {
                let Err(error) = self.scrub(group, part, &pace).await else { continue };
                let Some(id) = self.newest_with(group, part) else { break };
                let named = io::Error::other(format!("{}: {error}", part.path.display()));
                self.disk_error(group, "verifying a snapshot", &named);
                if self.lose(id, &error) {
                    self.hand_over(group, Load::Wanted).await;
                }
                break;
            }
            self.scrubs.borrow_mut().pop_front();
        }
    }

    /// The group's newest snapshot, if it needs `part`.
    fn newest_with(&self, group: GroupId, part: &Part) -> Option<SnapshotId> {
        self.newest(group).filter(|newest| newest.parts.contains(part)).map(|newest| newest.id)
    }

    async fn scrub(&self, group: GroupId, part: &Part, pace: &Pace) -> io::Result<()> {
        let path = part.path.clone();
        let blocks = env::unblock(move || Block::list(&path)).await?;
        let (file, mut outcome) = (File::open(&part.path, Open::Read).await?, Ok(()));
        for block in blocks {
            pace.spend(block.length as usize).await;
            let stored = read_exactly(&file, block.at, block.length as usize).await;
            outcome = stored.and_then(|stored| block.verify(&stored));
            if outcome.is_err() || self.newest_with(group, part).is_none() {
                break;
            }
        }
        // The next pass must read the disk, not the page cache.
        file.release_pages().await;
        let _ = file.close().await;
        outcome
    }
}
