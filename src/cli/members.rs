//! `quorate ctl members`: the arguments, and the changes of a cluster whose operator signs each one.
//!
//! Such a change is signed here with the operator's key, which no node has. It starts from the membership that the members have signed
//! (`epoch`), goes to every node, and is complete when enough of them are in the next epoch. Changes by joint consensus are in `joint`.

mod class;
pub(crate) mod drain;
mod joint;
mod keys;
mod spare;

pub use keys::{KeysAsk, OperatorArgs, RotateArgs, change_keys};

pub(crate) use class::change as change_class;
pub(crate) use quorate_node::control::members::nodes;

use super::client;
use super::exit::{Exit, Failure};
use super::output::Output;
use crate::certificate_chain::{self, CharterArgs};
use crate::epoch::Standing;
use crate::operator_key::read_key;
use clap::{Args, Subcommand, ValueEnum};
use quorate_core::base::{GROUP_ONE, NodeId, NodeSet};
use quorate_core::crypto::{PublicKey, SecretKey, SigningKey, VerifyingKey};
use quorate_core::protocol::bft::{EpochCertificate, Quorum};
use quorate_core::protocol::{Capabilities, Reconfiguration};
use quorate_core::wire::members::{Amendment, Member, MemberId, MemberRole, Membership, Signed};
use quorate_core::wire::roster::Roll;
use quorate_node::control::members::{Failure as Stopped, Mover, dealer};
use quorate_node::identity::keys::{check_kind, generate, write};
use quorate_node::identity::members::plan::{self, Goal};
use quorate_node::identity::members::{self, joining};
use quorate_node::sizes::Sizes;
use quorate_node::status::Client;
use quorate_runtime::config::{NativeClient, ProtocolKind, Resolved, units};
use quorate_runtime::http::client::{ClientError, PATIENCE};
use quorate_runtime::http::token::Token;
use quorate_runtime::io::pkcs11::Purpose;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// What to show or change of the members.
#[derive(Subcommand, Debug)]
pub enum MembersAsk {
    /// List the members, their roles and the state of each link
    List,
    /// Add a node created by `quorate init --join`; in Raft, it catches up as a learner before it votes
    Add(AddArgs),
    /// Raft: make a learner a voter, once it has caught up
    Promote(RemoveArgs),
    /// Remove a node permanently; its id cannot be reused
    Remove(RemoveArgs),
    /// Move all of a node's groups to a new node, and remove it; repeat the command after an interruption
    Replace(ReplaceArgs),
    /// Add a native client or replace its key, and write the epoch certificate chain that it needs to start
    AddClient(AddClientArgs),
    /// Remove a native client
    RemoveClient(RemoveClientArgs),
    /// Export the epoch certificate chain, for a native client that starts after the initial members have left
    Charter(CharterArgs),
}

/// How a change is signed and handed in.
#[derive(Args, Debug)]
pub struct HowArgs {
    /// The operator's private key [default: operator.key beside the configuration file]
    #[arg(long, env = "QUORATE_OPERATOR_KEY", value_name = "FILE")]
    operator_key: Option<PathBuf>,
    /// The admin token [default: admin.token_file of the configuration]
    #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// PBFT and HoneyBadger: number of Byzantine nodes to tolerate after the change [default: unchanged]
    #[arg(long = "f", value_name = "F")]
    faulty: Option<u8>,
    /// PBFT and HoneyBadger: apply the change even if the reachable members would not form a quorum afterwards
    #[arg(long)]
    force: bool,
    /// How long to wait for each step of the change: seconds, or a duration like 2m
    #[arg(long, value_name = "TIME", default_value_t = 60, value_parser = units::seconds)]
    wait: u64,
}

