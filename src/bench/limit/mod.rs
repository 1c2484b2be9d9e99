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

/// A running bare machine.
pub struct Baseline {
    children: Vec<Process>,
    leader: String,
}

/// The settings of a hardware baseline run.
#[derive(Clone, Debug)]
pub struct BaselineOptions {
    /// The program that knows the subcommand.
    pub program: PathBuf,
    /// The directory that the processes write to.
    pub dir: PathBuf,
    /// The number of processes.
    pub nodes: usize,
    /// They talk as PBFT's replicas do, which collect votes from so many on; else as Raft's.
    pub pbft: Option<usize>,
    /// Whether the processes write commands to disk.
    pub durable: bool,
    /// The size of each command, in bytes.
    pub command_bytes: usize,
}

impl Baseline {
    /// Starts all processes, last the one that leads. It connects to all others; and of PBFT each to those before it, too.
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
    /// Nothing of it need survive. Who was started last ends first: it would complain about those that it has connected to.
    fn drop(&mut self) {
        self.children.drain(..).rev().for_each(drop);
    }
}
