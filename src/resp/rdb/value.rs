//! Reads one RDB value of any type but a stream, and passes it on in pieces of bounded size. A *word* is one
//! string of an element, such as a field's name or its value. A *packed* value keeps all its words in one
//! string, as a listpack, ziplist or intset.

use super::Collection::{self, Hash, List, Set, SortedSet};
use super::input::Decoded;
use super::packed::{Format, Packed};
use super::{
    ExpiringField, FIELD_DEADLINE_MAX, Input, JSON_MODULE, PIECE_WEIGHT, Piece, Sink, WORD_WEIGHT, Word,
    cbor, code,
};
use crate::read::number;
use crate::reply::double_text;
use quorate_core::base::level;
use std::rc::Rc;

/// Gathers the elements of a collection into pieces.
struct Elements<'s> {
    collection: Collection,
    words: Vec<Word>,
    expiring: Vec<ExpiringField>,
    /// The approximate memory of `words` and `expiring`, in bytes.
    weight: usize,
    /// Whether a field's expiry time was dropped, because the feature level does not support it.
    has_lost_deadlines: bool,
    /// The deadlines of `code::HASH_EXPIRING` are relative to this one.
    earliest: u64,
    sink: Sink<'s>,
}

impl Elements<'_> {
    fn add<const N: usize>(&mut self, words: [Word; N]) {
        self.reserve(&words);
        self.words.extend(words);
    }

    /// Adds the weight of `words` to the current piece. If they would make it too heavy, passes that piece on
    /// first.
    fn reserve(&mut self, words: &[Word]) {
        let weight: usize = words.iter().map(|word| WORD_WEIGHT + word.len()).sum();
        if PIECE_WEIGHT < self.weight + weight {
            self.flush();
        }
        self.weight += weight;
    }

    fn add_field(&mut self, input: &mut Input<'_>, words: [Word; 2], deadline: Option<u64>) -> Decoded<()> {
        match deadline {
            Some(deadline) if input.now.is_some_and(|now| deadline <= now) => {}
            Some(deadline) if level::V5 <= input.level => {
                // The store keeps two more copies of the name of a field that expires.
                input.spend(2 * words[0].len())?;
                self.reserve(&words);
                let [name, value] = words.map(Word::into_vec);
                self.expiring.push(ExpiringField { name, value, deadline: deadline.min(FIELD_DEADLINE_MAX) });
            }
            _ => {
                self.has_lost_deadlines |= deadline.is_some();
                self.add(words);
            }
        }
        Ok(())
    }

    fn add_scored(&mut self, input: &Input<'_>, member: Word, score: Option<f64>) -> Decoded<()> {
        let score =
            score.filter(|score| !score.is_nan()).ok_or_else(|| input.damage("a score is not a number"))?;
        // The sum turns -0 into 0, as `ZADD` does.
        self.add([double_text(score + 0.0).into_bytes().into(), member]);
        Ok(())
    }

    fn flush(&mut self) {
        self.weight = 0;
        if !self.words.is_empty() {
            (self.sink)(Piece::Elements(self.collection, std::mem::take(&mut self.words)));
        }
        if !self.expiring.is_empty() {
            (self.sink)(Piece::ExpiringFields(std::mem::take(&mut self.expiring)));
        }
    }
}

/// The nine-letter name that Redis encodes in the id of a module type.
pub(super) fn module_name(id: u64) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    (0..9).map(|at| char::from(LETTERS[(id >> (58 - 6 * at)) as usize & 63])).collect()
}

