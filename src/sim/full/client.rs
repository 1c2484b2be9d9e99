//! The simulated Redis clients. They record a history for the linearizability checker, and the outcome of
//! every append for the exactly-once check.
//!
//! A *slot* here is an index into the list of keys in use. The key in a slot is replaced by a fresh one (its
//! next *generation*) after a few operations. So each key's history stays short enough to be searched,
//! although many outcomes are unknown. At the end, the *audit* reads every key.

use super::driver::Connection;
use super::mix::GroupMix;
use crate::history::event::{Builder, Invocation};
use crate::history::{History, Literal, Outcome, Verb};
use crate::violation::{fail, hold};
use quorate_core::base::{Prng, SortedMap};
use quorate_resp::read;
use std::collections::VecDeque;

/// The name of the property that each append takes effect exactly once.
const EXACTLY_ONCE: &str = "exactly once";

/// The number of operations after which a key is replaced by a fresh one.
const KEY_OPERATIONS_MAX: u64 = 40;
/// The number of unknown outcomes after which a key is replaced.
const KEY_UNKNOWN_MAX: u64 = 6;
/// `Asked::slot` of a command on a key that is used only once or twice, and is not audited.
const NO_SLOT: usize = usize::MAX - 1;
/// The kinds of key under the prefix of each class that a simulated operator creates: a text and a counter,
/// which are never deleted.
const OPERATOR_KINDS: [Kind; 2] = [Kind::Text, Kind::Counter];

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A simple string, `+text`.
    Simple(String),
    /// An error, `-text`.
    Error(String),
    /// An integer, `:number`.
    Integer(i64),
    /// A bulk string, or nil.
    Bulk(Option<Vec<u8>>),
}

/// Removes the first reply from `bytes`, if it is complete.
pub fn take_reply(bytes: &mut Vec<u8>) -> Option<Reply> {
    let (line, content) = read::split_line(bytes)?;
    let (_, length) = read::Item::header(line).expect("a node sends RESP");
    content.get(..length.map_or(0, |length| length + 2))?;
    let mut rest = &bytes[..];
    let item = read::item(&mut rest).expect("a string has a line end");
    let reply = match item.kind {
        read::Kind::Status => Reply::Simple(String::from_utf8_lossy(item.bytes).into()),
        read::Kind::Error => Reply::Error(String::from_utf8_lossy(item.bytes).into()),
        read::Kind::Integer => Reply::Integer(read::number(item.bytes).expect("a number")),
        read::Kind::NullBulk => Reply::Bulk(None),
        read::Kind::Bulk => Reply::Bulk(Some(item.bytes.to_vec())),
        other => panic!("no simulated command replies with {other:?}"),
    };
    bytes.drain(..bytes.len() - rest.len());
    Some(reply)
}

/// The kind of value that a key holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Register,
    Text,
    Counter,
}

/// A key in use.
#[derive(Clone, Debug)]
struct Key {
    prefix: String,
    kind: Kind,
    generation: u64,
    operations: u64,
    /// The number of its writes with an unknown outcome.
    unknown: u64,
}

impl Key {
    fn new(kind: Kind) -> Key {
        Key { prefix: String::new(), kind, generation: 0, operations: 0, unknown: 0 }
    }
}

/// A command that waits for its reply.
#[derive(Clone, Debug)]
struct Asked {
    key: String,
    /// The key's slot, `NO_SLOT`, or `usize::MAX` for a read of the audit, which is repeated if it fails.
    slot: usize,
    verb: Verb,
    argument: Option<Literal>,
    start: u64,
}

/// The outcome of an append.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum AppendResult {
    Acknowledged,
    Refused,
    Unknown,
}

/// A client: one connection at a time.
pub struct Client {
    /// The client's index, from 0.
    pub index: usize,
    /// The node to which the client is connected, or connects next.
    pub node: usize,
    /// The current connection, if any.
    pub connection: Option<Connection>,
    /// The time at which the client gives up waiting.
    pub deadline: Option<u64>,
    /// Received bytes that are not a complete reply yet.
    inbox: Vec<u8>,
    asked: VecDeque<Asked>,
}

impl Client {
    pub fn new(index: usize) -> Client {
        Client { index, node: 0, connection: None, deadline: None, inbox: Vec::new(), asked: VecDeque::new() }
    }
    /// Whether it waits for replies.
    pub fn is_busy(&self) -> bool {
        !self.asked.is_empty()
    }
}

