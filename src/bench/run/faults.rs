//! [`Faults`]: faults that last for a whole run: silent nodes, and a network that always delays the leader.

use super::{Options, Target};
use crate::error::LoadError;
use crate::local::Cluster;
use crate::node_info;
use crate::proxy::{Shape, control};
use clap::Args;
use quorate_consensus::{Capabilities, Submission};
use quorate_core::base::Arrange;
use quorate_runtime::http::client::Access;
use quorate_runtime::io::clock;
use std::io;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

/// How often the nodes are asked who leads. A new leader can work for about this long before it is delayed.
const POLL: Duration = Duration::from_millis(2);
/// Without a leader, each node is delayed for this long in turn. It is of the order of the timeouts that replace a leader.
const ROTATE_AFTER: Duration = Duration::from_secs(1);

/// The lasting faults of the local cluster.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct Faults {
    /// Freeze N nodes other than the leader before the load starts. The load goes through the others
    #[arg(long, value_name = "N", default_value_t = 0, conflicts_with_all = ["remote", "attack"])]
    pub silent_nodes: usize,
    /// While measuring, hold back everything that the leader sends until it is replaced, and then do the same to its successor. If the
    /// protocol has no leader, hold back each node in turn for a second
    #[arg(long, conflicts_with_all = ["remote", "attack", "native", "kill_leader_at", "silent_nodes"])]
    pub delay_leader: bool,
}

impl Faults {
    pub fn check(self, options: &Options) -> Result<(), LoadError> {
        let (Target::Local { nodes, .. }, Some(capabilities)) = (&options.target, options.capabilities())
        else {
            return Ok(());
        };
        let tolerated = (nodes - 1) / if capabilities.is_byzantine() { 3 } else { 2 };
        let faulty = self.silent_nodes.saturating_add(options.kill_leader_at.is_some().into());
        if 0 < self.silent_nodes && tolerated < faulty {
            return Err(LoadError::Usage(format!(
                "these flags make {faulty} of {nodes} nodes faulty, but the protocol tolerates {tolerated}; lower --silent-nodes or raise --nodes"
            )));
        }
        if self.delay_leader && *nodes < 2 {
            return Err(LoadError::Usage("--delay-leader needs links between nodes; raise --nodes".into()));
        }
        Ok(())
    }

    /// The text for the report; `None` without a fault.
    pub fn describe(self, is_leaderless: bool) -> Option<String> {
        match (self.silent_nodes, self.delay_leader) {
            (0, false) => None,
            (0, true) if is_leaderless => Some("the network delays each node in turn".into()),
            (0, true) => Some("the network always delays the leader".into()),
            (count, _) => Some(format!("{count} of the nodes silent")),
        }
    }
}

/// Implements `--delay-leader` with the adversarial scheduler of Miller et al. (2016, appendix A): it loses
/// no message, and delays only one node at a time.
pub(crate) struct LeaderDelay {
    /// The address of the proxy's control port.
    control: String,
    endpoints: Vec<String>,
    access: Access,
    /// The network conditions of the links that are not held back.
    shape: Shape,
    capabilities: Capabilities,
}

/// A [`LeaderDelay`] on its own thread, which ends when this is dropped.
pub(crate) struct RunningDelay {
    stop: Option<Sender<()>>,
    thread: JoinHandle<io::Result<()>>,
}

impl LeaderDelay {
    /// `cluster` must have a proxy, whose links have the network conditions `shape`.
    pub fn new(cluster: &Cluster, shape: Shape, capabilities: Capabilities) -> LeaderDelay {
        let control = cluster.control().expect("the cluster was started with a proxy").to_owned();
        LeaderDelay {
            control,
            endpoints: cluster.endpoints(),
            access: cluster.access().clone(),
            shape,
            capabilities,
        }
    }

    pub fn start(self) -> RunningDelay {
        let (stop, stopped) = channel();
        let thread = std::thread::spawn(move || {
            let (started, mut victim) = (clock::monotonic(), None);
            loop {
                let next = self.choose(clock::monotonic().since(started)).or(victim);
                if next != victim {
                    self.hold(next, true)?;
                    self.hold(std::mem::replace(&mut victim, next), false)?;
                }
                if stopped.recv_timeout(POLL) != Err(RecvTimeoutError::Timeout) {
                    return self.hold(victim, false);
                }
            }
        });
        RunningDelay { stop: Some(stop), thread }
    }

    /// The index of the node to delay now, if it is known.
    fn choose(&self, elapsed: Duration) -> Option<usize> {
        if self.capabilities.is_leaderless() {
            return Some((elapsed.as_millis() / ROTATE_AFTER.as_millis()) as usize % self.endpoints.len());
        }
        let state = |endpoint: &String| {
            let info = node_info::info(endpoint, None, &self.access).ok()?;
            let term =
                info.lines().find_map(|line| line.strip_prefix("quorate_term:")?.trim().parse().ok())?;
            Some((term, info.lines().any(|line| line.trim_end() == "role:master")))
        };
        let states: Vec<(u64, bool)> =
            self.endpoints.iter().map(|node| state(node).unwrap_or_default()).collect();
        leader(&states, self.capabilities.submission == Submission::LeaderThenAll)
    }

    /// Makes the proxy hold back everything that `node` sends or, without `stall`, deliver it again.
    fn hold(&self, node: Option<usize>, stall: bool) -> io::Result<()> {
        let Some(index) = node else { return Ok(()) };
        let request = format!("set {}>* {}", index + 1, Shape { stall, ..self.shape }.show());
        match control::ask(&self.control, &request)?.get("error") {
            Some(error) => Err(io::Error::other(error.to_string())),
            None => Ok(()),
        }
    }
}

/// Returns the leader's index, given each node's term and whether it leads. With `rotates`, as in PBFT, the
/// leader follows from the view number, so it is known before it has sent anything.
fn leader(states: &[(u64, bool)], rotates: bool) -> Option<usize> {
    if rotates {
        let mut views: Vec<u64> = states.iter().map(|(view, _)| *view).collect();
        views.arrange();
        // The others follow once f + 1 nodes have moved to a view.
        let view = views[views.len() - 1 - (views.len() - 1) / 3];
        return Some((view % states.len() as u64) as usize);
    }
    (0..states.len()).filter(|index| states[*index].1).max_by_key(|index| states[*index].0)
}

impl RunningDelay {
    /// Makes the thread release the delayed node and end.
    pub fn stop(&mut self) {
        self.stop = None;
    }

    /// Fails if the delay did not last, because the run would then measure a healthy network.
    pub fn finish(mut self) -> Result<(), LoadError> {
        self.stop();
        self.thread.join().expect("the scheduler does not panic").map_err(|error| LoadError::Child {
            what: format!("the proxy did not apply --delay-leader: {error}"),
            cure: "run the bench again".into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_leader_is_delayed_and_a_next_primary_before_it_leads() {
        assert_eq!(leader(&[(1, true), (2, false), (2, true)], false), Some(2));
        assert_eq!(leader(&[(2, false), (2, false), (2, false)], false), None);
        assert_eq!(leader(&[(4, true), (4, false), (4, false), (5, false)], true), Some(0));
        assert_eq!(leader(&[(4, true), (4, false), (5, false), (5, false)], true), Some(1));
    }
}
