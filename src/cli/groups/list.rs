//! `quorate ctl groups list`: the groups that most nodes report, each with the leader that its members report.

use crate::exit::Failure;
use crate::output::{Output, columns};
use quorate_catalog::GROUPS_MAX;
use quorate_control::members::blocking::poll;
use quorate_control::members::poll::{Answers, object};
use quorate_replica::status::Client;
use quorate_runtime::config::units::show_size;
use quorate_runtime::http::client::{Access, ClientError, HTTP_TIMEOUT};
use serde_json::{Value, json};

/// This many groups fit one response, even with the longest names and prefixes.
const PAGE_GROUPS: usize = 4096;
/// The fields of a group that all nodes with the same catalog report alike.
const DEFINED: [&str; 7] = ["id", "name", "protocol", "switching_from", "prefix", "members", "state"];

pub(super) fn run(addresses: &[String], access: &Access, output: Output) -> Result<(), Failure> {
    let answers = fetch_all(addresses, access);
    let (version, groups) = merge(&answers).ok_or_else(|| answers.failure(1))?;
    let others = answers.values.iter().filter(|(_, report)| report["version"] != *version);
    let others =
        others.map(|(address, report)| format!("{address} has version {} of the catalog", report["version"]));
    let failed: Vec<String> =
        answers.missing(addresses).into_iter().map(|(_, why)| why).chain(others).collect();
    output.print(
        || table(&groups) + &failed.join("\n"),
        || json!({ "version": version, "groups": groups, "failed": failed }),
    );
    Ok(())
}

/// The groups that the list shows.
pub(crate) fn merged(addresses: &[String], access: &Access) -> Result<Vec<Value>, Failure> {
    let answers = fetch_all(addresses, access);
    Ok(merge(&answers).ok_or_else(|| answers.failure(1))?.1)
}

fn fetch_all(addresses: &[String], access: &Access) -> Answers {
    let access = access.clone();
    poll(addresses, usize::MAX, HTTP_TIMEOUT, move |address| fetch(address, &access), |_| false)
}

/// One node's report, with all pages joined.
fn fetch(address: &str, access: &Access) -> Result<Value, ClientError> {
    let client = Client::reader(address, HTTP_TIMEOUT, access);
    let mut all: Vec<Value> = Vec::new();
    loop {
        let after = all.last().and_then(|group| group["id"].as_u64()).unwrap_or(0);
        let mut page = object(address, &client.get(&format!("/groups?after={after}&limit={PAGE_GROUPS}"))?)?;
        let before = all.len();
        all.extend(
            page["groups"].as_array_mut().map(std::mem::take).into_iter().flatten().filter(Value::is_object),
        );
        if all.len() - before < PAGE_GROUPS || GROUPS_MAX as usize <= all.len() {
            page["groups"] = all.into();
            return Ok(page);
        }
    }
}

fn groups_of(report: &Value) -> &[Value] {
    report["groups"].as_array().map_or(&[], Vec::as_slice)
}

/// Returns the catalog version and the groups that most nodes report.
fn merge(answers: &Answers) -> Option<(&Value, Vec<Value>)> {
    let reports: Vec<&Value> = answers.values.iter().map(|(_, report)| report).collect();
    let is_alike = |a: &Value, b: &Value| {
        let (ours, theirs) = (groups_of(a), groups_of(b));
        let is_same = |(a, b): (&Value, &Value)| DEFINED.iter().all(|field| a[field] == b[field]);
        a["version"] == b["version"] && ours.len() == theirs.len() && ours.iter().zip(theirs).all(is_same)
    };
    let votes = |one: &Value| reports.iter().filter(|other| is_alike(one, other)).count();
    let shown = reports.iter().max_by_key(|report| (votes(report), report["version"].as_u64()))?;
    Some((&shown["version"], groups_of(shown).iter().map(|group| merge_group(group, &reports)).collect()))
}

