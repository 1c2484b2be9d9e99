//! Aggregates a model's closed rounds in steps: combines the workers' vectors by the model's rule, stores the
//! aggregate and the next parameters, and frees what is no longer retained.
//!
//! No command runs between the steps of a [`Job`], so the model cannot change under it. Work is estimated in
//! *pairs*, that is, comparisons of two values.

use super::push::now;
use super::vectors::{self, CHUNK_VALUES};
use crate::commands::state::State;
use crate::commands::state::model::Round;
use crate::commands::state::model::Vector;
use crate::commands::state::model::{Job, Phase, Progress, Storing};
use crate::commands::types::blob::collect;
use crate::table::model::{Model, Settings};
use crate::values::Unreadable;
use quorate_learn::aggregate::{Aggregation, BLOCK, Outcome};
use quorate_learn::descent::Descent;
use quorate_learn::detect::{self, WorkerSample};
use quorate_learn::encoding::bytes_of;
use quorate_resp::events::Class;
use std::mem::take;

/// The work of one step. Each coordinate costs about the square of the number of vectors.
const STEP_WORK: usize = 8 << 20;
/// Rounds are aggregated within their commands until an entry has done this much work (`EntryContext::work`).
const INLINE_WORK_MAX: u64 = 8 << 20;
/// Selecting among the vectors costs as much as this many coordinates. Storing a coordinate costs as much as
/// comparing `STORING_PAIRS` pairs of values.
const SELECTION_COORDINATES: u64 = 2048;
const STORING_PAIRS: u64 = 64;
/// The pairs that one unit of the method's `search_work` is worth.
const PAIRS_PER_SEARCH_WORK: u64 = 8;
/// The pairs in one unit of an entry's work.
const PAIRS_PER_WORK: u64 = 64;
const PUBLISHED_KEY_BYTES_MAX: usize = 256;

impl Progress {
    fn publish(&self, key: &[u8], members: &[usize], outcome: &Outcome) {
        let Some(rounds) = self.rounds.as_ref().filter(|rounds| rounds.is_consumed() && !members.is_empty())
        else {
            return;
        };
        let sample = |(at, worker): (usize, &usize)| WorkerSample {
            worker: *worker as u16,
            distance: outcome.distances[at],
            weight: outcome.weights[at],
        };
        let model = key[..key.len().min(PUBLISHED_KEY_BYTES_MAX)].escape_ascii().to_string();
        rounds.push(detect::Round { model, workers: members.iter().enumerate().map(sample).collect() });
    }
    /// Drops the running job, after a snapshot has replaced the state.
    pub fn restart(&mut self) {
        self.job = None;
    }
}

/// Whether a model's timer is due. It stays due until the last step of the model's job.
#[inline]
pub(crate) fn has_work(state: &State) -> bool {
    state.table.timers().first().is_some_and(|(due, _)| due <= now(state))
}

pub(crate) fn work_step(state: &mut State) {
    let job = state.local.models.job.take().or_else(|| begin_due(state));
    if let Some(mut job) = job {
        let outcome = Unreadable::catch(|| job.step(state));
        state.local.models.job = (outcome != Ok(true)).then_some(job);
        if let Err(value) = outcome {
            value.raise();
        }
    }
    // Collect chunks only while the job stores none, because no record refers to its new chunks yet.
    if state.local.models.job.as_ref().is_none_or(|job| matches!(job.phase, Phase::Free(_))) {
        collect::step(state);
    }
}

fn begin_due(state: &mut State) -> Option<Box<Job>> {
    let key = state.table.timers().first().filter(|(due, _)| *due <= now(state))?.1.to_vec();
    let job = Model::load(state, &key).ok().and_then(|mut model| {
        model.close_rounds(state, &key);
        Job::new(state, &key, model)
    });
    // Only an expired or corrupt model is due without a round to aggregate. Its timer must not stay.
    if job.is_none() {
        state.table.remove(state.table.place(&key), &key);
    }
    job.map(Box::new)
}

/// Estimates the work, in pairs, of aggregating one round with this many coordinates.
fn round_pairs(settings: &Settings, coordinates: usize) -> u64 {
    ((settings.workers as u64).pow(2) + STORING_PAIRS) * (coordinates as u64 + SELECTION_COORDINATES)
        + PAIRS_PER_SEARCH_WORK * settings.method.search_work(settings.workers)
}

/// Charges the running command for rounds that may be aggregated after its entry.
pub(super) fn measure_rounds(state: &State, settings: &Settings, rounds: u64, coordinates: usize) {
    state.measure(rounds.saturating_mul(round_pairs(settings, coordinates) / PAIRS_PER_WORK));
}

/// Aggregates the closed rounds of a model at once if that is quick, so that the next command of the batch sees the result.
pub(super) fn aggregate_if_small(state: &mut State, key: &[u8], model: &Model) {
    let work = round_pairs(&model.settings, model.settings.dimension);
    for _ in model.aggregated..model.open {
        if INLINE_WORK_MAX < state.entry.work + work {
            return;
        }
        state.entry.work += work;
        let Some(mut job) = Model::load(state, key).ok().and_then(|model| Job::new(state, key, model)) else {
            return;
        };
        while !job.step(state) {}
    }
}

