//! Checks the memory limits for new models and vectors, from feature level 4 on. A model reserves the memory
//! for its open and retained rounds when it is created.

use crate::commands::state::State;
use crate::commands::state::memory::Limit;
use crate::error::{CommandError, Outcome};
use crate::table::model::{FIELD_BYTES, Model, Settings, reservation};
use crate::table::record::{Kind, Record, View};
use quorate_core::base::level;

/// Fails unless a further model can reserve this many bytes.
pub(super) fn admit_model(state: &State, bytes: u64) -> Outcome {
    if state.entry.memory_max == 0 || state.level < level::V4 {
        return Ok(());
    }
    let free = |limit: Limit| limit.free(state.level).min(limit.bytes.saturating_sub(limit.reserved.total));
    let Some(limit) = state.find_limit(|limit| free(limit) < bytes) else { return Ok(()) };
    Err(CommandError::limit(format!(
        "{} (The model needs {bytes} bytes for its open and retained rounds, and {} of {} are free; lower DIM, WORKERS or STALENESS, \
         delete keys, or raise the limit.)",
        state.out_of_memory(),
        free(limit),
        limit.bytes
    )))
}

/// Fails if a vector has neither reserved nor free memory. `is_early` says that its round is not open yet.
pub(super) fn admit_vector(state: &State, settings: &Settings, is_early: bool) -> Outcome {
    // The chunks of an uploaded vector are already counted.
    let growth = if state.entry.staged.is_some() { FIELD_BYTES } else { settings.vector_bytes() };
    let refuses = |limit: Limit| (is_early || !limit.covers_models()) && limit.free(state.level) < growth;
    if state.entry.memory_max != 0 && level::V4 <= state.level && state.find_limit(refuses).is_some() {
        return Err(state.out_of_memory());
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
