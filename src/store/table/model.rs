//! The record format of a *model*, a key that collects one vector from each worker per *round*, and
//! aggregates them for distributed training. Little endian, no padding.
//!
//! ```text
//! "m"               timer u64 · open round u64 · aggregated rounds u64 · opened at u64 · dimension u32 · workers u16 · faulty u16
//!                   · rule u8 · nnm u8 · native only u8 · staleness u8 · deadline u32 · clip f64 · rate f32 · momentum f32
//!                   · for each worker: client u8                                    (the first field, as `timers` requires)
//!                   · unless all three are 0: arc u8 · bucket - 1 u8 · trusted u8
//! "meta"            0 u8 · the bytes of the META option               (so that it cannot pass for a reference)
//! "r" · round u64   first vector at u64 · digest 32 · for each worker: fingerprint 16 · lag + 1 u8 · distance f64 · weight f64
//! ```
//!
//! The names are those of the options of `MODEL.CREATE`. Zeros stand for an absent value. `vectors` has the
//! other fields.

use super::fields::{FIELD_OVERHEAD, Fields};
use super::record::{Kind, Record, View};
use super::timers::Reservation;
use bytes::Buf;
use quorate_core::base::Stamp;
use quorate_learn::aggregate::{Pipeline, Rule};
use quorate_resp::blob::CHUNK_BYTES;

pub(crate) const HEADER: &[u8] = b"m";
pub(crate) const META: &[u8] = b"meta";
pub(crate) const HEADER_BYTES: usize = 64;
pub(crate) const ROUND_BYTES: usize = 40;
pub(crate) const WORKER_BYTES: usize = 33;
/// A model retains this many closed rounds, and `STALENESS` more.
const RETAINED: u64 = 8;

/// The options of `MODEL.CREATE`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Settings {
    pub dimension: usize,
    pub workers: usize,
    /// How the vectors of a round are aggregated.
    pub method: Pipeline,
    /// The learning rate. Without one, the parameters never change.
    pub rate: Option<f32>,
    pub momentum: Option<f32>,
    /// The time after which a round closes without the vectors of up to `faulty` workers.
    pub deadline_ms: Option<u32>,
    /// How many rounds late or early a vector may be pushed.
    pub staleness: u64,
    /// Only native clients may push.
    pub is_native_only: bool,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Model {
    pub settings: Settings,
    /// The log time from which the model has work, or zero.
    pub timer: Stamp,
    /// The lowest round that has not closed. `opened_at` is when the previous round closed.
    pub open: u64,
    pub opened_at: Stamp,
    /// The rounds below this one have an aggregate. Invariant: `aggregated <= open`, and between entries they
    /// are equal.
    pub aggregated: u64,
    /// The native client of each worker, or 0.
    pub clients: Vec<u8>,
}

impl Settings {
    /// The number of closed rounds that are kept.
    pub fn retained(&self) -> u64 {
        RETAINED + self.staleness
    }

    /// The length of a round's field.
    pub fn round_bytes(&self) -> usize {
        ROUND_BYTES + self.workers * WORKER_BYTES
    }
}

impl Model {
    /// `None` if the record is corrupt.
    pub fn of(fields: &Fields) -> Option<Model> {
        Model::decode(fields.items().first().filter(|header| header.name() == HEADER)?.value())
    }

    fn decode(bytes: &[u8]) -> Option<Model> {
        let (mut header, clients) = bytes.split_at_checked(HEADER_BYTES)?;
        let [timer, open, aggregated, opened_at] = [(); 4].map(|()| header.get_u64_le());
        let dimension = header.get_u32_le() as usize;
        let [workers, faulty] = [(); 2].map(|()| usize::from(header.get_u16_le()));
        let [rule, nnm, is_native_only, staleness] = [(); 4].map(|()| header.get_u8());
        let deadline_ms = Some(header.get_u32_le()).filter(|ms| *ms != 0);
        let clip = Some(header.get_f64_le()).filter(|clip| *clip != 0.0);
        let [rate, momentum] = [(); 2].map(|()| Some(header.get_f32_le()).filter(|value| *value != 0.0));
        let (clients, stages) = clients.split_at_checked(workers)?;
        let [arc, bucket, trusted] =
            if stages.is_empty() { [0; 3] } else { <[u8; 3]>::try_from(stages).ok()?.map(usize::from) };
        let (rule, nnm, arc) = (*Rule::ALL.get(usize::from(rule))?, nnm != 0, arc != 0);
        let method = Pipeline { rule, faulty, nnm, clip, arc, bucket: bucket + 1, seed: 0, trusted };
        let (staleness, is_native_only) = (staleness.into(), is_native_only != 0);
        let settings =
            Settings { dimension, workers, method, rate, momentum, deadline_ms, staleness, is_native_only };
        let is_valid = settings.check().is_ok();
        let (timer, opened_at, clients) = (Stamp(timer), Stamp(opened_at), clients.to_vec());
        (is_valid && aggregated <= open && open < NUMBER_MAX).then_some(Model {
            settings,
            timer,
            open,
            opened_at,
            aggregated,
            clients,
        })
    }

    /// The oldest retained round. With a learning rate, it is also the oldest retained version.
    pub fn oldest(&self) -> u64 {
        self.aggregated.saturating_sub(self.settings.retained())
    }

    /// The newest version of the parameters.
    pub fn version(&self) -> u64 {
        if self.settings.rate.is_some() { self.aggregated } else { 0 }
    }
}

/// An upper bound of a field's bytes in addition to its value. `CHUNK_OVERHEAD` is the same for a chunk.
pub(crate) const FIELD_BYTES: u64 = FIELD_OVERHEAD + 32;

const CHUNK_OVERHEAD: u64 = 104;

impl Settings {
    pub(crate) fn vector_bytes(&self) -> u64 {
        let bytes = 4 * self.dimension as u64;
        FIELD_BYTES + bytes + CHUNK_OVERHEAD * bytes.div_ceil(CHUNK_BYTES as u64)
    }

    /// The logical bytes of the open round and the retained ones. Training can go on without vectors for later rounds.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        let versions = if self.rate.is_some() { self.retained() + 1 } else { 1 };
        let vectors = self.workers as u64 + self.retained() + versions + u64::from(self.momentum.is_some());
        vectors * self.vector_bytes() + (self.retained() + 1) * (FIELD_BYTES + self.round_bytes() as u64)
    }
}

/// The memory that a model reserves. `None` unless the record is a model.
#[inline]
pub(crate) fn reservation(record: &Record) -> Option<Reservation> {
    let View::Object(Kind::Model, fields) = record.cached_view()? else { return None };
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

/// The largest round, version or timeout.
pub(crate) const NUMBER_MAX: u64 = i64::MAX as u64;
