//! A node's side of the audit trail, and its alerts. [`Audit`] takes events from any thread and never blocks.
//! `commands` turns requests to the admin endpoint into events, and `control::audit` delivers them.

pub(crate) mod commands;

pub use quorate_store::commands::system::audit::Kind;

use crate::events::log_lines::rfc3339;
use crate::events::{self, EventSink};
use crate::sync::bell::{Bell, Give, once};
use crate::sync::env;
use crossbeam::channel::{Receiver, Sender, bounded};
use quorate_core::base::{SortedMap, lock};
use quorate_runtime::io::driver::Doorbell;
use quorate_runtime::meter::{Metered, Report};
use quorate_store::commands::system::audit::Event;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

/// The events that may wait for a quorum. Further ones are dropped and counted.
pub const QUEUED_MAX: usize = 1024;
/// How long a reply waits for its event to reach the disk. The operator must be able to drain a node whose disk hangs.
const SAVE_WAIT: Duration = Duration::from_secs(1);
/// The alerts that `GET /healing` shows.
const RECENT_MAX: usize = 32;

/// Where a node records events and raises alerts.
pub struct Audit {
    pub queue: (Sender<Event>, Receiver<Event>),
    /// Rung when there are events to save or deliver.
    pub queued: Bell,
    /// The callers that wait until the queued events are on disk. `None` while no task saves them.
    pub unsaved: Mutex<Option<Vec<Give<()>>>>,
    /// The events of the admin requests that have no outcome yet, by number. If the node crashes, its next
    /// start appends them to the trail.
    pub running: Mutex<SortedMap<u64, Event>>,
    /// Alerts for the webhook.
    pub outgoing: OnceLock<Sender<Event>>,
    pub log: OnceLock<EventSink>,
    alerts: Mutex<Alerts>,
    commands: Mutex<commands::Limiter>,
    pub appended: AtomicU64,
    pub dropped: AtomicU64,
    pub webhook_failures: AtomicU64,
}

/// Keeps an event in [`Audit::running`].
pub struct Running<'a> {
    audit: &'a Audit,
    number: u64,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        lock(&self.audit.running).remove(&self.number);
        self.audit.queued.ring();
    }
}

#[derive(Default)]
struct Alerts {
    recent: VecDeque<Event>,
    counts: SortedMap<String, u64>,
}

impl Default for Audit {
    fn default() -> Audit {
        Audit {
            queue: bounded(QUEUED_MAX),
            queued: Bell::new(),
            unsaved: Mutex::default(),
            running: Mutex::default(),
            outgoing: OnceLock::new(),
            log: OnceLock::new(),
            alerts: Mutex::default(),
            commands: Mutex::default(),
            appended: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
            webhook_failures: AtomicU64::new(0),
        }
    }
}

impl Audit {
    /// Appends an event to the trail as soon as group 1 has a quorum. The text must hold no user data.
    pub fn record(&self, kind: Kind, name: &str, node: Option<u32>, text: impl Into<String>) {
        self.enqueue(Event::new(now_ms(), kind, name, node, &text.into()));
    }

    /// Raises an alert for an operator: logs it, counts it, posts it to the webhook, and appends it to the
    /// trail.
    pub fn alert(&self, name: &'static str, node: Option<u32>, text: impl Into<String>) {
        let event = Event::new(now_ms(), Kind::Alert, name, node, &text.into());
        self.announce(&event);
        self.enqueue(event);
    }

    /// Logs an event, and raises it if it is an alert. It does not append it.
    pub fn announce(&self, event: &Event) {
        let (name, what) = (event.name.clone(), event.text.clone());
        if event.kind != Kind::Alert {
            return self.log(events::Event::Healing { name, what });
        }
        self.log(events::Event::Alert { name, what });
        if self.outgoing.get().is_some_and(|outgoing| outgoing.try_send(event.clone()).is_err()) {
            self.webhook_failures.fetch_add(1, Ordering::Relaxed);
        }
        let mut alerts = lock(&self.alerts);
        *alerts.counts.entry(event.name.clone()).or_default() += 1;
        if alerts.recent.len() == RECENT_MAX {
            alerts.recent.pop_front();
        }
        alerts.recent.push_back(event.clone());
    }

    /// The newest alerts of this node, oldest first.
    pub fn recent_alerts(&self) -> Vec<Value> {
        lock(&self.alerts).recent.iter().map(event_to_json).collect()
    }

    /// Stores an event that is appended only if the node stops before the returned guard is dropped.
    pub(crate) async fn record_on_crash(&self, kind: Kind, name: &str, text: &str) -> Running<'_> {
        let running = {
            let mut all = lock(&self.running);
            let number = all.keys().next_back().map_or(0, |last| last + 1);
            all.insert(number, Event::new(now_ms(), kind, name, None, text));
            Running { audit: self, number }
        };
        self.saved().await;
        running
    }

    /// Waits until the events so far are on disk, or that has failed.
    pub async fn saved(&self) {
        let (give, take) = once();
        match lock(&self.unsaved).as_mut().filter(|waiting| waiting.len() < QUEUED_MAX) {
            Some(waiting) => waiting.push(give),
            None => return,
        }
        self.queued.ring();
        env::timeout(SAVE_WAIT, take).await;
    }

    pub fn enqueue(&self, event: Event) {
        if self.queue.0.try_send(event).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
        self.queued.ring();
    }

    pub fn log(&self, event: events::Event) {
        if let Some(log) = self.log.get() {
            log.emit(event);
        }
    }
}

impl Metered for Audit {
    fn report(&self, to: &mut dyn Report) {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let help = "Alerts that this node has raised.";
        let names = &[
            "escalation",
            "no_quorum",
            "consistency_violation",
            "reduced_tolerance",
            "unusable_spare",
            "writes_fail",
        ];
        to.declare_counters("quorate_alerts_total", help, &[], "name", names);
        for (name, count) in &lock(&self.alerts).counts {
            to.counter("quorate_alerts_total", help, &[("name", name)], *count);
        }
        let help = "Alerts that could not be posted to healing.webhook.";
        to.counter("quorate_webhook_failures_total", help, &[], read(&self.webhook_failures));
        let help = "Entries that this node has appended to the audit trail.";
        to.counter("quorate_audit_entries_total", help, &[], read(&self.appended));
        let help = "Events that this node could not append to the audit trail.";
        to.counter("quorate_audit_dropped_total", help, &[], read(&self.dropped));
    }
}

pub fn event_to_json(Event { time_ms, kind, name, node, text }: &Event) -> Value {
    let time = UNIX_EPOCH.checked_add(Duration::from_millis(*time_ms)).map(rfc3339);
    json!({ "time": time, "time_ms": time_ms, "kind": kind.name(), "name": name, "node": node, "text": text })
}

/// The inverse of [`event_to_json`]. It does not apply the limits of [`Event::new`].
pub fn event_from_json(value: &Value) -> Option<Event> {
    Some(Event {
        time_ms: value["time_ms"].as_u64()?,
        kind: Kind::ALL.into_iter().find(|kind| value["kind"] == kind.name())?,
        name: value["name"].as_str()?.into(),
        node: serde_json::from_value(value["node"].clone()).ok()?,
        text: value["text"].as_str()?.into(),
    })
}

/// The wall clock, in milliseconds since 1970.
pub fn now_ms() -> u64 {
    env::unix_time().as_millis() as u64
}
