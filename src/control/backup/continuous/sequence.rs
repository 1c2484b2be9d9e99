//! [`SequenceCheck`]: finds the checkpoints that an eventually consistent group has lost between two others.
//!
//! Such a group has no log that could stand in for a checkpoint, and a listing does not show that one is
//! missing. But the header of each log object names the group's newest checkpoint. So the last header before
//! a checkpoint must name its predecessor.

use super::Failure;
use super::client::DestinationClient;
use super::inventory::{Key, key_of};
use super::ledger::TAKEOVER_MS;
use super::objects::{Checkpoint, Row};
use quorate_core::base::{Arrange, SortedMap, SortedSet, lock};
use quorate_replica::status::audit::now_ms;
use std::cmp::Reverse;

/// One comparison reads about this many headers, and leaves the older checkpoints to the next.
const HEADERS_MAX: usize = 256;
/// While any node ships, every group has a row in some log object within this time.
pub(super) const NEIGHBOURS_MS: u64 = 4 * TAKEOVER_MS;

#[derive(Default)]
pub(super) struct SequenceCheck {
    /// The pairs of consecutive checkpoints that need no further check.
    checked: SortedSet<[Key; 2]>,
}

/// The headers of the log objects, each read at most once.
struct Headers<'a> {
    client: &'a mut DestinationClient,
    log: &'a [(u64, String)],
    rows: SortedMap<&'a str, Vec<Row>>,
}

impl SequenceCheck {
    /// Reports the lost checkpoints to the ledger. `intact` has each group's checkpoints, oldest first.
    pub async fn run(
        &mut self,
        client: &mut DestinationClient,
        log: &[(u64, String)],
        intact: &SortedMap<u32, Vec<Checkpoint>>,
    ) -> Result<(), Failure> {
        let shipping = client.shipping.clone();
        let groups = Vec::from_iter(lock(&shipping.ledger).state_times().map(|(id, _)| id));
        let sequences = groups.iter().filter_map(|id| intact.get(id));
        let mut pairs = Vec::<&[Checkpoint; 2]>::from_iter(sequences.flat_map(|it| it.array_windows()));
        pairs.arrange_by_key(|[_, later]| Reverse(later.taken_ms));
        let keys = |pair: &[Checkpoint; 2]| pair.each_ref().map(key_of);
        self.checked = pairs.iter().map(|pair| keys(pair)).filter(|it| self.checked.contains(it)).collect();

        let mut headers = Headers { client, log, rows: SortedMap::new() };
        for pair @ [earlier, later] in pairs {
            if self.checked.contains(&keys(pair)) || HEADERS_MAX <= headers.rows.len() {
                continue;
            }
            let mut time = later.taken_ms;
            while let Some(lost_ms) = headers.checkpoint_before(later.group, time).await?
                && earlier.taken_ms < lost_ms
            {
                lock(&shipping.ledger).lost_state(now_ms(), later.group, lost_ms, &intact[&later.group]);
                time = lost_ms;
            }
            self.checked.insert(keys(pair));
        }
        Ok(())
    }
}

impl Headers<'_> {
    /// When the group's last checkpoint before `time` was taken, according to the log.
    async fn checkpoint_before(&mut self, group: u32, time: u64) -> Result<Option<u64>, Failure> {
        let before = &self.log[..self.log.partition_point(|(written_ms, _)| *written_ms < time)];
        // Count from the last object, because the cluster may have been down.
        let last_ms = before.last().map_or(0, |(written_ms, _)| *written_ms);
        for (_, name) in
            before.iter().rev().take_while(|(written_ms, _)| last_ms < written_ms + NEIGHBOURS_MS)
        {
            if !self.rows.contains_key(name.as_str()) {
                self.rows.insert(name, self.client.rows_of(name).await?);
            }
            let named = self.rows[name.as_str()].iter().find(|row| row.group == group);
            if let Some(taken_ms) = named.and_then(|row| row.checkpoint_ms).filter(|it| *it < time) {
                return Ok(Some(taken_ms));
            }
        }
        Ok(None)
    }
}
