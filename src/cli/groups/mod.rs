//! `quorate ctl groups`: lists, creates and drops groups, and changes their protocols, quotas and partitions.
//!
//! - `adapt` is `quorate ctl adapt`, which prepares switches.
//! - `trust` is `quorate ctl trust`, and `backup` controls the continuous backup.
//! - `list` merges the nodes' reports.
//! - `change` drives a change step by step and signs each version, because no node has the operator's key.

pub(super) mod adapt;
pub(super) mod backup;
mod change;
mod layout;
pub(super) mod list;
mod quota;
mod switch;
pub(super) mod trust;

use super::exit::Failure;
use super::output::Output;
use crate::members::{report, spare};
use crate::operator_key::load;
use clap::{Args, Subcommand};
use quorate_catalog::Definition;
use quorate_catalog::change::Request;
use quorate_catalog::regions::Locality;
use quorate_consensus::ProtocolKind;
use quorate_control::members::survey::{self, Survey};
use quorate_control::members::{self, Control, Options, Outcome, Signer};
use quorate_control::organisations::Change;
use quorate_core::base::NodeSet;
use quorate_runtime::config::{Resolved, groups, regions, units};
use quorate_runtime::http::client::Access;
use quorate_runtime::http::token::Token;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The subcommands of `quorate ctl groups`.
#[derive(Subcommand, Debug)]
pub(super) enum GroupsAsk {
    /// List the groups with their prefixes, members and leaders
    ///
    /// The leader shown is the one that most of the answering members report.
    List,
    /// Create a class for the keys with a prefix; refused if such keys exist
    ///
    /// It waits until every reachable node serves the class. If an equal class exists, it succeeds without a change.
    Create(CreateArgs),
    /// Drop a class and delete all its keys
    ///
    /// Classes with longer prefixes stay.
    Drop(DropArgs),
    /// Switch a class to another consensus protocol while it serves
    ///
    /// All its partitions switch. The command also succeeds if the class runs that protocol already.
    SetProtocol(switch::SwitchArgs),
    /// Change the memory quota of a class while it serves
    SetQuota(quota::QuotaArgs),
    /// Change the partitions or replicas of a class while it serves
    Resize(layout::ResizeArgs),
    /// Spread replicas and leaders evenly over the nodes, within their regions
    Rebalance(layout::HowArgs),
}

/// The arguments of `quorate ctl groups create`.
#[derive(Args, Debug)]
pub(super) struct CreateArgs {
    /// Name of the class: letters, digits, '-', '_' and '.', beginning with a letter
    #[arg(long)]
    name: String,
    /// Replication protocol of the class
    #[arg(long, value_parser = groups::protocol)]
    protocol: ProtocolKind,
    /// The class owns the keys that begin with this text, unless another class has a longer matching prefix
    #[arg(long, value_parser = groups::prefix)]
    prefix: String,
    /// Ids of its members, comma-separated; healing and rebalancing keep its data on these [default: all nodes]
    #[arg(long, value_name = "IDS", value_parser = groups::nodes)]
    nodes: Option<NodeSet>,
    /// Spread the keys over this many partitions by hash slot
    #[arg(long, value_name = "K", default_value_t = 1, value_parser = groups::partitions)]
    partitions: u32,
    /// Keep each partition on only this many of its nodes [default: all]
    #[arg(long, value_name = "R", value_parser = crate::init::topology::replicas)]
    replicas: Option<u8>,
    /// Memory quota of all its partitions together, like 512MiB; 0 for no limit [default: store.maxmemory]
    #[arg(long, value_name = "SIZE", value_parser = units::size)]
    maxmemory: Option<u64>,
    /// Keep its data in these regions, comma-separated; their nodes are the default members
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = regions::name)]
    regions: Vec<String>,
    /// Add a witness in this region, which votes and holds no data; needs --regions
    #[arg(long, value_name = "NAME", requires = "regions", value_parser = regions::name)]
    witness_region: Option<String>,
    /// Keep its leaders in this region while a member there is up
    #[arg(long, value_name = "NAME", value_parser = regions::name)]
    leader_region: Option<String>,
    #[command(flatten)]
    trust: trust::ChoiceArgs,
    #[command(flatten)]
    access: AccessArgs,
}

/// The arguments of `quorate ctl groups drop`.
#[derive(Args, Debug)]
pub(super) struct DropArgs {
    /// Name of the class
    #[arg(long)]
    name: String,
    /// Drop it even if a quorum of its members is unreachable; the writes that those still accept are lost
    #[arg(long)]
    accept_data_loss: bool,
    #[command(flatten)]
    access: AccessArgs,
}

#[derive(Args, Debug)]
struct AccessArgs {
    /// The operator's private key, needed once any class is Byzantine-tolerant [default: operator.key beside the configuration file]
    #[arg(long, env = "QUORATE_OPERATOR_KEY", value_name = "FILE")]
    operator_key: Option<PathBuf>,
    /// The admin token [default: admin.token_file of the configuration]
    #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// How long to wait for each step: seconds, or a duration like 2m
    #[arg(long, value_name = "TIME", default_value_t = 60, value_parser = units::seconds)]
    wait: u64,
}

/// The cluster that the command line names.
pub(super) struct Target<'a> {
    /// The admin endpoints.
    pub addresses: &'a [String],
    /// How to reach the endpoints. A change adds its token.
    pub access: &'a Access,
    pub config: Option<&'a Resolved>,
    pub config_file: Option<&'a Path>,
}

impl AccessArgs {
    fn wait(&self) -> Duration {
        Duration::from_secs(self.wait.clamp(1, u32::MAX.into()))
    }
}