/// The part of an [`Account`] that only a run with groups has.
#[derive(Default)]
struct Classes {
    /// The prefixes of the classes that are never dropped. Empty in a run without groups.
    prefixes: Vec<String>,
    /// The slot of the first operator's first key.
    first_operator_slot: usize,
    /// The prefixes of dropped classes, and when each drop began. From then on their keys may vanish at any time.
    retired: Vec<(String, u64)>,
    /// Keys whose writes were acknowledged since the last `take_written`.
    written: Vec<String>,
    /// The pairs of keys that the checker in `order` uses.
    pairs: Vec<[String; 2]>,
    /// Whether clients ask for relaxed order before they use a pair, which must make that checker fail.
    is_relaxed: bool,
}

impl Classes {
    fn retired_at(&self, key: &str) -> Option<u64> {
        self.retired.iter().find(|(prefix, _)| key.starts_with(prefix)).map(|(_, at)| *at)
    }
}

/// The keys in use, and the history of all clients.
pub struct Account {
    keys: Vec<Key>,
    classes: Classes,
    history: Builder,
    /// The number of commands drawn so far, which makes each written value unique.
    value: u64,
    /// The bytes of padding that are added to some values.
    ballast: u64,
    /// The appends to each key, with their outcomes.
    appended: SortedMap<String, Vec<(String, AppendResult)>>,
    /// All keys that were ever used.
    used: Vec<String>,
    /// Keys to be read at the end.
    audit: VecDeque<String>,
    /// Writes that were acknowledged.
    pub acknowledged: u64,
    /// Reads that were answered.
    pub reads: u64,
    /// Commands that were refused.
    pub refused: u64,
    /// Writes of unknown outcome.
    pub unknown: u64,
}

impl Account {
    /// Creates an account that uses `keys` keys at a time.
    pub fn new(keys: u64, ballast: u64) -> Account {
        let kind = |slot: u64| [Kind::Register, Kind::Text, Kind::Counter][slot as usize % 3];
        let key = |slot| Key::new(kind(slot));
        let mut account = Account {
            keys: (0..keys).map(key).collect(),
            classes: Classes::default(),
            history: Builder::default(),
            value: 0,
            ballast,
            appended: SortedMap::new(),
            used: Vec::new(),
            audit: VecDeque::new(),
            acknowledged: 0,
            reads: 0,
            refused: 0,
            unknown: 0,
        };
        account.used = (0..account.keys.len()).map(|slot| account.name(slot)).collect();
        account
    }
    fn name(&self, slot: usize) -> String {
        let letter = match self.keys[slot].kind {
            Kind::Register => 'r',
            Kind::Text => 't',
            Kind::Counter => 'c',
        };
        format!("{}{letter}{slot}.{}", self.keys[slot].prefix, self.keys[slot].generation)
    }

    /// Spreads the keys over the classes of `mix`, and adds keys for those that its operators create.
    pub(super) fn spread(&mut self, mix: &GroupMix, prng: &mut Prng) {
        let prefixes = mix.busy_prefixes();
        for key in &mut self.keys {
            key.prefix.clone_from(&prefixes[prng.below(prefixes.len() as u64) as usize]);
        }
        let first_operator_slot = self.keys.len();
        self.classes =
            Classes { prefixes, first_operator_slot, is_relaxed: mix.relaxed, ..Classes::default() };
        self.keys.extend((0..mix.operators).flat_map(|_| OPERATOR_KINDS.map(Key::new)));
        self.used = (0..self.keys.len()).map(|slot| self.name(slot)).collect();
    }
    /// Moves an operator's keys to the prefix of its new class.
    pub(super) fn use_prefix(&mut self, operator: usize, prefix: &str) {
        let first = self.classes.first_operator_slot + operator * OPERATOR_KINDS.len();
        for slot in first..first + OPERATOR_KINDS.len() {
            self.keys[slot].prefix = prefix.into();
            self.renew(slot);
        }
    }
    /// The class with this prefix is being dropped. Clients go on using its keys, but nothing is promised about them any more.
    pub(super) fn retire(&mut self, prefix: &str, now: u64) {
        self.classes.retired.push((prefix.into(), now));
        self.appended.retain(|key, _| !key.starts_with(prefix));
    }
    pub(super) fn take_written(&mut self) -> impl Iterator<Item = String> {
        self.classes.written.drain(..)
    }
    pub(super) fn pairs(&self) -> &[[String; 2]] {
        &self.classes.pairs
    }

