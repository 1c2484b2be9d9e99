//! [`Job`]: the share of a load that one generator thread runs, in a form that can be sent to an *agent* (`quorate bench agent`) on another host.

use crate::arrivals::Arrivals;
use crate::error::LoadError;
use crate::generator::{self, Measured, Observer, Phase, Setup};
use crate::plan::Plan;
use crate::report::{Moment, OperationReport};
use crate::workload::mix::Mix;
use crate::workload::script::Script;
use quorate_runtime::config::text_file;
use quorate_runtime::io::{Driver, process};
use quorate_runtime::tls::{Connector, Layer, Trust};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::SystemTime;

/// The CAs, the client certificate and its key as PEM, and whether TLS is post-quantum.
pub(super) type TlsFiles = ([Option<String>; 3], bool);

#[derive(Serialize, Deserialize)]
pub(super) struct Job {
    pub plan: Plan,
    pub endpoints: Vec<String>,
    pub tls: Option<TlsFiles>,
    user: Option<String>,
    /// The TOML text of a scripted workload.
    script: Option<String>,
    mix: Option<Mix>,
    arrivals: Arrivals,
    /// For each group under load, the part of a key's name that selects the group.
    infixes: Vec<String>,
    /// Whether each connection uses only the keys of one group.
    is_bound: bool,
    relaxed_order: bool,
    read_mode: String,
    /// The index of this share's first connection among those of the whole load.
    first_connection: usize,
}

/// A generator's progress message. `Ready` means that it has connected, and `Rate` carries its current
/// commands per second.
#[derive(Serialize, Deserialize)]
pub(super) enum Update {
    Ready,
    Rate(u64),
    Done(Part),
    /// The exit code and the message.
    Failed(u8, String),
}

/// The results of one generator.
#[derive(Serialize, Deserialize)]
pub(super) struct Part {
    /// The counters that `counts` selects, in that order.
    pub counts: [u64; 8],
    /// Each error text, and how often it came.
    pub texts: Vec<(String, u64)>,
    pub timeline: Vec<Moment>,
    pub operations: BTreeMap<String, OperationReport>,
    /// The interval logs of the seconds and of the kinds of operation.
    pub logs: [String; 2],
    /// The share of a core that the generator has used.
    pub busy: f64,
}

pub(super) fn counts(
    Measured { ok, errors, indeterminate, unanswered, succeeded, hits, misses, lost, .. }: &mut Measured,
) -> [&mut u64; 8] {
    [ok, errors, indeterminate, unanswered, succeeded, hits, misses, lost]
}

pub(super) fn read_trust(trust: &Trust) -> Result<TlsFiles, LoadError> {
    let (certificate, key) = trust.identity.clone().unzip();
    let read = |path: std::path::PathBuf| {
        text_file::read(&path, 8 << 20)
            .map(|text| text.to_string())
            .map_err(|error| LoadError::file(&path, "read it", error))
    };
    let [ca, certificate, key] =
        [trust.ca_file.clone(), certificate, key].map(|path| path.map(read).transpose());
    Ok(([ca?, certificate?, key?], trust.post_quantum))
}

/// Takes an update, and returns whether the load goes on.
pub(super) type OnUpdate<'a> = &'a dyn Fn(Update) -> bool;

/// An observer that forwards the current rate as an `Update`, and interrupts the load when the callback
/// returns false.
struct Relay<'a> {
    on_update: OnUpdate<'a>,
    is_ended: bool,
}

impl Observer for Relay<'_> {
    fn phase(&mut self, _: Phase) {}
    fn progress(&mut self, _: u64, per_second: u64) {
        self.is_ended |= !(self.on_update)(Update::Rate(per_second));
    }
    fn is_interrupted(&self) -> bool {
        self.is_ended
    }
}

impl Job {
    /// Returns share number `at` of `size` equal shares of a load.
    pub fn share(setup: Setup, plan: &Plan, endpoints: &[String], at: usize, size: usize) -> Job {
        let part = |whole: usize| whole * (at + 1) / size - whole * at / size;
        let Setup { mix, arrivals, is_bound, relaxed_order, .. } = setup;
        Job {
            plan: Plan {
                connections: part(plan.connections),
                rate: plan.rate.map(|rate| part(rate as usize) as u64),
                seed: plan.seed.wrapping_add(at as u64),
                ..plan.clone()
            },
            endpoints: endpoints.into(),
            tls: None,
            user: setup.user.map(String::from),
            script: setup.script.map(|it| it.text.clone()),
            infixes: setup.infixes.into(),
            read_mode: setup.read_mode.to_string(),
            first_connection: plan.connections * at / size,
            mix,
            arrivals,
            is_bound,
            relaxed_order,
        }
    }

    /// Validates a job that an agent has received.
    pub fn check(&self) -> Result<(), String> {
        let has_keys =
            self.mix.is_none_or(|mix| !mix.has_regions() || crate::workload::mix::REGIONS <= self.plan.keys);
        let is_sound = has_keys
            && self.arrivals.bursts().is_none_or(|bursts| bursts.check().is_ok())
            && !self.endpoints.is_empty()
            && self.infixes.len() <= 1
            && self.first_connection < crate::plan::CONNECTIONS_MAX;
        if is_sound {
            self.plan.check()
        } else {
            Err("the job is invalid; run the same release on all hosts".into())
        }
    }

    pub fn run(&self, tls: Option<Connector>, on_update: OnUpdate) {
        on_update(
            self.generate(tls, on_update)
                .map_or_else(|error| Update::Failed(error.exit_code(), error.to_string()), Update::Done),
        );
    }

    fn generate(&self, tls: Option<Connector>, on_update: OnUpdate) -> Result<Part, LoadError> {
        let script = self.script.as_deref().map(Script::parse).transpose().map_err(LoadError::Usage)?;
        let Job { mix, arrivals, is_bound, relaxed_order, first_connection, .. } = *self;
        let start = || on_update(Update::Ready);
        let setup = Setup {
            script: script.as_ref(),
            user: self.user.as_deref(),
            infixes: &self.infixes,
            start: Some(&start),
            read_mode: self
                .read_mode
                .parse()
                .map_err(|_| LoadError::Usage(format!("the read mode {} is unknown", self.read_mode)))?,
            mix,
            arrivals,
            is_bound,
            relaxed_order,
            first_connection,
            ..Setup::PLAIN
        };
        process::sharpen_timers();
        let (mut driver, mut tls, mut relay) =
            (generator::own_driver()?, tls.map(Layer::client), Relay { on_update, is_ended: false });
        let driver: &mut dyn Driver = match &mut tls {
            Some(layer) => &mut layer.over(driver.as_mut()),
            None => driver.as_mut(),
        };
        let mut measured = generator::generate_with(
            setup,
            driver,
            &self.plan,
            &self.endpoints,
            Default::default(),
            &mut relay,
            None,
        )?;
        let (counts, recorder, mut logs) =
            (counts(&mut measured).map(|count| *count), &measured.recorder, [Vec::new(), Vec::new()]);
        recorder
            .write_hlog(SystemTime::now(), &mut logs[0])
            .and(recorder.write_kinds_hlog(SystemTime::now(), &mut logs[1]))
            .expect("a vector takes all");
        Ok(Part {
            counts,
            timeline: recorder.ticks().iter().map(Moment::of).collect(),
            operations: OperationReport::all(recorder),
            logs: logs.map(|log| String::from_utf8_lossy(&log).into()),
            busy: recorder.details.generators.iter().map(|it| it.1).sum(),
            texts: measured.texts.into_iter().collect(),
        })
    }
}
