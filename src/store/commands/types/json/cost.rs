//! [`Cost`]: counts the work that a JSON command has done so far. Changing any number here needs a new feature level.
//!
//! A parsed document counts one unit of work per byte, and an argument a quarter of that. Either counts at
//! least 16 for each `[` and `{`. Scanned text counts a quarter of a unit per byte. So does the text that `splice` skips,
//! while an excerpt skips it for far less (`views::json::scan`).

use super::{Json, Path, Revision};
use crate::commands::state::State;
use crate::commands::syntax;
use crate::commands::views::blob::Value;
use crate::commands::views::json::excerpt::{Effort, WHOLE_BYTES_MAX, count_containers};
use crate::commands::views::json::level3;
use crate::commands::views::json::parser::Dialect;
use crate::commands::work::WORK_MAX;
use crate::error::{CommandError, Outcome};
use quorate_core::base::level;

/// Visiting a value costs as much as parsing this many bytes.
const VISIT_WORK: usize = 4;
/// The least work of parsing or copying an array or an object, however short its text is.
const CONTAINER_WORK: usize = 16;
/// An argument counts for less than a stored document, because its sender has already had to transmit its
/// bytes.
const ARGUMENT_BYTES_PER_WORK: usize = 4;
const SCANNED_BYTES_PER_WORK: usize = 4;
/// The work of keeping a piece of a text, in every step that goes through its reference.
const PIECE_WORK: usize = 8;
const PATH_BYTE_WORK: usize = 4;
/// The work that equals one unit of `Reply::looked_at`.
const LOOK_WORK: usize = 32;

/// A key and its document's new text.
type KeyedText<'a> = (&'a [u8], Revision);

/// How the search indexes charge for a write, between computing a document and storing it. `search` supplies the functions.
#[derive(Clone, Copy)]
pub(crate) struct Indexing {
    /// Whether an index charges for the key.
    pub is_charged_for: fn(&State, &[u8]) -> bool,
    /// Admits documents whose records grow by this many bytes. On success the caller must store them.
    pub admit: fn(&mut State, &[KeyedText<'_>], u64) -> Outcome,
}

pub(super) struct Cost {
    level: u64,
    pub indexing: Indexing,
    /// The number of values that paths have visited.
    pub visits: usize,
    /// The bytes of text that were put into documents, counting every copy.
    pub added_bytes: usize,
    /// The bytes of the stored documents that were parsed.
    parsed_bytes: usize,
    /// All work other than parsing stored documents and visiting values. Invariant: 0 below
    /// `level::V4`.
    other_work: usize,
}

impl Cost {
    pub fn new(level: u64, indexing: Indexing) -> Cost {
        Cost { level, indexing, visits: 0, added_bytes: 0, parsed_bytes: 0, other_work: 0 }
    }
    /// The work that a write adds to its log entry.
    pub fn work(&self) -> u64 {
        (self.parsed_bytes + self.other_work + VISIT_WORK * self.visits) as u64
    }
    /// The cost that a read adds to its reply, in the unit of `Reply::looked_at`.
    pub fn looks(&self) -> usize {
        (self.parsed_bytes + self.other_work) / LOOK_WORK + VISIT_WORK * self.visits / LOOK_WORK
    }

    pub fn add(&mut self, work: usize) {
        if Dialect::at(self.level) != Dialect::Level3 {
            self.other_work += work;
        }
    }
    pub fn parse_path(&mut self, text: &[u8]) -> Result<Path, CommandError> {
        self.add(PATH_BYTE_WORK * text.len());
        Path::parse(text, self.level)
    }
    /// Parses the path of a write. Like `parse_path`, but feature level 5 refuses a negated filter whose
    /// unknown operator was read as part of a name, because it would select and change every value. Later
    /// levels have `AmbiguousName` instead.
    pub fn parse_target(&mut self, text: &[u8]) -> Result<Path, CommandError> {
        let path = self.parse_path(text)?;
        if path.dialect == Dialect::Level3
            && self.level == level::V5
            && let Some(name) = level3::misread_condition(&path.segments)
        {
            return Err(CommandError::text(format!(
                "ERR invalid JSON path: '{}' is not a supported condition; if it is a name, write it as [\"name\"]",
                name.escape_debug()
            )));
        }
        Ok(path)
    }
    /// Whether this feature level still accepts syntax that only level 3 parses.
    pub fn accepts_level_3(&self) -> bool {
        syntax::accepts_level_3(self.level)
    }
    /// Counts the work of parsing an argument, and returns it. Each further copy of the argument costs that
    /// work again.
    pub fn add_argument(&mut self, text: &[u8]) -> usize {
        let work = (CONTAINER_WORK * count_containers(text)).max(text.len() / ARGUMENT_BYTES_PER_WORK);
        self.add(work);
        work
    }
    pub fn add_scan(&mut self, bytes: usize, members: usize) {
        self.add(bytes / SCANNED_BYTES_PER_WORK + VISIT_WORK * members);
    }
    pub fn copy(&mut self, document: &Json) -> Json {
        self.add(VISIT_WORK * document.item_count());
        document.clone()
    }
    pub fn add_revision(&mut self, new_bytes: usize, pieces: usize) {
        self.add(new_bytes / SCANNED_BYTES_PER_WORK + PIECE_WORK * pieces);
    }
    /// Whether commands parse only the parts of this text that they need.
    pub fn takes_excerpt_of(&self, text: Value<'_>) -> bool {
        level::V6 <= self.level && WHOLE_BYTES_MAX < text.len()
    }
    pub fn add_excerpt(&mut self, effort: Effort) -> Outcome {
        self.add(effort.scan_work);
        self.add_parsed(effort.parsed_bytes, effort.parsed_containers)
    }
    pub fn add_document(&mut self, text: &[u8]) -> Outcome {
        self.add_parsed(text.len(), count_containers(text))
    }
    fn add_parsed(&mut self, bytes: usize, containers: usize) -> Outcome {
        self.parsed_bytes += bytes;
        if WORK_MAX < self.parsed_bytes as u64 {
            return Err(CommandError::limit(format!(
                "ERR the documents exceed {WORK_MAX} bytes together; use fewer keys"
            )));
        }
        self.add((CONTAINER_WORK * containers).saturating_sub(bytes));
        Ok(())
    }
    /// Fails if a command on many keys has done too much work to go on to the next key.
    pub fn admit_next(&self) -> Outcome {
        let (work, limit) = (self.other_work as u64, 2 * WORK_MAX);
        if work <= limit {
            return Ok(());
        }
        Err(CommandError::limit(format!(
            "ERR the JSON values take at least {work} units of work, above the limit of {limit} for one command; use fewer keys"
        )))
    }
}
