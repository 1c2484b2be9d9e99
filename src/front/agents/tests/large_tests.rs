//! Tests large commands and replies through the front end and a real store. A value that does not fit one
//! batch is *uploaded* (or *staged*): its chunks enter the log in several batches, before the command that
//! refers to them. A *named* command is wrapped in `ONCE`, so that it runs at most once.

use super::*;
use quorate_core::base::{Body, GROUP_ONE, NodeId, Origin};
use quorate_core::limits::{BATCH_BYTES_MAX, MIB};
use quorate_core::wire::{Entry, EntryKind};
use quorate_resp::parse::Limits;
use quorate_store::{HashKey, Replies, Store};

struct Node {
    front_end: FrontEnd,
    store: Store,
}

impl Node {
    fn new(options: Options) -> Node {
        let store =
            Store::new(quorate_store::Options { group: GROUP_ONE, key: HashKey([1; 16]), bucket_bits: 10 });
        Node { front_end: FrontEnd { prompt: false, ..FrontEnd::new(options) }, store }
    }
    fn connect(&mut self) -> Fd {
        let fd = self.front_end.connect();
        self.front_end.driver.at(fd).is_fast = true;
        fd
    }
    /// Answers the batches that have been submitted.
    fn step(&mut self) {
        for request in std::mem::take(&mut self.front_end.waiting) {
            let (mut replies, now) = (Replies::default(), self.front_end.driver.now);
            let answer = match request {
                Demand::Write { sequence, body, .. } => {
                    assert!(body.len() <= BATCH_BYTES_MAX);
                    self.apply(body, Some(&mut replies));
                    let Replies { bytes, ends, .. } = replies;
                    Answer::Write { sequence, replies: bytes.into(), ends, made: now, voices: None }
                }
                Demand::Read { id, body } | Demand::ReadAs { id, body, .. } => {
                    self.store.read(&body, &mut replies);
                    Answer::Read { id, replies: replies.bytes.into(), ends: replies.ends }
                }
                Demand::Group(_) => unreachable!("only group 1 runs here"),
            };
            self.front_end.answers.push(answer).unwrap();
        }
        self.front_end.linger();
    }
    fn apply(&mut self, body: Body, replies: Option<&mut Replies>) {
        let (slot, stamp, kind) =
            (self.store.applied().next(), self.front_end.driver.clock(), EntryKind::Batch);
        let origin = Origin { node: NodeId(1), lane: 0, boot: 1 };
        self.store
            .apply(&Entry { slot, stamp, kind, origin, sequence: slot.0, body, ..Entry::default() }, replies);
    }
    /// Answers batches until the front end submits no more.
    fn settle(&mut self) {
        self.front_end.linger();
        while !self.front_end.waiting.is_empty() {
            self.step();
        }
    }
    fn pass_seconds(&mut self, count: u32) {
        for _ in 0..count {
            self.front_end.driver.now = self.front_end.driver.now.after(Duration::from_secs(1));
            self.apply(Body::EMPTY, None);
            self.settle();
        }
    }
    fn ask(&mut self, fd: Fd, commands: &[&[&str]]) -> String {
        self.front_end.say(fd, &encode(commands));
        self.settle();
        self.front_end.received(fd)
    }
    /// Fails all batches that have been submitted.
    fn fail(&mut self, why: Failure) {
        for request in std::mem::take(&mut self.front_end.waiting) {
            let answer = match request {
                Demand::Write { sequence, .. } => Answer::WriteFailed { sequence, why },
                Demand::Read { id, .. } | Demand::ReadAs { id, .. } => Answer::ReadFailed { id, why },
                Demand::Group(_) => unreachable!("only group 1 runs here"),
            };
            self.front_end.refusals.push(answer).unwrap();
        }
        self.front_end.linger();
    }
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

fn encode(commands: &[&[&str]]) -> Vec<u8> {
    let one =
        |argv: &&[&str]| format!("*{}\r\n{}", argv.len(), argv.iter().map(|w| bulk(w)).collect::<String>());
    commands.iter().map(one).collect::<String>().into_bytes()
}

/// A value in which no two chunks are equal.
fn value(seed: usize, len: usize) -> String {
    let mut text: String =
        (0..=len / 1000).map(|line| format!("{:<1000}", seed * 1_000_000 + line)).collect();
    text.truncate(len);
    text
}

#[test]
fn large_values_pass_through_pipelines_hashes_transactions_and_named_commands() {
    let (mut node, a, b) = (Node::new(Options::at("x")), value(1, 5 * MIB + 1), value(2, 2 * MIB));
    let (fd, [bulk_a, bulk_b]) = (node.connect(), [bulk(&a), bulk(&b)]);
    let replies =
        node.ask(fd, &[&["SET", "a", &a], &["PING"], &["GETSET", "a", &b], &["MGET", "a", "no", "a"]]);
    assert!(replies == format!("+OK\r\n+PONG\r\n{bulk_a}*3\r\n{bulk_b}$-1\r\n{bulk_b}"));
    let steps: [&[&str]; 6] = [
        &["MULTI"],
        &["HSET", "h", "f", &a, "g", "1"],
        &["HGETALL", "h"],
        &["ECHO", "!"],
        &["DEL", "h"],
        &["EXEC"],
    ];
    let (queued, [f, g, one]) = ("+QUEUED\r\n".repeat(4), ["f", "g", "1"].map(bulk));
    assert!(
        node.ask(fd, &steps)
            == format!("+OK\r\n{queued}*4\r\n:2\r\n*4\r\n{f}{bulk_a}{g}{one}$1\r\n!\r\n:1\r\n")
    );
    for _ in 0..2 {
        assert_eq!(node.ask(fd, &[&["ONCE", "0-c", "1", "APPEND", "a", &b]]), format!(":{}\r\n", 4 * MIB));
        let replies = node.ask(fd, &[&["MULTI"], &["GETSET", "a", &a], &["ONCE", "0-c", "2", "EXEC"]]);
        assert!(replies == format!("+OK\r\n+QUEUED\r\n*1\r\n{}", bulk(&b.repeat(2))));
    }
    let other = value(3, b.len());
    assert!(node.ask(fd, &[&["ONCE", "0-c", "1", "APPEND", "a", &other]]).contains("a different command"));
    node.store.check();
}

#[test]
fn a_flush_in_a_staged_transaction_keeps_the_values_of_later_steps() {
    let (mut node, big) = (Node::new(Options::at("x")), value(1, 2 * MIB));
    let fd = node.connect();
    let replies = node.ask(fd, &[&["MULTI"], &["FLUSHALL"], &["SET", "k", &big], &["EXEC"]]);
    assert_eq!(replies, "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n+OK\r\n");
    assert!(node.ask(fd, &[&["GET", "k"]]) == bulk(&big));
    node.store.check();
}

#[test]
fn a_command_may_have_more_than_65535_arguments() {
    let (limits, keys) = (Options::at("x").limits, (0..70_000).map(|n| n.to_string()).collect::<Vec<_>>());
    let mut node = Node::new(Options { limits: Limits { args_max: 1 << 18, ..limits }, ..Options::at("x") });
    let (fd, keys) = (node.connect(), keys.iter().map(String::as_str));
    let set: Vec<_> = ["MSET"].into_iter().chain(keys.clone().flat_map(|key| [key, key])).collect();
    let exists: Vec<_> = ["EXISTS"].into_iter().chain(keys).collect();
    assert_eq!(node.ask(fd, &[&set, &exists, &["GET", "69999"]]), "+OK\r\n:70000\r\n$5\r\n69999\r\n");
    let replies = node.ask(fd, &[&["MULTI"], &exists, &["ONCE", "0-c", "1", "EXEC"]]);
    assert_eq!(replies, "+OK\r\n+QUEUED\r\n*1\r\n:70000\r\n");
}

/// Other clients are served during an upload, and do not see its key. After repeated failures the writer gets
/// an error, and the stored chunks expire.
#[test]
fn an_upload_is_invisible_blocks_no_other_client_and_ends_after_repeated_failures() {
    let mut node = Node::new(Options::at("x"));
    let (writer, reader) = (node.connect(), node.connect());
    node.front_end.say(writer, &encode(&[&["SET", "k", &value(1, 8 * MIB)], &["PING"]]));
    node.front_end.say(reader, b"SET other 1\r\nEXISTS k\r\n");
    node.front_end.linger();
    assert!(node.front_end.take.groups().pending_bytes() < 5 * MIB as u64);
    node.step();
    assert_eq!(node.front_end.received(reader), "+OK\r\n:0\r\n");
    (0..10).for_each(|_| node.fail(Failure::Indeterminate));
    let replies = node.front_end.received(writer);
    assert!(replies.starts_with("-TRYAGAIN") && replies.ends_with("not executed\r\n+PONG\r\n"), "{replies}");
    assert!(MIB as u64 / 2 <= node.store.memory());
    node.pass_seconds(11);
    assert!(node.store.memory() < 1000);
}

#[test]
fn an_upload_goes_on_after_failures_whether_their_chunks_were_stored_or_not() {
    let (mut node, big) = (Node::new(Options::at("x")), value(1, 8 * MIB));
    let (fd, set) = (node.connect(), ["ONCE", "0-c", "1", "SET", "k", &big]);
    node.front_end.say(fd, &encode(&[&set, &["GET", "k"]]));
    for is_stored in [false, true] {
        node.step();
        node.step();
        for request in node.front_end.waiting.clone().into_iter().filter(|_| is_stored) {
            let Demand::Write { body, .. } = request else { panic!("only chunks have left") };
            node.apply(body, None);
        }
        node.fail(Failure::Indeterminate);
    }
    node.settle();
    assert!(node.front_end.received(fd) == format!("+OK\r\n{}", bulk(&big)));
    assert_eq!(node.ask(fd, &[&set]), "+OK\r\n", "a retry has the same fingerprint");
}

#[test]
fn a_slow_reader_gets_one_version_with_bounded_memory_even_after_it_has_closed_its_side() {
    let (mut node, old) = (Node::new(Options::at("x")), value(1, 8 * MIB));
    let (writer, reader) = (node.connect(), node.connect());
    node.ask(writer, &[&["SET", "k", &old]]);
    node.front_end.driver.at(reader).stalled = true;
    assert_eq!(node.ask(reader, &[&["GET", "k"], &["PING"]]), "");
    node.front_end.driver.at(reader).ended = true;
    assert_eq!(
        node.ask(writer, &[&["SETRANGE", "k", "8000000", "new"], &["DEL", "k"]]),
        ":8388608\r\n:1\r\n"
    );
    node.pass_seconds(20);
    assert!(node.front_end.take.unsent() <= 4 * MIB as u64 + 2000);
    node.front_end.driver.at(reader).stalled = false;
    node.front_end.linger();
    node.fail(Failure::NoLeader);
    node.pass_seconds(1);
    assert!(node.front_end.received(reader) == bulk(&old) + "+PONG\r\n");
    assert!(node.front_end.driver.at(reader).closed);
}

#[test]
fn waiting_large_values_count_against_the_limit_of_unsent_replies() {
    let mut node = Node::new(Options { unsent_bytes_max: 6 << 20, ..Options::at("x") });
    let (writer, reader) = (node.connect(), node.connect());
    node.ask(writer, &[&["SET", "k", &value(1, 8 * MIB)]]);
    node.front_end.driver.at(reader).stalled = true;
    let get: &[&str] = &["GET", "k"];
    node.ask(reader, &vec![get; 4000]);
    node.ask(reader, &[&["SET", "later", "1"]]);
    assert_eq!(node.ask(writer, &[&["EXISTS", "later"]]), ":0\r\n");
}

#[test]
fn a_value_that_cannot_be_sent_whole_becomes_an_error_or_closes_the_connection() {
    let (mut node, big) = (Node::new(Options::at("x")), value(1, 8 * MIB));
    let [writer, flushed, idle] = [(); 3].map(|()| node.connect());
    for reader in [idle, flushed] {
        node.ask(writer, &[&["SET", "k", &big]]);
        node.front_end.driver.at(reader).stalled = true;
        node.ask(reader, &[&["GET", "k"]]);
        node.pass_seconds(if reader == idle { 31 } else { 0 });
    }
    assert!(node.front_end.driver.at(idle).closed);
    let replies = node.ask(writer, &[&["GET", "k"], &["FLUSHALL"]]);
    assert!(
        replies.starts_with("-ERR the command ran, but") && replies.ends_with("\r\n+OK\r\n"),
        "{replies}"
    );
    node.front_end.driver.at(flushed).stalled = false;
    node.settle();
    assert!(node.front_end.driver.at(flushed).closed && node.front_end.received(flushed).len() < big.len());
    assert_eq!((node.front_end.take.unsent(), node.front_end.view.facts.connections.get()), (0, 1));
}

/// Keys and field names may be as long as a batch, also in commands that are uploaded and in scripts. Each
/// row has a command and the beginning of its reply.
#[test]
fn a_key_that_a_short_command_can_create_works_in_long_ones_and_in_scripts() {
    let (mut node, big) = (Node::new(Options::at("x")), value(1, 2 * MIB));
    let fd = node.connect();
    let [a, b] = [MIB + 1, BATCH_BYTES_MAX].map(|len| "k".repeat(len));
    for (argv, reply) in [
        (&["SET", &a, "v"][..], "+OK"),
        (&["RENAME", &a, &b], "+OK"),
        (&["SET", &a, &big], "+OK"),
        (&["EVAL", "return redis.call('STRLEN', KEYS[1])", "1", &a], ":2097152"),
        (&["HSET", "h", &a, "1", &b, "2"], ":2"),
        (&["EVAL", "return redis.call('RESTORE', 'i', 0, redis.call('DUMP', 'h'))", "0"], "+OK"),
        (&["HEXISTS", "i", &b], ":1"),
        (&["DEL", &a, &b], ":2"),
        (&["GET", &format!("{b}k")], "-ERR an argument of 1114113 bytes exceeds the fixed limit of 1114112"),
    ] {
        let got = node.ask(fd, &[argv]);
        assert!(got.starts_with(reply), "{}: {got:.200}", argv[0]);
    }
}

#[test]
fn an_exceeded_limit_is_named() {
    let (mut node, big) = (Node::new(Options::at("x")), value(1, 2 * MIB));
    let fd = node.connect();
    for argv in [&["GET", &big][..], &["ECHO", &big], &["HSET", "h", &big, "v"]] {
        assert!(node.ask(fd, &[argv]).contains("2097152 bytes exceeds the fixed limit of 1114112"));
    }
    for (line, error) in [
        ("*2\r\n$8388609\r\n", "8388609 bytes exceed the limit of 8388608 (client.bulk_bytes_max)"),
        ("*65537\r\n", "65537 arguments exceed the limit of 65536 (client.arguments_max)"),
    ] {
        let fd = node.connect();
        node.front_end.say(fd, line.as_bytes());
        assert!(node.front_end.received(fd).contains(error));
    }
}

/// The group refuses the chunks of each upload as out of memory. Each row has a sequence number, a value and
/// a part of the reply: a true retry, another command under the same name, and a new command.
#[test]
fn a_group_without_space_for_its_chunks_answers_the_retry_of_a_named_command() {
    let (mut node, a, b) = (Node::new(Options::at("x")), value(1, 2 * MIB), value(2, 2 * MIB));
    let fd = node.connect();
    assert_eq!(node.ask(fd, &[&["ONCE", "0-c", "1", "RPUSH", "k", &a]]), ":1\r\n");
    for (sequence, value, reply) in [("1", &a, ":1\r\n"), ("1", &b, "a different command"), ("2", &a, "-OOM")]
    {
        node.front_end.say(fd, &encode(&[&["ONCE", "0-c", sequence, "RPUSH", "k", value]]));
        node.front_end.linger();
        while let Some(Demand::Write { body, .. }) = node.front_end.waiting.first() {
            if body.len() < MIB / 16 { node.step() } else { node.fail(Failure::OutOfMemory) }
        }
        let received = node.front_end.received(fd);
        assert!(received.contains(reply), "{received}");
    }
    assert_eq!(node.ask(fd, &[&["LLEN", "k"]]), ":1\r\n");
}
