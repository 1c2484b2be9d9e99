//! [`Writer`]: changes a hash in any of its storage forms, and converts it to another form when needed. A small hash is one record (`Fields`). A large one is a collection, which is a tree of pages (`Paged`), and so is one whose fields have deadlines (`Expiring`).

use super::deadlines::{self};
use super::{FIELDS, Hash};
use crate::commands::state::State;
use crate::commands::types::collection::editor::Editor;
use crate::commands::views::hash::Expiring;
use crate::error::{CommandError, Outcome};
use crate::table::collection::{Key, Type};
use crate::table::fields::{Fields, ORDERED_MAX};
use crate::table::locator::Locator;
use crate::table::record::{Record, View};
use quorate_core::base::{Arrange, Stamp, level};
use quorate_resp::events::Class;

/// A hash becomes a collection if it has several fields and a larger logical size than this, or more than
/// `ORDERED_MAX` fields. Changing either limit needs a new feature level.
const RECORD_BYTES_MAX: u64 = 256 << 10;

/// What setting a field does to its deadline.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Expiry {
    Keep,
    Clear,
    At(Stamp),
}

/// The storage form, as in `Hash`. A key that does not exist counts as `Fields`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Fields,
    Paged,
    Expiring,
}

/// Changes the hash at a key, which may not exist yet.
pub(super) struct Writer<'k> {
    record: Locator<'k>,
    form: Form,
    /// Whether the command has reported that it replaced an expired field.
    has_reported_expiry: bool,
}

