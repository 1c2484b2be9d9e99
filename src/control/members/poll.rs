//! Sends one request to many nodes, so that a slow or faulty one does not hold up the command.

use super::{Failure, Kind};
use quorate_replica::sync::env;
use quorate_runtime::http::client::{Access, ClientError, Reply};
use serde_json::Value;
use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

/// One more node is asked after this long without an answer.
const STAGGER: Duration = Duration::from_secs(2);

/// The answers to one request, each with the node's admin address.
#[derive(Default)]
pub struct Answers {
    /// The successful answers.
    pub values: Vec<(String, Value)>,
    /// The failed requests.
    pub errors: Vec<(String, ClientError)>,
}

/// Asks the first `at_once` addresses, and further ones as needed, until `is_enough` holds. Then waits up to
/// `grace` for the requests that are still open.
pub(crate) async fn poll<'a, F: Future<Output = Result<Value, ClientError>>>(
    addresses: &'a [String],
    at_once: usize,
    grace: Duration,
    ask: impl Fn(&'a str) -> F,
    is_enough: impl Fn(&Answers) -> bool,
) -> Answers {
    let mut open = Vec::new();
    let (mut answers, mut asked, mut wanted) = (Answers::default(), 0, at_once);
    let mut until: Option<Instant> = None;
    loop {
        for address in addresses.iter().take(wanted).skip(asked) {
            open.push((address, Box::pin(ask(address))));
            asked += 1;
        }
        if answers.values.len() + answers.errors.len() == asked {
            return answers;
        }
        let wait = until.map_or(STAGGER, |until| until.saturating_duration_since(env::now()));
        let next = poll_fn(|context| {
            for at in 0..open.len() {
                if let Poll::Ready(answer) = open[at].1.as_mut().poll(context) {
                    return Poll::Ready((answer, open.remove(at).0.clone()));
                }
            }
            Poll::Pending
        });
        let is_value = match env::timeout(wait, next).await {
            Some((Ok(value), address)) => {
                answers.values.push((address, value));
                true
            }
            Some((Err(error), address)) => {
                answers.errors.push((address, error));
                false
            }
            None if until.is_some() => return answers,
            None => false,
        };
        if until.is_none() && is_enough(&answers) {
            until = Some(env::now() + grace);
        }
        if until.is_none() && (!is_value || answers.values.len() + answers.errors.len() == asked) {
            wanted = asked + 1;
        }
    }
}

/// The JSON object with which a node answers `GET path`.
pub(super) async fn get(
    address: &str,
    path: &str,
    wait: Duration,
    access: &Access,
) -> Result<Value, ClientError> {
    object(address, &env::Client::reader(address, wait, access).get(path).await?)
}

/// The JSON object in a reply.
pub fn object(address: &str, reply: &Reply) -> Result<Value, ClientError> {
    let foreign =
        || ClientError::Foreign { address: address.into(), why: "its answer is not a JSON object".into() };
    serde_json::from_str(&reply.body).ok().filter(Value::is_object).ok_or_else(foreign)
}

impl Answers {
    /// Returns an answer whose `fields` are equal in at least `needed` answers. Of several, it returns the
    /// one with the highest version.
    pub(crate) fn agreed(&self, needed: usize, fields: &[&str]) -> Option<&Value> {
        let values = || self.values.iter().map(|(_, value)| value);
        let votes = |one: &Value| values().filter(|other| fields.iter().all(|f| one[f] == other[f])).count();
        values().filter(|one| needed <= votes(one)).max_by_key(|one| one["version"].as_u64())
    }

    /// The number of nodes that have adopted a catalog and, if they were asked to, serve a class. A witness never serves one.
    pub fn confirmations(&self) -> usize {
        self.values.iter().filter(|(_, value)| value["serves"] != false).count()
    }

