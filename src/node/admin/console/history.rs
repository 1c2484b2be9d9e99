//! Keeps the last hour of every member's metrics. Each node sends its data points to all others, so its
//! history survives its failure.

use super::peers;
use super::usage::{Commands, Counts};
use crate::admin::routes::diagnostics::cpu_seconds;
use quorate_replica::context::Context;
use quorate_replica::sync::env;
use quorate_runtime::http::message::Response;
use quorate_runtime::io::host;
use serde_json::{Value, json};
use std::rc::Rc;
use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(10);
/// The first point comes early, so that the console of a new cluster is not empty.
const FIRST_PERIOD: Duration = Duration::from_secs(2);
const KEPT_FOR: Duration = Duration::from_secs(3600);
/// The most points that are kept of one member, however often it sends.
const POINTS_MAX: usize = 400;
const COLUMNS: [&str; 9] = ["age", "writes", "reads", "p50", "p99", "p999", "cpu", "memory", "disk"];

pub(crate) async fn record_history(context: Rc<Context>) {
    let Some(access) = context.probe.groups() else { return };
    let read = || {
        let Counts { writes, reads, .. } = Commands::of(&access.directory).all;
        let totals = [writes as f64, reads as f64, context.status.uptime().as_secs_f64(), cpu_seconds()];
        (totals, context.board.histogram("quorate_class_commit_seconds", &[]))
    };
    let (mut before, mut pause, node) = (read(), FIRST_PERIOD, &access.directory.config().node);
    loop {
        env::sleep(std::mem::replace(&mut pause, PERIOD)).await;
        let (old, mut new) = (std::mem::replace(&mut before, read()), before.clone());
        let [writes, reads, elapsed, cpu] = std::array::from_fn(|at| (new.0[at] - old.0[at]).max(0.0));
        // The subtraction fails after a class was dropped.
        let has_writes = new.1.subtract(&old.1).is_ok() && !new.1.is_empty();
        let [p50, p99, p999] = [0.5, 0.99, 0.999]
            .map(|it| if has_writes { new.1.value_at_quantile(it) as f64 / 1e9 } else { f64::NAN });
        let disk = host::space(&node.dir).map_or(f64::NAN, |[free, size]| 1.0 - free as f64 / size as f64);
        let point = [
            writes / elapsed,
            reads / elapsed,
            p50,
            p99,
            p999,
            cpu / elapsed,
            env::resident_bytes() as f64,
            disk,
        ];
        let bytes = point.map(|value| (value as f32).to_le_bytes());
        add(&context, node.id, bytes.as_flattened());
        peers::send_point(&context, bytes.as_flattened());
    }
}

pub(super) fn add(context: &Context, from: quorate_core::base::NodeId, bytes: &[u8]) {
    let Some(point) = bytes.as_chunks().0.first_chunk() else { return };
    let (id, all) = (
        super::collect::id_of(&context.membership.latest().membership, from),
        &mut peers::state(context).history,
    );
    all.retain(|_, points| points.back().is_some_and(|(at, _)| env::since(*at) < KEPT_FOR));
    let points = all.entry(id).or_default();
    if points.len() == POINTS_MAX {
        points.pop_front();
    }
    points.push_back((env::now(), point.map(f32::from_le_bytes)));
}

pub(in crate::admin) fn history(context: &Context) -> Response {
    let mut nodes = Vec::new();
    for (id, points) in &peers::state(context).history {
        let recent =
            points.iter().map(|(at, values)| (env::since(*at), values)).filter(|(age, _)| *age <= KEPT_FOR);
        let rows =
            recent.map(|(age, values)| Value::from_iter([age.as_secs_f32()].into_iter().chain(*values)));
        nodes.push(json!({"id": id, "points": Value::from_iter(rows)}));
    }
    Response {
        status: 200,
        content_type: "application/json",
        body: json!({"columns": COLUMNS, "nodes": nodes}).to_string(),
    }
}
