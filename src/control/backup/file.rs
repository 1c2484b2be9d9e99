//! The format of a backup file.
//!
//! ```text
//! file      "QUOBACK1" or "QUOBACK2" · header frame · the block frames of each group · end frame
//! frame     kind u8 · length u32 · payload · checksum 32                     (little endian)
//! header    kind 1: `Header` as JSON
//! block     kind 2, or 3 for a group's last: group u32 · up to 1 MiB of the group's snapshot, as one LZ4 block
//! end       kind 4: `Gaps` as JSON, or no payload if there are none
//! ```
//! A checksum is the BLAKE3 hash of the previous checksum, the kind, the length and the payload. So a reader
//! verifies each frame before it uses it, and the last checksum covers the whole file. Each group of the
//! header appears exactly once, in any order, or is listed as missing. Only a file with missing groups has
//! version 2.

use super::{Gaps, Locations, Manifest, failure};
use crate::failure::{Failure, Kind};
use quorate_core::base::{Digest, GroupId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io::{self, BufWriter, Cursor, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

const MAGIC: &[u8; 8] = b"QUOBACK1";
const MAGIC_OF_PARTIAL: &[u8; 8] = b"QUOBACK2";
const HEADER: u8 = 1;
const BLOCK: u8 = 2;
const LAST_BLOCK: u8 = 3;
const END: u8 = 4;
const BLOCK_BYTES: usize = 1 << 20;
/// Larger than the longest header, and than the longest incompressible block.
const PAYLOAD_BYTES_MAX: usize = 16 << 20;

/// The beginning of a backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Header {
    /// When the command began, in milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// The release that wrote the file.
    pub release: String,
    /// The cluster's shape.
    #[serde(flatten)]
    pub manifest: Manifest,
    /// The cluster's node ids and regions.
    #[serde(default)]
    pub locations: Locations,
}

/// A position at the end of a frame.
#[derive(Clone, Copy, Debug)]
pub struct Position {
    /// The length of the file up to there.
    pub bytes: u64,
    /// The checksum of all frames up to there.
    pub checksum: Digest,
}

impl Position {
    const START: Position = Position { bytes: MAGIC.len() as u64, checksum: Digest([0; 32]) };

    fn after(self, frame: &[u8]) -> Position {
        let checksum = Digest(blake3::Hasher::new().update(&self.checksum.0).update(frame).finalize().into());
        Position { bytes: self.bytes + frame.len() as u64 + 32, checksum }
    }
}

/// Where a backup is written.
pub trait Sink: Write + Seek {
    /// Removes everything after the first `bytes`.
    fn truncate(&mut self, bytes: u64) -> io::Result<()>;
}

impl Sink for quorate_runtime::fs::File {
    fn truncate(&mut self, bytes: u64) -> io::Result<()> {
        self.set_len(bytes)
    }
}

impl Sink for Cursor<Vec<u8>> {
    fn truncate(&mut self, bytes: u64) -> io::Result<()> {
        self.get_mut().truncate(bytes as usize);
        Ok(())
    }
}

pub(crate) struct Writer<'a> {
    file: BufWriter<&'a mut dyn Sink>,
    at: Position,
    /// The end of the last complete group.
    pub kept: Position,
    /// The bytes of the current group that are not written yet.
    block: Vec<u8>,
}

