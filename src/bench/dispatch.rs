//! Decides which connection sends each command of an open loop (a load at a fixed rate). Commands are
//! numbered from 0, and `arrivals` says when each is due.

use super::plan::Plan;

/// Assigns commands to connections round-robin, `pipeline` consecutive commands at a time.
#[derive(Clone, Copy)]
pub(super) struct Deal {
    /// The number of connections.
    pub connections: u64,
    /// The number of consecutive commands per connection. At least 1.
    pub pipeline: u64,
}

impl Deal {
    pub fn of(plan: &Plan) -> Deal {
        Deal { connections: plan.connections as u64, pipeline: plan.pipeline as u64 }
    }
    /// The number of a connection's `nth` command.
    pub fn number(self, connection: u64, nth: u64) -> u64 {
        let round = nth / self.pipeline;
        (round * self.connections + connection) * self.pipeline + nth % self.pipeline
    }
    /// How many commands of a connection have numbers below `due`.
    pub fn count_due(self, connection: u64, due: u64) -> u64 {
        let round = self.connections * self.pipeline;
        let begun = (due % round).saturating_sub(connection * self.pipeline).min(self.pipeline);
        due / round * self.pipeline + begun
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_open_loop_command_has_exactly_one_connection() {
        for (connections, pipeline) in [(3, 1), (4, 5), (1, 7), (2, 2)] {
            let deal = Deal { connections, pipeline };
            for due in 0..60 {
                let below = |c| (0..due).filter(move |nth| deal.number(c, *nth) < due);
                let mut numbers: Vec<u64> =
                    (0..connections).flat_map(|c| below(c).map(move |nth| deal.number(c, nth))).collect();
                numbers.sort_unstable();
                assert_eq!(numbers, (0..due).collect::<Vec<_>>());
                (0..connections).for_each(|c| assert_eq!(deal.count_due(c, due), below(c).count() as u64));
            }
        }
    }
}
