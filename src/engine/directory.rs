//! [`DataDirectory`]: an engine's data directory, locked while the engine runs. Beside a node's files it holds `engine.json`.

use super::identity::Identity;
use super::keys::Keys;
use super::{ConsensusConfig, Error};
use quorate_runtime::config::{Resolved, text_file};
use quorate_runtime::fs as durable;
use quorate_runtime::io::{Entropy, SystemEntropy};
use quorate_runtime::log::{self, superblock};
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const IDENTITY: &str = "engine.json";
/// The name of the identity file during a first start, until the other files are complete.
const IDENTITY_PENDING: &str = "engine.json.new";
/// Far more than the identity file of the largest cluster needs.
const IDENTITY_BYTES_MAX: u64 = 1 << 20;

pub(super) struct DataDirectory {
    pub path: PathBuf,
    is_temporary: bool,
    _lock: FileLock,
}

impl DataDirectory {
    /// Creates the directory if it is missing. Without a path it is a temporary one.
    pub fn open(path: Option<&Path>) -> Result<DataDirectory, Error> {
        let temporary = || std::env::temp_dir().join(format!("quorate-engine-{:016x}", SystemEntropy.seed()));
        let (is_temporary, path) = (path.is_none(), path.map_or_else(temporary, Path::to_path_buf));
        let path = std::path::absolute(&path).map_err(Error::io("find data_dir", &path))?;
        // A temporary directory must be new, or somebody else could own it.
        let created = DirBuilder::new().recursive(!is_temporary).mode(0o700).create(&path);
        let lock =
            created.and_then(|()| File::open(&path)).map_err(Error::io("open the data directory", &path))?;
        match lock.try_lock() {
            Ok(()) => Ok(DataDirectory { path, is_temporary, _lock: FileLock::new(lock) }),
            Err(TryLockError::Error(error)) => Err(Error::io("lock", &path)(error)),
            Err(TryLockError::WouldBlock) => Err(Error::Config(format!(
                "data_dir {} is in use by another engine; give each node its own",
                path.display()
            ))),
        }
    }

    /// The identity of the node that has run here; `None` if none has.
    pub fn identity(&self, config: &ConsensusConfig, node_id: &str) -> Result<Option<Identity>, Error> {
        let (file, shown) = (self.path.join(IDENTITY), self.path.display());
        let text = match text_file::read(&file, IDENTITY_BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let has_data = self.has_superblock() && !self.path.join(IDENTITY_PENDING).exists();
                let why = format!(
                    "data_dir {shown} holds a node's data but no {IDENTITY}; restore that file, or choose another directory"
                );
                return if has_data { Err(Error::Config(why)) } else { Ok(None) };
            }
            text => text.map_err(Error::io("read", &file))?,
        };
        let identity = Identity::decode(text.as_bytes())
            .map_err(|why| Error::Failed(format!("cannot use {}: {why}", file.display())))?;
        match identity.contradiction(config, node_id) {
            Some(why) => Err(Error::Config(format!(
                "data_dir {shown} does not fit: {why}; use the earlier settings, or another directory"
            ))),
            None => Ok(Some(identity)),
        }
    }

    fn has_superblock(&self) -> bool {
        superblock::path(&self.path).exists()
    }

    /// Writes the files of a new node. The identity file gets its final name last, so that a crash in between
    /// leaves a directory that counts as empty.
    pub fn create(
        &self,
        config: &ConsensusConfig,
        (identity, resolved): (&Identity, &Resolved),
        certificates: Option<&str>,
    ) -> Result<(), Error> {
        let (pending, keys) = (self.path.join(IDENTITY_PENDING), Keys(config));
        let json = serde_json::to_string_pretty(identity).expect("an identity can be encoded") + "\n";
        write(&pending, &json)?;
        // The directory itself may be new. Its parent need not be readable.
        let _ = self.path.parent().map(durable::sync_directory);
        if keys.secret_file(&identity.node_id).is_none() {
            write(&resolved.node.key_file, &keys.secret(&identity.node_id)?.to_hex())?;
        }
        certificates.map(|text| write(&resolved.node.charter_file, text)).transpose()?;
        if self.has_superblock() {
            let unused = superblock::path(&self.path);
            fs::remove_file(&unused).map_err(Error::io("remove", &unused))?;
        }
        let owner = log::Identity { cluster: resolved.cluster.id.0, node: resolved.node.id };
        superblock::create(&self.path, owner, 1).map_err(quorate_replica::error::RunError::from)?;
        durable::rename(&pending, &self.path.join(IDENTITY)).map_err(Error::io("rename", &pending))
    }
}

/// Releases a file's lock when dropped. Closing the file is not enough, because a child that the program has forked shares the lock.
pub(super) struct FileLock {
    file: File,
    /// The id of the process that took the lock. A forked child must not release it.
    owner: u32,
}

impl FileLock {
    pub fn new(locked: File) -> FileLock {
        FileLock { file: locked, owner: std::process::id() }
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        if self.owner == std::process::id() {
            // After an error, the lock still ends with the file's last descriptor.
            let _ = self.file.unlock();
        }
    }
}

impl Drop for DataDirectory {
    fn drop(&mut self) {
        if self.is_temporary {
            // Nobody could act on an error here.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

fn write(path: &Path, text: &str) -> Result<(), Error> {
    durable::replace(path, text, 0o600).map_err(Error::io("write", path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_runtime::io::scratch::Scratch;

    #[test]
    fn an_inherited_descriptor_does_not_keep_the_directory_locked() {
        let scratch = Scratch::new("engine-lock");
        let open = || DataDirectory::open(Some(scratch.path()));
        let directory = open().unwrap();
        let _inherited = directory._lock.file.try_clone().unwrap();
        assert!(open().is_err());
        drop(directory);
        assert!(open().is_ok());
    }
}
