//! The progress of aggregating a model's training round, which takes many steps. `types::model` runs them.

use super::builder::Builder;
use crate::table::model::Model;
use quorate_core::base::Stamp;
use quorate_learn::aggregate::{Aggregation, Outcome};
use quorate_learn::detect::{self, Queue};

/// This replica's aggregation in progress. It is not part of the replicated state.
#[derive(Default)]
pub(crate) struct Progress {
    pub job: Option<Box<Job>>,
    /// The queue through which fault detection receives each aggregated round's distances and weights.
    pub(crate) rounds: Option<Queue<detect::Round>>,
}

/// The aggregation of the round `model.aggregated`.
pub(crate) struct Job {
    pub key: Vec<u8>,
    pub model: Model,
    pub round: Round,
    /// The workers that have a vector in the round.
    pub members: Vec<usize>,
    pub phase: Phase,
}

pub(crate) enum Phase {
    Aggregate(Box<Aggregation>),
    Store(Box<Storing>),
    Free(Vec<Vector>),
}

#[derive(Default)]
pub(crate) struct Storing {
    pub outcome: Outcome,
    /// The round was abandoned, so the parameters and their velocity do not change.
    pub is_abandoned: bool,
    /// The index of the next chunk to store and hash.
    pub next: usize,
    pub hasher: blake3::Hasher,
    pub aggregate: Builder,
    pub parameters: Builder,
    pub velocity: Builder,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Round {
    /// When the round's first vector arrived, or zero.
    pub first_at: Stamp,
    /// The hash of the aggregate.
    pub digest: [u8; 32],
    pub workers: Vec<Contribution>,
}

/// One worker's part in a round.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(crate) struct Contribution {
    /// Identifies the vector that the worker pushed for this round. A late vector is aggregated in a later
    /// round.
    pub fingerprint: Option<[u8; 16]>,
    /// How many rounds late the worker's vector in this round was. `None` if the worker has no vector in this
    /// round.
    pub lag: Option<u8>,
    /// How far the worker's vector lies from the aggregate. It is set when the round is aggregated, like
    /// `weight`.
    pub distance: f64,
    /// The weight that the aggregation has given the worker's vector.
    pub weight: f64,
}

/// Names a vector within its model.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Vector {
    Input {
        round: u64,
        worker: usize,
    },
    Aggregate(u64),
    Parameters(u64),
    /// The momentum buffer that led to this version.
    Velocity(u64),
}
