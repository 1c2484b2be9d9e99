//! `quorate ctl groups set-quota`.

use super::{AccessArgs, Target};
use crate::exit::Failure;
use crate::members::report::print_plan;
use crate::output::Output;
use clap::Args;
use clap::builder::PossibleValuesParser;
use quorate_control::members::{Request, Step};
use quorate_core::machine::quota::Eviction;
use quorate_runtime::config::units;
use quorate_runtime::http::token::Token;
use serde_json::json;

/// The arguments of `quorate ctl groups set-quota`.
#[derive(Args, Debug)]
pub(crate) struct QuotaArgs {
    /// Name of the class, or `default`
    #[arg(long)]
    pub(super) name: String,
    /// Memory quota of all its partitions together, like 512MiB; 0 for no limit
    #[arg(long, value_name = "SIZE", value_parser = units::size)]
    pub(super) maxmemory: u64,
    /// Which keys a full class deletes [default: as before, at first noeviction]
    #[arg(long, value_name = "POLICY", value_parser = PossibleValuesParser::new(Eviction::ALL.map(|it| it.1)))]
    pub(super) maxmemory_policy: Option<String>,
    /// Print the steps; change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pub(super) access: AccessArgs,
}

pub(super) fn run(
    args: &QuotaArgs,
    target: &Target<'_>,
    token: Token,
    output: Output,
) -> Result<(), Failure> {
    let QuotaArgs { name, maxmemory, maxmemory_policy, dry_run, access } = args;
    let policy = maxmemory_policy
        .as_ref()
        .and_then(|typed| Eviction::ALL.iter().find(|it| it.1.eq_ignore_ascii_case(typed)));
    let outcome = target.submit(
        &Request::Quota(name.clone(), *maxmemory, policy.map(|it| it.0)),
        *dry_run,
        (access, token),
        output,
    )?;
    if *dry_run {
        print_plan(&outcome.plan, output);
        return Ok(());
    }
    let has_changed = outcome.plan.steps.iter().any(|step| matches!(step, Step::Set(_)));
    output.print(
        || outcome.summary.clone(),
        || {
            json!({
                "outcome": if has_changed { "changed" } else { "unchanged" },
                "name": name,
                "maxmemory": maxmemory,
                "version": outcome.catalog.as_ref().map(|catalog| catalog.version),
            })
        },
    );
    Ok(())
}
