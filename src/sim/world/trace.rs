//! Prints a run as text, with one compact line for each input and effect. It uses the vocabulary of scenario
//! files ([`crate::render`]).

use super::group::ReplicaIndex;
use super::{Event, World};
use crate::render::{answer_text, brief, record_text};
use quorate_consensus::Fetched;
use quorate_core::base::{Instant, NodeId};
use quorate_core::wire::hop::{Decided, Demand, Keep};
use quorate_replica::replica::Effects;

/// The destination of trace lines.
pub struct Trace {
    line: Box<dyn FnMut(&str)>,
    /// The time and the node that the next lines begin with.
    prefix: String,
}

impl World {
    /// Returns the trace, if any, with its prefix set for a shard or one of its groups. Only a run with
    /// several groups prints the shard or group.
    pub(super) fn tracing(&mut self, node: usize, shard: usize, group: Option<usize>) -> Option<&mut Trace> {
        let trace = self.trace.as_mut()?;
        let scope = match group {
            _ if self.layout.is_none() => String::new(),
            Some(group) => format!(" g{}", group + 1),
            None => format!(" s{shard}"),
        };
        let (millis, micros) = (self.now.0 / 1_000_000, self.now.0 / 1000 % 1000);
        trace.prefix = format!("{millis:>7}.{micros:03} {}{scope}", node + 1);
        Some(trace)
    }
    /// Like `tracing`, for a replica.
    pub(super) fn tracing_at(&mut self, place: ReplicaIndex) -> Option<&mut Trace> {
        self.tracing(place.node, place.shard, Some(place.group))
    }
}

impl Trace {
    /// Calls `line` with each line.
    pub fn new(line: impl FnMut(&str) + 'static) -> Trace {
        Trace { line: Box::new(line), prefix: String::new() }
    }

    fn say(&mut self, what: std::fmt::Arguments<'_>) {
        (self.line)(&format!("{} {what}", self.prefix));
    }

    /// Traces the result of a link check.
    pub fn link(&mut self, peer: NodeId, is_up: bool) {
        self.say(format_args!("< link to {peer} is {}", if is_up { "up" } else { "down" }));
    }

    /// Traces an event that affects the whole network.
    pub fn network(&mut self, now: Instant, what: &str) {
        let (millis, micros) = (now.0 / 1_000_000, now.0 / 1000 % 1000);
        (self.line)(&format!("{millis:>7}.{micros:03} - {what}"));
    }

    /// Traces a client request.
    pub fn request(&mut self, request: &Demand) {
        match request {
            Demand::Group(_) => unreachable!("a request is not a selector"),
            Demand::Write { sequence, .. } => self.say(format_args!("< write {sequence}")),
            Demand::Read { id, .. } | Demand::ReadAs { id, .. } => self.say(format_args!("< read {id}")),
        }
    }

    /// Traces an event at a node.
    pub fn happens(&mut self, event: &Event) {
        match event {
            Event::Deliver { from, opened } => {
                self.say(format_args!("< {} {}", from + 1, brief(&opened.message)));
            }
            Event::Written { ticket } => self.say(format_args!("< written {ticket}")),
            Event::Fetched { found, .. } => match found {
                Fetched::Entries(entries) => {
                    self.say(format_args!("< fetched {} entries", entries.len()));
                }
                Fetched::Chunk { slot, offset, .. } => {
                    self.say(format_args!("< fetched piece of {slot}: {offset}.."));
                }
                Fetched::Gone => self.say(format_args!("< fetched nothing")),
            },
            Event::Snapshotted { snapshot } => {
                self.say(format_args!("< has a snapshot at {}", snapshot.id.slot));
            }
            Event::Installed { snapshot } => {
                self.say(format_args!("< installs a snapshot at {}", snapshot.id.slot));
            }
            Event::Poisoned { id } => self.say(format_args!("< a false snapshot at {}", id.slot)),
            Event::Wanted { id, ranges } => {
                self.say(format_args!("< lacks {} ranges of {}", ranges.len() / 4, id.slot));
            }
            Event::Lost { peer } => self.say(format_args!("< lost {peer}")),
            Event::Learn { catalog } => self.say(format_args!("< catalog {catalog}")),
            Event::Restart => self.say(format_args!("restart")),
            Event::Crash => self.say(format_args!("crash")),
            Event::Resume => self.say(format_args!("resume")),
            // These events show up only through their effects.
            Event::Apply
            | Event::Wake
            | Event::Turn
            | Event::Flap { .. }
            | Event::Link { .. }
            | Event::Release
            | Event::Tick => (),
        }
    }

    /// Traces the effects of a node's turn.
    pub fn wants(&mut self, effects: &Effects) {
        for (ticket, record) in &effects.records {
            self.say(format_args!("> write {ticket}: {}", record_text(record)));
        }
        for sent in &effects.outgoing {
            self.say(format_args!("> {} {}", sent.to, brief(&sent.message)));
        }
        for decided in &effects.decided {
            match decided {
                Decided::Ask { origin, id, .. } => self.say(format_args!("> {origin} asks {id}")),
                Decided::Again { origin, sequence, .. } => {
                    self.say(format_args!("> {origin}/{sequence} again"));
                }
                Decided::Digest { slot, .. } => self.say(format_args!("> digest at {slot}")),
                Decided::Commit { entry, .. } => self.say(format_args!("> commits {}", entry.slot)),
                Decided::Read { id, slot, .. } => self.say(format_args!("> read {id} at {slot}")),
            }
        }
        for fetch in &effects.fetches {
            self.say(format_args!("> fetch {}..", fetch.from));
        }
        for keep in &effects.keeps {
            if let Keep::Fetch { offset, .. } = keep {
                self.say(format_args!("> fetch piece {offset}.."));
            }
        }
        for answer in &effects.answers {
            self.say(format_args!("> {}", answer_text(answer)));
        }
    }

    /// Traces a store's reply to a client.
    pub fn answers(&mut self, what: std::fmt::Arguments<'_>) {
        self.say(what);
    }
}
