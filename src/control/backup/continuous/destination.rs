//! [`Destination`]: named objects in a directory or in an S3 bucket. All calls block, and an object appears only when it is complete.

use super::objects::{CHECKPOINTS, LOG, NODES};
use super::{Failure, Kind, failure};
use crate::s3::{Bucket, OBJECT_BYTES_MAX};
use quorate_core::base::Arrange;
use quorate_runtime::fs;
use quorate_runtime::io::{host, page_cache};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The marker object, which names the cluster. Nothing is written without it, so a missing mount does not
/// fill the disk below it.
const MARKER: &str = "quorate-backup.json";
const FORMAT: u64 = 1;
/// A twentieth of a directory's file system is kept free, but at most this many bytes. That is more than the
/// reserve that a node on the same disk keeps for itself.
const SPARED_BYTES_MAX: u64 = 4 << 30;

/// Where a continuous backup is stored.
pub struct Destination {
    address: String,
    backend: Backend,
}

enum Backend {
    Directory(PathBuf),
    Bucket(Box<Bucket>),
    Simulated(Arc<dyn SimulatedStore>),
}

/// The simulator's bucket.
pub trait SimulatedStore: Send + Sync {
    fn put(&self, name: &str, bytes: &[u8]) -> io::Result<()>;
    fn get(&self, name: &str, first: Option<u64>) -> io::Result<Vec<u8>>;
    fn list(&self, folder: &str) -> io::Result<Vec<String>>;
    fn delete(&self, name: &str) -> io::Result<()>;
    /// How long the next request takes.
    fn latency(&self) -> Duration;
}

thread_local! {
    static SIMULATED: RefCell<Option<Arc<dyn SimulatedStore>>> = const { RefCell::new(None) };
}

/// Makes every address stand for `store` on this thread, which runs a whole simulated cluster.
pub fn simulate(store: Option<Arc<dyn SimulatedStore>>) {
    SIMULATED.set(store);
}

impl Destination {
    /// Whether a `--from` argument names a destination rather than a backup file.
    pub fn is_named_by(text: &Path) -> bool {
        text.to_str().is_some_and(|text| text.contains("://"))
            || [MARKER, CHECKPOINTS].iter().any(|name| text.join(name).exists())
    }

    /// Parses a directory path, or `s3://BUCKET/PREFIX?endpoint=URL&region=NAME`. Makes no request.
    pub fn parse(address: &str, credentials_file: Option<&Path>) -> Result<Destination, Failure> {
        if let Some(store) = SIMULATED.with_borrow(Clone::clone) {
            return Ok(Destination { address: address.into(), backend: Backend::Simulated(store) });
        }
        let backend = match address.split_once("://") {
            None => Backend::Directory(address.into()),
            Some(("s3", _)) => Backend::Bucket(Box::new(
                Bucket::parse(address, credentials_file).map_err(|why| failure(Kind::Usage, why))?,
            )),
            Some((scheme, _)) => {
                let message =
                    format!("{scheme}:// is not supported; name a directory, or s3://BUCKET/PREFIX");
                return Err(failure(Kind::Usage, message));
            }
        };
        Ok(Destination { address: address.into(), backend })
    }

    /// Makes requests retry through an outage or throttling, as a restore should. `report` receives the
    /// reason for each wait. Without this, requests fail within seconds, so that another node can take over.
    pub fn with_long_retries(mut self, report: impl Fn(&str) + Send + Sync + 'static) -> Destination {
        if let Backend::Bucket(bucket) = &mut self.backend {
            bucket.use_long_retries(Box::new(report));
        }
        self
    }

    pub(crate) fn is_directory(&self) -> bool {
        matches!(self.backend, Backend::Directory(_))
    }

    pub(crate) fn lacks_directory(&self) -> bool {
        matches!(&self.backend, Backend::Directory(root) if !fs::is_directory(root))
    }

    pub(crate) fn simulated_latency(&self) -> Duration {
        if let Backend::Simulated(store) = &self.backend { store.latency() } else { Duration::ZERO }
    }

    /// The error for a destination that is unreachable or refuses, which says nothing about the object.
    fn failed(&self, action: &str, name: &str, error: io::Error) -> Failure {
        let cure = match error.kind() {
            io::ErrorKind::ReadOnlyFilesystem => {
                "; mount it writable, and under systemd add ReadWritePaths= with it by `systemctl edit quorate@` and restart the node"
            }
            io::ErrorKind::PermissionDenied => "; check its owner, whose id must be the same on all hosts",
            _ => "",
        };
        failure(Kind::Io, format!("cannot {action} {name} in {}: {error}{cure}", self.address))
    }

