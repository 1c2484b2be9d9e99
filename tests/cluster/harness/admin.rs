//! Test helpers that send requests to a node's admin endpoint, and read its pages, JSON and metrics.

use super::{Cluster, TIMEOUT, await_true};
use quorate_replica::status::Client;
use quorate_runtime::http::client::Access;
use quorate_runtime::http::token::Token;
use serde_json::Value;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// Sends a request, and returns the whole response.
pub fn http_exchange(address: &str, request: impl AsRef<[u8]>) -> Option<String> {
    let (mut stream, mut response) = (TcpStream::connect(address).ok()?, String::new());
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.write_all(request.as_ref()).ok()?;
    stream.read_to_string(&mut response).ok()?;
    Some(response)
}

/// Sends a GET, and returns the status code and the body.
pub fn http_get(address: &str, path: &str) -> Option<(u16, String)> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    let text = http_exchange(address, request)?;
    Some((text.split(' ').nth(1)?.parse().ok()?, text.split_once("\r\n\r\n")?.1.to_string()))
}

impl Cluster {
    pub fn http_get(&self, node: usize, path: &str) -> Option<(u16, String)> {
        http_get(&self.admins[node - 1], path)
    }
    /// Fetches `path` from a node and parses it as JSON. Panics if the node does not answer.
    #[track_caller]
    pub fn json(&self, node: usize, path: &str) -> Value {
        serde_json::from_str(&self.http_get(node, path).expect("the node answers").1).expect("JSON")
    }
    /// Like `json`, but returns null if the node does not answer.
    pub fn poll(&self, node: usize, path: &str) -> Value {
        self.http_get(node, path).and_then(|(_, text)| serde_json::from_str(&text).ok()).unwrap_or_default()
    }
    /// Waits until every running node knows a leader. Unlike `await_leader` it needs no write, which a group
    /// below feature level 5 refuses.
    pub fn await_election(&self) {
        for node in self.running() {
            await_true(
                || self.poll(node, "/statusz")["leader"].is_u64(),
                || format!("node {node} knows a leader"),
            );
        }
    }
    /// Returns the first group of a class from the node's `/groups` page, or null.
    pub fn group(&self, node: usize, class: &str) -> Value {
        self.poll(node, &format!("/groups?group={class}"))["groups"][0].clone()
    }
    pub fn await_status(&self, node: usize, path: &str, status: u16) {
        let has_it = || self.http_get(node, path).is_some_and(|(found, _)| found == status);
        await_true(has_it, || format!("{path} of node {node} is {status}: {:?}", self.http_get(node, path)));
    }
    /// Returns Quorate's own client for the node's admin endpoint, with the admin token.
    pub fn operator(&self, node: usize, timeout: Duration) -> Client {
        let token = Token::read(&self.dir.join("admin.token")).expect("init wrote it");
        Client::new(&self.admins[node - 1], timeout, &Access::plain().with_token(token))
    }

    /// The values of the series of `quorate_{name}` whose labels contain `label`. `None` if the node does not answer.
    pub fn series(&self, node: usize, name: &str, label: &str) -> Option<Vec<f64>> {
        let ((_, page), start) = (self.http_get(node, "/metrics")?, format!("quorate_{name}{{"));
        let lines = page.lines().filter(|line| line.starts_with(&start) && line.contains(label));
        lines.map(|line| line.rsplit(' ').next()?.parse().ok()).collect()
    }
    /// Returns the sum of the values from `series`, or 0 if the node does not answer.
    pub fn metric_with(&self, node: usize, name: &str, label: &str) -> f64 {
        self.series(node, name, label).unwrap_or_default().iter().sum()
    }
    pub fn metric(&self, node: usize, name: &str) -> f64 {
        self.metric_with(node, name, "")
    }
    /// Returns the sum of a metric's series as an integer. Panics if the node does not answer.
    pub fn count(&self, node: usize, name: &str) -> u64 {
        self.series(node, name, "").expect("the node answers").iter().sum::<f64>() as u64
    }
    /// Waits until the sum of a metric's series is at least `least`.
    pub fn await_metric(&self, node: usize, name: &str, least: f64) {
        let what = || format!("{name} of node {node} reaches {least}: {}", self.stderr(node));
        await_true(|| least <= self.metric(node, name), what);
    }
    /// Waits until the first series exists and meets a condition.
    pub fn await_series(&self, node: usize, name: &str, is_met: fn(f64) -> bool) {
        let first = || self.series(node, name, "")?.first().copied();
        await_true(|| first().is_some_and(is_met), || format!("{name} of node {node}: {:?}", first()));
    }
}
