//! The fields of a model's record. Little endian, no padding.
//!
//! ```text
//! "m"               timer u64 · open round u64 · aggregated rounds u64 · opened at u64 · dimension u32 · workers u16 · faulty u16
//!                   · rule u8 · nnm u8 · native only u8 · staleness u8 · deadline u32 · clip f64 · rate f32 · momentum f32
//!                   · for each worker: client u8                                    (the first field, as `timers` requires)
//! "meta"            0 u8 · the bytes of the META option               (so that it cannot pass for a reference)
//! "r" · round u64   first vector at u64 · digest 32 · for each worker: fingerprint 16 · lag + 1 u8 · distance f64 · weight f64
//! ```
//! Zeros stand for an absent value. `vectors` has the other fields.

use super::error::ModelError;
use crate::error::CommandError;
use crate::fields::Fields;
use crate::record::Kind;
use crate::state::State;
use bytes::{Buf, BufMut};
use quorate_core::base::Stamp;
use quorate_learn::aggregate::{Method, Rule};

const HEAD: &[u8] = b"m";
pub(super) const META: &[u8] = b"meta";
const HEAD_BYTES: usize = 64;
const ROUND_BYTES: usize = 40;
const WORKER_BYTES: usize = 33;
/// A model retains this many closed rounds, and `STALENESS` more.
const RETAINED: u64 = 8;

/// The options of `MODEL.CREATE`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Settings {
    pub dimension: usize,
    pub workers: usize,
    pub method: Method,
    pub rate: Option<f32>,
    pub momentum: Option<f32>,
    pub deadline_ms: Option<u32>,
    pub staleness: u64,
    /// Only native clients may push.
    pub is_native_only: bool,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) struct Model {
    pub settings: Settings,
    /// The log time from which the model has work, or zero.
    pub timer: Stamp,
    /// The lowest round that has not closed, and when the previous one did.
    pub open: u64,
    pub opened_at: Stamp,
    /// The rounds below it have an aggregate. Invariant: `aggregated <= open`, and between entries they are equal.
    pub aggregated: u64,
    /// The native client of each worker, or 0.
    pub clients: Vec<u8>,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) struct Round {
    /// When its first vector came, or zero.
    pub first_at: Stamp,
    /// The hash of the aggregate.
    pub digest: [u8; 32],
    pub workers: Vec<Contribution>,
}

#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(super) struct Contribution {
    /// Identifies the vector that the worker pushed for this round. A late one counts in a later round.
    pub fingerprint: Option<[u8; 16]>,
    /// Set if the worker has a vector in this round: by how many rounds it was late.
    pub lag: Option<u8>,
    pub distance: f64,
    pub weight: f64,
}

