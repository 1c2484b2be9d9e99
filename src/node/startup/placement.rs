//! Which roles share a core: a value, chosen in the configuration, not code.
//!
//! The roles of a core stand in the order in which a burst passes through them, so that on a fused core one turn carries it all the
//! way: received, opened, stepped, logged, applied, sealed, sent, answered.

use quorate_runtime::config::cores::{Cores, Role};

/// The roles of each core.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    /// One list a core, none of them empty; each role stands once.
    pub cores: Vec<Vec<Role>>,
}

impl Placement {
    /// What the operator has chosen, or how a shard uses so many cores. More than seven change nothing. All shards have the same placement.
    ///
    /// Splitting by role pays only where a role is dear: a hop to a sleeping core costs about 2.5 us, so one core is the default.
    pub fn of(cores: &Cores) -> Placement {
        use Role::*;
        let number = match cores {
            Cores::Number(number) => *number,
            Cores::Roles(threads) => return Placement { cores: threads.clone() },
        };
        let cores = match number {
            0 | 1 => vec![vec![Rx, Open, Take, Replica, Log, Store, Seal, Tx, Reply]],
            2 => vec![vec![Rx, Open, Take, Seal, Tx, Reply], vec![Replica, Log, Store]],
            3 => vec![vec![Rx, Open, Take, Seal, Tx, Reply], vec![Replica, Store], vec![Log]],
            4 => vec![vec![Rx, Take, Tx, Reply], vec![Open, Seal], vec![Replica, Store], vec![Log]],
            5 => vec![vec![Rx, Take, Tx, Reply], vec![Open, Seal], vec![Replica], vec![Store], vec![Log]],
            6 => {
                vec![vec![Rx, Tx], vec![Take, Reply], vec![Open, Seal], vec![Replica], vec![Store], vec![Log]]
            }
            _ => vec![
                vec![Rx, Tx],
                vec![Take, Reply],
                vec![Open],
                vec![Seal],
                vec![Replica],
                vec![Store],
                vec![Log],
            ],
        };
        Placement { cores }
    }

    /// Whether signatures are checked where frames are opened, before the replica sees them: wherever that takes them off the replica's core.
    pub fn judges(&self) -> bool {
        self.core_of(Role::Open) != self.core_of(Role::Replica)
    }

    /// The core on which `role` stands.
    pub fn core_of(&self, role: Role) -> usize {
        self.place_of(role).0
    }

    /// The core on which `role` stands, and its place there.
    pub fn place_of(&self, role: Role) -> (usize, usize) {
        let place = |(core, roles): (usize, &Vec<Role>)| Some((core, roles.iter().position(|r| *r == role)?));
        self.cores.iter().enumerate().find_map(place).expect("each role stands somewhere")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_role_stands_once_whatever_the_number_of_cores() {
        for cores in 0..9 {
            let placement = Placement::of(&Cores::Number(cores));
            assert_eq!(placement.judges(), 2 <= cores);
            let all: Vec<Role> = placement.cores.concat();
            assert_eq!(all.len(), 9);
            assert!(all.iter().enumerate().all(|(i, role)| !all[..i].contains(role)));
            assert!(placement.cores.len() <= cores.max(1));
            assert!(placement.cores.iter().all(|roles| !roles.is_empty()));
            // Both name the same sockets.
            assert_eq!(placement.core_of(Role::Take), placement.core_of(Role::Reply));
        }
    }
}
