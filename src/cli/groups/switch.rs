//! `quorate ctl groups set-protocol`.

use super::{AccessArgs, Target};
use crate::exit::Failure;
use crate::members::report::print_plan;
use crate::output::Output;
use clap::Args;
use quorate_consensus::ProtocolKind;
use quorate_control::members::{Request, Step};
use quorate_runtime::config::groups;
use quorate_runtime::http::token::Token;
use serde_json::json;

/// The arguments of `quorate ctl groups set-protocol`.
#[derive(Args, Debug)]
pub(crate) struct SwitchArgs {
    /// Name of the class
    #[arg(long)]
    pub(super) name: String,
    /// Its new protocol: raft, paxos, multi-paxos, pbft, honeybadger or hierarchical
    #[arg(long, value_name = "PROTOCOL", value_parser = groups::protocol)]
    pub(super) to: ProtocolKind,
    /// Print the steps, and what the class tolerates before and after; change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    trust: super::trust::ChoiceArgs,
    #[command(flatten)]
    pub(super) access: AccessArgs,
}

pub(super) fn run(
    args: &SwitchArgs,
    target: &Target<'_>,
    token: Token,
    output: Output,
) -> Result<(), Failure> {
    let SwitchArgs { name, to, dry_run, trust, access } = args;
    trust.check(name, *to, target, access)?;
    let outcome = target.submit(&Request::Switch(name.clone(), *to), *dry_run, (access, token), output)?;
    if *dry_run {
        print_plan(&outcome.plan, output);
        return Ok(());
    }
    let from =
        if let Some(Step::Switch(_, from, _)) = outcome.plan.steps.last() { Some(*from) } else { None };
    let missing = &outcome.unreached;
    let text = || {
        missing.iter().fold(outcome.summary.clone(), |text, (_, why)| format!("{text}\nnot reached: {why}"))
    };
    output.print(text, || {
        let unreached = missing.iter().map(|(address, why)| json!({ "admin": address, "error": why }));
        json!({
            "outcome": if from.is_some() { "switched" } else { "unchanged" },
            "name": name,
            "from": from.map(ProtocolKind::name),
            "protocol": to.name(),
            "version": outcome.catalog.as_ref().map(|catalog| catalog.version),
            "unreached": unreached.collect::<Vec<_>>(),
        })
    });
    Ok(())
}
