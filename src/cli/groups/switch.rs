//! `quorate ctl groups set-protocol`.

use super::{AccessArgs, Target};
use crate::exit::Failure;
use crate::members::report::{print_plan, submit};
use crate::operator_key::load;
use crate::output::Output;
use clap::Args;
use quorate_core::protocol::ProtocolKind;
use quorate_node::control::members::{Control, Options, Request, Signer, Step};
use quorate_runtime::config::groups;
use quorate_runtime::http::token::Token;
use serde_json::json;

/// The arguments of `quorate ctl groups set-protocol`.
#[derive(Args, Debug)]
pub(crate) struct SwitchArgs {
    /// Name of the group
    #[arg(long)]
    name: String,
    /// Its new protocol: raft, paxos, multi-paxos, pbft or honeybadger
    #[arg(long, value_name = "PROTOCOL", value_parser = groups::protocol)]
    to: ProtocolKind,
    /// Print the steps, and what the group tolerates before and after; change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pub(super) access: AccessArgs,
}

pub(super) fn run(
    args: &SwitchArgs,
    target: &Target<'_>,
    token: Token,
    output: Output,
) -> Result<(), Failure> {
    let SwitchArgs { name, to, dry_run, access } = args;
    let key_file =
        access.operator_key.clone().or(target.config_file.map(|file| file.with_file_name("operator.key")));
    let load = key_file.map(|file| move || load(&file));
    let signer = load.as_ref().map_or(Signer::None, |load| Signer::Load(load));
    let control = Control {
        config: target.config,
        signer,
        progress: output.progress(),
        ..Control::at(target.addresses, token, access.wait())
    };
    let outcome = submit(
        &control,
        &Request::Switch(name.clone(), *to),
        &Options { dry_run: *dry_run, ..Options::default() },
    )?;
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