    /// Appends a write of a fresh key to `out`.
    pub(super) fn ask_probe(&mut self, client: &mut Client, key: String, now: u64, out: &mut Vec<u8>) {
        encode(&["SET".into(), key.clone(), "1".into()], out);
        let argument = Some(Literal::Integer(1));
        client.asked.push_back(Asked { key, slot: NO_SLOT, verb: Verb::Write, argument, start: now });
    }
    /// Appends the writes of a new pair of keys to `out`, or the reads of the newest pair (see `order`).
    pub(super) fn ask_pair(&mut self, client: &mut Client, now: u64, prng: &mut Prng, out: &mut Vec<u8>) {
        if self.classes.is_relaxed {
            encode(&["CLIENT", "ORDER", "RELAXED"].map(String::from), out);
            client.asked.push_back(Asked {
                key: String::new(),
                slot: NO_SLOT,
                verb: Verb::Write,
                argument: None,
                start: now,
            });
        }
        let Classes { prefixes, pairs, .. } = &mut self.classes;
        if let Some(pair) = pairs.last().filter(|_| prng.chance(3, 4)) {
            for key in pair.iter().rev().cloned() {
                encode(&["GET".into(), key.clone()], out);
                client.asked.push_back(Asked {
                    key,
                    slot: NO_SLOT,
                    verb: Verb::Read,
                    argument: None,
                    start: now,
                });
            }
            return;
        }
        let pair = ["first", "second"].map(|name| {
            format!("{}{name}{}", prefixes[prng.below(prefixes.len() as u64) as usize], pairs.len())
        });
        pairs.push(pair.clone());
        pair.into_iter().for_each(|key| self.ask_probe(client, key, now, out));
    }

    /// Appends a client's next command to `out`.
    pub fn ask(
        &mut self,
        client: &mut Client,
        now: u64,
        reads_of_ten: u64,
        prng: &mut Prng,
        out: &mut Vec<u8>,
    ) {
        let slot = prng.below(self.keys.len() as u64) as usize;
        let name = self.name(slot);
        self.keys[slot].operations += 1;
        if KEY_OPERATIONS_MAX < self.keys[slot].operations {
            self.renew(slot);
        }
        self.value += 1;
        let value = self.value;
        let (verb, argv, argument) = if prng.chance(reads_of_ten, 10) {
            (Verb::Read, vec!["GET".to_string(), name.clone()], None)
        } else {
            match self.keys[slot].kind {
                Kind::Register if prng.chance(1, 8) => (Verb::Delete, vec!["DEL".into(), name.clone()], None),
                Kind::Register if 0 < self.ballast && prng.chance(1, 3) => {
                    let text = format!("{value}{}", "-".repeat(self.ballast as usize));
                    let argv = vec!["SET".into(), name.clone(), text.clone()];
                    (Verb::Write, argv, Some(Literal::Text(text.into())))
                }
                Kind::Register => {
                    let argv = vec!["SET".into(), name.clone(), value.to_string()];
                    (Verb::Write, argv, Some(Literal::Integer(value as i64)))
                }
                Kind::Text => {
                    let text = format!("{value}.");
                    let argv = vec!["APPEND".into(), name.clone(), text.clone()];
                    (Verb::Append, argv, Some(Literal::Text(text.into())))
                }
                Kind::Counter => {
                    let argv = vec!["INCRBY".into(), name.clone(), value.to_string()];
                    (Verb::Add, argv, Some(Literal::Integer(value as i64)))
                }
            }
        };
        encode(&argv, out);
        client.asked.push_back(Asked { key: name, slot, verb, argument, start: now });
    }

    /// Queues a final read of every key that was ever used, except those of dropped classes.
    pub fn begin_audit(&mut self) {
        self.audit = self.used.iter().filter(|key| self.classes.retired_at(key).is_none()).cloned().collect();
    }
    /// Keys that are still to be read.
    pub fn audit_left(&self) -> usize {
        self.audit.len()
    }
    /// Appends the next final read to `out`.
    pub fn ask_audit(&mut self, client: &mut Client, now: u64, out: &mut Vec<u8>) {
        let Some(key) = self.audit.pop_front() else { return };
        encode(&["GET".to_string(), key.clone()], out);
        client.asked.push_back(Asked { key, slot: usize::MAX, verb: Verb::Read, argument: None, start: now });
    }

