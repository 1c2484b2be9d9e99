//! [`Json`]: a parsed JSON value whose objects keep the order of their members. It takes up to about 16 times the memory of its text.

use super::members::{LISTED_MAX, Member, Members};
use super::sparse::Sparse;
use crate::error::CommandError;
use indexmap::IndexMap;
use quorate_core::base::Arrange;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use std::ops::Range;

/// The maximum nesting depth of arrays and objects. This is also the limit of the parser, so every stored
/// document can be read again.
pub(crate) const DEPTH_MAX: usize = 127;

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Json {
    Null,
    Bool(bool),
    Integer(i64),
    /// Invariant: above `i64::MAX`.
    Unsigned(u64),
    /// Invariant: finite.
    Float(f64),
    String(Box<str>),
    Array(Vec<Json>),
    Object(Members),
    /// An array with gaps. This and the next two occur only in an `excerpt`.
    Sparse(Box<Sparse>),
    /// A value that has not been parsed, by its range in the stored text.
    Unread(Range<u32>),
    /// Consecutive members or elements that have not been parsed, by their range and their number.
    Gap(Range<u32>, u32),
}

const _: () = assert!(size_of::<Json>() <= 24);

/// The whitespace of `JSON.GET`. The default is none.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct Style<'a> {
    pub indent: &'a [u8],
    pub newline: &'a [u8],
    pub space: &'a [u8],
}

pub(crate) fn too_deep() -> CommandError {
    CommandError::text(format!("ERR JSON is nested deeper than {DEPTH_MAX} levels; flatten the document"))
}

impl Json {
    pub fn parse(text: &[u8]) -> Result<Json, CommandError> {
        let mut source = serde_json::Deserializer::from_slice(text);
        let parsed = Reader::default().deserialize(&mut source);
        parsed.and_then(|value| source.end().map(|()| value)).map_err(|error| match error.to_string() {
            cause if cause.starts_with("recursion limit") => too_deep(),
            cause => CommandError::text(format!("ERR invalid JSON: {cause}")),
        })
    }
    /// Parses the value with which the text begins, and returns it with its length.
    pub(super) fn parse_first(text: &[u8]) -> Option<(Json, usize)> {
        let mut source = serde_json::Deserializer::from_slice(text);
        let value = Reader::default().deserialize(&mut source).ok()?;
        Some((value, source.into_iter::<IgnoredAny>().byte_offset()))
    }
    pub(super) fn is_gap(&self) -> bool {
        matches!(self, Json::Gap(..))
    }
    /// The number of members or elements that this item of a container stands for.
    pub(super) fn stands_for(&self) -> usize {
        if let Json::Gap(_, count) = self { *count as usize } else { 1 }
    }
    pub fn as_f64(&self) -> Option<f64> {
        match self {
            Json::Integer(number) => Some(*number as f64),
            Json::Unsigned(number) => Some(*number as f64),
            Json::Float(number) => Some(*number),
            _ => None,
        }
    }
    pub fn as_str(&self) -> Option<&str> {
        if let Json::String(text) = self { Some(text) } else { None }
    }
    /// Serialises the value without whitespace.
    pub fn to_text(&self) -> String {
        let mut text = Text::new(Style::default(), usize::MAX);
        text.value(self);
        String::from_utf8_lossy(&text.bytes).into_owned()
    }