/// The arguments of `quorate ctl members add`.
#[derive(Args, Debug)]
pub struct AddArgs {
    #[command(flatten)]
    node: NewNodeArgs,
    /// With --group: id of the node that joins that group
    #[arg(long, value_name = "N", value_parser = member_id, conflicts_with = "member")]
    id: Option<MemberId>,
    /// What the node does; a learner needs Raft or Paxos, and a witness Raft
    #[arg(long, value_enum, default_value_t = Role::Voter)]
    role: Role,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Role {
    /// Holds the data and votes
    Voter,
    /// Holds the data and does not vote
    Learner,
    /// Votes, holds no data and serves no clients
    Witness,
    /// Waits outside the cluster, until healing needs it to replace a member or as a read replica
    Spare,
}

impl Role {
    /// The role of a member, which a spare is not.
    fn of_member(self) -> Result<MemberRole, Failure> {
        match self {
            Role::Voter => Ok(MemberRole::Voter),
            Role::Learner => Ok(MemberRole::Learner),
            Role::Witness => Ok(MemberRole::Witness),
            Role::Spare => Err(Failure::usage(
                "a spare serves the whole cluster; leave out --group, and pass --member FILE",
            )),
        }
    }
}

#[derive(Args, Debug)]
struct NewNodeArgs {
    /// The new node's configuration file, from `quorate init --join`
    #[arg(long, value_name = "FILE")]
    member: Option<PathBuf>,
    /// Where to write the membership that the new node starts from [default: node.charter_file of the new node]
    #[arg(long, value_name = "FILE")]
    charter: Option<PathBuf>,
    #[command(flatten)]
    how: HowArgs,
}

/// The arguments of `quorate ctl members remove` and `promote`.
#[derive(Args, Debug)]
pub struct RemoveArgs {
    /// Id of the node
    #[arg(long, value_name = "N", value_parser = member_id)]
    id: MemberId,
    #[command(flatten)]
    how: HowArgs,
}

/// Whom to take out, and whom to let in.
#[derive(Args, Debug)]
pub struct ReplaceArgs {
    /// Id of the node to remove
    #[arg(long, value_name = "N", value_parser = member_id)]
    id: MemberId,
    /// With --group: id of the node that takes its place in that group
    #[arg(long, value_name = "N", value_parser = member_id, conflicts_with = "member")]
    with: Option<MemberId>,
    #[command(flatten)]
    node: NewNodeArgs,
}

/// Which native client to let in.
#[derive(Args, Debug)]
pub struct AddClientArgs {
    /// Id of the client, 64 to 127; an existing client's key is replaced
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(64..128))]
    id: u8,
    /// The client's private key; created if missing. The epoch certificate chain is written beside it
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
    #[command(flatten)]
    how: HowArgs,
}

/// Which native client to take out.
#[derive(Args, Debug)]
pub struct RemoveClientArgs {
    /// Id of the client
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(64..128))]
    id: u8,
    #[command(flatten)]
    how: HowArgs,
}

/// Those who are a moment behind the others take an amendment once they have come into the epoch that it is for.
const CROSSING: Duration = Duration::from_secs(2);
/// How often the nodes are asked whether a change is in force.
const PAUSE: Duration = Duration::from_millis(100);

fn member_id(text: &str) -> Result<MemberId, String> {
    text.parse().ok().and_then(MemberId::new).ok_or_else(|| format!("node ids are 1 to {}", u32::MAX))
}

impl HowArgs {
    fn token(&self, config: &Resolved) -> Result<Token, Failure> {
        let file = self.token_file.as_ref().unwrap_or(&config.admin.token_file);
        Token::read(file).map_err(|error| Failure::new(Exit::Io, error.to_string()))
    }
    /// `config` is the path of the configuration.
    fn key_file(&self, config: &Path) -> PathBuf {
        self.operator_key.clone().unwrap_or_else(|| config.with_file_name("operator.key"))
    }
    fn wait(&self) -> Duration {
        Duration::from_secs(self.wait.min(u32::MAX.into()))
    }
}

/// The configuration and its path, which every change needs.
fn located<'a>(
    config: Option<&'a Resolved>,
    file: Option<&'a Path>,
) -> Result<(&'a Resolved, &'a Path), Failure> {
    config
        .zip(file)
        .ok_or_else(|| Failure::usage("this change needs a node's configuration; pass --config FILE"))
}

/// What is to be different.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Change {
    Add(MemberId, Member),
    Remove(MemberId),
    Replace(MemberId, (MemberId, Member)),
    Rekey(MemberId, PublicKey, VerifyingKey),
    Operator(VerifyingKey),
    AddClient(NativeClient),
    RemoveClient(NodeId),
}

