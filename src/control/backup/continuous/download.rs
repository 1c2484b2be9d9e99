//! Downloads the checkpoints of a continuous backup into a directory, as snapshot files.

use super::super::Progress;
use super::super::protocol::Fingerprinting;
use super::objects::{self, Checkpoint};
use super::{Destination, Failure, Identities, Kind, damaged, failure, in_parallel};
use quorate_core::base::{Digest, GroupId, Slot};
use quorate_replica::snapshot_files::{format, path_of};
use quorate_replica::sync::env::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

pub(crate) const CHUNK_BYTES: usize = 256 << 10;

pub(crate) fn unwritable(error: io::Error) -> Failure {
    failure(
        Kind::Io,
        format!("cannot write the restored data ({error}); check the path, its owner and free space"),
    )
}

pub(crate) fn file_of(directory: &Path, checkpoint: &Checkpoint) -> PathBuf {
    path_of(directory, GroupId(checkpoint.group), Slot(checkpoint.slot))
}

/// Downloads a checkpoint and its `chain`, the checkpoints that it builds on. With `digest`, its state must have that.
/// Returns the first checkpoint that is unusable, with the cause.
pub(crate) fn download(
    (destination, identities): (&Destination, &Identities),
    directory: &Path,
    (checkpoint, chain): (&Checkpoint, &[Checkpoint]),
    digest: Option<Digest>,
    progress: &mut dyn Progress,
) -> Result<Option<(Checkpoint, Failure)>, Failure> {
    if !fs::is_directory(directory) {
        fs::create_directory(directory).map_err(unwritable)?;
    }
    for link in chain.iter().rev().filter(|it| !fs::exists(&file_of(directory, it))) {
        let mut file = fs::File::create_new(&file_of(directory, link), 0o600).map_err(unwritable)?;
        let read = |part: &u64| identities.open(destination, &link.part(*part));
        let mut write = |_: &u64, (_, bytes): (_, Vec<u8>)| {
            progress.add_bytes(bytes.len());
            file.write_all(&bytes).map_err(unwritable)
        };
        for first in (0..link.parts).step_by(1024) {
            match in_parallel(&Vec::from_iter(first..link.parts.min(first + 1024)), read, &mut write) {
                Err(why) if objects::is_unusable(&why) => return Ok(Some((*link, why))),
                outcome => outcome?,
            }
        }
    }
    let name = checkpoint.name();
    let opened = format::Reader::open(&file_of(directory, checkpoint));
    let checked = opened.and_then(|reader| digest.map_or(Ok(()), |it| check_state(reader, checkpoint, it)));
    let why = checked.err().map(|why| match why.kind() {
        io::ErrorKind::NotFound => {
            failure(Kind::Missing, format!("a checkpoint that {name} builds on is missing"))
        }
        _ => damaged(&name, why),
    });
    Ok(why.map(|why| (*checkpoint, why)))
}

fn check_state(mut reader: format::Reader, checkpoint: &Checkpoint, digest: Digest) -> io::Result<()> {
    let (mut fingerprinting, mut chunk) = (Fingerprinting::default(), vec![0; CHUNK_BYTES]);
    let invalid = |why: quorate_store::Damage| io::Error::other(why.to_string());
    while let length @ 1.. = reader.read(&mut chunk)? {
        fingerprinting.feed(&chunk[..length]).map_err(invalid)?;
    }
    let found = fingerprinting.finish(GroupId(checkpoint.group)).map_err(invalid)?;
    let is_signed =
        (found.digest, found.slot, reader.id().stamp.0) == (digest, checkpoint.slot, checkpoint.timestamp_ms);
    is_signed
        .then_some(())
        .ok_or_else(|| io::Error::other("it is not the state that the members have signed"))
}
