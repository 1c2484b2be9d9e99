//! The file `token-key` in a data directory: the public key of the operator's token in a zero-trust cluster.
//!
//! The admin endpoint opens before the node has its catalog, from its log or from its peers. The file protects it until then.

use super::Directory;
use crate::sync::env;
use quorate_core::base::lock;
use quorate_core::crypto::VerifyingKey;
use quorate_runtime::fs;
use std::io;
use std::path::Path;

const FILE: &str = "token-key";

/// Stores the key durably.
pub fn write(data: &Path, key: VerifyingKey) -> io::Result<()> {
    fs::replace(&data.join(FILE), key.to_string().into_bytes(), 0o644)
}

/// A damaged file gives a key that verifies nothing.
fn read(data: &Path) -> Option<VerifyingKey> {
    let bytes = fs::read(&data.join(FILE)).ok()?;
    Some(VerifyingKey::parse(&String::from_utf8_lossy(&bytes)).unwrap_or_default())
}

impl Directory {
    fn stored_token_key(&self) -> Option<VerifyingKey> {
        *lock(self.token_file()).get_or_insert_with(|| read(&self.config().node.dir))
    }

    /// The key in a catalog that the operator has signed.
    fn signed_token_key(&self) -> Option<VerifyingKey> {
        let catalog = &self.latest().catalog;
        catalog.policy().filter(|_| 0 < catalog.version).map(|policy| policy.token_key)
    }

    /// `Some` in a zero-trust cluster.
    pub fn token_key(&self) -> Option<VerifyingKey> {
        self.signed_token_key().or_else(|| self.stored_token_key()).or(self.config().cluster.token_key)
    }

    /// Brings the file up to date.
    pub async fn store_token_key(&self) -> io::Result<()> {
        if let Some(key) = self.signed_token_key().filter(|key| Some(*key) != self.stored_token_key()) {
            let data = self.config().node.dir.clone();
            env::unblock(move || write(&data, key)).await?;
            *lock(self.token_file()) = Some(Some(key));
        }
        Ok(())
    }
}
