//! `quorate ctl`: queries and controls running nodes through their admin endpoints.

use super::activity::{Sample, Sampler};
use super::audit::{self, AuditAsk, EventsArgs};
use super::backup::take::{self, BackupArgs};
use super::chosen_group::{ChosenGroup, Listed};
use super::evidence::{self, EvidenceArgs};
use super::exit::{Exit, Failure};
use super::feature_level::{self, LevelArgs};
use super::features::{self, FeaturesAsk};
use super::groups::{self, GroupsAsk, Target};
use super::healing::{self, HealingAsk};
use super::latency::{self, LatencyArgs};
use super::members::drain::{self, DrainArgs};
use super::members::{self, KeysAsk, MembersAsk, MembersCommand};
use super::network_split::{self, MonitorArgs};
use super::output::{Output, columns};
use super::redundancy::Redundancy;
use super::settings::read;
use super::suspects::{self, SuspectsArgs};
use super::top::{self, TopArgs};
use crate::certificate_chain;
use crate::organisations::govern;
use clap::{Args, Subcommand};
use quorate_catalog::Catalog;
use quorate_consensus::ProtocolKind;
use quorate_control::organisations::Change;
use quorate_core::base::{GROUP_ONE, GroupId};
use quorate_replica::status::health::{Finding, Health, State};
use quorate_replica::status::{Client, Facts};
use quorate_runtime::config::{Resolved, address};
use quorate_runtime::http::client::{Access, ClientError, HTTP_TIMEOUT};
use quorate_runtime::http::token::Token;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Whom to ask, and what.
#[derive(Args, Debug)]
pub struct CtlArgs {
    /// Admin endpoints to query, comma-separated [default: those of the members in --config]
    #[arg(long, global = true, env = "QUORATE_ENDPOINTS", value_delimiter = ',', value_name = "HOST:PORT")]
    endpoints: Vec<String>,
    /// Any node's configuration file, which lists the admin endpoints
    #[arg(long, short, global = true, env = "QUORATE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// The class or group to query or change, for status, leader, members and evidence [default: group 1; for evidence, all]
    #[arg(long, global = true, value_name = "NAME[/PARTITION]|ID")]
    group: Option<String>,
    #[command(flatten)]
    connect: crate::tls::ConnectArgs,
    #[command(flatten)]
    proposal: govern::ProposeArgs,
    #[command(subcommand)]
    what: Ask,
}

/// The subcommands of `quorate ctl`.
#[derive(Subcommand, Debug)]
enum Ask {
    /// Show the verdict on health, and each node's status; exit 5 while a class takes no writes
    ///
    /// The first line says whether writes fail, with the cause and the cure. The table shows group 1, or that of --group. It exits with 5
    /// unless a majority of the queried nodes agrees on that group's leader, and while a class has no quorum, no leader or no space.
    /// With --group, only that class decides the exit code.
    Status,
    /// Show nodes, threads, groups, rates and stages live in the terminal
    Top(TopArgs),
    /// Measure the latency of each stage, and name the slowest stage and peer
    Latency(LatencyArgs),
    /// Sample a running node's CPU, and write a flame graph
    Profile(crate::diagnostics::ProfileArgs),
    /// Collect what a bug report needs from all nodes, without secrets or values
    DebugBundle(crate::diagnostics::DebugArgs),
    /// List the members with their roles and links, or add, promote, remove or replace a node
    ///
    /// With --group, these commands show or change the members of that class, among the cluster's nodes.
    Members {
        #[command(subcommand)]
        what: Option<MembersCommand>,
    },
    /// List the groups, or create, change and drop classes: keys with one prefix, replicated by a protocol of their own
    Groups {
        #[command(subcommand)]
        what: Option<GroupsAsk>,
    },
    /// Rotate the keys of nodes, or the operator key
    Keys {
        #[command(subcommand)]
        what: KeysAsk,
    },
    /// List and verify evidence of Byzantine behaviour
    ///
    /// For a class that was created at run time, --verify takes the keys from a running node and checks the operator's signature on
    /// them. It exits with 8 if no node answers or the class was dropped, and for HoneyBadger's reports of invalid shares, which are
    /// not signed.
    Evidence(EvidenceArgs),
    /// Show the suspected nodes, links, gradient workers and clients, with the reasons
    ///
    /// Exits with 5 if detection is not running.
    Suspects(SuspectsArgs),
    /// Observe the cluster from outside, and tell each node what the others reach
    ///
    /// Nodes can then tell a network split from dead peers.
    Monitor(MonitorArgs),
    /// Export the features that fault detection measures, or post the scores of your own model
    Features {
        #[command(subcommand)]
        what: FeaturesAsk,
    },
    /// Show the cluster's feature level and what each member supports, or raise it without dead members
    FeatureLevel(LevelArgs),
    /// Regain access: turn the user `default` on with all permissions, and replace its passwords with a new one
    ResetDefaultUser {
        /// The admin token [default: admin.token_file of the configuration]
        #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
        token_file: Option<PathBuf>,
    },
    /// Write a backup of all groups to a file while the cluster serves, or control the continuous backup
    #[command(subcommand_negates_reqs = true)]
    Backup {
        #[command(subcommand)]
        what: Option<groups::backup::BackupAsk>,
        #[command(flatten)]
        file: Option<BackupArgs>,
    },
    /// Erase deleted and overwritten data from the files of all members, and free its space
    ///
    /// The cluster serves meanwhile. Backups are not changed. Exits with 5, and names the members, if some did not finish.
    Compact(crate::compact::CompactArgs),
    /// Make a node hand over every leadership, for example before maintenance
    Drain(DrainArgs),
    /// Show what the cluster is doing about faults, or set how far it may go
    Healing {
        #[command(subcommand)]
        what: Option<HealingAsk>,
    },
    /// Show what adaptation has chosen, or permit it to switch a class's protocol
    Adapt {
        #[command(subcommand)]
        what: Option<groups::adapt::AdaptAsk>,
    },
    /// Turn on zero trust, and sign the users, client rules and healing mode of such a cluster
    Trust {
        #[command(subcommand)]
        what: Option<groups::trust::TrustAsk>,
    },
    /// List the organisations that govern the cluster, or change them
    Organisations {
        #[command(subcommand)]
        what: Option<govern::OrganisationsAsk>,
    },
    /// Have the nodes carry out a proposal that enough organisations have signed; exit 7 if it is refused
    ///
    /// If the change is interrupted, submit the proposal again.
    Submit(govern::SubmitArgs),
    /// Write a proof of a read's reply, or of the audit trail, for `quorate verify`
    Prove(crate::proof::ProveArgs),
    /// List or verify the audit trail of anomalies, actions, outcomes and administrative commands
    Audit {
        #[command(subcommand)]
        what: Option<AuditAsk>,
    },
    /// Print the newest entries of the audit trail, or follow it
    Events(EventsArgs),
    /// Show the leader, or transfer leadership
    Leader {
        #[command(subcommand)]
        change: Option<LeaderAsk>,
    },
}

