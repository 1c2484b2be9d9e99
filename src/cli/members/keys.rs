//! `quorate ctl keys`: rotates the keys of nodes, and the operator key.

use super::{HowArgs, Session, located, member_id, report};
use crate::exit::{Exit, Failure};
use crate::healing;
use crate::operator_key::read_key;
use crate::output::Output;
use clap::{ArgGroup, Args, Subcommand};
use quorate_control::members::{Options, Outcome, Request, rekey};
use quorate_core::crypto::SigningKey;
use quorate_core::wire::members::{MemberId, Membership};
use quorate_replica::identity::keys;
use quorate_replica::sync::env::{block_on, random_bytes};
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::Access;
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
    /// Replace the operator key in all groups, and revoke the old one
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

pub fn change_keys(
    ask: &KeysAsk,
    nodes: &[String],
    config: Option<&Resolved>,
    file: Option<&Path>,
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    let (config, file) = located(config, file)?;
    match ask {
        KeysAsk::Rotate(args) => Rotation {
            session: Session::new(nodes, (config, file), &args.how, access, output)?,
            config,
            args,
        }
        .run(),
        KeysAsk::RotateOperator(OperatorArgs { to, how }) => {
            rotate_operator(&Session::new(nodes, (config, file), how, access, output)?, to)
        }
    }
}

/// `change_keys` in a cluster of organisations, each of which rotates the keys of its own nodes alone.
pub(crate) fn change_own_keys(
    ask: &KeysAsk,
    nodes: &[String],
    (config, file): (Option<&Resolved>, Option<&Path>),
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    let KeysAsk::Rotate(args @ RotateArgs { id: Some(id), how, .. }) = ask else {
        return Err(Failure::usage(
            "organisations govern this cluster; rotate your own node with --id, or propose new keys with `quorate ctl organisations change`",
        ));
    };
    if how.dry_run {
        return Err(Failure::usage("--dry-run is not available in a cluster of organisations; leave it out"));
    }
    let (config, file) = located(config, file)?;
    let session = Session::new(nodes, (config, file), how, access, output)?;
    let key = read_key(
        &how.operator_key.clone().unwrap_or_else(|| file.with_file_name(crate::files::ORGANISATION_KEY)),
    )?;
    let proposal = block_on(session.control.propose_rotation(*id, &key))?;
    let membership = block_on(session.control.submit_proposal(&proposal))?;
    let rotation = Rotation { session, config, args };
    let renewed = rotation.renew_certificate(*id, &membership)?;
    let renewed = renewed
        .map_or(rotation.unrenewed().into(), |expiry| format!("; its new certificate expires on {expiry}"));
    let summary = format!("node {id} has new keys; its old ones are revoked{renewed}");
    report::print_members(&Outcome { summary, membership, ..Outcome::default() }, true, output);
    Ok(())
}

fn rotate_operator(session: &Session<'_>, to: &Path) -> Result<(), Failure> {
    let request = |new| Request::RotateOperator(Box::new(new));
    // A repeated command finds the key of its first attempt.
    if !to.exists() {
        // Do a dry run with a throwaway key first, so that no key file is made for a change that would be
        // refused.
        let old = session.operator_key()?;
        let stand_in = request(SigningKey::generate_operator(random_bytes(), old.is_post_quantum()));
        let options = Options {
            dry_run: true,
            force: session.how.force,
            faulty: session.how.faulty,
            ..Options::default()
        };
        let planned = report::submit(&session.control, &stand_in, &options)?;
        if session.how.dry_run {
            session.print(&planned);
            return Ok(());
        }
        let made = keys::successor(&old.to_hex(), Purpose::Operator);
        made.and_then(|text| keys::write(to, &text)).map_err(|error| Failure::io(to, "create it", &error))?;
    }
    let (old, new) = (read_key(&session.key_file)?, read_key(to)?);
    keys::check_kind(to, new.is_post_quantum(), old.is_post_quantum()).map_err(Failure::usage)?;
    if old.public() == new.public() {
        return Err(Failure::usage(
            "that is already the operator key; pass another file with --to, or the old key with --operator-key",
        ));
    }
    let outcome = session.submit(&request(new), None)?;
    let summary = format!("the operator key is now {}; the old key is revoked", to.display());
    Session { key_file: to.into(), control: session.control.clone(), ..*session }
        .print(&Outcome { summary, ..outcome });
    Ok(())
}

struct Rotation<'a> {
    session: Session<'a>,
    config: &'a Resolved,
    args: &'a RotateArgs,
}

