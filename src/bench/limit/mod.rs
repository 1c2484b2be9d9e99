//! The hardware baseline: the best that this host could do. One process per node does only the work that any
//! replicated write requires.
//!
//! One process receives commands. All of them append and sync (group commit), and exchange the messages that
//! the cluster's protocol requires (`raft`, `pbft`). A cluster's result is printed as a fraction of this
//! baseline. Both are measured in the same run with the same load, because variations in the machine's
//! performance affect both.

mod clients;
mod log;
pub(crate) mod node;
pub(super) mod pbft;
mod raft;

use super::error::LoadError;
use super::launch::Process;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// The hidden subcommand that such a process runs.
pub const SUBCOMMAND: &str = "limit-node";

/// A running hardware baseline.
pub struct Baseline {
    children: Vec<Process>,
    leader: String,
}

/// The settings of a hardware baseline run.
#[derive(Clone, Debug)]
pub struct BaselineOptions {
    /// The binary that provides the subcommand.
    pub program: PathBuf,
    /// The directory that the processes write to.
    pub dir: PathBuf,
    /// The number of processes.
    pub nodes: usize,
    /// If set, use PBFT's message pattern, with a vote collector from this group size on. Otherwise use
    /// Raft's.
    pub pbft: Option<usize>,
    /// Whether the processes write commands to disk.
    pub durable: bool,
    /// The size of each command, in bytes.
    pub command_bytes: usize,
}

impl Baseline {
    /// Starts all processes, the leader last. The leader connects to all others. With PBFT, each process also
    /// connects to those started before it.
    pub fn start(options: &BaselineOptions) -> Result<Baseline, LoadError> {
        let mut baseline = Baseline { children: Vec::new(), leader: String::new() };
        let mut others = Vec::new();
        for index in 1..options.nodes {
            let peers = if options.pbft.is_some() { &others[..] } else { &[] };
            others.push(baseline.spawn(options, index, peers)?);
        }
        baseline.leader = baseline.spawn(options, 0, &others)?;
        Ok(baseline)
    }

    /// Returns the address that clients connect to.
    pub fn endpoint(&self) -> &str {
        &self.leader
    }

    /// Returns the process ids.
    pub fn processes(&self) -> Vec<u32> {
        self.children.iter().map(|child| child.id()).collect()
    }

    fn spawn(
        &mut self,
        options: &BaselineOptions,
        index: usize,
        peers: &[String],
    ) -> Result<String, LoadError> {
        let mut command = Command::new(&options.program);
        command.arg(SUBCOMMAND).args(["--listen", "127.0.0.1:0"]);
        command.arg("--command-bytes").arg(options.command_bytes.to_string());
        command.arg("--nodes").arg(options.nodes.to_string());
        if options.durable {
            command.arg("--file").arg(options.dir.join(format!("bare-{index}.log")));
        }
        for peer in peers {
            command.arg("--peer").arg(peer);
        }
        if let Some(collect_from) = options.pbft {
            command.arg("--pbft").arg(collect_from.to_string());
        }
        command.stdin(Stdio::piped());
        let mut child = Process::spawn(command)?;
        let line = child.wait_ready().unwrap_or_default().to_string();
        self.children.push(child);
        match line.strip_prefix("ready ") {
            Some(address) => Ok(address.to_string()),
            None => Err(LoadError::Child {
                what: format!("baseline process {index} of --limit did not start"),
                cure: "see its error above".to_string(),
            }),
        }
    }
}

impl Drop for Baseline {
    /// Kills the processes in reverse order, because each would report an error if one that it dialed exited
    /// first.
    fn drop(&mut self) {
        self.children.drain(..).rev().for_each(drop);
    }
}