/// What to change about the leader.
#[derive(Subcommand, Debug)]
enum LeaderAsk {
    /// Transfer leadership without waiting for an election timeout
    ///
    /// Writes pause briefly and do not fail. In PBFT, only the next primary can take over. A Raft group with a preferred leader
    /// returns to it. The protocols paxos and honeybadger have no leader.
    Transfer {
        /// Id of the new leader [default: the most up-to-date node; in PBFT, the next primary]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
        to: Option<u8>,
        /// The admin token [default: admin.token_file of the configuration]
        #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
        token_file: Option<PathBuf>,
    },
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        quorate_control::members::Failure::from(error).into()
    }
}

pub fn run(args: &CtlArgs, output: Output) -> Result<(), Failure> {
    let nodes = Nodes::of(args)?;
    let target = &nodes.target(args);
    let Target { addresses, access, config, config_file } = *target;
    let token = |file: Option<&PathBuf>| nodes.token(file);
    let token_file = args.connect.token_file.as_ref();
    let change = args.change(nodes.governed.as_ref())?;
    if change.is_some() || args.proposal.propose.is_some() {
        let asked = (change, nodes.governed.is_some());
        return govern::propose(&args.proposal, asked, (target, token(token_file)?), output);
    }
    match &args.what {
        Ask::Organisations { what } => govern::run(what.as_ref(), target, token(token_file)?, output),
        Ask::Prove(what) => crate::proof::prove(what, target, &nodes.authorize(token_file)?, output),
        Ask::Submit(what) => govern::submit(what, target, token(token_file)?, output),
        Ask::Keys { what } if nodes.governed.is_some() => {
            members::change_own_keys(what, addresses, (config, config_file), access, output)
        }
        Ask::Evidence(what) => evidence::run(what, addresses, config, nodes.group.as_ref(), access, output),
        Ask::Profile(what) => {
            crate::diagnostics::profile(what, addresses, &nodes.authorize(token_file)?, output)
        }
        Ask::DebugBundle(what) => {
            crate::diagnostics::collect(what, addresses, access, token(token_file).ok(), output)
        }
        Ask::Top(what) => top::run(what, addresses, access, output),
        Ask::Latency(what) => latency::run(what, addresses, access, output),
        Ask::Status => status(&nodes.ask()?, nodes.group_id()?, access, output),
        Ask::Members { what: None | Some(MembersCommand::Change(MembersAsk::List)) } => nodes.members(output),
        Ask::Members { what: Some(what) } => {
            let class = args.group.as_deref().map(str::trim);
            members::run(what, class, addresses, (config, config_file), access, output)
        }
        Ask::Drain(what) => {
            let own = config.filter(|_| args.endpoints.is_empty());
            let id = what.id.or(own.map(|config| config.member_id().get()));
            drain::run(what, id, (addresses, config), nodes.authorize(what.token_file.as_ref())?, output)
        }
        Ask::Groups { what } => groups::run(what.as_ref(), target, token, output),
        Ask::Adapt { what } => groups::adapt::run(what.as_ref(), target, token, output),
        Ask::Trust { what } => groups::trust::run(what.as_ref(), target, token, output),
        Ask::Keys { what } => members::change_keys(what, addresses, config, config_file, access, output),
        Ask::Monitor(what) => {
            network_split::monitor(what, addresses, &nodes.authorize(what.token_file.as_ref())?, output)
        }
        Ask::Suspects(what) => suspects::run(what, addresses, access, output),
        Ask::Features { what } => features::run(what, addresses, token, access, output),
        Ask::FeatureLevel(what) => {
            feature_level::run(what, addresses, || token(what.token_file.as_ref()), access, output)
        }
        Ask::ResetDefaultUser { token_file } => {
            crate::users::reset_default(addresses, &nodes.authorize(token_file.as_ref())?, output)
        }
        Ask::Backup { what: Some(what), .. } => groups::backup::run(what, target, token, output),
        Ask::Backup { what: None, file } => {
            let what = file.as_ref().expect("--to is required without a subcommand");
            let access = nodes.authorize(what.token_file.as_ref())?;
            take::run(what, addresses, config, &access, output)
        }
        Ask::Compact(what) => crate::compact::run(what, addresses, &nodes.authorize(token_file)?, output),
        Ask::Healing { what } => healing::run(what.as_ref(), addresses, token, access, output),
        Ask::Audit { what } => audit::run(what.as_ref(), addresses, access, output),
        Ask::Events(what) => audit::events(what, addresses, access, output),
        Ask::Leader { change: None } => leader(&nodes.ask()?, output),
        Ask::Leader { change: Some(LeaderAsk::Transfer { to, token_file }) } => {
            transfer(&nodes, *to, nodes.token(token_file.as_ref())?, output)
        }
    }
}

