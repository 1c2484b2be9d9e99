//! [`Origin`]: the source of a setting's value, for error messages and `config show`.

use std::fmt;
use std::path::PathBuf;

/// Where a value came from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The setting was not set.
    Default,
    /// A line of a file.
    File {
        /// The file's path.
        path: PathBuf,
        /// The line number, from 1.
        line: usize,
    },
    /// The environment variable with this name.
    Environment(String),
    /// A flag of the command line.
    Flag(String),
}
impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::File { path, line } => write!(f, "{}:{line}", path.display()),
            Origin::Environment(name) => write!(f, "environment {name}"),
            Origin::Flag(name) => write!(f, "flag {name}"),
        }
    }
}
