//! `quorate ctl compact`: erases deleted and overwritten data from the files of all members.
//!
//! It first waits until queued writes and the writes of eventually consistent groups have been replicated.
//! Then it starts a compaction on every node, and polls until all have finished. If a member is missing, the
//! others run a *partial* compaction.

use crate::backup::count;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use clap::Args;
use quorate_replica::status::Client;
use quorate_runtime::config::units;
use quorate_runtime::http::client::{Access, ClientError, HTTP_TIMEOUT, in_parallel};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const POLL_PAUSE: Duration = Duration::from_millis(250);
const REPORT_EVERY: Duration = Duration::from_secs(10);
/// While a member is down, a group that commits nothing for this long is given up.
const QUORUM_WAIT: Duration = Duration::from_secs(20);
const BACKUPS: &str = "Backups and exports still hold such data.";

#[derive(Args, Debug)]
pub(crate) struct CompactArgs {
    /// How long to wait: seconds, or a duration like 2h
    #[arg(long, value_name = "TIME", default_value_t = 3600, value_parser = units::seconds)]
    wait: u64,
}

/// A node's answer to `/compaction`.
#[derive(Deserialize)]
struct State {
    node: u32,
    members: Vec<u32>,
    /// The node's incarnation, which changes when it restarts.
    boot: u64,
    /// The number of the node's latest compaction.
    number: u64,
    done: bool,
    /// The groups that the compaction still waits for.
    waiting: Vec<u32>,
    /// What the first of those groups waits for.
    awaited: Option<String>,
    /// One of those groups that has not yet committed anything for the compaction.
    silent: Option<u32>,
    /// An error after which the node tries again.
    failure: Option<String>,
    /// The files that the compaction could not erase. `None` from release 0.3.0, which does not look for such
    /// files.
    kept: Option<Vec<Kept>>,
    #[serde(default)]
    queue: Queue,
    /// The replication progress of each eventually consistent group, by id.
    spreads: BTreeMap<String, Spread>,
}

/// A file that may still hold deleted data.
#[derive(Serialize, Deserialize)]
struct Kept {
    #[serde(skip_deserializing)]
    node: u32,
    file: String,
    why: String,
}

/// The progress of the writes that a node has queued in `deferred.log`: the sequence number of the next one,
/// and that of the oldest without a result.
#[derive(Deserialize, Default)]
struct Queue {
    next: u64,
    oldest: u64,
}

/// How many writes a replica has accepted, and how many of them all its peers have.
#[derive(Deserialize)]
struct Spread {
    written: u64,
    copied: u64,
}

struct Run<'a> {
    access: &'a Access,
    deadline: Instant,
    output: Output,
    /// Every member that any node has listed, because one may join meanwhile.
    members: BTreeSet<u32>,
    /// The nodes that still take part, by address, each with its state when the present step began.
    nodes: BTreeMap<String, State>,
    /// Why the other nodes do not take part.
    failures: Vec<String>,
}

impl Run<'_> {
    /// The members that do not take part.
    fn absent(&self) -> Vec<u32> {
        self.members.iter().copied().filter(|id| self.nodes.values().all(|state| state.node != *id)).collect()
    }

    /// Queries these nodes. With `query` it starts a compaction, and without it only reads their states.
    fn ask(
        &mut self,
        addresses: Vec<String>,
        query: Option<&str>,
    ) -> Result<BTreeMap<String, State>, Failure> {
        let ask = |address: &str| {
            let client = Client::new(address, HTTP_TIMEOUT, self.access);
            query.map_or_else(
                || client.get("/compaction"),
                |query| client.post(&format!("/compaction{query}")),
            )
        };
        let mut states = BTreeMap::new();
        for (reply, address) in in_parallel(&addresses, ask).into_iter().zip(addresses) {
            match reply.map(|reply| serde_json::from_str(&reply.body)) {
                Ok(Ok(state)) => _ = states.insert(address, state),
                Ok(Err(error)) => self.failures.push(format!("{address} sent an invalid answer: {error}")),
                Err(error @ ClientError::Refused { status: 400..500, .. }) => return Err(error.into()),
                Err(error) => self.failures.push(error.to_string()),
            }
        }
        self.members.extend(states.values().flat_map(|state: &State| &state.members));
        Ok(states)
    }

    /// Polls until `lacks` reports nothing for any node, and returns their last states. `lacks` gets a node's
    /// state at the start and now, and describes what the node still has to do. Nodes that are still behind
    /// at the deadline drop out. Returns `None` when the first member drops out, because the others might
    /// wait for it forever.
    fn wait(
        &mut self,
        lacks: impl Fn(&State, &State) -> Option<String>,
    ) -> Result<Option<Vec<State>>, Failure> {
        let (progress, began, was_complete) =
            (self.output.progress(), Instant::now(), self.absent().is_empty());
        let mut report_at = began + REPORT_EVERY;
        loop {
            let (mut states, mut behind) =
                (self.ask(self.nodes.keys().cloned().collect(), None)?, Vec::new());
            let (is_late, needs_quorum) =
                (self.deadline <= Instant::now(), !was_complete && QUORUM_WAIT < began.elapsed());
            self.nodes.retain(|address, first| {
                let Some(state) = states.get(address) else { return false };
                let failure = match (lacks(first, state), state.silent.filter(|_| needs_quorum)) {
                    _ if first.boot != state.boot => "has restarted".into(),
                    (Some(_), Some(group)) => format!("reaches no quorum of group {group}"),
                    (Some(what), None) if is_late => what,
                    (what, _) => {
                        behind.extend(what.map(|what| format!("node {} {what}", state.node)));
                        return true;
                    }
                };
                self.failures.push(format!("node {} {failure}", state.node));
                false
            });
            if behind.is_empty() {
                states.retain(|address, _| self.nodes.contains_key(address));
                return Ok(Some(states.into_values().collect()));
            }
            if was_complete && !self.absent().is_empty() {
                return Ok(None);
            }
            if report_at <= Instant::now() {
                report_at = Instant::now() + REPORT_EVERY;
                behind.iter().for_each(|what| progress(what));
            }
            std::thread::sleep(POLL_PAUSE);
        }
    }

    /// Compacts the nodes that take part, and returns their last states.
    fn compact(&mut self) -> Result<Vec<State>, Failure> {
        if self.absent().is_empty() {
            self.wait(unreplicated)?;
        }
        loop {
            let query = if self.absent().is_empty() { "" } else { "?partial" };
            self.nodes = self.ask(self.nodes.keys().cloned().collect(), Some(query))?;
            let has_lost_one = query.is_empty() && !self.absent().is_empty();
            if !has_lost_one && let Some(states) = self.wait(unfinished)? {
                return Ok(states);
            }
        }
    }
}

