//! [`Columns`]: the structures of a search index that find documents by their values.
//!
//! A *cell* is the encoded value of one field of one document, and a *slot* is a document's number in the
//! index. The columns are derived from the cells. A saved index has only their dictionaries, which take long to
//! fill.

use super::Budget;
use super::cost::Sizes;
use super::dictionary::{Dictionary, Term};
use super::document::{self, First, Terms, Value, cell, put_number};
use super::geo;
use super::postings::{Slots, add};
use super::rank::ordered;
use super::results::fold_case;
use super::schema::{Field, FieldKind, Schema};
use super::score::{Form, Frequencies};
use super::source::{Input, Inputs, SortKey, for_each_term};
use super::vectors::Vectors;
use quorate_core::base::{SortedSet, level};
use std::collections::BTreeMap;
use std::sync::Arc;

/// If a field's first string is longer than this, the cell does not keep a copy of it, unless the field is
/// `SORTABLE`.
const FIRST_BYTES_MAX: usize = 64;
/// Longer strings get a digest, so that a write which leaves them unchanged does not tokenize them again.
const UNHASHED_BYTES_MAX: usize = 512;

#[derive(Default)]
pub(crate) struct Column {
    /// The documents whose value is not `Missing`.
    pub present: Slots,
    /// The documents whose sort key is not their indexed value.
    pub irregular: Slots,
    /// The numbers (by `ordered`) or the grid cells of points (by `geo::cell`), each with its slot.
    pub numbers: SortedSet<(i64, u32)>,
    /// The sort keys of a `SORTABLE` text or tag.
    pub texts: SortedSet<(Term, u32)>,
    pub tags: Option<Box<Dictionary>>,
    pub vectors: Option<Box<Vectors>>,
    /// The number of distinct words or tags. `length` is the number of all their occurrences.
    pub word_count: usize,
    pub length: u64,
}

pub(crate) struct Columns {
    pub schema: Arc<Schema>,
    /// One column for each field.
    pub all: Vec<Column>,
    /// The one dictionary that all `TEXT` fields share.
    pub text: Dictionary,
    /// The documents by their weighted number of words. `length` is the sum of those numbers. All lengths are
    /// 0 below `level::V4`.
    pub by_length: BTreeMap<u32, Slots>,
    pub length: u64,
    /// A histogram of the values' sizes, for estimating the work of a search.
    pub sizes: Sizes,
    /// The number of entries in the ordered sets. `bytes` is the size of the cells and sort keys.
    ordered: usize,
    bytes: usize,
}

fn set(slots: &mut Slots, slot: u32, is_member: bool) {
    if is_member { add(slots, slot) } else { _ = slots.remove(slot) }
}

/// Adds or removes an entry. Returns the change in the set's size.
fn set_ordered<T: Ord>(all: &mut SortedSet<T>, entry: T, is_member: bool) -> isize {
    if is_member { all.insert(entry).into() } else { -isize::from(all.remove(&entry)) }
}

impl Columns {
    pub fn new(schema: Arc<Schema>) -> Columns {
        let column = |kind| match kind {
            FieldKind::Tag { .. } => {
                Column { tags: Some(Box::new(Dictionary::new(None))), ..Column::default() }
            }
            FieldKind::Vector(options) => {
                Column { vectors: Some(Box::new(Vectors::new(options))), ..Column::default() }
            }
            _ => Column::default(),
        };
        let all = schema.fields.iter().map(|field| column(field.kind)).collect();
        let is_only_text_field = |_: &usize| schema.text_count == 1 && level::V4 <= schema.level;
        let text = Dictionary::new(
            schema.fields.iter().position(Field::is_searched_text).filter(is_only_text_field),
        );
        let (by_length, length, sizes, ordered, bytes) = Default::default();
        Columns { schema, all, text, by_length, length, sizes, ordered, bytes }
    }

    /// The dictionary of a `TAG` or `TEXT` field.
    #[inline]
    pub fn dictionary(&self, field: usize) -> &Dictionary {
        self.all[field].tags.as_deref().unwrap_or(&self.text)
    }

    fn dictionary_mut(&mut self, field: usize) -> &mut Dictionary {
        self.all[field].tags.as_deref_mut().unwrap_or(&mut self.text)
    }

    /// The first string of a field, unless only the record has it.
    pub fn first(&self, field: usize, terms: Terms<'_>) -> Option<Term> {
        match terms.first {
            First::InRecord => None,
            First::IsFirstTerm => Some(self.dictionary(field).text(terms.ids().next()?).clone()),
            First::Text(text) => Some(text.into()),
        }
    }

    /// The approximate memory of the columns, including the cells.
    pub fn bytes(&self) -> usize {
        let column = |column: &Column| {
            column.tags.as_ref().map_or(0, |tags| tags.bytes())
                + column.vectors.as_ref().map_or(0, |it| it.bytes())
        };
        self.text.bytes() + self.all.iter().map(column).sum::<usize>() + 24 * self.ordered + self.bytes
    }

