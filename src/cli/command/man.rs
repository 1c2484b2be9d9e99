//! `quorate man DIR`: writes the man pages.

use super::Cli;
use crate::Failure;
use clap::{Args, CommandFactory};
use std::path::PathBuf;

#[derive(Args, Debug)]
pub(crate) struct ManArgs {
    /// Directory for the pages, such as /usr/local/share/man/man1
    dir: PathBuf,
}

pub(crate) fn run(args: &ManArgs) -> Result<(), Failure> {
    let written =
        std::fs::create_dir_all(&args.dir).and_then(|()| clap_mangen::generate_to(Cli::command(), &args.dir));
    written.map_err(|error| Failure::io(&args.dir, "write the pages", &error))
}
