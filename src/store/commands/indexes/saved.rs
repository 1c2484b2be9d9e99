//! The file format of saved search indexes. A saved index is only a cache: a restart compares each of its
//! documents with the record, and indexes those that differ again.
//!
//! ```text
//! file         frame... ; each is  length u32 · bytes · checksum 16, and the last is empty. A checksum covers the one before it.
//! its bytes    QUOINDX1 · slot u64 · definition · dictionary of all texts · for each field its dictionary or vectors · documents
//! dictionary   count u32 · (0, or the length plus 1 as u32 · text · the stem's id plus 1 as u32)...
//! vectors      count u32 · the entry's row plus 1 as u32 · (state u8 · [slot u32] · [code] · [for each layer: count u32 · row u32...])...
//! documents    count u32 · (0, or 1 · key · cells · deadline u64 · fingerprint 16 · charge u32 · work u32)...
//! ```
//! The `slot u64` is the log position of the index. A `slot u32` is a document's number, and a `code` is its
//! quantised vector.
//!
//! Change the magic whenever the same record would be indexed differently.

use super::account::Cost;
use super::containment::contain;
use super::definition::schema_of;
use super::dictionary::{Dictionary, Word};
use super::document::Document;
use super::index::Index;
use super::postings::add;
use super::schema::{Schema, VectorOptions};
use super::vectors::{Layout, Vectors};
use bytes::BufMut;
use quorate_core::base::{Slot, Stamp};
use quorate_learn::nearest::{Graph, Pages};
use std::io::{self, Read, Write};
use std::sync::Arc;

const MAGIC: &[u8; 8] = b"QUOINDX1";
const FRAME_BYTES: usize = 256 << 10;

/// The bits of a vector row's state: the row holds a document's vector, is linked in the HNSW graph, or still
/// waits to enter the graph. A row without any of them is free.
const IS_OWNED: u8 = 1;
const IS_IN_GRAPH: u8 = 2;
const IS_PENDING: u8 = 4;

/// Identifies an index by a hash of its definition.
pub type IndexId = [u8; 16];

/// A snapshot of an index, which any thread can write to a file. Its vector graphs must not be changed until
/// that is done.
pub struct IndexImage {
    schema: Arc<Schema>,
    /// The words of each dictionary, and its number of ids. The dictionary of all `TEXT` fields comes first.
    dictionaries: Vec<(Pages<Word>, u32)>,
    vectors: Vec<Layout>,
    documents: (Pages<Option<Document>>, u32),
}

/// An index that was read from a file.
pub struct SavedIndex {
    /// The last log entry that the index reflects.
    pub slot: Slot,
    pub(super) index: Box<Index>,
}

fn checksum(previous: &[u8; 16], bytes: &[u8]) -> [u8; 16] {
    *blake3::Hasher::new()
        .update(bytes)
        .update(previous)
        .finalize()
        .as_bytes()
        .first_chunk()
        .expect("a hash has 32 bytes")
}

struct Writer<'a> {
    out: &'a mut dyn Write,
    bytes: Vec<u8>,
    checksum: [u8; 16],
}

impl Writer<'_> {
    fn frame(&mut self, len: usize) -> io::Result<()> {
        let bytes = &self.bytes[..len];
        self.checksum = checksum(&self.checksum, bytes);
        self.out.write_all(&[&(len as u32).to_le_bytes(), bytes, &self.checksum].concat())?;
        self.bytes.drain(..len);
        Ok(())
    }

    /// Returns the buffer for the next item, after writing out any full frames.
    fn item(&mut self) -> io::Result<&mut Vec<u8>> {
        while FRAME_BYTES <= self.bytes.len() {
            self.frame(FRAME_BYTES)?;
        }
        Ok(&mut self.bytes)
    }
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u32_le(bytes.len() as u32);
    out.extend(bytes);
}

impl IndexImage {
    pub(super) fn of(index: &Index) -> IndexImage {
        let tags = index.columns.all.iter().filter_map(|column| column.tags.as_deref());
        IndexImage {
            schema: index.schema.clone(),
            dictionaries: [&index.columns.text]
                .into_iter()
                .chain(tags)
                .map(|it| (it.words.clone(), it.end))
                .collect(),
            vectors: index.all_vectors().map(Vectors::saved_layout).collect(),
            documents: (index.documents.clone(), index.slot_end),
        }
    }

    /// The id that names the index's file.
    pub fn id(&self) -> IndexId {
        self.schema.id
    }

