//! `quorate ctl compact`: erases deleted and overwritten data from the files of all members.

use crate::backup::count;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use clap::Args;
use quorate_node::status::Client;
use quorate_runtime::config::units;
use quorate_runtime::http::client::{ClientError, PATIENCE, in_parallel};
use quorate_runtime::http::token::Token;
use serde::Deserialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const POLL_PAUSE: Duration = Duration::from_millis(250);
const REPORT_EVERY: Duration = Duration::from_secs(10);
const BACKUPS: &str = "Backups and exports still hold such data.";

#[derive(Args, Debug)]
pub(crate) struct CompactArgs {
    /// How long to wait: seconds, or a duration like 2h
    #[arg(long, value_name = "TIME", default_value_t = 3600, value_parser = units::seconds)]
    wait: u64,
}

/// A node's answer.
#[derive(Deserialize)]
struct State {
    node: u32,
    members: Vec<u32>,
    boot: u64,
    number: u64,
    done: bool,
    waiting: Vec<u32>,
    /// By eventual group.
    spreads: BTreeMap<String, Spread>,
}

/// How many of a replica's own writes all its peers have.
#[derive(Deserialize)]
struct Spread {
    written: u64,
    copied: u64,
}

struct Run<'a> {
    token: &'a Token,
    deadline: Instant,
    output: Output,
    /// The nodes that still take part, by address, each with its state when the present step began.
    nodes: BTreeMap<String, State>,
    /// Why the others do not.
    failures: Vec<String>,
}

impl Run<'_> {
    /// Without `query` it only reads.
    fn ask(
        &mut self,
        addresses: Vec<String>,
        query: Option<&str>,
    ) -> Result<BTreeMap<String, State>, Failure> {
        let ask = |address: &str| {
            let client = Client::new(address, PATIENCE, Some(self.token.clone()));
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
        Ok(states)
    }

    /// Polls until no node `lacks` anything. Those that still do at the deadline leave.
    fn wait(&mut self, lacks: impl Fn(&State, &State) -> Option<String>) -> Result<(), Failure> {
        let (progress, mut report_at) = (self.output.progress(), Instant::now() + REPORT_EVERY);
        loop {
            let (states, mut behind) =
                (self.ask(self.nodes.keys().cloned().collect(), None)?, BTreeMap::new());
            self.nodes.retain(|address, first| {
                let Some(state) = states.get(address) else { return false };
                behind.extend(
                    lacks(first, state).map(|what| (address.clone(), format!("node {} {what}", state.node))),
                );
                self.failures
                    .extend((first.boot != state.boot).then(|| format!("node {} has restarted", state.node)));
                first.boot == state.boot
            });
            behind.retain(|address, _| self.nodes.contains_key(address));
            if behind.is_empty() || self.deadline <= Instant::now() {
                self.nodes.retain(|address, _| !behind.contains_key(address));
                self.failures.extend(behind.into_values());
                return Ok(());
            }
            if report_at <= Instant::now() {
                report_at = Instant::now() + REPORT_EVERY;
                behind.values().for_each(|what| progress(what));
            }
            std::thread::sleep(POLL_PAUSE);
        }
    }
}

fn unshared(first: &State, now: &State) -> Option<String> {
    let is_behind =
        |(id, spread): &(&String, &Spread)| now.spreads.get(*id).is_some_and(|it| it.copied < spread.written);
    first
        .spreads
        .iter()
        .find(is_behind)
        .map(|(id, _)| format!("waits for its writes to reach all members of group {id}"))
}

fn unfinished(first: &State, now: &State) -> Option<String> {
    match &now.waiting[..] {
        _ if now.done && first.number <= now.number => None,
        [] => Some("is rewriting its files".into()),
        [group] => Some(format!("waits for group {group}")),
        [group, ..] => {
            Some(format!("waits for {}, such as group {group}", count(now.waiting.len(), "group")))
        }
    }
}

pub(crate) fn run(
    args: &CompactArgs,
    addresses: &[String],
    token: &Token,
    output: Output,
) -> Result<(), Failure> {
    let deadline = Instant::now() + Duration::from_secs(args.wait.min(u32::MAX.into()));
    let mut run = Run { token, deadline, output, nodes: BTreeMap::new(), failures: Vec::new() };
    run.nodes = run.ask(addresses.to_vec(), None)?;
    if run.nodes.is_empty() {
        return Err(Failure::new(Exit::NoConnection, run.failures.join("; ")));
    }
    let members = BTreeSet::from_iter(run.nodes.values().flat_map(|state| state.members.clone()));
    let absent = |run: &Run<'_>| {
        Vec::from_iter(members.iter().copied().filter(|id| run.nodes.values().all(|state| state.node != *id)))
    };
    if absent(&run).is_empty() {
        run.wait(unshared)?;
    }
    let query = if absent(&run).is_empty() { "" } else { "?partial" };
    run.nodes = run.ask(run.nodes.keys().cloned().collect(), Some(query))?;
    run.wait(unfinished)?;
    let (done, missing) = (BTreeSet::from_iter(run.nodes.values().map(|state| state.node)), absent(&run));
    output.print(
        || match done.len() {
            0 => "No node has finished.".into(),
            nodes => {
                format!("Deleted and overwritten data is erased from {}. {BACKUPS}", count(nodes, "node"))
            }
        },
        || json!({"compacted": done, "missing": missing, "note": BACKUPS}),
    );
    if missing.is_empty() {
        return Ok(());
    }
    let nodes = Vec::from_iter(missing.iter().map(u32::to_string)).join(", ");
    let reasons = String::from_iter(run.failures.iter().map(|why| format!("{why}; ")));
    let message = format!(
        "node {nodes} may still hold such data, and all members of its eventual classes may hold deleted keys; {reasons}repeat the \
         command when all nodes are up and named"
    );
    Err(Failure::new(Exit::Unhealthy, message))
}