    /// Returns `None` unless `number` fits an `i64` or a `u64`.
    pub(crate) fn of_integer(number: i128) -> Option<Json> {
        number.try_into().map(Json::Integer).or(number.try_into().map(Json::Unsigned)).ok()
    }
    pub(crate) fn as_integer(&self) -> Option<i128> {
        match *self {
            Json::Integer(number) => Some(number.into()),
            Json::Unsigned(number) => Some(number.into()),
            _ => None,
        }
    }
    pub fn as_array(&self) -> Option<&[Json]> {
        if let Json::Array(elements) = self { Some(elements) } else { None }
    }
    /// Returns `None` unless the value is an array.
    pub(crate) fn array_len(&self) -> Option<usize> {
        match self {
            Json::Array(elements) => Some(elements.len()),
            Json::Sparse(sparse) => Some(sparse.len()),
            _ => None,
        }
    }
    /// The reply of `JSON.TYPE`.
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Json::Null => "null",
            Json::Bool(_) => "boolean",
            Json::Integer(_) | Json::Unsigned(_) => "integer",
            Json::Float(_) => "number",
            Json::String(_) => "string",
            Json::Array(_) | Json::Sparse(_) => "array",
            Json::Object(_) => "object",
            Json::Unread(_) | Json::Gap(..) => "unread",
        }
    }
    /// The element or member at this position.
    pub(crate) fn child(&self, at: usize) -> Option<&Json> {
        match self {
            Json::Array(elements) => elements.get(at),
            Json::Sparse(sparse) => sparse.get(at),
            Json::Object(members) => members.at(at).map(|(_, value)| value),
            _ => None,
        }
    }
    /// Returns `None` unless the value is an array or an object.
    pub(crate) fn child_count(&self) -> Option<usize> {
        match self {
            Json::Object(members) => Some(members.len()),
            _ => self.array_len(),
        }
    }
    pub(super) fn children(&self) -> impl Iterator<Item = &Json> {
        (0..).map_while(|at| self.child(at))
    }
    /// The value that these positions lead to.
    pub(crate) fn descend(&mut self, location: &[u32]) -> Option<&mut Json> {
        location.iter().try_fold(self, |value, at| match value {
            Json::Array(elements) => elements.get_mut(*at as usize),
            Json::Sparse(sparse) => sparse.get_mut(*at as usize),
            Json::Object(members) => members.at_mut(*at as usize),
            _ => None,
        })
    }
    pub(crate) fn depth(&self) -> usize {
        let is_container = matches!(self, Json::Array(_) | Json::Object(_));
        usize::from(is_container) + self.children().map(Json::depth).max().unwrap_or(0)
    }
    /// Counts the nested values and member names. Each takes at least two bytes of text.
    pub(crate) fn item_count(&self) -> usize {
        let per_child = if matches!(self, Json::Object(_)) { 2 } else { 1 };
        self.children().map(|child| per_child + child.item_count()).sum()
    }
    /// Removes the children at these ascending positions in one pass, because each single removal would shift the later ones.
    pub(crate) fn remove_children(&mut self, positions: impl Iterator<Item = usize>) {
        if let Json::Sparse(sparse) = self {
            return sparse.remove(positions);
        }
        let (mut positions, mut all) = (positions.peekable(), 0..);
        let mut keeps = || all.next().is_some_and(|at| positions.next_if_eq(&at).is_none());
        match self {
            Json::Array(elements) => elements.retain(|_| keeps()),
            Json::Object(members) => members.retain(keeps),
            _ => {}
        }
    }
    /// Replaces a range of an array's elements.
    pub(crate) fn splice(&mut self, range: Range<usize>, new: Vec<Json>) {
        match self {
            Json::Array(elements) => {
                // Growing the array by doubling could double the memory of the whole document.
                if elements.capacity() < elements.len() + new.len() {
                    elements.reserve_exact(new.len() + elements.len() / 8);
                }
                elements.splice(range, new);
            }
            Json::Sparse(sparse) => sparse.splice(range, new),
            _ => {}
        }
    }
    /// Applies a merge patch (RFC 7396). Returns how many members were scanned to remove members, as a
    /// measure of the work.
    pub(crate) fn merge(&mut self, patch: Json) -> usize {
        let Json::Object(changes) = patch else {
            *self = patch;
            return 0;
        };
        if !matches!(self, Json::Object(_)) {
            *self = Json::Object(Members::default());
        }
        let Json::Object(members) = self else { return 0 };
        let (mut removed, mut passed) = (Vec::new(), 0);
        changes.for_each(|(name, change)| match change {
            Json::Null => removed.extend(members.position(&name)),
            _ => passed += members.entry(name).merge(change),
        });
        if !removed.is_empty() {
            passed += members.len();
            removed.arrange();
            self.remove_children(removed.into_iter());
        }
        passed
    }
}

/// JSON text that is being written. Writing stops soon after `bytes` exceeds the limit.
pub(crate) struct Text<'a> {
    pub bytes: Vec<u8>,
    /// What an excerpt has left unparsed: ranges of the stored text, each with its position in `bytes`.
    pub unread: Vec<(usize, Range<usize>)>,
    style: Style<'a>,
    limit: usize,
    depth: usize,
}

