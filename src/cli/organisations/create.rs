//! `quorate org create`: makes the secrets of one organisation, and the public file that lists their public halves.

use crate::exit::{Exit, Failure};
use crate::files::{NodeLayout, ORGANISATION_KEY, READ_TOKEN, make_dir, sync_dir, write_new};
use crate::init::{InitArgs, hosts};
use crate::members::client_key;
use crate::operator_key::read_key;
use crate::output::Output;
use crate::{client, settings, tls};
use clap::Args;
use quorate_control::organisations::profile::{Keys, Node, Profile, check_name};
use quorate_core::base::hex::to_hex;
use quorate_core::crypto::{SecretKey, SigningKey, VerifyingKey};
use quorate_core::limits::NODES_MAX;
use quorate_runtime::fs as durable;
use quorate_runtime::http::token::{self, Token, TokenError};
use quorate_runtime::io::entropy::random_bytes;
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Directory for the organisation's secrets; created if missing
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Name of the organisation: letters, digits, '-', '_' and '.', beginning with a letter
    #[arg(long)]
    name: String,
    /// The host name or IP address of each of its nodes, separated by commas or spaces
    #[arg(long, value_name = "HOST", num_args = 1.., required_unless_present = "config")]
    hosts: Vec<String>,
    /// Its node K listens on P+K (clients), P+100+K (peers) and P+200+K (admin endpoint)
    #[arg(long, value_name = "P", default_value_t = 7000, value_parser = clap::value_parser!(u16).range(..65_000))]
    base_port: u16,
    /// Number of its native clients, through which its applications write
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(..=64))]
    clients: u8,
    /// Sign proposals with this key from `quorate keygen`, such as one in an HSM, and write no organisation.key
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// For a running cluster: the configuration of one of its nodes (repeatable); the node's admin token gets the delegate key
    #[arg(long, value_name = "FILE", conflicts_with_all = ["hosts", "base_port", "clients"])]
    config: Vec<PathBuf>,
    /// With --config: the key of one of its native clients (repeatable)
    #[arg(long, value_name = "FILE", requires = "config")]
    client_key: Vec<PathBuf>,
}

/// The name of a node's key file. It follows from the peer address, because the node has no id yet.
pub(super) fn key_name(peer: &str) -> String {
    format!("{}.key", peer.to_ascii_lowercase().replace(':', "-").replace(['[', ']'], ""))
}

pub(super) fn public_file(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.org"))
}

fn keys_of(secret: &SecretKey) -> Keys {
    Keys { link: secret.public(), signing: secret.signing().public() }
}

fn unusable(error: TokenError) -> Failure {
    Failure::new(Exit::Io, error.to_string())
}

fn write_missing(path: &Path, secret: &str) -> Result<(), Failure> {
    if path.exists() { Ok(()) } else { write_new(path, &format!("{secret}\n"), 0o600) }
}

/// Adds the delegate key to an admin token, unless it has one. Returns the key that it then has.
fn add_delegate(path: &Path, key: &SigningKey) -> Result<SigningKey, Failure> {
    write_missing(path, &to_hex(&random_bytes()))?;
    let token = Token::read(path).map_err(unusable)?;
    if let Some(key) = token::key_in(&token) {
        return Ok(key);
    }
    let text = format!("{}\n", token::with_key(&token, key).reveal());
    durable::update(path, text.as_bytes(), 0o600).map_err(|error| Failure::io(path, "write it", &error))?;
    Ok(key.clone())
}

