//! [`Watcher`]: samples every node during a load, each from a thread of its own, so that a frozen node delays no other.

use super::{Node, histogram_of, threads};
use crate::plan::Plan;
use quorate_runtime::http::client::{Access, Client, in_parallel};
use quorate_runtime::meter::Stage;
use serde_json::Value;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const REPLY_WITHIN: Duration = Duration::from_secs(2);
/// The sampling period in seconds. Nodes refresh their histograms once a second.
const PERIOD: f64 = 1.0;
/// The maximum number of histogram intervals per stage. A longer run gets longer intervals.
const INTERVALS_MAX: f64 = 300.0;
/// The seconds between the `/livez` requests that detect a frozen node.
const PROBE_PERIOD: f64 = 0.25;
const EVENTS_MAX: usize = 10_000;

fn ask(client: &Client, admin: &str, path: &str) -> Result<Value, String> {
    let reply =
        client.get(path).map_err(|error| error.to_string().lines().next().unwrap_or_default().to_owned())?;
    serde_json::from_slice(reply.body.as_bytes())
        .ok()
        .filter(Value::is_object)
        .ok_or(format!("{admin} is not an admin endpoint"))
}

/// Fetches each node's description of its host.
pub(crate) fn describe(admins: &[String], access: &Access) -> Vec<Result<Value, String>> {
    in_parallel(admins, |admin| ask(&Client::reader(admin, REPLY_WITHIN, access), admin, "/host"))
}

/// The sampling threads, and a reference count by which they notice that the watcher was dropped and stop.
pub(crate) struct Watcher(Vec<JoinHandle<Result<Node, String>>>, Arc<()>);

impl Watcher {
    /// Call it when the warm-up begins.
    pub fn start(admins: &[String], plan: &Plan, access: &Access) -> Watcher {
        let (alive, start, times) =
            (Arc::new(()), Instant::now(), [plan.warm_up, plan.duration].map(|it| it.as_secs_f64()));
        let spawn = |admin: String| {
            let (alive, access) = (Arc::downgrade(&alive), access.clone());
            std::thread::spawn(move || {
                watch(&admin, &access, times[1], &|| start.elapsed().as_secs_f64() - times[0], &|| {
                    0 < alive.strong_count()
                })
            })
        };
        Watcher(admins.iter().cloned().map(spawn).collect(), alive)
    }

    /// Returns the nodes' measurements, and the reasons why others are missing.
    pub fn finish(self) -> (Vec<Node>, Vec<String>) {
        let (Watcher(threads, _alive), mut nodes, mut gaps) = (self, Vec::new(), Vec::new());
        for found in threads.into_iter().flat_map(JoinHandle::join) {
            match found {
                Ok(node) => nodes.push(node),
                Err(why) => gaps.push(format!("a node's stages, CPU and memory are missing: {why}")),
            }
        }
        (nodes, gaps)
    }
}

/// A reply to `GET /sample`, and when it came.
struct Sample(Value, f64);

impl Sample {
    fn number(&self, name: &str) -> f64 {
        self.0[name].as_f64().unwrap_or(0.0)
    }
    /// The time at which the node last refreshed the histograms in this sample.
    fn stages_at(&self) -> f64 {
        self.1 - self.number("stages_age")
    }
}

