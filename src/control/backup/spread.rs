//! Copies a class with transactions whose partitions are spread over different nodes. The *sources*, the
//! nodes that send the partitions, all wait for the same *marker*, a read of a random key that triggers the
//! capture. One node then sends the marker through every partition's log under a *barrier*, which makes the
//! captures begin while no transaction is partly applied.

use super::protocol::{BARRIER_PATH, Role, STALL_MAX, Transfer};
use super::round::{AttemptError, Fetcher, Remaining, Verifiers};
use super::survey::Node;
use quorate_core::base::{GroupId, SortedMap};
use quorate_replica::groups::captures::Marker;
use quorate_replica::sync::env;
use std::collections::BTreeSet;
use std::io;

const ATTEMPTS_MAX: usize = 3;

impl Fetcher<'_> {
    /// Saves all the groups or none, and returns those that were not saved. `groups` lists each group with
    /// its members that have answered.
    pub async fn fetch_spread(&mut self, groups: &[(GroupId, Vec<Node>)]) -> io::Result<Remaining> {
        let (start, mut reasons) = (self.writer.kept, BTreeSet::new());
        for attempt in 0..ATTEMPTS_MAX {
            match self.attempt_spread(groups, attempt).await {
                Ok(()) => return Ok(Remaining::new()),
                Err(AttemptError::Source(why)) => _ = reasons.insert(why),
                Err(AttemptError::File(error)) => return Err(error),
            }
            self.writer.rewind(start)?;
        }
        Ok(groups.iter().map(|(group, _)| (*group, reasons.clone())).collect())
    }

    async fn attempt_spread(
        &mut self,
        groups: &[(GroupId, Vec<Node>)],
        attempt: usize,
    ) -> Result<(), AttemptError> {
        let (marker, mut shares) =
            (Marker(env::random_bytes()), SortedMap::<&Node, BTreeSet<GroupId>>::new());
        for (group, members) in groups {
            let source = members
                .iter()
                .cycle()
                .skip(attempt)
                .take(members.len())
                .min_by_key(|node| self.failed.contains(node));
            let source =
                source.ok_or_else(|| AttemptError::Source(format!("no member of group {group} answered")))?;
            shares.entry(source).or_default().insert(*group);
        }
        let mut transfers = Vec::new();
        for (source, share) in shares {
            let opened =
                Transfer::open((&source.address, "?wait"), self.access, share, Role::Source(marker.0)).await;
            transfers.push((source, opened.map_err(|why| self.blame(source, why.to_string()))?));
        }
        let (first, path) = (transfers[0].0, format!("{BARRIER_PATH}?class={}", groups[0].0));
        let barrier =
            env::Client::new(&first.address, STALL_MAX, self.access).post_body(&path, &marker.0).await;
        barrier.map_err(|why| self.blame(first, why.to_string()))?;
        for (source, transfer) in transfers {
            let (mut failed, nobody) =
                (Remaining::new(), Verifiers::start(Vec::new(), &BTreeSet::new(), marker, self.access).await);
            match self.receive(&mut failed, (source, transfer), nobody, 1).await {
                Err(AttemptError::Source(why)) => return Err(self.blame(source, why)),
                other => other?,
            }
            if let Some(why) = failed.into_values().flatten().next() {
                return Err(self.blame(source, why));
            }
        }
        Ok(())
    }

    /// Records that `node` has failed as a source, so that it is tried last.
    fn blame(&mut self, node: &Node, why: String) -> AttemptError {
        self.failed.insert(node.clone());
        AttemptError::Source(why)
    }
}