impl<'a> Writer<'a> {
    pub fn new(file: &'a mut dyn Sink, header: &Header) -> io::Result<Writer<'a>> {
        let (at, kept) = (Position::START, Position::START);
        let mut writer = Writer { file: BufWriter::new(file), at, kept, block: Vec::new() };
        writer.file.write_all(MAGIC)?;
        writer.frame(HEADER, &serde_json::to_vec(header)?)?;
        writer.kept = writer.at;
        Ok(writer)
    }
    /// Appends bytes of the current group's snapshot.
    pub fn write(&mut self, group: GroupId, bytes: &[u8]) -> io::Result<()> {
        self.block.extend_from_slice(bytes);
        while BLOCK_BYTES < self.block.len() {
            self.write_block(BLOCK, group, BLOCK_BYTES)?;
        }
        Ok(())
    }
    /// Completes the current group.
    pub fn keep(&mut self, group: GroupId) -> io::Result<()> {
        self.write_block(LAST_BLOCK, group, self.block.len())?;
        self.kept = self.at;
        Ok(())
    }
    /// Removes everything after the last complete group.
    pub fn discard(&mut self) -> io::Result<()> {
        self.block.clear();
        self.at = self.kept;
        self.file.seek(SeekFrom::Start(self.at.bytes))?;
        self.file.get_mut().truncate(self.at.bytes)
    }
    /// Removes the groups that were completed since `kept` had this value.
    pub fn rewind(&mut self, kept: Position) -> io::Result<()> {
        self.kept = kept;
        self.discard()
    }
    /// Ends the file.
    pub fn finish(mut self, gaps: &Gaps) -> io::Result<Position> {
        self.frame(END, &if *gaps == Gaps::default() { Vec::new() } else { serde_json::to_vec(gaps)? })?;
        if !gaps.missing.is_empty() {
            self.file.rewind()?;
            self.file.write_all(MAGIC_OF_PARTIAL)?;
        }
        self.file.flush().map(|()| self.at)
    }

    fn write_block(&mut self, kind: u8, group: GroupId, length: usize) -> io::Result<()> {
        let compressed = lz4_flex::block::compress(&self.block[..length]);
        self.block.drain(..length);
        self.frame(kind, &[&group.0.to_le_bytes()[..], &compressed].concat())
    }
    fn frame(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        if PAYLOAD_BYTES_MAX < payload.len() {
            let bytes = payload.len();
            return Err(io::Error::other(format!(
                "a frame has {bytes} bytes, above the limit of {PAYLOAD_BYTES_MAX}"
            )));
        }
        let frame = [&[kind][..], &(payload.len() as u32).to_le_bytes(), payload].concat();
        self.at = self.at.after(&frame);
        self.file.write_all(&frame)?;
        self.file.write_all(&self.at.checksum.0)
    }
}

/// Reads a backup, and verifies each frame before it is used.
pub struct Reader<R> {
    frames: Frames<R>,
    /// The file's header.
    pub header: Header,
    /// The groups that have not been read yet.
    missing: BTreeSet<GroupId>,
    /// The first block of the current group, until it is read.
    first: Option<Block>,
}

struct Frames<R> {
    file: R,
    /// From the end frame, once that is read.
    gaps: Gaps,
    path: PathBuf,
    at: Position,
}

struct Block {
    group: GroupId,
    bytes: Vec<u8>,
    is_last: bool,
}

impl<R: Read> Reader<R> {
    /// Reads the header. `path` names the file in errors.
    pub fn new(file: R, path: &Path) -> Result<Reader<R>, Failure> {
        let mut frames = Frames { file, gaps: Gaps::default(), path: path.to_owned(), at: Position::START };
        frames.check_magic()?;
        let (HEADER, payload) = frames.next()? else { return Err(frames.damaged("it has no header")) };
        let header = serde_json::from_slice::<Header>(&payload).map_err(|error| error.to_string());
        let header = header.and_then(|header| header.manifest.check().map(|()| header)).map_err(|why| {
            let message =
                format!("{}: cannot use the header: {why}; use the release that wrote it", path.display());
            failure(Kind::CheckFailed, message)
        })?;
        let missing = header.manifest.groups().map(|(group, _)| group).collect();
        Ok(Reader { frames, header, missing, first: None })
    }

    /// The next group, whose snapshot `read_group` must then read. `None` once the whole file is verified.
    pub fn next_group(&mut self) -> Result<Option<GroupId>, Failure> {
        self.first = self.frames.next_block()?;
        for group in &self.frames.gaps.missing {
            self.missing.remove(&GroupId(group.id));
        }
        match (&self.first, self.missing.first()) {
            (Some(block), _) if self.missing.contains(&block.group) => {
                self.missing.remove(&block.group);
                Ok(Some(block.group))
            }
            (Some(block), _) => Err(self.frames.damaged(format!("group {} is unexpected", block.group))),
            (None, Some(group)) => Err(self.frames.damaged(format!("group {group} is missing"))),
            (None, None) => self.frames.check_end().map(|()| None),
        }
    }

