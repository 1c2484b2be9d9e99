//! Creates the files and directories of a cluster.

use crate::exit::Failure;
use quorate_core::base::NodeId;
use quorate_runtime::config::Resolved;
use quorate_runtime::fs as durable;
use quorate_runtime::http::token::{Token, key_in};
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::path::PathBuf;

/// Durably writes a file that must not exist yet.
pub(crate) fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    durable::write_new(path, text.as_bytes(), mode).map(drop).map_err(|e| Failure::io(path, "write it", &e))
}

/// Creates a directory that only its owner can access.
pub(crate) fn make_dir(path: &Path) -> Result<(), Failure> {
    let make = || fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    make().map_err(|e| Failure::io(path, "create it", &e))
}

/// Makes the names in a directory durable.
pub(crate) fn sync_dir(path: &Path) -> Result<(), Failure> {
    durable::sync_directory(path).map_err(|e| Failure::io(path, "sync it", &e))
}

/// The configuration file and addresses of a node.
#[derive(Clone, Debug)]
pub struct NodeLayout {
    /// The node's id.
    pub id: NodeId,
    /// The node's configuration file.
    pub config: PathBuf,
    /// The address that clients connect to.
    pub client: String,
    /// The address that other nodes connect to.
    pub peer: String,
    /// The address of the admin endpoint.
    pub admin: String,
}

pub(crate) const OPERATOR_TOKEN: &str = "operator.token";
/// The key with which an organisation signs proposals.
pub(crate) const ORGANISATION_KEY: &str = "organisation.key";
pub(crate) const READ_TOKEN: &str = "read.token";

/// Where the operator of a zero-trust cluster keeps its token.
pub(crate) fn operator_token_file(config: &Resolved) -> PathBuf {
    config.admin.token_file.with_file_name(OPERATOR_TOKEN)
}

/// The node's admin token, if it holds the delegate key of an organisation.
pub(crate) fn delegate_token(config: &Resolved) -> Option<Token> {
    Token::read(&config.admin.token_file).ok().filter(|token| key_in(token).is_some())
}

/// The token that commands use by default: the operator's, if it is there and no organisation runs the node.
pub(crate) fn token_file(config: &Resolved) -> PathBuf {
    Some(operator_token_file(config))
        .filter(|file| file.exists() && delegate_token(config).is_none())
        .unwrap_or_else(|| config.admin.token_file.clone())
}
