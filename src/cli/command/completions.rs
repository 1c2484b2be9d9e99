//! `quorate completions SHELL`: prints a shell completion script.

use super::Cli;
use crate::Failure;
use clap::{Args, CommandFactory};
use std::io::Write;

/// The arguments of `quorate completions`.
#[derive(Args, Debug)]
pub struct CompletionsArgs {
    /// Shell to generate the script for
    shell: clap_complete::Shell,
}

pub fn run(args: &CompletionsArgs) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "quorate", &mut script);
    // A closed pipe is not an error.
    let _ = std::io::stdout().lock().write_all(&script);
    Ok(())
}
