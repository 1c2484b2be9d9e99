//! [`Dictionary`]: the inverted index of one `TAG` field, or of all `TEXT` fields. A term is a word or a tag, and documents refer to their terms by the dictionary's ids.
//!
//! A term's *postings* are the documents that have it in one field. Its *impacts* are the documents that have
//! it in any scored field, with its frequencies, for scoring. A *slot* is a document's number in the index.

use super::postings::{ImpactLists, Impacts, Postings};
use super::score::Form;
use super::source::GAP;
use super::text::{Stemming, stem};
use crate::table::footprint::block;
use crate::table::prefetch::Lines;
use quorate_learn::nearest::Pages;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

const LISTS_PER_PAGE: usize = 512;
/// After this many changes of postings, the memory of the next page of lists is measured again. That costs
/// less than tracking each change.
const CHANGES_PER_MEASUREMENT: u32 = 1024;
/// The bytes of a term's entry in `Dictionary::ids`, and of the reference counts before its text.
const ID_BYTES: usize = 36 + 16;

/// A word or a tag.
pub(super) type Term = Arc<[u8]>;

/// The text of a term, and its stem.
#[derive(Clone, Default)]
pub(super) struct Word {
    /// `None` for an unused id.
    pub text: Option<Term>,
    /// The id of the word's stem. Set while a field with stemming has the word.
    pub stem: Option<u32>,
}

/// The document lists of one term.
#[derive(Clone, Default)]
pub(super) struct Lists {
    /// The number of words that have this term as their stem.
    pub stemmed: u32,
    pub is_stopword: bool,
    /// Whether the term needs its own list of impacts. Otherwise its postings in `Dictionary::scored_field`
    /// serve as that list, because they hold the same documents.
    pub has_own_impacts: bool,
    /// Sorted by field.
    pub uses: SmallVec<[Use; 1]>,
    /// Indexed by `Form`.
    pub impacts: [Option<Box<ImpactLists>>; 2],
}

/// A term in one field.
#[derive(Clone, Default)]
pub(super) struct Use {
    pub field: u16,
    pub is_stemmed: bool,
    /// How often the term occurs in the field as a word.
    pub occurrences: u64,
    /// The documents that have the term as a stem. Without stemming, a word is its own stem.
    pub postings: Postings,
}

impl Lists {
    fn allocated_bytes(&self) -> usize {
        let uses = if self.uses.spilled() { self.uses.capacity() * size_of::<Use>() } else { 0 };
        uses + self.uses.iter().map(|it| it.postings.allocated_bytes()).sum::<usize>()
            + self.impacts.iter().flatten().map(|it| it.allocated_bytes()).sum::<usize>()
    }

    fn of(&self, field: usize) -> Option<&Use> {
        self.uses.get(self.uses.binary_search_by_key(&field, |it| it.field.into()).ok()?)
    }

    #[inline]
    fn of_mut(&mut self, field: usize) -> &mut Use {
        let at = self.uses.binary_search_by_key(&field, |it| it.field.into()).unwrap_or_else(|at| {
            self.uses.insert(at, Use { field: field as u16, ..Use::default() });
            at
        });
        &mut self.uses[at]
    }
}

pub(crate) struct Dictionary {
    /// A B-tree, because a hash table would pause the shard when it grows.
    ids: BTreeMap<Term, u32>,
    /// The text and the stem of each id.
    pub(super) words: Pages<Word>,
    /// The lists of each id, in pages of `LISTS_PER_PAGE`, so that growing does not pause the shard either.
    /// The image of an index that is being saved shares the pages until they change.
    pub(super) lists: Vec<Arc<Vec<Lists>>>,
    /// All ids are below this.
    pub(super) end: u32,
    /// The ids below `end` that can be reused.
    free: Vec<u32>,
    /// The field that scores depend on, if there is only one. Most of its words then need one list of documents, not two.
    scored_field: Option<usize>,
    /// Invariant: the memory of the terms' texts and of `ids`.
    term_bytes: usize,
    /// The heap memory of each page of `lists` when it was last measured. `list_bytes` is the sum.
    page_bytes: Vec<usize>,
    list_bytes: usize,
    /// The number of changes of postings so far. It determines which page is measured next.
    changes: u32,
}

impl Dictionary {
    pub fn new(scored_field: Option<usize>) -> Dictionary {
        let (words, lists) = (Pages::new(1, 8 << 10), Vec::new());
        Dictionary {
            ids: BTreeMap::new(),
            words,
            lists,
            end: 0,
            free: Vec::new(),
            scored_field,
            term_bytes: 0,
            page_bytes: Vec::new(),
            list_bytes: 0,
            changes: 0,
        }
    }

    /// The approximate memory of the dictionary.
    pub fn bytes(&self) -> usize {
        self.end as usize * (size_of::<Word>() + size_of::<Lists>()) + self.term_bytes + self.list_bytes
    }