/// A group with the leader that most of its answering members name, and with that leader's numbers.
fn merge_group(group: &Value, reports: &[&Value]) -> Value {
    let is_member = |node: &Value| group["members"].as_array().is_some_and(|members| members.contains(node));
    let views: Vec<(&Value, &Value)> = reports
        .iter()
        .filter(|report| is_member(&report["node"]))
        .filter_map(|report| {
            let groups = groups_of(report);
            let at = groups.binary_search_by_key(&group["id"].as_u64(), |other| other["id"].as_u64()).ok()?;
            Some((&report["node"], &groups[at]))
        })
        .collect();
    let votes = |leader: &Value| views.iter().filter(|(_, view)| view["leader"] == *leader).count();
    let leader = views.iter().map(|(_, view)| &view["leader"]).find(|leader| views.len() < 2 * votes(leader));
    let newest = views.iter().max_by_key(|(node, view)| (Some(*node) == leader, view["applied"].as_u64()));
    let mut merged = newest.map_or(group, |(_, view)| view).clone();
    DEFINED.iter().for_each(|field| merged[field] = group[field].clone());
    // If no member has answered, use the leader that a non-member reports.
    merged["leader"] =
        if views.is_empty() { group["leader"].clone() } else { leader.cloned().unwrap_or_default() };
    merged
}

fn table(groups: &[Value]) -> String {
    let header = [
        "ID", "NAME", "PROTOCOL", "PREFIX", "SLOTS", "SHARD", "MEMBERS", "LEADER", "STATE", "KEYS", "MEMORY",
        "QUOTA",
    ];
    let cell = |value: &Value| match value {
        Value::Null => "-".to_string(),
        Value::String(text) if text.is_empty() => "-".to_string(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let joined = |value: &Value, by: &str| {
        value.as_array().into_iter().flatten().map(cell).collect::<Vec<_>>().join(by)
    };
    let members = |group: &Value| match &group["moving_to"] {
        Value::Null => joined(&group["members"], ","),
        target => format!("{}->{}", joined(&group["members"], ","), joined(target, ",")),
    };
    let row = |group: &Value| {
        let mut row: Vec<String> =
            ["id", "name", "protocol", "prefix"].map(|field| cell(&group[field])).into();
        if let Some(from) = group["switching_from"].as_str() {
            row[2] = format!("{from}->{}", row[2]);
        }
        row.extend([joined(&group["slots"], "-"), cell(&group["shard"]), members(group)]);
        let protocol = group["protocol"].as_str().and_then(quorate_consensus::ProtocolKind::named);
        let absent =
            if protocol.is_some_and(|kind| kind.capabilities().is_leaderless()) { "-" } else { "none" };
        row.push(group["leader"].as_u64().map_or(absent.into(), |leader| leader.to_string()));
        row.extend([cell(&group["state"]), cell(&group["keys"])]);
        row.push(
            group["memory"]
                .as_f64()
                .map_or("-".into(), |bytes| format!("{:.1} MiB", bytes / f64::from(1 << 20))),
        );
        row.push(group["maxmemory"].as_u64().filter(|bytes| *bytes != 0).map_or("none".into(), show_size));
        row
    };
    columns(
        &std::iter::once(header.map(String::from).to_vec()).chain(groups.iter().map(row)).collect::<Vec<_>>(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(node: u8, version: u64, prefix: &str, leader: Option<u8>) -> (String, Value) {
        let group =
            json!({ "id": 2, "prefix": prefix, "members": [1, 2, 3], "leader": leader, "keys": node });
        (String::new(), json!({ "node": node, "version": version, "groups": [group] }))
    }
    fn merged(values: Vec<(String, Value)>) -> Value {
        merge(&Answers { values, errors: Vec::new() }).unwrap().1.remove(0)
    }

    #[test]
    fn the_leader_and_the_numbers_come_from_the_members() {
        let leaders = [(1, Some(2)), (2, Some(2)), (3, None), (4, Some(1)), (5, Some(1))];
        let group = merged(leaders.map(|(node, leader)| report(node, 2, "a:", leader)).into());
        assert_eq!((&group["leader"], &group["keys"]), (&json!(2), &json!(2)));
        let split = merged(vec![report(1, 2, "a:", Some(1)), report(2, 2, "a:", Some(2))]);
        assert_eq!(split["leader"], Value::Null);
    }

    #[test]
    fn one_node_cannot_change_what_is_listed() {
        let reports =
            vec![report(1, 9, "b:", Some(1)), report(2, 2, "a:", Some(1)), report(3, 2, "a:", Some(1))];
        assert_eq!(merged(reports)["prefix"], "a:");
    }
}