    /// Replaces the key in `slot` by its next generation.
    fn renew(&mut self, slot: usize) {
        let key = &mut self.keys[slot];
        (key.generation, key.operations, key.unknown) = (key.generation + 1, 0, 0);
        let name = self.name(slot);
        self.used.push(name);
    }

    /// Handles bytes that a client has received. Returns the number of writes that they acknowledge.
    pub fn hear(&mut self, client: &mut Client, now: u64, bytes: &[u8]) -> u64 {
        client.inbox.extend_from_slice(bytes);
        let before = self.acknowledged;
        while let Some(reply) = take_reply(&mut client.inbox) {
            if matches!(&reply, Reply::Error(text) if text.starts_with("ERR max number of clients")) {
                // The server has refused the connection, and has not read its commands.
                self.lose(client, now);
                break;
            }
            let asked = client.asked.pop_front();
            let asked = asked.unwrap_or_else(|| panic!("a reply without a command: {reply:?}"));
            self.on_reply(client.index, asked, reply, now);
        }
        self.acknowledged - before
    }

    fn on_reply(&mut self, client: usize, asked: Asked, reply: Reply, now: u64) {
        let verb = asked.verb;
        let (outcome, result) = match (verb, reply) {
            (_, Reply::Error(text)) if text.starts_with("INDETERMINATE") => (Outcome::Unknown, None),
            (_, Reply::Error(text)) => {
                let known = ["CLUSTERDOWN", "OVERLOADED", "OOM", "LOADING", "TRYAGAIN"];
                assert!(known.iter().any(|k| text.starts_with(k)), "an unexpected error: {text}");
                (Outcome::Fail, None)
            }
            (Verb::Read, Reply::Bulk(None)) => (Outcome::Ok, Some(Literal::Nil)),
            (Verb::Read, Reply::Bulk(Some(bytes))) => {
                let text = String::from_utf8(bytes).expect("clients write text");
                (Outcome::Ok, Some(Literal::text(&text)))
            }
            (Verb::Write, Reply::Simple(text)) if text == "OK" => (Outcome::Ok, None),
            (Verb::Append | Verb::Add | Verb::Delete, Reply::Integer(number)) => {
                (Outcome::Ok, Some(Literal::Integer(number)))
            }
            (verb, reply) => panic!("{verb:?} is answered with {reply:?}"),
        };
        self.record(client, asked, outcome, result, now);
    }

    /// Adds a finished command to the history and the counts. For a key of a dropped class, only a write that
    /// began before the drop is recorded, and its success counts as unknown.
    fn record(&mut self, client: usize, asked: Asked, outcome: Outcome, result: Option<Literal>, now: u64) {
        let Asked { key, slot, verb, argument, start } = asked;
        let is_read = verb == Verb::Read;
        if key.is_empty() {
            return;
        }
        if outcome == Outcome::Ok && !is_read && !self.classes.prefixes.is_empty() {
            self.classes.written.push(key.clone());
        }
        let retired_at = self.classes.retired_at(&key);
        if retired_at.is_some_and(|at| at <= start || is_read) {
            return;
        }
        let (outcome, result) = if retired_at.is_some() && outcome == Outcome::Ok {
            (Outcome::Unknown, None)
        } else {
            (outcome, result)
        };
        if slot == usize::MAX && outcome != Outcome::Ok {
            self.audit.push_back(key.clone());
        }
        let fate = match outcome {
            Outcome::Ok => AppendResult::Acknowledged,
            Outcome::Fail => AppendResult::Refused,
            _ => AppendResult::Unknown,
        };
        let counter = match fate {
            AppendResult::Acknowledged if is_read => &mut self.reads,
            AppendResult::Acknowledged => &mut self.acknowledged,
            AppendResult::Refused => &mut self.refused,
            AppendResult::Unknown => &mut self.unknown,
        };
        *counter += 1;
        if fate == AppendResult::Unknown
            && !is_read
            && self.keys.get(slot).is_some()
            && self.name(slot) == key
        {
            self.keys[slot].unknown += 1;
            if KEY_UNKNOWN_MAX <= self.keys[slot].unknown {
                self.renew(slot);
            }
        }
        if let (Verb::Append, Some(Literal::Text(text)), None) = (verb, &argument, retired_at) {
            self.appended.entry(key.clone()).or_default().push((text.to_string(), fate));
        }
        let args = argument.into_iter().collect();
        let invocation =
            Invocation { client: client as u64, key: &key, verb, args, time: Some(start), line: 0 };
        self.history.whole(invocation, outcome, result, now).expect("our own operations fit");
    }