pub(super) fn run(args: &CreateArgs, output: Output) -> Result<(), Failure> {
    check_name(&args.name).map_err(Failure::usage)?;
    let dir = &args.dir;
    let layout = InitArgs { hosts: args.hosts.clone(), base_port: args.base_port, ..InitArgs::of(dir, 0) };
    let layout = InitArgs { hosts: hosts::names(&layout, 1)?, ..layout };
    if NODES_MAX < layout.hosts.len() || layout.hosts.is_empty() && args.config.is_empty() {
        return Err(Failure::usage(format!(
            "--hosts names {} hosts; name 1 to {NODES_MAX}",
            layout.hosts.len()
        )));
    }
    make_dir(dir)?;
    let key_file = args.key.clone().unwrap_or_else(|| dir.join(ORGANISATION_KEY));
    if args.key.is_none() {
        write_missing(&key_file, &SigningKey::from_entropy(random_bytes()).to_hex())?;
    }
    let delegate = add_delegate(&dir.join("admin.token"), &SigningKey::from_entropy(random_bytes()))?;
    let (name, key) = (args.name.clone(), read_key(&key_file)?.public());
    let mut profile = Profile {
        name,
        key,
        delegate: delegate.public(),
        ca: String::new(),
        nodes: Vec::new(),
        clients: Vec::new(),
    };
    if args.config.is_empty() {
        add_new(args, &layout, &mut profile)
    } else {
        add_running(args, &delegate, &mut profile)
    }?;
    profile.check().map_err(Failure::usage)?;
    let file = public_file(dir, &args.name);
    durable::replace(&file, profile.to_toml(), 0o644)
        .map_err(|error| Failure::io(&file, "write it", &error))?;
    sync_dir(dir)?;
    let restart = if args.config.is_empty() {
        ""
    } else {
        "\nRestart its nodes one at a time, so that they use the delegate key."
    };
    output.print(
        || {
            format!(
                "{}\nGive {} to the other organisations, and let them compare the fingerprint. The other files are secret.\n\
                 The key {} signs proposals. Nodes do not need it, so move it to a safe place.{restart}",
                profile.describe(),
                file.display(),
                key_file.display()
            )
        },
        || json!({ "name": profile.name, "fingerprint": profile.fingerprint(), "public_file": file, "key_file": key_file }),
    );
    Ok(())
}

fn add_new(args: &CreateArgs, layout: &InitArgs, profile: &mut Profile) -> Result<(), Failure> {
    let dir = &args.dir;
    write_missing(&dir.join(READ_TOKEN), &to_hex(&random_bytes()))?;
    write_missing(&dir.join("client.password"), &to_hex(&random_bytes()[..16]))?;
    profile.ca = tls::own_authority(dir)?;
    for number in 1..=layout.hosts.len() as u8 {
        let NodeLayout { client, peer, admin, .. } = NodeLayout::new(dir, number, layout);
        let keys = keys_of(&client_key(&dir.join(key_name(&peer)), false)?);
        profile.nodes.push(Node { peer, client, admin, keys });
    }
    for number in 1..=args.clients {
        profile.clients.push(keys_of(&client_key(&dir.join(format!("client-{number}.key")), false)?));
    }
    Ok(())
}

fn add_running(args: &CreateArgs, delegate: &SigningKey, profile: &mut Profile) -> Result<(), Failure> {
    for file in &args.config {
        let config = settings::read(file)?;
        let (own, token) = (config.own_member().clone(), &config.admin.token_file);
        let held: VerifyingKey = add_delegate(token, delegate)?.public();
        if held != delegate.public() {
            let why = format!(
                "{} has the key of another organisation; give each node a token file of its own",
                token.display()
            );
            return Err(Failure::usage(why));
        }
        if let Some(path) = config.tls.as_ref().and_then(|tls| tls.ca_file.as_ref()) {
            let pem = durable::read_to_string(path).map_err(|error| Failure::io(path, "read it", &error))?;
            profile.ca += if profile.ca.contains(&pem) { "" } else { &pem };
        }
        let keys = keys_of(&client::read_key(&config.node.key_file)?);
        profile.nodes.push(Node {
            peer: own.peer,
            client: own.client,
            admin: own.admin.unwrap_or_default(),
            keys,
        });
    }
    for file in &args.client_key {
        profile.clients.push(keys_of(&client::read_key(file)?));
    }
    Ok(())
}
