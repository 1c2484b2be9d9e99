//! The file format of saved search indexes. A saved index is only a cache: a restart compares each of its
//! documents with the record, and indexes those that differ again.
//!
//! ```text
//! file         frame... ; each is  length u32 · bytes · checksum 16, and the last is empty. A checksum covers the one before it.
//! its bytes    QUOINDX2 · slot u64 · definition · dictionary of all texts · of each tag field · vectors of each vector field ·
//!              (distinct words u64 · all words u64) of each field · documents
//! dictionary   count u32 · (0, or the length plus 1 as u32 · text · the stem's id plus 1 as u32 · lists)...
//! lists        has own impacts u8 · count u32 · (field u32 · is stemmed u8 · occurrences u64 · postings)... · impacts · impacts
//! impacts      0, or 1 · postings · count u32 · (frequency u64 · postings)...
//! postings     0 · count u32 · slot u32..., or 1 · length u32 · a bitmap in Roaring's portable format
//! vectors      count u32 · the entry's row plus 1 as u32 · (state u8 · [slot u32] · [code] · [for each layer: count u32 · row u32...])...
//! documents    count u32 · (0, or 1 · key · cells · deadline u64 · fingerprint 16 · charge u32 · work u32 · words u32 · highest u32)...
//! ```
//! The `slot u64` is the log position of the index. A `slot u32` is a document's number, and a `code` is its
//! quantised vector. `QUOINDX1` lacks the lists and the numbers of words, which are then counted from the cells.
//!
//! Change the magic whenever the same record would be indexed differently.

use super::account::Cost;
use super::containment::contain;
use super::definition::schema_of;
use super::dictionary::{Dictionary, Lists, Use, Word};
use super::document::Document;
use super::index::Index;
use super::postings::{ImpactLists, Postings, Slots, add};
use super::schema::{Schema, VectorOptions};
use super::vectors::{Layout, Vectors};
use bytes::BufMut;
use hashbrown::HashTable;
use quorate_core::base::{Slot, Stamp};
use quorate_learn::nearest::{Graph, Pages};
use std::io::{self, Read, Write};
use std::sync::Arc;

const MAGIC: &[u8; 8] = b"QUOINDX2";
const MAGIC_WITHOUT_LISTS: &[u8; 8] = b"QUOINDX1";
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
    /// The dictionary of all `TEXT` fields comes first.
    dictionaries: Vec<DictionaryImage>,
    vectors: Vec<Layout>,
    /// `Column::word_count` and `Column::length` of each field.
    word_counts: Vec<[u64; 2]>,
    documents: (Pages<Option<Document>>, u32),
}

