//! Finds a log entry that crashes the node at every start, and lets the operator skip it.
//! `docs/operating/runbooks.md` has the runbook.
//!
//! - `tracker` records, in the file `crashes`, the entry that a shard was applying when the process died.
//! - The next start copies that entry to the directory `fatal-entries` before applying it again. The log
//!   cannot serve as that copy, because protocols log entries in different forms, and some only after
//!   applying them.
//! - `skips` handles the file `skipped-entries`, which holds the operator's decisions.

mod skips;
mod tracker;

pub use skips::Skips;
pub use tracker::{ShardTracker, Tracker};

use quorate_core::base::{Arrange, Digest, GroupId, Slot};
use quorate_core::wire::Entry;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::{fmt, str::FromStr};

const COPIES: &str = "fatal-entries";

/// Identifies an entry as `GROUP-SLOT-CHECKSUM`. The checksum of the body prevents skipping the wrong
/// acknowledged write because of a mistyped slot, or because another replica of an eventual group has a
/// different log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct EntryId {
    /// The group whose log holds it.
    pub group: GroupId,
    /// Its index in that log.
    pub slot: Slot,
    checksum: u32,
}

impl EntryId {
    fn of(group: GroupId, slot: Slot, body: &[u8]) -> EntryId {
        let [a, b, c, d, ..] = Digest::of(&[&slot.0.to_le_bytes(), body].concat()).0;
        EntryId { group, slot, checksum: u32::from_be_bytes([a, b, c, d]) }
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{:08x}", self.group, self.slot, self.checksum)
    }
}

impl FromStr for EntryId {
    type Err = String;

    fn from_str(text: &str) -> Result<EntryId, String> {
        let parse = || {
            let [group, slot, checksum] = text.split('-').collect::<Vec<_>>()[..] else { return None };
            let checksum = u32::from_str_radix(checksum, 16).ok().filter(|_| checksum.len() == 8)?;
            Some(EntryId { group: GroupId(group.parse().ok()?), slot: Slot(slot.parse().ok()?), checksum })
        };
        parse().ok_or_else(|| {
            format!(
                "{text:?} is not an entry's id, such as 1-4711-9f86d081; `quorate inspect entry` shows the id"
            )
        })
    }
}

/// The entries at which the node of this data directory has crashed, with their bodies.
pub fn fatal_entries(data: &Path) -> io::Result<Vec<(EntryId, Vec<u8>)>> {
    let files = match fs::read_dir(data.join(COPIES)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        files => files?,
    };
    let mut found = Vec::new();
    for file in files {
        let file = file?;
        let Ok(id) = file.file_name().to_string_lossy().parse::<EntryId>() else { continue };
        let body = fs::read(file.path())?;
        // A torn copy is ignored. The next start rewrites it.
        found.extend((EntryId::of(id.group, id.slot, &body) == id).then_some((id, body)));
    }
    found.arrange();
    Ok(found)
}

fn write_copy(data: &Path, group: GroupId, entry: &Entry) -> io::Result<()> {
    let (directory, body) = (data.join(COPIES), entry.body.bytes());
    fs::create_dir_all(&directory)?;
    let path = directory.join(EntryId::of(group, entry.slot, body).to_string());
    // The file is not truncated, because the operator may be reading it while a supervisor restarts the node.
    OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?.write_all(body)
}

fn remove_copy(data: &Path, group: GroupId, slot: Slot) -> io::Result<()> {
    let mut copies = fatal_entries(data)?.into_iter().filter(|(id, _)| (id.group, id.slot) == (group, slot));
    copies.try_for_each(|(id, _)| fs::remove_file(data.join(COPIES).join(id.to_string())))
}
