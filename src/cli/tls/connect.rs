//! How commands reach a cluster that uses TLS: their flags, and what they take from a node's configuration.

use super::{CA_CERT, create_authority, files_of, node_subject, write_issued};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use clap::Args;
use quorate_bench::cli::BenchArgs;
use quorate_catalog::Catalog;
use quorate_control::organisations::pins;
use quorate_replica::sync::env::block_on;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::Access;
use quorate_runtime::http::token::Token;
use quorate_runtime::io::scratch::Scratch;
use quorate_runtime::tls::{Connector, Trust};
use std::path::PathBuf;

/// The flags of `ctl` and `bench` that concern TLS and tokens.
#[derive(Args, Debug, Clone, Default)]
#[command(next_help_heading = "TLS")]
pub(crate) struct ConnectArgs {
    /// Connect with TLS, and trust the CAs in this PEM file [default: tls.ca_file of --config, else the system's]
    #[arg(long, global = true, env = "QUORATE_CACERT", value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Present this client certificate
    #[arg(id = "tls_cert", long = "cert", global = true, env = "QUORATE_CERT", value_name = "FILE")]
    cert: Option<PathBuf>,
    /// The key of --cert [default: in the same file]
    #[arg(id = "tls_key", long = "key", global = true, env = "QUORATE_KEY", value_name = "FILE")]
    key: Option<PathBuf>,
    /// The admin token, or for reads the read-only token [default: that of --config]
    #[arg(long, global = true, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
}

impl ConnectArgs {
    pub fn connector(
        &self,
        config: Option<&Resolved>,
        wants_tls: bool,
    ) -> Result<Option<Connector>, Failure> {
        Ok(self.trust(config, wants_tls)?.as_ref().map(Connector::new).transpose()?)
    }

    fn trust(&self, config: Option<&Resolved>, wants_tls: bool) -> Result<Option<Trust>, Failure> {
        if self.key.is_some() && self.cert.is_none() {
            return Err(Failure::usage("--key needs its certificate; pass --cert FILE"));
        }
        let configured =
            config.and_then(|config| Some(Trust::of(config.tls.as_ref()?, config.cluster.post_quantum)));
        let is_asked = wants_tls || self.cacert.is_some() || self.cert.is_some();
        let with_flags = |trust: Trust| {
            let identity =
                self.cert.as_ref().map(|cert| (cert.clone(), self.key.as_ref().unwrap_or(cert).clone()));
            Trust {
                ca_file: self.cacert.clone().or(trust.ca_file),
                identity: identity.or(trust.identity),
                ..trust
            }
        };
        Ok(configured.or_else(|| is_asked.then(Trust::default)).map(with_flags))
    }

    /// Returns the TLS settings and the read token for admin endpoints, from the flags or else from `config`.
    /// `wants_tls` says that an endpoint's scheme or another flag asks for TLS.
    pub fn access(&self, config: Option<&Resolved>, wants_tls: bool) -> Result<Access, Failure> {
        self.access_and_catalog(config, wants_tls).map(|(access, _)| access)
    }

    /// Like `access`. On the node of an organisation, it also returns the catalog that lists the others' CAs.
    pub fn access_and_catalog(
        &self,
        config: Option<&Resolved>,
        wants_tls: bool,
    ) -> Result<(Access, Option<Catalog>), Failure> {
        let tls = self.connector(config, wants_tls)?;
        if let Some((config, token)) = config.zip(config.and_then(crate::files::delegate_token)) {
            let (access, catalog) = block_on(pins::pinned(config, &Access::new(tls, Some(token)), None));
            return Ok((access, Some(catalog)));
        }
        let is_closed = config.is_some_and(|config| !config.admin.open_reads);
        // Use a token even if this node's reads are open, because those of other nodes may not be.
        let configured = config.map(|Resolved { admin, .. }| {
            admin.read_token_file.as_ref().filter(|file| file.exists()).unwrap_or(&admin.token_file)
        });
        let read_token = match self.token_file.as_ref().or(configured).map(|file| Token::read(file)) {
            // An unreadable token is an error only if reads certainly need one. Otherwise they may be open,
            // and a command that needs the token reads it itself.
            Some(Err(error)) if tls.is_some() || is_closed => {
                return Err(Failure::new(Exit::Io, error.to_string()));
            }
            token => token.and_then(Result::ok),
        };
        Ok((Access::new(tls, read_token), None))
    }
}

/// The same for a command that has only a node's configuration.
pub(crate) fn access_for(config: &Resolved) -> Result<Access, Failure> {
    ConnectArgs::default().access(Some(config), false)
}