    /// Writes the index. `slot` is the log position of the last applied entry.
    pub fn write(&self, slot: Slot, out: &mut dyn Write) -> io::Result<()> {
        let out = &mut Writer { out, bytes: [*MAGIC, slot.0.to_le_bytes()].concat(), checksum: [0; 16] };
        put_bytes(out.item()?, &self.schema.definition);
        for (words, end) in &self.dictionaries {
            out.item()?.put_u32_le(*end);
            for id in 0..*end {
                let (out, Word { text, stem }) =
                    (out.item()?, words.get(id).map(|it| it[0].clone()).unwrap_or_default());
                out.put_u32_le(text.as_ref().map_or(0, |text| text.len() as u32 + 1));
                if let Some(text) = text {
                    out.extend(&*text);
                    out.put_u32_le(stem.map_or(0, |stem| stem + 1));
                }
            }
        }
        self.vectors.iter().try_for_each(|layout| write_vectors(layout, out))?;
        out.item()?.put_u32_le(self.documents.1);
        for slot in 0..self.documents.1 {
            let (out, document) = (out.item()?, self.documents.0.get(slot).and_then(|it| it[0].as_ref()));
            out.push(document.is_some().into());
            if let Some(Document { key, data, deadline, fingerprint, cost, .. }) = document {
                [key, data].into_iter().for_each(|bytes| put_bytes(out, bytes));
                out.put_u64_le(deadline.0);
                out.extend(fingerprint);
                [cost.bytes, cost.work].into_iter().for_each(|number| out.put_u32_le(number));
            }
        }
        let len = out.item()?.len();
        if 0 < len {
            out.frame(len)?;
        }
        out.frame(0)
    }
}

fn write_vectors(
    Layout { rows, end, graph, pending, deleted }: &Layout,
    out: &mut Writer<'_>,
) -> io::Result<()> {
    let graph = graph.as_ref().filter(|graph| graph.entry().is_some());
    out.item()?.put_u32_le(*end);
    out.item()?.put_u32_le(graph.and_then(Graph::entry).map_or(0, |row| row + 1));
    for row in 0..*end {
        let (out, owner, code) = (out.item()?, rows.owner(row), rows.codes.get(row).unwrap_or_default());
        let state = match owner {
            _ if graph.is_none() => owner.map_or(0, |_| IS_OWNED),
            Some(slot) if pending.contains(slot) => IS_OWNED | IS_PENDING,
            Some(_) if quorate_learn::nearest::Quantizer::is_bounded(code) => IS_OWNED | IS_IN_GRAPH,
            Some(_) => IS_OWNED,
            None => {
                if deleted.contains(row) {
                    IS_IN_GRAPH
                } else {
                    0
                }
            }
        };
        out.push(state);
        owner.into_iter().for_each(|slot| out.put_u32_le(slot));
        out.extend(if state == 0 { &[] } else { code });
        if let Some(graph) = graph.filter(|_| state & IS_IN_GRAPH != 0) {
            for layer in 0..=Graph::top_layer(row) {
                out.put_u32_le(graph.links(layer, row).count() as u32);
                graph.links(layer, row).for_each(|link| out.put_u32_le(link));
            }
        }
    }
    Ok(())
}

/// Reads a file's frames. It returns only bytes whose checksum it has verified.
struct Reader<'a> {
    file: &'a mut dyn Read,
    bytes: Vec<u8>,
    at: usize,
    checksum: [u8; 16],
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