    /// Stores a document's vectors, and returns its cells. The caller must `link` them.
    pub(super) fn encode(&mut self, slot: u32, old: &[u8], inputs: Inputs, budget: &mut Budget) -> Vec<u8> {
        let mut data = Vec::with_capacity(old.len().max(256));
        data.resize(4 * inputs.len(), 0);
        for (field, (input, sort_key)) in inputs.into_iter().enumerate() {
            let start = data.len() as u32;
            data[4 * field..][..4].copy_from_slice(&start.to_le_bytes());
            let flags = match sort_key {
                None => 0,
                Some(SortKey::Null) => document::SORTS_AS_NULL,
                Some(SortKey::Array) => document::SORTS_AS_ARRAY,
            };
            if let Some(vectors) = &mut self.all[field].vectors {
                vectors.set(
                    slot,
                    if let Input::Vector(vector) = &input { Some(vector) } else { None },
                    budget,
                );
            }
            match input {
                Input::Missing => data.extend((flags != 0).then_some(flags)),
                Input::Null => data.push(flags | document::NULL),
                Input::Vector(_) => data.push(flags | document::VECTOR),
                Input::Numbers(numbers) => {
                    data.push(flags | document::NUMBERS);
                    data.extend(numbers.into_iter().flat_map(f64::to_le_bytes));
                }
                Input::Strings { strings, is_plain } => {
                    let flags = flags | document::TERMS | if is_plain { document::IS_PLAIN } else { 0 };
                    self.encode_terms(field, (flags, &strings), cell(old, field), &mut data, budget);
                }
            }
        }
        data
    }

    /// Appends the cell of a text or tag field to `out`, and adds its terms to the dictionary. Reuses the
    /// `old` cell if its digest shows that the strings are unchanged.
    fn encode_terms(
        &mut self,
        at: usize,
        (flags, strings): (u8, &[Term]),
        old: &[u8],
        out: &mut Vec<u8>,
        budget: &mut Budget,
    ) {
        let digest = (UNHASHED_BYTES_MAX < strings.iter().map(|string| 8 + string.len()).sum()).then(|| {
            let mut hasher = blake3::Hasher::new();
            strings.iter().for_each(|string| _ = hasher.update(&string.len().to_le_bytes()).update(string));
            *hasher.update(&[flags]).finalize().as_bytes().first_chunk().expect("a hash has 32 bytes")
        });
        if digest.is_some() && digest.as_ref() == Value::of(old).terms().digest {
            return out.extend(old);
        }
        let (schema, first) = (self.schema.clone(), &strings[0]);
        let (field, language, dictionary) =
            (&schema.fields[at], schema.stemming(at), self.dictionary_mut(at));
        let (mut ids, mut count, mut size, mut is_first_term) = (Vec::new(), 0, 0, false);
        for_each_term(field, strings, |term| {
            put_number(&mut ids, dictionary.add(term, language, &|word| schema.is_stopword(word)));
            is_first_term |= count == 0 && *term == **first;
            (count, size) = (count + 1, size + 8 + term.len());
        });
        budget.spend(200 * count);
        let has_first = is_first_term || first.len() <= FIRST_BYTES_MAX || field.has("SORTABLE");
        out.push(
            flags
                | digest.map_or(0, |_| document::HAS_DIGEST)
                | if has_first { document::HAS_FIRST } else { 0 },
        );
        put_number(out, count as u32);
        put_number(out, size.max(8 + first.len()) as u32);
        out.extend(digest.iter().flatten());
        if is_first_term {
            out.push(0);
        } else if has_first {
            put_number(out, 1 + first.len() as u32);
            out.extend(&**first);
        }
        out.extend(ids);
    }

    /// Updates the columns for a document whose cells have changed from `old` to `new`. An absent document
    /// has empty cells. `lengths` receives the document's weighted number of words and its highest term
    /// frequency.
    pub fn link(&mut self, slot: u32, [old, new]: [&[u8]; 2], lengths: &mut [u32; 2], budget: &mut Budget) {
        let changed =
            Vec::from_iter((0..self.all.len()).filter(|field| cell(old, *field) != cell(new, *field)));
        let has_new_text = old.is_empty() != new.is_empty()
            || changed.iter().any(|at| self.schema.fields[*at].is_searched_text());
        if has_new_text && !old.is_empty() {
            self.count_text(slot, old, false, budget);
        }
        for field in &changed {
            for (cell, is_member) in [(cell(old, *field), false), (cell(new, *field), true)] {
                if let Value::Terms(terms) = self.count(slot, *field, cell, is_member, budget) {
                    self.count_terms(slot, *field, terms, if is_member { 1 } else { -1 }, budget);
                }
            }
        }
        if has_new_text && !new.is_empty() {
            *lengths = self.count_text(slot, new, true, budget);
        }
        for field in changed {
            for (id, _) in Value::of(cell(old, field)).terms().counted() {
                self.dictionary_mut(field).collect(id);
            }
        }
        self.bytes = self.bytes + new.len() - old.len();
    }

