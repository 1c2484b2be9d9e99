//! What this host could do at best: as many processes as the cluster has nodes do what any replicated write must do, and no more.
//!
//! One process receives commands, all append and sync (group commit), and tell each other what the replicas of the cluster's protocol must:
//! see `raft` and `pbft`. A node's figure is printed as a share of this one, measured in the same run with the same load, because a
//! machine's mood moves both.

mod clients;
mod log;
pub mod node;
pub(super) mod pbft;
mod raft;

use super::error::LoadError;
use super::lines::lines_of;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// A process must serve within this time.
const READY_WITHIN: Duration = Duration::from_secs(30);
/// The hidden subcommand that such a process runs.
pub const SUBCOMMAND: &str = "limit-node";

/// A running bare machine.
pub struct Bare {
    children: Vec<Child>,
    leader: String,
}

/// What is wanted.
#[derive(Clone, Debug)]
pub struct BareOptions {
    /// The program that knows the subcommand.
    pub program: PathBuf,
    /// Where it writes.
    pub dir: PathBuf,
    /// How many processes.
    pub nodes: usize,
    /// They talk as PBFT's replicas do, which collect votes from so many on; else as Raft's.
    pub pbft: Option<usize>,
    /// Whether they write.
    pub durable: bool,
    /// Bytes of every command.
    pub command_bytes: usize,
}

impl Bare {
    /// Starts all processes, last the one that leads. It connects to all others; and of PBFT each to those before it, too.
    pub fn start(options: &BareOptions) -> Result<Bare, LoadError> {
        let mut bare = Bare { children: Vec::new(), leader: String::new() };
        let mut others = Vec::new();
        for index in 1..options.nodes {
            let peers = if options.pbft.is_some() { &others[..] } else { &[] };
            others.push(bare.spawn(options, index, peers)?);
        }
        bare.leader = bare.spawn(options, 0, &others)?;
        Ok(bare)
    }

    /// Where clients connect.
    pub fn endpoint(&self) -> &str {
        &self.leader
    }

    /// The processes.
    pub fn processes(&self) -> Vec<u32> {
        self.children.iter().map(Child::id).collect()
    }

    fn spawn(&mut self, options: &BareOptions, index: usize, peers: &[String]) -> Result<String, LoadError> {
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
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let child = command.spawn().map_err(|source| LoadError::file(&options.program, "run it", source))?;
        self.children.push(child);
        let child = self.children.last_mut().expect("just pushed");
        let line = lines_of(child).recv_timeout(READY_WITHIN).unwrap_or_default();
        match line.strip_prefix("ready ") {
            Some(address) => Ok(address.to_string()),
            None => Err(LoadError::Child {
                what: format!("baseline process {index} of --limit did not start"),
                cure: "see its error above".to_string(),
            }),
        }
    }
}

impl Drop for Bare {
    /// Nothing of it need survive. Who was started last ends first: it would complain about those that it has connected to.
    fn drop(&mut self) {
        for child in self.children.iter_mut().rev() {
            // Both fail only when it has ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
        self.children.clear();
    }
}

/// Removes what a bare machine has written.
pub fn clean(dir: &Path, nodes: usize) {
    for index in 0..nodes {
        // The directory goes as a whole when this fails.
        let _ = std::fs::remove_file(dir.join(format!("bare-{index}.log")));
    }
}