    /// Measures the next page in rotation, and the pages that have new terms.
    #[cold]
    pub(super) fn measure(&mut self) {
        if self.lists.is_empty() {
            return;
        }
        let next_page = (self.changes / CHANGES_PER_MEASUREMENT) as usize % self.lists.len();
        let unmeasured = self.page_bytes.len().saturating_sub(1)..self.lists.len();
        self.page_bytes.resize(self.lists.len(), 0);
        for page in unmeasured.chain([next_page]) {
            let bytes = self.lists[page].iter().map(Lists::allocated_bytes).sum();
            self.list_bytes = self.list_bytes + bytes - std::mem::replace(&mut self.page_bytes[page], bytes);
        }
    }

    pub fn id(&self, text: &[u8]) -> Option<u32> {
        self.ids.get(text).copied()
    }

    #[inline]
    fn word(&self, id: u32) -> &Word {
        &self.words.get(id).expect("the id is in use")[0]
    }
    #[inline]
    fn lists(&self, id: u32) -> &Lists {
        &self.lists[id as usize / LISTS_PER_PAGE][id as usize % LISTS_PER_PAGE]
    }
    #[inline]
    pub(super) fn lists_mut(&mut self, id: u32) -> &mut Lists {
        &mut Arc::make_mut(&mut self.lists[id as usize / LISTS_PER_PAGE])[id as usize % LISTS_PER_PAGE]
    }
    /// Extends `lists` to hold this id.
    fn reserve(&mut self, id: u32) {
        while self.end <= id {
            if (self.end as usize).is_multiple_of(LISTS_PER_PAGE) {
                self.lists.push(Arc::default());
            }
            Arc::make_mut(&mut self.lists[self.end as usize / LISTS_PER_PAGE]).push(Lists::default());
            self.end += 1;
        }
    }
    /// Starts loading what `count` and `set_impact` write for these terms, so that their cache misses overlap.
    #[inline]
    pub fn prefetch(&self, ids: impl Iterator<Item = u32> + Clone) {
        ids.clone().for_each(|id| Lines::of(self.lists(id)).prefetch());
        for lists in ids.map(|id| self.lists(id)) {
            lists.uses.first().into_iter().for_each(|it| it.postings.prefetch());
            lists.impacts[0].iter().for_each(|it| Lines::of(&**it).prefetch_first());
        }
    }
    #[inline]
    pub fn text(&self, id: u32) -> &Term {
        self.word(id).text.as_ref().expect("the id is in use")
    }
    #[inline]
    pub fn is_stopword(&self, id: u32) -> bool {
        self.lists(id).is_stopword
    }
    /// The stem of a word of a field with stemming.
    #[inline]
    pub fn stem(&self, id: u32) -> u32 {
        self.word(id).stem.expect("such a word has a stem")
    }

    fn intern(&mut self, text: &[u8], is_stopword: &dyn Fn(&[u8]) -> bool) -> u32 {
        self.id(text).unwrap_or_else(|| {
            let id = self.free.pop().unwrap_or(self.end);
            self.restore(id, Word { text: Some(text.into()), stem: None }, is_stopword);
            id
        })
    }

    /// Adds a word if it is new, and returns its id. The caller must then `count` it.
    pub fn add(
        &mut self,
        text: &[u8],
        language: Option<Stemming>,
        is_stopword: &dyn Fn(&[u8]) -> bool,
    ) -> u32 {
        let id = self.intern(text, is_stopword);
        if language.is_some() && self.word(id).stem.is_none() {
            let stem = self.intern(&stem(language, text), is_stopword);
            self.words.get_mut(id)[0].stem = Some(stem);
            self.link_stem(id, stem);
        }
        id
    }

    /// Records that `stem` is the stem of the word `id`. It must not be called while a document is only
    /// partly counted.
    fn link_stem(&mut self, id: u32, stem: u32) {
        self.lists_mut(stem).stemmed += 1;
        for id in [id, stem].into_iter().filter(|_| stem != id) {
            if let Some(all) = self.shared_impacts(id).cloned() {
                self.lists_mut(id).impacts[Form::Word as usize].get_or_insert_default().all = all;
            }
            self.lists_mut(id).has_own_impacts = true;
        }
    }

    /// Assigns a word to an unused id.
    pub(super) fn restore(&mut self, id: u32, word: Word, is_stopword: &dyn Fn(&[u8]) -> bool) {
        self.reserve(id.max(word.stem.unwrap_or(0)));
        let Some(text) = &word.text else { return self.free.push(id) };
        let (has_own_impacts, lists) =
            (self.scored_field.is_none() || text.is_empty() || **text == *GAP, self.lists_mut(id));
        lists.is_stopword = is_stopword(text);
        lists.has_own_impacts |= has_own_impacts || lists.is_stopword;
        self.ids.insert(text.clone(), id);
        self.term_bytes += ID_BYTES + block(text.len());
        word.stem.into_iter().for_each(|stem| self.link_stem(id, stem));
        self.words.get_mut(id)[0] = word;
    }

