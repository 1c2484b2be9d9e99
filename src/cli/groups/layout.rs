//! `quorate ctl groups resize` and `rebalance`.

use super::{AccessArgs, Target};
use crate::exit::Failure;
use crate::members::report::{print_plan, with_warnings};
use crate::output::Output;
use clap::Args;
use quorate_control::members::Request;
use quorate_core::wire::members::MemberId;
use quorate_runtime::config::groups;
use quorate_runtime::http::token::Token;
use serde_json::json;

/// The arguments of `quorate ctl groups resize`.
#[derive(Args, Debug)]
pub(crate) struct ResizeArgs {
    /// Name of the class, or `default`
    #[arg(long)]
    pub(super) name: String,
    /// The new number of partitions, 1 to 256 [default: as it is]
    #[arg(long, value_name = "K", value_parser = groups::partitions)]
    pub(super) partitions: Option<u32>,
    /// Keep each partition on this many nodes, or on `all` [default: as it is]
    #[arg(long, value_name = "R", value_parser = replicas)]
    pub(super) replicas: Option<u8>,
    /// With zero trust: let only these nodes copy the keys, to exclude one that disturbs the resize; comma-separated [default: all]
    #[arg(long, value_name = "IDS", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) trust_nodes: Vec<u32>,
    #[command(flatten)]
    pub(super) how: HowArgs,
}

/// The arguments of `quorate ctl groups rebalance`, which `resize` and `ctl trust` have too.
#[derive(Args, Debug)]
pub(crate) struct HowArgs {
    /// Print the steps; change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) access: AccessArgs,
}

fn replicas(text: &str) -> Result<u8, String> {
    if text.trim().eq_ignore_ascii_case("all") { Ok(0) } else { crate::init::topology::replicas(text) }
}

impl ResizeArgs {
    pub(super) fn request(&self) -> Request {
        let trusted = self.trust_nodes.iter().copied().filter_map(MemberId::new).collect();
        Request::Resize {
            name: self.name.clone(),
            partitions: self.partitions,
            replicas: self.replicas,
            trusted,
        }
    }
}

pub(super) fn run(
    request: &Request,
    how: &HowArgs,
    target: &Target<'_>,
    token: Token,
    output: Output,
) -> Result<(), Failure> {
    let outcome = target.submit(request, how.dry_run, (&how.access, token), output)?;
    let (plan, version) = (&outcome.plan, outcome.catalog.as_ref().map(|catalog| catalog.version));
    match how.dry_run {
        true => print_plan(plan, output),
        false => output.print(
            || with_warnings(outcome.summary.clone(), plan),
            || json!({ "outcome": if plan.steps.is_empty() { "unchanged" } else { "changed" }, "version": version, "warnings": plan.warnings }),
        ),
    }
    Ok(())
}
