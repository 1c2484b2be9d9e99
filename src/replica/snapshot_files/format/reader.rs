//! [`Reader`]: reads a stored snapshot of any form, with blocking calls.
//!
//! A *plain* file holds the snapshot as it is, and a *packed* one holds it compressed. A packed file may be a
//! *delta* on an older file, its *base*. The files of such a *chain* are its *layers*, newest first. A delta
//! either holds the changed records, which the reader merges with those of its bases, or copies ranges from
//! its base.

use super::layout::{BLOCK_BYTES, Layout, MAGIC, damage};
use super::{CHAIN_FILES_MAX, Chain, ID_BYTES, id_of};
use crate::snapshot_files::path_of;
use quorate_core::base::{Digest, Slot};
use quorate_core::wire::hop::SnapshotId;
use quorate_runtime::fs::{self, File};
use quorate_store::snapshot::merge::{DELTA_BYTES, Merge, base_of, uses_stubs};
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The decompressed blocks that a reader keeps, 8 MiB. Under load buckets are saved out of order, so a delta jumps around in its base.
const CACHED_BLOCKS_MAX: usize = 256;

/// Reads the bytes that the state machine wrote. Damage is an error of kind `InvalidData`.
///
/// It holds a shared lock on each of its files, so the node does not reuse them, and it keeps working after they were deleted.
pub struct Reader {
    id: SnapshotId,
    bytes: u64,
    /// The snapshot's own file, followed by its bases.
    parts: Vec<Part>,
    form: Form,
    /// The offset of the next sequential read.
    position: u64,
    /// Merges the layers' records. Set for a delta of changed records.
    merge: Option<Box<Merge>>,
    /// The checksum of the snapshot's own file, if a store that loads it can write a delta on it. That
    /// needs the buckets in order, which is certain only for a snapshot with stubs (references to long values).
    checksum: Option<Digest>,
}

/// One of the files that hold a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Part {
    pub path: PathBuf,
    /// The slot of the snapshot that it was written for.
    pub slot: Slot,
    /// Its size on disk.
    pub bytes: u64,
}

enum Form {
    Plain(File),
    /// The layers are in the order of the parts.
    Packed(Vec<(File, Layout)>, Cache),
}

#[derive(Default)]
struct Cache {
    /// Keyed by layer and block number.
    blocks: HashMap<(usize, usize), Vec<u8>>,
    /// The keys of `blocks`, oldest first.
    order: VecDeque<(usize, usize)>,
}

/// Whether the file is a packed snapshot.
pub(crate) fn is_packed(path: &Path) -> io::Result<bool> {
    // A missing file is an error.
    fs::size(path)?;
    Ok(fs::is_file(path) && has_magic(&File::open(path)?)?)
}

fn has_magic(file: &File) -> io::Result<bool> {
    let mut magic = [0; MAGIC.len()];
    match file.read_exact_at(&mut magic, 0) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        read => read.map(|()| magic == *MAGIC),
    }
}

/// Also returns the file's size.
fn open_locked(path: &Path) -> io::Result<(File, u64)> {
    let file = File::open_locked(path)?;
    file.size().map(|bytes| (file, bytes))
}