    /// Records the outcomes of a client's open commands as unknown, after its connection was lost or it has
    /// given up.
    pub fn lose(&mut self, client: &mut Client, now: u64) {
        client.inbox.clear();
        (client.connection, client.deadline) = (None, None);
        for asked in std::mem::take(&mut client.asked) {
            self.record(client.index, asked, Outcome::Unknown, None, now);
        }
    }

    /// Returns the history and the appends, for the checkers.
    pub fn close(self) -> (History, Appended) {
        (self.history.finish(), Appended(self.appended))
    }
}

/// The appends to each key, with their outcomes.
pub struct Appended(SortedMap<String, Vec<(String, AppendResult)>>);

impl Appended {
    /// Checks that appends take effect exactly once. The last value read of each key must contain every
    /// acknowledged text once, every text of unknown outcome at most once, and nothing else.
    pub fn check(&self, history: &History) {
        let mut last: SortedMap<&str, (u64, &str)> = SortedMap::new();
        for operation in history.operations.iter().filter(|o| o.verb == Verb::Read) {
            let Some(end) = operation.end else { continue };
            let text = match &operation.result {
                Some(Literal::Text(text)) => text,
                _ => "",
            };
            let key = &history.keys[operation.key as usize];
            if last.get(&**key).is_none_or(|(before, _)| *before < end) {
                last.insert(key, (end, text));
            }
        }
        for (key, texts) in &self.0 {
            let value = last.get(key.as_str()).map_or("", |(_, value)| value);
            let mut left: Vec<&str> = value.split_inclusive('.').collect();
            for (text, fate) in texts {
                let before = left.len();
                left.retain(|part| part != text);
                match (fate, before - left.len()) {
                    (AppendResult::Acknowledged, 1)
                    | (AppendResult::Unknown, 0 | 1)
                    | (AppendResult::Refused, 0) => (),
                    (fate, times) => fail(
                        EXACTLY_ONCE,
                        format_args!("{text} stands {times} times in {key}, told was {fate:?}: {value}"),
                    ),
                }
            }
            hold!(EXACTLY_ONCE, left.is_empty(), "{key} holds {left:?}, which nobody appended");
        }
    }
}

fn encode(argv: &[String], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("*{}\r\n", argv.len()).as_bytes());
    for arg in argv {
        out.extend_from_slice(format!("${}\r\n{arg}\r\n", arg.len()).as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::violation::violates;

    #[test]
    fn replies_are_taken_whole() {
        let mut bytes = b"+OK\r\n:-3\r\n$2\r\nab\r\n$-1\r\n-ERR x\r\n$5\r\nabc".to_vec();
        let mut taken = Vec::new();
        while let Some(reply) = take_reply(&mut bytes) {
            taken.push(reply);
        }
        let expected = [
            Reply::Simple("OK".into()),
            Reply::Integer(-3),
            Reply::Bulk(Some(b"ab".to_vec())),
            Reply::Bulk(None),
            Reply::Error("ERR x".into()),
        ];
        assert_eq!(taken, expected);
        assert_eq!(bytes, b"$5\r\nabc");
    }

    fn account(fate: Outcome, value: Option<&str>) -> (History, Appended) {
        let mut account = Account::new(3, 0);
        let asked = |verb, argument| Asked { key: "t1.0".into(), slot: 1, verb, argument, start: 0 };
        account.record(0, asked(Verb::Append, Some(Literal::Text("5.".into()))), fate, None, 1);
        let value = value.map_or(Literal::Nil, Literal::text);
        account.record(0, asked(Verb::Read, None), Outcome::Ok, Some(value), 2);
        account.close()
    }

    #[test]
    fn each_appended_text_occurs_once() {
        for (fate, value, holds) in [
            (Outcome::Ok, Some("5."), true),
            (Outcome::Ok, None, false),
            (Outcome::Ok, Some("5.5."), false),
            (Outcome::Unknown, Some("5."), true),
            (Outcome::Unknown, None, true),
            (Outcome::Unknown, Some("5.5."), false),
            (Outcome::Fail, None, true),
            (Outcome::Fail, Some("5."), false),
            (Outcome::Unknown, Some("6."), false),
        ] {
            let (history, appended) = account(fate, value);
            match holds {
                true => appended.check(&history),
                false => violates("exactly once", || appended.check(&history)),
            }
        }
    }
}
