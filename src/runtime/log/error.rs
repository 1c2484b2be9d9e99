//! Log errors, at startup ([`LogError`]) and while running ([`Fatal`]). Every message includes a remedy.

use super::Identity;
use super::record::Flaw;
use std::io;
use std::path::PathBuf;

/// The remedy that ends the message when the node must not continue under its identity.
pub const REPLACE: &str = "This node must not vote again, because it may have acknowledged data that is now lost. Cure: leave it down; the \
                           cluster keeps working while a quorum remains. Replace it with a new node under a new id \
                           (`quorate ctl members replace`), or empty its data directory and start it with --rejoin";

/// Why a log cannot be recovered. The node refuses to start (exit code 6).
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// Bytes that were durable no longer verify.
    #[error("{} is damaged at offset {offset}: {flaw}, although a later batch records it as durable. {REPLACE}", file.display())]
    Damaged {
        /// The segment's file.
        file: PathBuf,
        /// The offset in the file, in bytes.
        offset: u64,
        /// The check that failed.
        flaw: Flaw,
    },
    /// A needed segment is missing.
    #[error("{}: the segment with sequence {sequence} is missing or its header is damaged; the log needs {oldest} to {newest}. {REPLACE}", directory.display())]
    Missing {
        /// The log's directory.
        directory: PathBuf,
        /// The sequence number of the missing segment.
        sequence: u32,
        /// The sequence number of the oldest needed segment.
        oldest: u32,
        /// The sequence number of the newest known segment.
        newest: u32,
    },
    /// One of the log's files is missing.
    #[error("{} is missing; the log had {files} files. {REPLACE}", file.display())]
    MissingFile {
        /// The path of the missing file.
        file: PathBuf,
        /// The number of files that the log had.
        files: u16,
    },
    /// The archive is missing or empty.
    #[error("{} is missing or empty; the log needs {bytes} bytes of archived records from it. {REPLACE}", file.display())]
    MissingArchive {
        /// The path of the missing file.
        file: PathBuf,
        /// The length that the log records for it.
        bytes: u64,
    },
    /// The directory holds no log, although this node had one.
    #[error("{} holds no log, although this node had one: the directory was emptied or wiped. {REPLACE}", directory.display())]
    Wiped {
        /// The log's directory.
        directory: PathBuf,
    },
    /// A file belongs to another node or shard.
    #[error("{} belongs to {found} shard {found_shard}, but this is {expected} shard {expected_shard}. Cure: give the node its own data directory", file.display())]
    Foreign {
        /// The segment's file.
        file: PathBuf,
        /// The identity recorded in the file.
        found: Identity,
        /// The shard recorded in the file.
        found_shard: u16,
        /// This node's identity.
        expected: Identity,
        /// The shard being recovered.
        expected_shard: u16,
    },
    /// A file has a format version that this program does not support.
    #[error("{} has format version {found}, but this program supports version {known}. Start the release that wrote it", file.display())]
    Format {
        /// The segment's file.
        file: PathBuf,
        /// The file's format version.
        found: u32,
        /// The format version that this program supports.
        known: u32,
    },
    /// The superblock is older than the log.
    #[error(
        "the log was last written in generation {log}, which the superblock (generation {superblock}) does not record: the superblock is an old copy. {REPLACE}"
    )]
    Generation {
        /// The incarnation number in the newest batch.
        log: u64,
        /// The incarnation number in the superblock.
        superblock: u64,
    },
    /// A file operation failed.
    #[error("{}: {error}. Check the disk, its free space and the file system, then start the node again", file.display())]
    Io {
        /// The file or directory.
        file: PathBuf,
        /// The error from the operating system.
        error: io::Error,
    },
    /// A write failed during recovery.
    #[error("{0}")]
    Fatal(Fatal),
}

/// Why a running log cannot continue. The node exits at once.
///
/// A write or sync that fails for any reason except lack of space is never retried, because the kernel may
/// have dropped the pages and report the second sync as a success (fsyncgate; Rebello et al., ATC '20).
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    /// A write or its sync failed.
    #[error("log: writing {} at offset {offset} failed: {error}. The write was not acknowledged. Check the disk, then start the node again", file.display())]
    Write {
        /// The segment's file.
        file: PathBuf,
        /// The offset in the file, in bytes.
        offset: u64,
        /// The error from the operating system.
        error: io::Error,
    },
    /// A read failed.
    #[error("log: reading {} at offset {offset} failed: {error}. Check the disk, then start the node again", file.display())]
    Read {
        /// The segment's file.
        file: PathBuf,
        /// The offset in the file, in bytes.
        offset: u64,
        /// The error from the operating system.
        error: io::Error,
    },
    /// A file or directory could not be created or opened.
    #[error("log: {}: {error}. Check the disk and the directory's permissions, then start the node again", file.display())]
    Open {
        /// The file or directory.
        file: PathBuf,
        /// The error from the operating system.
        error: io::Error,
    },
    /// An old entry no longer verifies.
    #[error("log: {} is damaged at offset {offset}: {flaw}. {REPLACE}", file.display())]
    Damaged {
        /// The segment's file.
        file: PathBuf,
        /// The offset in the file, in bytes.
        offset: u64,
        /// The check that failed.
        flaw: Flaw,
    },
}
