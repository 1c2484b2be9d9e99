//! [`Log`]: the denied commands and failed logins of this node, for `ACL LOG`.

use quorate_resp::reply::Writer;
use std::collections::VecDeque;

/// The defaults of Redis. An event is merged with an equal one among the newest few, if that is recent.
const ENTRIES_MAX: usize = 128;
const JOINED_AMONG: usize = 10;
const JOINED_WITHIN_MS: u64 = 60_000;
const USER_BYTES_MAX: usize = 128;

#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Event {
    reason: &'static str,
    context: &'static str,
    object: Vec<u8>,
    user: Vec<u8>,
}

impl Event {
    pub fn new(reason: &'static str, context: &'static str, object: &[u8], user: &[u8]) -> Event {
        Event {
            reason,
            context,
            object: object.to_vec(),
            user: user[..user.len().min(USER_BYTES_MAX)].to_vec(),
        }
    }
}

#[derive(Debug)]
struct Entry {
    pub(crate) id: i64,
    event: Event,
    count: i64,
    /// The line of `CLIENT INFO` at the last event.
    client: String,
    created_ms: u64,
    updated_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Log {
    next_id: i64,
    /// Newest first.
    entries: VecDeque<Entry>,
}

impl Log {
    pub fn add(&mut self, event: Event, client: String, now_ms: u64) {
        let is_same =
            |entry: &Entry| entry.event == event && entry.updated_ms.abs_diff(now_ms) <= JOINED_WITHIN_MS;
        let found = self.entries.iter().take(JOINED_AMONG).position(is_same);
        let entry = match found.and_then(|index| self.entries.remove(index)) {
            Some(entry) => Entry { count: entry.count + 1, client, updated_ms: now_ms, ..entry },
            None => {
                self.next_id += 1;
                Entry {
                    id: self.next_id - 1,
                    event,
                    count: 1,
                    client,
                    created_ms: now_ms,
                    updated_ms: now_ms,
                }
            }
        };
        self.entries.push_front(entry);
        self.entries.truncate(ENTRIES_MAX);
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }

    /// Writes the newest `count` entries.
    pub fn write(&self, count: usize, now_ms: u64, out: &mut Writer) {
        out.array(count.min(self.entries.len()));
        for Entry { id, event, count, client, created_ms, updated_ms } in self.entries.iter().take(count) {
            out.map(10);
            out.bulk(b"count");
            out.integer(*count);
            let (reason, context) = (event.reason.as_bytes(), event.context.as_bytes());
            let texts = [
                ("reason", reason),
                ("context", context),
                ("object", &event.object),
                ("username", &event.user),
            ];
            for (name, text) in texts {
                out.bulk(name.as_bytes());
                out.bulk(text);
            }
            out.bulk(b"age-seconds");
            out.double(now_ms.saturating_sub(*updated_ms) as f64 / 1000.0);
            out.bulk(b"client-info");
            out.bulk(client.trim_end().as_bytes());
            let (created, updated) = (*created_ms as i64, *updated_ms as i64);
            for (name, number) in
                [("entry-id", *id), ("timestamp-created", created), ("timestamp-last-updated", updated)]
            {
                out.bulk(name.as_bytes());
                out.integer(number);
            }
        }
    }
}
