//! `quorate ctl keys`: rotates the keys of nodes, and the operator key.

use super::{Change, Group, HowArgs, joint, located, member_id, tell};
use crate::exit::{Exit, Failure};
use crate::healing;
use crate::operator_key::read_key;
use crate::output::Output;
use clap::{ArgGroup, Args, Subcommand};
use quorate_core::wire::members::{MemberId, Membership};
use quorate_node::control::members::{Driver, rekey};
use quorate_node::identity::keys;
use quorate_node::identity::members::has_learners;
use quorate_runtime::config::Resolved;
use quorate_runtime::io::pkcs11::Purpose;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long the rotation of a single node waits for members that answer but lag.
const LAG_MAX: Duration = Duration::from_secs(10);

/// What to change of the keys.
#[derive(Subcommand, Debug)]
pub enum KeysAsk {
    /// Give running nodes new identity keys, threshold shares and certificates, and revoke their old keys
    Rotate(RotateArgs),
    /// PBFT and HoneyBadger: replace the operator key, and revoke the old one
    RotateOperator(OperatorArgs),
}

/// The arguments of `quorate ctl keys rotate`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("which").required(true).args(["id", "all"])))]
pub struct RotateArgs {
    /// Id of the node
    #[arg(long, value_name = "N", value_parser = member_id)]
    id: Option<MemberId>,
    /// Every node, one after another; all must be running
    #[arg(long)]
    all: bool,
    /// With TLS: the key of the CA that renews the certificates [default: ca.key beside tls.ca_file]
    #[arg(long, value_name = "FILE")]
    ca_key: Option<PathBuf>,
    #[command(flatten)]
    how: HowArgs,
}

/// Where the operator's next key is to lie.
#[derive(Args, Debug)]
pub struct OperatorArgs {
    /// The new private key; created if missing, in the old key's HSM if it has one. Store it as securely as the old one
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    #[command(flatten)]
    how: HowArgs,
}

/// Changes keys.
pub fn change_keys(
    ask: &KeysAsk,
    nodes: &[String],
    config: Option<&Resolved>,
    file: Option<&Path>,
    output: Output,
) -> Result<(), Failure> {
    let (config, file) = located(config, file)?;
    match ask {
        KeysAsk::Rotate(args) => Rotation { endpoints: nodes, config, file, args, output }.run(),
        KeysAsk::RotateOperator(_) if has_learners(config) => Err(Failure::usage(format!(
            "the operator key of a {} cluster is the setting `cluster.operator`; until the cluster gets a Byzantine-tolerant group, \
             change it with `quorate keygen` and a restart of each node",
            config.group.protocol.title()
        ))),
        KeysAsk::RotateOperator(OperatorArgs { to, how }) => {
            let group = Group::new(nodes, Some(config), Some(file), how)?;
            let (membership, _) = group.amend(|_| {
                // A repeated command finds the key of its first attempt.
                if !to.exists() {
                    let made = keys::successor(&group.key.to_hex(), Purpose::Operator);
                    made.and_then(|text| keys::write(to, &text))
                        .map_err(|error| Failure::io(to, "create it", &error))?;
                }
                let key = read_key(to)?;
                keys::check_kind(to, key.is_post_quantum(), group.key.is_post_quantum())
                    .map_err(Failure::usage)?;
                Ok(Change::Operator(key.public()))
            })?;
            let what = format!("the operator key is now {}; the old key is revoked", to.display());
            tell(&membership, &what, output);
            Ok(())
        }
    }
}

struct Rotation<'a> {
    endpoints: &'a [String],
    config: &'a Resolved,
    file: &'a Path,
    args: &'a RotateArgs,
    output: Output,
}

