//! Shows the sides of a network split in `quorate ctl status`, and implements `quorate ctl monitor`, which
//! observes a cluster from outside.

use super::activity::parse_window;
use super::exit::{Exit, Failure};
use super::output::Output;
use clap::Args;
use quorate_replica::observations::{Connectivity, Observation};
use quorate_replica::status::{Client, Facts};
use quorate_runtime::http::client::{Access, ClientError, in_parallel};
use serde_json::json;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// A node that takes longer counts as not reached. Nodes keep a report for 10 s, and a round has two such waits.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const INTERVAL_MAX: Duration = Duration::from_secs(5);

#[derive(Args, Debug)]
pub(super) struct MonitorArgs {
    /// The name under which the nodes list this monitor; give each monitor its own
    #[arg(long, default_value = "monitor")]
    name: String,
    /// The time between two rounds, up to 5s
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_window)]
    interval: Duration,
    /// Report once and exit
    #[arg(long)]
    once: bool,
    /// The admin token [default: admin.token_file of the configuration]
    #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
}

/// Merges the connectivity views of the answering nodes.
pub(super) fn merged<'a>(facts: impl Iterator<Item = &'a Facts> + Clone) -> Option<Connectivity> {
    Connectivity::merged(facts.filter_map(|facts| facts.partition.as_ref()))
}

/// The section of `ctl status`. It is empty while all members are linked.
pub(super) fn section(view: Option<&Connectivity>) -> String {
    let lines = view.map(Connectivity::lines).unwrap_or_default();
    lines.iter().fold(String::new(), |text, line| format!("{text}{line}\n"))
}

/// Runs `ctl monitor`: in each round, collects which peers every node reaches, and posts those observations
/// to all nodes. Prints each change, until it is interrupted.
pub(super) fn monitor(
    args: &MonitorArgs,
    addresses: &[String],
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    if INTERVAL_MAX < args.interval {
        let message =
            format!("--interval is {:?}, but nodes keep a report for 10s; use 5s or less", args.interval);
        return Err(Failure::usage(message));
    }
    let (addresses, mut shown): (Vec<&String>, _) = (addresses.iter().collect(), None);
    loop {
        let began = Instant::now();
        let answers =
            in_parallel(&addresses, |address| Client::reader(address, ANSWER_WITHIN, access).status());
        let reached: Vec<_> = addresses
            .iter()
            .zip(&answers)
            .filter_map(|(at, answer)| Some((*at, answer.as_ref().ok()?)))
            .collect();
        let views = reached.iter().filter_map(|(_, facts)| facts.partition.as_ref());
        let observations: Vec<&Observation> = views.filter_map(Connectivity::own).collect();
        let body = json!({ "monitor": args.name, "observations": observations }).to_string();
        let post = |address: &str| {
            Client::new(address, ANSWER_WITHIN, access).post_body("/partition/reports", body.as_bytes())
        };
        let posted = in_parallel(&reached.iter().map(|(address, _)| *address).collect::<Vec<_>>(), post);
        let is_refusal =
            |error: &ClientError| !matches!(error, ClientError::Connect { .. } | ClientError::Unknown { .. });
        if !posted.iter().any(Result::is_ok)
            && let Some(error) = posted.into_iter().filter_map(Result::err).find(is_refusal)
        {
            return Err(error.into());
        }
        let view = merged(reached.iter().map(|(_, facts)| *facts));
        let text = match &view {
            None if args.once => {
                return Err(Failure::new(Exit::NoConnection, "no node answers; is the cluster running?"));
            }
            None => "no node answers\n".to_string(),
            Some(view) if view.is_whole() => "all members are linked\n".to_string(),
            Some(view) => section(Some(view)),
        };
        if shown.as_ref() != Some(&text) {
            output.print(|| text.clone(), || json!({ "partition": view }));
        }
        if args.once {
            return Ok(());
        }
        shown = Some(text);
        std::thread::sleep(args.interval.saturating_sub(began.elapsed()));
    }
}