    /// Feeds the current group's snapshot to `feed`, in blocks.
    pub fn read_group<E: ToString>(
        &mut self,
        mut feed: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), Failure> {
        let mut block = self.first.take().expect("a group has begun");
        loop {
            feed(&block.bytes).map_err(|why| self.invalid_group(block.group, why))?;
            if block.is_last {
                return Ok(());
            }
            let next = self.frames.next_block()?.filter(|next| next.group == block.group);
            block = next.ok_or_else(|| self.invalid_group(block.group, "its last block is missing"))?;
        }
    }

    /// The error for a snapshot that cannot be parsed.
    pub fn invalid_group(&self, group: GroupId, why: impl ToString) -> Failure {
        self.frames.damaged(format!("group {group}: {}", why.to_string()))
    }
    /// What the backup lacks. It is known only once `next_group` has returned `None`.
    pub fn gaps(&self) -> &Gaps {
        &self.frames.gaps
    }
    /// The end of the last frame that was read.
    pub fn position(&self) -> Position {
        self.frames.at
    }
}

impl<R: Read> Frames<R> {
    fn check_magic(&mut self) -> Result<(), Failure> {
        let mut magic = Vec::new();
        let read = (&mut self.file).take(MAGIC.len() as u64).read_to_end(&mut magic);
        read.map_err(|error| self.unreadable(&error))?;
        let why = match &magic[..] {
            magic if magic == MAGIC || magic == MAGIC_OF_PARTIAL => return Ok(()),
            [] => "is empty; use another copy of the backup",
            [name @ .., _] if name == &MAGIC[..7] => {
                "is damaged, or has the format of a newer release; use that release"
            }
            [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] => "is a compressed file; decompress it first",
            _ => {
                "is not a Quorate backup, or its beginning is damaged; name a file that `quorate ctl backup` wrote"
            }
        };
        Err(failure(Kind::CheckFailed, format!("{} {why}", self.path.display())))
    }

    fn check_end(&mut self) -> Result<(), Failure> {
        match self.file.read(&mut [0]).map_err(|error| self.unreadable(&error))? {
            0 => Ok(()),
            _ => Err(self.damaged("unexpected bytes follow its end")),
        }
    }

    /// Reads the next block. Returns `None` at the end frame.
    fn next_block(&mut self) -> Result<Option<Block>, Failure> {
        let (kind, payload) = self.next()?;
        match (kind, payload.split_first_chunk()) {
            (END, _) if payload.is_empty() => Ok(None),
            (END, _) => {
                self.gaps = serde_json::from_slice(&payload).map_err(|why| self.damaged(why))?;
                Ok(None)
            }
            (BLOCK | LAST_BLOCK, Some((group, compressed))) => {
                let bytes =
                    lz4_flex::block::decompress(compressed, BLOCK_BYTES).map_err(|why| self.damaged(why))?;
                Ok(Some(Block {
                    group: GroupId(u32::from_le_bytes(*group)),
                    bytes,
                    is_last: kind == LAST_BLOCK,
                }))
            }
            _ => Err(self.damaged("a frame has an unknown kind")),
        }
    }

    fn next(&mut self) -> Result<(u8, Vec<u8>), Failure> {
        let (mut header, mut checksum) = ([0; 5], [0; 32]);
        self.fill(&mut header)?;
        let length = u32::from_le_bytes(*header.last_chunk().expect("it has five bytes")) as usize;
        if PAYLOAD_BYTES_MAX < length {
            return Err(self.damaged("a frame has an invalid length"));
        }
        let mut frame = vec![0; 5 + length];
        frame[..5].copy_from_slice(&header);
        self.fill(&mut frame[5..])?;
        self.fill(&mut checksum)?;
        let after = self.at.after(&frame);
        if after.checksum.0 != checksum {
            return Err(self.damaged("a checksum does not match"));
        }
        self.at = after;
        Ok((frame[0], frame.split_off(5)))
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), Failure> {
        self.file.read_exact(bytes).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => self.damaged("it is truncated"),
            _ => self.unreadable(&error),
        })
    }

    fn unreadable(&self, error: &io::Error) -> Failure {
        failure(
            Kind::Io,
            format!("{}: cannot read it ({error}); check the disk, or use another copy", self.path.display()),
        )
    }

    fn damaged(&self, why: impl ToString) -> Failure {
        let (path, at, why) = (self.path.display(), self.at.bytes, why.to_string());
        failure(
            Kind::CheckFailed,
            format!("{path} is damaged after byte {at}: {why}; use another copy of the backup"),
        )
    }
}
