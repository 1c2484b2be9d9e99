//! [`Health`]: the overall verdict on a cluster. It is the field `health` of `GET /overview`, and `admin::console::health` computes it.

use crate::groups::backup_plan::{Plan, Stopped};
use quorate_core::base::{Arrange, GroupId, SortedMap, lock};
use quorate_front::shared::outcomes;
use quorate_runtime::meter::{Metered, Report};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

/// The summary explains this many causes.
const CAUSES_MAX: usize = 3;
/// A list in a sentence names at most this many items.
const NAMED_MAX: usize = 8;

/// What the console, `ctl status`, `ctl top` and the alerts show.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    /// How bad the worst finding is.
    pub state: State,
    /// The first line.
    pub summary: String,
    /// All findings, the worst first.
    pub findings: Vec<Finding>,
}

/// The overall state of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Writes fail.
    Failing,
    /// Writes are served, but something needs attention.
    Warning,
    /// Nothing is wrong.
    Healthy,
    /// No node has given a verdict.
    #[default]
    #[serde(other)]
    Unknown,
}

/// Why writes fail. A cause that explains others comes before them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// Too few voters of a class can be reached.
    NoQuorum,
    /// Too few members of a class have disk space.
    DiskFull,
    /// One node has no disk space, and refuses its clients' writes.
    NodeDiskFull,
    /// A store applies no entries.
    Stalled,
    /// A group has no leader.
    NoLeader,
    /// The nodes have used up `store.ram_bytes`.
    OutOfMemory,
    /// A class has used up its quota.
    ClassFull,
    /// A user has used up its quota of memory.
    MemoryQuota,
    /// A queue is full.
    Overloaded,
    /// A user or a class has reached its quota of commands, bytes or connections.
    RateQuota,
    /// Any other reason.
    #[serde(other)]
    Unavailable,
}

/// One thing that is wrong.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Finding {
    /// Set if it makes writes fail. Otherwise it is a warning.
    pub cause: Option<Cause>,
    /// The class whose writes fail; `None` for all classes, and for a warning.
    pub class: Option<String>,
    /// Whether the class refuses writes whichever node and user they come from.
    pub is_outage: bool,
    /// What is wrong, and how to fix it.
    pub text: String,
}

impl Finding {
    pub fn warning(text: String) -> Finding {
        Finding { text, ..Finding::default() }
    }
}

impl Health {
    /// The verdict that follows from these findings. Warnings keep their order.
    pub fn of(mut findings: Vec<Finding>) -> Health {
        let mut seen = BTreeSet::new();
        findings.retain(|finding| seen.insert(finding.text.clone()));
        findings.arrange_by_key(|finding| (finding.cause.is_none(), finding.cause));
        let (state, summary) = match &findings[..] {
            [] => (State::Healthy, "All nodes are healthy, and every class takes writes".into()),
            [first, ..] if first.cause.is_some() => (State::Failing, summarize_failures(&findings)),
            [only] => (State::Warning, format!("Warning: {}", only.text)),
            [first, rest @ ..] => {
                (State::Warning, format!("Warning: {} (and {} more)", first.text, rest.len()))
            }
        };
        Health { state, summary, findings }
    }

    /// The summary, or a fallback text if no node has given a verdict.
    pub fn first_line(&self) -> &str {
        match self.summary.as_str() {
            "" => "Health unknown: no queried node gives a verdict; start the nodes, or finish their upgrade",
            summary => summary,
        }
    }
}

/// Explains the first finding of each cause, and names the other classes.
fn summarize_failures(findings: &[Finding]) -> String {
    let (mut explained, mut others) = (Vec::<&Finding>::new(), BTreeSet::new());
    for finding in findings.iter().filter(|finding| finding.cause.is_some()) {
        if explained.len() < CAUSES_MAX && explained.iter().all(|other| other.cause != finding.cause) {
            explained.push(finding);
        } else if explained.iter().all(|other| other.class != finding.class) {
            others.extend(&finding.class);
        }
    }
    let texts = Vec::from_iter(explained.iter().map(|finding| finding.text.as_str())).join(". Also, ");
    match others.is_empty() {
        true => format!("Writes fail: {texts}"),
        false => format!("Writes fail: {texts}. They also fail in {}", list(others)),
    }
}