struct DictionaryImage {
    words: Pages<Word>,
    lists: Vec<Arc<Vec<Lists>>>,
    end: u32,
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

fn put_postings(out: &mut Vec<u8>, postings: &Postings) -> io::Result<()> {
    match postings {
        Postings::Few(slots) => {
            out.push(0);
            out.put_u32_le(slots.len() as u32);
            slots.iter().for_each(|slot| out.put_u32_le(*slot));
            Ok(())
        }
        Postings::Many(slots) => {
            out.push(1);
            out.put_u32_le(slots.serialized_size() as u32);
            slots.serialize_into(out)
        }
    }
}

fn put_lists(out: &mut Vec<u8>, lists: &Lists) -> io::Result<()> {
    out.push(lists.has_own_impacts.into());
    out.put_u32_le(lists.uses.len() as u32);
    for Use { field, is_stemmed, occurrences, postings } in &lists.uses {
        out.put_u32_le((*field).into());
        out.push((*is_stemmed).into());
        out.put_u64_le(*occurrences);
        put_postings(out, postings)?;
    }
    for impacts in &lists.impacts {
        out.push(impacts.is_some().into());
        let Some(ImpactLists { all, frequent }) = impacts.as_deref() else { continue };
        put_postings(out, all)?;
        out.put_u32_le(frequent.len() as u32);
        for (frequency, postings) in frequent {
            out.put_u64_le(*frequency);
            put_postings(out, postings)?;
        }
    }
    Ok(())
}

impl IndexImage {
    pub(super) fn of(index: &Index) -> IndexImage {
        let tags = index.columns.all.iter().filter_map(|column| column.tags.as_deref());
        IndexImage {
            schema: index.schema.clone(),
            dictionaries: [&index.columns.text]
                .into_iter()
                .chain(tags)
                .map(|it| DictionaryImage { words: it.words.clone(), lists: it.lists.clone(), end: it.end })
                .collect(),
            vectors: index.all_vectors().map(Vectors::saved_layout).collect(),
            word_counts: index.columns.all.iter().map(|it| [it.word_count as u64, it.length]).collect(),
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
        for DictionaryImage { words, lists, end } in &self.dictionaries {
            out.item()?.put_u32_le(*end);
            for (id, lists) in (0..).zip(lists.iter().flat_map(|page| page.iter())) {
                let (out, Word { text, stem }) =
                    (out.item()?, words.get(id).map(|it| it[0].clone()).unwrap_or_default());
                out.put_u32_le(text.as_ref().map_or(0, |text| text.len() as u32 + 1));
                if let Some(text) = text {
                    out.extend(&*text);
                    out.put_u32_le(stem.map_or(0, |stem| stem + 1));
                    put_lists(out, lists)?;
                }
            }
        }
        self.vectors.iter().try_for_each(|layout| write_vectors(layout, out))?;
        for count in self.word_counts.as_flattened() {
            out.item()?.put_u64_le(*count);
        }
        out.item()?.put_u32_le(self.documents.1);
        for slot in 0..self.documents.1 {
            let (out, document) = (out.item()?, self.documents.0.get(slot).and_then(|it| it[0].as_ref()));
            out.push(document.is_some().into());
            if let Some(Document { key, data, deadline, fingerprint, cost, length, highest }) = document {
                [key, data].into_iter().for_each(|bytes| put_bytes(out, bytes));
                out.put_u64_le(deadline.0);
                out.extend(fingerprint);
                [cost.bytes, cost.work, *length, *highest]
                    .into_iter()
                    .for_each(|number| out.put_u32_le(number));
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
    has_lists: bool,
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

    fn long_number(&mut self) -> io::Result<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn flag(&mut self) -> io::Result<bool> {
        Ok(self.array()? == [1])
    }

    fn postings(&mut self) -> io::Result<Postings> {
        let (is_bitmap, len) = (self.flag()?, self.number()? as usize);
        Ok(if is_bitmap {
            Postings::Many(Arc::new(Slots::deserialize_from(self.take(len)?)?))
        } else {
            Postings::Few(self.take(4 * len)?.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect())
        })
    }

    fn lists(&mut self, lists: &mut Lists) -> io::Result<()> {
        lists.has_own_impacts = self.flag()?;
        for _ in 0..self.number()? {
            let (field, is_stemmed, occurrences) = (self.number()? as u16, self.flag()?, self.long_number()?);
            lists.uses.push(Use { field, is_stemmed, occurrences, postings: self.postings()? });
        }
        for impacts in &mut lists.impacts {
            if self.flag()? {
                let all = self.postings()?;
                let frequent = (0..self.number()?).map(|_| Ok((self.long_number()?, self.postings()?)));
                *impacts =
                    Some(Box::new(ImpactLists { all, frequent: frequent.collect::<io::Result<_>>()? }));
            }
        }
        Ok(())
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
            let has_lists = self.has_lists && word.text.is_some();
            dictionary.restore(id, word, &|word| schema.is_stopword(word));
            if has_lists {
                self.lists(dictionary.lists_mut(id))?;
            }
        }
        dictionary.measure();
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
        let (key, data, deadline) = (self.bytes()?, self.bytes()?, Stamp(self.long_number()?));
        let (fingerprint, cost) = (self.array()?, Cost { bytes: self.number()?, work: self.number()? });
        let [length, highest] = if self.has_lists { [self.number()?, self.number()?] } else { [0; 2] };
        Ok(Some(Document { key, data, deadline, fingerprint, cost, length, highest }))
    }

    fn index(&mut self) -> io::Result<SavedIndex> {
        self.has_lists = match &self.array()? {
            MAGIC => true,
            MAGIC_WITHOUT_LISTS => false,
            _ => return Err(invalid("it has another format")),
        };
        let slot = Slot(self.long_number()?);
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
        if self.has_lists {
            for column in &mut index.columns.all {
                (column.word_count, column.length) = (self.long_number()? as usize, self.long_number()?);
            }
        }
        let count = self.number()?;
        index.loaded_slots = HashTable::with_capacity(count as usize);
        for _ in 0..count {
            index.restore(self.document()?, self.has_lists);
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
        let mut reader = Reader { file, bytes: Vec::new(), at: 0, checksum: *checksum, has_lists: false };
        reader.frame().inspect(|_| *checksum = reader.checksum)
    }

    /// Reads and checks what [`IndexImage::write`] has written. It takes long, so call it on another thread.
    pub fn read(file: &mut dyn Read) -> io::Result<SavedIndex> {
        let mut reader = Reader { file, bytes: Vec::new(), at: 0, checksum: [0; 16], has_lists: false };
        contain(|| reader.index()).unwrap_or_else(|| Err(invalid("it is inconsistent")))
    }
}
