//! `quorate ctl suspects`: shows which nodes, links, gradient workers and clients are suspected, and why.

use super::exit::{Exit, Failure};
use super::output::{Output, columns};
use clap::Args;
use quorate_replica::status::Client;
use quorate_runtime::http::client::{Access, ClientError, in_parallel};
use serde_json::{Value, json};
use std::time::Duration;

/// This command is used when a node hangs, so it must not wait long for one.
const WAIT: Duration = Duration::from_secs(2);

/// The arguments of `quorate ctl suspects`.
#[derive(Args, Debug)]
pub(super) struct SuspectsArgs {
    /// Also print the matrix of who suspects whom
    #[arg(long)]
    matrix: bool,
}

/// Asks all nodes at once. Returns the answers and the errors, or an error if no node answers.
pub(super) fn ask_all<T: Send>(
    addresses: &[String],
    ask: impl Fn(&str) -> Result<T, ClientError> + Sync,
) -> Result<(Vec<T>, Vec<ClientError>), Failure> {
    let (mut answers, mut errors) = (Vec::new(), Vec::new());
    for answer in in_parallel(addresses, ask) {
        match answer {
            Ok(answer) => answers.push(answer),
            Err(error) => errors.push(error),
        }
    }
    if answers.is_empty() && !errors.is_empty() {
        // Prefer an error that a node sent to a failed connection, because it says more.
        let refusal = errors.iter().position(|error| matches!(error, ClientError::Refused { .. }));
        return Err(errors.swap_remove(refusal.unwrap_or(0)).into());
    }
    Ok((answers, errors))
}

/// Runs the command against the admin endpoints `addresses`.
pub(super) fn run(
    args: &SuspectsArgs,
    addresses: &[String],
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    let ask = |address: &str| {
        let body = Client::reader(address, WAIT, access).get("/suspects")?.body;
        let foreign =
            || ClientError::Foreign { address: address.into(), why: "/suspects is no JSON object".into() };
        serde_json::from_str(&body).ok().filter(Value::is_object).ok_or_else(foreign)
    };
    let (views, errors) = ask_all(addresses, ask)?;
    let Some(mut view) = merge(&views) else {
        let why = "detection is not running: it needs a detection.detector other than `off`, and it \
                   begins a few seconds after a node starts";
        return Err(Failure::new(Exit::Unhealthy, why));
    };
    view["errors"] = errors.iter().map(ClientError::to_string).collect();
    output.print(|| text(&view, args.matrix), || view.clone());
    Ok(())
}

fn items<'v>(view: &'v Value, name: &str) -> &'v [Value] {
    view[name].as_array().map_or(&[], Vec::as_slice)
}

/// Merges the nodes' answers to `GET /suspects`. The suspected nodes and links come from the answer that most
/// nodes agree with, and among those from the one with the most observers. Only some nodes see a given worker
/// or client, so those come from all answers.
fn merge(views: &[Value]) -> Option<Value> {
    let active: Vec<&Value> = views.iter().filter(|view| view["active"] == true).collect();
    let accused =
        |view: &Value| items(view, "suspects").iter().map(|one| one["node"].clone()).collect::<Vec<_>>();
    let support = |view: &Value| active.iter().filter(|other| accused(other) == accused(view)).count();
    let mut merged =
        Value::clone(active.iter().rev().max_by_key(|view| (support(view), items(view, "matrix").len()))?);
    let (mut workers, mut clients) = (Vec::<Value>::new(), Vec::new());
    for view in active {
        for one in items(view, "workers") {
            if !workers.iter().any(|known| known["model"] == one["model"] && known["worker"] == one["worker"])
            {
                workers.push(one.clone());
            }
        }
        for mut one in items(view, "clients").iter().filter(|one| one.is_object()).cloned() {
            one["node"] = view["node"].clone();
            clients.push(one);
        }
    }
    (merged["workers"], merged["clients"]) = (json!(workers), json!(clients));
    Some(merged)
}

fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_string)
}

fn score(one: &Value) -> String {
    format!("{:.2}", one["score"].as_f64().unwrap_or(0.0))
}

fn text(view: &Value, has_matrix: bool) -> String {
    let mut rows = vec![["SUSPECT", "SCORE", "CAUSE", "FOR", "WHY"].map(String::from).to_vec()];
    for kind in ["suspects", "links", "workers", "clients"] {
        for one in items(view, kind) {
            let subject = match kind {
                "suspects" => format!("node {}", one["node"]),
                "links" => format!("link {}-{}", one["nodes"][0], one["nodes"][1]),
                "workers" => format!("worker {} of {}", one["worker"], plain(&one["model"])),
                _ => format!("client {} at node {}", plain(&one["address"]), one["node"]),
            };
            let ms = view["at"].as_u64().unwrap_or(0).saturating_sub(one["since"].as_u64().unwrap_or(0));
            rows.push(vec![
                subject,
                score(one),
                plain(&one["cause"]),
                format!("{} s", ms / 1000),
                plain(&one["explanation"]),
            ]);
        }
    }
    let mut text = if rows.len() == 1 { "no suspects\n".to_string() } else { columns(&rows) };
    if has_matrix {
        text += &format!(
            "\n{}a node is a suspect when {} observers score it 0.50 or more\n",
            matrix(view),
            view["quorum"]
        );
    }
    text + &items(view, "errors").iter().map(|error| plain(error) + "\n").collect::<String>()
}

fn matrix(view: &Value) -> String {
    let all = items(view, "matrix").iter().flat_map(|row| items(row, "peers"));
    let nodes: std::collections::BTreeSet<u64> = all.filter_map(|one| one["node"].as_u64()).collect();
    let mut rows = vec![
        std::iter::once("OBSERVER".into()).chain(nodes.iter().map(|node| format!("NODE {node}"))).collect(),
    ];
    for row in items(view, "matrix") {
        let cell = |node: &u64| match items(row, "peers").iter().find(|one| one["node"] == *node) {
            Some(one) => format!("{} {}", score(one), one["cause"].as_str().unwrap_or_default()),
            None => "-".into(),
        };
        rows.push(std::iter::once(plain(&row["observer"])).chain(nodes.iter().map(cell)).collect());
    }
    columns(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_node_cannot_hide_a_suspect_and_clients_come_from_all() {
        let three =
            json!([{"node": 3, "score": 1.0, "cause": "unreachable", "since": 1000, "explanation": "why"}]);
        let view = |node, suspects: &Value, clients| json!({"node": node, "active": true, "at": 8000, "suspects": suspects, "clients": clients});
        let client =
            json!([{"address": "h:1", "score": 0.5, "cause": "errors", "since": 8000, "explanation": "so"}]);
        let merged =
            merge(&[view(3, &json!([]), client), view(1, &three, json!([])), view(2, &three, json!([]))])
                .unwrap();
        let lines = [
            "SUSPECT               SCORE  CAUSE        FOR  WHY",
            "node 3                1.00   unreachable  7 s  why",
            "client h:1 at node 3  0.50   errors       0 s  so",
        ];
        assert_eq!(text(&merged, false).lines().collect::<Vec<_>>(), lines);
        assert_eq!(merge(&[json!({"active": false})]), None);
    }
}