impl Rotation<'_> {
    fn run(&self) -> Result<(), Failure> {
        let has_learners = has_learners(self.config);
        if has_learners {
            joint::check_flags(&self.args.how, self.config)?;
        }
        let (now, mut outcome) = match self.args.id {
            Some(id) => self.rotate_one(id)?,
            None => self.rotate_all()?,
        };
        if has_learners {
            joint::print(&now, &outcome, self.output);
            return Ok(());
        }
        if healing::state(self.endpoints).is_ok_and(|state| !healing::spares(&state).is_empty()) {
            outcome += "\nnote: the approvals of spares are void now; repeat `quorate ctl members add --role spare` for each";
        }
        tell(&now, &outcome, self.output);
        Ok(())
    }

    fn rotate_one(&self, id: MemberId) -> Result<(Membership, String), Failure> {
        let now = self.rotate(id)?;
        let mut outcome = format!("node {id} has new keys; its old ones are revoked");
        outcome += &match self.renew_certificate(id, &now)? {
            Some(expiry) => format!("; its new certificate expires on {expiry}"),
            None => self.unrenewed().into(),
        };
        for behind in self.lagging(&now, self.args.how.wait().min(LAG_MAX))? {
            outcome += &format!(
                "\nnote: node {behind} is down or behind, and accepts the old keys until it has caught up"
            );
        }
        Ok((now, outcome))
    }

    fn rotate_all(&self) -> Result<(Membership, String), Failure> {
        let mut now = match has_learners(self.config) {
            true => self.driver()?.nodes.membership,
            false => self.group()?.standing()?.membership,
        };
        let ids: Vec<MemberId> = now.nodes().iter().map(|position| now.id_at(position)).collect();
        self.require_all(&now, 0)?;
        let mut expiry = None;
        for (index, id) in ids.iter().enumerate() {
            now = self.rotate(*id)?;
            expiry = self.renew_certificate(*id, &now)?;
            self.require_all(&now, index + 1)?;
            rekey::await_links(rekey::member(*id, &now)?, self.config);
            self.output.progress()(&format!("node {id} has new keys ({} of {})", index + 1, ids.len()));
        }
        let renewed = expiry
            .map_or(self.unrenewed().into(), |expiry| format!("; their new certificates expire on {expiry}"));
        Ok((now, format!("all {} nodes have new keys; their old ones are revoked{renewed}", ids.len())))
    }

    /// Returns the new expiry, or `None` without TLS or without the CA's key.
    fn renew_certificate(&self, id: MemberId, now: &Membership) -> Result<Option<String>, Failure> {
        let (address, token) = (&rekey::member(id, now)?.admin, self.args.how.token(self.config)?);
        crate::tls::renew_node(self.config, address, &token, self.args.ca_key.as_deref()).map_err(|why| {
            let message =
                format!("node {id} has new keys, but its certificate was not renewed: {}", why.message);
            Failure::new(why.exit, message)
        })
    }

    fn unrenewed(&self) -> &'static str {
        let note = "\nnote: no certificate was renewed; pass --ca-key FILE, unless another CA renews them";
        if self.config.tls.is_some() { note } else { "" }
    }

    /// A node that misses two rotations of all its peers knows none of their keys, and can link to nobody.
    fn require_all(&self, now: &Membership, rotated: usize) -> Result<(), Failure> {
        let Some(id) = self.lagging(now, self.args.how.wait())?.into_iter().next() else { return Ok(()) };
        let message = format!(
            "--all needs every node, but node {id} is down or has not reached epoch {}; {rotated} of {} nodes have new keys. \
             Start or replace that node and repeat the command, or rotate single nodes with --id",
            now.epoch,
            now.members.len()
        );
        Err(Failure::new(Exit::Unhealthy, message))
    }

    fn lagging(&self, now: &Membership, wait: Duration) -> Result<Vec<MemberId>, Failure> {
        Ok(rekey::await_members(now, self.config, &self.args.how.token(self.config)?, wait))
    }

    /// Returns the membership that lists the node's new keys.
    fn rotate(&self, id: MemberId) -> Result<Membership, Failure> {
        if has_learners(self.config) {
            return Ok(rekey::rotate(&self.driver()?, id)?);
        }
        let group = self.group()?;
        let (now, _) = group.amend(|standing| {
            let old = rekey::member(id, &standing.membership)?;
            // No key is made for a change that could not come into force.
            group.after(standing, &Change::Rekey(id, old.key, old.signing_key))?;
            let new = rekey::with_next_keys(id, old, &group.token)?;
            group.update_groups(&standing.membership, self.output, |mover| {
                mover.rekey(new.id, (new.key, new.signing_key))
            })?;
            Ok(Change::Rekey(id, new.key, new.signing_key))
        })?;
        Ok(now)
    }

    fn driver(&self) -> Result<Driver<'_>, Failure> {
        joint::driver(self.endpoints, (self.config, self.file), &self.args.how, self.output)
    }

    fn group(&self) -> Result<Group<'_>, Failure> {
        Group::new(self.endpoints, Some(self.config), Some(self.file), &self.args.how)
    }
}