/// Changes the members.
pub fn change(
    ask: &MembersAsk,
    nodes: &[String],
    config: Option<&Resolved>,
    file: Option<&Path>,
    output: Output,
) -> Result<(), Failure> {
    let group = |how| Group::new(nodes, config, file, how);
    let has_learners = config.is_some_and(members::has_learners);
    let reach = |how, goal, newcomer| {
        let located = located(config, file)?;
        joint::check_flags(how, located.0)?;
        joint::change(&joint::driver(nodes, located, how, output)?, goal, newcomer, output)
    };
    let only_voters = || {
        let titles = ProtocolKind::titles_with(Capabilities::has_learners);
        Failure::usage(format!("every member of this cluster votes; learners need {titles}"))
    };
    check_witness(ask, config)?;
    let newcomer = match ask {
        MembersAsk::Add(AddArgs { node, .. }) | MembersAsk::Replace(ReplaceArgs { node, .. }) => {
            Some(Newcomer::read(node, located(config, file)?.0)?)
        }
        _ => None,
    };
    let new = || newcomer.as_ref().expect("it was read for these two commands");
    match ask {
        MembersAsk::List => unreachable!("the caller lists"),
        MembersAsk::Charter(_) if has_learners => {
            Err(Failure::usage("only a Byzantine-tolerant cluster has an epoch certificate chain"))
        }
        MembersAsk::Charter(args) => certificate_chain::write(args, nodes, config, output),
        MembersAsk::Add(AddArgs { node, role: Role::Spare, .. }) => {
            spare::add(new(), nodes, located(config, file)?, &node.how, output)
        }
        MembersAsk::Remove(args)
            if spare::remove(args.id, nodes, located(config, file)?.0, &args.how, output)? =>
        {
            Ok(())
        }
        MembersAsk::Add(AddArgs { node, role, .. }) if has_learners => {
            let role = role.of_member()?;
            reach(&node.how, Goal::Add { id: new().id, member: new().member.clone(), role }, Some(new()))
        }
        MembersAsk::Add(AddArgs { node, role: Role::Voter, .. }) => {
            group(&node.how)?.admit(None, new(), output)
        }
        MembersAsk::Promote(args) if has_learners => reach(&args.how, Goal::Promote(args.id), None),
        MembersAsk::Add(_) | MembersAsk::Promote(_) => located(config, file).and_then(|_| Err(only_voters())),
        MembersAsk::Replace(ReplaceArgs { id: old, node, .. }) if has_learners => {
            let goal = Goal::Replace { old: *old, id: new().id, member: new().member.clone() };
            reach(&node.how, goal, Some(new()))
        }
        MembersAsk::Replace(ReplaceArgs { id, node, .. }) => {
            group(&node.how)?.admit(Some(*id), new(), output)
        }
        MembersAsk::Remove(args) if has_learners => reach(&args.how, Goal::Remove(args.id), None),
        MembersAsk::Remove(args) => {
            let membership = group(&args.how)?.remove(args.id, None, output)?;
            tell(&membership, &format!("node {} was removed; stop its process", args.id), output);
            Ok(())
        }
        MembersAsk::AddClient(args) => add_client(&group(&args.how)?, args, output),
        MembersAsk::RemoveClient(args) => {
            let (membership, _) = group(&args.how)?.amend(|_| Ok(Change::RemoveClient(NodeId(args.id))))?;
            tell(&membership, &format!("native client {} was removed", args.id), output);
            Ok(())
        }
    }
}

fn check_witness(ask: &MembersAsk, config: Option<&Resolved>) -> Result<(), Failure> {
    let has_witnesses = config.is_none_or(|config| config.group.protocol.capabilities().has_witnesses());
    if matches!(ask, MembersAsk::Add(AddArgs { role: Role::Witness, .. })) && !has_witnesses {
        let titles = ProtocolKind::titles_with(Capabilities::has_witnesses);
        return Err(Failure::usage(format!("witnesses need {titles}; add the node as a voter")));
    }
    Ok(())
}

fn add_client(group: &Group, args: &AddClientArgs, output: Output) -> Result<(), Failure> {
    let id = NodeId(args.id);
    let (membership, charters) = group.amend(|_| {
        let secret = client_key(&args.key_file, group.key.is_post_quantum())?;
        let (key, signing_key) = (secret.public(), secret.signing().public());
        Ok(Change::AddClient(NativeClient { id, key, signing_key }))
    })?;
    let charter = args.key_file.with_extension("charter");
    members::write(&charters, &charter).map_err(|error| Failure::io(&charter, "write it", &error))?;
    let (key_file, charter) = (args.key_file.display(), charter.display());
    let what =
        format!("native client {id} was added; start it with --key-file {key_file} --charter {charter}");
    tell(&membership, &what, output);
    Ok(())
}

