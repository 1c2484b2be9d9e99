//! Observes the groups of the local cluster from outside: whether they all serve, who leads them, and what they cost at rest.

use super::error::LoadError;
use super::generator::{KilledAt, Observer};
use super::local::Cluster;
use super::machine;
use super::report::AtRest;
use super::topology::{LOAD_CLASS, Topology};
use crate::error::GenerateError;
use quorate_core::base::Instant;
use quorate_runtime::http::client::{Access, Client};
use quorate_runtime::io::wait;
use quorate_runtime::io::{clock, process};
use std::io::{self, BufRead, BufReader, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// All groups must serve within this time, after the start and after a kill.
const SERVE_WITHIN: Duration = Duration::from_secs(60);
/// Longer than a node makes a command wait by default.
const REPLY_WITHIN: Duration = Duration::from_secs(15);
/// Leadership moves to the preferred nodes within this time, or the load goes to the leaders as they are.
const SETTLE_WITHIN: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_millis(10);
/// Probes that are sent together.
const PIPELINE: usize = 4096;
/// The longest measurement of nodes at rest.
const REST_MAX: Duration = Duration::from_secs(5);

/// Waits until every group serves, and returns the index of the node that leads group 1, or 0 if the protocol has no leader.
pub(super) fn await_all(
    cluster: &Cluster,
    topology: Topology,
    is_leaderless: bool,
    observer: &dyn Observer,
) -> Result<usize, LoadError> {
    if topology.regions.is_some() {
        await_serving(&cluster.endpoints()[0], topology.busy_probes(), cluster.access(), &|| {
            observer.is_interrupted()
        })?;
        return Ok(regional_leader(&cluster.admins(), topology, cluster.access()));
    }
    if topology.busy() + topology.idle() == 1 && !is_leaderless {
        return cluster.wait_leader(Duration::ZERO);
    }
    let probes = [topology.busy_probes(), topology.idle_probes()].concat();
    await_serving(&cluster.endpoints()[0], probes, cluster.access(), &|| observer.is_interrupted())?;
    Ok(if is_leaderless { 0 } else { leaders(&cluster.admins(), 1, cluster.access())?[0] })
}

/// The index of the node that leads the load's class, if that is in the first region; otherwise of the first node.
fn regional_leader(admins: &[String], topology: Topology, access: &Access) -> usize {
    let reply = Client::reader(&admins[0], REPLY_WITHIN, access).get(&format!("/groups?group={LOAD_CLASS}"));
    let list: serde_json::Value =
        reply.ok().and_then(|reply| serde_json::from_str(&reply.body).ok()).unwrap_or_default();
    let index = list["groups"][0]["leader"].as_u64().and_then(|id| (id as usize).checked_sub(1));
    index.filter(|index| *index < admins.len() / topology.region_count()).unwrap_or(0)
}

/// Waits until the group of each key has committed a write. The write deletes that key, so it leaves nothing behind.
fn await_serving(
    endpoint: &str,
    mut keys: Vec<String>,
    access: &Access,
    stop: &dyn Fn() -> bool,
) -> Result<(), LoadError> {
    let limit = clock::monotonic().after(SERVE_WITHIN);
    let mut last_error = String::new();
    while !keys.is_empty() {
        let mut served = vec![false; keys.len()];
        if let Err(error) = probe(endpoint, &keys, &mut served, &mut last_error, access) {
            last_error = error.to_string();
        }
        let mut served = served.into_iter();
        keys.retain(|_| served.next() == Some(false));
        if keys.is_empty() {
            break;
        } else if stop() {
            return Err(GenerateError::Interrupted.into());
        } else if limit <= clock::monotonic() {
            let what = format!("{} groups did not serve within {SERVE_WITHIN:?}", keys.len());
            return Err(LoadError::Child { what, cure: format!("last error from {endpoint}: {last_error}") });
        }
        std::thread::sleep(RETRY_AFTER);
    }
    Ok(())
}

/// Deletes each key, and sets its flag in `served` if that has succeeded.
fn probe(
    endpoint: &str,
    keys: &[String],
    served: &mut [bool],
    last_error: &mut String,
    access: &Access,
) -> io::Result<()> {
    let mut stream = BufReader::new(crate::node_info::connect_with(endpoint, REPLY_WITHIN, access)?);
    let reply =
        |stream: &mut BufReader<_>| stream.lines().next().unwrap_or(Err(io::ErrorKind::UnexpectedEof.into()));
    stream.get_mut().write_all(super::connection::RELAXED_ORDER)?;
    reply(&mut stream)?;
    for (keys, served) in keys.chunks(PIPELINE).zip(served.chunks_mut(PIPELINE)) {
        let delete = |key: &String| format!("*2\r\n$3\r\nDEL\r\n${}\r\n{key}\r\n", key.len());
        stream.get_mut().write_all(keys.iter().map(delete).collect::<String>().as_bytes())?;
        for is_served in served {
            let line = reply(&mut stream)?;
            *is_served = line.starts_with(':');
            if !*is_served {
                *last_error = line;
            }
        }
    }
    Ok(())
}

/// Measures how long after a leader was killed a set of groups serves again. The load's first reply does not
/// show that: it may come from a group whose leader is alive.
pub(super) struct Recovery {
    thread: Option<JoinHandle<Result<Duration, LoadError>>>,
    is_cancelled: Arc<AtomicBool>,
}

impl Recovery {
    /// `endpoint` must survive the kill.
    pub fn watch(
        endpoint: String,
        keys: Vec<String>,
        victim: u32,
        killed_at: KilledAt,
        access: Access,
    ) -> Recovery {
        let is_cancelled = Arc::new(AtomicBool::new(false));
        let flag = is_cancelled.clone();
        let thread = std::thread::spawn(move || {
            let stop = || flag.load(Ordering::Relaxed);
            // Also wait until the process is gone. `killed_at` is set before the signal is sent, and a probe
            // must not reach the victim in between.
            let is_dead =
                || killed_at.load(Ordering::Relaxed) != 0 && machine::resident_bytes(victim).is_none();
            wait::until(Duration::MAX, Duration::from_millis(2), || is_dead() || stop());
            if stop() && !is_dead() {
                return Err(GenerateError::Interrupted.into());
            }
            await_serving(&endpoint, keys, &access, &stop)?;
            Ok(clock::monotonic().since(Instant(killed_at.load(Ordering::Relaxed))))
        });
        Recovery { thread: Some(thread), is_cancelled }
    }

    /// Waits for the result. Call it only after the kill.
    pub fn finish(mut self) -> Result<Duration, LoadError> {
        self.thread.take().expect("it is finished once").join().expect("the probe does not panic")
    }
}

impl Drop for Recovery {
    fn drop(&mut self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }
}

/// The index of the node that leads each of the first `count` groups, once no node leads two more of them than another.
pub(super) fn leaders(admins: &[String], count: u32, access: &Access) -> Result<Vec<usize>, LoadError> {
    let client = Client::reader(&admins[0], REPLY_WITHIN, access);
    let ask = || -> Result<Vec<usize>, String> {
        let reply = client.get(&format!("/groups?limit={count}")).map_err(|error| error.to_string())?;
        let list: serde_json::Value = serde_json::from_str(&reply.body).unwrap_or_default();
        let leader = |place: usize| {
            let id =
                list["groups"][place]["leader"].as_u64().filter(|id| (1..=admins.len() as u64).contains(id));
            id.map(|id| id as usize - 1).ok_or_else(|| format!("group {} has no leader", place + 1))
        };
        (0..count as usize).map(leader).collect()
    };
    // Leave out group 1, which has a preferred leader only if its class has partitions.
    let is_even = |leaders: &Vec<usize>| {
        let led =
            || (0..admins.len()).map(|node| leaders[1..].iter().filter(|leader| **leader == node).count());
        led().max() <= led().min().map(|fewest| fewest + 1)
    };
    wait::poll(SETTLE_WITHIN, 10 * RETRY_AFTER, ask, |found| found.as_ref().is_ok_and(is_even))
        .map_err(|last| LoadError::NoLeader { endpoints: admins.join(", "), last })
}

/// Lets the nodes settle, then measures them for `duration` or five seconds, whichever is shorter.
pub(super) fn at_rest(
    processes: &[u32],
    settle: Duration,
    duration: Duration,
    observer: &dyn Observer,
) -> Result<AtRest, LoadError> {
    let cpu_times =
        || processes.iter().map(|id| process::cpu_time(*id).unwrap_or_default()).collect::<Vec<_>>();
    sleep(settle, observer)?;
    let (start, before) = (clock::monotonic(), cpu_times());
    sleep(duration.min(REST_MAX), observer)?;
    let (after, seconds) = (cpu_times(), clock::monotonic().since(start).as_secs_f64());
    let cores: Vec<f64> = after
        .iter()
        .zip(before)
        .map(|(after, before)| after.saturating_sub(before).as_secs_f64() / seconds)
        .collect();
    let memory: Vec<u64> = processes.iter().filter_map(|id| machine::resident_bytes(*id)).collect();
    Ok(AtRest {
        seconds,
        cores_per_node: cores.iter().sum::<f64>() / cores.len() as f64,
        cores_of_busiest: cores.iter().copied().fold(0.0, f64::max),
        memory_bytes_per_node: memory.iter().sum::<u64>().checked_div(memory.len() as u64).unwrap_or(0),
        memory_bytes_of_largest: memory.iter().copied().max().unwrap_or(0),
    })
}

fn sleep(time: Duration, observer: &dyn Observer) -> Result<(), LoadError> {
    if wait::until(time, 5 * RETRY_AFTER, || observer.is_interrupted()) {
        return Err(GenerateError::Interrupted.into());
    }
    Ok(())
}
