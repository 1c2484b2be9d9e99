//! `quorate ctl members`: parses the arguments, and turns them into requests to the control plane.

mod class;
pub(crate) mod drain;
mod keys;
mod readdress;
pub(crate) mod report;
pub(crate) mod spare;

pub(crate) use keys::change_own_keys;
pub use keys::{KeysAsk, change_keys};

pub(crate) use quorate_control::members::nodes;

use super::client;
use super::exit::{Exit, Failure};
use super::output::Output;
use crate::certificate_chain::{self, CharterArgs};
use crate::operator_key::load;
use crate::rejoin::Successor;
use clap::{Args, Subcommand, ValueEnum};
use quorate_catalog::Catalog;
use quorate_consensus::bft::EpochCertificate;
use quorate_control::members::blocking::{write_certificates, write_charter};
use quorate_control::members::{Control, Edit, Joiner, Options, Outcome, Request, Signer};
use quorate_control::organisations::Change;
use quorate_core::base::NodeId;
use quorate_core::crypto::{PublicKey, SecretKey, SigningKey, VerifyingKey};
use quorate_core::wire::members::{Member, MemberId, MemberRole, Membership};
use quorate_replica::identity::keys::{check_kind, generate, write};
use quorate_replica::identity::members::{self, joining};
use quorate_replica::sync::env::block_on;
use quorate_runtime::config::{NativeClient, Resolved, units};
use quorate_runtime::http::client::Access;
use quorate_runtime::http::token::Token;
use quorate_runtime::io::pkcs11::Purpose;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The subcommands of `quorate ctl members`.
#[derive(Subcommand, Debug)]
pub(crate) enum MembersCommand {
    #[command(flatten)]
    Change(MembersAsk),
    /// Record the addresses of nodes that were restarted with new ones
    Readdress(readdress::ReaddressArgs),
    /// Finish the interrupted changes that `ctl status` shows
    Resume(HowArgs),
    /// Take back an interrupted change, unless groups have begun to leave a node
    Cancel(HowArgs),
}

/// What to show or change of the members.
#[derive(Subcommand, Debug)]
pub enum MembersAsk {
    /// List the members, their roles and the state of each link
    List,
    /// Add a node created by `quorate init --join`; in Raft, it catches up as a learner before it votes
    Add(AddArgs),
    /// Raft and Paxos: make a learner a voter, once it has caught up
    Promote(RemoveArgs),
    /// Remove a node permanently; its id cannot be reused
    ///
    /// The node may be the leader. For a spare, this withdraws it.
    Remove(RemoveArgs),
    /// Move all of a node's groups to a new node, and remove it; repeat the command after an interruption
    Replace(ReplaceArgs),
    /// Add a native client or replace its key, and write the epoch certificate chain that it needs to start
    AddClient(AddClientArgs),
    /// Remove a native client
    RemoveClient(RemoveClientArgs),
    /// Export the epoch certificate chain, for a native client that starts after the initial members have left
    ///
    /// A crash-tolerant cluster exports its members instead. Exits with 5 if the membership has never changed, because there is no
    /// chain yet.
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
    /// Print the steps, and what each group tolerates before and after; change nothing
    #[arg(long)]
    dry_run: bool,
    /// Remove a node, or reuse its position, even if it alone holds queued writes, or writes of an eventual class
    #[arg(long)]
    accept_data_loss: bool,
    /// How long to wait for each step of the change: seconds, or a duration like 2m
    #[arg(long, value_name = "TIME", default_value_t = 60, value_parser = units::seconds)]
    wait: u64,
}

