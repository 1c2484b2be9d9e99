//! `GET /partition`, and `POST /partition/reports` for outside monitors.

use super::error;
use quorate_core::limits::NODES_MAX;
use quorate_replica::context::Context;
use quorate_replica::observations::Observation;
use quorate_runtime::http::message::{Request, Response};
use serde::Deserialize;
use serde_json::json;

const NAME_BYTES_MAX: usize = 64;
const EXAMPLE: &str = r#"{"monitor": "site-c", "observations": [{"node": 1, "linked": [2]}, {"node": 3}]}"#;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MonitorReport {
    monitor: String,
    observations: Vec<Observation>,
}

pub fn show(context: &Context) -> Response {
    match context.status.facts().partition {
        Some(view) => Response::json(200, &json!(view)),
        None => error(503, "this node has just started; try again in a moment"),
    }
}

pub(super) fn record(context: &Context, request: &Request) -> Response {
    match report(context, request) {
        Ok(()) => Response::json(200, &json!({ "outcome": "recorded" })),
        Err((status, why)) => error(status, why),
    }
}

fn report(context: &Context, request: &Request) -> Result<(), (u16, String)> {
    let MonitorReport { monitor, observations } = serde_json::from_slice(&request.body)
        .map_err(|error| (400, format!("{error}; send JSON like {EXAMPLE}")))?;
    if !(1..=NAME_BYTES_MAX).contains(&monitor.len()) {
        return Err((400, format!("`monitor` has {} bytes; use 1 to {NAME_BYTES_MAX}", monitor.len())));
    }
    let longest = observations
        .iter()
        .map(|row| row.linked.len().max(row.hears.len()))
        .fold(observations.len(), usize::max);
    if NODES_MAX < longest || observations.iter().any(|row| row.node == 0) {
        return Err((
            400,
            format!(
                "each observation needs a `node`, and a list has at most {NODES_MAX} entries; send JSON like {EXAMPLE}"
            ),
        ));
    }
    context.status.monitors.put(monitor, observations).map_err(|why| (409, why))
}
