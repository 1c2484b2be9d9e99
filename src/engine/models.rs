//! [`Model`]: rounds of gradients and versions of parameters in an engine. `docs/using/models.md` has the rules.

use super::store_calls::{Reply, StoreCall};
use super::{ConsensusEngine, Error};
use quorate_learn::encoding::bytes_of;
use quorate_resp::Op;
use std::time::Duration;

/// The settings of a new model.
#[derive(Clone, PartialEq, Debug, Default)]
#[non_exhaustive]
pub struct ModelOptions {
    /// The number of workers, n.
    pub workers: usize,
    /// How many of the workers may be Byzantine, f.
    pub faulty: usize,
    /// The aggregation rule, such as `median` or `multi-krum`.
    pub rule: String,
    /// Nearest-neighbour mixing.
    pub nnm: bool,
    /// Adaptive robust clipping.
    pub arc: bool,
    /// The size of the buckets that are averaged first.
    pub bucket: Option<usize>,
    /// The worker that the rule `monna` trusts.
    pub trusted: Option<usize>,
    /// The largest norm of a vector, or the radius of `centered-clip`.
    pub clip: Option<f64>,
    /// The learning rate. Without it the parameters stay at version 0.
    pub lr: Option<f32>,
    /// The momentum of the parameters.
    pub momentum: Option<f32>,
    /// How long a round waits for the last f workers.
    pub deadline: Option<Duration>,
    /// How many rounds a push may be away from the open one.
    pub staleness: u64,
    /// Binds each node to the worker of its first push, so that a Byzantine node counts as only one worker.
    pub one_worker_per_node: bool,
}

impl ModelOptions {
    /// The required settings. The others are off.
    pub fn new(workers: usize, faulty: usize, rule: &str) -> ModelOptions {
        ModelOptions { workers, faulty, rule: rule.into(), ..ModelOptions::default() }
    }
}

/// The workers of a round.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct Round {
    /// Its number, from 0.
    pub number: u64,
    /// Whether it has been aggregated or abandoned.
    pub is_closed: bool,
    /// The workers that have a vector in it.
    pub workers: Vec<usize>,
    /// The distance of each of these vectors from the aggregate. Empty while the round is open.
    pub distances: Vec<f64>,
    /// The weight of each of these vectors in the aggregate. Empty while the round is open.
    pub weights: Vec<f64>,
}

/// A handle of a model, from [`ConsensusEngine::model`]. Every member takes its calls, and its reads are linearizable.
#[derive(Clone, Debug)]
pub struct Model {
    pub(super) engine: ConsensusEngine,
    pub(super) key: String,
}

impl Model {
    /// Creates the model. `init` is version 0 of the parameters, and fixes the length of all vectors.
    pub async fn create(&self, init: &[f32], options: &ModelOptions) -> Result<(), Error> {
        let ModelOptions { workers, faulty, staleness, .. } = options;
        let argv = [
            Some(format!("DIM {} WORKERS {workers} FAULTY {faulty} STALENESS {staleness}", init.len())),
            options.nnm.then(|| "NNM".into()),
            options.arc.then(|| "ARC".into()),
            options.bucket.map(|size| format!("BUCKET {size}")),
            options.trusted.map(|worker| format!("TRUSTED {worker}")),
            options.clip.map(|norm| format!("CLIP {norm:?}")),
            options.lr.map(|rate| format!("LR {rate:?}")),
            options.momentum.map(|momentum| format!("MOMENTUM {momentum:?}")),
            options.deadline.map(|time| format!("DEADLINE {}", time.as_micros().div_ceil(1000))),
        ];
        let argv = argv.into_iter().flatten().collect::<Vec<String>>().join(" ");
        let mut call =
            self.call(Op::ModelCreate, &argv, &[b"RULE", options.rule.as_bytes(), b"INIT", bytes_of(init)])?;
        call.is_bound = options.one_worker_per_node;
        call.run(&self.engine).await.map(drop)
    }

    /// Submits a worker's vector for a round. Repeating the call is harmless.
    pub async fn push(&self, round: u64, worker: usize, vector: &[f32]) -> Result<(), Error> {
        self.call(Op::ModelPush, &format!("{round} {worker}"), &[bytes_of(vector)])?
            .run(&self.engine)
            .await
            .map(drop)
    }

    /// The aggregate of a round, or `None` if it has not closed after `wait`.
    pub async fn aggregate(&self, round: u64, wait: Duration) -> Result<Option<Vec<f32>>, Error> {
        let reply = self.ask(Op::ModelAggregate, &round.to_string(), wait).await?;
        Ok((reply != Reply::Null).then(|| values(&reply)))
    }

    /// A version of the parameters, or `None` if it does not exist after `wait`. Round r makes version r + 1.
    pub async fn params(&self, version: u64, wait: Duration) -> Result<Option<Vec<f32>>, Error> {
        Ok(self.ask(Op::ModelParams, &format!("VERSION {version}"), wait).await?.items().get(1).map(values))
    }

    /// The newest version, and its parameters.
    pub async fn latest(&self) -> Result<(u64, Vec<f32>), Error> {
        let reply = self.ask(Op::ModelParams, "", Duration::ZERO).await?;
        Ok(reply
            .items()
            .first_chunk()
            .map(|[version, vector]| (version.integer(), values(vector)))
            .unwrap_or_default())
    }

    /// A round, or with `None` the open one.
    pub async fn round(&self, number: Option<u64>) -> Result<Round, Error> {
        let number = match number {
            Some(number) => number,
            None => self.ask(Op::ModelInfo, "", Duration::ZERO).await?.field("round").integer(),
        };
        let info = self.ask(Op::ModelInfo, &format!("ROUND {number}"), Duration::ZERO).await?;
        let [distances, weights] = ["distances", "weights"]
            .map(|name| info.field(name).list(|it| it.text().parse().unwrap_or(f64::NAN)));
        let workers = info.field("workers").list(|it| it.integer() as usize);
        Ok(Round { number, is_closed: info.field("state").bytes() != b"open", workers, distances, weights })
    }

    /// Aggregates the open round without its missing workers. Returns false if the round had closed already.
    pub async fn close(&self, round: u64) -> Result<bool, Error> {
        Ok(self.ask(Op::ModelClose, &round.to_string(), Duration::ZERO).await?.integer() == 1)
    }

    /// Like [`close`](Self::close), but drops the round's vectors, and leaves the parameters as they are.
    pub async fn abandon(&self, round: u64) -> Result<bool, Error> {
        Ok(self.ask(Op::ModelClose, &format!("{round} ABANDON"), Duration::ZERO).await?.integer() == 1)
    }

    /// Removes the model.
    pub async fn delete(&self) -> Result<(), Error> {
        self.ask(Op::Del, "", Duration::ZERO).await.map(drop)
    }

    /// Runs a command on the model. `argv` is split at white space, and a read waits up to `wait` for a reply
    /// other than null.
    async fn ask(&self, op: Op, argv: &str, wait: Duration) -> Result<Reply, Error> {
        let mut call = self.call(op, argv, &[])?;
        call.wait = wait;
        call.run(&self.engine).await
    }

    fn call(&self, op: Op, argv: &str, more: &[&[u8]]) -> Result<StoreCall, Error> {
        let argv: Vec<&[u8]> = argv.split_whitespace().map(str::as_bytes).collect();
        StoreCall::new(op, self.key.as_bytes(), &[&argv, more].concat())
    }
}

fn values(reply: &Reply) -> Vec<f32> {
    reply.bytes().as_chunks().0.iter().map(|value| f32::from_le_bytes(*value)).collect()
}