impl Reader<'_> {
    /// Appends the next frame, and returns its length.
    fn frame(&mut self) -> io::Result<usize> {
        let mut len = [0; 4];
        self.file.read_exact(&mut len)?;
        let len = Some(u32::from_le_bytes(len) as usize)
            .filter(|len| *len <= FRAME_BYTES)
            .ok_or_else(|| invalid("it is corrupt"))?;
        self.bytes.drain(..std::mem::take(&mut self.at));
        let start = self.bytes.len();
        self.bytes.resize(start + len + 16, 0);
        self.file.read_exact(&mut self.bytes[start..])?;
        self.checksum = checksum(&self.checksum, &self.bytes[start..start + len]);
        if self.bytes.drain(start + len..).eq(self.checksum) {
            Ok(len)
        } else {
            Err(invalid("it is corrupt"))
        }
    }

    fn take(&mut self, len: usize) -> io::Result<&[u8]> {
        while self.bytes.len() < self.at + len {
            self.frame()?;
        }
        self.at += len;
        Ok(&self.bytes[self.at - len..self.at])
    }

    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        Ok(*self.take(N)?.first_chunk().expect("it has that length"))
    }

    fn number(&mut self) -> io::Result<u32> {
        self.array().map(u32::from_le_bytes)
    }

    fn bytes(&mut self) -> io::Result<Arc<[u8]>> {
        let len = self.number()?;
        Ok(self.take(len as usize)?.into())
    }

    fn dictionary(&mut self, schema: &Schema, dictionary: &mut Dictionary) -> io::Result<()> {
        for id in 0..self.number()? {
            let word = match self.number()?.checked_sub(1) {
                Some(len) => {
                    Word { text: Some(self.take(len as usize)?.into()), stem: self.number()?.checked_sub(1) }
                }
                None => Word::default(),
            };
            dictionary.restore(id, word, &|word| schema.is_stopword(word));
        }
        Ok(())
    }

    fn vectors(&mut self, options: VectorOptions) -> io::Result<Vectors> {
        let mut layout = Layout { end: self.number()?, ..Vectors::new(options).layout };
        layout.graph = self.number()?.checked_sub(1).map(|entry| {
            let mut graph = Graph::new(options.m, options.ef_construction);
            graph.reserve(layout.end);
            graph.set_entry(Some(entry));
            graph
        });
        let (Layout { rows, end, graph, pending, deleted }, mut links) = (&mut layout, Vec::new());
        for row in 0..*end {
            let [state @ (1..)] = self.array()? else { continue };
            let owner = if state & IS_OWNED == 0 { None } else { Some(self.number()?) };
            rows.set_owner(row, owner);
            rows.codes.get_mut(row).copy_from_slice(self.take(rows.quantizer.code_bytes())?);
            match owner {
                Some(slot) if state & IS_PENDING != 0 => add(pending, slot),
                Some(_) => {}
                None => add(deleted, row),
            }
            for layer in (0..=Graph::top_layer(row)).filter(|_| state & IS_IN_GRAPH != 0) {
                let count = self.number()? as usize;
                links.clear();
                links.extend(
                    self.take(4 * count)?.as_chunks().0.iter().map(|bytes| u32::from_le_bytes(*bytes)),
                );
                graph.iter().for_each(|graph| graph.set_links(layer, row, &links));
            }
        }
        Ok(Vectors::of(options, layout))
    }

    fn document(&mut self) -> io::Result<Option<Document>> {
        let [1] = self.array()? else { return Ok(None) };
        let (key, data, deadline) = (self.bytes()?, self.bytes()?, Stamp(u64::from_le_bytes(self.array()?)));
        let (fingerprint, cost) = (self.array()?, Cost { bytes: self.number()?, work: self.number()? });
        Ok(Some(Document { key, data, deadline, fingerprint, cost, length: 0, highest: 0 }))
    }

    fn index(&mut self) -> io::Result<SavedIndex> {
        if self.array()? != *MAGIC {
            return Err(invalid("it has another format"));
        }
        let slot = Slot(u64::from_le_bytes(self.array()?));
        let schema =
            Arc::new(schema_of(&self.bytes()?).ok_or_else(|| invalid("it has an invalid definition"))?);
        let mut index = Box::new(Index::new(0, schema.clone(), None));
        self.dictionary(&schema, &mut index.columns.text)?;
        for tags in index.columns.all.iter_mut().filter_map(|column| column.tags.as_deref_mut()) {
            self.dictionary(&schema, tags)?;
        }
        for vectors in index.all_vectors_mut() {
            *vectors = self.vectors(vectors.options)?;
        }
        for _ in 0..self.number()? {
            index.restore(self.document()?);
        }
        if self.at < self.bytes.len() || self.frame()? != 0 {
            return Err(invalid("it is too long"));
        }
        Ok(SavedIndex { slot, index })
    }
}

impl SavedIndex {
    /// Checks the next frame of a file, and returns its length. The last frame has length 0. `checksum`
    /// begins as zeros.
    pub fn verify_frame(file: &mut dyn Read, checksum: &mut [u8; 16]) -> io::Result<usize> {
        let mut reader = Reader { file, bytes: Vec::new(), at: 0, checksum: *checksum };
        reader.frame().inspect(|_| *checksum = reader.checksum)
    }

    /// Reads and checks what [`IndexImage::write`] has written. It takes long, so call it on another thread.
    pub fn read(file: &mut dyn Read) -> io::Result<SavedIndex> {
        let mut reader = Reader { file, bytes: Vec::new(), at: 0, checksum: [0; 16] };
        contain(|| reader.index()).unwrap_or_else(|| Err(invalid("it is inconsistent")))
    }
}
