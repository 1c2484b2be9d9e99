//! `quorate ctl members readdress`: records the addresses of nodes that have moved.

use super::{HowArgs, Session};
use crate::exit::Failure;
use clap::Args;
use quorate_control::members::{Edit, Location, Request};
use std::path::PathBuf;

#[derive(Args, Debug)]
pub(crate) struct ReaddressArgs {
    /// The configuration files with which the moved nodes run; name all of them in one command
    #[arg(long, value_name = "FILE", required = true, num_args = 1..)]
    member: Vec<PathBuf>,
    #[command(flatten)]
    pub(super) how: HowArgs,
}

pub(super) fn run(session: &Session<'_>, args: &ReaddressArgs) -> Result<(), Failure> {
    let mut moved = Vec::new();
    for file in &args.member {
        let config = crate::settings::read(file)?;
        let (ours, theirs) = (session.config.cluster.id, config.cluster.id);
        if ours != theirs {
            return Err(Failure::usage(format!(
                "{} belongs to cluster {theirs}, not to {ours}; check --member",
                file.display()
            )));
        }
        moved.push(Location::of(&config));
    }
    session.run(&Request::Edit(Edit::Readdress(moved)), None)
}
