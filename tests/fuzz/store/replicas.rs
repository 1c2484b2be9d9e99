//! The harness of the store's fuzz targets: two replicas of a store that apply the same log. They differ in
//! everything that must not affect their state, such as background work and restarts, and any divergence
//! panics.

use quorate_core::base::{Body, GROUP_ONE, NodeId, NodeSet, Origin, Stamp, Term, level};
use quorate_core::machine::Applier;
use quorate_core::wire::level::Vote;
use quorate_core::wire::{Entry, EntryKind};
use quorate_resp::parse::{Limits, Parsed, Parser};
use quorate_resp::{Op, batch};
use quorate_store::{BatchKind, HashKey, Keyspace, Options, Replies, Store};
use std::borrow::BorrowMut;

const ORIGIN: Origin = Origin { node: NodeId(1), lane: 0, boot: 1 };
pub const START: Stamp = Stamp(1_000_000);

pub struct Replicas {
    /// The replica that serves the client, prepares searches in steps, and does its background work after
    /// each entry.
    serving: Store,
    /// The replica that only applies entries. `restore` replaces it with one loaded from its snapshot.
    silent: Store,
    /// The feature level at which both replicas started.
    first_level: u64,
    /// Whether both replicas reply to entries, as in a Byzantine-tolerant group.
    compares_replies: bool,
    /// The flags of every encoded command, which select RESP2 or RESP3.
    flags: u8,
    /// The memory limit that each entry carries, or 0 for none.
    pub memory_mib_max: u32,
}

impl Replicas {
    /// Bit 0 of `mode` starts the replicas at feature level 3 (`GROUPS`) instead of the newest. Bit 1 selects
    /// RESP3, and bit 2 compares the replies to entries.
    pub fn new(mode: u8) -> Replicas {
        let first_level = if mode & 1 == 0 { level::NEWEST } else { level::V3 };
        Replicas {
            serving: empty(first_level),
            silent: empty(first_level),
            first_level,
            compares_replies: mode & 4 != 0,
            flags: if mode & 2 == 0 { 0 } else { batch::FLAG_RESP3 },
            memory_mib_max: 0,
        }
    }

    pub fn store(&self) -> &Store {
        &self.serving
    }

    pub fn encode(&self, op: Op, args: &[impl AsRef<[u8]>]) -> Vec<u8> {
        let mut body = Vec::new();
        batch::write(&mut body, op, self.flags, args.iter().map(AsRef::as_ref));
        body
    }

    /// Runs one command, and returns its reply.
    pub fn call(&mut self, op: Op, args: &[&[u8]]) -> Vec<u8> {
        self.submit(self.encode(op, args)).bytes
    }

    /// Runs inline commands that must succeed.
    pub fn set_up(&mut self, lines: &[&str]) {
        for line in lines {
            let argv = argv(line.as_bytes());
            let reply = self.submit(self.encode(op_named(&argv[0]).unwrap(), &argv[1..])).bytes;
            assert!(is_ok(&reply), "{line}: {}", reply.escape_ascii());
        }
    }

    /// Runs a batch, as a log entry if it writes and as a read otherwise. Checks that each command gets one
    /// well-formed reply.
    pub fn submit(&mut self, body: Vec<u8>) -> Replies {
        let is_read = batch::Reader::new(&body).all(|command| command.op.is_read());
        let kind = if is_read { BatchKind::Read } else { BatchKind::Entry { has_replies: true } };
        while !keyspace(&mut self.serving).prepare(&body, kind).is_ready {}
        let replies = if is_read {
            self.read(&body)
        } else {
            let (sequence, body) = (self.serving.last_sequence(ORIGIN) + 1, Body::new(body.clone().into()));
            self.apply(Entry {
                kind: EntryKind::Batch,
                origin: ORIGIN,
                sequence,
                min_pending: 1,
                body,
                ..self.entry()
            })
        };
        assert_eq!(replies.ends.len(), batch::Reader::new(&body).count(), "each command has one reply");
        let mut rest = &replies.bytes[..];
        for end in &replies.ends {
            rest = after_reply(rest).unwrap_or_else(|| panic!("not RESP: {}", rest.escape_ascii()));
            assert_eq!(replies.bytes.len() - rest.len(), *end as usize, "{}", replies.bytes.escape_ascii());
        }
        replies
    }

    /// Advances the log's time with an empty entry.
    pub fn advance(&mut self, milliseconds: u32) {
        let entry = self.entry();
        self.apply(Entry { stamp: Stamp(entry.stamp.0 + u64::from(milliseconds)), ..entry });
    }

    /// Raises the feature level to the newest, by applying the only member's vote for it.
    pub fn upgrade(&mut self) {
        let vote = Vote { voter: ORIGIN.node, level: level::NEWEST, excused: NodeSet::default(), serial: 0 };
        let (origin, sequence) = (vote.origin(), vote.sequence());
        self.apply(Entry { kind: EntryKind::Batch, origin, sequence, min_pending: sequence, ..self.entry() });
        assert_eq!(self.serving.level(), level::NEWEST);
    }

