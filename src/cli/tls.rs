//! `quorate tls`: the cluster's CA and its certificates. `setup` writes them for a new node, and `connect` has the flags of clients.

mod connect;
mod setup;

pub(crate) use connect::{BenchSecurity, ConnectArgs, access_for, without_scheme};
pub use setup::Security;
pub(crate) use setup::{Joining, is_file_of_tls, issue_own, own_authority, replace_authority};

use crate::exit::{Exit, Failure};
use crate::files::{make_dir, sync_dir, write_new};
use crate::output::Output;
use clap::{ArgGroup, Args, Subcommand};
use quorate_node::admin::guard::{TLS_CERTIFICATE_PATH, TLS_KEY_PATH};
use quorate_replica::status::Client;
use quorate_runtime::config::{Resolved, Tls, address};
use quorate_runtime::http::client::{Access, HTTP_TIMEOUT};
use quorate_runtime::tls::{Authority, Certificate, Credentials, Issued, Subject, TlsError};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

const CA_CERT: &str = "ca.crt";
const CA_KEY: &str = "ca.key";
const CA_CRL: &str = "ca.crl";

/// The subcommands of `quorate tls`.
#[derive(Subcommand, Debug)]
pub(crate) enum TlsCommand {
    /// Create a CA (ca.crt, ca.key and ca.crl), for a cluster that was made without --tls
    Ca {
        /// Directory to write to; created if missing
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
    },
    /// Issue a certificate for a user or for a node
    #[command(group = ArgGroup::new("subject").args(["user", "node"]).required(true))]
    Issue {
        #[command(flatten)]
        ca: CaArgs,
        /// The user whom the certificate logs in; writes user-NAME.crt and user-NAME.tls.key
        #[arg(long, value_name = "NAME", value_parser = user_name)]
        user: Option<String>,
        /// The id of the node; writes node-N.crt and node-N.tls.key
        #[arg(long, value_name = "N")]
        node: Option<u32>,
        /// With --node: the host names and IP addresses by which clients reach it, besides those of loopback
        #[arg(long, value_name = "HOST", num_args = 1.., conflicts_with = "user")]
        hosts: Vec<String>,
        #[command(flatten)]
        lifetime: Lifetime,
    },
    /// Give a node a new key and a certificate that covers its addresses; a running node loads them within a second
    Renew {
        /// The node's configuration file
        #[arg(long, short, value_name = "FILE", env = "QUORATE_CONFIG")]
        config: PathBuf,
        /// The CA's key [default: ca.key beside tls.ca_file]
        #[arg(long, value_name = "FILE")]
        ca_key: Option<PathBuf>,
        #[command(flatten)]
        lifetime: Lifetime,
    },
    /// Add a certificate to ca.crl; copy that file to every node afterwards
    Revoke {
        #[command(flatten)]
        ca: CaArgs,
        /// The certificate to revoke
        #[arg(long, value_name = "FILE")]
        cert: PathBuf,
    },
}

