//! Progress: "if a majority of the servers are operational and can communicate with each other" the cluster
//! is available (Raft thesis 2.1, 3.4), and all replicas become equal. Nodes without a majority may wait,
//! because liveness (the L1 of Lamport's "safety and liveness") is required only where the fault model allows
//! progress. Even without a majority, every request must end with an answer or an error.

use crate::host::replica::Replica;
use crate::machine::Machine;
use crate::violation::fail;

const PROPERTY: &str = "progress";

/// The progress that is required of a set of nodes that reach only each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Right {
    /// The set is empty.
    Nobody,
    /// The nodes are no quorum. They may wait for the others, but must answer or fail their clients'
    /// requests.
    ToWait,
    /// The nodes are a quorum, and must make progress.
    ToProgress,
}

/// The progress that is required of the nodes in the bit mask `part`, if `quorum` nodes must agree.
pub fn right_of(part: u64, quorum: usize) -> Right {
    match part.count_ones() as usize {
        0 => Right::Nobody,
        some if some < quorum => Right::ToWait,
        _ => Right::ToProgress,
    }
}

/// Whether a node is up and has applied everything in `reference`.
pub fn is_equal(host: &Replica, reference: &Machine) -> bool {
    host.is_up && host.machine.applied == reference.applied && host.machine == *reference
}

/// Reports that the nodes of `part` make no progress, with a description of each running replica.
pub(crate) fn stuck(
    replicas: impl Iterator<Item = String>,
    reference: &Machine,
    part: impl Iterator<Item = usize>,
    missing: &str,
) -> ! {
    let part: Vec<String> = part.map(|node| (node + 1).to_string()).collect();
    let seen: Vec<String> = replicas.map(|replica| format!("\n  {replica}")).collect();
    let (part, applied, seen) = (part.join(" "), reference.applied, seen.concat());
    fail(PROPERTY, format_args!("nodes {part}: {missing}; the history ends at {applied}{seen}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_must_go_on_and_half_may_wait() {
        assert_eq!(right_of(0b000, 2), Right::Nobody);
        assert_eq!(right_of(0b100, 2), Right::ToWait);
        assert_eq!(right_of(0b101, 2), Right::ToProgress);
        assert_eq!(right_of(0b0011, 3), Right::ToWait);
        assert_eq!(right_of(0b1, 1), Right::ToProgress);
    }
}