/// Reads a native client's key, and creates it if it is missing. A repeated command finds the key of its first attempt.
fn client_key(path: &Path, post_quantum: bool) -> Result<SecretKey, Failure> {
    if !path.exists() {
        let written = generate(None, Purpose::Node, post_quantum).and_then(|text| write(path, &text));
        written.map_err(|error| Failure::io(path, "write it", &error))?;
    }
    let key = client::read_key(path)?;
    check_kind(path, key.is_post_quantum(), post_quantum).map_err(Failure::usage)?;
    Ok(key)
}

fn tell(membership: &Membership, what: &str, output: Output) {
    let ids_at =
        |positions: NodeSet| positions.iter().map(|position| membership.id_at(position).get()).collect();
    let (ids, retired): (Vec<u32>, Vec<u32>) = (ids_at(membership.nodes()), ids_at(membership.retired));
    output.print(
        || {
            let (epoch, f) = (membership.epoch, membership.faulty);
            let names: Vec<String> = ids.iter().map(u32::to_string).collect();
            format!("epoch {epoch}: nodes {}, f = {f}\n{what}", names.join(", "))
        },
        || {
            json!({"epoch": membership.epoch, "f": membership.faulty, "members": ids,
                   "retired": retired, "outcome": what})
        },
    );
}

/// A node that is to come.
struct Newcomer {
    id: MemberId,
    member: Member,
    charter: PathBuf,
    /// Its configuration.
    file: PathBuf,
}

impl Newcomer {
    fn read(args: &NewNodeArgs, cluster: &Resolved) -> Result<Newcomer, Failure> {
        let missing = || {
            Failure::usage(
                "pass the new node's configuration with --member FILE; `quorate init --join` creates it",
            )
        };
        let file = args.member.clone().ok_or_else(missing)?;
        let config = super::settings::read(&file)?;
        let member = joining(&config).ok_or_else(|| {
            Failure::usage(format!(
                "{} is the configuration of initial member {}; create one for a new node with `quorate init --join`",
                file.display(),
                config.node.id
            ))
        })?;
        if config.cluster.id != cluster.cluster.id {
            return Err(Failure::usage(format!(
                "{} belongs to cluster {}, not to {}; create the node with `quorate init --join` from this cluster's configuration",
                file.display(),
                config.cluster.id,
                cluster.cluster.id
            )));
        }
        let charter = args.charter.clone().unwrap_or_else(|| config.node.charter_file.clone());
        Ok(Newcomer { id: config.member_id(), member, charter, file })
    }

    fn how_to_start(&self) -> String {
        format!("start it with `quorate start --config {}`", self.file.display())
    }
}

/// A group that its operator changes.
struct Group<'a> {
    config: &'a Resolved,
    addresses: Vec<String>,
    token: Token,
    key_file: PathBuf,
    key: SigningKey,
    how: &'a HowArgs,
}

