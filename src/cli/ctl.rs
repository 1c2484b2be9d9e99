//! `quorate ctl`: asks running nodes over their service planes.

use super::evidence::{self, EvidenceArgs};
use super::exit::{Exit, Failure};
use super::feature_level::{self, LevelArgs};
use super::groups::{self, GroupsAsk, Target};
use super::lineage;
use super::members::{self, KeysAsk, MembersAsk};
use super::output::{Output, columns};
use super::settings::read;
use clap::{Args, Subcommand};
use quorate_core::protocol::ProtocolKind;
use quorate_node::admin::client::{Client, ClientError, PATIENCE};
use quorate_node::admin::{Facts, Token};
use quorate_runtime::config::{Resolved, address};
use serde_json::{Value, json};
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
    #[command(subcommand)]
    what: Ask,
}

/// The subcommands of `quorate ctl`.
#[derive(Subcommand, Debug)]
enum Ask {
    /// Show each node's status; exit 5 unless a majority of the queried nodes agrees on a leader
    Status,
    /// List the members and their links, or change the membership of a PBFT cluster
    Members {
        #[command(subcommand)]
        what: Option<MembersAsk>,
    },
    /// List, create or drop groups: keys with one prefix, replicated by a protocol of their own
    Groups {
        #[command(subcommand)]
        what: Option<GroupsAsk>,
    },
    /// Rotate a node's keys or the operator key of a PBFT cluster
    Keys {
        #[command(subcommand)]
        what: KeysAsk,
    },
    /// List and verify evidence of Byzantine behaviour in a PBFT cluster
    Evidence(EvidenceArgs),
    /// Show the cluster's feature level and what each member supports, or raise it without dead members
    FeatureLevel(LevelArgs),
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
        let exit = match error {
            ClientError::Connect { .. } | ClientError::Broken { .. } => Exit::NoConnection,
            ClientError::Unknown { .. } => Exit::Unknown,
            ClientError::Foreign { .. } | ClientError::Refused { .. } => Exit::ServerError,
        };
        Failure::new(exit, error.to_string())
    }
}

/// Runs the command.
pub fn run(args: &CtlArgs, output: Output) -> Result<(), Failure> {
    let nodes = Nodes::of(args)?;
    match &args.what {
        Ask::Evidence(what) => evidence::run(what, &nodes.addresses, nodes.config.as_ref(), output),
        Ask::Status => status(&nodes.ask(), output),
        Ask::Members { what: None | Some(MembersAsk::List) } => nodes.members(output),
        Ask::Members { what: Some(what) } => {
            members::change(what, &nodes.addresses, nodes.config.as_ref(), args.config.as_deref(), output)
        }
        Ask::Groups { what } => {
            let (addresses, config) = (&nodes.addresses, nodes.config.as_ref());
            let target = Target { addresses, config, config_file: args.config.as_deref() };
            groups::run(what.as_ref(), &target, |file| nodes.token(file), output)
        }
        Ask::Keys { what } => members::change_keys(
            what,
            &nodes.addresses,
            nodes.config.as_ref(),
            args.config.as_deref(),
            output,
        ),
        Ask::FeatureLevel(what) => {
            feature_level::run(what, &nodes.addresses, || nodes.token(what.token_file.as_ref()), output)
        }
        Ask::Leader { change: None } => leader(&nodes.ask(), output),
        Ask::Leader { change: Some(LeaderAsk::Transfer { to, token_file }) } => {
            transfer(&nodes, *to, nodes.token(token_file.as_ref())?, output)
        }
    }
}

/// The service planes that are known.
struct Nodes {
    addresses: Vec<String>,
    /// As the configuration names it.
    token_file: Option<PathBuf>,
    config: Option<Resolved>,
}

/// One node's answer.
type Answered = (String, Result<Facts, ClientError>);

impl Nodes {
    fn of(args: &CtlArgs) -> Result<Nodes, Failure> {
        let mut addresses = admin_endpoints(&args.endpoints)?;
        let config = args.config.as_ref().map(|path| read(path)).transpose()?;
        let is_offline = matches!(&args.what, Ask::Evidence(what) if what.is_offline());
        if let Some(config) = config.as_ref().filter(|_| addresses.is_empty() && !is_offline) {
            addresses = present(config);
        }
        if addresses.is_empty() && !is_offline {
            let message = "no nodes to query; pass --endpoints HOST:PORT or --config FILE";
            return Err(Failure::new(Exit::Usage, message));
        }
        let token_file = config.as_ref().map(|config| config.admin.token_file.clone());
        Ok(Nodes { addresses, token_file, config })
    }