/// The known admin endpoints.
struct Nodes {
    addresses: Vec<String>,
    /// Without the admin token, which only some commands read.
    access: Access,
    /// The token file that the configuration names.
    token_file: Option<PathBuf>,
    config: Option<Resolved>,
    group: Option<ChosenGroup>,
    /// The catalog, if organisations govern the cluster.
    governed: Option<Catalog>,
}

/// One node's answer.
type Answered = (String, Result<Facts, ClientError>);

impl Nodes {
    fn target<'a>(&'a self, args: &'a CtlArgs) -> Target<'a> {
        Target {
            addresses: &self.addresses,
            access: &self.access,
            config: self.config.as_ref(),
            config_file: args.config.as_deref(),
        }
    }

    fn of(args: &CtlArgs) -> Result<Nodes, Failure> {
        args.check_group()?;
        let (endpoints, wants_tls) = crate::tls::without_scheme(&args.endpoints);
        let mut addresses = admin_endpoints(&endpoints)?;
        let config = args.config.as_ref().map(|path| read(path)).transpose()?;
        let is_offline = matches!(&args.what, Ask::Evidence(what) if what.is_offline());
        let (access, catalog) = if is_offline {
            (Access::plain(), None)
        } else {
            args.connect.access_and_catalog(config.as_ref(), wants_tls)?
        };
        let governed = catalog.filter(|catalog| catalog.organisations().is_some());
        if let Some(config) = config.as_ref().filter(|_| addresses.is_empty() && !is_offline) {
            addresses = present(config, &access);
        }
        if addresses.is_empty() && !is_offline {
            let message = "no nodes to query; pass --endpoints HOST:PORT or --config FILE";
            return Err(Failure::usage(message));
        }
        let token_file = config.as_ref().map(crate::files::token_file);
        let group =
            args.group.as_ref().map(|typed| ChosenGroup::find(&addresses, typed, &access)).transpose()?;
        Ok(Nodes { addresses, access, token_file, config, group, governed })
    }

    fn group_id(&self) -> Result<Option<GroupId>, Failure> {
        self.group.as_ref().map(ChosenGroup::id).transpose()
    }

    /// The admin token in `file`, or in the file that the configuration names.
    fn token(&self, file: Option<&PathBuf>) -> Result<Token, Failure> {
        let message = "this command needs the admin token; pass --token-file FILE or --config FILE";
        let path = file.or(self.token_file.as_ref()).ok_or_else(|| Failure::usage(message))?;
        Token::read(path).map_err(|error| Failure::new(Exit::Io, error.to_string()))
    }

    /// The access for a change, with the token of [`Nodes::token`].
    fn authorize(&self, file: Option<&PathBuf>) -> Result<Access, Failure> {
        Ok(self.access.with_token(self.token(file)?))
    }

    /// The status of every node; with `--group`, that group's status on its members.
    fn ask(&self) -> Result<Vec<Answered>, Failure> {
        let id = self.group_id()?;
        let ask = |address: &String| {
            let answer = id.map_or_else(
                || Client::reader(address, HTTP_TIMEOUT, &self.access).status(),
                |id| status_of(address, id, &self.access),
            );
            (address.clone(), answer)
        };
        let answers = self.addresses.iter().map(ask).collect();
        match &self.group {
            Some(group) => of_members(answers, &group.first.members),
            None => Ok(answers),
        }
    }

    /// Prints the membership that most of the answering nodes report, with the links of the first such node.
    fn members(&self, output: Output) -> Result<(), Failure> {
        let (mut reports, mut failed) = (Vec::new(), Vec::new());
        for address in &self.addresses {
            match NodeReport::by(address, &self.access) {
                Ok(one) => reports.push(one),
                Err(error) => failed.push(error),
            }
        }
        let votes = |one: &&NodeReport| reports.iter().filter(|other| other.group == one.group).count();
        let Some(shown) = reports.iter().rev().max_by_key(votes) else {
            return Err(failed.pop().expect("at least one address is known").into());
        };
        let differ = reports.iter().filter(|other| other.group != shown.group);
        let differ = differ.map(|other| format!("{} reports a different membership", other.address));
        let failed: Vec<String> = failed.iter().map(ClientError::to_string).chain(differ).collect();
        match self.group.as_ref().filter(|group| !group.includes(GROUP_ONE)) {
            Some(group) => members(&shown.within(&group.first), &[], &failed, output),
            None => {
                let state =
                    healing::state(std::slice::from_ref(&shown.address), &self.access).unwrap_or_default();
                members(shown, &healing::spares(&state), &failed, output)
            }
        }
    }
}