impl<'a> Group<'a> {
    fn new(
        nodes: &[String],
        config: Option<&'a Resolved>,
        file: Option<&'a Path>,
        how: &'a HowArgs,
    ) -> Result<Group<'a>, Failure> {
        let (config, file) = located(config, file)?;
        let is_signed = |protocol: Capabilities| protocol.reconfiguration == Reconfiguration::OperatorSigned;
        if !is_signed(config.group.protocol.capabilities()) {
            return Err(Failure::usage(format!(
                "this command needs a {} cluster, and this one runs {}",
                ProtocolKind::titles_with(is_signed),
                config.group.protocol.title()
            )));
        }
        if config.cluster.operator.is_none() {
            return Err(Failure::usage(
                "`cluster.operator` is not set; only a cluster that was created with an operator key can be reconfigured",
            ));
        }
        let key_file = how.key_file(file);
        let (key, token) = (read_key(&key_file)?, how.token(config)?);
        Ok(Group { config, addresses: nodes.to_vec(), token, key_file, key, how })
    }

    /// Adds a node, in the place of `old` if there is one, and writes the charter that it starts with.
    fn admit(&self, old: Option<MemberId>, newcomer: &Newcomer, output: Output) -> Result<(), Failure> {
        let (now, Newcomer { id, member, charter, .. }) = (self.standing()?, newcomer);
        // An earlier command has added it, and was interrupted.
        let is_there = now.membership.members.contains(member);
        let has_one_group = self.has_one_group();
        if charter.exists() && (!is_there || has_one_group) {
            return Err(Failure::usage(format!(
                "{} exists, so the node was probably added already; remove the file or choose another --charter",
                charter.display()
            )));
        }
        // A live node stays until its other groups have moved. Beside a dead one, a further member would raise the quorum.
        let change = match old.filter(|old| has_one_group || !now.answering.contains(old.position())) {
            Some(old) => Change::Replace(old, (*id, member.clone())),
            None => Change::Add(*id, member.clone()),
        };
        if let Some(old) = old.filter(|old| !is_there || !plan::has_left(*old, &now.membership)) {
            plan::position_of(old, &now.membership).map_err(Failure::usage)?;
        }
        let (mut membership, charters) =
            if is_there { (now.membership, now.charters) } else { self.amend(|_| Ok(change))? };
        if !charter.exists() {
            members::write(&charters, charter).map_err(|error| Failure::io(charter, "write it", &error))?;
        }
        if !has_one_group && output == Output::Text {
            eprintln!("node {id} is a member of group 1; if it is not running, {}", newcomer.how_to_start());
        }
        match old.filter(|old| plan::is_member(*old, &membership)) {
            Some(old) => membership = self.remove(old, Some(*id), output)?,
            None => self.update_groups(&membership, output, |mover| {
                mover.move_groups(old.map(MemberId::position), Some(member.id))
            })?,
        }
        let what = match has_one_group {
            true => format!(
                "node {id} is a member; start it with the epoch certificate chain in {}",
                charter.display()
            ),
            false => format!("node {id} is a member"),
        };
        tell(&membership, &what, output);
        Ok(())
    }

    /// Moves a node's other groups to `heir`, or shrinks them, and then removes it.
    fn remove(&self, id: MemberId, heir: Option<MemberId>, output: Output) -> Result<Membership, Failure> {
        let now = self.standing()?;
        self.may_sign(&now.membership)?;
        next(&now.membership, &Change::Remove(id), self.how.faulty)?;
        // An heir answers only once it has been started, which moving the groups waits for.
        if heir.is_none() {
            self.after(&now, &Change::Remove(id))?;
        }
        self.update_groups(&now.membership, output, |mover| {
            mover.move_groups(Some(id.position()), heir.map(MemberId::position))
        })?;
        let admins = nodes::admins(&now.membership).collect();
        let all = Group {
            addresses: admins,
            token: self.token.clone(),
            key_file: self.key_file.clone(),
            key: self.key.clone(),
            ..*self
        };
        let group = if heir.is_some() { &all } else { self };
        Ok(group.amend(|_| Ok(Change::Remove(id)))?.0)
    }

    /// Whether group 1 is the only group. A node of release 0.1.0 does not report the field.
    fn has_one_group(&self) -> bool {
        let answers = nodes::ask_all(&self.addresses, "/members", self.config);
        !answers.is_empty() && answers.iter().all(|(_, answer)| answer["one_group"] != false)
    }

    /// Applies a change of nodes to the other groups. If there are none, `work` only guards against a concurrent creation, and the
    /// change must not depend on it: nodes of release 0.1.0 have no catalog, and a forced change may leave no quorum to write one.
    fn update_groups(
        &self,
        nodes: &Membership,
        output: Output,
        work: impl FnOnce(&Mover) -> Result<(), Stopped>,
    ) -> Result<(), Failure> {
        if self.how.force && self.has_one_group() {
            return Ok(());
        }
        self.mover(nodes, output, work)
            .or_else(|failure| if self.has_one_group() { Ok(()) } else { Err(failure.into()) })
    }

    /// Runs `work` on the groups other than group 1.
    fn mover<T>(&self, nodes: &Membership, output: Output, work: impl FnOnce(&Mover) -> T) -> T {
        let (addresses, token, operator) =
            (&nodes::admins(nodes).collect::<Vec<_>>(), self.token.clone(), Some(self.key.clone()));
        work(&Mover {
            addresses,
            config: self.config,
            nodes,
            token,
            operator,
            faulty: self.how.faulty,
            wait: self.how.wait(),
            progress: output.progress(),
        })
    }

    /// Has a change ordered, and waits for it. Gives back who is in the group then, and how that came about.
    fn amend(
        &self,
        change: impl FnOnce(&Standing) -> Result<Change, Failure>,
    ) -> Result<(Membership, Vec<EpochCertificate>), Failure> {
        let now = self.standing()?;
        self.may_sign(&now.membership)?;
        let change = change(&now)?;
        let (membership, signed) = self.sign(self.after(&now, &change)?)?;
        self.hand_in(&signed.bytes(), &now.membership)?;
        self.wait_for(membership)
    }

    /// Gives the next membership its threshold keys, and signs the request for it.
    fn sign(&self, next: Membership) -> Result<(Membership, Signed), Failure> {
        let membership = dealer::deal_membership(self.config.group.protocol, next)?;
        // All nodes of a release count alike.
        let Roll { window, checkpoint_every, .. } =
            members::roll(self.config, &Sizes::NODE, &members::first(self.config));
        let cluster = self.config.cluster.id;
        let amendment = Amendment { cluster, window, checkpoint_every, membership: membership.clone() };
        // Of two amendments for one epoch the one that is made later has the higher number.
        let number = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        Ok((membership, Signed::new(&amendment, number, GROUP_ONE, &self.key)))
    }

    /// Nothing is asked for that the group would not believe.
    fn may_sign(&self, now: &Membership) -> Result<(), Failure> {
        let Membership { epoch, operator, .. } = now;
        if self.key.public() == *operator {
            return Ok(());
        }
        let message = format!(
            "{} has the public key {}, but the operator key of epoch {epoch} is {operator}; pass the right file with --operator-key",
            self.key_file.display(),
            self.key.public()
        );
        Err(Failure::usage(message))
    }

    fn standing(&self) -> Result<Standing, Failure> {
        Standing::ask(&self.addresses, self.config)
    }

    /// The membership after a change, if it can be and the group could go on with it.
    fn after(&self, now: &Standing, change: &Change) -> Result<Membership, Failure> {
        let membership = next(&now.membership, change, self.how.faulty)?;
        if !self.how.force {
            stays_able(&membership, now.answering)?;
        }
        Ok(membership)
    }

    /// Hands it to everybody. One correct node that takes it is enough: it sees to it that it is ordered.
    fn hand_in(&self, body: &[u8], now: &Membership) -> Result<(), Failure> {
        let (mut left, mut refusals) = (self.addresses.clone(), Vec::new());
        let until = Instant::now() + CROSSING;
        let taken = loop {
            refusals.clear();
            left.retain(|address| {
                let client = Client::new(address, PATIENCE, Some(self.token.clone()));
                client.post_body("/members", body).map_err(|error| refusals.push(error)).is_err()
            });
            let taken = self.addresses.len() - left.len();
            if usize::from(now.faulty) < taken {
                return Ok(());
            }
            if taken == 0 || until <= Instant::now() {
                break taken;
            }
            std::thread::sleep(PAUSE);
        };
        let told: Vec<String> = refusals.iter().map(ClientError::to_string).collect();
        let needed = usize::from(now.faulty) + 1;
        let message = format!(
            "{taken} of {} nodes accepted the reconfiguration request, but {needed} (f + 1) are needed:\n{}",
            self.addresses.len(),
            told.join("\n")
        );
        // Whoever took it may yet have it ordered.
        Err(Failure::new(if taken == 0 { Exit::ServerError } else { Exit::Unknown }, message))
    }

    /// Until enough nodes are in that epoch: more than may lie.
    fn wait_for(&self, membership: Membership) -> Result<(Membership, Vec<EpochCertificate>), Failure> {
        let until = Instant::now() + Duration::from_secs(self.how.wait);
        loop {
            let is_over = |now: &Standing| now.is_entered && membership.epoch <= now.membership.epoch;
            if let Some(now) = self.standing().ok().filter(is_over) {
                if now.charters.iter().any(|charter| charter.membership == membership) {
                    return Ok((membership, now.charters));
                }
                let epoch = now.membership.epoch;
                let message = format!(
                    "another reconfiguration took effect first, and the cluster is now in epoch {epoch}; see `quorate ctl members list`"
                );
                return Err(Failure::new(Exit::CheckFailed, message));
            }
            if until <= Instant::now() {
                let message = format!(
                    "the nodes accepted the request but have not reached epoch {} after {} s; it may still take effect, so check `quorate ctl members list`",
                    membership.epoch, self.how.wait
                );
                return Err(Failure::new(Exit::Unknown, message));
            }
            std::thread::sleep(PAUSE);
        }
    }
}

