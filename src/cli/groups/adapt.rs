//! `quorate ctl adapt`: shows the settings that the nodes have tuned by themselves, and grants or revokes a
//! *permit*: the operator's advance approval for them to switch a class's protocol.

use super::change::connect;
use super::{AccessArgs, Target};
use crate::audit::from_any;
use crate::exit::Failure;
use crate::output::{Output, columns};
use clap::{Args, Subcommand};
use quorate_consensus::ProtocolKind;
use quorate_control::members::{blocking, permit};
use quorate_replica::status::Client;
use quorate_runtime::config::groups;
use quorate_runtime::http::client::{Access, HTTP_TIMEOUT};
use quorate_runtime::http::token::Token;
use serde_json::{Value, json};
use std::path::PathBuf;

/// The subcommands of `quorate ctl adapt`.
#[derive(Subcommand, Debug)]
pub(crate) enum AdaptAsk {
    /// Show each node's timeouts, batch settings, read replicas and next permitted switch
    Status,
    /// Let the nodes switch a class's protocol by themselves when they see a reason; replaces any earlier permit
    Permit(PermitArgs),
    /// Withdraw the permit
    Revoke(RevokeArgs),
}

#[derive(Args, Debug)]
pub(crate) struct PermitArgs {
    /// Name of the class
    #[arg(long)]
    name: String,
    /// The protocol that it may switch to: pbft or honeybadger
    #[arg(long, value_name = "PROTOCOL", value_parser = groups::protocol)]
    to: ProtocolKind,
    /// How often it may go there and back, if both protocols are Byzantine-tolerant
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=16))]
    rounds: u8,
    #[command(flatten)]
    trust: super::trust::ChoiceArgs,
    #[command(flatten)]
    access: AccessArgs,
}

#[derive(Args, Debug)]
pub(crate) struct RevokeArgs {
    #[command(flatten)]
    access: AccessArgs,
}

pub(crate) fn run(
    ask: Option<&AdaptAsk>,
    target: &Target<'_>,
    token: impl FnOnce(Option<&PathBuf>) -> Result<Token, Failure>,
    output: Output,
) -> Result<(), Failure> {
    match ask {
        None | Some(AdaptAsk::Status) => return status(target.addresses, target.access, output),
        Some(AdaptAsk::Permit(PermitArgs { name, to, rounds, trust, access })) => {
            trust.check(name, *to, target, access)?;
            let survey = target.survey(true, access)?;
            let switches = permit::plan(&survey, name, *to, usize::from(*rounds))?;
            let token = token(access.token_file.as_ref())?;
            let driver = connect(&survey, target, access, token.clone(), output)?;
            blocking::permit(&driver, &survey, name, &switches)?;
            target.renew_spares(access, token, output);
            let protocols: Vec<&str> = switches.iter().map(|(protocol, _)| protocol.name()).collect();
            let text = || format!("{name} may switch to {}", protocols.join(", then to "));
            output
                .print(text, || json!({ "outcome": "permitted", "name": name, "switches": switches.len() }));
        }
        Some(AdaptAsk::Revoke(RevokeArgs { access })) => {
            let survey = target.survey(false, access)?;
            // A cluster that has never had a signed catalog has no permit.
            if survey.is_signed {
                let token = token(access.token_file.as_ref())?;
                blocking::revoke(&connect(&survey, target, access, token.clone(), output)?, &survey)?;
                target.renew_spares(access, token, output);
            }
            output.print(|| "no switch is permitted".to_string(), || json!({ "outcome": "revoked" }));
        }
    }
    Ok(())
}

fn status(addresses: &[String], access: &Access, output: Output) -> Result<(), Failure> {
    let ask = |address: &str| {
        let reply = Client::reader(address, HTTP_TIMEOUT, access).get("/adapt")?;
        Ok(serde_json::from_str::<Value>(&reply.body).unwrap_or_default())
    };
    let mut nodes: Vec<Value> = addresses.iter().filter_map(|address| ask(address).ok()).collect();
    if nodes.is_empty() {
        nodes.push(from_any(addresses, ask)?);
    }
    output.print(|| describe(&nodes), || json!({ "nodes": nodes }));
    Ok(())
}

fn describe(nodes: &[Value]) -> String {
    use crate::healing::cell;
    let mut rows = vec![
        ["NODE", "CLASS", "TIMEOUT_MS", "BATCHING", "READ_REPLICA", "NEXT_SWITCH"].map(String::from).to_vec(),
    ];
    for node in nodes {
        for class in node["classes"].as_array().into_iter().flatten() {
            let permit = Some(&node["permit"]).filter(|permit| permit["class"] == class["name"]);
            let switch =
                permit.map_or("-".into(), |it| format!("{} on {}", cell(&it["to"]), cell(&it["when"])));
            let fields = ["name", "timeout_ms", "batching", "read_replica"].map(|field| cell(&class[field]));
            rows.push([cell(&node["node"])].into_iter().chain(fields).chain([switch]).collect());
        }
    }
    columns(&rows)
}