    /// The admin token in `file`, or in the file that the configuration names.
    fn token(&self, file: Option<&PathBuf>) -> Result<Token, Failure> {
        let message = "this change needs the admin token; pass --token-file FILE or --config FILE";
        let path = file.or(self.token_file.as_ref()).ok_or_else(|| Failure::new(Exit::Usage, message))?;
        Token::read(path).map_err(|error| Failure::new(Exit::Io, error.to_string()))
    }

    fn ask(&self) -> Vec<Answered> {
        let ask = |address: &String| (address.clone(), Client::new(address, PATIENCE, None).status());
        self.addresses.iter().map(ask).collect()
    }

    /// Who is in the group, as most of those say who answer; the first of them shows its links.
    fn members(&self, output: Output) -> Result<(), Failure> {
        let (mut told, mut failed) = (Vec::new(), Vec::new());
        for address in &self.addresses {
            match Told::by(address) {
                Ok(one) => told.push(one),
                Err(error) => failed.push(error),
            }
        }
        let votes = |one: &&Told| told.iter().filter(|other| other.group == one.group).count();
        let Some(shown) = told.iter().rev().max_by_key(votes) else {
            return Err(failed.pop().expect("at least one address is known").into());
        };
        let differ = told.iter().filter(|other| other.group != shown.group);
        let differ = differ.map(|other| format!("{} reports a different membership", other.address));
        let failed: Vec<String> = failed.iter().map(ClientError::to_string).chain(differ).collect();
        members(shown, &failed, output)
    }
}

/// The admin endpoints that `--endpoints` names, each once: a node that is named twice must not count twice towards a majority.
fn admin_endpoints(typed: &[String]) -> Result<Vec<String>, Failure> {
    let usage = |message| Failure::new(Exit::Usage, message);
    let mut found = Vec::new();
    for endpoint in address::endpoints("--endpoints", typed).map_err(usage)? {
        if endpoint.contains('/') {
            return Err(usage(format!(
                "--endpoints: `{endpoint}` is not an admin endpoint; write host:port, like 127.0.0.1:7201"
            )));
        }
        if !found.contains(&endpoint) {
            found.push(endpoint);
        }
    }
    Ok(found)
}

/// What a node tells of its group.
struct Told {
    address: String,
    facts: Facts,
    answer: Value,
    /// The answer without what is the node's own.
    group: Value,
}

impl Told {
    fn by(address: &str) -> Result<Told, ClientError> {
        let client = Client::new(address, PATIENCE, None);
        let (facts, reply) = (client.status()?, client.get("/members")?);
        let answer: Value = serde_json::from_str(&reply.body).unwrap_or_default();
        let mut group = answer.clone();
        if let Some(group) = group.as_object_mut() {
            group
                .retain(|name, _| !["node", "boundary", "base_slot", "base_digest"].contains(&name.as_str()));
        }
        Ok(Told { address: address.to_string(), facts, answer, group })
    }
}

/// Whom to ask where only a configuration says so. It lists with whom the group began; who has come since is known by what follows from
/// that, as long as one of those is there whom it names.
fn present(config: &Resolved) -> Vec<String> {
    let named = config.cluster.members.iter().chain(&config.cluster.joined);
    let named: Vec<String> = named.filter_map(|member| member.admin.clone()).collect();
    if config.cluster.operator.is_none() || !config.group.protocol.capabilities().is_reconfigurable() {
        return named;
    }
    let lineage = lineage::shown(config, &named);
    let now = lineage.latest().members.iter().map(|member| member.admin.clone());
    // In the first epoch the configuration lists just these.
    let now: Vec<String> = now.filter(|admin| !admin.is_empty()).collect();
    if now.is_empty() { named } else { now }
}

