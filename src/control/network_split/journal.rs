//! [`Journal`]: the file of a node's queued writes and their results. It is created with the first write.
//!
//! ```text
//! file     MAGIC · queue id u64 · block...
//! block    MARK · length u32 · checksum [16] · record...
//! record   length u32 · bytes
//! ```
//! Each append is one block and one sync, so only the last block can be torn. The first block cannot, because
//! it is written under a temporary name before the file is renamed.

use quorate_replica::sync::env;
use quorate_runtime::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

pub(super) const FILE_NAME: &str = "deferred.log";
const MAGIC: &[u8; 16] = b"quorate queue 1\n";
const MARK: &[u8; 4] = b"\xffblk";
const HEADER_BYTES: usize = MAGIC.len() + 8;

/// Why records were not stored.
#[derive(Debug)]
pub(super) struct AppendError {
    pub error: io::Error,
    /// Whether the records may be on disk anyway, so that a restart would find them.
    pub may_be_stored: bool,
}

/// What a journal held when it was opened.
#[derive(Default)]
pub(super) struct Contents {
    pub records: Vec<Vec<u8>>,
    /// Its last block was incomplete or damaged, and is left out.
    pub is_torn: bool,
}

pub(super) struct Journal {
    path: PathBuf,
    /// The queue's id. It is random, and never changes while the file exists.
    pub id: u64,
    /// `None` until the file has been rewritten, which comes before the first append and after any failure.
    file: Option<File>,
    length: u64,
}

fn checksum(id: u64, records: &[u8]) -> [u8; 16] {
    let hash = blake3::Hasher::new().update(&id.to_le_bytes()).update(records).finalize();
    *hash.as_bytes().first_chunk().expect("a hash has 32 bytes")
}

fn block(id: u64, records: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let mut body = Vec::new();
    for record in records {
        body.extend_from_slice(&(record.len() as u32).to_le_bytes());
        body.extend_from_slice(&record);
    }
    [&MARK[..], &(body.len() as u32).to_le_bytes(), &checksum(id, &body), &body].concat()
}

/// If `bytes` begin with a valid block, returns its body and the remaining bytes.
fn split_block(id: u64, bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.strip_prefix(MARK)?.split_first_chunk()?;
    let (sum, rest) = rest.split_first_chunk::<16>()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize).filter(|(body, _)| checksum(id, body) == *sum)
}

pub(super) fn damage(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the file is damaged: {what}"))
}

impl Journal {
    pub fn open(path: &Path) -> io::Result<(Journal, Contents)> {
        let id = u64::from_le_bytes(*env::random_bytes().first_chunk().expect("there are 32"));
        let mut journal = Journal { path: path.into(), id, file: None, length: 0 };
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok((journal, Contents::default()));
            }
            bytes => bytes?,
        };
        let header = bytes.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk::<8>);
        let (id, mut rest) = header.ok_or_else(|| damage("it has no header that this release knows"))?;
        journal.id = u64::from_le_bytes(*id);
        let mut records = Vec::new();
        while let Some((mut body, after)) = split_block(journal.id, rest) {
            while let Some((length, tail)) = body.split_first_chunk() {
                let split = tail.split_at_checked(u32::from_le_bytes(*length) as usize);
                let (record, tail) = split.ok_or_else(|| damage("a record is longer than its block"))?;
                records.push(record.to_vec());
                body = tail;
            }
            rest = after;
        }
        let offset = bytes.len() - rest.len();
        if offset == HEADER_BYTES || (1..rest.len()).any(|at| split_block(journal.id, &rest[at..]).is_some())
        {
            return Err(damage(format_args!("the block at byte {offset} has a wrong checksum")));
        }
        Ok((journal, Contents { records, is_torn: !rest.is_empty() }))
    }

    /// The length of the file, if records can be appended to it.
    pub fn length(&self) -> Option<u64> {
        self.file.as_ref().map(|_| self.length)
    }

    /// Replaces the file by one with these records.
    pub fn rewrite(&mut self, records: impl Iterator<Item = Vec<u8>>) -> io::Result<()> {
        let bytes = [&MAGIC[..], &self.id.to_le_bytes(), &block(self.id, records)].concat();
        let temporary = self.path.with_added_extension("tmp");
        let _ = fs::remove(&temporary);
        let file = File::create_new(&temporary, 0o600)?;
        file.write_all_at(&bytes, 0)
            .and_then(|()| file.sync_all())
            .inspect_err(|_| drop(fs::remove(&temporary)))?;
        // If the next step fails, the old file may have lost its name.
        self.file = None;
        fs::rename(&temporary, &self.path)?;
        (self.file, self.length) = (Some(file), bytes.len() as u64);
        Ok(())
    }

    /// Appends the records, and returns when they are durable. Panics if `length` returns `None`.
    pub fn append(&mut self, records: impl Iterator<Item = Vec<u8>>) -> Result<(), AppendError> {
        let (file, block) = (self.file.take().expect("the file has been rewritten"), block(self.id, records));
        if let Err(error) = file.write_all_at(&block, self.length).and_then(|()| file.sync_all()) {
            let may_be_stored = file.set_len(self.length).and_then(|()| file.sync_all()).is_err();
            return Err(AppendError { error, may_be_stored });
        }
        (self.file, self.length) = (Some(file), self.length + block.len() as u64);
        Ok(())
    }
}