/// A field of the model at `key`.
pub(super) fn field<'s>(state: &'s State, key: &[u8], name: &[u8]) -> Option<&'s [u8]> {
    state.look_object(key, Kind::Model).ok()??.get(state.table.field_mark(name), name)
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
    pub fn load(state: &State, key: &[u8]) -> Result<Model, CommandError> {
        let fields = state.look_object(key, Kind::Model)?.ok_or(CommandError::NoSuchKey)?;
        Ok(Model::of(fields).ok_or(ModelError::Corrupt)?)
    }

    /// `None` if the record is corrupt.
    pub fn of(fields: &Fields) -> Option<Model> {
        Model::decode(fields.items().first().filter(|head| head.name() == HEAD)?.value())
    }

    /// Creates the record if there is none.
    pub fn save(&self, state: &mut State, key: &[u8]) {
        let Settings { method, .. } = self.settings;
        let (settings, mut out) = (&self.settings, Vec::with_capacity(HEAD_BYTES + self.clients.len()));
        [self.timer.0, self.open, self.aggregated, self.opened_at.0]
            .into_iter()
            .for_each(|n| out.put_u64_le(n));
        out.put_u32_le(settings.dimension as u32);
        out.put_u16_le(settings.workers as u16);
        out.put_u16_le(method.faulty as u16);
        out.put_slice(&[
            method.rule as u8,
            method.nnm.into(),
            settings.is_native_only.into(),
            settings.staleness as u8,
        ]);
        out.put_u32_le(settings.deadline_ms.unwrap_or(0));
        out.put_f64_le(method.clip.unwrap_or(0.0));
        out.put_f32_le(settings.rate.unwrap_or(0.0));
        out.put_f32_le(settings.momentum.unwrap_or(0.0));
        out.put_slice(&self.clients);
        state.put_object_field(key, Kind::Model, HEAD, &out);
    }

    fn decode(bytes: &[u8]) -> Option<Model> {
        let (mut head, clients) = bytes.split_at_checked(HEAD_BYTES)?;
        let [timer, open, aggregated, opened_at] = [(); 4].map(|()| head.get_u64_le());
        let dimension = head.get_u32_le() as usize;
        let [workers, faulty] = [(); 2].map(|()| usize::from(head.get_u16_le()));
        let [rule, nnm, is_native_only, staleness] = [(); 4].map(|()| head.get_u8());
        let deadline_ms = Some(head.get_u32_le()).filter(|ms| *ms != 0);
        let clip = Some(head.get_f64_le()).filter(|clip| *clip != 0.0);
        let [rate, momentum] = [(); 2].map(|()| Some(head.get_f32_le()).filter(|value| *value != 0.0));
        let method = Method { rule: *Rule::ALL.get(usize::from(rule))?, faulty, nnm: nnm != 0, clip };
        let (staleness, is_native_only) = (staleness.into(), is_native_only != 0);
        let settings =
            Settings { dimension, workers, method, rate, momentum, deadline_ms, staleness, is_native_only };
        let is_valid = settings.check().is_ok() && clients.len() == workers;
        let (timer, opened_at, clients) = (Stamp(timer), Stamp(opened_at), clients.to_vec());
        (is_valid && aggregated <= open && open < super::NUMBER_MAX).then_some(Model {
            settings,
            timer,
            open,
            opened_at,
            aggregated,
            clients,
        })
    }

    /// The oldest retained round, and with a rate the oldest retained version.
    pub fn oldest(&self) -> u64 {
        self.aggregated.saturating_sub(self.settings.retained())
    }

    /// The newest version of the parameters.
    pub fn version(&self) -> u64 {
        if self.settings.rate.is_some() { self.aggregated } else { 0 }
    }

    /// Fails unless the round or version is retained or lies in the future.
    pub fn check_retained(&self, what: &'static str, number: u64) -> Result<(), ModelError> {
        let oldest = self.oldest();
        if number < oldest { Err(ModelError::Dropped { what, number, oldest }) } else { Ok(()) }
    }

    /// A round without a field is empty.
    pub fn round(&self, state: &State, key: &[u8], number: u64) -> Round {
        let count = self.settings.workers;
        let bytes = field(state, key, &round_name(number));
        let Some(mut bytes) = bytes.filter(|bytes| bytes.len() == self.settings.round_bytes()) else {
            return Round {
                first_at: Stamp::ZERO,
                digest: [0; 32],
                workers: vec![Contribution::default(); count],
            };
        };
        let (first_at, mut digest) = (Stamp(bytes.get_u64_le()), [0; 32]);
        bytes.copy_to_slice(&mut digest);
        let contribution = |_| Contribution {
            fingerprint: Some(bytes.get_u128_le().to_le_bytes()).filter(|bytes| *bytes != [0; 16]),
            lag: bytes.get_u8().checked_sub(1),
            distance: bytes.get_f64_le(),
            weight: bytes.get_f64_le(),
        };
        Round { first_at, digest, workers: (0..count).map(contribution).collect() }
    }
}

fn round_name(number: u64) -> Vec<u8> {
    [&b"r"[..], &number.to_le_bytes()].concat()
}

impl Round {
    /// The workers that have a vector in it, ascending.
    pub fn members(&self) -> Vec<usize> {
        (0..self.workers.len()).filter(|worker| self.workers[*worker].lag.is_some()).collect()
    }

    pub fn save(&self, state: &mut State, key: &[u8], number: u64) {
        let mut out = Vec::with_capacity(ROUND_BYTES + self.workers.len() * WORKER_BYTES);
        out.put_u64_le(self.first_at.0);
        out.put_slice(&self.digest);
        for worker in &self.workers {
            out.put_slice(&worker.fingerprint.unwrap_or_default());
            out.put_u8(worker.lag.map_or(0, |lag| lag + 1));
            out.put_f64_le(worker.distance);
            out.put_f64_le(worker.weight);
        }
        state.put_object_field(key, Kind::Model, &round_name(number), &out);
    }

    pub fn remove(state: &mut State, key: &[u8], number: u64) {
        state.remove_object_field(key, &round_name(number));
    }
}