impl Input<'_> {
    /// Reads the reply to a `DUMP`. After an error, the pieces so far are not to be trusted.
    pub fn payload(&mut self, sink: Sink<'_>) -> Decoded<()> {
        let first = self.byte()?;
        let kind = self.kind_after(first)?;
        self.value(kind, sink)?;
        self.array::<2>()?;
        self.check()
    }

    /// Returns the type of a value, given its first byte. Skips the metadata that modules may have attached
    /// to the key.
    pub(super) fn kind_after(&mut self, first: u8) -> Decoded<u8> {
        if first != code::KEY_METADATA {
            return Ok(first);
        }
        for _ in 0..self.length()? {
            self.array::<4>()?;
            self.module_fields()?;
        }
        self.byte()
    }

    pub(super) fn value(&mut self, kind: u8, sink: Sink<'_>) -> Decoded<()> {
        use code::*;
        let (collection, format) = match kind {
            STRING => return self.string().map(|bytes| sink(Piece::String(bytes))),
            MODULE => return self.module_value().map(sink),
            ARRAY => {
                return self.skip_array().map(|()| sink(Piece::Omitted("a value of the type array".into())));
            }
            STREAM | STREAM_COUNTERS | STREAM_ACTIVITY | STREAM_PRODUCERS | STREAM_RELEASED => {
                return self.stream(kind, sink);
            }
            LIST | LIST_ZIPLISTS | LIST_LISTPACKS => (List, None),
            LIST_ZIPLIST => (List, Some(Format::Ziplist)),
            SET => (Set, None),
            INTSET => (Set, Some(Format::Intset)),
            SET_LISTPACK => (Set, Some(Format::Listpack)),
            SORTED_SET | SORTED_SET_TEXT => (SortedSet, None),
            SORTED_SET_ZIPLIST => (SortedSet, Some(Format::Ziplist)),
            SORTED_SET_LISTPACK => (SortedSet, Some(Format::Listpack)),
            HASH | HASH_EXPIRING | HASH_EXPIRING_VALKEY => (Hash, None),
            HASH_ZIPLIST => (Hash, Some(Format::Ziplist)),
            HASH_LISTPACK | HASH_EXPIRING_LISTPACK => (Hash, Some(Format::Listpack)),
            HASH_TEMPLATE_LISTPACK..=HASH_TEMPLATE_ID if level::V5 <= self.level => (Hash, None),
            _ => return Err(self.damage(format!("{kind} is not a known type"))),
        };
        let earliest = if matches!(kind, HASH_EXPIRING | HASH_EXPIRING_LISTPACK) { self.time()? } else { 0 };
        let (words, expiring) = Default::default();
        let mut elements =
            Elements { collection, words, expiring, weight: 0, has_lost_deadlines: false, earliest, sink };
        match format {
            Some(format) => self.packed(kind, format, &mut elements)?,
            None if HASH_TEMPLATE_LISTPACK <= kind => self.template_hash(kind, &mut elements)?,
            None => (0..self.length()?).try_for_each(|_| self.element(kind, &mut elements))?,
        }
        elements.flush();
        if elements.has_lost_deadlines {
            (elements.sink)(Piece::Omitted("the expiry times of hash fields".into()));
        }
        Ok(())
    }

    /// Reads one element of a collection that is not packed as a whole. In a list, the element may be a
    /// packed node.
    fn element(&mut self, kind: u8, elements: &mut Elements<'_>) -> Decoded<()> {
        const PLAIN_NODE: u64 = 1;
        match kind {
            code::LIST_ZIPLISTS => self.packed(kind, Format::Ziplist, elements)?,
            code::LIST_LISTPACKS if self.length()? != PLAIN_NODE => {
                self.packed(kind, Format::Listpack, elements)?
            }
            code::SORTED_SET => {
                let (member, score) = (self.string()?.into(), f64::from_le_bytes(self.array()?));
                elements.add_scored(self, member, Some(score))?;
            }
            code::SORTED_SET_TEXT => {
                let member = self.string()?.into();
                let score = match self.byte()? {
                    253 => None,
                    254 => Some(f64::INFINITY),
                    255 => Some(f64::NEG_INFINITY),
                    len => number(&self.bytes(len.into())?),
                };
                elements.add_scored(self, member, score)?;
            }
            _ if elements.collection == Hash => {
                let delay = if kind == code::HASH_EXPIRING { self.length()?.checked_sub(1) } else { None };
                let words = [self.string()?.into(), self.string()?.into()];
                let deadline = match kind {
                    code::HASH_EXPIRING_VALKEY => Some(self.time()?).filter(|time| *time != u64::MAX),
                    _ => delay.map(|delay| elements.earliest.saturating_add(delay)),
                };
                elements.add_field(self, words, deadline)?;
            }
            _ => elements.add([self.string()?.into()]),
        }
        Ok(())
    }

    /// Reads a hash that uses a template of Redis 8.10, which is a list of field names. The names either
    /// precede all values, or are shared within the file and identified by an id. A listpack of values begins
    /// with such an id.
    fn template_hash(&mut self, kind: u8, elements: &mut Elements<'_>) -> Decoded<()> {
        let inline_names = match kind {
            code::HASH_TEMPLATE_LISTPACK | code::HASH_TEMPLATE => Some(self.field_names()?),
            _ => None,
        };
        let is_packed = matches!(kind, code::HASH_TEMPLATE_LISTPACK | code::HASH_TEMPLATE_ID_LISTPACK);
        let bytes = is_packed.then(|| self.string()).transpose()?;
        let mut packed = bytes.as_ref().map(|bytes| self.unpack(Format::Listpack, bytes)).transpose()?;
        let id = match &mut packed {
            Some(packed) => number(&self.word(packed)?),
            None => inline_names.is_none().then(|| self.length()).transpose()?,
        };
        let names = inline_names.or_else(|| self.templates.get(&id?).cloned());
        for name in names.ok_or_else(|| self.damage("a hash refers to an unknown template"))?.iter() {
            let value = match &mut packed {
                Some(packed) => self.word(packed)?,
                None => self.string()?.into(),
            };
            elements.add([Word::from_slice(name), value]);
        }
        match packed {
            Some(packed) if !packed.is_empty() => Err(self.damage("a hash has more values than fields")),
            _ => Ok(()),
        }
    }

    fn field_names(&mut self) -> Decoded<Rc<[Vec<u8>]>> {
        match self.length()? {
            0 => {
                let bytes = self.string()?;
                let packed = &mut self.unpack(Format::Listpack, &bytes)?;
                std::iter::from_fn(|| (!packed.is_empty()).then(|| self.word(packed).map(Word::into_vec)))
                    .collect()
            }
            1 => self.strings(),
            other => Err(self.damage(format!("{other} is not a known format of field names"))),
        }
    }

    pub(super) fn unpack<'b>(&self, format: Format, bytes: &'b [u8]) -> Decoded<Packed<'b>> {
        Packed::new(format, bytes).ok_or_else(|| self.damage("a packed value has an invalid header"))
    }

    #[inline]
    pub(super) fn word(&mut self, packed: &mut Packed<'_>) -> Decoded<Word> {
        self.spend(WORD_WEIGHT)?;
        packed.word().ok_or_else(|| self.damage("a packed value has an invalid element"))
    }

    fn packed(&mut self, kind: u8, format: Format, elements: &mut Elements<'_>) -> Decoded<()> {
        let bytes = self.string()?;
        let packed = &mut self.unpack(format, &bytes)?;
        while !packed.is_empty() {
            let first = self.word(packed)?;
            match elements.collection {
                List | Set => elements.add([first]),
                Hash => {
                    let words = [first, self.word(packed)?];
                    let time =
                        (kind == code::HASH_EXPIRING_LISTPACK).then(|| self.word(packed)).transpose()?;
                    let deadline =
                        time.filter(|time| **time != *b"0").map(|time| number(&time).unwrap_or(u64::MAX));
                    elements.add_field(self, words, deadline)?;
                }
                SortedSet => {
                    self.word(packed).and_then(|score| elements.add_scored(self, first, number(&score)))?
                }
            }
        }
        Ok(())
    }

    fn module_value(&mut self) -> Decoded<Piece> {
        let id = self.length()?;
        Ok(match self.module_fields()? {
            // Versions 0 and 1 hold a tree instead of the text.
            Some(text) if matches!(id ^ JSON_MODULE, 2 | 3) => Piece::Json(text),
            Some(bytes) if id ^ JSON_MODULE == 4 && level::V5 <= self.level => {
                let mut text = String::new();
                let outcome = cbor::to_json(&bytes, &mut text, self.limit - self.spent());
                self.spend(text.len())?;
                match outcome {
                    Some(()) => Piece::Json(text.into()),
                    None => Piece::Omitted("a JSON document in an unknown encoding".into()),
                }
            }
            _ => Piece::Omitted(format!("a value of the module type {}", module_name(id))),
        })
    }

    /// Reads what a module has written, and returns its first string.
    pub(super) fn module_fields(&mut self) -> Decoded<Option<Vec<u8>>> {
        let mut first = None;
        loop {
            match self.length()? {
                0 => return Ok(first),
                1 | 2 => _ = self.length()?,
                3 => _ = self.array::<4>()?,
                4 => _ = self.array::<8>()?,
                5 => _ = first.get_or_insert(self.string()?),
                other => return Err(self.damage(format!("{other} is not a known field of a module"))),
            }
        }
    }

    fn skip_array(&mut self) -> Decoded<()> {
        let (count, has_cursor) = (self.length()?, self.length()? != 0);
        self.skip_lengths(has_cursor.into())?;
        (0..count).try_for_each(|_| match (self.length()?, self.length()?) {
            (_, 1 | 2) => self.array::<8>().map(drop),
            _ => self.string().map(drop),
        })
    }
}
