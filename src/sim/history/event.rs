//! The data model of a history: operations, each with a time interval, a key, a request and a reply.
//!
//! [`History`] is the main type. [`Builder`] builds one from whole operations or from invoke and complete
//! events. An operation with an unknown outcome has no end: it may take effect at any time after its start,
//! or never.

use super::models::Model;
use hashbrown::HashMap;
use quorate_core::base::SortedMap;
use siphasher::sip::SipHasher13;
use std::fmt;
use std::hash::BuildHasherDefault;

/// A hash map with the same hasher in every run. Nothing depends on its iteration order.
pub(super) type Table<K, V> = HashMap<K, V, BuildHasherDefault<SipHasher13>>;

/// The maximum number of operations in a history. The search list has `u32` indices, and two entries per
/// operation.
pub const OPERATIONS_MAX: usize = 1 << 30;

/// A value as a client wrote or read it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Literal {
    /// No value.
    Nil,
    /// An integer, or a string that is an integer in canonical form. Redis does not distinguish the two.
    Integer(i64),
    /// Any other text.
    Text(Box<str>),
    /// A hash; fields are sorted and unique.
    Fields(Vec<(Box<str>, Literal)>),
}

impl Literal {
    /// Converts a string, to an integer if it is one in canonical form.
    pub(crate) fn text(text: &str) -> Literal {
        canonical_integer(text).map_or_else(|| Literal::Text(text.into()), Literal::Integer)
    }
    /// A hash with these fields. Of duplicate names, the last wins.
    pub(crate) fn fields(fields: impl IntoIterator<Item = (Box<str>, Literal)>) -> Literal {
        Literal::Fields(fields.into_iter().collect::<SortedMap<_, _>>().into_iter().collect())
    }
}

/// Parses `text` as an integer if printing the result gives `text` again (so neither `007` nor `+7`).
pub(super) fn canonical_integer(text: &str) -> Option<i64> {
    let number: i64 = text.parse().ok()?;
    let digits = text.strip_prefix('-').unwrap_or(text);
    let is_shortest = text == "0" || digits.starts_with(|digit: char| ('1'..='9').contains(&digit));
    is_shortest.then_some(number)
}

impl fmt::Display for Literal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Literal::Nil => f.write_str("nil"),
            Literal::Integer(number) => write!(f, "{number}"),
            Literal::Text(text) => write!(f, "{text:?}"),
            Literal::Fields(fields) => {
                f.write_str("{")?;
                for (index, (name, value)) in fields.iter().enumerate() {
                    let comma = if index == 0 { "" } else { ", " };
                    write!(f, "{comma}{name}: {value}")?;
                }
                f.write_str("}")
            }
        }
    }
}

/// The kind of an operation on a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verb {
    /// Returns the value. (`GET`)
    Read,
    /// Sets the value. (`SET`)
    Write,
    /// Sets the second argument if the value equals the first, and returns whether it did. (`SET IFEQ`,
    /// `SET NX`)
    CompareAndSet,
    /// Appends a string and returns the new length. (`APPEND`)
    Append,
    /// Adds a number and returns the sum. (`INCRBY`)
    Add,
    /// Deletes the key and returns whether it existed. (`DEL`)
    Delete,
    /// Returns the value of a field. (`HGET`)
    FieldRead,
    /// Sets a field and returns whether it is new. (`HSET`)
    FieldWrite,
    /// Deletes a field and returns whether it existed. (`HDEL`)
    FieldDelete,
    /// Adds a number to a field and returns the sum. (`HINCRBY`)
    FieldAdd,
    /// Returns all fields. (`HGETALL`)
    FieldsRead,
}

impl Verb {
    /// All verbs, each with its name in files, its number of arguments, and its aliases.
    const ALL: [(Verb, &'static str, usize, &'static [&'static str]); 11] = [
        (Verb::Read, "read", 0, &["get"]),
        (Verb::Write, "write", 1, &["set", "put"]),
        (Verb::CompareAndSet, "cas", 2, &["compare-and-set"]),
        (Verb::Append, "append", 1, &[]),
        (Verb::Add, "add", 1, &["incrby"]),
        (Verb::Delete, "delete", 0, &["del"]),
        (Verb::FieldRead, "hget", 1, &[]),
        (Verb::FieldWrite, "hset", 2, &[]),
        (Verb::FieldDelete, "hdel", 1, &[]),
        (Verb::FieldAdd, "hincrby", 2, &[]),
        (Verb::FieldsRead, "hgetall", 0, &[]),
    ];
    /// Parses a verb's name or alias.
    pub(crate) fn parse(name: &str) -> Option<Verb> {
        let is = |known: &&str| known.eq_ignore_ascii_case(name);
        let found = Verb::ALL.iter().find(|(_, own, _, others)| is(own) || others.iter().any(is));
        found.map(|row| row.0)
    }
    /// The name that files use.
    pub(crate) fn name(self) -> &'static str {
        Verb::ALL[self as usize].1
    }
    /// How many arguments it takes.
    pub(crate) fn arity(self) -> usize {
        Verb::ALL[self as usize].2
    }
}

/// One operation of one client on one key.
#[derive(Clone, PartialEq, Debug)]
pub struct Operation {
    /// The client's number.
    pub client: u64,
    /// The key, as an index into [`History::keys`].
    pub key: u32,
    /// The kind of operation.
    pub verb: Verb,
    /// Its arguments, as many as the verb takes.
    pub args: Vec<Literal>,
    /// The reply, if it was recorded and carries information.
    pub result: Option<Literal>,
    /// The operation's start time.
    pub start: u64,
    /// The time of the reply, not before `start`. `None` while the outcome is unknown.
    pub end: Option<u64>,
    /// The line of the file where it starts.
    pub line: u64,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.verb.name())?;
        for arg in &self.args {
            write!(f, " {arg}")?;
        }
        match (&self.result, self.end) {
            (_, None) => f.write_str(" -> ?"),
            (Some(result), _) => write!(f, " -> {result}"),
            (None, _) => f.write_str(" -> ok"),
        }
    }
}

