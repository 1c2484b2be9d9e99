//! Generates one load with a *team* of generators: threads of this process, or threads of *agents*, which are
//! `quorate bench agent` processes on other hosts.
//!
//! Each generator gets a share of the connections and of the rate. They begin when all have connected, and
//! their histograms are added up.

pub(crate) mod agent;
mod job;

use crate::error::{GenerateError, LoadError};
use crate::generator::{Measured, Observer, Phase, Setup};
use crate::plan::Plan;
use crate::record::TICK;
use crate::report::Report;
use crate::saved::Saved;
use job::{Job, Part, Update};
use quorate_core::base::lock;
use quorate_runtime::http::token::Token;
use quorate_runtime::tls::{Connector, Trust};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

pub(crate) const THREADS_MAX: usize = 256;

#[derive(Clone, Debug, Default)]
pub(crate) struct Team {
    /// The number of generator threads on each agent, or in this process if there are no agents.
    pub threads: usize,
    pub agents: Vec<String>,
    pub token: Option<Token>,
    /// What agents need for the cluster's TLS.
    pub trust: Option<Trust>,
}

struct State {
    /// The latest update from each generator.
    updates: Vec<Option<Update>>,
    /// `None` until all generators are ready, true while the load runs, and false once it has ended.
    may_run: Option<bool>,
}

struct Shared(Mutex<State>, Condvar);

impl Shared {
    /// Stores a generator's update, and returns whether the generator may go on. Before the start, it blocks
    /// until all generators are ready.
    fn on_update(&self, generator: usize, update: Update) -> bool {
        let mut state = lock(&self.0);
        state.updates[generator] = Some(update);
        self.1
            .wait_while(state, |state| state.may_run.is_none())
            .unwrap_or_else(PoisonError::into_inner)
            .may_run
            == Some(true)
    }

    fn allow(&self, may_run: bool) {
        lock(&self.0).may_run = Some(may_run);
        self.1.notify_all();
    }
}

impl Team {
    pub fn size(&self) -> usize {
        self.threads.max(1) * self.agents.len().max(1)
    }

    /// Whether the load needs more than the calling thread.
    pub fn is_used(&self) -> bool {
        1 < self.threads || !self.agents.is_empty()
    }

    fn agent_of(&self, generator: usize) -> Option<&String> {
        self.agents.get(generator / self.threads.max(1))
    }

    /// Runs the load with one thread per generator, and returns the sum of their measurements. A thread
    /// either generates its share itself or relays it to an agent.
    pub fn generate(
        &self,
        setup: Setup,
        plan: &Plan,
        (endpoints, tls): (&[String], Option<Connector>),
        observer: &mut dyn Observer,
    ) -> Result<Measured, LoadError> {
        let size = self.size().min(plan.rate.map_or(usize::MAX, |rate| rate as usize));
        let shared = Arc::new(Shared(
            Mutex::new(State { updates: (0..size).map(|_| None).collect(), may_run: None }),
            Condvar::new(),
        ));
        let start = |at: usize| {
            let mut job = Job::share(setup, plan, endpoints, at, size);
            let (shared, tls, remote) =
                (shared.clone(), tls.clone(), self.agent_of(at).cloned().zip(self.token.clone()));
            job.tls = self
                .trust
                .as_ref()
                .filter(|_| remote.is_some() && tls.is_some())
                .map(job::read_trust)
                .transpose()?;
            let body = move || {
                let on_update = |update| shared.on_update(at, update);
                match remote {
                    Some((address, token)) => agent::delegate(&job, &address, &token, &on_update),
                    None => job.run(tls, &on_update),
                }
            };
            let failed = |error| LoadError::Child {
                what: format!("cannot start a thread: {error}"),
                cure: "lower --threads".into(),
            };
            std::thread::Builder::new().name(format!("load-{at}")).spawn(body).map(drop).map_err(failed)
        };
        let outcome = (0..size).try_for_each(start).and_then(|()| self.follow(&shared, plan, observer));
        shared.allow(false);
        outcome?;
        let updates = std::mem::take(&mut lock(&shared.0).updates);
        self.add(
            updates
                .into_iter()
                .filter_map(|it| if let Some(Update::Done(part)) = it { Some(part) } else { None }),
        )
    }

    /// Starts the generators together, and tells the observer the phases until all are done.
    fn follow(&self, shared: &Shared, plan: &Plan, observer: &mut dyn Observer) -> Result<(), LoadError> {
        let mut phases = vec![
            (plan.warm_up + plan.duration, Phase::Drain),
            (plan.warm_up, Phase::Measure),
            (Duration::ZERO, Phase::WarmUp),
        ];
        let mut start = None;
        while !observer.is_interrupted() {
            let (mut is_ready, mut is_done, mut rate) = (true, true, 0u64);
            for (at, update) in lock(&shared.0).updates.iter().enumerate() {
                is_done &= matches!(update, Some(Update::Done(_)));
                match update {
                    None => is_ready = false,
                    Some(Update::Rate(own)) => rate = rate.saturating_add(*own),
                    Some(Update::Failed(exit, why)) => {
                        return Err(LoadError::Native {
                            why: self
                                .agent_of(at)
                                .map_or(why.clone(), |agent| format!("agent {agent}: {why}")),
                            exit: *exit,
                        });
                    }
                    Some(_) => {}
                }
            }
            let mut pause = TICK / 5;
            if is_ready {
                let elapsed = start
                    .get_or_insert_with(|| {
                        shared.allow(true);
                        Instant::now()
                    })
                    .elapsed();
                while let Some((_, phase)) = phases.pop_if(|(due, _)| *due <= elapsed || is_done) {
                    observer.phase(phase);
                }
                if phases.len() == 1 {
                    observer.progress(
                        (1e3 * (elapsed - plan.warm_up).div_duration_f64(plan.duration)) as u64,
                        rate,
                    );
                }
                pause = phases.last().map_or(pause, |(due, _)| TICK.min(*due - elapsed));
            }
            if is_done {
                observer.phase(Phase::Done);
                return Ok(());
            }
            std::thread::sleep(pause);
        }
        Err(GenerateError::Interrupted.into())
    }

    /// Adds up the generators' results.
    fn add(&self, parts: impl Iterator<Item = Part>) -> Result<Measured, LoadError> {
        let (mut all, mut runs, mut generators) = (Measured::default(), Vec::new(), Vec::new());
        for (at, part) in parts.enumerate() {
            let name = self.agent_of(at).map_or("this host", String::as_str);
            let damaged = || LoadError::Child {
                what: format!("the histograms of {name} are damaged"),
                cure: "run the same release on all hosts".into(),
            };
            let report = Report { timeline: part.timeline, operations: part.operations, ..Report::default() };
            runs.push(Saved::of_logs(report, &part.logs).ok_or_else(damaged)?);
            generators.push((name.into(), part.busy));
            job::counts(&mut all)
                .into_iter()
                .zip(part.counts)
                .for_each(|(sum, count)| *sum = sum.saturating_add(count));
            for (text, count) in part.texts {
                let sum = all.texts.entry(text).or_default();
                *sum = sum.saturating_add(count);
            }
        }
        all.recorder = crate::merge::add_latencies(&runs);
        all.recorder.details.generators = generators;
        Ok(all)
    }
}
