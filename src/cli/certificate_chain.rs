//! How the members of a PBFT group came about, as its nodes or a file show it. Each charter is checked against the members before,
//! beginning with those that a configuration lists, so a node that lies can only keep some of it back.

use super::exit::{Exit, Failure};
use super::output::Output;
use clap::Args;
use quorate_consensus::bft::{CertificateChain, EpochCertificate};
use quorate_control::members::{Control, signed};
use quorate_replica::identity::members;
use quorate_replica::sync::env::block_on;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::token::Token;
use serde_json::json;
use std::path::{Path, PathBuf};

const WAIT: std::time::Duration = std::time::Duration::from_secs(10);

/// Where to write it.
#[derive(Args, Debug)]
pub struct CharterArgs {
    /// File to write; an existing one is overwritten
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
}

/// What a file says, as `believe` reads it; without one it is known only who was there from the first.
pub fn read(
    config: &Resolved,
    path: Option<&Path>,
    believe: impl FnOnce(&Resolved, &Path) -> Result<CertificateChain, String>,
) -> Result<CertificateChain, Failure> {
    let Some(path) = path else { return Ok(members::initial_chain(config)) };
    believe(config, path).map_err(|why| {
        let message = format!(
            "{}: {why}; export the epoch certificate chain again with `quorate ctl members charter`",
            path.display()
        );
        Failure::usage(message)
    })
}

/// What nodes can show, those asked who turn out to be members too.
pub fn shown(config: &Resolved, nodes: &[String]) -> CertificateChain {
    block_on(signed::chain(config, nodes))
}

/// Writes it for a native client that begins when the first members are gone, or for whoever judges proofs without asking nodes.
pub fn write(
    args: &CharterArgs,
    nodes: &[String],
    config: Option<&Resolved>,
    output: Output,
) -> Result<(), Failure> {
    let config = config.ok_or_else(|| {
        Failure::usage("the certificate chain is verified against the initial members; pass --config FILE")
    })?;
    let certificates = match members::has_learners(config) {
        true => {
            let token = Token::read(&config.admin.token_file)
                .map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
            let now = block_on(Control { endpoints: nodes, ..Control::new(config, token, WAIT) }.members())?;
            Vec::from_iter((0 < now.epoch).then(|| EpochCertificate::unsigned(Default::default(), now)))
        }
        false => shown(config, nodes).charters().to_vec(),
    };
    let Some(epoch) = certificates.last().map(|last| last.membership.epoch) else {
        let message = "no node returned an epoch certificate; if the membership has never changed, the configuration file is all that a client needs";
        return Err(Failure::new(Exit::Unhealthy, message));
    };
    members::write(&certificates, &args.to).map_err(|error| Failure::io(&args.to, "write it", &error))?;

    output.print(
        || format!("wrote the certificate chain up to epoch {epoch} to {}", args.to.display()),
        || json!({ "epoch": epoch, "charter": args.to }),
    );
    Ok(())
}