/// The outcome of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// It took effect and was answered.
    Ok,
    /// It certainly took no effect.
    Fail,
    /// It may take effect later or never, but not twice.
    Unknown,
}

/// The operations that clients observed.
#[derive(Default, Debug)]
pub struct History {
    /// Names of keys.
    pub keys: Vec<Box<str>>,
    /// All operations that may have taken effect, in file order.
    pub operations: Vec<Operation>,
    /// The number of operations that certainly had no effect and carry no information.
    pub refused: u64,
    /// The model that the file names or implies.
    pub model: Option<Model>,
}

impl History {
    /// How many operations have no known outcome.
    pub fn unknown(&self) -> usize {
        self.operations.iter().filter(|o| o.end.is_none()).count()
    }
    /// The operations of each key, as indices into `operations`.
    pub(crate) fn by_key(&self) -> Vec<Vec<u32>> {
        let mut parts = vec![Vec::new(); self.keys.len()];
        for (index, operation) in self.operations.iter().enumerate() {
            parts[operation.key as usize].push(index as u32);
        }
        parts
    }
}

/// Why an event is invalid.
#[derive(thiserror::Error, PartialEq, Eq, Debug)]
pub enum InvalidEvent {
    /// A client starts an operation while another of its operations is pending.
    #[error(
        "client {client} starts an operation while its operation of line {line} is pending; use another client number"
    )]
    Busy {
        /// The client's number.
        client: u64,
        /// The line on which the pending operation starts.
        line: u64,
    },
    /// A completion has no matching invocation.
    #[error("client {client} has no pending operation to complete")]
    Idle {
        /// The client's number.
        client: u64,
    },
    /// Some events have a time and some have none.
    #[error("some events have a time and others do not; give a time for all or for none")]
    MixedTimes,
    /// An operation ends before it starts.
    #[error("the operation ends at {end}, before its start at {start}")]
    Backwards {
        /// The operation's start time.
        start: u64,
        /// The operation's end time.
        end: u64,
    },
    /// Too few or too many arguments.
    #[error("{verb} takes {takes} arguments, not {has}", verb = verb.name())]
    Arity {
        /// The kind of operation.
        verb: Verb,
        /// The number of arguments expected.
        takes: usize,
        /// The number of arguments given.
        has: usize,
    },
    /// There are more operations than the checker can index.
    #[error("more than {OPERATIONS_MAX} operations; check a part of the history")]
    TooMany,
}

/// The start of an operation.
#[derive(Debug)]
pub struct Invocation<'a> {
    /// The client's number.
    pub client: u64,
    /// The key that the operation acts on.
    pub key: &'a str,
    /// The kind of operation.
    pub verb: Verb,
    /// The operation's arguments.
    pub args: Vec<Literal>,
    /// The start time. `None` if the order of the lines gives the time.
    pub time: Option<u64>,
    /// The event's line in the file.
    pub line: u64,
}

/// Builds a history from whole operations or from events.
#[derive(Default, Debug)]
pub struct Builder {
    history: History,
    keys: Table<Box<str>, u32>,
    /// Each client's pending operation.
    pending: Table<u64, u32>,
    /// Operations that turned out to have had no effect.
    dropped: Vec<u32>,
    events: u64,
    /// Whether the events have times. The first event decides.
    timed: Option<bool>,
}

impl Builder {
    /// Records the model that the file names or implies.
    pub fn suggest(&mut self, model: Model) {
        self.history.model.get_or_insert(model);
    }

    /// Records the start of an operation.
    pub fn invoke(&mut self, invocation: Invocation<'_>) -> Result<(), InvalidEvent> {
        let client = invocation.client;
        if let Some(index) = self.pending.get(&client) {
            let line = self.history.operations[*index as usize].line;
            return Err(InvalidEvent::Busy { client, line });
        }
        let index = self.open(invocation)?;
        self.pending.insert(client, index);
        Ok(())
    }

    /// Records the completion of a client's pending operation.
    pub fn complete(
        &mut self,
        client: u64,
        outcome: Outcome,
        result: Option<Literal>,
        time: Option<u64>,
    ) -> Result<(), InvalidEvent> {
        let end = self.clock(time)?;
        let index = self.pending.remove(&client).ok_or(InvalidEvent::Idle { client })?;
        self.close(index, outcome, result, end)
    }