    /// The id of the cluster whose backup it holds.
    pub(crate) fn cluster(&self) -> Result<Option<String>, Failure> {
        let marker = match self.read(MARKER, None) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes.map_err(|error| self.failed("read", MARKER, error))?,
        };
        let marker: Value = serde_json::from_slice(&marker).map_err(|why| super::damaged(MARKER, why))?;
        if marker["format"] != FORMAT {
            let message = format!("{} has the format of a newer release; use that release", self.address);
            return Err(failure(Kind::CheckFailed, message));
        }
        Ok(marker["cluster"].as_str().map(String::from))
    }

    /// Like `cluster`, for a destination that must hold a backup.
    pub(crate) fn require_cluster(&self) -> Result<String, Failure> {
        let cure =
            "name what `quorate ctl backup start` was given, and a directory that every node has mounted";
        self.cluster()?
            .ok_or_else(|| failure(Kind::Usage, format!("{} has no {MARKER}; {cure}", self.address)))
    }

    /// Fails unless the destination belongs to this cluster. With `may_take`, a destination that belongs to
    /// none becomes this cluster's.
    pub(crate) fn claim(&self, cluster: &str, may_take: bool) -> Result<(), Failure> {
        if may_take && self.cluster()?.is_none() {
            if let Backend::Directory(root) = &self.backend {
                std::fs::create_dir_all(root).map_err(|error| self.failed("write", MARKER, error))?;
            }
            self.write_marker(cluster)?;
        }
        self.check_owner(&self.require_cluster()?, cluster)
    }

    /// Like `claim`, for a running backup. Replaces a lost marker object unless a mount may be missing, and
    /// returns whether it did.
    pub(crate) fn reclaim(&self, cluster: &str) -> Result<bool, Failure> {
        if let Some(owner) = self.cluster()? {
            return self.check_owner(&owner, cluster).map(|()| false);
        }
        // The directory counts as mounted only if two of its folders have objects. A single object can end up
        // below the mount point, if the mount vanishes while it is written.
        let is_used = |folder: &&str| self.list(folder).is_ok_and(|names| !names.is_empty());
        if self.is_directory() && [NODES, CHECKPOINTS, LOG].into_iter().filter(is_used).count() < 2 {
            let cure = "mount it, or if its volume is new, repeat `quorate ctl backup start --to` with it";
            return Err(failure(Kind::Usage, format!("{} has no {MARKER}; {cure}", self.address)));
        }
        self.write_marker(cluster).map(|()| true)
    }

    /// Rewrites the marker object, so that a lifecycle rule does not expire it.
    pub(crate) fn renew_marker(&self, cluster: &str) -> Result<(), Failure> {
        self.claim(cluster, false).and_then(|()| self.write_marker(cluster))
    }

    fn write_marker(&self, cluster: &str) -> Result<(), Failure> {
        let marker = json!({"format": FORMAT, "cluster": cluster}).to_string();
        self.write(MARKER, marker.as_bytes(), &|| usize::MAX)
            .map_err(|error| self.failed("write", MARKER, error))
    }

    fn check_owner(&self, owner: &str, cluster: &str) -> Result<(), Failure> {
        let message =
            || format!("{} holds the backup of cluster {owner}; choose another place", self.address);
        if owner == cluster { Ok(()) } else { Err(failure(Kind::Usage, message())) }
    }

    pub(crate) fn put(&self, name: &str, bytes: &[u8]) -> Result<(), Failure> {
        self.put_in_pieces(name, bytes, &|| usize::MAX)
    }

    /// Like `put`. A directory may share the log's disk, so it is written as by `fs::replace_in_pieces`.
    pub(super) fn put_in_pieces(
        &self,
        name: &str,
        bytes: &[u8],
        next_piece: &dyn Fn() -> usize,
    ) -> Result<(), Failure> {
        if self.is_directory() {
            self.require_cluster()?;
        }
        self.write(name, bytes, next_piece).map_err(|error| self.failed("write", name, error))
    }

    /// The whole object, or at most its `first` bytes. It fails with `Kind::Missing` only if the destination says that there is none.
    pub(crate) fn get(&self, name: &str, first: Option<u64>) -> Result<Vec<u8>, Failure> {
        self.read(name, first).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => {
                failure(Kind::Missing, format!("the backup's object {name} is missing"))
            }
            _ => self.failed("read", name, error),
        })
    }

    /// The names in a folder, without the folder's prefix, in ascending order.
    pub(crate) fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        let names = match &self.backend {
            Backend::Directory(root) => unless_missing(fs::list(&root.join(folder))).map(|paths| {
                paths.iter().filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect()
            }),
            Backend::Bucket(s3) => s3.list(folder),
            Backend::Simulated(store) => store.list(folder),
        };
        let mut names: Vec<String> = names.map_err(|error| self.failed("list", folder, error))?;
        names.arrange();
        Ok(names)
    }

    pub(crate) fn delete(&self, name: &str) -> Result<(), Failure> {
        let deleted = match &self.backend {
            Backend::Directory(root) => fs::remove(&root.join(name)),
            Backend::Bucket(s3) => s3.delete(name),
            Backend::Simulated(store) => store.delete(name),
        };
        unless_missing(deleted).map_err(|error| self.failed("delete", name, error))
    }

    fn write(&self, name: &str, bytes: &[u8], next_piece: &dyn Fn() -> usize) -> io::Result<()> {
        match &self.backend {
            Backend::Directory(root) => {
                let path = root.join(name);
                fs::create_directory(fs::parent(&path))?;
                let spared = |size: u64| (size / 20).min(SPARED_BYTES_MAX) + bytes.len() as u64;
                if host::space(root).is_some_and(|[free, size]| 0 < size && free < spared(size)) {
                    return Err(io::Error::other(
                        "its file system is nearly full; add space, or shorten the retention",
                    ));
                }
                fs::replace_in_pieces(&path, bytes, 0o640, next_piece)?;
                // Nothing reads it again, so it would only push other files out of the page cache.
                fs::File::open(&path)?.descriptor().into_iter().for_each(page_cache::release);
                Ok(())
            }
            Backend::Bucket(s3) => s3.put(name, bytes),
            Backend::Simulated(store) => store.put(name, bytes),
        }
    }

    fn read(&self, name: &str, first: Option<u64>) -> io::Result<Vec<u8>> {
        match &self.backend {
            Backend::Directory(root) => {
                let (file, mut bytes) = (std::fs::File::open(root.join(name))?, Vec::new());
                file.take(first.unwrap_or(OBJECT_BYTES_MAX)).read_to_end(&mut bytes).map(|_| bytes)
            }
            Backend::Bucket(s3) => s3.get(name, first),
            Backend::Simulated(store) => store.get(name, first),
        }
    }
}

fn unless_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    result
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(T::default()) } else { Err(error) })
}
