//! The memory that a model reserves, and the admission of models and vectors from feature level 4 on.

use super::layout::{META, Model, Settings};
use crate::blob::CHUNK_BYTES;
use crate::error::{CommandError, Outcome};
use crate::fields::{FIELD_OVERHEAD, Fields};
use crate::memory::{Limit, Reservation};
use crate::record::{Kind, Record, View};
use crate::state::State;
use quorate_core::base::level;

/// What a field takes beside its value, and a chunk beside its bytes, at most.
const FIELD_BYTES: u64 = FIELD_OVERHEAD + 32;
const CHUNK_OVERHEAD: u64 = 104;

impl Settings {
    fn vector_bytes(&self) -> u64 {
        let bytes = 4 * self.dimension as u64;
        FIELD_BYTES + bytes + CHUNK_OVERHEAD * bytes.div_ceil(CHUNK_BYTES as u64)
    }

    /// The logical bytes of the open round and the retained ones. Training can go on without vectors for later rounds.
    pub(super) fn reserved_bytes(&self) -> u64 {
        let versions = if self.rate.is_some() { self.retained() + 1 } else { 1 };
        let vectors = self.workers as u64 + self.retained() + versions + u64::from(self.momentum.is_some());
        vectors * self.vector_bytes() + (self.retained() + 1) * (FIELD_BYTES + self.round_bytes() as u64)
    }
}

/// `None` unless the record is a model.
#[inline]
pub(crate) fn reservation(record: &Record) -> Option<Reservation> {
    let View::Object(Kind::Model, fields) = record.view() else { return None };
    reservation_of(fields)
}

#[inline(never)]
fn reservation_of(fields: &Fields) -> Option<Reservation> {
    let settings = Model::of(fields)?.settings;
    let meta =
        fields.items().get(1).filter(|field| field.name() == META).map_or(0, |meta| meta.value().len());
    let in_chunks = fields.reference_count() as u64 * 4 * settings.dimension as u64;
    let total = settings.reserved_bytes();
    Some(Reservation { total, unused: total.saturating_sub(fields.weight() - meta as u64 + in_chunks) })
}

/// Fails unless a further model can reserve this many bytes.
pub(super) fn admit_model(state: &State, bytes: u64) -> Outcome {
    if state.memory_max == 0 || state.level < level::METERING {
        return Ok(());
    }
    let free = |limit: Limit| limit.free(state.level).min(limit.bytes.saturating_sub(limit.reserved.total));
    let Some(limit) = state.find_limit(|limit| free(limit) < bytes) else { return Ok(()) };
    Err(CommandError::text(format!(
        "{} (The model needs {bytes} bytes for its open and retained rounds, and {} of {} are free; lower DIM, WORKERS or STALENESS, \
         delete keys, or raise the limit.)",
        CommandError::OutOfMemory,
        free(limit),
        limit.bytes
    )))
}

/// Fails if a vector has neither reserved nor free memory. `is_early` says that its round is not open yet.
pub(super) fn admit_vector(state: &State, settings: &Settings, is_early: bool) -> Outcome {
    // The chunks of a staged vector count already.
    let growth = if state.staged.is_some() { FIELD_BYTES } else { settings.vector_bytes() };
    let refuses = |limit: Limit| (is_early || !limit.covers_models()) && limit.free(state.level) < growth;
    if state.memory_max != 0 && level::METERING <= state.level && state.find_limit(refuses).is_some() {
        return Err(CommandError::OutOfMemory);
    }
    Ok(())
}

/// Admits the copy of a record, if it is a model. The copy shares its vectors, but will aggregate them again.
pub(crate) fn admit_copy(state: &State, source: &Record, replaced: Option<&Record>) -> Outcome {
    let View::Object(Kind::Model, fields) = source.view() else { return Ok(()) };
    let Some(Model { settings, .. }) = Model::of(fields) else { return Ok(()) };
    let released = replaced.and_then(reservation).unwrap_or_default().total;
    admit_model(state, settings.reserved_bytes().saturating_sub(released))?;
    let inputs = fields.items().iter().filter(|field| super::vectors::is_input(field.name())).count();
    super::job::measure_rounds(
        state,
        &settings,
        inputs.div_ceil(settings.workers) as u64,
        settings.dimension,
    );
    Ok(())
}
