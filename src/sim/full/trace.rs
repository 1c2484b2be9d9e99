//! Traces a whole-node run as text, with one compact line for each input and effect. Messages between nodes
//! are decoded from the connections, and formatted as in scenario files ([`crate::render`]). For an encrypted
//! connection, only the lengths of frames are shown.

use super::driver::Connection;
use super::sockets::{Party, Segment, Stream};
use super::world::World;
use crate::render::brief;
use quorate_core::base::SortedMap;
use quorate_core::wire::frame::{HEADER_BYTES, Header, MAGIC};
use quorate_core::wire::peek::peek;
use std::fmt::Arguments;

/// The longest text that is shown of a command or reply.
const TEXT_MAX: usize = 120;

/// The destination of trace lines.
pub struct Trace {
    line: Box<dyn FnMut(&str)>,
    /// The bytes of each connection that are not a complete frame yet, by connection, side, and whether they
    /// were received.
    streams: SortedMap<(u64, usize, bool), Vec<u8>>,
    /// The last traced state of each node: its term, whether it leads, its commit index and its applied
    /// index.
    last_traced: Vec<(u64, bool, u64, u64)>,
}

impl Trace {
    /// Calls `line` with each line.
    pub fn new(line: impl FnMut(&str) + 'static) -> Trace {
        Trace { line: Box::new(line), streams: SortedMap::new(), last_traced: Vec::new() }
    }
    fn say(&mut self, now: u64, who: &str, what: Arguments<'_>) {
        let (millis, micros) = (now / 1_000_000, now / 1000 % 1000);
        (self.line)(&format!("{millis:>7}.{micros:03} {who} {what}"));
    }
    /// Appends `bytes` to a stream. Returns the lines for the frames that they complete, and for any bytes
    /// that are no frame.
    fn frames(&mut self, key: (u64, usize, bool), bytes: &[u8]) -> Vec<String> {
        let buffer = self.streams.entry(key).or_default();
        buffer.extend_from_slice(bytes);
        let mut lines = Vec::new();
        loop {
            let magic = MAGIC.to_le_bytes();
            let start = buffer.windows(magic.len()).position(|window| window == magic);
            // Without a match, keep the last bytes, which may be the beginning of a frame's magic number.
            let unframed = start.unwrap_or(buffer.len().saturating_sub(magic.len() - 1));
            if 0 < unframed {
                lines.push(format!("{unframed} bytes that are no frame"));
                buffer.drain(..unframed);
            }
            let Some(header_bytes) = buffer.first_chunk::<HEADER_BYTES>().filter(|_| start.is_some()) else {
                return lines;
            };
            let Ok(header) = Header::parse(header_bytes) else {
                buffer.drain(..magic.len());
                continue;
            };
            if buffer.len() < header.length {
                return lines;
            }
            let frame: Vec<u8> = buffer.drain(..header.length).collect();
            match peek(&frame) {
                Some(messages) => lines.extend(messages.iter().map(brief)),
                None => lines.push(format!("a frame of {} bytes that cannot be read", frame.len())),
            }
        }
    }
}

impl World {
    /// Traces an event of a node.
    pub(super) fn say_of(&mut self, node: usize, what: Arguments<'_>) {
        if let Some(trace) = &mut self.trace {
            trace.say(self.now, &(node + 1).to_string(), what);
        }
    }
    /// Traces an event of the network.
    pub(super) fn say_of_network(&mut self, what: Arguments<'_>) {
        if let Some(trace) = &mut self.trace {
            trace.say(self.now, "-", what);
        }
    }

    /// Traces bytes that a node sends, or with `is_heard` receives.
    pub(super) fn say_bytes(&mut self, at: Connection, is_heard: bool, bytes: &[u8]) {
        let Some(trace) = &mut self.trace else { return };
        let Some(Stream { parties, .. }) = self.streams.get(at.id) else { return };
        let (own, other) = (parties[at.side], parties[1 - at.side]);
        let Party::Node { index, .. } = own else { return };
        let arrow = if is_heard { "<" } else { ">" };
        let node = (index + 1).to_string();
        match other {
            Party::Client(client) => {
                trace.say(self.now, &node, format_args!("{arrow} client {client}: {}", resp_text(bytes)));
            }
            Party::Node { index: peer, .. } => {
                for line in trace.frames((at.id, at.side, is_heard), bytes) {
                    trace.say(self.now, &node, format_args!("{arrow} {} {line}", peer + 1));
                }
            }
        }
    }
    /// Traces that a node sees a connection close or reset.
    pub(super) fn say_end(&mut self, at: Connection, segment: &Segment) {
        let what = match segment {
            Segment::Data(_) => return,
            Segment::End => "ends",
            Segment::Reset => "is reset",
        };
        let Some(Stream { parties, .. }) = self.streams.get(at.id) else { return };
        let (own, other) = (parties[at.side], parties[1 - at.side]);
        if let (Party::Node { index, .. }, Party::Node { index: peer, .. }) = (own, other) {
            self.say_of(index, format_args!("< the connection with {} {what}", peer + 1));
        }
    }

    /// Traces the changes of a node's state since the last call.
    pub(super) fn say_standing(&mut self, node: usize) {
        let Some(trace) = &mut self.trace else { return };
        let Some(instance) = &self.nodes[node].instance else { return };
        trace.last_traced.resize(self.nodes.len(), Default::default());
        let before = trace.last_traced[node];
        let (leader, term) = (instance.status.leader.get(), instance.status.term.get());
        let now =
            (term, leader == node as u64 + 1, instance.status.commit.get(), instance.store.applied.get());
        if now == before {
            return;
        }
        trace.last_traced[node] = now;
        let mut news = Vec::new();
        if before.0 != now.0 || before.1 != now.1 {
            news.push(format!("{} term {}", if now.1 { "leads" } else { "follows in" }, now.0));
        }
        if before.2 != now.2 {
            news.push(format!("commits up to {}", now.2));
        }
        if before.3 != now.3 {
            news.push(format!("has applied up to {}", now.3));
        }
        let who = (node + 1).to_string();
        trace.say(self.now, &who, format_args!("> {}", news.join(", ")));
    }
}

/// Formats RESP commands and replies without their lengths.
fn resp_text(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let is_length = |word: &str| word.starts_with(['*', '$']) && word != "$-1";
    let words = text.split("\r\n").filter(|word| !word.is_empty() && !is_length(word));
    let words = words.map(|word| if word == "$-1" { "(nil)" } else { word });
    let words = words.collect::<Vec<_>>().join(" ");
    match words.char_indices().nth(TEXT_MAX) {
        Some((end, _)) => format!("{}..", &words[..end]),
        None => words,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::full::{Swarm, World};
    use std::cell::RefCell;
    use std::rc::Rc;

    #[test]
    fn tracing_changes_nothing_and_shows_commands_messages_and_writes() {
        let lines: Rc<RefCell<Vec<String>>> = Rc::default();
        let sink = lines.clone();
        let traced =
            World::run_traced(2, Swarm::calm(3), 2_000, move |line| sink.borrow_mut().push(line.into()));
        assert_eq!(traced, World::run_swarm(2, Swarm::calm(3), 2_000));
        for part in ["< client ", "> client ", "Append term", "> write ", " leads term", "> commits up to"] {
            assert!(lines.borrow().iter().any(|line| line.contains(part)), "no line says {part:?}");
        }
    }

    #[test]
    fn commands_read_as_they_were_typed() {
        assert_eq!(resp_text(b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n"), "GET k");
        assert_eq!(resp_text(b"+OK\r\n:5\r\n$-1\r\n"), "+OK :5 (nil)");
    }
}
