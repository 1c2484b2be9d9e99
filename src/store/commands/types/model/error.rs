//! Why a command on a model is refused. `Display` is the text of the error reply.

use crate::error::CommandError;
use quorate_learn::aggregate;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ModelError {
    #[error("ERR {name} is '{found}', but it must be an integer from {min} to {max}")]
    Integer { name: &'static str, found: String, min: u64, max: u64 },
    #[error("ERR {name} is '{found}', but it must be {expected}")]
    Fraction { name: &'static str, found: String, expected: &'static str },
    #[error("ERR unknown option '{found}'; the options are {known}")]
    UnknownOption { found: String, known: String },
    #[error("ERR option {0} is given twice")]
    Repeated(&'static str),
    #[error("ERR option {0} needs a value")]
    NoValue(&'static str),
    #[error("ERR option {0} is missing; a model needs DIM, WORKERS, FAULTY and RULE")]
    Missing(&'static str),
    #[error("ERR unknown rule '{found}'; the rules are {known}")]
    UnknownRule { found: String, known: String },
    #[error("ERR MOMENTUM needs LR")]
    MomentumWithoutRate,
    #[error("ERR DIM x WORKERS is {found}, but the limit is {limit}; split the vector over several models")]
    RoundTooLarge { found: u64, limit: u64 },
    #[error("ERR META has {found} bytes, but the limit is {limit}; store it under a key of its own")]
    MetaTooLong { found: usize, limit: usize },
    #[error("ERR {0}")]
    Aggregation(aggregate::Error),
    #[error("ERR {0}")]
    Method(String),
    #[error("ERR round {round} cannot be aggregated, because {why}; wait for more workers, or add ABANDON")]
    Incomplete { round: u64, why: String },
    #[error("EARLY rounds close in order, and the open round is {open}, not {round}")]
    NotOpen { round: u64, open: u64 },
    #[error(
        "ERR with DEADLINE a round may have only n - f = {count} vectors, but {what} needs {bound} = {needed}; \
         add workers, lower FAULTY or omit DEADLINE"
    )]
    TooFewAtDeadline { count: usize, what: &'static str, bound: &'static str, needed: usize },
    #[error("ERR the vector has {found} bytes, but {dimension} float32 values take {}", 4 * dimension)]
    Length { found: usize, dimension: usize },
    #[error("BUSYKEY the model exists; delete it first, or use another key")]
    Exists,
    #[error("CONFLICT worker {worker} has pushed a different vector for round {round}")]
    Conflict { worker: usize, round: u64 },
    #[error("STALE round {round} has closed; the open round is {open}, and STALENESS is {staleness}")]
    Closed { round: u64, open: u64, staleness: u64 },
    #[error(
        "STALE round {round} has closed, and worker {worker} has a newer vector in the open round {open}"
    )]
    Superseded { worker: usize, round: u64, open: u64 },
    #[error("STALE {what} {number} is no longer retained; the oldest is {oldest}")]
    Dropped { what: &'static str, number: u64, oldest: u64 },
    #[error(
        "EARLY round {round} takes no vectors yet; the open round is {open}, and STALENESS is {staleness}"
    )]
    Early { round: u64, open: u64, staleness: u64 },
    #[error("ERR the model has no LR, so its only version is 0")]
    NoVersions,
    #[error("NOPERM worker {worker} is bound to native client {client}; push through that client")]
    WorkerBound { worker: usize, client: u8 },
    #[error(
        "NOPERM native client {client} is bound to worker {worker}; each worker needs a client of its own"
    )]
    ClientBound { worker: usize, client: u8 },
    #[error("NOPERM a native client created this model, so only native clients may push to it")]
    Anonymous,
    #[error("ERR the model's record is corrupt; delete the key")]
    Corrupt,
}

impl From<ModelError> for CommandError {
    fn from(error: ModelError) -> CommandError {
        CommandError::Model(error.to_string())
    }
}