/// Whom a majority of the nodes asked takes for the leader.
fn agreed(answers: &[Answered]) -> Option<u8> {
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
        return Failure::new(
            Exit::Usage,
            "this cluster's protocol has no leader; every node accepts requests",
        );
    }
    let silent = answers.iter().filter(|(_, a)| a.is_err()).count();
    if silent == answers.len() {
        let names: Vec<&str> = answers.iter().map(|(address, _)| address.as_str()).collect();
        // Something that accepted the connection is running, and is most likely a client or peer port.
        let mut errors = answers.iter().filter_map(|(_, answer)| answer.as_ref().err());
        let cause = match errors.find(|error| !matches!(error, ClientError::Connect { .. })) {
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

fn status(answers: &[Answered], output: Output) -> Result<(), Failure> {
    let warnings = warnings(answers);
    let nodes: Vec<Value> = answers.iter().map(as_json).collect();
    output.print(
        || warnings.iter().fold(table(answers), |text, warning| format!("{text}warning: {warning}\n")),
        || json!({"leader": agreed(answers), "nodes": nodes, "warnings": warnings}),
    );
    if is_leaderless(answers) || agreed(answers).is_some() { Ok(()) } else { Err(no_leader(answers)) }
}

/// What is wrong although a leader may be known.
fn warnings(answers: &[Answered]) -> Vec<String> {
    let mut warnings = Vec::new();
    for facts in answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()) {
        warnings.extend(facts.clock_warning.iter().map(|warning| format!("node {}: {warning}", facts.node)));
        for follower in &facts.followers {
            // Under load, a follower that is being replicated to is always a few entries behind.
            if 0 < follower.behind && ["probe", "snapshot"].contains(&follower.state.as_str()) {
                let (node, behind, state) = (follower.node, follower.behind, &follower.state);
                warnings.push(format!("node {node} is {behind} entries behind the leader (state: {state})"));
            }
        }
    }
    warnings
}

fn as_json((address, answer): &Answered) -> Value {
    match answer {
        Ok(facts) => json!({"admin": address, "status": facts}),
        Err(error) => json!({"admin": address, "error": error.to_string()}),
    }
}

fn table(answers: &[Answered]) -> String {
    let head =
        ["NODE", "ROLE", "TERM", "LEADER", "COMMIT", "APPLIED", "PEERS UP", "LOG", "RESIDENT", "ADMIN"];
    let row = |(address, answer): &Answered| match answer {
        Err(error) => vec!["?".into(), format!("no answer: {error}")],
        Ok(f) => vec![
            f.node.to_string(),
            if f.role.is_empty() { "recovering".into() } else { f.role.clone() },
            reign(f),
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
        &std::iter::once(head.map(String::from).to_vec())
            .chain(good.into_iter().map(row))
            .collect::<Vec<_>>(),
    );
    bad.into_iter().for_each(|answer| text += &(row(answer).join("  ") + "\n"));
    text
}

/// The term; of a pbft group whose members have changed, epoch and view.
fn reign(facts: &Facts) -> String {
    match facts.epoch {
        0 => facts.term.to_string(),
        epoch => format!("{epoch}.{}", facts.term),
    }
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

fn members(Told { facts, answer, .. }: &Told, failed: &[String], output: Output) -> Result<(), Failure> {
    let link = |node: u8| match facts.peers.iter().find(|peer| peer.node == node) {
        _ if node == facts.node => "up (the queried node)".to_owned(),
        Some(peer) if peer.up => "up".to_owned(),
        Some(peer) => peer.why.as_ref().map_or("down".to_owned(), |why| format!("down: {why}")),
        None => "down".to_owned(),
    };
    let row = |member: &Value| {
        let text = |name: &str| member[name].as_str().unwrap_or_default().to_owned();
        let id = member["id"].as_u64().unwrap_or_default();
        vec![id.to_string(), text("peer"), text("client"), text("admin"), link(id as u8)]
    };
    let of_group = ["epoch", "f", "operator", "members", "clients", "retired", "boundary", "base_slot"];
    output.print(
        || {
            let head = ["NODE", "PEERS", "CLIENTS", "ADMIN", "LINK"].map(String::from).to_vec();
            let rows = answer["members"].as_array().into_iter().flatten().map(row);
            let mut text = columns(&std::iter::once(head).chain(rows).collect::<Vec<_>>());
            if ProtocolKind::named(&facts.protocol)
                .is_some_and(|protocol| protocol.capabilities().is_byzantine())
            {
                let (clients, operator) =
                    (&answer["clients"], answer["operator"].as_str().unwrap_or_default());
                text += &format!("epoch {}, f = {}\n", answer["epoch"], answer["f"]);
                text += &format!("native clients {clients}, operator key {operator}\n");
            }
            if let Some(boundary) = answer["boundary"].as_u64() {
                text += &format!("a reconfiguration is in progress and takes effect after slot {boundary}\n");
            }
            text + &failed.join("\n")
        },
        || {
            let mut all = json!({"cluster": facts.cluster, "asked": facts.node, "peers": facts.peers});
            all["failed"] = json!(failed);
            of_group.iter().for_each(|name| all[*name] = answer[*name].clone());
            all
        },
    );
    Ok(())
}

fn leader(answers: &[Answered], output: Output) -> Result<(), Failure> {
    let leader = agreed(answers).ok_or_else(|| no_leader(answers))?;
    let named = answers.iter().filter_map(|(_, a)| a.as_ref().ok()).filter(|f| f.leader == Some(leader));
    let newest = named.map(Facts::reign).max();
    output.print(
        || format!("node {leader} leads {}", newest.unwrap_or_default()),
        || json!({"leader": leader, "term": newest.map(|r| r.term), "epoch": newest.map(|r| r.epoch)}),
    );
    Ok(())
}

/// Asks the leader to let another node lead.
fn transfer(nodes: &Nodes, to: Option<u8>, token: Token, output: Output) -> Result<(), Failure> {
    let answers = nodes.ask();
    let leader = agreed(&answers).ok_or_else(|| no_leader(&answers))?;
    let leads = |answered: &&Answered| answered.1.as_ref().is_ok_and(|facts| facts.node == leader);
    let (address, _) = answers.iter().find(leads).ok_or_else(|| {
        let message = format!(
            "node {leader} is the leader, but was not queried; add its admin endpoint to --endpoints"
        );
        Failure::new(Exit::Usage, message)
    })?;
    let path = to.map_or("/leader/transfer".to_string(), |to| format!("/leader/transfer?to={to}"));
    let reply = Client::new(address, PATIENCE, Some(token)).post(&path)?;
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
        assert_eq!(no_leader(&[replica()]).exit, Exit::Usage);
    }

    #[test]
    fn a_leader_is_whom_a_majority_of_those_asked_names() {
        assert_eq!(agreed(&[answer(1, Some(2)), answer(2, Some(2)), silent()]), Some(2));
        assert_eq!(agreed(&[answer(1, Some(2)), silent(), silent()]), None);
        assert_eq!(agreed(&[answer(1, Some(1)), answer(2, Some(2))]), None);
        assert_eq!(agreed(&[answer(1, Some(3))]), Some(3));
    }

    #[test]
    fn a_follower_that_is_not_being_replicated_to_and_a_wrong_clock_are_warned_of() {
        let follower = |node, state: &str| quorate_node::admin::status::FollowerFacts {
            node,
            matched: 1,
            behind: 7,
            state: state.into(),
        };
        let followers = vec![follower(2, "replicate"), follower(3, "probe")];
        let facts = Facts { node: 1, followers, clock_warning: Some("late".into()), ..Facts::default() };
        let expected = ["node 1: late", "node 3 is 7 entries behind the leader (state: probe)"];
        assert_eq!(warnings(&[("h:1".into(), Ok(facts)), silent()]), expected);
    }

    #[test]
    fn an_epoch_is_told_apart_from_its_views() {
        let facts = |epoch, term| Facts { epoch, term, ..Facts::default() };
        assert_eq!([reign(&facts(3, 2)), reign(&facts(0, 7))], ["3.2", "7"]);
    }

    #[test]
    fn nobody_there_and_nobody_leading_are_told_apart() {
        assert_eq!(no_leader(&[silent(), silent()]).exit, Exit::NoConnection);
        let foreign = ("h:1".into(), Err(ClientError::Foreign { address: "h:1".into(), why: "RESP".into() }));
        assert!(no_leader(&[silent(), foreign]).message.contains("not its client or peer port"));
        assert_eq!(no_leader(&[silent(), answer(1, None)]).exit, Exit::Unhealthy);
        assert_eq!(status(&[silent()], Output::Json).unwrap_err().exit, Exit::NoConnection);
        let text = table(&[answer(1, Some(1)), silent()]);
        assert!(text.contains("h:1") && text.contains("no connection to h:9"), "{text}");
    }
}