    /// Returns the client's pending operation.
    pub fn asked(&self, client: u64) -> Option<&Operation> {
        self.pending.get(&client).map(|index| &self.history.operations[*index as usize])
    }

    /// Records a whole operation.
    pub fn whole(
        &mut self,
        invocation: Invocation<'_>,
        outcome: Outcome,
        result: Option<Literal>,
        end: u64,
    ) -> Result<(), InvalidEvent> {
        let index = self.open(invocation)?;
        self.close(index, outcome, result, end)
    }

    /// Returns the history. Operations that are still pending have an unknown outcome.
    pub fn finish(mut self) -> History {
        self.dropped.sort_unstable();
        self.history.refused = self.dropped.len() as u64;
        let mut dropped = self.dropped.into_iter().peekable();
        let mut index = 0;
        self.history.operations.retain(|_| {
            index += 1;
            dropped.next_if_eq(&(index - 1)).is_none()
        });
        self.history
    }

    fn open(&mut self, invocation: Invocation<'_>) -> Result<u32, InvalidEvent> {
        let Invocation { client, key, verb, args, time, line } = invocation;
        if args.len() != verb.arity() {
            return Err(InvalidEvent::Arity { verb, takes: verb.arity(), has: args.len() });
        }
        if self.history.operations.len() >= OPERATIONS_MAX {
            return Err(InvalidEvent::TooMany);
        }
        let start = self.clock(time)?;
        let key = self.key(key);
        let index = self.history.operations.len() as u32;
        self.history.operations.push(Operation {
            client,
            key,
            verb,
            args,
            result: None,
            start,
            end: None,
            line,
        });
        Ok(index)
    }

    fn close(
        &mut self,
        index: u32,
        outcome: Outcome,
        result: Option<Literal>,
        end: u64,
    ) -> Result<(), InvalidEvent> {
        let operation = &mut self.history.operations[index as usize];
        match outcome {
            Outcome::Fail => self.dropped.push(index),
            Outcome::Unknown => {}
            Outcome::Ok if end < operation.start => {
                return Err(InvalidEvent::Backwards { start: operation.start, end });
            }
            Outcome::Ok => {
                operation.end = Some(end);
                // A write's reply carries no information about the key.
                operation.result = result.filter(|_| operation.verb != Verb::Write);
            }
        }
        Ok(())
    }

    /// The time of the next event: `time`, or else the event's sequence number.
    fn clock(&mut self, time: Option<u64>) -> Result<u64, InvalidEvent> {
        if *self.timed.get_or_insert(time.is_some()) != time.is_some() {
            return Err(InvalidEvent::MixedTimes);
        }
        self.events += 1;
        Ok(time.unwrap_or(self.events))
    }

    fn key(&mut self, name: &str) -> u32 {
        if let Some(index) = self.keys.get(name) {
            return *index;
        }
        let index = self.history.keys.len() as u32;
        self.history.keys.push(name.into());
        self.keys.insert(name.into(), index);
        index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_a_number_only_in_its_shortest_form() {
        for (text, number) in [("0", Some(0)), ("-7", Some(-7)), ("9223372036854775807", Some(i64::MAX))] {
            assert_eq!(canonical_integer(text), number, "{text}");
        }
        for text in ["", "-", "+1", "01", "-01", "-0", " 1", "1 ", "9223372036854775808", "00"] {
            assert_eq!(canonical_integer(text), None, "{text}");
        }
    }

    #[test]
    fn every_verb_is_found_by_its_name() {
        for (index, (verb, name, ..)) in Verb::ALL.into_iter().enumerate() {
            assert_eq!((verb as usize, Verb::parse(name), verb.name()), (index, Some(verb), name));
        }
    }

    #[test]
    fn events_become_intervals_and_what_failed_is_gone() {
        let mut builder = Builder::default();
        let ask = |client| Invocation {
            client,
            key: "k",
            verb: Verb::Read,
            args: vec![],
            time: None,
            line: client,
        };
        builder.invoke(ask(1)).unwrap();
        builder.invoke(ask(2)).unwrap();
        builder.invoke(ask(3)).unwrap();
        assert_eq!(builder.invoke(ask(1)), Err(InvalidEvent::Busy { client: 1, line: 1 }));
        assert_eq!(builder.complete(9, Outcome::Ok, None, None), Err(InvalidEvent::Idle { client: 9 }));
        builder.complete(1, Outcome::Fail, None, None).unwrap();
        builder.complete(2, Outcome::Ok, Some(Literal::Nil), None).unwrap();
        assert_eq!(builder.complete(3, Outcome::Ok, None, Some(1)), Err(InvalidEvent::MixedTimes));
        let history = builder.finish();
        assert_eq!((history.refused, history.operations.len(), history.unknown()), (1, 2, 1));
        assert_eq!(history.operations[0].client, 2);
        assert!(history.operations[0].end > Some(history.operations[0].start));
    }
}
