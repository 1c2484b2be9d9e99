//! The parts of `quorate ctl` for a cluster of organisations: `--propose`, `submit` and `organisations`.

use super::{print_proposal, read_profile, read_proposal};
use crate::exit::Failure;
use crate::files::write_new;
use crate::groups::Target;
use crate::operator_key::read_key;
use crate::output::{Output, columns};
use clap::{Args, Subcommand};
use quorate_catalog::organisations::{Organisation, Organisations};
use quorate_control::members::Control;
use quorate_control::organisations::Change;
use quorate_control::organisations::profile::Profile;
use quorate_core::base::hex::to_hex;
use quorate_replica::sync::env::block_on;
use quorate_runtime::config::units;
use quorate_runtime::http::token::{Token, key_in};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

const WAIT_SECONDS: u64 = 600;

#[derive(Args, Debug)]
#[command(next_help_heading = "A cluster of organisations")]
pub(crate) struct ProposeArgs {
    /// Change nothing, but write the change to this file, for the organisations to sign
    #[arg(long, global = true, value_name = "FILE")]
    pub propose: Option<PathBuf>,
    /// With --propose: how long the proposal stays valid, at most 90d
    #[arg(long, global = true, value_name = "TIME", default_value = "7d", value_parser = units::seconds)]
    expires_in: u64,
}

#[derive(Args, Debug)]
pub(crate) struct SubmitArgs {
    /// The proposal, or several copies of it that different organisations have signed
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// How long to wait for each step: seconds, or a duration like 2m
    #[arg(long, value_name = "TIME", default_value_t = WAIT_SECONDS, value_parser = units::seconds)]
    wait: u64,
}

#[derive(Subcommand, Debug)]
pub(crate) enum OrganisationsAsk {
    /// List the organisations with their keys, nodes and native clients
    List,
    /// With --propose: admit, update or expel organisations, or change the threshold
    #[command(group = clap::ArgGroup::new("what").args(["admit", "expel", "threshold"]).multiple(true).required(true))]
    Change {
        /// The public file of a new organisation, or a member's new one with other keys, nodes or clients (repeatable)
        #[arg(long, value_name = "FILE")]
        admit: Vec<PathBuf>,
        /// The name of an organisation to remove, with its nodes and native clients (repeatable)
        #[arg(long, value_name = "NAME")]
        expel: Vec<String>,
        /// How many organisations must approve later changes [default: unchanged]
        #[arg(long, value_name = "M")]
        threshold: Option<u8>,
        /// Number of Byzantine nodes to tolerate afterwards [default: unchanged]
        #[arg(long = "f", value_name = "F")]
        faulty: Option<u8>,
    },
    /// Hand a zero-trust PBFT cluster from its operator key to organisations, for good
    Enable {
        /// How many organisations must approve a change
        #[arg(long, value_name = "M")]
        threshold: u8,
        /// The operator's private key
        #[arg(long, env = "QUORATE_OPERATOR_KEY", value_name = "FILE")]
        operator_key: PathBuf,
        /// The public file of each organisation, from `quorate org create --config`
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
}

fn profiles(files: &[PathBuf]) -> Result<Vec<Profile>, Failure> {
    files.iter().map(|file| read_profile(file)).collect()
}

impl OrganisationsAsk {
    pub fn change(&self) -> Result<Option<Change>, Failure> {
        let OrganisationsAsk::Change { admit, expel, threshold, faulty } = self else { return Ok(None) };
        Ok(Some(Change::Organisations {
            threshold: *threshold,
            f: *faulty,
            expel: expel.clone(),
            admit: profiles(admit)?,
        }))
    }
}

fn control<'a>(
    target: &Target<'a>,
    token: Token,
    seconds: u64,
    output: Output,
) -> Result<Control<'a>, Failure> {
    let config = target
        .config
        .ok_or_else(|| Failure::usage("this command needs your node's configuration; pass --config FILE"))?;
    let plain = Control::new(
        config,
        target.access.with_token(token),
        Duration::from_secs(seconds.min(u32::MAX.into())),
    );
    Ok(Control { endpoints: target.addresses, progress: output.progress(), ..plain })
}