impl Job {
    fn new(state: &State, key: &[u8], model: Model) -> Option<Job> {
        let round = (model.aggregated < model.open).then(|| model.round(state, key, model.aggregated))?;
        let members = round.members();
        let dimension = model.settings.dimension;
        let phase = if members.is_empty() {
            let outcome = Outcome { vector: vec![0.0; dimension], ..Outcome::default() };
            Phase::Store(Box::new(Storing { outcome, is_abandoned: true, ..Storing::default() }))
        } else {
            let method = model.settings.method_of(model.aggregated, &members)?;
            Phase::Aggregate(Box::new(Aggregation::of(method, members.len(), dimension).ok()?))
        };
        Some(Job { key: key.to_vec(), model, round, members, phase })
    }

    /// Does one step, and returns true after the last. A step reads before it changes anything, so it can be
    /// repeated if it finds a value on disk damaged.
    fn step(&mut self, state: &mut State) -> bool {
        let Job { key, model, round, members, phase } = self;
        let number = model.aggregated;
        match phase {
            Phase::Aggregate(aggregation) => {
                if let Some(outcome) = aggregate_window(state, key, model, members, aggregation) {
                    *phase = Phase::Store(Box::new(Storing { outcome, ..Storing::default() }));
                }
            }
            Phase::Store(storing) => {
                if !storing.step(state, key, model) {
                    storing.finish(state, key, model);
                    round.digest = storing.hasher.finalize().into();
                    for (at, worker) in members.iter().enumerate() {
                        let (worker, outcome) = (&mut round.workers[*worker], &storing.outcome);
                        (worker.distance, worker.weight) = (outcome.distances[at], outcome.weights[at]);
                    }
                    round.save(state, key, number);
                    state.local.models.publish(key, members, &storing.outcome);
                    let inputs =
                        members.iter().map(|worker| Vector::Input { round: number, worker: *worker });
                    *phase = Phase::Free(inputs.chain(retire(state, key, model)).collect());
                }
            }
            Phase::Free(unused) => match unused.pop() {
                Some(vector) => vectors::remove(state, key, vector),
                None => {
                    model.close_rounds(state, key);
                    state.notify(Class::Round, "round", key);
                    return true;
                }
            },
        }
        false
    }
}

/// Passes the next range of coordinates of all vectors to the aggregation. Returns the outcome once that is
/// complete.
fn aggregate_window(
    state: &State,
    key: &[u8],
    model: &Model,
    members: &[usize],
    aggregation: &mut Aggregation,
) -> Option<Outcome> {
    let (round, start) = (model.aggregated, aggregation.position());
    let (chunk, offset) = (start / CHUNK_VALUES, start % CHUNK_VALUES);
    let length = CHUNK_VALUES.min(model.settings.dimension - chunk * CHUNK_VALUES);
    let end = length.min(offset + (STEP_WORK / members.len().pow(2)).next_multiple_of(BLOCK));
    let read = vectors::chunks_at(state, key, chunk, length);
    let window = |vector| &read(vector)[4 * offset..4 * end];
    let inputs: Vec<&[u8]> =
        members.iter().map(|worker| window(Vector::Input { round, worker: *worker })).collect();
    aggregation.step_window(&inputs, round.checked_sub(1).map(|previous| window(Vector::Aggregate(previous))))
}

impl Storing {
    /// Stores the next chunk of the aggregate and of the vectors that follow from it. Returns false after the last.
    fn step(&mut self, state: &mut State, key: &[u8], model: &Model) -> bool {
        let Some(values) = self.outcome.vector.chunks(CHUNK_VALUES).nth(self.next) else { return false };
        let (round, bytes) = (model.aggregated, bytes_of(values));
        let copy = |vector| vectors::chunks_at(state, key, self.next, values.len())(vector).to_vec();
        let descent = model
            .settings
            .rate
            .map(|rate| (rate, copy(Vector::Parameters(round)), copy(Vector::Velocity(round))));
        self.hasher.update(bytes);
        self.aggregate.push(state, bytes);
        if let Some((rate, mut parameters, mut velocity)) = descent {
            if !self.is_abandoned {
                Descent { rate, momentum: model.settings.momentum.unwrap_or(0.0) }.apply(
                    bytes,
                    &mut velocity,
                    &mut parameters,
                );
            }
            self.parameters.push(state, &parameters);
            if model.settings.momentum.is_some() {
                self.velocity.push(state, &velocity);
            }
        }
        self.next += 1;
        true
    }

    /// Adds the stored vectors to the model.
    fn finish(&mut self, state: &mut State, key: &[u8], model: &Model) {
        let (round, settings) = (model.aggregated, &model.settings);
        vectors::put_built(state, key, Vector::Aggregate(round), take(&mut self.aggregate));
        if settings.rate.is_some() {
            vectors::put_built(state, key, Vector::Parameters(round + 1), take(&mut self.parameters));
        }
        if settings.momentum.is_some() {
            vectors::put_built(state, key, Vector::Velocity(round + 1), take(&mut self.velocity));
        }
    }
}

/// Marks the round as aggregated, drops the oldest round if it is no longer retained, and returns the vectors
/// that are no longer needed.
fn retire(state: &mut State, key: &[u8], model: &mut Model) -> Vec<Vector> {
    let (mut unused, oldest) = (vec![Vector::Velocity(model.aggregated)], model.oldest());
    model.aggregated += 1;
    if oldest < model.oldest() {
        Round::remove(state, key, oldest);
        unused.push(Vector::Aggregate(oldest));
        unused.extend(model.settings.rate.map(|_| Vector::Parameters(oldest)));
    }
    unused
}
