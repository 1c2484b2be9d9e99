//! `quorate ctl drain`: makes one node hand over every leadership, in all groups and shards.

use super::report::{print_plan, submit};
use crate::exit::Failure;
use crate::output::Output;
use clap::Args;
use quorate_control::members::{Control, Options, Request, Step};
use quorate_core::wire::members::MemberId;
use quorate_runtime::config::{Resolved, units};
use quorate_runtime::http::client::Access;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

/// The arguments of `quorate ctl drain`.
#[derive(Args, Debug)]
pub(crate) struct DrainArgs {
    /// Id of the node [default: the only one in --endpoints, or the node that --config describes]
    #[arg(long, visible_alias = "node", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub id: Option<u32>,
    /// Let the node lead again; a restart does the same
    #[arg(long)]
    undo: bool,
    /// Print the step, and what each group tolerates; change nothing
    #[arg(long)]
    dry_run: bool,
    /// The admin token [default: admin.token_file of the configuration]
    #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// How long to wait for the transfers: seconds, or a duration like 2m
    #[arg(long, value_name = "TIME", default_value_t = 60, value_parser = units::seconds)]
    wait: u64,
}

/// Runs the command on the node with this id, or else on the only endpoint.
pub(crate) fn run(
    args: &DrainArgs,
    id: Option<u32>,
    (addresses, config): (&[String], Option<&Resolved>),
    access: Access,
    output: Output,
) -> Result<(), Failure> {
    let control = Control::at(addresses, access, Duration::from_secs(args.wait));
    let control = Control { config, progress: output.progress(), ..control };
    let request = Request::Drain { node: id.and_then(MemberId::new), undo: args.undo };
    let outcome = submit(&control, &request, &Options { dry_run: args.dry_run, ..Options::default() })?;
    match outcome.plan.steps[..] {
        [Step::Drain { node, led, undo }] if !args.dry_run => output.print(
            || outcome.summary.clone(),
            || match undo {
                true => json!({"node": node, "drained": false}),
                false => json!({"node": node, "drained": true, "handed_over": led}),
            },
        ),
        _ => print_plan(&outcome.plan, output),
    }
    Ok(())
}
