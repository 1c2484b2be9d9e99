//! The part of `quorate ctl status` that says what the next failure would do: the tolerance of each class, and the state of spares.

use crate::healing::table;
use quorate_node::status::Client;
use quorate_runtime::http::client::{PATIENCE, in_parallel};
use serde_json::{Value, json};

/// Empty if no node reports it, as in a cluster of an earlier release.
#[derive(Default)]
pub(super) struct Redundancy {
    /// The rows of `GET /tolerance`.
    pub classes: Vec<Value>,
    pub warnings: Vec<String>,
}

impl Redundancy {
    /// Asks the nodes at these addresses, about one class or all.
    pub fn ask(addresses: &[String], class: Option<&str>) -> Redundancy {
        let get = |address: &str, path| {
            serde_json::from_str::<Value>(&Client::new(address, PATIENCE, None).get(path).ok()?.body).ok()
        };
        let answers =
            in_parallel(addresses, |address| Some((address.to_owned(), get(address, "/tolerance")?)));
        let answers: Vec<(String, Value)> = answers.into_iter().flatten().collect();
        // Each node counts those that it reaches, so the most common answer is that of the largest side.
        let alike = |wanted: &Value| -> Vec<&String> {
            answers.iter().filter(|(_, answer)| answer == wanted).map(|(address, _)| address).collect()
        };
        let chosen =
            answers.iter().map(|(_, it)| it).max_by_key(|it| (alike(it).len(), it["warning"].is_string()));
        let Some(chosen) = chosen else { return Redundancy::default() };
        let mut classes = chosen["classes"].as_array().cloned().unwrap_or_default();
        classes.retain(|row| class.is_none_or(|name| row["name"] == name));
        let reduced = chosen["warning"].as_str().filter(|_| classes.iter().any(|row| row["reduced"] == true));
        let mut warnings = Vec::from_iter(reduced.map(String::from));
        let mut states = alike(chosen).into_iter().filter_map(|address| get(address, "/healing?local"));
        let state = states.find(|state| state["unavailable"].is_null()).unwrap_or_default();
        let items = |field: &str| state[field].as_array().into_iter().flatten();
        warnings.extend(items("spares").filter_map(|spare| spare["problem"].as_str().map(String::from)));
        warnings.extend(items("drained").map(|id| format!("node {id} is drained, so no spare replaces it")));
        Redundancy { classes, warnings }
    }

    pub fn section(&self) -> String {
        let mut rows = self.classes.clone();
        for row in rows.iter_mut().filter(|row| row.is_object() && row["may_fail"].is_null()) {
            row["may_fail"] = json!("no quorum");
        }
        table("classes", &json!(rows), &["name", "protocol", "voters", "reachable", "may_fail", "suggested"])
    }
}