#[derive(Args, Debug)]
pub(crate) struct CaArgs {
    /// The directory that holds ca.crt
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// The CA's key [default: ca.key in --dir]
    #[arg(long, value_name = "FILE")]
    ca_key: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct Lifetime {
    /// Days for which the certificate is valid
    #[arg(long, value_name = "N", default_value_t = Subject::DAYS, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
}

impl CaArgs {
    fn open(&self) -> Result<Authority, Failure> {
        let key = self.ca_key.clone().unwrap_or_else(|| self.dir.join(CA_KEY));
        Ok(Authority::open(&self.dir.join(CA_CERT), &key)?)
    }
}

impl From<TlsError> for Failure {
    fn from(error: TlsError) -> Failure {
        Failure::new(Exit::Io, error.0)
    }
}

/// Validates a user name, which also becomes part of a file name.
fn user_name(text: &str) -> Result<String, String> {
    let is_plain =
        (1..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/');
    is_plain
        .then(|| text.to_owned())
        .ok_or_else(|| "it must be 1 to 64 printable ASCII characters, without spaces and slashes".into())
}

pub(crate) fn run(command: &TlsCommand, output: Output) -> Result<(), Failure> {
    let (text, value) = match command {
        TlsCommand::Ca { dir } => {
            refuse_to_overwrite([CA_CERT, CA_KEY, CA_CRL].map(|name| dir.join(name)))?;
            make_dir(dir)?;
            create_authority(dir)?;
            sync_dir(dir)?;
            let (cert, key) = (dir.join(CA_CERT), dir.join(CA_KEY));
            (
                format!("created the CA {}; keep {} off the nodes", cert.display(), key.display()),
                json!({"ca_file": cert, "ca_key": key}),
            )
        }
        TlsCommand::Issue { ca, user, node, hosts, lifetime: Lifetime { days } } => {
            let hosts = address::hosts("--hosts", hosts).map_err(Failure::usage)?;
            let id = node.unwrap_or_default();
            let (stem, subject) = match user {
                Some(name) => {
                    (format!("user-{name}"), Subject { name: name.clone(), hosts: Vec::new(), days: *days })
                }
                None => (
                    format!("node-{id}"),
                    Subject { days: *days, ..node_subject(id, hosts.iter().map(|host| host.name.as_str())) },
                ),
            };
            let (authority, [cert, key]) = (ca.open()?, files_of(&ca.dir, &stem));
            refuse_to_overwrite([cert.clone(), key.clone()])?;
            write_issued(&authority.issue(&subject)?, &cert, &key)?;
            sync_dir(&ca.dir)?;
            let expires = Certificate::read(&cert)?.expiry_date();
            let text =
                format!("wrote {} and its key {}, valid until {expires}", cert.display(), key.display());
            (text, json!({"cert_file": cert, "key_file": key, "expires": expires}))
        }
        TlsCommand::Renew { config, ca_key, lifetime } => {
            let expires = renew_files(&crate::settings::read(config)?, ca_key.as_deref(), lifetime.days)?;
            (format!("renewed the certificate, valid until {expires}"), json!({"expires": expires}))
        }
        TlsCommand::Revoke { ca, cert } => {
            let crl = ca.dir.join(CA_CRL);
            ca.open()?.revoke(&Certificate::read(cert)?, &crl)?;
            (
                format!("revoked {}; copy {} to every node", cert.display(), crl.display()),
                json!({"crl_file": crl}),
            )
        }
    };
    output.print(|| text, || value);
    Ok(())
}

/// Returns the URL scheme of the node's admin endpoint.
pub(crate) fn scheme(config: &Resolved) -> &'static str {
    if config.tls.is_some() { "https" } else { "http" }
}

/// For `config check`: whether the node can start with its TLS files, and whether other nodes will accept its certificate.
pub(crate) fn check(config: &Resolved, notes: &mut Vec<String>) -> Result<(), String> {
    let Some(tls) = &config.tls else { return Ok(()) };
    let credentials = Credentials::load(tls, config.cluster.post_quantum).map_err(|error| error.0)?;
    notes.push(format!("the TLS certificate is valid until {}", credentials.certificate().expiry_date()));
    config
        .own_member()
        .admin
        .iter()
        .try_for_each(|address| credentials.verify_own(address))
        .map_err(|error| error.0)
}

/// Opens the cluster's CA. Returns `None` if no key is named and there is none beside the CA's certificate.
fn authority_of(tls: &Tls, ca_key: Option<&Path>) -> Result<Option<Authority>, Failure> {
    let beside = tls.ca_file.as_ref().map(|file| file.with_file_name(CA_KEY)).filter(|file| file.exists());
    match (&tls.ca_file, ca_key.or(beside.as_deref())) {
        (_, None) => Ok(None),
        (Some(ca_file), Some(key)) => Ok(Some(Authority::open(ca_file, key)?)),
        (None, Some(_)) => Err(Failure::usage("--ca-key needs the CA's certificate; set tls.ca_file")),
    }
}

/// Returns a subject with the name and hosts of the current certificate.
fn successor(current: Certificate, days: u32) -> Subject {
    Subject { name: current.name.unwrap_or_else(|| "Quorate node".into()), hosts: current.hosts, days }
}

/// Renews a certificate in its files, which also works once it has expired. Returns the new expiry.
fn renew_files(config: &Resolved, ca_key: Option<&Path>, days: u32) -> Result<String, Failure> {
    let tls = config
        .tls
        .as_ref()
        .ok_or_else(|| Failure::usage("this node does not use TLS: tls.cert_file is not set"))?;
    let authority = authority_of(tls, ca_key)?;
    let authority = authority.ok_or_else(|| {
        Failure::usage("there is no ca.key beside tls.ca_file; pass the CA's key with --ca-key")
    })?;
    let credentials = Credentials::load(tls, config.cluster.post_quantum)?;
    let mut subject = successor(credentials.certificate(), days);
    // The node may have moved.
    let own = config.own_member();
    let hosts = own.admin.iter().chain([&own.client]).filter(|address| !address.contains('/'));
    for host in hosts.filter_map(|address| address.rsplit_once(':')).map(|(host, _)| host_name(host)) {
        if !subject.hosts.contains(&host) {
            subject.hosts.push(host);
        }
    }
    credentials.finish_renewal(&authority.certify(&subject, &credentials.begin_renewal()?)?)?;
    Ok(credentials.certificate().expiry_date())
}

/// Renews the certificate of the running node whose admin endpoint is `address`, and returns the new expiry. No private key travels.
///
/// `None` if the cluster has no TLS, or if no CA key is named or found.
pub fn renew_node(
    config: &Resolved,
    address: &str,
    access: &Access,
    ca_key: Option<&Path>,
) -> Result<Option<String>, Failure> {
    let Some(authority) = config.tls.as_ref().map(|tls| authority_of(tls, ca_key)).transpose()?.flatten()
    else {
        return Ok(None);
    };
    let client = Client::new(address, 2 * HTTP_TIMEOUT, access);
    // The names come from the verified handshake, so a Byzantine node cannot get a certificate for another node's host.
    let Some(current) = client.certificate()? else { return Ok(None) };
    let ask = |path: &str, body: &str, field: &str| -> Result<String, Failure> {
        let reply: Value =
            serde_json::from_str(&client.post_body(path, body.as_bytes())?.body).unwrap_or_default();
        let text = reply[field].as_str().map(str::to_owned);
        text.ok_or_else(|| {
            Failure::new(Exit::ServerError, format!("{address} answered {path} without `{field}`"))
        })
    };
    let certificate =
        authority.certify(&successor(current, Subject::DAYS), &ask(TLS_KEY_PATH, "", "public_key")?)?;
    ask(TLS_CERTIFICATE_PATH, &certificate, "expires").map(Some)
}

fn host_name(host: &str) -> String {
    host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase()
}

/// Returns a node's subject. Its name has spaces, unlike any user's, so a node's certificate cannot be used
/// to log in.
fn node_subject<'a>(id: u32, hosts: impl IntoIterator<Item = &'a str>) -> Subject {
    let mut all: Vec<String> = Vec::new();
    for host in hosts.into_iter().chain(["localhost", "127.0.0.1", "::1"]) {
        let host = host_name(host);
        if !all.contains(&host) {
            all.push(host);
        }
    }
    Subject { name: format!("Quorate node {id}"), hosts: all, days: Subject::DAYS }
}

/// The certificate file and the key file.
fn files_of(dir: &Path, stem: &str) -> [PathBuf; 2] {
    ["crt", "tls.key"].map(|extension| dir.join(format!("{stem}.{extension}")))
}

fn create_authority(dir: &Path) -> Result<Authority, Failure> {
    let (authority, issued) = Authority::create()?;
    write_issued(&issued, &dir.join(CA_CERT), &dir.join(CA_KEY))?;
    write_new(&dir.join(CA_CRL), &authority.empty_revocations()?, 0o644)?;
    Ok(authority)
}

fn write_issued(issued: &Issued, cert: &Path, key: &Path) -> Result<(), Failure> {
    write_new(key, &issued.key, 0o600)?;
    write_new(cert, &issued.certificate, 0o644)
}

fn refuse_to_overwrite(files: impl IntoIterator<Item = PathBuf>) -> Result<(), Failure> {
    let Some(file) = files.into_iter().find(|file| file.exists()) else { return Ok(()) };
    let message = format!(
        "{} exists, and keys are never overwritten; choose another --dir or remove it",
        file.display()
    );
    Err(Failure::usage(message))
}
