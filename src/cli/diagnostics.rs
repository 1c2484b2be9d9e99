//! `quorate ctl profile` and `quorate ctl debug-bundle`.

use crate::bundle::{self, Entry};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use clap::Args;
use quorate_replica::status::Client;
use quorate_runtime::config::units;
use quorate_runtime::http::client::{Access, HTTP_TIMEOUT, in_parallel};
use quorate_runtime::http::token::Token;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The admin paths that a debug bundle collects, each with its file name. `/evidence` is left out, because a
/// proof can hold the commands of clients.
const COLLECTED: [(&str, &str); 15] = [
    ("/statusz", "status.json"),
    ("/host", "host.json"),
    ("/log", "log.txt"),
    ("/metrics", "metrics.txt"),
    ("/readyz?verbose", "ready.txt"),
    ("/history", "history.json"),
    ("/sample", "stages.json"),
    ("/groups", "groups.json"),
    ("/members", "members.json"),
    ("/tolerance", "tolerance.json"),
    ("/healing?local", "healing.json"),
    ("/suspects", "suspects.json"),
    ("/adapt", "adapt.json"),
    ("/overview", "overview.json"),
    ("/audit?local&limit=1000", "audit.json"),
];

#[derive(Args, Debug)]
pub(crate) struct ProfileArgs {
    /// The node's id [default: the only node of --endpoints, else the leader of group 1]
    #[arg(long, value_name = "N")]
    node: Option<u32>,
    /// How long to sample, up to 5min
    #[arg(long, short = 't', default_value = "10s", value_parser = units::duration_or_seconds, value_name = "TIME")]
    duration: Duration,
    /// Where to write the graph. A name that ends in .folded gets the stacks as text
    #[arg(long, default_value = "flamegraph.svg", value_name = "FILE")]
    to: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct DebugArgs {
    /// Where to write the archive
    #[arg(long, default_value = "quorate-debug.tar", value_name = "FILE")]
    to: PathBuf,
}

pub(crate) fn profile(
    args: &ProfileArgs,
    addresses: &[String],
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    let is_meant = |address: &str| {
        let client = Client::reader(address, HTTP_TIMEOUT, access);
        match args.node {
            Some(id) => client
                .get("/host")
                .map(|reply| serde_json::from_str::<Value>(&reply.body).is_ok_and(|it| it["node"] == id)),
            None => client.status().map(|facts| addresses.len() == 1 || facts.leader == Some(facts.node)),
        }
    };
    let answers = in_parallel(addresses, is_meant);
    let Some(address) = answers.iter().position(|it| matches!(it, Ok(true))).map(|at| &addresses[at]) else {
        let which = args.node.map_or("leads".into(), |id| format!("has the id {id}"));
        let unknown = Failure::usage(format!(
            "no node {which}; pass --node with an id that `quorate ctl members` lists"
        ));
        return Err(answers.into_iter().find_map(Result::err).map_or(unknown, Failure::from));
    };
    output.progress()(&format!("Sampling {address} for {}.", units::show_duration(args.duration)));
    let client = Client::new(address, args.duration.saturating_add(6 * HTTP_TIMEOUT), access);
    let stacks = client.post(&format!("/profile?ms={}", args.duration.as_millis()))?.body;
    let (graph, samples) = crate::flame_graph::draw(&format!("CPU of {address}"), &stacks);
    let content = if args.to.extension().is_some_and(|it| it == "folded") { stacks } else { graph };
    std::fs::write(&args.to, content).map_err(|error| Failure::io(&args.to, "write it", &error))?;
    let idle = if samples == 0 { "; the node is idle, so repeat this under load" } else { "" };
    output.print(
        || format!("{}: {samples} samples{idle}", args.to.display()),
        || json!({"file": args.to, "samples": samples}),
    );
    Ok(())
}

pub(crate) fn collect(
    args: &DebugArgs,
    addresses: &[String],
    access: &Access,
    token: Option<Token>,
    output: Output,
) -> Result<(), Failure> {
    output.progress()(&format!("Asking {}.", addresses.join(", ")));
    let file = |name: String, text: String| Entry {
        path: Path::new("quorate-debug").join(name),
        mode: 0o644,
        content: bundle::Content::Bytes(text.into()),
    };
    // The log needs the admin token.
    let access = token.map_or_else(|| access.clone(), |token| access.with_read_token(token));
    let ask = |address: &str| {
        let (client, mut found) = (Client::reader(address, HTTP_TIMEOUT, &access), Vec::new());
        for (path, name) in COLLECTED {
            match client.look(path) {
                Ok(reply) if matches!(reply.status, 200 | 503) => {
                    found.push(Ok(file(format!("{}/{name}", address.replace([':', '/'], "_")), reply.body)))
                }
                Ok(reply) => found
                    .push(Err(format!("{address}{path}: {}", reply.body.lines().next().unwrap_or_default()))),
                Err(error) if found.is_empty() => return vec![Err(error.to_string())],
                Err(error) => found.push(Err(format!("{path}: {error}"))),
            }
        }
        found
    };
    let (mut entries, mut missing) = (Vec::new(), Vec::new());
    for found in in_parallel(addresses, ask).into_iter().flatten() {
        match found {
            Ok(entry) => entries.push(entry),
            Err(why) => missing.push(why),
        }
    }
    let (files, gaps) =
        (entries.len(), String::from_iter(missing.iter().map(|why| format!("\nMissing: {why}"))));
    if files == 0 {
        return Err(Failure::new(Exit::NoConnection, format!("no node gave anything: {}", missing[0])));
    }
    entries.push(file(
        "README.txt".into(),
        format!("Collected by quorate {}.{gaps}\n", env!("CARGO_PKG_VERSION")),
    ));
    bundle::write(&args.to, &entries)?;
    let text = || {
        format!(
            "{}: {files} files. They name hosts, users and key prefixes, but no secrets or values.{gaps}",
            args.to.display()
        )
    };
    output.print(text, || json!({"file": args.to, "files": files, "missing": missing}));
    Ok(())
}