impl Target<'_> {
    fn submit(
        &self,
        request: &members::Request,
        dry_run: bool,
        (access, token): (&AccessArgs, Token),
        output: Output,
    ) -> Result<Outcome, Failure> {
        let key_file =
            access.operator_key.clone().or(self.config_file.map(|file| file.with_file_name("operator.key")));
        let load = key_file.map(|file| move || load(&file));
        let signer = load.as_ref().map_or(Signer::None, |load| Signer::Load(load));
        let control = Control {
            config: self.config,
            signer,
            progress: output.progress(),
            ..Control::at(self.addresses, self.access.with_token(token.clone()), access.wait())
        };
        let outcome = report::submit(&control, request, &Options { dry_run, ..Options::default() })?;
        if !dry_run {
            self.renew_spares(access, token, output);
        }
        Ok(outcome)
    }

    /// Renews the approvals of spares, which each new version of a signed catalog invalidates.
    fn renew_spares(&self, access: &AccessArgs, token: Token, output: Output) {
        let Some((config, file)) = self.config.zip(self.config_file) else { return };
        let control = Control {
            endpoints: self.addresses,
            progress: output.progress(),
            ..Control::new(config, self.access.with_token(token), access.wait())
        };
        spare::renew(
            &control,
            &access.operator_key.clone().unwrap_or_else(|| file.with_file_name("operator.key")),
        );
    }

    /// Surveys the cluster before a change. `adds_byzantine` says whether the change makes a class
    /// Byzantine-tolerant.
    fn survey(&self, adds_byzantine: bool, access: &AccessArgs) -> Result<Survey, Failure> {
        let target = survey::Target { addresses: self.addresses, config: self.config, access: self.access };
        Ok(Survey::ask(&target, adds_byzantine, access.wait())?)
    }
}

impl GroupsAsk {
    /// The change that organisations would have to approve.
    pub(super) fn change(&self) -> Result<Option<Change>, Failure> {
        Ok(Some(match self {
            GroupsAsk::List => return Ok(None),
            GroupsAsk::Create(args) if !args.regions.is_empty() || args.leader_region.is_some() => {
                return Err(Failure::usage(
                    "a cluster of organisations has no regions; name the class's nodes with --nodes",
                ));
            }
            GroupsAsk::Create(args) => Change::CreateClass {
                name: args.name.clone(),
                protocol: args.protocol.name().into(),
                prefix: args.prefix.clone(),
                nodes: args.nodes.map(|nodes| nodes.iter().map(|id| id.0).collect()),
                partitions: args.partitions,
                replicas: args.replicas,
                maxmemory: args.maxmemory,
            },
            GroupsAsk::Drop(args) => {
                Change::DropClass { name: args.name.clone(), accept_data_loss: args.accept_data_loss }
            }
            GroupsAsk::SetProtocol(args) => {
                Change::SetProtocol { name: args.name.clone(), protocol: args.to.name().into() }
            }
            GroupsAsk::SetQuota(args) => Change::SetQuota {
                name: args.name.clone(),
                maxmemory: args.maxmemory,
                policy: args.maxmemory_policy.clone(),
            },
            GroupsAsk::Resize(args) => Change::Resize {
                name: args.name.clone(),
                partitions: args.partitions,
                replicas: args.replicas,
                copiers: args.trust_nodes.clone(),
            },
            GroupsAsk::Rebalance(_) => Change::Rebalance {},
        }))
    }
}

/// Runs the command. `token` reads the admin token from the given file or the configured one.
pub(super) fn run(
    ask: Option<&GroupsAsk>,
    target: &Target<'_>,
    token: impl FnOnce(Option<&PathBuf>) -> Result<Token, Failure>,
    output: Output,
) -> Result<(), Failure> {
    let (request, access) = match ask {
        None | Some(GroupsAsk::List) => return list::run(target.addresses, target.access, output),
        Some(GroupsAsk::SetProtocol(args)) => {
            return switch::run(args, target, token(args.access.token_file.as_ref())?, output);
        }
        Some(GroupsAsk::SetQuota(args)) => {
            return quota::run(args, target, token(args.access.token_file.as_ref())?, output);
        }
        Some(GroupsAsk::Resize(args)) => {
            return layout::run(
                &args.request(),
                &args.how,
                target,
                token(args.how.access.token_file.as_ref())?,
                output,
            );
        }
        Some(GroupsAsk::Rebalance(how)) => {
            return layout::run(
                &members::Request::Rebalance,
                how,
                target,
                token(how.access.token_file.as_ref())?,
                output,
            );
        }
        Some(GroupsAsk::Drop(DropArgs { name, access, .. })) => (Request::Drop(name.clone()), access),
        Some(GroupsAsk::Create(args)) => {
            if args.prefix.contains(['*', '?']) {
                eprintln!(
                    "quorate: warning: the prefix is not a pattern, so the class gets only the keys that begin with exactly {:?}",
                    args.prefix
                );
            }
            args.trust.check(&args.name, args.protocol, target, &args.access)?;
            let definition = Definition {
                name: args.name.clone(),
                protocol: args.protocol,
                prefix: args.prefix.clone(),
                nodes: args.nodes,
                partitions: args.partitions,
                memory_max: args.maxmemory,
                locality: Locality {
                    regions: args.regions.iter().cloned().collect(),
                    witness_region: args.witness_region.clone(),
                    leader_region: args.leader_region.clone(),
                    ..Locality::default()
                },
            };
            (Request::Create(definition), &args.access)
        }
    };
    let replicas = if let Some(GroupsAsk::Create(args)) = ask { args.replicas } else { None };
    let accepts_loss = matches!(ask, Some(GroupsAsk::Drop(DropArgs { accept_data_loss: true, .. })));
    change::run((request, replicas, accepts_loss), target, access, token(access.token_file.as_ref())?, output)
}