    /// Returns each of `addresses` that gave no successful answer, with the reason.
    pub fn missing(&self, addresses: &[String]) -> Vec<(String, String)> {
        let why = |address: &String| match self.errors.iter().find(|(other, _)| other == address) {
            Some((_, error)) => explain(error),
            None => format!("{address} did not answer in time"),
        };
        let is_missing = |address: &&String| self.values.iter().all(|(other, _)| other != *address);
        addresses.iter().filter(is_missing).map(|address| (address.clone(), why(address))).collect()
    }

    /// Returns the error that explains why fewer than `needed` nodes gave the same answer.
    pub fn failure(&self, needed: usize) -> Failure {
        let kind = |error: &ClientError| match error {
            ClientError::Connect { .. } | ClientError::Broken { .. } => Kind::NoConnection,
            ClientError::Refused { status: 503, .. } => Kind::Unhealthy,
            ClientError::Refused { .. } | ClientError::Foreign { .. } => Kind::ServerError,
            ClientError::Unknown { .. } => Kind::Unknown,
        };
        // A node's refusal is more informative than a failed connection. A witness always refuses, so a
        // temporary refusal (503) is preferred.
        let reason = self.errors.iter().map(|(_, error)| error).min_by_key(|error| match kind(error) {
            Kind::NoConnection => 3,
            Kind::Unknown => 2,
            Kind::Unhealthy => 0,
            _ => 1,
        });
        let count = self.values.len();
        let too_few = format!(
            "{needed} nodes (f + 1) must give the same answer, but {count} answered{}; start the missing nodes, or add them to --endpoints",
            if needed <= count { " and differ" } else { "" }
        );
        match reason {
            Some(error) if count == 0 || kind(error) != Kind::NoConnection => {
                Failure::new(kind(error), explain(error))
            }
            _ => Failure::new(Kind::Unhealthy, too_few),
        }
    }
}

fn explain(error: &ClientError) -> String {
    match error {
        ClientError::Refused { address, status, body } => {
            match serde_json::from_str::<Value>(body).unwrap_or_default()["error"].as_str() {
                Some(why) => format!("{address}: {why}"),
                None if *status == 404 => {
                    format!("{address} runs a release without groups; upgrade every node")
                }
                None => error.to_string(),
            }
        }
        ClientError::Unknown { address, error } => {
            format!("{address} did not answer ({error}); repeat the command, if need be with a longer --wait")
        }
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::blocking::poll;
    use super::*;
    use serde_json::json;

    /// Polls fake nodes, whose address string determines their answer.
    fn polled(addresses: &[&str], needed: usize) -> Answers {
        let addresses: Vec<String> = addresses.iter().map(|text| text.to_string()).collect();
        let ask = |address: &str| match address {
            "down" => {
                Err(ClientError::Connect { address: address.into(), error: std::io::Error::other("refused") })
            }
            _ => Ok(json!({ "finding": address })),
        };
        poll(&addresses, needed, Duration::ZERO, ask, |answers| {
            answers.agreed(needed, &["finding"]).is_some()
        })
    }

    #[test]
    fn more_nodes_are_asked_until_enough_agree() {
        let answers = polled(&["clear", "down", "key", "key"], 2);
        assert_eq!(answers.agreed(2, &["finding"]), Some(&json!({ "finding": "key" })));
    }

    #[test]
    fn all_nodes_can_be_asked_at_once() {
        let addresses = ["a".to_string(), "b".to_string()];
        let answers = poll(&addresses, usize::MAX, Duration::ZERO, |_| Ok(Value::Null), |_| false);
        assert_eq!((answers.values.len(), answers.missing(&addresses).len()), (2, 0));
    }

    #[test]
    fn one_node_cannot_speak_for_the_cluster() {
        let answers = polled(&["clear", "down", "down", "down"], 2);
        assert_eq!(answers.agreed(2, &["finding"]), None);
        assert!(
            answers
                .failure(2)
                .message
                .starts_with("2 nodes (f + 1) must give the same answer, but 1 answered;")
        );
        assert_eq!(polled(&["down", "down"], 1).failure(1).kind, Kind::NoConnection);
    }
}
