//! `quorate ctl groups set-protocol`.

use super::change::connect;
use super::{AccessArgs, Target};
use crate::exit::Failure;
use crate::output::Output;
use clap::Args;
use quorate_core::protocol::ProtocolKind;
use quorate_node::control::members::switch::{Switched, set_protocol};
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
    #[command(flatten)]
    pub(super) access: AccessArgs,
}

pub(super) fn run(
    args: &SwitchArgs,
    target: &Target<'_>,
    token: Token,
    output: Output,
) -> Result<(), Failure> {
    let SwitchArgs { name, to, access } = args;
    let survey = target.survey(to.capabilities().is_byzantine(), access)?;
    // What can be refused is refused before the operator's key is needed.
    let class = survey.catalog.named(name);
    if class.is_none_or(|class| !class.is_switching()) {
        let begun = survey.catalog.begin_switch(name, *to, &survey.cluster);
        begun.map_err(quorate_node::control::members::Failure::from)?;
    }
    let driver = connect(&survey, target, access, token, output)?;
    let Switched { catalog, from } = set_protocol(&driver, &survey, name, *to)?;
    let answers = driver.hand_out(&catalog, &format!("?group={name}"), driver.needed);
    let missing = answers.missing(&survey.addresses);
    let text = || {
        let what = match from {
            Some(from) => format!("switched from {} to {}", from.name(), to.name()),
            None => format!("already runs {}", to.name()),
        };
        let unreached: String = missing.iter().map(|(_, why)| format!("\nnot reached: {why}")).collect();
        format!("{name}: {what}{unreached}")
    };
    output.print(text, || {
        let unreached = missing.iter().map(|(address, why)| json!({ "admin": address, "error": why }));
        json!({
            "outcome": if from.is_some() { "switched" } else { "unchanged" },
            "name": name,
            "from": from.map(ProtocolKind::name),
            "protocol": to.name(),
            "version": catalog.version,
            "unreached": unreached.collect::<Vec<_>>(),
        })
    });
    Ok(())
}
