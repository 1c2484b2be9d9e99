//! Reads and exports the epoch certificate chain, which proves a PBFT group's membership history. Each
//! certificate is verified against the previous members, starting with those in the configuration. A
//! Byzantine node can therefore only withhold part of the chain.

use super::exit::{Exit, Failure};
use super::output::Output;
use clap::Args;
use quorate_consensus::bft::{CertificateChain, EpochCertificate};
use quorate_control::members::{Control, signed};
use quorate_control::organisations::pins;
use quorate_replica::identity::members;
use quorate_replica::sync::env::block_on;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::Access;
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

/// Reads a chain from a file with the given reader. Without a file, the chain has only the initial members.
pub fn read(
    config: &Resolved,
    path: Option<&Path>,
    read_file: impl FnOnce(&Resolved, &Path) -> Result<CertificateChain, String>,
) -> Result<CertificateChain, Failure> {
    let Some(path) = path else { return Ok(members::initial_chain(config)) };
    read_file(config, path).map_err(|why| {
        let message = format!(
            "{}: {why}; export the epoch certificate chain again with `quorate ctl members charter`",
            path.display()
        );
        Failure::usage(message)
    })
}

/// Fetches the chain from these nodes, and from any further members that it reveals.
pub fn shown(config: &Resolved, nodes: &[String], access: &Access) -> CertificateChain {
    block_on(signed::chain(config, nodes, access))
}

/// Writes the chain to a file. It serves a native client that starts after the initial members are gone, and
/// the offline verification of evidence.
pub fn write(
    args: &CharterArgs,
    nodes: &[String],
    config: Option<&Resolved>,
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    let config = config.ok_or_else(|| {
        Failure::usage("the certificate chain is verified against the initial members; pass --config FILE")
    })?;
    let certificates = match members::has_learners(config) {
        true => {
            let token = Token::read(&config.admin.token_file)
                .map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
            let now = block_on(
                Control { endpoints: nodes, ..Control::new(config, access.with_token(token), WAIT) }
                    .members(),
            )?;
            Vec::from_iter((0 < now.epoch).then(|| EpochCertificate::unsigned(Default::default(), now)))
        }
        false => shown(config, nodes, access).charters().to_vec(),
    };
    let Some(epoch) = certificates.last().map(|last| last.membership.epoch) else {
        let message = "no node returned an epoch certificate; if the membership has never changed, the configuration file is all that a client needs";
        return Err(Failure::new(Exit::Unhealthy, message));
    };
    // A new organisation finds the others' CAs in the catalog.
    let catalog =
        crate::files::delegate_token(config).map(|_| block_on(pins::pinned(config, access, None)).1);
    members::write_with(&certificates, catalog.as_ref(), &args.to)
        .map_err(|error| Failure::io(&args.to, "write it", &error))?;

    output.print(
        || format!("wrote the certificate chain up to epoch {epoch} to {}", args.to.display()),
        || json!({ "epoch": epoch, "charter": args.to }),
    );
    Ok(())
}
