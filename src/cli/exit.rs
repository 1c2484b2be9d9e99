//! The exit codes, which are stable so that scripts can rely on them.

use quorate_control::members::{self, Kind};
use quorate_runtime::config::ConfigError;
use std::fmt;
use std::process::ExitCode;

/// The process's exit code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Exit {
    /// The command succeeded.
    Ok = 0,
    /// An error without a more specific code.
    Error = 1,
    /// The command line or the configuration is wrong.
    Usage = 2,
    /// No node answers at the address.
    NoConnection = 3,
    /// A node answered with an error.
    ServerError = 4,
    /// Nodes answer, but the cluster cannot serve writes.
    Unhealthy = 5,
    /// A file, disk or kernel operation failed.
    Io = 6,
    /// A check failed.
    CheckFailed = 7,
    /// The operation may or may not have taken effect.
    Unknown = 8,
}

impl Exit {
    /// All exit codes with their meanings.
    pub(crate) const ALL: &'static [(Exit, &'static str)] = &[
        (Exit::Ok, "success"),
        (Exit::Error, "other error"),
        (Exit::Usage, "invalid command line or configuration"),
        (Exit::NoConnection, "no connection"),
        (Exit::ServerError, "a node answered with an error"),
        (Exit::Unhealthy, "the cluster cannot serve writes"),
        (Exit::Io, "file, disk or kernel error"),
        (Exit::CheckFailed, "a check failed"),
        (Exit::Unknown, "the outcome is unknown"),
    ];
}
impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

/// The list of exit codes that `--help` prints.
pub const HELP: &str = "Exit codes:
  0  success
  1  other error
  2  invalid command line or configuration
  3  no connection
  4  a node answered with an error
  5  the cluster cannot serve writes
  6  file, disk or kernel error
  7  a check failed
  8  the outcome is unknown";

/// Why a command failed, as a message and an exit code.
#[derive(Debug)]
pub struct Failure {
    /// The exit code for this failure.
    pub exit: Exit,
    /// One sentence with the offending value, the limit and the remedy.
    pub message: String,
}

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Failure {
        Failure { exit, message: message.into() }
    }
    /// The command line or the configuration is invalid.
    pub(crate) fn usage(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Usage, message)
    }
    /// A file system operation on `path` failed.
    pub(crate) fn io(path: &std::path::Path, what: &str, error: &std::io::Error) -> Failure {
        Failure::new(
            Exit::Io,
            format!("{}: cannot {what} ({error}); check the path, its owner and free space", path.display()),
        )
    }
}
impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}
impl std::error::Error for Failure {}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Failure {
        let exit = if matches!(error, ConfigError::Read { .. }) { Exit::Io } else { Exit::Usage };
        Failure::new(exit, error.to_string())
    }
}

impl From<members::Failure> for Failure {
    fn from(members::Failure { kind, message }: members::Failure) -> Failure {
        let exit = match kind {
            Kind::Usage => Exit::Usage,
            Kind::NoConnection => Exit::NoConnection,
            Kind::ServerError => Exit::ServerError,
            Kind::Unhealthy => Exit::Unhealthy,
            Kind::Io => Exit::Io,
            Kind::CheckFailed | Kind::Missing => Exit::CheckFailed,
            Kind::Unknown => Exit::Unknown,
        };
        Failure { exit, message }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_lists_every_code_with_its_meaning() {
        for (place, (exit, meaning)) in Exit::ALL.iter().enumerate() {
            assert_eq!(*exit as usize, place, "codes are dense and never change");
            assert!(HELP.contains(&format!("  {place}  {meaning}")), "{meaning}");
        }
    }
}
