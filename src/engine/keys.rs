//! [`Keys`]: an engine's keys, from `key_dir` or derived from the node ids.
//!
//! Anybody can compute a derived key, so those authenticate nothing and are allowed on loopback addresses only.

use super::{ConsensusConfig, Error, config};
use quorate_core::crypto::{PublicKey, SecretKey, SigningKey, VerifyingKey};
use quorate_replica::identity::keys;
use quorate_runtime::config::{is_local, text_file};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The name of the key that signs the membership changes of a Byzantine-tolerant cluster. No node may have
/// this id.
pub(super) const OPERATOR: &str = "operator";

/// Creates a key pair for each node, and one for the operator, in `directory`. Existing keys are kept.
///
/// It also deals the threshold keys of a HoneyBadgerBFT cluster that begins with exactly these nodes, so the caller must be trusted.
///
/// Every node needs all `.pub` files and its own `.key` file. In a Byzantine-tolerant cluster, a node that calls `add_node` or
/// `remove_node` needs `operator.key` too.
pub fn generate_keys(directory: &Path, node_ids: &[impl AsRef<str>]) -> Result<(), Error> {
    let ids = node_ids.iter().map(|id| config::node_id(id.as_ref())).collect::<Result<Vec<_>, _>>()?;
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
        .map_err(Error::io("create", directory))?;
    for name in ids.iter().map(String::as_str).chain([OPERATOR]) {
        let (secret, public) = (file(directory, name, "key"), file(directory, name, "pub"));
        // The private half may have been moved to its node.
        if public.exists() {
            continue;
        }
        let key = if secret.exists() { keys::read(&secret) } else { keys::make(&secret) };
        let key = key.map_err(Error::io("create", &secret))?;
        let text = format!("{} {}\n", key.public(), key.signing().public());
        quorate_runtime::fs::replace(&public, text, 0o666).map_err(Error::io("write", &public))?;
    }
    super::dealing::write(directory, &ids)
}

/// The path of a key file. Colons are replaced, because some file systems and tools reject them in a name.
pub(super) fn file(directory: &Path, name: &str, extension: &str) -> PathBuf {
    directory.join(format!("{}.{extension}", name.replace(':', "_")))
}

pub(super) struct Keys<'a>(pub &'a ConsensusConfig);

impl Keys<'_> {
    /// Fails if derived keys would protect a link to or from `address`.
    pub fn check_address(&self, address: &str) -> Result<(), Error> {
        // A name stands for an address of this process, or for one in `peer_addresses`, which is checked too.
        if self.0.key_dir.is_some()
            || self.0.trusted_transport
            || is_local(address)
            || super::addresses::is_name(address)
        {
            return Ok(());
        }
        Err(Error::Config(format!(
            "{address} is not a loopback address, so the nodes need keys: call generate_keys(directory, node_ids) once, give each node all .pub files and its own .key file, and set key_dir"
        )))
    }

    /// The file of a private key; `None` for a derived one.
    pub fn secret_file(&self, name: &str) -> Option<PathBuf> {
        self.0.key_dir.as_ref().map(|directory| file(directory, name, "key"))
    }

    pub fn secret(&self, name: &str) -> Result<SecretKey, Error> {
        let Some(path) = self.secret_file(name) else {
            return Ok(SecretKey::from_entropy(blake3::derive_key(
                "quorate engine loopback key",
                name.as_bytes(),
            )));
        };
        let key = keys::read(&path).map_err(|error| unusable(&path, name, error))?;
        let mode = fs::metadata(&path).map_err(Error::io("read", &path))?.permissions().mode() & 0o7777;
        if !quorate_runtime::config::text_file::is_private(mode) {
            let path = path.display();
            return Err(Error::Config(format!(
                "the key file {path} is accessible to other users (mode {mode:04o}); run: chmod 600 {path}"
            )));
        }
        Ok(key)
    }

    pub fn public(&self, name: &str) -> Result<(PublicKey, VerifyingKey), Error> {
        let Some(directory) = &self.0.key_dir else {
            return self.secret(name).map(|key| (key.public(), key.signing().public()));
        };
        let path = file(directory, name, "pub");
        let text = text_file::read(&path, text_file::SECRET_BYTES_MAX)
            .map_err(|error| unusable(&path, name, error))?;
        let parse = || {
            let [key, signing] = text.split_whitespace().collect::<Vec<_>>()[..] else { return None };
            PublicKey::parse(key).ok().zip(VerifyingKey::parse(signing).ok().filter(VerifyingKey::is_valid))
        };
        parse().ok_or_else(|| unusable(&path, name, "it does not hold two public keys"))
    }

    /// The operator's public key, if the protocol has an operator.
    pub fn operator(&self) -> Result<Option<VerifyingKey>, Error> {
        let has_operator = self.0.protocol.capabilities().is_byzantine();
        has_operator.then(|| Ok(self.public(OPERATOR)?.1)).transpose()
    }

    /// The key with which `node_id` signs a membership change and an invitation. A Byzantine member must not be able to sign either.
    pub fn authority(&self, node_id: &str) -> Result<SigningKey, Error> {
        Ok(self.secret(self.authority_name(node_id))?.signing())
    }
    /// The public half of the key that `authority` returns.
    pub fn public_authority(&self, node_id: &str) -> Result<VerifyingKey, Error> {
        Ok(self.public(self.authority_name(node_id))?.1)
    }
    fn authority_name<'n>(&self, node_id: &'n str) -> &'n str {
        if self.0.protocol.capabilities().is_byzantine() { OPERATOR } else { node_id }
    }
}

fn unusable(path: &Path, name: &str, why: impl std::fmt::Display) -> Error {
    Error::Config(format!(
        "cannot use the key file {}: {why}; copy the file of {name} from the directory that generate_keys wrote",
        path.display()
    ))
}