/// Samples one node for the `length` seconds of the measured time. `now` returns the seconds since that time
/// began, which are negative during the warm-up.
fn watch(
    admin: &str,
    access: &Access,
    length: f64,
    now: &dyn Fn() -> f64,
    is_alive: &dyn Fn() -> bool,
) -> Result<Node, String> {
    let client = Client::reader(admin, REPLY_WITHIN, access).with_keep_alive();
    let description = ask(&client, admin, "/host")?;
    let mut node = Node { id: description["node"].as_u64().unwrap_or(0), description, ..Node::default() };
    let take = |due: f64| {
        std::thread::sleep(Duration::try_from_secs_f64(due - now()).unwrap_or_default());
        ask(&client, admin, "/sample").map(|reply| Sample(reply, now()))
    };
    let (first, mut due) = (take(0.0)?, 0.0);
    let (mut before, mut seen) = (Sample(first.0.clone(), first.1), first.number("time"));
    let mut fastest = first.1;
    while due < length && is_alive() {
        due = length.min(now() + PERIOD);
        node.cores = None;
        node.threads.clear();
        while now() + PROBE_PERIOD < due {
            std::thread::sleep(Duration::from_secs_f64(PROBE_PERIOD));
            let asked = now();
            let _only_its_time_counts = client.get("/livez");
            node.add_silence(asked..now(), &mut fastest);
        }
        let (asked, sample) = (due.max(now()), take(due));
        node.add_silence(asked..now(), &mut fastest);
        let Ok(sample) = sample else { continue };
        node.cores = (sample.0["boot"] == first.0["boot"])
            .then(|| (sample.number("cpu_seconds") - first.number("cpu_seconds")) / (sample.1 - first.1));
        // The load ends at `length`, however late the last reply comes.
        node.threads = threads::between(&first.0, &sample.0, sample.1.min(length) - first.1);
        node.role = sample.0["role"].as_str().unwrap_or_default().into();
        node.resident_bytes = sample.number("resident_bytes") as u64;
        seen = node.add_events(&sample, seen);
        if due == length || length / INTERVALS_MAX <= sample.1 - before.1 {
            node.add_interval(&before, &sample);
            before = sample;
        }
    }
    // A run can end before the node has refreshed its histograms.
    if before.stages_at() < length.min(PERIOD) / 2.0
        && let Ok(sample) = take(length + PERIOD)
    {
        node.add_interval(&before, &sample);
    }
    Ok(node)
}

impl Node {
    /// Records a stall if a request took much longer than the `fastest` so far. A node does not notice that
    /// it was frozen while it slept, so it reports no such stall itself.
    fn add_silence(&mut self, wait: std::ops::Range<f64>, fastest: &mut f64) {
        *fastest = fastest.min(wait.end - wait.start);
        if *fastest + PROBE_PERIOD < wait.end - wait.start && self.events.len() < EVENTS_MAX {
            self.events.push(("stall".into(), wait));
        }
    }

    /// Adds the events after the node's time `seen`, and returns the time of the last one.
    fn add_events(&mut self, sample: &Sample, seen: f64) -> f64 {
        let mut last = seen;
        for event in sample.0["events"].as_array().into_iter().flatten() {
            let [time, took] = ["time", "seconds"].map(|name| event[name].as_f64().unwrap_or(0.0));
            let end = sample.1 - (sample.number("time") - time);
            if seen < time && self.events.len() < EVENTS_MAX {
                self.events.push((event["kind"].as_str().unwrap_or_default().into(), end - took..end));
                last = last.max(time);
            }
        }
        last
    }

    /// Adds the latencies that each stage recorded between two samples, and the later sample's round-trip
    /// times.
    fn add_interval(&mut self, before: &Sample, sample: &Sample) {
        for (name, series) in Stage::all().map(Stage::name).zip(&mut self.stages) {
            let read = |it: &Sample| {
                histogram_of([&it.0["stages"][name]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter_map(Value::as_u64)
                    .collect()])
            };
            let mut gained = read(sample);
            if (sample.0["boot"] != before.0["boot"] || gained.subtract(read(before)).is_ok())
                && !gained.is_empty()
            {
                series.tag = format!("node-{}/{}", self.id, name);
                let pairs = gained
                    .iter_recorded()
                    .flat_map(|it| [it.value_iterated_to(), it.count_at_value()])
                    .collect();
                series.intervals.push((before.stages_at()..sample.stages_at(), pairs));
            }
        }
        let trips = sample.0["round_trips"].as_object().into_iter().flatten();
        self.round_trips
            .extend(trips.filter_map(|(peer, seconds)| Some((peer.parse().ok()?, 1e6 * seconds.as_f64()?))));
    }
}
