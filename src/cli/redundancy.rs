//! The part of `quorate ctl status` that shows how many more failures each class tolerates.

use crate::healing::table;
use quorate_replica::status::Client;
use quorate_runtime::http::client::{Access, HTTP_TIMEOUT, in_parallel};
use serde_json::{Value, json};

/// The fault tolerance of the classes. Empty if no node reports it.
#[derive(Default)]
pub(super) struct Redundancy {
    /// The rows of `GET /tolerance`.
    pub classes: Vec<Value>,
}

impl Redundancy {
    /// Asks the nodes at these addresses, about one class or all.
    pub fn ask(addresses: &[String], class: Option<&str>, access: &Access) -> Redundancy {
        let get = |address: &str| {
            serde_json::from_str::<Value>(
                &Client::reader(address, HTTP_TIMEOUT, access).get("/tolerance").ok()?.body,
            )
            .ok()
        };
        let answers: Vec<Value> = in_parallel(addresses, get).into_iter().flatten().collect();
        // Each node counts only the members that it reaches, so the most common answer comes from the largest
        // side of a network split.
        let alike = |wanted: &Value| answers.iter().filter(|answer| *answer == wanted).count();
        let chosen = answers.iter().max_by_key(|it| (alike(it), it["warning"].is_string()));
        let Some(chosen) = chosen else { return Redundancy::default() };
        let mut classes = chosen["classes"].as_array().cloned().unwrap_or_default();
        classes.retain(|row| class.is_none_or(|name| row["name"] == name));
        Redundancy { classes }
    }

    pub fn section(&self) -> String {
        let mut rows = self.classes.clone();
        for row in rows.iter_mut().filter(|row| row.is_object() && row["may_fail"].is_null()) {
            row["may_fail"] = json!("no quorum");
        }
        table("classes", &json!(rows), &["name", "protocol", "voters", "reachable", "may_fail", "suggested"])
    }
}