/// Like `a, b and 3 more`.
pub(crate) fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    let all = Vec::from_iter(items.into_iter().map(|item| item.to_string()));
    let named = all[..all.len().min(NAMED_MAX)].join(", ");
    if all.len() <= NAMED_MAX { named } else { format!("{named} and {} more", all.len() - NAMED_MAX) }
}

/// Like `node 1` or `nodes 1, 2`.
pub fn name_nodes(ids: &BTreeSet<u32>) -> String {
    format!("node{} {}", if ids.len() == 1 { "" } else { "s" }, list(ids))
}

/// A reason for failing writes that one node has seen itself.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Symptom {
    pub cause: Cause,
    /// Empty for all classes.
    pub class: String,
    pub detail: String,
}

/// What a node contributes to the verdict of its peers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeHealth {
    pub symptoms: Vec<Symptom>,
    pub catalog_version: u64,
    pub stopped_backup: Option<Stopped>,
}

/// The newest write that has failed in one group for one cause.
pub struct LastFailure {
    /// How many have failed so far.
    pub writes: u64,
    pub at: Instant,
    /// The group's quota and size at that time.
    pub quota_bytes: u64,
    pub bytes: u64,
}

/// What a node remembers between two self-checks.
#[derive(Default)]
pub struct Local(Mutex<Memory>);

#[derive(Default)]
pub struct Memory {
    pub failures: SortedMap<(GroupId, outcomes::Cause), LastFailure>,
    /// The quotas at the last check.
    pub quotas: SortedMap<GroupId, u64>,
    pub leaderless_since: SortedMap<GroupId, Instant>,
    pub stopped_backup: Option<Stopped>,
    pub stopped_backup_plan: Option<Plan>,
    /// The failures that this node has found by itself.
    pub failing: Vec<Finding>,
}

impl Local {
    pub fn lock(&self) -> MutexGuard<'_, Memory> {
        lock(&self.0)
    }
}

impl Metered for Local {
    fn report(&self, to: &mut dyn Report) {
        let series = |finding: &Finding| {
            let cause = serde_json::json!(finding.cause).as_str()?.to_owned();
            Some((finding.class.clone().unwrap_or_default(), cause))
        };
        let mut all = BTreeSet::from_iter(self.lock().failing.iter().filter_map(series));
        let value = f64::from(u8::from(!all.is_empty()));
        all.extend(all.is_empty().then(|| (String::new(), "none".to_owned())));
        let help = "1 for each class and cause of the writes that fail on this node. Otherwise one series, with the cause none, is 0.";
        for (class, cause) in all.iter().take(crate::groups::CLASSES_MAX) {
            to.gauge("quorate_writes_failing", help, &[("class", class), ("cause", cause)], value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_explains_each_cause_and_names_every_failing_class() {
        let failure = |cause, class: &str| Finding {
            cause: Some(cause),
            class: Some(class.into()),
            is_outage: true,
            text: format!("{class} is {cause:?}"),
        };
        let warning = || Finding::warning("node 3 is down".into());
        assert_eq!(Health::of(Vec::new()).state, State::Healthy);
        assert_eq!(Health::of(vec![warning(), warning()]).summary, "Warning: node 3 is down");
        let health = Health::of(vec![
            warning(),
            failure(Cause::ClassFull, "c"),
            failure(Cause::NoQuorum, "a"),
            failure(Cause::NoQuorum, "b"),
        ]);
        assert_eq!(health.summary, "Writes fail: a is NoQuorum. Also, c is ClassFull. They also fail in b");
        assert_eq!((health.state, health.findings.last()), (State::Failing, Some(&warning())));
    }

    #[test]
    fn what_a_later_release_adds_is_never_read_as_healthy() {
        let health: Health = serde_json::from_str(r#"{"state":"x","findings":[{"cause":"x"}]}"#).unwrap();
        assert_eq!((health.state, health.findings[0].cause), (State::Unknown, Some(Cause::Unavailable)));
        assert!(health.first_line().starts_with("Health unknown"));
    }
}
