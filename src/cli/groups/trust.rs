//! `quorate ctl trust`: turns on zero trust, and signs the users, client rules and healing mode, which nodes
//! can then no longer change.

use super::layout::{self, HowArgs};
use super::{AccessArgs, Target};
use crate::exit::{Exit, Failure};
use crate::files::{operator_token_file, sync_dir};
use crate::output::Output;
use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};
use quorate_consensus::ProtocolKind;
use quorate_control::members::survey::{self, Survey};
use quorate_control::members::{Request, Trust};
use quorate_control::organisations::Change;
use quorate_core::base::NodeId;
use quorate_core::base::hex::to_hex;
use quorate_core::crypto::SigningKey;
use quorate_resp::acl::{decode_list, hash_password};
use quorate_runtime::config::{HealingMode, is_local};
use quorate_runtime::http::client::HTTP_TIMEOUT;
use quorate_runtime::http::token::{self, Token};
use quorate_runtime::io::entropy::random_bytes;
use serde_json::{Value, json};
use std::path::PathBuf;

/// The choice that a command needs before it makes a class Byzantine-tolerant.
#[derive(Args, Debug)]
pub(super) struct ChoiceArgs {
    /// Allow a Byzantine-tolerant protocol beyond loopback without zero trust: any one node can then write the class's keys
    #[arg(long)]
    trust_nodes: bool,
}

impl ChoiceArgs {
    /// Refuses to give a class such a protocol on real hosts while every node may write to it. Zero trust
    /// changes how applications connect, so it is never turned on as a side effect.
    pub(super) fn check(
        &self,
        name: &str,
        protocol: ProtocolKind,
        target: &Target<'_>,
        access: &AccessArgs,
    ) -> Result<(), Failure> {
        let peers =
            target.config.iter().flat_map(|config| &config.cluster.members).map(|member| &member.peer);
        let is_on_loopback = peers.chain(target.addresses).all(|address| is_local(address));
        if self.trust_nodes || is_on_loopback || !protocol.capabilities().is_byzantine() {
            return Ok(());
        }
        let catalog = target.survey(false, access)?.catalog;
        let was_chosen =
            catalog.named(name).is_some_and(|class| class.protocol.capabilities().is_byzantine());
        if catalog.policy().is_some() || was_chosen {
            return Ok(());
        }
        Err(Failure::usage(format!(
            "zero trust is off, so one compromised node could write all keys of {name:?} even under {}; run `quorate ctl trust enable` \
             first, or pass --trust-nodes",
            protocol.title()
        )))
    }
}

/// The subcommands of `quorate ctl trust`.
#[derive(Subcommand, Debug)]
pub(crate) enum TrustAsk {
    /// Show whether zero trust is on, and the rules of the native clients
    Status,
    /// Turn on zero trust for good: Byzantine-tolerant classes then refuse the writes of nodes. Without an operator.token, it makes a new one
    Enable(HowArgs),
    /// Replace the rules that limit a native client's writes
    Client {
        #[command(flatten)]
        how: HowArgs,
        /// The id of the client, 64 to 127
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(64..128))]
        id: u8,
        /// Rules as in ACL SETUSER, like '~rules:*' +@all; put -- before them if one begins with a hyphen
        #[arg(required = true)]
        rules: Vec<String>,
    },
    /// Change users or quotas
    Acl {
        #[command(flatten)]
        how: HowArgs,
        /// First delete all users and quotas
        #[arg(long)]
        reset: bool,
        /// SETUSER NAME RULE..., DELUSER NAME..., SETGROUP CLASS RULE... or CONFIG NAME VALUE...; put -- before them if one begins with a hyphen
        #[arg(required_unless_present = "reset")]
        words: Vec<String>,
    },
    /// Set the healing mode
    Healing {
        #[command(flatten)]
        how: HowArgs,
        /// off: do nothing; advise: record and alert; act: also take the steps
        #[arg(value_parser = PossibleValuesParser::new(HealingMode::NAMES))]
        mode: String,
    },
    /// Print the bearer token of each admin endpoint, for other HTTP clients
    Token {
        /// The operator's token [default: operator.token beside admin.token_file]
        #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
        token_file: Option<PathBuf>,
    },
}

impl TrustAsk {
    /// The change that organisations would have to approve.
    pub(crate) fn change(&self) -> Option<Change> {
        // The other organisations read the proposal, so it gets only the hashes of passwords.
        let hashed = |word: &String| match word.split_at_checked(1) {
            Some((">", password)) => format!("#{}", to_hex(&hash_password(password.as_bytes()))),
            Some(("<", password)) => format!("!{}", to_hex(&hash_password(password.as_bytes()))),
            _ => word.clone(),
        };
        match self {
            TrustAsk::Status | TrustAsk::Enable(_) | TrustAsk::Token { .. } => None,
            TrustAsk::Client { id, rules, .. } => {
                Some(Change::ClientRules { client: *id, rules: rules.clone() })
            }
            TrustAsk::Acl { reset, words, .. } => {
                let plain = if words.first().is_some_and(|it| it.eq_ignore_ascii_case("setuser")) {
                    2
                } else {
                    words.len()
                };
                let words = words.iter().take(plain).cloned().chain(words.iter().skip(plain).map(hashed));
                Some(Change::Users { reset: *reset, words: words.collect() })
            }
            TrustAsk::Healing { mode, .. } => Some(Change::Healing { mode: mode.clone() }),
        }
    }
}