/// The arguments of `quorate ctl members add`.
#[derive(Args, Debug)]
pub struct AddArgs {
    #[command(flatten)]
    node: NewNodeArgs,
    /// With --group: id of the node that joins that class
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
    /// Converts to a member's role. Fails for a spare, which is not a member.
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
    /// With --group: id of the node that takes its place in that class
    #[arg(long, value_name = "N", value_parser = member_id, conflicts_with = "member")]
    with: Option<MemberId>,
    /// The new id and keys of the same node, as it logs them when it rejoins (node.rejoin)
    #[arg(long, value_name = "ID:KEYS", value_parser = Successor::parse, conflicts_with_all = ["member", "with"])]
    successor: Option<Successor>,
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

fn member_id(text: &str) -> Result<MemberId, String> {
    text.parse().ok().and_then(MemberId::new).ok_or_else(|| format!("node ids are 1 to {}", u32::MAX))
}

impl HowArgs {
    fn token(&self, config: &Resolved) -> Result<Token, Failure> {
        let file = &self.token_file.clone().unwrap_or_else(|| crate::files::token_file(config));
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

impl MembersCommand {
    /// The change that organisations would have to approve. `class` is the value of `--group`.
    pub(crate) fn change(&self, class: Option<&str>) -> Result<Option<Change>, Failure> {
        let (remove, add, how) = match (self, class) {
            (MembersCommand::Resume(_), _) => return Ok(Some(Change::Resume {})),
            (MembersCommand::Cancel(_), _) => return Ok(Some(Change::Cancel {})),
            (MembersCommand::Change(MembersAsk::List | MembersAsk::Charter(_)), _) => return Ok(None),
            (
                MembersCommand::Change(MembersAsk::Add(AddArgs {
                    id: id @ Some(_),
                    role: Role::Voter,
                    node,
                })),
                Some(_),
            ) => (None, *id, &node.how),
            (MembersCommand::Change(MembersAsk::Remove(args)), Some(_)) => (Some(args.id), None, &args.how),
            (
                MembersCommand::Change(MembersAsk::Replace(ReplaceArgs {
                    id,
                    with: with @ Some(_),
                    node,
                    ..
                })),
                Some(_),
            ) => (Some(*id), *with, &node.how),
            _ => {
                return Err(Failure::usage(
                    "each organisation lists its nodes and native clients in its public file; propose a new one with `quorate ctl organisations change --admit`",
                ));
            }
        };
        let (name, remove, add) =
            (class.unwrap_or_default().into(), remove.map(MemberId::get), add.map(MemberId::get));
        Ok(Some(Change::ClassMembers {
            name,
            remove,
            add,
            f: how.faulty,
            accept_data_loss: how.accept_data_loss,
        }))
    }
}

/// Runs a subcommand, on the class with this name if there is one.
pub(crate) fn run(
    command: &MembersCommand,
    class: Option<&str>,
    nodes: &[String],
    (config, file): (Option<&Resolved>, Option<&Path>),
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    let session = |how| Session::new(nodes, located(config, file)?, how, access, output);
    match command {
        MembersCommand::Readdress(args) => readdress::run(&session(&args.how)?, args),
        MembersCommand::Resume(how) => session(how)?.run(&Request::Resume, None),
        MembersCommand::Cancel(how) => session(how)?.run(&Request::Cancel, None),
        MembersCommand::Change(ask) => match (class, ask) {
            (
                Some(name),
                MembersAsk::Add(AddArgs { node, .. }) | MembersAsk::Replace(ReplaceArgs { node, .. }),
            ) => class::change(&session(&node.how)?, ask, name),
            (Some(name), MembersAsk::Promote(args) | MembersAsk::Remove(args)) => {
                class::change(&session(&args.how)?, ask, name)
            }
            _ => change(ask, nodes, config, file, access, output),
        },
    }
}

/// Changes the members.
pub fn change(
    ask: &MembersAsk,
    nodes: &[String],
    config: Option<&Resolved>,
    file: Option<&Path>,
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    let session = |how| Session::new(nodes, located(config, file)?, how, access, output);
    let read = |node| Newcomer::read(node, located(config, file)?.0);
    match ask {
        MembersAsk::List => unreachable!("the caller lists"),
        MembersAsk::Charter(args) => certificate_chain::write(args, nodes, config, access, output),
        MembersAsk::Add(AddArgs { node, role: Role::Spare, .. }) => {
            spare::add(&read(node)?, nodes, located(config, file)?, &node.how, access, output)
        }
        MembersAsk::Remove(args)
            if spare::remove(args.id, nodes, located(config, file)?.0, &args.how, access, output)? =>
        {
            Ok(())
        }
        MembersAsk::Add(AddArgs { node, role, .. }) => {
            let new = read(node)?;
            session(&node.how)?.run(&Request::Add(new.joiner(), role.of_member()?), Some(&new))
        }
        MembersAsk::Replace(ReplaceArgs { id, node, successor: Some(successor), .. }) => {
            let session = session(&node.how)?;
            session.run(&successor.replace(*id, &session.members()?)?, None)
        }
        MembersAsk::Replace(ReplaceArgs { id, node, .. }) => {
            let new = read(node)?;
            session(&node.how)?.run(&Request::Replace(*id, new.joiner()), Some(&new))
        }
        MembersAsk::Promote(args) => session(&args.how)?.run(&Request::Promote(args.id), None),
        MembersAsk::Remove(args) => session(&args.how)?.run(&Request::Remove(args.id), None),
        MembersAsk::AddClient(args) => add_client(&session(&args.how)?, args),
        MembersAsk::RemoveClient(args) => {
            let session = session(&args.how)?;
            let outcome = session.submit(&Request::Edit(Edit::RemoveClient(NodeId(args.id))), None)?;
            session.print(&Outcome { summary: format!("native client {} was removed", args.id), ..outcome });
            Ok(())
        }
    }
}

fn add_client(session: &Session<'_>, args: &AddClientArgs) -> Result<(), Failure> {
    let (id, is_dry_run) = (NodeId(args.id), session.how.dry_run);
    let (key, signing_key) = if is_dry_run && !args.key_file.exists() {
        (PublicKey([0; 32]), VerifyingKey::default())
    } else {
        if !members::has_learners(session.config) {
            session.operator_key()?;
        }
        let secret = client_key(
            &args.key_file,
            session.config.cluster.operator.is_some_and(|key| key.is_post_quantum()),
        )?;
        (secret.public(), secret.signing().public())
    };
    let outcome =
        session.submit(&Request::Edit(Edit::AddClient(NativeClient { id, key, signing_key })), None)?;
    let charter = args.key_file.with_extension("charter");
    match &outcome.certificates[..] {
        _ if is_dry_run => (),
        [] => write_charter(&outcome.membership, None, &charter)?,
        certificates => write_certificates(certificates, None, &charter)?,
    }
    let charter = if outcome.membership.epoch == 0 {
        String::new()
    } else {
        format!(" --charter {}", charter.display())
    };
    let key_file = args.key_file.display();
    let summary = format!("native client {id} was added; start it with --key-file {key_file}{charter}");
    session.print(&Outcome { summary, ..outcome });
    Ok(())
}

/// Reads a native client's key, and creates it if it is missing. A repeated command finds the key of its first attempt.
pub(crate) fn client_key(path: &Path, post_quantum: bool) -> Result<SecretKey, Failure> {
    if !path.exists() {
        let written = generate(None, Purpose::Node, post_quantum).and_then(|text| write(path, &text));
        written.map_err(|error| Failure::io(path, "write it", &error))?;
    }
    let key = client::read_key(path)?;
    check_kind(path, key.is_post_quantum(), post_quantum).map_err(Failure::usage)?;
    Ok(key)
}

/// A node that is about to join.
struct Newcomer {
    id: MemberId,
    member: Member,
    region: Option<String>,
    /// The file that the new node reads its starting membership from.
    charter: PathBuf,
    /// Its configuration file.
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
        if cluster.tls.is_some() && config.tls.is_none() {
            return Err(Failure::usage(format!(
                "the cluster uses TLS, but {} has no [tls], so the node would serve its data unencrypted; create it with `quorate init --join` from this cluster's configuration",
                file.display()
            )));
        }
        let charter = args.charter.clone().unwrap_or_else(|| config.node.charter_file.clone());
        Ok(Newcomer {
            id: config.member_id(),
            member,
            region: config.region().map(String::from),
            charter,
            file,
        })
    }

    fn joiner(&self) -> Joiner {
        Joiner { id: self.id, member: self.member.clone(), region: self.region.clone() }
    }

    fn how_to_start(&self, needs_charter: bool) -> String {
        let command = format!("start it with `quorate start --config {}`", self.file.display());
        match needs_charter {
            true => format!("{command} and the epoch certificate chain in {}", self.charter.display()),
            false => command,
        }
    }
}

/// One command's access to the control plane.
struct Session<'a> {
    control: Control<'a>,
    config: &'a Resolved,
    key_file: PathBuf,
    how: &'a HowArgs,
    output: Output,
}

impl<'a> Session<'a> {
    fn new(
        endpoints: &'a [String],
        (config, file): (&'a Resolved, &Path),
        how: &'a HowArgs,
        access: &Access,
        output: Output,
    ) -> Result<Session<'a>, Failure> {
        let control = Control {
            endpoints,
            progress: output.progress(),
            ..Control::new(config, access.with_token(how.token(config)?), how.wait())
        };
        Ok(Session { control, config, key_file: how.key_file(file), how, output })
    }

