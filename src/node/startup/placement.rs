//! [`Placement`]: which roles of a shard share a thread. A *role* is one stage of the pipeline: `rx` and `tx` do peer I/O, `open` verifies and `seal` authenticates frames, `take` and `reply` are a front end, and `replica`, `log` and `store` order, persist and apply the commands.
//!
//! A thread's roles are in pipeline order, so that one turn carries a batch through all of them.

use quorate_runtime::config::Resolved;
use quorate_runtime::config::cores::{Cores, Role};

/// The most front ends of a node. Each has its own rings to each shard, and a share of the node's limits.
const FRONT_ENDS_MAX: usize = 128;
/// The most threads that authenticate. Peers are divided among them, so more would rarely have work.
const AUTHENTICATORS_MAX: usize = 8;

/// The roles of each thread of a shard. All shards have the same placement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    /// One list for each thread, none of them empty. `take`, `reply`, `open` and `seal` may be in several, the other roles in one.
    pub cores: Vec<Vec<Role>>,
}

impl Placement {
    /// The operator's list of roles, or the layout for a number of threads. From two threads on, no vote waits for the store.
    ///
    /// Waking a thread costs microseconds, so roles are separated in the order of their cost, and one thread is the default.
    pub fn of(cores: &Cores) -> Placement {
        use Role::*;
        let count = match cores {
            Cores::Number(number) => *number,
            Cores::Roles(threads) => return Placement { cores: threads.clone() },
        };
        let (consensus, network) = (vec![Rx, Open, Replica, Log, Seal, Tx], vec![Rx, Open, Seal, Tx]);
        let mut cores = match count {
            0 | 1 => vec![Role::ALL.into()],
            2 => vec![consensus, vec![Take, Store, Reply]],
            3 => vec![consensus, vec![Store]],
            4 | 5 => vec![network, vec![Replica, Log], vec![Store]],
            6 | 7 => vec![network, vec![Replica], vec![Log], vec![Store]],
            _ => vec![vec![Rx, Tx], vec![Replica], vec![Log], vec![Store]],
        };
        let authenticators = if count < 8 { 0 } else { (count.div_ceil(4) - 1).min(AUTHENTICATORS_MAX) };
        cores.extend(std::iter::repeat_n(vec![Open, Seal], authenticators));
        cores.resize(count.max(1), vec![Take, Reply]);
        Placement { cores }
    }

    /// Like [`Placement::of`], without the front ends that exceed the limit of a node.
    pub fn of_node(config: &Resolved) -> Placement {
        let mut placement = Placement::of(&config.placement.cores);
        let front_ends_max = FRONT_ENDS_MAX / usize::from(config.cluster.shards);
        for thread in Vec::from_iter(placement.threads_of(Role::Take).skip(front_ends_max)) {
            placement.cores[thread].retain(|role| !matches!(role, Role::Take | Role::Reply));
        }
        placement.cores.retain(|roles| !roles.is_empty());
        placement
    }

    /// Whether the `open` agents verify signatures. That pays off if it takes the work off the replica's
    /// thread.
    pub(crate) fn verifies_ahead(&self) -> bool {
        self.threads_of(Role::Open).any(|thread| thread != self.core_of(Role::Replica))
    }

    /// Whether the store has a thread apart from consensus and the network, so that the shard can exchange
    /// heartbeats and votes during a long command.
    pub(crate) fn is_store_apart(&self) -> bool {
        let roles = &self.cores[self.core_of(Role::Store)];
        roles.iter().all(|role| matches!(role, Role::Store | Role::Take | Role::Reply))
    }

    /// The threads that have a role.
    pub fn threads_of(&self, role: Role) -> impl Iterator<Item = usize> {
        (0..self.cores.len()).filter(move |thread| self.cores[*thread].contains(&role))
    }

    /// The first thread that has a role.
    pub(crate) fn core_of(&self, role: Role) -> usize {
        self.place_of(role).0
    }

    /// The first thread that has a role, and the role's position there.
    pub(crate) fn place_of(&self, role: Role) -> (usize, usize) {
        let place = |(core, roles): (usize, &Vec<Role>)| Some((core, roles.iter().position(|r| *r == role)?));
        self.cores.iter().enumerate().find_map(place).expect("each role has a thread")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_number_of_threads_is_used_and_can_be_written_as_a_list() {
        for count in 1..=quorate_core::limits::CORES_MAX {
            let placement = Placement::of(&Cores::Number(count));
            let names = |roles: &Vec<Role>| Vec::from_iter(roles.iter().map(|role| role.agent())).join(" ");
            let list = Vec::from_iter(placement.cores.iter().map(names)).join(", ");
            assert_eq!(Cores::parse(&list), Ok(Cores::Roles(placement.cores.clone())));
            assert_eq!((placement.cores.len(), placement.is_store_apart()), (count, 2 <= count));
            assert_eq!(placement.verifies_ahead(), 4 <= count);
            assert_eq!(1 < placement.threads_of(Role::Take).count(), 5 <= count);
            assert_eq!(1 < placement.threads_of(Role::Open).count(), 9 <= count);
        }
    }
}