/// The values of `--endpoints` with each TLS scheme replaced by its plain form, and whether there was one.
pub(crate) fn without_scheme(values: &[String]) -> (Vec<String>, bool) {
    let plain = |value: &String| {
        let mut value = value.clone();
        for scheme in ["rediss://", "valkeys://", "https://"] {
            while let Some(at) = value.to_ascii_lowercase().find(scheme) {
                value.remove(at + scheme.len() - "s://".len());
            }
        }
        value
    };
    let plain: Vec<String> = values.iter().map(plain).collect();
    let has_changed = plain != values;
    (plain, has_changed)
}

/// The flags of `bench` that concern TLS.
#[derive(Args, Debug)]
pub(crate) struct BenchSecurity {
    /// Connect with TLS, and set up the local cluster for it
    #[arg(long, conflicts_with = "check")]
    tls: bool,
    /// Create the local cluster with `init --post-quantum`
    #[arg(long, conflicts_with_all = ["remote", "check"])]
    post_quantum: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl BenchSecurity {
    /// Returns the bench's arguments with the settings that these flags imply, and the temporary directory of
    /// the local cluster's certificates. `admins_of` finds the admin endpoints of a configured cluster.
    pub fn apply(
        &self,
        args: &BenchArgs,
        admins_of: fn(&Resolved, &Access) -> Vec<String>,
        output: Output,
    ) -> Result<(BenchArgs, Option<Scratch>), Failure> {
        let (mut args, (endpoints, wants_tls)) = (args.clone(), without_scheme(&args.endpoints));
        let config = args.config().map(crate::settings::read).transpose()?;
        if !endpoints.is_empty() || config.is_some() {
            let (config, wants_tls) = (config.as_ref(), wants_tls || self.tls);
            args.endpoints = endpoints;
            let access = self.connect.access(config, wants_tls)?;
            let admins = config.map(|config| admins_of(config, &access)).unwrap_or_default();
            args.set_access(access);
            let password = config.and_then(|it| it.client.password.as_ref()).map(|it| it.0.clone());
            args.aim_at(admins, password, self.connect.trust(config, wants_tls)?)?;
            return Ok((args, None));
        }
        let (scratch, settings) =
            self.tls.then(|| local_bench(&mut args, self.post_quantum)).transpose()?.unzip();
        let post_quantum = self.post_quantum.then(|| "cluster.post_quantum=true".into());
        let is_chosen = args.set.iter().any(|pair| pair.contains("peer.encrypt"));
        let like_baseline = (args.limit && !self.tls && !self.post_quantum && !is_chosen).then(|| {
            output.progress()(
                "the baseline of --limit does not encrypt, so the nodes run with peer.encrypt=false",
            );
            "peer.encrypt=false".into()
        });
        args.set.splice(..0, settings.into_iter().flatten().chain(post_quantum).chain(like_baseline));
        Ok((args, scratch))
    }
}

/// Creates a throw-away CA for the local cluster of `bench --tls`, and makes `args` trust it. Returns its
/// directory and the nodes' settings.
fn local_bench(args: &mut BenchArgs, post_quantum: bool) -> Result<(Scratch, Vec<String>), Failure> {
    let scratch = Scratch::new("bench-tls");
    let (ca, [cert, key]) = (scratch.path().join(CA_CERT), files_of(scratch.path(), "node"));
    write_issued(&create_authority(scratch.path())?.issue(&node_subject(0, []))?, &cert, &key)?;
    let trust = Trust { ca_file: Some(ca.clone()), post_quantum, ..Trust::default() };
    args.set_access(Access::new(Some(Connector::new(&trust)?), None));
    let files = [("ca_file", ca), ("cert_file", cert), ("key_file", key)];
    let settings = files.map(|(key, path)| format!("tls.{key}={}", path.display()));
    Ok((scratch, settings.into_iter().chain(["admin.open_reads=true".into()]).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_is_compared_with_the_baseline_does_not_encrypt_unless_asked() {
        #[derive(clap::Parser)]
        struct Bench {
            #[command(flatten)]
            args: BenchArgs,
            #[command(flatten)]
            security: BenchSecurity,
        }
        for (line, is_off) in [
            ("bench --limit", true),
            ("bench", false),
            ("bench --limit --post-quantum", false),
            ("bench --limit --set peer.encrypt=true", false),
        ] {
            let Bench { args, security } = clap::Parser::parse_from(line.split(' '));
            let (args, _) = security.apply(&args, |_, _| Vec::new(), Output::Json).unwrap();
            assert_eq!(args.set.contains(&"peer.encrypt=false".into()), is_off, "{line}");
        }
    }

    #[test]
    fn a_tls_scheme_asks_for_tls_and_leaves_a_plain_endpoint() {
        let of = |typed: &str| without_scheme(&[typed.into()]);
        assert_eq!(of("HTTPS://a:1 rediss://b"), (vec!["HTTP://a:1 redis://b".into()], true));
        assert_eq!(of("http://a:1,/run/https"), (vec!["http://a:1,/run/https".into()], false));
    }
}