    /// Compares the states, and restarts the silent replica from its snapshot.
    pub fn restore(&mut self) {
        self.serving.check();
        let digest = self.serving.digest();
        assert_eq!(digest, self.silent.digest(), "the replicas have diverged");
        let mut restored = empty(self.first_level);
        let mut loading = restored.loading(self.silent.begin_snapshot());
        let mut is_complete = false;
        while !is_complete {
            is_complete = self.silent.snapshot_step(1 << 16);
            while let Some(chunk) = self.silent.snapshot_chunk() {
                loading.feed(&chunk).expect("a store reads its own snapshot");
            }
        }
        restored.replace(loading).expect("a store reads its own snapshot");
        assert_eq!(
            (digest, self.serving.memory()),
            (restored.digest(), restored.memory()),
            "after a restore"
        );
        self.silent = restored;
    }

    /// Returns an empty entry for the next slot.
    fn entry(&self) -> Entry {
        let (slot, stamp) = (self.serving.applied().next(), self.serving.timestamp().max(START));
        Entry { term: Term(1), slot, stamp, memory_mib_max: self.memory_mib_max, ..Entry::default() }
    }

    fn apply(&mut self, entry: Entry) -> Replies {
        let (mut replies, mut others) = (Replies::default(), Replies::default());
        self.serving.apply(&entry, Some(&mut replies));
        self.silent.apply(&entry, self.compares_replies.then_some(&mut others));
        if self.compares_replies {
            assert_same(&replies, &others);
        }
        while keyspace(&mut self.serving).index_step() {}
        self.serving.drop_step(1024);
        let summary = |store: &Store| (store.len(), store.memory());
        assert_eq!(summary(&self.serving), summary(&self.silent), "the replicas have diverged");
        replies
    }

    fn read(&mut self, body: &[u8]) -> Replies {
        let (mut replies, mut others) = (Replies::default(), Replies::default());
        self.serving.read(body, &mut replies);
        // Outside the log, each replica makes its own random choices.
        let is_random = |text: &[u8]| text.windows(4).any(|part| part.eq_ignore_ascii_case(b"rand"));
        let may_differ = |command: batch::Command<'_>| match command.op {
            Op::EvalRo => is_random(body),
            op => op == Op::EvalshaRo || is_random(op.name().as_bytes()),
        };
        if !batch::Reader::new(body).any(may_differ) {
            self.silent.read(body, &mut others);
            assert_same(&replies, &others);
        }
        replies
    }
}

fn empty(level: u64) -> Store {
    let options = Options { group: GROUP_ONE, key: HashKey([7; 16]), bucket_bits: 4 };
    Store::new(options).starting_at(level, NodeSet::from_iter([ORIGIN.node]))
}

fn keyspace(store: &mut Store) -> &mut Keyspace {
    BorrowMut::<Applier<Keyspace>>::borrow_mut(store).machine_mut()
}

fn assert_same(a: &Replies, b: &Replies) {
    assert!(
        a.bytes == b.bytes,
        "the replies differ:\n{}\n{}",
        a.bytes.escape_ascii(),
        b.bytes.escape_ascii()
    );
}

/// The bytes after the first reply, if that is well-formed.
fn after_reply(mut bytes: &[u8]) -> Option<&[u8]> {
    let mut missing = 1;
    while 0 < missing {
        let (line, rest) = bytes.split_at(bytes.iter().position(|byte| b"\r\n".contains(byte))?);
        (bytes, missing) = (rest.strip_prefix(b"\r\n")?, missing - 1);
        match line.split_first()? {
            (b'+' | b'-' | b':' | b',' | b'_' | b'#' | b'(', _) | (b'$' | b'*', b"-1") => {}
            (b'$' | b'=' | b'!', len) => {
                bytes = bytes.get(super::number::<usize>(len)?..)?.strip_prefix(b"\r\n")?
            }
            (b'*' | b'~', count) => missing += super::number::<usize>(count)?,
            (b'%', count) => missing += 2 * super::number::<usize>(count)?,
            _ => return None,
        }
    }
    Some(bytes)
}

pub fn is_ok(reply: &[u8]) -> bool {
    !reply.starts_with(b"-")
}

/// The words of an inline command, or none if its quotes are wrong.
pub fn argv(line: &[u8]) -> Vec<Vec<u8>> {
    const LIMITS: Limits = Limits { args_max: 1 << 15, bulk_bytes_max: 1 << 16, command_bytes_max: 1 << 17 };
    let (mut parser, line) = (Parser::new(), [b" ", line, b"\n"].concat());
    match parser.parse(&line, &LIMITS) {
        Ok(Parsed::Command { .. }) => parser.args(&line, 0).map(<[u8]>::to_vec).collect(),
        _ => Vec::new(),
    }
}

/// Looks up a command by name. `SCOPE` is left out: it is a prefix of the next command, and has no reply of
/// its own.
pub fn op_named(name: &[u8]) -> Option<Op> {
    Op::ALL.iter().copied().find(|op| op.name().as_bytes() == name && *op != Op::Scope)
}
