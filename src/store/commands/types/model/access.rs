//! Loads and saves a model for distributed training, and its rounds. In a *round*, each worker pushes one
//! vector, and the vectors are then aggregated.

use super::error::ModelError;
use crate::commands::state::State;
use crate::commands::state::model::{Contribution, Round};
use crate::error::CommandError;
use crate::table::model::{HEADER, HEADER_BYTES, Model, ROUND_BYTES, Settings, WORKER_BYTES};
use crate::table::record::Kind;
use bytes::{Buf, BufMut};
use quorate_core::base::Stamp;

impl Model {
    pub fn load(state: &State, key: &[u8]) -> Result<Model, CommandError> {
        let fields = state.look_object(key, Kind::Model)?.ok_or(CommandError::NoSuchKey)?;
        Ok(Model::of(fields).ok_or(ModelError::Corrupt)?)
    }
    /// Creates the record if there is none.
    pub fn save(&self, state: &mut State, key: &[u8]) {
        let Settings { method, .. } = self.settings;
        let (settings, mut out) = (&self.settings, Vec::with_capacity(HEADER_BYTES + self.clients.len()));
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
        let stages = [method.arc.into(), (method.bucket - 1) as u8, method.trusted as u8];
        if stages != [0; 3] {
            out.put_slice(&stages);
        }
        state.put_object_field(key, Kind::Model, HEADER, &out);
    }
    /// Fails if the round or version `number` is too old to be retained.
    pub fn check_retained(&self, what: &'static str, number: u64) -> Result<(), ModelError> {
        let oldest = self.oldest();
        if number < oldest { Err(ModelError::Dropped { what, number, oldest }) } else { Ok(()) }
    }
    /// Loads round `number`. A round that has no field in the record is empty.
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

/// A field of the model at `key`.
pub(crate) fn field<'s>(state: &'s State, key: &[u8], name: &[u8]) -> Option<&'s [u8]> {
    state.look_object(key, Kind::Model).ok()??.get(state.table.field_mark(name), name)
}

fn round_name(number: u64) -> Vec<u8> {
    [&b"r"[..], &number.to_le_bytes()].concat()
}

impl Round {
    /// The workers that have a vector in this round, in ascending order.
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