    /// Adds the occurrences of a word in a document, or removes them if `occurrences` is negative. Returns
    /// whether the field has gained or lost the word.
    #[inline]
    pub fn count(
        &mut self,
        (field, is_stemmed): (usize, bool),
        slot: u32,
        id: u32,
        occurrences: i64,
    ) -> bool {
        let stem = if is_stemmed { self.stem(id) } else { id };
        let own = self.lists_mut(id).of_mut(field);
        let before = own.occurrences;
        (own.occurrences, own.is_stemmed) = (before.wrapping_add_signed(occurrences), is_stemmed);
        let has_changed = before == 0 || own.occurrences == 0;
        let of_stem = if stem == id { own } else { self.lists_mut(stem).of_mut(field) };
        of_stem.postings.set(slot, 0 < occurrences);
        self.changes = self.changes.wrapping_add(1);
        if self.changes.is_multiple_of(CHANGES_PER_MEASUREMENT) {
            self.measure();
        }
        has_changed
    }

    /// Adds a document to a term's impacts if `is_member`, and otherwise removes it. `form` says whether the
    /// term counts as a word or as a stem.
    #[inline]
    pub(super) fn set_impact(&mut self, (form, id): (Form, u32), slot: u32, frequency: u64, is_member: bool) {
        let Lists { impacts, has_own_impacts, .. } = self.lists_mut(id);
        let impacts = &mut impacts[form as usize];
        if *has_own_impacts {
            impacts.get_or_insert_default().all.set(slot, is_member);
        }
        if 1 < frequency {
            impacts.get_or_insert_default().set_frequent(slot, frequency, is_member);
        }
        impacts.take_if(|impacts| !is_member && impacts.all.is_empty() && impacts.frequent.is_empty());
    }

    /// Frees a word whose occurrences were removed, and its stem, unless they are still in use.
    pub fn collect(&mut self, id: u32) {
        let lists = self.lists_mut(id);
        lists.uses.retain(|it| 0 < it.occurrences || !it.postings.is_empty());
        let needs_stem = lists.uses.iter().any(|it| it.is_stemmed && 0 < it.occurrences);
        if let Some(stem) = self.word(id).stem.filter(|_| !needs_stem) {
            self.words.get_mut(id)[0].stem = None;
            self.lists_mut(stem).stemmed -= 1;
            self.collect(stem);
        }
        let lists = self.lists(id);
        if lists.uses.is_empty() && lists.stemmed == 0 && self.word(id).text.is_some() {
            let text = self.words.get_mut(id)[0].text.take().expect("it was just checked");
            *self.lists_mut(id) = Lists::default();
            self.ids.remove(&text);
            self.term_bytes -= ID_BYTES + block(text.len());
            self.free.push(id);
        }
    }

    fn postings_of(&self, field: usize, id: u32) -> Option<&Postings> {
        Some(&self.lists(id).of(field)?.postings).filter(|postings| !postings.is_empty())
    }

    /// The documents that have a stem or a tag in a field.
    pub fn postings(&self, field: usize, stem: &[u8]) -> Option<&Postings> {
        self.postings_of(field, self.id(stem)?)
    }

    /// The postings that also serve as the term's impacts, if it has no list of its own for those.
    fn shared_impacts(&self, id: u32) -> Option<&Postings> {
        self.postings_of(self.scored_field.filter(|_| !self.lists(id).has_own_impacts)?, id)
    }

    pub(super) fn impacts(&self, form: Form, id: u32) -> Option<Impacts<'_>> {
        let own = self.lists(id).impacts[form as usize].as_deref();
        let all = self.shared_impacts(id).filter(|_| form == Form::Word).or(own.map(|own| &own.all))?;
        Some(Impacts { all, frequent: own.map_or(&[], |own| &own.frequent) })
    }

    /// The terms from a bound on, with their ids.
    pub fn from(&self, from: Bound<&[u8]>) -> impl Iterator<Item = (&Term, u32)> {
        self.ids.range::<[u8], _>((from, Bound::Unbounded)).map(|(text, id)| (text, *id))
    }

    /// The words of a field that begin with `prefix`, each with the postings of its stem.
    pub fn with_prefix<'a>(
        &'a self,
        field: usize,
        prefix: &'a [u8],
    ) -> impl Iterator<Item = (&'a Term, &'a Postings)> {
        let terms = self.from(Bound::Included(prefix)).take_while(move |(text, _)| text.starts_with(prefix));
        terms.filter_map(move |(text, id)| {
            let own = self.lists(id).of(field).filter(|it| 0 < it.occurrences)?;
            Some((text, self.postings_of(field, if own.is_stemmed { self.stem(id) } else { id })?))
        })
    }
}