/// Describes the writes from before the state `first` that a node has yet to replicate. They must be
/// replicated first, because a deletion that reached a replica after its compaction would leave the data in
/// its files.
fn unreplicated(first: &State, now: &State) -> Option<String> {
    if now.queue.oldest < first.queue.next {
        return Some("waits for the queued writes in its file deferred.log to run".into());
    }
    let is_behind =
        |(id, spread): &(&String, &Spread)| now.spreads.get(*id).is_some_and(|it| it.copied < spread.written);
    first
        .spreads
        .iter()
        .find(is_behind)
        .map(|(id, _)| format!("waits for its writes to reach all members of group {id}"))
}

/// Describes what a node's compaction still has to do, or returns `None` if it has finished.
fn unfinished(first: &State, now: &State) -> Option<String> {
    let awaited = now.awaited.as_ref().map_or(String::new(), |what| format!(" {what}"));
    match (&now.waiting[..], &now.failure) {
        _ if now.done && first.number <= now.number => None,
        ([], None) => Some("is rewriting its files".into()),
        ([], Some(why)) => Some(format!("cannot go on: {why}")),
        ([group], _) => Some(format!("waits for group {group}{awaited}")),
        ([group, ..], _) => {
            Some(format!("waits for {}, such as group {group}{awaited}", count(now.waiting.len(), "group")))
        }
    }
}

fn kept_files(state: State) -> Vec<Kept> {
    let why = "its release does not erase all deleted data; upgrade it".into();
    let kept = state.kept.unwrap_or_else(|| vec![Kept { node: 0, file: "its data directory".into(), why }]);
    kept.into_iter().map(|file| Kept { node: state.node, ..file }).collect()
}

/// `absent` are the members that have not finished.
fn failure(absent: &[u32], reasons: &[String], kept: &[Kept]) -> Failure {
    let files = kept.iter().map(|Kept { node, file, why }| format!("\n  node {node}, {file}: {why}"));
    let files = String::from_iter(files);
    if absent.is_empty() {
        let message = format!(
            "these files may still hold deleted data; deal with them, and repeat the command:{files}"
        );
        return Failure::new(Exit::CheckFailed, message);
    }
    let nodes = Vec::from_iter(absent.iter().map(u32::to_string)).join(", ");
    let reasons = String::from_iter(reasons.iter().map(|why| format!("{why}; ")));
    let more = if kept.is_empty() { "" } else { ". These files may hold deleted data too:" };
    let message = format!(
        "node {nodes} may still hold deleted data, and all members of its eventual classes may hold deleted keys; {reasons}repeat the \
         command when all nodes are up and named{more}{files}"
    );
    Failure::new(Exit::Unhealthy, message)
}

pub(crate) fn run(
    args: &CompactArgs,
    addresses: &[String],
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    let deadline = Instant::now() + Duration::from_secs(args.wait.min(u32::MAX.into()));
    let mut run = Run {
        access,
        deadline,
        output,
        members: BTreeSet::new(),
        nodes: BTreeMap::new(),
        failures: Vec::new(),
    };
    run.nodes = run.ask(addresses.to_vec(), None)?;
    if run.nodes.is_empty() {
        return Err(Failure::new(Exit::NoConnection, run.failures.join("; ")));
    }
    let kept = Vec::from_iter(run.compact()?.into_iter().flat_map(kept_files));
    let absent = run.absent();
    let missing = BTreeSet::from_iter(kept.iter().map(|file| file.node).chain(absent.iter().copied()));
    let done =
        BTreeSet::from_iter(run.nodes.values().map(|state| state.node).filter(|id| !missing.contains(id)));
    output.print(
        || match (done.len(), missing.len()) {
            (nodes, 0) => {
                format!("Deleted and overwritten data is erased from {}. {BACKUPS}", count(nodes, "node"))
            }
            (nodes, others) => {
                format!("The compaction is complete on {nodes} of {}.", count(nodes + others, "node"))
            }
        },
        || json!({"compacted": done, "missing": missing, "kept": kept, "note": BACKUPS}),
    );
    if missing.is_empty() { Ok(()) } else { Err(failure(&absent, &run.failures, &kept)) }
}