impl Rotation<'_> {
    fn run(&self) -> Result<(), Failure> {
        self.session.print(&self.args.id.map_or_else(|| self.rotate_all(), |id| self.rotate_one(id))?);
        Ok(())
    }

    fn rotate_one(&self, id: MemberId) -> Result<Outcome, Failure> {
        let mut outcome = self.session.submit(&Request::RotateKeys(id), None)?;
        if self.args.how.dry_run {
            return Ok(outcome);
        }
        outcome.summary += &match self.renew_certificate(id, &outcome.membership)? {
            Some(expiry) => format!("; its new certificate expires on {expiry}"),
            None => self.unrenewed().into(),
        };
        for behind in self.lagging(&outcome.membership, self.args.how.wait().min(LAG_MAX)) {
            outcome.summary += &format!(
                "\nnote: node {behind} is down or behind, and accepts the old keys until it has caught up"
            );
        }
        Ok(outcome)
    }

    fn rotate_all(&self) -> Result<Outcome, Failure> {
        let (now, mut outcome, mut expiry) = (self.session.members()?, Outcome::default(), None);
        let ids: Vec<MemberId> = now.nodes().iter().map(|position| now.id_at(position)).collect();
        self.require_all(&now, 0)?;
        for (id, count) in ids.iter().zip(1..) {
            let earlier = outcome.plan.steps;
            outcome = self.session.submit(&Request::RotateKeys(*id), None)?;
            outcome.plan.steps.splice(..0, earlier);
            if !self.args.how.dry_run {
                let now = &outcome.membership;
                expiry = self.renew_certificate(*id, now)?;
                self.require_all(now, count)?;
                block_on(rekey::await_links(
                    rekey::member(*id, now)?,
                    self.config,
                    &self.session.control.access,
                ));
                self.session.output.progress()(&format!("node {id} has new keys ({count} of {})", ids.len()));
            }
        }
        let renewed = expiry
            .map_or(self.unrenewed().into(), |expiry| format!("; their new certificates expire on {expiry}"));
        let summary = format!("all {} nodes have new keys; their old ones are revoked{renewed}", ids.len());
        let summary = if self.args.how.dry_run { summary } else { summary + &self.renew_spares()? };
        Ok(Outcome { summary, ..outcome })
    }

    fn access(&self) -> Result<Access, Failure> {
        Ok(self.session.control.access.with_token(self.args.how.token(self.config)?))
    }

    /// Returns the new expiry, or `None` without TLS or without the CA's key.
    fn renew_certificate(&self, id: MemberId, now: &Membership) -> Result<Option<String>, Failure> {
        let (address, access) = (&rekey::member(id, now)?.admin, self.access()?);
        crate::tls::renew_node(self.config, address, &access, self.args.ca_key.as_deref()).map_err(|why| {
            let message =
                format!("node {id} has new keys, but its certificate was not renewed: {}", why.message);
            Failure::new(why.exit, message)
        })
    }

    /// Renews the TLS certificates of the spares, which could not take over with an expired one. Returns a
    /// line of text for each.
    fn renew_spares(&self) -> Result<String, Failure> {
        if self.config.tls.is_none() {
            return Ok(String::new());
        }
        let (access, ca_key) = (self.access()?, self.args.ca_key.as_deref());
        let members = self.session.members()?.members;
        let state = healing::state(
            &Vec::from_iter(members.iter().map(|it| it.admin.clone())),
            &self.session.control.access,
        )?;
        let renew = |spare: &serde_json::Value| {
            let (id, address) = (&spare["id"], spare["admin"].as_str().unwrap_or_default());
            match crate::tls::renew_node(self.config, address, &access, ca_key) {
                Ok(None) => String::new(),
                Ok(Some(expiry)) => format!("\nthe new certificate of spare {id} expires on {expiry}"),
                Err(why) => format!("\nwarning: the certificate of spare {id} was not renewed: {why}"),
            }
        };
        Ok(healing::spares(&state).iter().map(renew).collect())
    }

    /// Returns the note that no certificate was renewed, or nothing if the cluster has no TLS.
    fn unrenewed(&self) -> &'static str {
        let note = "\nnote: no certificate was renewed; pass --ca-key FILE, unless another CA renews them";
        if self.config.tls.is_some() { note } else { "" }
    }

    /// Fails unless all nodes are up to date. A node that misses two rotations of all its peers knows none of
    /// their keys, and cannot connect to any.
    fn require_all(&self, now: &Membership, rotated: usize) -> Result<(), Failure> {
        let Some(id) = self.lagging(now, self.args.how.wait()).into_iter().next() else { return Ok(()) };
        let message = format!(
            "--all needs every node, but node {id} is down or has not reached epoch {}; {rotated} of {} nodes have new keys. \
             Start or replace that node and repeat the command, or rotate single nodes with --id",
            now.epoch,
            now.members.len()
        );
        Err(Failure::new(Exit::Unhealthy, message))
    }

    /// Waits up to `wait` for all members to reach the epoch of `now`, and returns those that have not.
    fn lagging(&self, now: &Membership, wait: Duration) -> Vec<MemberId> {
        block_on(rekey::await_members(now, self.config, &self.session.control.access, wait))
    }
}
