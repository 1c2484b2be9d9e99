//! [`append_all`] appends a node's events to the audit trail, and keeps them in `audit.pending` until then.
//!
//! The file names the request in flight before that is sent, so the store recognises its repetition after a restart. It also has an
//! event for each running admin request, so that a crash before the reply does not keep the request out of the trail.

use super::trail::Trail;
use futures_lite::future::or;
use quorate_core::base::{ReadMode, lock};
use quorate_replica::events;
use quorate_replica::probe::GroupAccess;
use quorate_replica::status::audit::{Audit, QUEUED_MAX, event_from_json, event_to_json};
use quorate_replica::sync::env::{self, fs};
use quorate_runtime::io::driver::Doorbell;
use quorate_store::commands::system::audit::{EVENTS_MAX, Event, Request};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const FILE_NAME: &str = "audit.pending";
const RETRY_PAUSE: Duration = Duration::from_millis(250);

#[derive(Default)]
struct Spool {
    /// The session of the request in flight. That request has the number `number` and the first `sent`
    /// events.
    session: u64,
    number: u64,
    sent: usize,
    events: Vec<Event>,
}

impl Spool {
    fn decode(bytes: &[u8]) -> Option<Spool> {
        let value: Value = serde_json::from_slice(bytes).ok()?;
        let mut events = Vec::new();
        let (waiting, running) = (value["events"].as_array()?, value["running"].as_array());
        for event in waiting.iter().chain(running.into_iter().flatten()) {
            let Event { time_ms, kind, name, node, text } = event_from_json(event)?;
            events.push(Event::new(time_ms, kind, &name, node, &text));
        }
        let sent = (value["sent"].as_u64()? as usize).min(events.len()).min(EVENTS_MAX);
        Some(Spool { session: value["session"].as_u64()?, number: value["number"].as_u64()?, sent, events })
    }

    fn encode(&self, running: &[Value]) -> String {
        let events = Vec::from_iter(self.events.iter().map(event_to_json));
        json!({ "session": self.session, "number": self.number, "sent": self.sent, "events": events, "running": running })
            .to_string()
    }

    /// Takes the queued events and writes the file. Without a request in flight, it forms one of up to `sent_max` events.
    async fn save(&mut self, audit: &Audit, path: &Path, sent_max: usize) {
        let _released_at_the_end = lock(&audit.unsaved).replace(Vec::new());
        // Read `running` before the queue. A request queues its outcome before it leaves `running`, so the
        // file then has at least one of the two events.
        let running = Vec::from_iter(lock(&audit.running).values().map(event_to_json));
        self.events.extend(audit.queue.1.try_iter());
        audit.dropped.fetch_add(self.events.len().saturating_sub(QUEUED_MAX) as u64, Relaxed);
        self.events.truncate(QUEUED_MAX);
        if self.sent == 0 {
            (self.number, self.sent) = (self.number.wrapping_add(1), self.events.len().min(sent_max));
        }
        let is_needed = 0 < self.sent || !running.is_empty();
        let (to, text) = (path.to_owned(), is_needed.then(|| self.encode(&running)));
        let write = move || match text {
            Some(text) => fs::replace(&to, text, 0o600),
            None => fs::remove(&to).or(Ok(())),
        };
        if let Err(error) = env::unblock(write).await {
            let what =
                format!("cannot write {}: {error}; a stop would lose waiting audit events", path.display());
            audit.log(events::Event::Warning { what });
        }
    }
}

/// Appends the node's events for ever. A witness has no trail, so it passes each event to `hand_over`, which
/// returns whether another node has taken it.
pub(crate) async fn append_all(audit: &Audit, access: &GroupAccess, hand_over: impl AsyncFn(&Event) -> bool) {
    let path = access.directory.config().node.dir.join(FILE_NAME);
    let own_session = env::unix_time().as_nanos() as u64;
    *lock(&audit.unsaved) = Some(Vec::new());
    let mut spool =
        fs::read(&path).map_or(Some(Spool::default()), |bytes| Spool::decode(&bytes)).unwrap_or_else(|| {
            audit.log(events::Event::Warning {
                what: format!("{} is damaged; its audit events are lost", path.display()),
            });
            Spool::default()
        });
    if spool.sent < spool.events.len() {
        audit.queued.ring();
    }
    loop {
        while spool.sent == 0 {
            audit.queued.rung().await;
            spool.session = own_session;
            spool.save(audit, &path, if access.directory.is_witness() { 1 } else { EVENTS_MAX }).await;
        }
        let events = spool.events[..spool.sent].to_vec();
        let request = Request::Append { session: spool.session, number: spool.number, events: &events };
        let mut delivery = std::pin::pin!(async {
            loop {
                match access.directory.is_witness() {
                    true if hand_over(&events[0]).await => return Some(1),
                    false if Trail(access).call(request, ReadMode::Linearizable).await.is_ok() => {
                        audit.appended.fetch_add(events.len() as u64, Relaxed);
                        return Some(events.len());
                    }
                    _ => env::sleep(RETRY_PAUSE).await,
                }
            }
        });
        let delivered = loop {
            let more = async {
                audit.queued.rung().await;
                None
            };
            match or(&mut delivery, more).await {
                Some(count) => break count,
                None => spool.save(audit, &path, 0).await,
            }
        };
        spool.events.drain(..delivered);
        spool.sent = 0;
        audit.queued.ring();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_format_is_read() {
        let stored = br#"{"session":7,"number":2,"sent":1,"events":[{"time_ms":5,"kind":"command","name":"n","node":3,"text":"t"}]}"#;
        let spool = Spool::decode(Spool::decode(stored).unwrap().encode(&[]).as_bytes()).unwrap();
        assert_eq!((spool.session, spool.number, spool.sent), (7, 2, 1));
        assert_eq!(
            spool.events,
            [Event::new(5, quorate_replica::status::audit::Kind::Command, "n", Some(3), "t")]
        );
    }

    #[test]
    fn the_event_of_a_running_request_follows_the_others() {
        let stored = br#"{"session":7,"number":2,"sent":0,"events":[],"running":[{"time_ms":5,"kind":"command","name":"n","node":null,"text":"t"}]}"#;
        let spool = Spool::decode(stored).unwrap();
        assert_eq!(spool.sent, 0);
        assert_eq!(
            spool.events,
            [Event::new(5, quorate_replica::status::audit::Kind::Command, "n", None, "t")]
        );
    }
}
