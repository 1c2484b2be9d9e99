//! The stages that a command passes through in a node, and the metric that records the duration of each.

use super::Report;
use hdrhistogram::Histogram;

/// A stage in the processing of commands. Each is timed by the component that ends it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Stage {
    /// From reading a batch's first command out of the receive buffer until the batch leaves the front end.
    /// It includes the wait for more commands.
    Receive,
    /// From then until the replica takes the batch.
    Queue,
    /// From then until the log submits the batch's records to the kernel.
    Append,
    /// From the durable write's submission to its completion.
    Sync,
    /// From sending an append until the follower acknowledges it. Only Raft and Multi-Paxos have this stage.
    Replicate,
    /// From the proposal to the commit.
    Quorum,
    /// From the commit until the reply is produced.
    Apply,
    /// From then until the reply is handed to the kernel. It excludes any wait for an earlier send to the
    /// same client.
    Reply,
    /// From the store's taking a batch of reads other than searches until the replies are produced.
    Read,
    /// The same for searches, or `Apply` for this node's entries that hold one.
    Search,
    /// `Apply` for this node's entries that hold a script.
    Script,
    /// From the submission of a disk read for a value that is not cached to its completion.
    ColdRead,
}

impl Stage {
    /// The stages of every write, in processing order.
    pub const OF_WRITES: [Stage; 8] = [
        Stage::Receive,
        Stage::Queue,
        Stage::Append,
        Stage::Sync,
        Stage::Replicate,
        Stage::Quorum,
        Stage::Apply,
        Stage::Reply,
    ];

    /// All stages, in the order of their numbers.
    pub fn all() -> impl Iterator<Item = Stage> {
        Stage::OF_WRITES.into_iter().chain([Stage::Read, Stage::Search, Stage::Script, Stage::ColdRead])
    }

    /// The number of stages.
    pub const COUNT: usize = Stage::ColdRead as usize + 1;

    /// The value of the label `stage`.
    pub fn name(self) -> &'static str {
        match self {
            Stage::Receive => "receive",
            Stage::Queue => "queue",
            Stage::Append => "append",
            Stage::Sync => "sync",
            Stage::Replicate => "replicate",
            Stage::Quorum => "quorum",
            Stage::Apply => "apply",
            Stage::Reply => "reply",
            Stage::Read => "read",
            Stage::Search => "search",
            Stage::Script => "script",
            Stage::ColdRead => "cold-read",
        }
    }

    /// Reports the stage's latencies. `of` is the label that names the group, or the shard if its groups
    /// share the agent that times the stage.
    pub fn report(self, of: (&'static str, &str), nanos: &Histogram<u64>, to: &mut dyn Report) {
        let help = "Time that batches of commands spend in each stage of processing.";
        to.latency("quorate_stage_seconds", help, &[of, ("stage", self.name())], nanos);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meter::{Figures, latencies};

    #[test]
    fn each_stage_is_a_series_of_one_metric() {
        let mut figures = Figures::new(&[]);
        for stage in Stage::all() {
            let mut nanos = latencies();
            nanos.saturating_record(5_000_000);
            stage.report(("group", "1"), &nanos, &mut figures);
        }
        let text = figures.to_prometheus();
        assert_eq!(text.matches("# TYPE quorate_stage_seconds histogram").count(), 1);
        for stage in Stage::all() {
            let line = format!("quorate_stage_seconds_count{{group=\"1\",stage=\"{}\"}} 1\n", stage.name());
            assert!(text.contains(&line), "{line} is missing in\n{text}");
        }
    }
}
