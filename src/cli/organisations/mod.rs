//! `quorate org` and `quorate proposal`: the commands with which organisations found and govern a cluster.
//!
//! - `create` makes an organisation's keys and its public file, and `join` the configurations of its nodes.
//! - `govern` has the subcommands of `quorate ctl`.

mod create;
pub(crate) mod govern;
mod join;

use crate::exit::Failure;
use crate::files::write_new;
use crate::founding::{read, read_founding};
use crate::operator_key::read_key;
use crate::output::Output;
use clap::Subcommand;
use quorate_control::organisations::Proposal;
use quorate_control::organisations::founding::Founding;
use quorate_control::organisations::profile::Profile;
use quorate_core::base::hex::to_hex;
use quorate_runtime::config::units;
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Subcommand, Debug)]
pub(crate) enum OrgCommand {
    /// Create an organisation's keys, its CA and its public file
    ///
    /// It keeps the keys that exist. So repeat it to list other nodes or native clients in the public file.
    Create(create::CreateArgs),
    /// Assemble public files into a founding document, and print its hash
    Found {
        /// How many organisations must approve a change
        #[arg(long, value_name = "M")]
        threshold: u8,
        /// Number of Byzantine nodes to tolerate [default: (nodes - 1) / 3]
        #[arg(long = "f", value_name = "F")]
        faulty: Option<u8>,
        /// Limit on the data of each class; 0 for none
        #[arg(long, value_name = "SIZE", default_value = "4GiB", value_parser = units::size)]
        maxmemory: u64,
        /// The founding document to write
        #[arg(long, value_name = "FILE")]
        to: PathBuf,
        /// The public file of each organisation
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Describe a public file with its fingerprint, or a founding document with its hash
    Show {
        /// The file to read
        file: PathBuf,
    },
    /// Write the configurations of an organisation's nodes, from the founding document
    ///
    /// An organisation that is not a founder waits until the cluster has admitted it.
    Join(join::JoinArgs),
}

#[derive(Subcommand, Debug)]
pub(crate) enum ProposalCommand {
    /// Print what a proposal changes, and the keys that have signed it
    Show {
        /// The proposal, from `quorate ctl --propose`
        file: PathBuf,
    },
    /// Add an organisation's signature to a proposal; it needs no network
    Sign {
        /// The proposal, from `quorate ctl --propose`
        file: PathBuf,
        /// The organisation's key, which may be in an HSM
        #[arg(long, env = "QUORATE_ORGANISATION_KEY", value_name = "FILE")]
        key: PathBuf,
    },
}

fn read_profile(path: &Path) -> Result<Profile, Failure> {
    read(path, Profile::parse)
}

fn read_proposal(path: &Path) -> Result<Proposal, Failure> {
    read(path, |text| Proposal::parse(text).map_err(|why| why.message))
}

fn print_founding(founding: &Founding, output: Output) {
    output.print(
        || founding.describe(),
        || json!({ "hash": to_hex(&founding.hash()), "cluster": founding.cluster().to_string(), "document": founding }),
    );
}

pub(crate) fn run(command: &OrgCommand, output: Output) -> Result<(), Failure> {
    match command {
        OrgCommand::Create(args) => return create::run(args, output),
        OrgCommand::Join(args) => return join::run(args, output),
        OrgCommand::Found { threshold, faulty, maxmemory, to, files } => {
            let profiles = files.iter().map(|file| read_profile(file)).collect::<Result<_, _>>()?;
            let founding =
                Founding::new(profiles, *threshold, *faulty, *maxmemory).map_err(Failure::usage)?;
            write_new(to, &founding.to_toml(), 0o644)?;
            print_founding(&founding, output);
        }
        OrgCommand::Show { file } => {
            let has_organisations =
                |text: &str| Ok(text.parse::<toml::Table>().is_ok_and(|it| it.contains_key("organisations")));
            if read(file, has_organisations)? {
                print_founding(&read_founding(file, None)?, output);
            } else {
                let profile = read_profile(file)?;
                output.print(
                    || profile.describe(),
                    || json!({ "fingerprint": profile.fingerprint(), "profile": profile }),
                );
            }
        }
    }
    Ok(())
}

pub(crate) fn run_proposal(command: &ProposalCommand, output: Output) -> Result<(), Failure> {
    let (ProposalCommand::Show { file } | ProposalCommand::Sign { file, .. }) = command;
    let mut proposal = read_proposal(file)?;
    if let ProposalCommand::Sign { key, .. } = command {
        proposal.sign(&read_key(key)?);
        let written = quorate_runtime::fs::update(file, proposal.to_toml().as_bytes(), 0o644);
        written.map_err(|error| Failure::io(file, "write it", &error))?;
    }
    print_proposal(&proposal, "", output);
    Ok(())
}

fn print_proposal(proposal: &Proposal, advice: &str, output: Output) {
    let signers = Vec::from_iter(proposal.signers().iter().map(ToString::to_string));
    let lines = String::from_iter(signers.iter().map(|key| format!("signed by the key {key}\n")));
    output.print(
        || format!("{}\n{lines}{advice}", proposal.describe()),
        || json!({ "id": to_hex(&proposal.id()), "description": proposal.change.describe(), "signers": signers }),
    );
}