impl CtlArgs {
    /// The change that the command asks for, if organisations must approve it.
    fn change(&self, governed: Option<&Catalog>) -> Result<Option<Change>, Failure> {
        match (&self.what, governed) {
            (Ask::Organisations { what: Some(what) }, _) => what.change(),
            (Ask::Groups { what: Some(what) }, Some(_)) => what.change(),
            (Ask::Members { what: Some(what) }, Some(_)) => what.change(self.group.as_deref().map(str::trim)),
            (Ask::Trust { what: Some(what) }, Some(_)) => Ok(what.change()),
            (Ask::Backup { what: Some(what), .. }, Some(catalog)) => what.change(catalog),
            _ => Ok(None),
        }
    }

    fn check_group(&self) -> Result<(), Failure> {
        let why = match &self.what {
            _ if self.group.is_none() => return Ok(()),
            Ask::Evidence(what) if what.is_offline() => {
                "--group needs running nodes; leave it out, and pass the directory evidence/group-ID to --from"
            }
            Ask::Status | Ask::Leader { .. } | Ask::Evidence(_) => return Ok(()),
            Ask::Members { what: None | Some(MembersCommand::Change(MembersAsk::List)) } => return Ok(()),
            Ask::Members {
                what:
                    Some(MembersCommand::Change(
                        MembersAsk::Add(_)
                        | MembersAsk::Promote(_)
                        | MembersAsk::Remove(_)
                        | MembersAsk::Replace(_),
                    )),
            } => match self.group.as_ref().is_some_and(|group| group.parse::<u32>().is_ok()) {
                true => {
                    "pass the name of the class to --group, or NAME/PARTITION if it has a number of replicas"
                }
                false => return Ok(()),
            },
            _ => "this command applies to the whole cluster; leave out --group",
        };
        Err(Failure::usage(why))
    }
}

fn status_of(address: &str, group: GroupId, access: &Access) -> Result<Facts, ClientError> {
    let reply = Client::reader(address, HTTP_TIMEOUT, access).get(&format!("/statusz?group={}", group.0))?;
    serde_json::from_str(&reply.body).map_err(|error| ClientError::Foreign {
        address: address.to_owned(),
        why: format!("/statusz: {error}"),
    })
}

/// Keeps the answers that count towards a group's majority: those of its members. A node that did not answer
/// has an unknown id, so one such error is kept for each member without an answer.
fn of_members(mut answers: Vec<Answered>, members: &[u8]) -> Result<Vec<Answered>, Failure> {
    answers.retain(|(_, answer)| answer.as_ref().map_or(true, |facts| members.contains(&facts.node)));
    let mut missing =
        members.len().saturating_sub(answers.iter().filter(|(_, answer)| answer.is_ok()).count());
    answers
        .retain(|(_, answer)| answer.is_ok() || missing.checked_sub(1).map(|left| missing = left).is_some());
    if answers.is_empty() {
        let message = format!(
            "no queried node is a member of this group; query the nodes {members:?}, or pass --config FILE"
        );
        return Err(Failure::usage(message));
    }
    Ok(answers)
}

/// The admin endpoints that `--endpoints` names, each once: a node that is named twice must not count twice towards a majority.
fn admin_endpoints(typed: &[String]) -> Result<Vec<String>, Failure> {
    let mut found = Vec::new();
    for endpoint in address::admin_endpoints("--endpoints", typed).map_err(Failure::usage)? {
        if endpoint.contains('/') {
            return Err(Failure::usage(format!(
                "--endpoints: `{endpoint}` is not an admin endpoint; write host:port, like 127.0.0.1:7201"
            )));
        }
        if !found.contains(&endpoint) {
            found.push(endpoint);
        }
    }
    Ok(found)
}

/// A node's report of its group's membership.
struct NodeReport {
    address: String,
    facts: Facts,
    answer: Value,
    /// The answer without the node-specific fields.
    group: Value,
}

impl NodeReport {
    fn by(address: &str, access: &Access) -> Result<NodeReport, ClientError> {
        let client = Client::reader(address, HTTP_TIMEOUT, access);
        let (facts, reply) = (client.status()?, client.get("/members")?);
        let answer: Value = serde_json::from_str(&reply.body).unwrap_or_default();
        let mut group = answer.clone();
        if let Some(group) = group.as_object_mut() {
            group.retain(|name, _| {
                !["node", "id", "boundary", "base_slot", "base_digest"].contains(&name.as_str())
            });
        }
        Ok(NodeReport { address: address.to_string(), facts, answer, group })
    }

    /// Derives the report for a group other than group 1, with that group's members and roles. Such a group
    /// has no native clients.
    fn within(&self, group: &Listed) -> NodeReport {
        let with_role = |member: &Value| {
            let position = member["position"].as_u64()? as u8;
            let (is_learner, is_witness) =
                (group.learners.contains(&position), group.witnesses.contains(&position));
            let mut member = member.clone();
            member["role"] = json!(if is_learner {
                "learner"
            } else if is_witness {
                "witness"
            } else {
                "voter"
            });
            member["has_data"] = json!(!is_witness);
            group.members.contains(&position).then_some(member)
        };
        let members: Vec<Value> =
            self.answer["members"].as_array().into_iter().flatten().filter_map(with_role).collect();
        let is_byzantine =
            ProtocolKind::named(&group.protocol).is_some_and(|kind| kind.capabilities().is_byzantine());
        let faulty = if is_byzantine { group.members.len().saturating_sub(1) / 3 } else { 0 };
        let answer = json!({
            "epoch": 0, "f": faulty, "operator": self.answer["operator"], "members": members, "clients": [], "retired": [], "base_slot": 0,
        });
        let facts = Facts { protocol: group.protocol.clone(), ..self.facts.clone() };
        NodeReport { address: self.address.clone(), facts, answer, group: Value::Null }
    }
}

