//! The vectors of a model. Each is a field of its record, which holds the values or a reference to their chunks (`blob`).

use super::access::field;
use super::error::ModelError;
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::state::builder::Builder;
use crate::commands::state::model::Vector;
use crate::commands::types::blob::{CHUNK_BYTES, put_chunk};
use crate::commands::views::blob::Value;
use crate::table::record::Kind;
use quorate_core::base::level;
use quorate_learn::aggregate::check_bytes;
use quorate_resp::blob::Reference;

/// The number of values in a chunk, the unit in which vectors are read and written.
pub(super) const CHUNK_VALUES: usize = CHUNK_BYTES / 4;
const INLINE_INPUT_BYTES_MAX: usize = 1024;
static ZEROS: [u8; CHUNK_BYTES] = [0; _];

impl Vector {
    /// The name of its field: a letter, the round or version as u64, and the worker as u8.
    fn name(self) -> [u8; 10] {
        let (letter, number, worker) = match self {
            Vector::Input { round, worker } => (b'i', round, worker as u8),
            Vector::Aggregate(round) => (b'a', round, 0),
            Vector::Parameters(version) => (b'p', version, 0),
            Vector::Velocity(version) => (b'v', version, 0),
        };
        let mut name = [letter; 10];
        name[1..9].copy_from_slice(&number.to_le_bytes());
        name[9] = worker;
        name
    }
}

/// An argument that has the model's length and only finite values.
pub(super) struct Checked<'a> {
    argument: &'a [u8],
    /// Tells a repeated vector from a different one after the vector itself is freed.
    pub fingerprint: [u8; 16],
}

/// Models exist only at a feature level that has large values.
fn value_of(stored: &[u8]) -> Value<'_> {
    Value::of(stored, level::V3)
}

pub(super) fn check<'a>(
    state: &State,
    argument: &'a [u8],
    dimension: usize,
) -> Result<Checked<'a>, ModelError> {
    let (value, mut hasher) = (value_of(argument), blake3::Hasher::new());
    if value.len() != 4 * dimension {
        return Err(ModelError::Length { found: value.len(), dimension });
    }
    for (index, chunk) in value.chunks(&state.table).enumerate() {
        check_bytes(chunk, index * CHUNK_VALUES).map_err(ModelError::Aggregation)?;
        hasher.update(chunk);
    }
    let fingerprint = *hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes");
    Ok(Checked { argument, fingerprint })
}

pub(super) fn put(state: &mut State, key: &[u8], vector: Vector, Checked { argument, .. }: Checked<'_>) {
    if matches!(vector, Vector::Input { .. }) {
        remove(state, key, vector);
    }
    let stored = match (vector, value_of(argument)) {
        // Stored inline, the vectors would grow the record to megabytes, and a digest hashes a record in one
        // step.
        (Vector::Input { .. }, Value::Inline(bytes)) if INLINE_INPUT_BYTES_MAX < bytes.len() => {
            Reference::encode(bytes.chunks(CHUNK_BYTES).map(|chunk| put_chunk(state, chunk)))
        }
        (_, Value::Inline(bytes)) => {
            let mut builder = Builder::default();
            builder.push(state, bytes);
            builder.finish(state)
        }
        (_, Value::Large(_)) => argument.to_vec(),
    };
    state.put_object_field(key, Kind::Model, &vector.name(), &stored);
}

pub(super) fn put_built(state: &mut State, key: &[u8], vector: Vector, builder: Builder) {
    let stored = builder.finish(state);
    state.put_object_field(key, Kind::Model, &vector.name(), &stored);
}

/// Removes a vector. The chunks of an input or a velocity get no grace period, because no client can be
/// reading them.
pub(super) fn remove(state: &mut State, key: &[u8], vector: Vector) {
    let Some(stored) = field(state, key, &vector.name()) else { return };
    let chunks = Reference::parse(stored).map_or(0, Reference::count);
    state.remove_object_field(key, &vector.name());
    if matches!(vector, Vector::Input { .. } | Vector::Velocity(_)) {
        state.table.blobs_mut().forget_released(chunks);
    }
}

/// Returns a function that reads chunk `index`, of `values` values, from any vector of the model. A missing
/// vector, such as the first velocity, reads as zeros.
pub(super) fn chunks_at<'s>(
    state: &'s State,
    key: &[u8],
    index: usize,
    values: usize,
) -> impl Fn(Vector) -> &'s [u8] + use<'s> {
    let fields = state.look_object(key, Kind::Model).ok().flatten();
    move |vector| {
        let name = vector.name();
        let stored = fields.and_then(|fields| fields.get(state.table.field_mark(&name), &name));
        let chunk = stored.and_then(|stored| value_of(stored).chunk(&state.table, index));
        chunk.filter(|chunk| chunk.len() == 4 * values).unwrap_or(&ZEROS[..4 * values])
    }
}

/// Whether the field with this name holds a worker's vector.
pub(super) fn is_input(name: &[u8]) -> bool {
    name.starts_with(b"i")
}

pub(super) fn reply(
    state: &State,
    key: &[u8],
    vector: Vector,
    reply: &mut Reply<'_>,
) -> Result<(), ModelError> {
    reply.value(field(state, key, &vector.name()).ok_or(ModelError::Corrupt)?);
    Ok(())
}