impl<'k> Writer<'k> {
    pub fn open(state: &mut State, key: &'k [u8]) -> Result<Writer<'k>, CommandError> {
        let (place, found) = state.settle(key);
        let form = match found.map(Record::view) {
            None | Some(View::Hash(_)) => Form::Fields,
            Some(View::Collection(collection)) if collection.kind() == Type::Hash => {
                if collection.meta.is_empty() { Form::Paged } else { Form::Expiring }
            }
            Some(_) => return Err(CommandError::WrongType),
        };
        Ok(Writer { record: Locator::new(&mut state.table, place, key), form, has_reported_expiry: false })
    }

    /// The hash as it is now. It may be empty.
    pub fn read<'s>(&self, state: &'s State) -> Option<Hash<'s>> {
        Hash::of(&state.table, self.record.find(&state.table)?, state.now)
    }

    /// Sets a field, and creates the hash if needed. Returns true if the field is new.
    pub fn put(
        &mut self,
        state: &mut State,
        name: &[u8],
        value: &[u8],
        expiry: Expiry,
    ) -> Result<bool, CommandError> {
        let Locator { key, place, .. } = self.record;
        match (self.form, expiry) {
            (Form::Expiring, _) | (_, Expiry::At(_)) => return self.put_expiring(state, name, value, expiry),
            (Form::Paged, _) => return Ok(self.edit(state)?.put(FIELDS, Key::hashed(name), value)),
            (Form::Fields, _) => {}
        }
        let mark = state.table.field_mark(name);
        let set = |record: &mut Record| {
            let fields = record.fields_mut().expect("`open` has checked the type");
            let is_new = fields.set(mark, name, value);
            (is_new, ORDERED_MAX < fields.len() || (1 < fields.len() && RECORD_BYTES_MAX < fields.weight()))
        };
        let Some((is_new, is_large)) = self.record.update(&mut state.table, set) else {
            let mut fields = Fields::default();
            fields.set(mark, name, value);
            state.table.insert(place, Record::hash(place.mark, key, fields, Stamp::ZERO));
            return Ok(true);
        };
        if is_large && level::V3 <= state.level {
            self.convert(state);
        }
        Ok(is_new)
    }

    #[inline(never)]
    fn put_expiring(
        &mut self,
        state: &mut State,
        name: &[u8],
        value: &[u8],
        expiry: Expiry,
    ) -> Result<bool, CommandError> {
        self.allow_deadlines(state);
        let (mut editor, key) = (self.edit(state)?, Key::hashed(name));
        let hash = Expiring::new(editor.read(), editor.state.now);
        let (old, is_expired) = (hash.deadline(key), hash.is_expired(key));
        let new = match expiry {
            Expiry::At(deadline) => deadline,
            Expiry::Keep if !is_expired => old,
            Expiry::Keep | Expiry::Clear => Stamp::ZERO,
        };
        let is_new = editor.put(FIELDS, key, value);
        deadlines::change(&mut editor, key, old, new);
        if is_expired && !std::mem::replace(&mut self.has_reported_expiry, true) {
            state.notify(Class::Hash, "hexpired", self.record.key);
        }
        Ok(is_new || is_expired)
    }

    /// Changes the deadline of a visible field. Zero stands for none.
    pub fn set_deadline(&mut self, state: &mut State, name: &[u8], from: Stamp, to: Stamp) -> Outcome {
        self.allow_deadlines(state);
        deadlines::change(&mut self.edit(state)?, Key::hashed(name), from, to);
        Ok(())
    }

    /// Returns true if the field was visible. The hash may be empty afterwards, so `finish_removal` must follow.
    pub fn remove(&mut self, state: &mut State, name: &[u8]) -> Result<bool, CommandError> {
        match self.form {
            Form::Expiring => return self.remove_expiring(state, name),
            Form::Paged => return Ok(self.edit(state)?.remove(FIELDS, Key::hashed(name))),
            Form::Fields => {}
        }
        // Every update counts as a change for WATCH, so skip it if the field is missing.
        if !state.table.watches().is_empty() && self.read(state).and_then(|hash| hash.get(name)).is_none() {
            return Ok(false);
        }
        let mark = state.table.field_mark(name);
        let remove =
            |record: &mut Record| record.fields_mut().is_some_and(|fields| fields.remove(mark, name));
        Ok(self.record.update(&mut state.table, remove) == Some(true))
    }

    #[inline(never)]
    fn remove_expiring(&mut self, state: &mut State, name: &[u8]) -> Result<bool, CommandError> {
        let (mut editor, key) = (self.edit(state)?, Key::hashed(name));
        let hash = Expiring::new(editor.read(), editor.state.now);
        let deadline = hash.deadline(key);
        let is_removed = !hash.is_expired(key) && editor.remove(FIELDS, key);
        if is_removed {
            deadlines::change(&mut editor, key, deadline, Stamp::ZERO);
        }
        Ok(is_removed)
    }

    /// Reports that fields were deleted, and deletes the key if no visible one is left.
    pub fn finish_removal(self, state: &mut State) {
        let Locator { key, place, .. } = self.record;
        state.notify(Class::Hash, "hdel", key);
        if self.read(state).is_none_or(|hash| hash.len() == 0) {
            state.table.remove(place, key);
            state.notify(Class::Generic, "del", key);
        }
    }

    fn edit<'s>(&self, state: &'s mut State) -> Result<Editor<'s>, CommandError>
    where
        'k: 's,
    {
        state.table.relieve();
        Editor::reopen(state, self.record, Type::Hash)
    }

    /// Converts the hash to the form in which fields can have deadlines.
    fn allow_deadlines(&mut self, state: &mut State) {
        if self.form == Form::Fields && self.record.find(&state.table).is_some() {
            self.convert(state);
        }
        self.form = Form::Expiring;
    }

    /// Moves the fields into a collection. Only a hash that was written below feature level 3 can have many.
    #[cold]
    fn convert(&mut self, state: &mut State) {
        let record = state.table.take(self.record.place, self.record.key).expect("the hash exists");
        let deadline = record.deadline();
        let fields = record.into_fields().expect("`open` has checked the type");
        let mut sorted: Vec<_> = fields.items().iter().map(|f| (Key::hashed(f.name()), f.value())).collect();
        sorted.arrange_by_key(|(key, _)| *key);
        let mut editor = Editor::replacing(state, self.record.key, Type::Hash);
        sorted.into_iter().for_each(|(key, value)| _ = editor.add(FIELDS, key, value));
        state.put_deadline(self.record.place, self.record.key, deadline);
        self.form = Form::Paged;
    }
}