pub(crate) fn run(
    ask: Option<&TrustAsk>,
    target: &Target<'_>,
    token: impl Fn(Option<&PathBuf>) -> Result<Token, Failure>,
    output: Output,
) -> Result<(), Failure> {
    let (change, how) = match ask {
        None | Some(TrustAsk::Status) => return status(target, output),
        Some(TrustAsk::Token { token_file }) => {
            let token = token(token_file.as_ref())?;
            let all =
                || target.addresses.iter().map(|address| (address.clone(), token::bearer(&token, address)));
            output.print(
                || all().map(|(address, bearer)| format!("{address} {bearer}\n")).collect(),
                || all().collect(),
            );
            return Ok(());
        }
        Some(TrustAsk::Enable(how)) => {
            return enable(how, target, token(how.access.token_file.as_ref())?, output);
        }
        Some(TrustAsk::Client { how, id, rules }) => (Trust::rules(NodeId(*id), &as_bytes(rules))?, how),
        Some(TrustAsk::Acl { how, reset, words }) => {
            let password = target.config.and_then(|config| config.client.password.as_ref());
            (Trust::users(&as_bytes(words), password.map(|it| hash_password(it.0.as_bytes())), *reset)?, how)
        }
        Some(TrustAsk::Healing { how, mode }) => {
            (Trust::Healing(HealingMode::named(mode).expect("clap has checked it")), how)
        }
    };
    layout::run(&Request::Trust(change), how, target, token(how.access.token_file.as_ref())?, output)
}

fn as_bytes(words: &[String]) -> Vec<&[u8]> {
    words.iter().map(String::as_bytes).collect()
}

fn enable(how: &HowArgs, target: &Target<'_>, mut token: Token, output: Output) -> Result<(), Failure> {
    let known = token::key_in(&token);
    let key = known.clone().unwrap_or_else(|| SigningKey::from_entropy(random_bytes()));
    let request = Request::Trust(Trust::Enable(key.public()));
    if let Some(config) = target.config.filter(|_| known.is_none() && !how.dry_run) {
        // Do a dry run first. A refused change must leave no token file, because later commands would send
        // that token.
        let planned = target.submit(&request, true, (&how.access, token.clone()), output)?;
        if planned.membership.clients.is_empty() && planned.catalog.is_some_and(|it| it.has_byzantine_group())
        {
            return Err(Failure::usage(
                "only native clients could then write, and there is none; run `quorate ctl members add-client` first",
            ));
        }
        let file = operator_token_file(config);
        if file.exists() {
            return Err(Failure::usage(format!(
                "{} exists; pass it with --token-file, or delete it to get a new one",
                file.display()
            )));
        }
        token = token::write(&file, token::with_key(&token, &key))
            .map_err(|why| Failure::new(Exit::Io, why.to_string()))?;
        sync_dir(&file.with_file_name("."))?;
        eprintln!("wrote {}, which is to administer the nodes; keep it off them", file.display());
    }
    layout::run(&request, how, target, token, output)
}

fn status(target: &Target<'_>, output: Output) -> Result<(), Failure> {
    let cluster =
        survey::Target { addresses: target.addresses, config: target.config, access: target.access };
    let catalog = Survey::ask(&cluster, false, HTTP_TIMEOUT)?.catalog;
    let text = |rules: &[u8]| {
        Vec::from_iter(decode_list(rules).into_iter().flatten().map(|it| it.escape_ascii().to_string()))
            .join(" ")
    };
    let rules = || {
        catalog
            .policy()
            .into_iter()
            .flat_map(|it| it.writers.rules.iter())
            .map(|(id, rules)| (id.to_string(), text(rules)))
    };
    let mut groups = Vec::from_iter(
        catalog.active().filter(|it| catalog.is_guarded(it.first_group)).map(|it| &it.name[..]),
    );
    groups.dedup();
    output.print(
        || match catalog.policy() {
            None => "zero trust is off: every node can write all keys and change users".into(),
            Some(_) => {
                let lines: String = rules().map(|(id, rules)| format!("client {id}: {rules}\n")).collect();
                let names = if groups.is_empty() { "future Byzantine-tolerant classes".into() } else { groups.join(", ") };
                format!("zero trust is on: only native clients write to {names}\n{lines}clients without rules may write all keys")
            }
        },
        || json!({ "zero_trust": catalog.policy().is_some(), "groups": groups, "rules": rules().collect::<Value>() }),
    );
    Ok(())
}