    /// Like `link` for a new document, which the dictionaries already have. `length` is its weighted number of
    /// words.
    pub fn restore(&mut self, slot: u32, data: &[u8], length: u32) {
        for field in 0..self.all.len() {
            self.count(slot, field, cell(data, field), true, &mut Budget::unlimited());
        }
        self.count_length(slot, length, true);
        self.bytes += data.len();
    }

    /// Adds one cell to its field's column if `is_member`, and otherwise removes it, but leaves the dictionary
    /// alone. Returns the cell's value.
    fn count<'c>(
        &mut self,
        slot: u32,
        field: usize,
        cell: &'c [u8],
        is_member: bool,
        budget: &mut Budget,
    ) -> Value<'c> {
        if cell.is_empty() {
            return Value::Missing;
        }
        let (value, sign) = (Value::of(cell), if is_member { 1 } else { -1 });
        self.sizes.count(field, value, sign);
        let column = &mut self.all[field];
        if !matches!(value, Value::Missing) {
            set(&mut column.present, slot, is_member);
        }
        if document::sorts_as(cell) != 0 {
            set(&mut column.irregular, slot, is_member);
        }
        match value {
            Value::Numbers(numbers) => {
                let mut count = |key| {
                    let added = set_ordered(&mut column.numbers, (key, slot), is_member);
                    self.ordered = self.ordered.wrapping_add_signed(added);
                };
                match self.schema.fields[field].kind {
                    FieldKind::Geo => numbers.points().map(geo::cell).for_each(&mut count),
                    _ => numbers.iter().map(ordered).for_each(&mut count),
                }
                budget.spend(200 * numbers.len());
            }
            Value::Terms(terms) if self.schema.fields[field].has("SORTABLE") => {
                let first = self.first(field, terms).expect("a sortable field keeps its first string");
                let key =
                    if self.schema.ignores_case(field, false) { fold_case(&first, false) } else { first };
                self.bytes = self.bytes.wrapping_add_signed(sign * (36 + key.len() as isize));
                let added = set_ordered(&mut self.all[field].texts, (key, slot), is_member);
                self.ordered = self.ordered.wrapping_add_signed(added);
            }
            Value::Terms(_) | Value::Missing | Value::Null | Value::Vector => {}
        }
        value
    }

    /// Adds (`sign` 1) or removes (-1) a cell's postings.
    fn count_terms(&mut self, slot: u32, field: usize, terms: Terms<'_>, sign: isize, budget: &mut Budget) {
        let (counted, field_and_stemming) = (terms.counted(), (field, self.schema.stemming(field).is_some()));
        let dictionary = self.dictionary_mut(field);
        dictionary.prefetch(counted.iter().map(|(id, _)| *id));
        let count = |(id, count): &&(u32, u32)| {
            dictionary.count(field_and_stemming, slot, *id, sign as i64 * i64::from(*count))
        };
        let (words, column) = (counted.iter().filter(count).count(), &mut self.all[field]);
        column.word_count = column.word_count.wrapping_add_signed(sign * words as isize);
        column.length = column.length.wrapping_add_signed((sign * terms.count as isize) as i64);
        budget.spend(100 * counted.len() + 10 * terms.count);
    }

    /// Adds or removes a document in the statistics that scores depend on. Returns its weighted number of
    /// words and its highest term frequency.
    fn count_text(&mut self, slot: u32, data: &[u8], is_member: bool, budget: &mut Budget) -> [u32; 2] {
        let is_scored = level::V4 <= self.schema.level;
        let Frequencies { terms, length } =
            if is_scored { Frequencies::of(self, data) } else { Frequencies::default() };
        let mut highest = 0;
        for (term, frequency) in &terms {
            let term: (Form, u32) = *term;
            self.text.set_impact(term, slot, *frequency, is_member);
            highest = highest.max(u32::try_from(*frequency).unwrap_or(u32::MAX));
        }
        self.count_length(slot, length, is_member);
        budget.spend(100 * terms.len());
        [length, highest]
    }

    fn count_length(&mut self, slot: u32, length: u32, is_member: bool) {
        let (sign, class) = (if is_member { 1 } else { -1 }, self.by_length.entry(length).or_default());
        set(class, slot, is_member);
        if class.is_empty() {
            self.by_length.remove(&length);
        }
        self.length = self.length.wrapping_add_signed(sign * i64::from(length));
    }
}