/// Writes the proposal of a change, if `--propose` asks for that and the cluster `is_governed`. Otherwise it says why not.
pub(crate) fn propose(
    args: &ProposeArgs,
    (change, is_governed): (Option<Change>, bool),
    (target, token): (&Target<'_>, Token),
    output: Output,
) -> Result<(), Failure> {
    let (change, file) = match (change, &args.propose) {
        _ if !is_governed => {
            return Err(Failure::usage(
                "no organisations govern this cluster, or --config is not that of your own node; see `quorate org`",
            ));
        }
        (None, _) => {
            return Err(Failure::usage(
                "this command makes no change that organisations approve; leave out --propose",
            ));
        }
        (_, None) => {
            return Err(Failure::usage(
                "organisations govern this cluster, and must approve the change; add --propose FILE",
            ));
        }
        (Some(change), Some(file)) => (change, file),
    };
    let proposal =
        block_on(control(target, token, 10, output)?.propose(change, Duration::from_secs(args.expires_in)))?;
    write_new(file, &proposal.to_toml(), 0o644)?;
    let file = crate::bundle::quoted(file);
    let advice = format!(
        "Have the organisations run `quorate proposal sign {file}`. Then run `quorate ctl submit {file}`."
    );
    print_proposal(&proposal, &advice, output);
    Ok(())
}

pub(crate) fn submit(
    args: &SubmitArgs,
    target: &Target<'_>,
    token: Token,
    output: Output,
) -> Result<(), Failure> {
    let mut proposal = read_proposal(&args.files[0])?;
    for file in &args.files[1..] {
        proposal.merge(read_proposal(file)?)?;
    }
    let members = block_on(control(target, token, args.wait, output)?.submit_proposal(&proposal))?;
    let ids = Vec::from_iter(members.nodes().iter().map(|position| members.id_at(position).get()));
    output.print(
        || format!("{}\nIt has been carried out.", proposal.describe()),
        || json!({ "id": to_hex(&proposal.id()), "epoch": members.epoch, "members": ids }),
    );
    Ok(())
}

pub(crate) fn run(
    ask: Option<&OrganisationsAsk>,
    target: &Target<'_>,
    token: Token,
    output: Output,
) -> Result<(), Failure> {
    let has_delegate = key_in(&token).is_some();
    let control = control(target, token, 60, output)?;
    let organisations = match ask {
        Some(OrganisationsAsk::Enable { .. }) if !has_delegate => {
            return Err(Failure::usage(
                "pass --config of a node for which `quorate org create --config` has run",
            ));
        }
        Some(OrganisationsAsk::Enable { threshold, operator_key, files }) => {
            block_on(control.hand_over(read_key(operator_key)?, *threshold, profiles(files)?))?
        }
        _ => (block_on(control.governed())?.1.organisations().cloned())
            .ok_or_else(|| Failure::usage("no organisations govern this cluster; it has one operator key"))?,
    };
    print(&organisations, output);
    Ok(())
}

fn print(Organisations { threshold, all }: &Organisations, output: Output) {
    let nodes = |it: &Organisation| Vec::from_iter(it.nodes.iter().map(|(id, _)| id.get()));
    let clients = |it: &Organisation| Vec::from_iter(it.clients.iter().map(|(id, _)| u32::from(id.0)));
    let list = |ids: Vec<u32>| Vec::from_iter(ids.iter().map(u32::to_string)).join(",");
    let row =
        |it: &Organisation| vec![it.name.clone(), list(nodes(it)), list(clients(it)), it.key.to_string()];
    let header = ["NAME", "NODES", "CLIENTS", "KEY"].map(String::from).to_vec();
    let entry = |it: &Organisation| json!({ "name": it.name, "key": it.key.to_string(), "nodes": nodes(it), "clients": clients(it) });
    output.print(
        || {
            let table = columns(&Vec::from_iter(std::iter::once(header).chain(all.iter().map(row))));
            format!("{table}A change needs {threshold} of these {} organisations.", all.len())
        },
        || json!({ "threshold": threshold, "organisations": all.iter().map(entry).collect::<Value>() }),
    );
}
