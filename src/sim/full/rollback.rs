//! The fault of a data directory that goes back in time, as after a restored backup or disk snapshot.
//!
//! The copy is put back only when every other correct node holds evidence of something that the copy lacks. Without that evidence no
//! protocol could notice the loss.

use super::disk::Disk;
use super::node::Down;
use super::world::World;
use crate::coverage::Reached;
use crate::violation::hold;
use quorate_core::base::incarnation;

/// A node that runs from an older copy of its directory gets no link to a correct node.
const NO_VOTE: &str = "rolled-back nodes take no part";
/// Only a node that has lost durable state stops for that reason.
const SOUND_RUN: &str = "sound nodes keep running";
/// The most log batches that may be on disk before the log knows that they are durable.
const IN_FLIGHT_MAX: u64 = 4;

/// A copy of a running node's disks.
pub(super) struct Backup {
    node: usize,
    disks: (Disk, Disk),
    incarnation: u64,
    /// The number of the log's newest durable batch at the time of the copy.
    position: u64,
}

impl World {
    /// Copies the disks of one of the nodes that the group can lose, unless there is a copy.
    pub(super) fn take_backup(&mut self) {
        let node = self.rotting[self.prng.below(self.rotting.len() as u64) as usize];
        let Some(instance) = self.nodes[node].instance.as_ref().filter(|_| self.backup.is_none()) else {
            return;
        };
        let disks = (instance.driver.disk.clone(), self.nodes[node].data_disk.clone());
        self.backup = Some(Backup {
            node,
            disks,
            incarnation: instance.incarnation,
            position: instance.position.get(),
        });
        self.say_of(node, format_args!("its disks are copied"));
    }

    /// Restores the copy, once the other nodes can detect the rollback.
    pub(super) fn restore_backup(&mut self) {
        let Some(backup) = &self.backup else { return };
        let (node, id) = (backup.node, self.nodes[backup.node].id());
        let mut others = (0..self.nodes.len()).filter(|other| *other != node && !self.is_byzantine(*other));
        let can_tell = |other: usize| {
            let (incarnation, position) = self.nodes[other].seen(id);
            backup.incarnation < incarnation || backup.position + IN_FLIGHT_MAX < position
        };
        if !others.all(can_tell) {
            return;
        }
        let Some(Backup { disks: (log, snapshots), .. }) = self.backup.take() else { return };
        self.crash(node, false);
        self.nodes[node].disk().go_back_to(log);
        self.nodes[node].data_disk.go_back_to(snapshots);
        self.outside[node].is_rolled_back = true;

        self.coverage.saw(Reached::RolledBack);
        self.say_of(node, format_args!("its disks go back to the copy"));
    }

    /// Checks after a turn of `node` that it has no link to a correct node if it was rolled back.
    pub(super) fn check_rolled_back(&self, node: usize) {
        let Some(instance) = self.nodes[node].instance.as_ref().filter(|_| self.outside[node].is_rolled_back)
        else {
            return;
        };
        let linked = instance
            .peers
            .iter()
            .flatten()
            .find(|(id, peer)| peer.level.get() != 0 && !self.byzantine.contains(**id));
        hold!(
            NO_VOTE,
            linked.is_none(),
            "node {} has a link to node {:?}",
            node + 1,
            linked.map(|(id, _)| id.0)
        );
    }

    /// Handles a node that has stopped with the error `why`. A refusal after a rollback keeps it down, as the
    /// file `rolled-back` does on a real disk.
    pub(super) fn keep_down_if_rolled_back(&mut self, node: usize, why: String) {
        if !incarnation::is_refusal(&why) {
            return;
        }
        let has_lost = self.nodes[node].harms().iter().any(super::disk::DiskFaultCounts::has_lost);
        let may_stop = self.outside[node].is_rolled_back || has_lost || self.checks.lenient;
        hold!(SOUND_RUN, may_stop, "node {} lost nothing and stops: {why}", node + 1);
        self.nodes[node].down = Some(Down::Refused(why));
    }
}

#[cfg(test)]
mod tests {
    use super::super::Swarm;
    use super::*;
    use crate::violation::violates;

    #[test]
    fn a_refusal_without_a_loss_is_a_violation() {
        let mut world = World::new(1, Swarm::calm(3));
        violates("sound nodes keep running", || {
            world.keep_down_if_rolled_back(0, incarnation::refusal("none"))
        });
    }
}
