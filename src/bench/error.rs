//! The errors of a bench, and their exit codes.

use std::path::{Path, PathBuf};

/// An error that prevented or cut short a measurement.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The options are invalid.
    #[error("{0}")]
    Usage(String),
    /// The load generator failed.
    #[error(transparent)]
    Generate(#[from] GenerateError),
    /// The I/O driver could not be created.
    #[error(transparent)]
    Driver(#[from] quorate_runtime::io::DriverError),
    /// A file or directory operation failed.
    #[error("{path}: cannot {what} ({source}); check the path, its owner and free space")]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The operation that failed.
        what: &'static str,
        /// The error from the operating system.
        source: std::io::Error,
    },
    /// The data directory is on an in-memory file system.
    #[error(
        "{path} is on {kind}, an in-memory file system, so writes would not be durable and results would be too good; choose a disk \
         with --dir, or use --durability none"
    )]
    NoDisk {
        /// The directory that was chosen.
        path: PathBuf,
        /// The type of its file system.
        kind: String,
    },
    /// A child process failed.
    #[error("{what}; {cure}")]
    Child {
        /// A description of the failure.
        what: String,
        /// The suggested remedy.
        cure: String,
    },
    /// The native client failed.
    #[error("{why}")]
    Native {
        /// The error message, including its remedy.
        why: String,
        /// The process's exit code.
        exit: u8,
    },
    /// No endpoint is the leader.
    #[error("none of {endpoints} is the leader ({last}); check that a majority of the nodes is running")]
    NoLeader {
        /// The endpoints that were asked.
        endpoints: String,
        /// The last answer.
        last: String,
    },
}

impl LoadError {
    /// The process's exit code: 1 interrupted, 2 usage, 3 no connection, 4 the server's error, 5 unhealthy, 6 machine and files.
    pub fn exit_code(&self) -> u8 {
        match self {
            LoadError::Generate(GenerateError::Interrupted) => 1,
            LoadError::Usage(_) | LoadError::NoDisk { .. } => 2,
            LoadError::Generate(GenerateError::Connect { .. }) => 3,
            LoadError::Generate(GenerateError::Password { .. } | GenerateError::Reply { .. }) => 4,
            LoadError::Child { .. } | LoadError::NoLeader { .. } => 5,
            LoadError::Native { exit, .. } => *exit,
            LoadError::Driver(_) | LoadError::File { .. } => 6,
        }
    }

    /// A file system error at `path`.
    pub(crate) fn file(path: &Path, what: &'static str, source: std::io::Error) -> LoadError {
        LoadError::File { path: path.to_path_buf(), what, source }
    }
}

/// An error of the load generator.
#[derive(Debug, thiserror::Error)]
pub enum GenerateError {
    /// A connection could not be established.
    #[error("cannot connect to {endpoint}: {source}")]
    Connect {
        /// The server's address.
        endpoint: String,
        /// The error from the operating system.
        source: std::io::Error,
    },
    /// The password or the command was refused before the load began.
    #[error("{endpoint} rejected the password: {text}")]
    Password {
        /// The server's address.
        endpoint: String,
        /// The server's error reply.
        text: String,
    },
    /// The server's reply is not RESP.
    #[error("{endpoint}: {source}")]
    Reply {
        /// The server's address.
        endpoint: String,
        /// The parse error.
        source: crate::reply::NotResp,
    },
    /// The bench received Ctrl-C or a termination signal.
    #[error("interrupted: there is no result")]
    Interrupted,
}
