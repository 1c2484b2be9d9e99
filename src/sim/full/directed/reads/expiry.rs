//! Reads of keys and fields whose deadline passes while the log is idle.

use super::cluster::Cluster;
use crate::full::inspect::Waiter;
use crate::options::ProtocolName;
use crate::violation::hold;
use quorate_core::base::{GROUP_ONE, ReadMode};
use quorate_core::wire::hop::Failure;

const NOT_AFTER_DEADLINE: &str = "no read returns a key after its deadline";

impl Cluster {
    /// Without a mode, the command is a write.
    fn call(&mut self, node: usize, command: &str, mode: Option<ReadMode>) -> Result<String, Failure> {
        self.world.calls.last = None;
        self.world.submit((node, GROUP_ONE), &[command], mode, Waiter::Scenario);
        while self.world.calls.last.is_none() {
            self.world.run_for(1);
        }
        self.world.calls.last.take().expect("it has come").map(|replies| replies.concat())
    }
    fn write(&mut self, node: usize, command: &str) {
        let reply = self.call(node, command, None).expect("no fault is injected");
        assert!(!reply.starts_with('-'), "{reply}");
    }
}

/// Each kind of read, at each node, shortly after a deadline.
pub fn a_deadline_passes_in_an_idle_group() {
    use ProtocolName::{MultiPaxos, Paxos, Pbft, Raft};
    let (key, field) = ("SET k v PX 30", "HSETEX h PX 30 FIELDS 1 k v");
    for protocol in [Raft, Pbft, Paxos, MultiPaxos] {
        let mut cluster = Cluster::new(protocol, 4, 0, false);
        cluster.run(1000);
        cluster.write(0, "HSET h kept v");
        let reads =
            [(key, "GET k"), (key, "EXISTS x k"), (key, "KEYS k"), (key, "DBSIZE"), (field, "HLEN h")];
        for (index, (write, read)) in reads.into_iter().enumerate() {
            for mode in [ReadMode::Linearizable, ReadMode::Lease] {
                let (node, mode) = (index % 4, Some(mode));
                let without = cluster.call(node, read, mode).expect("no fault is injected");
                cluster.write(0, write);
                cluster.run(35);
                let reply = cluster.call(node, read, mode).expect("no fault is injected");
                hold!(NOT_AFTER_DEADLINE, reply == without, "{protocol:?}: {read} returns {reply}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_consensus::ProtocolExt;

    const LINEARIZABLE: Option<ReadMode> = Some(ReadMode::Linearizable);

    fn last_slot(cluster: &mut Cluster, node: usize) -> u64 {
        cluster.world.core(node, GROUP_ONE).expect("the node runs").last().0
    }

    #[test]
    fn no_read_returns_a_key_after_its_deadline() {
        a_deadline_passes_in_an_idle_group();
    }

    #[test]
    fn a_read_of_another_key_appends_nothing() {
        let mut cluster = Cluster::new(ProtocolName::Raft, 3, 0, false);
        let leader = cluster.elect();
        cluster.write(leader, "SET other v PX 100000");
        cluster.write(leader, "SET k v PX 10");
        cluster.run(20);
        let before = last_slot(&mut cluster, leader);
        assert_eq!(cluster.call(leader, "GET other", LINEARIZABLE).as_deref(), Ok("v"));
        assert_eq!(last_slot(&mut cluster, leader), before);
    }

    #[test]
    fn a_local_read_needs_no_entry() {
        let mut cluster = Cluster::new(ProtocolName::Raft, 3, 0, false);
        let leader = cluster.elect();
        cluster.write(leader, "SET k v PX 10");
        cluster.isolate(leader);
        cluster.run(20);
        assert_eq!(cluster.call(leader, "GET k", Some(ReadMode::Local)).as_deref(), Ok("v"));
    }

    #[test]
    fn a_follower_whose_clock_is_ahead_goes_by_the_leaders() {
        let mut cluster = Cluster::new(ProtocolName::Raft, 3, 0, false);
        let leader = cluster.elect();
        let follower = (leader + 1) % 3;
        cluster.world.nodes[follower].wall += 5000;
        cluster.write(leader, "SET k v PX 3000");
        assert_eq!(cluster.call(follower, "GET k", LINEARIZABLE).as_deref(), Ok("v"));
    }

    #[test]
    fn a_read_fails_if_no_entry_can_be_committed() {
        let mut cluster = Cluster::new(ProtocolName::Raft, 3, 0, false);
        let leader = cluster.elect();
        cluster.write(leader, "SET k v PX 10");
        cluster.call(leader, "GET other", Some(ReadMode::Lease)).unwrap();
        cluster.run(20);
        cluster.isolate(leader);
        assert_eq!(cluster.call(leader, "GET k", Some(ReadMode::Lease)), Err(Failure::NoLeader));
    }
}