impl<'a> Text<'a> {
    pub fn new(style: Style<'a>, limit: usize) -> Text<'a> {
        Text { bytes: Vec::new(), unread: Vec::new(), style, limit, depth: 0 }
    }
    pub fn is_too_long(&self) -> bool {
        self.limit < self.bytes.len()
    }
    pub fn value(&mut self, value: &Json) {
        match value {
            Json::Null => self.bytes.extend_from_slice(b"null"),
            Json::Bool(value) => self.scalar(value),
            Json::Integer(number) => self.scalar(number),
            Json::Unsigned(number) => self.scalar(number),
            Json::Float(number) => self.scalar(number),
            Json::String(text) => self.scalar(text),
            Json::Array(elements) => self.array(elements),
            Json::Object(members) => self.container(*b"{}", members.iter(), |text, (name, value)| {
                if !value.is_gap() {
                    text.label(name);
                }
                text.value(value);
            }),
            Json::Sparse(sparse) => self.array(sparse.items()),
            Json::Unread(range) | Json::Gap(range, _) => {
                self.unread.push((self.bytes.len(), range.start as usize..range.end as usize));
            }
        }
    }
    pub fn array<'j>(&mut self, elements: impl IntoIterator<Item = &'j Json>) {
        self.container(*b"[]", elements, Text::value);
    }
    pub fn object<N: AsRef<str>, V>(
        &mut self,
        members: impl Iterator<Item = (N, V)>,
        write: impl Fn(&mut Self, V),
    ) {
        self.container(*b"{}", members, |text, (name, value)| {
            text.label(name.as_ref());
            write(text, value);
        });
    }

    fn label(&mut self, name: &str) {
        self.scalar(&name);
        self.bytes.push(b':');
        self.bytes.extend_from_slice(self.style.space);
    }
    fn container<T>(
        &mut self,
        [open, close]: [u8; 2],
        items: impl IntoIterator<Item = T>,
        write: impl Fn(&mut Self, T),
    ) {
        self.bytes.push(open);
        self.depth += 1;
        let mut is_empty = true;
        for item in items {
            if self.is_too_long() {
                break;
            }
            if !std::mem::take(&mut is_empty) {
                self.bytes.push(b',');
            }
            self.break_line();
            write(self, item);
        }
        self.depth -= 1;
        if !is_empty && !self.is_too_long() {
            self.break_line();
        }
        self.bytes.push(close);
    }
    fn break_line(&mut self) {
        self.bytes.extend_from_slice(self.style.newline);
        if !self.style.indent.is_empty() {
            (0..self.depth).for_each(|_| self.bytes.extend_from_slice(self.style.indent));
        }
    }
    fn scalar(&mut self, value: &impl serde::Serialize) {
        serde_json::to_writer(&mut self.bytes, value).expect("writing a scalar to memory cannot fail");
    }
}

/// Collects the first children of each open container on a stack, so that a small container gets one allocation of its exact size.
#[derive(Default)]
struct Reader {
    elements: Vec<Json>,
    members: Vec<Member>,
}

const STACKED_ELEMENTS_MAX: usize = 256;

impl<'de> DeserializeSeed<'de> for &mut Reader {
    type Value = Json;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Json, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Reader {
    type Value = Json;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a JSON value")
    }
    fn visit_unit<E>(self) -> Result<Json, E> {
        Ok(Json::Null)
    }
    fn visit_bool<E>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Bool(value))
    }
    fn visit_i64<E>(self, number: i64) -> Result<Json, E> {
        Ok(Json::Integer(number))
    }
    fn visit_u64<E>(self, number: u64) -> Result<Json, E> {
        Ok(number.try_into().map_or(Json::Unsigned(number), Json::Integer))
    }
    fn visit_f64<E>(self, number: f64) -> Result<Json, E> {
        Ok(Json::Float(number))
    }
    fn visit_str<E>(self, text: &str) -> Result<Json, E> {
        Ok(Json::String(text.into()))
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Json, A::Error> {
        let start = self.elements.len();
        for _ in 0..STACKED_ELEMENTS_MAX {
            match access.next_element_seed(&mut *self)? {
                Some(element) => self.elements.push(element),
                None => return Ok(Json::Array(self.elements.drain(start..).collect())),
            }
        }
        let mut elements: Vec<Json> = self.elements.drain(start..).collect();
        while let Some(element) = access.next_element_seed(&mut *self)? {
            elements.push(element);
        }
        elements.shrink_to_fit();
        Ok(Json::Array(elements))
    }
    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Json, A::Error> {
        let start = self.members.len();
        while self.members.len() - start <= LISTED_MAX {
            let Some(name) = access.next_key::<Box<str>>()? else {
                return Ok(Json::Object(Members::Listed(self.members.drain(start..).collect())));
            };
            let value = access.next_value_seed(&mut *self)?;
            match self.members[start..].iter_mut().find(|member| member.0 == name) {
                Some(member) => member.1 = value,
                None => self.members.push((name, value)),
            }
        }
        let mut members: IndexMap<_, _> = self.members.drain(start..).collect();
        while let Some(name) = access.next_key()? {
            members.insert(name, access.next_value_seed(&mut *self)?);
        }
        members.shrink_to_fit();
        Ok(Json::Object(Members::Hashed(Box::new(members))))
    }
}