/// The membership after a change. What no group can be is refused here, with its cure.
fn next(now: &Membership, change: &Change, faulty: Option<u8>) -> Result<Membership, Failure> {
    let mut next = now.clone();
    next.epoch += 1;
    next.faulty = faulty.unwrap_or(now.faulty);
    if let Change::Remove(id) | Change::Replace(id, _) | Change::Rekey(id, ..) = change {
        plan::position_of(*id, now).map_err(Failure::usage)?;
    }
    if let Change::Remove(id) | Change::Replace(id, _) = change {
        next.retire(id.position());
    }
    if let Change::Add(id, member) | Change::Replace(_, (id, member)) = change {
        plan::check_free(*id, now)
            .and_then(|()| plan::check_new(*id, member, &next))
            .map_err(Failure::usage)?;
        next.admit(*id, member.clone());
    }
    if let Change::Rekey(id, key, signing_key) = change {
        let member =
            next.members.iter_mut().find(|member| member.id == id.position()).expect("it was looked for");
        (member.key, member.signing_key) = (*key, *signing_key);
    }
    if let Change::Operator(key) = change {
        if *key == now.operator {
            return Err(Failure::usage("that is already the operator key; pass another file with --to"));
        }
        next.operator = *key;
    }
    if let Change::AddClient(NativeClient { id, .. }) | Change::RemoveClient(id) = change {
        next.clients.retain(|client| client.id != *id);
    }
    if let Change::AddClient(client) = change {
        next.clients.push(client.clone());
        next.clients.sort_by_key(|client| client.id);
    }
    if next.clients == now.clients && matches!(change, Change::AddClient(_) | Change::RemoveClient(_)) {
        return Err(Failure::usage(
            "this would change nothing; `quorate ctl members` lists the native clients, and `quorate ctl members charter` exports the epoch certificate chain",
        ));
    }
    let (count, f) = (next.members.len(), next.faulty);
    let most = count.saturating_sub(1) / 3;
    if most < f.into() {
        return Err(Failure::usage(format!(
            "{count} members tolerate at most {most} Byzantine nodes, but f is {f}; add another node first, or pass --f {most}"
        )));
    }
    let stay = next.members.iter().filter(|member| now.nodes().contains(member.id)).count();
    if stay <= f.into() {
        return Err(Failure::usage(format!(
            "only {stay} current members would remain, but more than f = {f} must, so that a correct one holds the state; change fewer at once"
        )));
    }
    Ok(next)
}