    fn run(&self, request: &Request, new: Option<&Newcomer>) -> Result<(), Failure> {
        self.submit(request, new).map(|outcome| self.print(&outcome))
    }

    /// Submits a change to the control plane. Once the `new` node is admitted, writes the file that it reads
    /// its starting membership from.
    fn submit(&self, request: &Request, new: Option<&Newcomer>) -> Result<Outcome, Failure> {
        let needs_charter = !members::has_learners(self.config);
        let written = new.filter(|new| needs_charter && new.charter.exists());
        if let Some(new) = written
            && !self.members()?.members.contains(&new.member)
        {
            return Err(Failure::usage(format!(
                "{} exists, so the node was probably added already; remove the file or choose another --charter",
                new.charter.display()
            )));
        }
        let write = |certificates: &[EpochCertificate], catalog: Option<&Catalog>| {
            new.filter(|_| written.is_none())
                .map_or(Ok(()), |new| write_certificates(certificates, catalog, &new.charter))
        };
        let load = || load(&self.key_file);
        let control = Control { signer: Signer::Load(&load), admitted: Some(&write), ..self.control.clone() };
        let HowArgs { dry_run, force, faulty, accept_data_loss, .. } = *self.how;
        let how_to_start = new.map(|new| new.how_to_start(needs_charter));
        report::submit(
            &control,
            request,
            &Options { dry_run, force, faulty, accept_data_loss, how_to_start, ..Options::default() },
        )
    }

    /// Renews the operator's approvals of the spares, which a change invalidates. Does nothing in a dry run.
    fn renew_spares(&self) {
        if !self.how.dry_run {
            spare::renew(&self.control, &self.key_file);
        }
    }

    /// Ends a command: renews the spares and prints the outcome.
    fn print(&self, outcome: &Outcome) {
        self.renew_spares();
        match self.how.dry_run {
            true => report::print_plan(&outcome.plan, self.output),
            false => report::print_members(outcome, !members::has_learners(self.config), self.output),
        }
    }

    fn members(&self) -> Result<Membership, Failure> {
        Ok(block_on(self.control.members())?)
    }

    /// Loads the operator's key, and checks that it is the current one.
    fn operator_key(&self) -> Result<SigningKey, Failure> {
        let key = load(&self.key_file)?;
        block_on(Control { signer: Signer::Key(Arc::new(key.clone())), ..self.control.clone() }.operator())?;
        Ok(key)
    }
}