impl Reader {
    /// Opens a snapshot file, and the bases that it needs from the same directory.
    pub fn open(path: &Path) -> io::Result<Reader> {
        let (file, file_bytes) = open_locked(path)?;
        let part = |id: SnapshotId| vec![Part { path: path.to_owned(), slot: id.slot, bytes: file_bytes }];
        if !has_magic(&file)? {
            let mut beginning = vec![0; file_bytes.min(ID_BYTES as u64) as usize];
            file.read_exact_at(&mut beginning, 0)?;
            let truncated = || damage(format!("the snapshot is truncated at byte {file_bytes}"));
            let id = id_of(&beginning).ok_or_else(truncated)?;
            return Ok(Reader {
                id,
                bytes: file_bytes,
                parts: part(id),
                form: Form::Plain(file),
                position: 0,
                merge: None,
                checksum: None,
            });
        }
        let (layout, checksum) = Layout::read(&file, file_bytes)?;
        let (id, bytes, mut parts) = (layout.id, layout.bytes, part(layout.id));
        let mut layers = vec![(file, layout)];
        while let Some((part, layer)) = open_base(path, &layers[layers.len() - 1].1)? {
            if CHAIN_FILES_MAX <= layers.len() {
                return Err(damage(format!("its chain has more than {CHAIN_FILES_MAX} files")));
            }
            parts.push(part);
            layers.push(layer);
        }
        let (file, layout) = &layers[0];
        let beginning = if 0 < layout.literal_bytes { layout.read_block(file, 0)? } else { Vec::new() };
        let merge = base_of(&beginning).map(|_| Box::new(Merge::new(layers.len())));
        let bytes = if merge.is_some() { layers.iter().map(|(_, layout)| layout.bytes).sum() } else { bytes };
        let preamble =
            if merge.is_some() { beginning.get(DELTA_BYTES..).unwrap_or_default() } else { &beginning };
        let checksum = uses_stubs(preamble).then_some(checksum);
        Ok(Reader {
            id,
            bytes,
            parts,
            form: Form::Packed(layers, Cache::default()),
            position: 0,
            merge,
            checksum,
        })
    }

    /// The chain that the next snapshot can be a delta on.
    pub(crate) fn chain_to_extend(&self) -> Option<Chain> {
        let Form::Packed(layers, _) = &self.form else { return None };
        let chain = Chain {
            slot: self.id.slot,
            checksum: self.checksum?,
            files: layers.len(),
            full_bytes: layers.last()?.1.bytes,
            literal_bytes: layers.iter().map(|(_, layout)| layout.bytes).sum(),
        };
        chain.may_grow().then_some(chain)
    }

    /// The exact `size`. For a delta of changed records, this reads all files.
    pub(crate) fn measure(&mut self) -> io::Result<u64> {
        self.read_at(u64::MAX, 1).map(|_| self.size())
    }

    /// The state that the snapshot holds.
    pub fn id(&self) -> SnapshotId {
        self.id
    }
    /// The length of the snapshot as the state machine wrote it. For a delta of changed records, it is an upper bound
    /// until the end has been read.
    pub fn size(&self) -> u64 {
        self.merge.as_ref().and_then(|merge| merge.size()).unwrap_or(self.bytes)
    }
    /// The snapshot's own file, followed by the older ones that it needs.
    pub fn parts(&self) -> &[Part] {
        &self.parts
    }
    /// Whether the files are compressed.
    pub fn is_compressed(&self) -> bool {
        matches!(self.form, Form::Packed(..))
    }

    /// Reads `length` bytes from `offset`, or as many as there are.
    pub fn read_at(&mut self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.read_stretch(offset, length, true)
    }

    /// Like `read_at`, but returns `None` rather than wait for the disk.
    pub(crate) fn read_cached(&mut self, offset: u64, length: usize) -> Option<Vec<u8>> {
        (self.is_compressed() && self.merge.is_none())
            .then(|| self.read_stretch(offset, length, false).ok())?
    }

    fn read_stretch(&mut self, offset: u64, length: usize, may_block: bool) -> io::Result<Vec<u8>> {
        if let (Some(merge), Form::Packed(layers, cache)) = (&mut self.merge, &mut self.form) {
            let mut walk = Walk { layers, cache, parts: &self.parts, may_block };
            let mut source = |layer: usize, offset: u64, length: usize| {
                let mut out =
                    vec![0; walk.layers[layer].1.bytes.saturating_sub(offset).min(length as u64) as usize];
                walk.fill(layer, offset, &mut out).map(|()| out)
            };
            return merge.read_at(&mut source, offset, length);
        }
        let mut out = vec![0; self.bytes.saturating_sub(offset).min(length as u64) as usize];
        match &mut self.form {
            Form::Plain(file) => file.read_exact_at(&mut out, offset)?,
            Form::Packed(layers, cache) => {
                Walk { layers, cache, parts: &self.parts, may_block }.fill(0, offset, &mut out)?;
            }
        }
        Ok(out)
    }
}

