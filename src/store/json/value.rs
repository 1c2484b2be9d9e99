//! [`Json`]: a parsed JSON value whose objects keep the order of their members.

use crate::error::CommandError;
use indexmap::IndexMap;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

/// Arrays and objects within each other. This is also the limit of the parser, so every stored document can be read again.
pub(super) const DEPTH_MAX: usize = 127;

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Json {
    Null,
    Bool(bool),
    /// Invariant: it fits an `i64` or a `u64`.
    Integer(i128),
    /// Invariant: finite.
    Float(f64),
    String(String),
    Array(Vec<Json>),
    Object(Box<IndexMap<String, Json>>),
}

/// The whitespace of `JSON.GET`. The default is none.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Style<'a> {
    pub indent: &'a [u8],
    pub newline: &'a [u8],
    pub space: &'a [u8],
}

pub(super) fn too_deep() -> CommandError {
    CommandError::text(format!("ERR JSON is nested deeper than {DEPTH_MAX} levels; flatten the document"))
}

impl Json {
    pub fn parse(text: &[u8]) -> Result<Json, CommandError> {
        serde_json::from_slice(text).map_err(|error| match error.to_string() {
            cause if cause.starts_with("recursion limit") => too_deep(),
            cause => CommandError::text(format!("ERR invalid JSON: {cause}")),
        })
    }
    pub fn as_f64(&self) -> Option<f64> {
        match self {
            Json::Integer(number) => Some(*number as f64),
            Json::Float(number) => Some(*number),
            _ => None,
        }
    }
    pub fn as_str(&self) -> Option<&str> {
        if let Json::String(text) = self { Some(text) } else { None }
    }
    /// The compact text.
    pub fn to_text(&self) -> String {
        let mut text = Text::new(Style::default(), usize::MAX);
        text.value(self);
        String::from_utf8_lossy(&text.bytes).into_owned()
    }

    /// The reply of `JSON.TYPE`.
    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Json::Null => "null",
            Json::Bool(_) => "boolean",
            Json::Integer(_) => "integer",
            Json::Float(_) => "number",
            Json::String(_) => "string",
            Json::Array(_) => "array",
            Json::Object(_) => "object",
        }
    }
    /// The element or member at this position.
    pub(super) fn child(&self, at: usize) -> Option<&Json> {
        match self {
            Json::Array(elements) => elements.get(at),
            Json::Object(members) => members.get_index(at).map(|(_, value)| value),
            _ => None,
        }
    }
    pub(super) fn children(&self) -> impl Iterator<Item = &Json> {
        (0..).map_while(|at| self.child(at))
    }
    /// The value that these positions lead to.
    pub(super) fn descend(&mut self, location: &[u32]) -> Option<&mut Json> {
        location.iter().try_fold(self, |value, at| match value {
            Json::Array(elements) => elements.get_mut(*at as usize),
            Json::Object(members) => members.get_index_mut(*at as usize).map(|(_, value)| value),
            _ => None,
        })
    }
    pub(super) fn depth(&self) -> usize {
        let is_container = matches!(self, Json::Array(_) | Json::Object(_));
        usize::from(is_container) + self.children().map(Json::depth).max().unwrap_or(0)
    }
    /// Applies a merge patch (RFC 7396).
    pub(super) fn merge(&mut self, patch: &Json) {
        let Json::Object(changes) = patch else { return self.clone_from(patch) };
        if !matches!(self, Json::Object(_)) {
            *self = Json::Object(Box::default());
        }
        let Json::Object(members) = self else { return };
        let mut removes = false;
        for (name, change) in changes.iter() {
            match change {
                Json::Null => removes |= members.contains_key(name),
                _ => members.entry(name.clone()).or_insert(Json::Null).merge(change),
            }
        }
        // One pass, because each single removal would shift the later members.
        if removes {
            members.retain(|name, _| changes.get(name) != Some(&Json::Null));
        }
    }
}

/// JSON text that is being written. Writing stops soon after `bytes` exceeds the limit.
pub(super) struct Text<'a> {
    pub bytes: Vec<u8>,
    style: Style<'a>,
    limit: usize,
    depth: usize,
}

impl<'a> Text<'a> {
    pub fn new(style: Style<'a>, limit: usize) -> Text<'a> {
        Text { bytes: Vec::new(), style, limit, depth: 0 }
    }
    pub fn is_too_long(&self) -> bool {
        self.limit < self.bytes.len()
    }
    pub fn value(&mut self, value: &Json) {
        match value {
            Json::Null => self.bytes.extend_from_slice(b"null"),
            Json::Bool(value) => self.scalar(value),
            Json::Integer(number) => self.scalar(number),
            Json::Float(number) => self.scalar(number),
            Json::String(text) => self.scalar(text),
            Json::Array(elements) => self.array(elements),
            Json::Object(members) => self.object(members.iter(), Text::value),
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
            text.scalar(&name.as_ref());
            text.bytes.push(b':');
            text.bytes.extend_from_slice(text.style.space);
            write(text, value);
        });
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

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Json, D::Error> {
        deserializer.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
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
        Ok(Json::Integer(number.into()))
    }
    fn visit_u64<E>(self, number: u64) -> Result<Json, E> {
        Ok(Json::Integer(number.into()))
    }
    fn visit_f64<E>(self, number: f64) -> Result<Json, E> {
        Ok(Json::Float(number))
    }
    fn visit_str<E>(self, text: &str) -> Result<Json, E> {
        Ok(Json::String(text.into()))
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Json, A::Error> {
        let mut elements = Vec::new();
        while let Some(element) = access.next_element()? {
            elements.push(element);
        }
        Ok(Json::Array(elements))
    }
    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Json, A::Error> {
        let mut members = IndexMap::new();
        while let Some((name, value)) = access.next_entry()? {
            members.insert(name, value);
        }
        Ok(Json::Object(Box::new(members)))
    }
}
