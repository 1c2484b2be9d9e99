//! Configuration errors. Each names where the value was set, the value, the limit that it breaks, and the
//! remedy.

use super::origin::Origin;
use std::path::PathBuf;

/// A configuration error. Its message is one sentence for the operator.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// A file cannot be read.
    #[error("cannot read {path}: {source}; {}", read_cure(.source), path = .path.display())]
    Read {
        /// The file's path.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// A file is not valid TOML.
    #[error("{origin}: not valid TOML: {message}")]
    Syntax {
        /// The location of the syntax error.
        origin: Origin,
        /// The parser's error message.
        message: String,
    },
    /// A key that is not a known setting.
    #[error("{origin}: unknown key `{key}`{}", .nearest.map(|k| format!("; did you mean `{k}`?"))
        .unwrap_or_else(|| "; `quorate config show` lists all keys".into()))]
    UnknownKey {
        /// Where the key was set.
        origin: Origin,
        /// The key as it was written.
        key: String,
        /// The most similar known key.
        nearest: Option<&'static str>,
    },
    /// A value outside its limits or of the wrong kind.
    #[error(transparent)]
    BadValue(#[from] Box<BadValue>),
    /// A setting without a default is not set.
    #[error("`{key}` is not set; {cure}")]
    Missing {
        /// The setting's key.
        key: String,
        /// The suggested remedy.
        cure: String,
    },
}

fn read_cure(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::InvalidData => "check that this is the right file, and save it as UTF-8",
        _ => "check the path and the file's permissions",
    }
}

/// A value outside its limits or of the wrong kind.
#[derive(Debug, thiserror::Error)]
#[error("{origin}: `{key}` is {}, but {limit}; {cure}", if .value.is_empty() { "empty" } else { .value.as_str() })]
pub struct BadValue {
    /// Where the value was set.
    pub origin: Origin,
    /// The setting's key.
    pub key: String,
    /// The value as it was written.
    pub value: String,
    /// The rule that the value breaks.
    pub limit: String,
    /// The suggested remedy.
    pub cure: String,
}
impl From<BadValue> for ConfigError {
    fn from(bad: BadValue) -> ConfigError {
        ConfigError::BadValue(Box::new(bad))
    }
}

/// Why a typed value is refused. The caller adds the value and where it was typed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{cause}; {cure}")]
pub struct Invalid {
    /// What is wrong with the text.
    pub cause: String,
    /// What to write instead.
    pub cure: String,
}

impl Invalid {
    pub(crate) fn new(cause: impl Into<String>, cure: impl Into<String>) -> Invalid {
        Invalid { cause: cause.into(), cure: cure.into() }
    }
}