impl Read for Reader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let bytes = self.read_at(self.position, out.len())?;
        out[..bytes.len()].copy_from_slice(&bytes);
        self.position += bytes.len() as u64;
        Ok(bytes.len())
    }
}

/// Opens the base of `delta` if it has one, in the directory of `path`, and checks that it holds all that `delta` copies.
fn open_base(path: &Path, delta: &Layout) -> io::Result<Option<(Part, (File, Layout))>> {
    let Some((slot, checksum)) = delta.base else {
        return if delta.copies.is_empty() { Ok(None) } else { Err(damage("it copies, but has no base")) };
    };
    let path = path_of(path.parent().unwrap_or(Path::new("")), delta.id.group, slot);
    let opened = open_locked(&path).and_then(|(file, bytes)| {
        let (layout, found) = Layout::read(&file, bytes)?;
        if found != checksum || delta.copies.iter().any(|copy| layout.bytes < copy.from + copy.length) {
            return Err(damage("it is not the file that the delta was made from"));
        }
        Ok(Some((Part { path: path.clone(), slot, bytes }, (file, layout))))
    });
    opened.map_err(|error| in_base(&path, error))
}

fn in_base(path: &Path, error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::NotFound => damage(format!("its base {} is missing", path.display())),
        io::ErrorKind::InvalidData => damage(format!("in its base {}: {error}", path.display())),
        _ => error,
    }
}

/// One read through a chain.
struct Walk<'a> {
    layers: &'a [(File, Layout)],
    cache: &'a mut Cache,
    parts: &'a [Part],
    may_block: bool,
}

impl Walk<'_> {
    /// Fills `out` from `offset` of a layer's snapshot, which is long enough.
    fn fill(&mut self, layer: usize, mut offset: u64, mut out: &mut [u8]) -> io::Result<()> {
        let layout = &self.layers[layer].1;
        while !out.is_empty() {
            let next = layout.copies.partition_point(|copy| copy.at <= offset);
            let copy = next.checked_sub(1).map(|last| layout.copies[last]).unwrap_or_default();
            let copy_end = copy.at + copy.length;
            let literals_end = layout.copies.get(next).map_or(layout.bytes, |copy| copy.at);
            let end = if offset < copy_end { copy_end } else { literals_end };
            let (now, later) = out.split_at_mut((end - offset).min(out.len() as u64) as usize);
            if offset < copy_end {
                self.fill(layer + 1, copy.from + (offset - copy.at), now)?;
            } else {
                self.fill_literals(layer, copy.literal_bytes + (offset - copy_end), now)?;
            }
            (offset, out) = (offset + now.len() as u64, later);
        }
        Ok(())
    }

    fn fill_literals(&mut self, layer: usize, mut offset: u64, mut out: &mut [u8]) -> io::Result<()> {
        while !out.is_empty() {
            let (number, within) = (offset / BLOCK_BYTES as u64, offset % BLOCK_BYTES as u64);
            let literals = &self.block(layer, number as usize)?[within as usize..];
            let (now, later) = out.split_at_mut(literals.len().min(out.len()));
            now.copy_from_slice(&literals[..now.len()]);
            (offset, out) = (offset + now.len() as u64, later);
        }
        Ok(())
    }

    fn block(&mut self, layer: usize, number: usize) -> io::Result<&[u8]> {
        let (Cache { blocks, order }, key) = (&mut *self.cache, (layer, number));
        if let Entry::Vacant(vacant) = blocks.entry(key) {
            if !self.may_block {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let (file, layout) = &self.layers[layer];
            let place = |error| if layer == 0 { error } else { in_base(&self.parts[layer].path, error) };
            vacant.insert(layout.read_block(file, number).map_err(place)?);
            order.push_back(key);
            if CACHED_BLOCKS_MAX < order.len() {
                order.pop_front().and_then(|oldest| blocks.remove(&oldest));
            }
        }
        Ok(&blocks[&key])
    }
}