/// Returns the admin endpoints of the current members, given only a configuration. It lists the initial
/// members, and later ones are discovered through them as long as one of them still runs.
pub(crate) fn present(config: &Resolved, access: &Access) -> Vec<String> {
    let named = config.cluster.members.iter().chain(&config.cluster.joined);
    let named: Vec<String> = named.filter_map(|member| member.admin.clone()).collect();
    if quorate_replica::identity::members::has_learners(config) {
        let found = members::nodes::Nodes::find(config, &[], access);
        return if found.membership.epoch == 0 { named } else { found.addresses() };
    }
    if config.cluster.operator.is_none() || !config.group.protocol.capabilities().is_reconfigurable() {
        return named;
    }
    let chain = certificate_chain::shown(config, &named, access);
    let now = chain.latest().members.iter().map(|member| member.admin.clone());
    // In the first epoch the configuration lists just these.
    let now: Vec<String> = now.filter(|admin| !admin.is_empty()).collect();
    if now.is_empty() { named } else { now }
}

/// Returns the leader that a majority of the queried nodes names.
fn majority_leader(answers: &[Answered]) -> Option<u8> {
    let named: Vec<u8> = answers.iter().filter_map(|(_, a)| a.as_ref().ok()?.leader).collect();
    let votes = |leader: u8| named.iter().filter(|n| **n == leader).count();
    named.iter().copied().find(|leader| answers.len() < 2 * votes(*leader))
}

/// Whether a majority of the queried nodes runs a protocol that has no leader.
fn is_leaderless(answers: &[Answered]) -> bool {
    answers.len() < 2 * answers.iter().filter(|(_, a)| a.as_ref().is_ok_and(Facts::is_leaderless)).count()
}

fn no_leader(answers: &[Answered]) -> Failure {
    if is_leaderless(answers) {
        return Failure::usage("this cluster's protocol has no leader; every node accepts requests");
    }
    let silent = answers.iter().filter(|(_, a)| a.is_err()).count();
    if silent == answers.len() {
        let names: Vec<&str> = answers.iter().map(|(address, _)| address.as_str()).collect();
        // Something that accepted the connection is running, and is most likely a client or peer port.
        let mut errors = answers.iter().filter_map(|(_, answer)| answer.as_ref().err());
        let is_silent = |error: &ClientError| matches!(error, ClientError::Connect { error, .. } if error.kind() != std::io::ErrorKind::InvalidData);
        let cause = match errors.find(|error| !is_silent(error)) {
            Some(error @ ClientError::Broken { .. }) => {
                format!("{error}; is this an admin endpoint, and is its node healthy?")
            }
            Some(error) => error.to_string(),
            None => "is the cluster running?".to_owned(),
        };
        let message = format!("no connection to any of {}; {cause}", names.join(", "));
        return Failure::new(Exit::NoConnection, message);
    }
    let message = format!(
        "{silent} of {} nodes do not answer, and no majority agrees on a leader; start the missing nodes",
        answers.len()
    );
    Failure::new(Exit::Unhealthy, message)
}

fn status(
    answers: &[Answered],
    group: Option<GroupId>,
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    let text = match group {
        Some(group) => format!("group {}:\n{}", group.0, table(answers, access)),
        None => groups_table(answers).map_or_else(
            || table(answers, access),
            |groups| format!("group 1:\n{}\n{groups}", table(answers, access)),
        ),
    };
    let answering =
        answers.iter().filter_map(|(address, answer)| Some((address.clone(), answer.as_ref().ok()?)));
    let (addresses, facts): (Vec<String>, Vec<&Facts>) = answering.unzip();
    let class = group.and(facts.first()).map(|facts| facts.class.as_str());
    let (redundancy, samples) =
        (Redundancy::ask(&addresses, class, access), sample_sides(&addresses, &facts, access));
    let (health, outage) = combined_health(&samples, class);
    let warnings = Vec::from_iter(health.findings.iter().map(|finding| &finding.text));
    let sample = samples.first().cloned().unwrap_or_default();
    let text = format!("{}\n\n{text}", health.first_line());
    let view = network_split::merged(facts.iter().copied());
    let text = text + &network_split::section(view.as_ref()) + &redundancy.section();
    let text = text + &crate::usage::section(&sample, class);
    let unfinished = members::report::unfinished(addresses.iter().zip(facts), access);
    let text = text + &members::report::unfinished_section(&unfinished);
    let nodes: Vec<Value> = answers.iter().map(as_json).collect();
    output.print(
        || warnings.iter().fold(text, |text, warning| format!("{text}warning: {warning}\n")),
        || json!({"group": group.unwrap_or(GROUP_ONE).0, "leader": majority_leader(answers), "nodes": nodes, "partition": view, "warnings": warnings,
                  "unfinished": unfinished, "classes": redundancy.classes, "usage": sample.overview.usage, "health": health}),
    );
    match answers.iter().find_map(|(_, facts)| facts.as_ref().ok().filter(|facts| facts.is_leaderless())) {
        Some(facts) => check_quorum(answers, &facts.protocol),
        None => majority_leader(answers).map(drop).ok_or_else(|| no_leader(answers)),
    }?;
    outage.map_or(Ok(()), |finding| Err(Failure::new(Exit::Unhealthy, finding.text.clone())))
}