/// Whether those who answer can go on writing when they are these: a newcomer starts only then, and nobody could undo a change that nobody
/// can order.
fn stays_able(next: &Membership, answering: NodeSet) -> Result<(), Failure> {
    let there = next.members.iter().filter(|member| answering.contains(member.id)).count();
    let needed = Quorum::new(next.members.len(), next.faulty.into()).map_or(0, Quorum::strong);
    if needed <= there {
        return Ok(());
    }
    let message = format!(
        "{there} of the {} members would be reachable, but a quorum is {needed}, so the cluster could neither write nor undo this change; start the nodes that are down, `replace` one that is lost, or pass --force",
        next.members.len()
    );
    Err(Failure::new(Exit::Unhealthy, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(id: u32) -> MemberId {
        MemberId::new(id).unwrap()
    }
    fn member(id: u8) -> Member {
        Member { admin: format!("h:{id}"), ..Member::modelled(NodeId(id), VerifyingKey([id; 32])) }
    }
    fn guest(id: u8, key: u8) -> NativeClient {
        NativeClient { id: NodeId(id), key: PublicKey([key; 32]), signing_key: VerifyingKey([key; 32]) }
    }
    fn operator(number: u8) -> SigningKey {
        SigningKey::from_entropy([number; 32])
    }
    fn group(ids: impl IntoIterator<Item = u8>, faulty: u8, retired: u64) -> Membership {
        Membership {
            epoch: 3,
            faulty,
            retired: NodeSet(retired),
            operator: operator(1).public(),
            clients: vec![guest(64, 1)],
            members: ids.into_iter().map(member).collect(),
            ..Membership::default()
        }
    }
    fn why(now: &Membership, change: &Change, faulty: Option<u8>) -> String {
        next(now, change, faulty).unwrap_err().message
    }

    #[test]
    fn what_follows_is_the_present_membership_with_one_thing_changed() {
        let now = group(1..=4, 1, 0);
        let of = |change| next(&now, &change, None).expect("it can be");
        let clients = |change| of(change).clients;
        assert_eq!(clients(Change::AddClient(guest(65, 2))), [guest(64, 1), guest(65, 2)]);
        assert_eq!(clients(Change::AddClient(guest(64, 2))), [guest(64, 2)]);
        assert_eq!(clients(Change::RemoveClient(NodeId(64))), []);
        let key = operator(2).public();
        assert_eq!(of(Change::Operator(key)), Membership { epoch: 4, operator: key, ..now.clone() });
        assert_eq!(of(Change::Add(id(5), member(5))), Membership { epoch: 4, ..group(1..=5, 1, 0) });
        let replaced = of(Change::Replace(id(2), (id(5), member(5))));
        assert_eq!(replaced, Membership { epoch: 4, ..group([1, 3, 4, 5], 1, 1 << 2) });
        let rekeyed = of(Change::Rekey(id(3), PublicKey([9; 32]), VerifyingKey([8; 32])));
        assert_eq!(
            (rekeyed.members[2].key.0[0], rekeyed.members[2].signing_key.0[0], rekeyed.nodes()),
            (9, 8, now.nodes())
        );
        let five = group(1..=5, 1, 0);
        let four = next(&five, &Change::Remove(id(1)), None).expect("four bear one");
        assert_eq!(four, Membership { epoch: 4, ..group(2..=5, 1, 1 << 1) });
        let seven =
            next(&group(1..=6, 1, 0), &Change::Add(id(7), member(7)), Some(2)).expect("seven bear two");
        assert_eq!(seven.faulty, 2);
    }

    #[test]
    fn what_no_group_can_be_is_refused_with_value_limit_and_cure() {
        let now = group(1..=4, 1, 1 << 9);
        let remove = Change::Remove(id(4));
        let below = why(&now, &remove, None);
        assert!(
            below.contains("3 members tolerate at most 0 Byzantine nodes, but f is 1")
                && below.contains("--f 0"),
            "{below}"
        );
        assert_eq!(next(&now, &remove, Some(0)).expect("three bear none").members.len(), 3);
        assert!(
            why(&now, &Change::Remove(id(5)), None)
                .contains("node 5 is not a member; the members of epoch 3 are 1, 2, 3, 4")
        );
        assert!(why(&now, &Change::Operator(now.operator), None).contains("already the operator key"));
        assert!(why(&now, &Change::RemoveClient(NodeId(65)), None).contains("would change nothing"));
        assert!(why(&now, &Change::Add(id(4), member(4)), None).contains("already a member"));
        assert!(why(&now, &Change::Add(id(9), member(9)), None).contains("cannot be reused"));
        assert!(
            why(&now, &Change::Add(id(5), Member { key: PublicKey([1; 32]), ..member(5) }), None)
                .contains("the key of a member")
        );
        assert!(why(&now, &Change::Add(id(5), member(5)), Some(2)).contains("at most 1"));
    }

    /// Four, of which one is dead for good: a fifth that has yet to start would leave three of the four that must agree.
    #[test]
    fn nobody_is_let_in_while_too_few_would_be_left_to_write() {
        let (now, there) = (group(1..=4, 1, 0), (1..=3).map(NodeId).collect());
        let after = |change| next(&now, &change, None).expect("it can be");
        let why = stays_able(&after(Change::Add(id(5), member(5))), there).unwrap_err();
        assert_eq!(why.exit, Exit::Unhealthy);
        assert!(
            why.message.starts_with("3 of the 5 members would be reachable, but a quorum is 4"),
            "{}",
            why.message
        );
        assert!(stays_able(&after(Change::Replace(id(4), (id(5), member(5)))), there).is_ok());
        assert!(stays_able(&after(Change::Add(id(5), member(5))), now.nodes()).is_ok());
    }
}
