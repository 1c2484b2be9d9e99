//! [`Activity`]: bounded queues that carry measurements of clients and of gradient workers (the clients that push a model's gradients) from the data plane to fault detection on the admin thread.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

const WAITING_MAX: usize = 128;

/// How one worker's vector relates to the aggregate of its round.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct WorkerSample {
    pub worker: u16,
    /// The Euclidean distance from the aggregate.
    pub distance: f64,
    /// The vector's factor in the aggregate.
    pub weight: f64,
}

/// An aggregated round of a model.
#[derive(Clone, PartialEq, Debug)]
pub struct Round {
    /// The model's key, escaped.
    pub model: String,
    /// The workers that had a vector in it.
    pub workers: Vec<WorkerSample>,
}

/// What one connection has sent in about a second.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ClientSample {
    /// The connection's id in `CLIENT LIST`.
    pub client: u64,
    pub address: String,
    pub commands: u64,
    pub bytes: u64,
    /// Failed authentications and protocol errors.
    pub errors: u64,
}

/// The queues of one node. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Activity {
    /// From the stores.
    pub rounds: Queue<Round>,
    /// From the front ends: the active connections of one shard.
    pub clients: Queue<Vec<ClientSample>>,
}

/// A shared queue that drops its oldest value when it is full.
#[derive(Clone, Debug)]
pub struct Queue<T>(Arc<(AtomicBool, Mutex<VecDeque<T>>)>);

impl<T> Default for Queue<T> {
    fn default() -> Queue<T> {
        Queue(Arc::default())
    }
}

impl<T> Queue<T> {
    /// Whether the queue has a consumer. Otherwise producers need not measure anything.
    pub fn is_consumed(&self) -> bool {
        self.0.0.load(Ordering::Relaxed)
    }

    pub fn push(&self, value: T) {
        let mut waiting = self.0.1.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.len() == WAITING_MAX {
            waiting.pop_front();
        }
        waiting.push_back(value);
    }

    /// Removes all values.
    pub fn take(&self) -> VecDeque<T> {
        self.0.0.store(true, Ordering::Relaxed);
        std::mem::take(&mut *self.0.1.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