/// A protocol without a leader is healthy while a quorum of the queried voters runs.
fn check_quorum(answers: &[Answered], protocol: &str) -> Result<(), Failure> {
    let with_role = |role: &str| {
        answers.iter().filter(|(_, facts)| facts.as_ref().is_ok_and(|facts| facts.role == role)).count()
    };
    let (running, voters) = (with_role(Facts::LEADERLESS_ROLE), answers.len() - with_role("learner"));
    let is_byzantine = ProtocolKind::named(protocol).is_some_and(|kind| kind.capabilities().is_byzantine());
    let needed = voters - voters.saturating_sub(1) / if is_byzantine { 3 } else { 2 };
    if needed <= running {
        return Ok(());
    }
    let message =
        format!("{running} of {voters} voters are running, and {needed} are needed; start the missing nodes");
    Err(Failure::new(Exit::Unhealthy, message))
}

/// Samples one node on each side of a network split, or a single node if there is none. The side with the
/// most nodes comes first.
fn sample_sides(addresses: &[String], facts: &[&Facts], access: &Access) -> Vec<Sample> {
    let mut sides = BTreeMap::<_, Vec<String>>::new();
    for (address, facts) in addresses.iter().zip(facts) {
        sides.entry(facts.partition.as_ref().map(|view| view.own_side())).or_default().push(address.clone());
    }
    let mut sides = Vec::from_iter(sides.into_values());
    sides.sort_by_key(|side| std::cmp::Reverse(side.len()));
    sides.into_iter().filter_map(|side| Sampler::new(&side, access).sample().ok()).collect()
}

/// Returns the health that all sides report together, and an outage of a class that takes writes on none of
/// the sides, if there is one.
fn combined_health<'a>(samples: &'a [Sample], class: Option<&str>) -> (Health, Option<&'a Finding>) {
    let known =
        || samples.iter().map(|sample| &sample.overview.health).filter(|it| it.state != State::Unknown);
    let findings = || known().flat_map(|health| &health.findings);
    let is_everywhere = |finding: &&Finding| {
        known().all(|side| side.findings.iter().any(|other| other.is_outage && other.class == finding.class))
    };
    let mut outages =
        findings().filter(|it| it.is_outage && (class.is_none() || it.class.as_deref() == class));
    let health = known().next().map(|_| Health::of(findings().cloned().collect()));
    (health.unwrap_or_default(), outages.find(is_everywhere))
}

/// How the groups are spread over the nodes. `None` for one group on one shard.
fn groups_table(answers: &[Answered]) -> Option<String> {
    let all = || answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
    let newest =
        all().max_by_key(|facts| facts.catalog_version).filter(|f| 1 < f.groups.total || 1 < f.shards)?;
    let header = ["NODE", "MEMBER OF", "LEADS", "AWAKE", "NO LEADER"].map(String::from).to_vec();
    let row = |Facts { node, groups, .. }: &Facts| {
        let counts =
            [groups.hosted, groups.led, groups.awake, groups.leaderless].map(|count| count.to_string());
        std::iter::once(node.to_string()).chain(counts).collect()
    };
    let counted = |count: u64, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    let (groups, shards) = (counted(newest.groups.total, "group"), counted(newest.shards.into(), "shard"));
    Some(format!(
        "{groups} on {shards}:\n{}",
        columns(&std::iter::once(header).chain(all().map(row)).collect::<Vec<_>>())
    ))
}

fn as_json((address, answer): &Answered) -> Value {
    match answer {
        Ok(facts) => json!({"admin": address, "status": facts}),
        Err(error) => json!({"admin": address, "error": error.to_string()}),
    }
}

fn table(answers: &[Answered], access: &Access) -> String {
    let header =
        ["NODE", "ROLE", "TERM", "LEADER", "COMMIT", "APPLIED", "PEERS UP", "LOG", "RESIDENT", "ADMIN"];
    let running = answers.iter().find(|(_, answer)| answer.is_ok());
    let members =
        running.filter(|_| answers.iter().any(|(_, answer)| answer.is_err())).and_then(|(address, _)| {
            serde_json::from_str::<Value>(
                &Client::reader(address, HTTP_TIMEOUT, access).get("/members").ok()?.body,
            )
            .ok()
        });
    let position_of = |address: &str| {
        let member = members.as_ref()?["members"].as_array()?.iter().find(|it| it["admin"] == address)?;
        Some(member["position"].to_string())
    };
    let row = |(address, answer): &Answered| match answer {
        Err(error) => vec![position_of(address).unwrap_or("?".into()), format!("no answer: {error}")],
        Ok(f) => vec![
            f.node.to_string(),
            if f.role.is_empty() { "recovering".into() } else { f.role.clone() },
            epoch_term(f),
            f.leader.map_or("none".into(), |l| l.to_string()),
            f.commit.to_string(),
            f.applied.to_string(),
            format!("{} of {}", f.peers.iter().filter(|p| p.up).count(), f.peers.len()),
            mebibytes(f.log.bytes),
            mebibytes(f.memory.resident_bytes),
            address.clone(),
        ],
    };
    let (good, bad): (Vec<_>, Vec<_>) = answers.iter().partition(|(_, a)| a.is_ok());
    let mut text = columns(
        &std::iter::once(header.map(String::from).to_vec())
            .chain(good.into_iter().map(row))
            .collect::<Vec<_>>(),
    );
    bad.into_iter().for_each(|answer| text += &(row(answer).join("  ") + "\n"));
    text
}

