//! The routes through which `bench`, `ctl profile` and `ctl debug-bundle` query a node's process and host.

use quorate_core::base::lock;
use quorate_replica::context::Context;
use quorate_replica::events::{Event, log_lines};
use quorate_replica::sync::env;
use quorate_runtime::http::message::{Request, Response};
use quorate_runtime::io::host::{self, Filesystem, Host};
use quorate_runtime::io::{process, profile};
use quorate_runtime::meter::{Figures, Metered, Report, Stage};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

const PROFILE_MS_MAX: u64 = 300_000;
/// A sample includes the events of this past period, so it overlaps with the previous sample.
const EVENTS_WITHIN: Duration = Duration::from_secs(10);

/// The metrics of the process, and of the file system of this data directory.
pub(crate) struct Resources(pub PathBuf);

impl Metered for Resources {
    fn report(&self, to: &mut dyn Report) {
        to.gauge(
            "quorate_process_cpu_seconds",
            "CPU time that the process has used. It only rises.",
            &[],
            cpu_seconds(),
        );
        to.gauge(
            "quorate_process_resident_memory_bytes",
            "Resident memory of the process.",
            &[],
            process::resident_bytes() as f64,
        );
        if let Some([free, size]) = host::space(&self.0) {
            to.gauge(
                "quorate_disk_free_bytes",
                "Free space on the file system of the data directory.",
                &[],
                free as f64,
            );
            to.gauge(
                "quorate_disk_size_bytes",
                "Size of the file system of the data directory.",
                &[],
                size as f64,
            );
        }
    }
}

pub(in crate::admin) fn cpu_seconds() -> f64 {
    process::usage().0.iter().sum::<Duration>().as_secs_f64()
}

pub(super) async fn describe(context: &Context) -> Response {
    let Some(access) = context.probe.groups() else {
        return Response::text(503, "this node does not serve groups\n");
    };
    let (config, groups, current) =
        (access.directory.config(), access.directory.latest(), context.membership.latest());
    let dir = config.node.dir.clone();
    // /proc/cpuinfo is slow on a large machine.
    let host =
        env::on_thread(move || Host { filesystem: Filesystem::of(&dir), ..Host::look(None) }).await.ok();
    let classes = groups.catalog.active().map(|class| (&class.prefix, class.protocol.name()));
    let description = json!({
        "node": config.member_id().get(), "version": env!("CARGO_PKG_VERSION"), "host": host,
        "backend": if config.io.backend.is_epoll() { "epoll" } else { "io_uring" }, "durability": config.log.durability.name(),
        "settings": Value::from_iter(access.directory.explicit_settings()), "protocols": Value::from_iter(classes),
        "client": (!current.membership.witnesses.contains(config.node.id)).then_some(&config.own_member().client),
        "nodes": current.membership.nodes().len(),
    });
    Response::json(200, &description)
}

pub(super) fn sample(context: &Context) -> Response {
    let stage = |name| {
        let nanos = context.board.histogram("quorate_stage_seconds", &[("stage", name)]);
        let pairs = nanos.iter_recorded().flat_map(|it| [it.value_iterated_to(), it.count_at_value()]);
        (name, Value::from_iter(pairs))
    };
    let (mut own, now) = (Figures::default(), env::unix_time());
    context.own.iter().for_each(|source| source.report(&mut own));
    let peers = own.label_values("quorate_peer_rtt_seconds", "peer").into_iter();
    let sample = json!({
        "boot": context.status.facts().boot, "time": now.as_secs_f64(), "events": events_after(now.saturating_sub(EVENTS_WITHIN)),
        "cpu_seconds": cpu_seconds(), "resident_bytes": env::resident_bytes(),
        "stages": Value::from_iter(Stage::all().map(Stage::name).map(stage)),
        "stages_age": context.status.uptime().as_secs_f64() - context.board.total("quorate_uptime_seconds"),
        "round_trips": Value::from_iter(peers.map(|peer| (peer, own.total("quorate_peer_rtt_seconds", &[("peer", peer)])))),
        "role": context.status.facts().role, "threads": context.status.threads.read(context.status.uptime()),
    });
    Response { status: 200, content_type: "application/json", body: sample.to_string() }
}

/// Elections, snapshots and stalls, each with the time of its end and its length.
fn events_after(since: Duration) -> Vec<Value> {
    let mut found = Vec::new();
    for timed in lock(&log_lines::RECENT).iter() {
        let (kind, took) =
            match if let Event::OfGroup { event, .. } = &timed.event { event } else { &timed.event } {
                Event::ElectionStarted { .. } | Event::LeaderElected { .. } => ("election", Duration::ZERO),
                Event::Snapshotted { took, .. } => ("snapshot", *took),
                Event::SnapshotInstalled { .. } => ("snapshot", Duration::ZERO),
                Event::Stall { took, .. } => ("stall", *took),
                _ => continue,
            };
        let time = timed.at.duration_since(UNIX_EPOCH).ok().filter(|time| since < *time);
        found.extend(
            time.map(|time| json!({"kind": kind, "time": time.as_secs_f64(), "seconds": took.as_secs_f64()})),
        );
    }
    found
}

pub(super) fn log(context: &Context) -> Response {
    Response::text(200, log_lines::recent_lines(context.status.facts().node))
}

pub(super) async fn take_profile(request: &Request) -> Response {
    let Ok(ms @ 1..=PROFILE_MS_MAX) = request.parameter("ms").unwrap_or("10000").parse() else {
        return Response::text(
            400,
            format!("a profile takes from 1 to {PROFILE_MS_MAX} ms; choose a time in that range\n"),
        );
    };
    match env::on_thread(move || profile::folded_stacks(Duration::from_millis(ms)))
        .await
        .and_then(|stacks| stacks)
    {
        Ok(stacks) => Response::text(200, stacks),
        Err(error) => Response::text(409, format!("cannot take a profile: {error}\n")),
    }
}