/// Formats the term, or the epoch and view for a PBFT group whose members have changed.
fn epoch_term(facts: &Facts) -> String {
    match facts.epoch {
        0 => facts.term.to_string(),
        epoch => format!("{epoch}.{}", facts.term),
    }
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

fn members(
    NodeReport { facts, answer, .. }: &NodeReport,
    spares: &[Value],
    failed: &[String],
    output: Output,
) -> Result<(), Failure> {
    let link = |node: u8| match facts.peers.iter().find(|peer| peer.node == node) {
        _ if node == facts.node => "up (the queried node)".to_owned(),
        Some(peer) if peer.up => "up".to_owned(),
        Some(peer) => peer.why.as_ref().map_or("down".to_owned(), |why| format!("down: {why}")),
        None => "down".to_owned(),
    };
    let row = |member: &Value| {
        let text = |name: &str| member[name].as_str().unwrap_or_default().to_owned();
        let id = member["id"].as_u64().unwrap_or_default();
        let position = member["position"].as_u64().unwrap_or_default() as u8;
        let name =
            if u64::from(position) == id { id.to_string() } else { format!("{id} (position {position})") };
        let role = match (member["role"].as_str().unwrap_or("voter"), member["has_data"] == false) {
            ("learner", true) => "learner (witness)",
            (role, _) => role,
        };
        vec![name, text("peer"), text("client"), text("admin"), link(position), role.into()]
    };
    let of_group =
        ["epoch", "f", "operator", "members", "clients", "retired", "next_id", "boundary", "base_slot"];
    output.print(
        || {
            let header = ["NODE", "PEERS", "CLIENTS", "ADMIN", "LINK", "ROLE"].map(String::from).to_vec();
            let rows = answer["members"].as_array().into_iter().flatten().map(row);
            let spare = |spare: &Value| [&row(spare)[..4], &["-".into(), "spare".into()]].concat();
            let mut text = columns(
                &std::iter::once(header).chain(rows).chain(spares.iter().map(spare)).collect::<Vec<_>>(),
            );
            if ProtocolKind::named(&facts.protocol)
                .is_some_and(|protocol| protocol.capabilities().is_byzantine())
            {
                let (clients, operator) =
                    (&answer["clients"], answer["operator"].as_str().unwrap_or_default());
                text += &format!("epoch {}, f = {}\n", answer["epoch"], answer["f"]);
                text += &format!("native clients {clients}, operator key {operator}\n");
            }
            text.extend(answer["next_id"].as_u64().map(|id| format!("the next free node id is {id}\n")));
            if let Some(boundary) = answer["boundary"].as_u64() {
                text += &format!("a reconfiguration is in progress and takes effect after slot {boundary}\n");
            }
            text + &failed.join("\n")
        },
        || {
            let mut all = json!({"cluster": facts.cluster, "asked": facts.node, "peers": facts.peers});
            (all["failed"], all["spares"]) = (json!(failed), json!(spares));
            of_group.iter().for_each(|name| all[*name] = answer[*name].clone());
            all
        },
    );
    Ok(())
}

fn leader(answers: &[Answered], output: Output) -> Result<(), Failure> {
    let leader = majority_leader(answers).ok_or_else(|| no_leader(answers))?;
    let named = answers.iter().filter_map(|(_, a)| a.as_ref().ok()).filter(|f| f.leader == Some(leader));
    let newest = named.map(Facts::epoch_term).max();
    output.print(
        || format!("node {leader} leads {}", newest.unwrap_or_default()),
        || json!({"leader": leader, "term": newest.map(|r| r.term), "epoch": newest.map(|r| r.epoch)}),
    );
    Ok(())
}

/// Asks the leader to let another node lead. The nodes' status trails an election, so this waits until it names the real leader.
fn transfer(nodes: &Nodes, to: Option<u8>, token: Token, output: Output) -> Result<(), Failure> {
    let started = std::time::Instant::now();
    loop {
        let answers = nodes.ask()?;
        let Err(failure) = transfer_once(nodes, &answers, to, token.clone(), output) else { return Ok(()) };
        let has_majority = answers.len() < 2 * answers.iter().filter(|(_, answer)| answer.is_ok()).count();
        let is_changing = match majority_leader(&answers) {
            Some(_) => {
                ["is the leader; send", "no leader is known"].iter().any(|why| failure.message.contains(why))
            }
            None => has_majority && !is_leaderless(&answers),
        };
        if !is_changing || HTTP_TIMEOUT <= started.elapsed() {
            return Err(failure);
        }
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
}

fn transfer_once(
    nodes: &Nodes,
    answers: &[Answered],
    to: Option<u8>,
    token: Token,
    output: Output,
) -> Result<(), Failure> {
    let leader = majority_leader(answers).ok_or_else(|| no_leader(answers))?;
    let leads = |answered: &&Answered| answered.1.as_ref().is_ok_and(|facts| facts.node == leader);
    let (address, _) = answers.iter().find(leads).ok_or_else(|| {
        let message = format!(
            "node {leader} is the leader, but was not queried; add its admin endpoint to --endpoints"
        );
        Failure::usage(message)
    })?;
    let group = nodes.group_id()?.map(|group| format!("group={}", group.0));
    let query: Vec<String> = to.map(|to| format!("to={to}")).into_iter().chain(group).collect();
    let path = format!("/leader/transfer{}{}", if query.is_empty() { "" } else { "?" }, query.join("&"));
    let reply = Client::new(address, HTTP_TIMEOUT, &nodes.access.with_token(token)).post(&path)?;
    let outcome: Value = serde_json::from_str(&reply.body).unwrap_or_default();
    output.print(
        || outcome["outcome"].as_str().unwrap_or("done").to_string(),
        || json!({"from": leader, "outcome": outcome["outcome"]}),
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(node: u8, leader: Option<u8>) -> Answered {
        (format!("h:{node}"), Ok(Facts { node, leader, ..Facts::default() }))
    }
    fn silent() -> Answered {
        let error = std::io::ErrorKind::ConnectionRefused.into();
        ("h:9".into(), Err(ClientError::Connect { address: "h:9".into(), error }))
    }

    #[test]
    fn a_leaderless_cluster_is_healthy_while_a_majority_answers() {
        let replica = || ("h".to_owned(), Ok(Facts { role: "replica".into(), ..Facts::default() }));
        let recovering = || answer(3, None);
        assert!(is_leaderless(&[replica(), replica(), recovering()]));
        assert!(!is_leaderless(&[replica(), recovering(), recovering()]));
        let three_of_five = [replica(), replica(), replica(), recovering(), recovering()];
        assert!(check_quorum(&three_of_five, "paxos").is_ok());
        assert!(check_quorum(&three_of_five, "honeybadger").unwrap_err().message.contains("4 are needed"));
        assert_eq!(no_leader(&[replica()]).exit, Exit::Usage);
    }

    #[test]
    fn the_leader_is_the_node_that_a_majority_names() {
        assert_eq!(majority_leader(&[answer(1, Some(2)), answer(2, Some(2)), silent()]), Some(2));
        assert_eq!(majority_leader(&[answer(1, Some(2)), silent(), silent()]), None);
        assert_eq!(majority_leader(&[answer(1, Some(1)), answer(2, Some(2))]), None);
        assert_eq!(majority_leader(&[answer(1, Some(3))]), Some(3));
    }

    #[test]
    fn writes_fail_if_they_do_on_any_side_but_an_outage_needs_all_sides() {
        let side = |findings: Value| Sample {
            overview: quorate_replica::status::overview::Overview {
                health: Health::of(serde_json::from_value(findings).unwrap()),
                ..Default::default()
            },
            ..Sample::default()
        };
        let cut_off = || side(json!([{"cause": "no_quorum", "class": "a", "is_outage": true, "text": "t"}]));
        let split = [side(json!([])), cut_off()];
        let (health, outage) = combined_health(&split, None);
        assert_eq!((health.first_line(), outage), ("Writes fail: t", None));
        let all = [cut_off(), cut_off(), Sample::default()];
        let has_outage = |class| combined_health(&all, class).1.is_some();
        assert_eq!([None, Some("a"), Some("b")].map(has_outage), [true, true, false]);
        assert_eq!(combined_health(&[Sample::default()], None).0.state, State::Unknown);
    }

    #[test]
    fn only_members_count_towards_the_majority_of_a_group() {
        let five = || vec![answer(1, Some(1)), answer(2, Some(1)), answer(3, None), silent(), silent()];
        assert_eq!(majority_leader(&five()), None);
        assert_eq!(majority_leader(&of_members(five(), &[1, 2, 4]).unwrap()), Some(1));
        assert_eq!(majority_leader(&of_members(five(), &[1, 4, 5]).unwrap()), None);
        assert_eq!(of_members(vec![answer(3, None)], &[1, 2]).unwrap_err().exit, Exit::Usage);
    }

    #[test]
    fn groups_are_summarised_only_where_there_are_several() {
        assert_eq!(groups_table(&[answer(1, Some(1))]), None);
        let mut facts = Facts { node: 2, shards: 2, catalog_version: 4, ..Facts::default() };
        (facts.groups.total, facts.groups.hosted, facts.groups.leaderless) = (5, 4, 1);
        let answers = [answer(1, Some(1)), ("h:2".into(), Ok(facts))];
        assert!(groups_table(&answers).unwrap().starts_with("5 groups on 2 shards:"));
    }

    #[test]
    fn the_epoch_is_shown_separately_from_the_view() {
        let facts = |epoch, term| Facts { epoch, term, ..Facts::default() };
        assert_eq!([epoch_term(&facts(3, 2)), epoch_term(&facts(0, 7))], ["3.2", "7"]);
    }

    #[test]
    fn no_connection_is_distinguished_from_no_leader() {
        assert_eq!(no_leader(&[silent(), silent()]).exit, Exit::NoConnection);
        let foreign = ("h:1".into(), Err(ClientError::Foreign { address: "h:1".into(), why: "RESP".into() }));
        assert!(no_leader(&[silent(), foreign]).message.contains("not its client or peer port"));
        assert_eq!(no_leader(&[silent(), answer(1, None)]).exit, Exit::Unhealthy);
        assert_eq!(
            status(&[silent()], None, &Access::plain(), Output::Json).unwrap_err().exit,
            Exit::NoConnection
        );
        let text = table(&[answer(1, Some(1)), silent()], &Access::plain());
        assert!(text.contains("h:1") && text.contains("no connection to h:9"), "{text}");
    }
}
