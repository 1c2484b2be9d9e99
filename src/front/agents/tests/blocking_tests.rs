//! Tests blocking commands: when the front end repeats them, and that the client gets exactly one reply.
//!
//! The store never blocks. It answers an *attempt* with nil, and the front end tries again after an event on
//! the key (which `happen` injects), or polls with the internal read `PEEK`. A pop has a `ONCE` *name* (a
//! client id and a sequence number), so that repeating it after an unknown outcome is safe.

use super::*;
use quorate_resp::Op as Opcode;
use quorate_resp::events::Class;
use quorate_resp::named::Name;

const NIL: &str = "*-1\r\n";
const POPPED: &str = "*2\r\n$1\r\nq\r\n$1\r\nx\r\n";

fn front_end() -> (FrontEnd, Fd) {
    let mut front_end = FrontEnd::with_replica(Options::at("x"));
    let fd = front_end.connect();
    (front_end, fd)
}

/// The commands that wait for the store, as text, each with its `ONCE` name if it has one.
fn waiting_commands(front_end: &FrontEnd) -> Vec<(String, Option<Vec<u8>>)> {
    let mut waiting_commands = Vec::new();
    for request in &front_end.waiting {
        let body = match request {
            Demand::Write { body, .. } => body.bytes(),
            Demand::Read { body, .. } => body,
            _ => unreachable!("one group, and one read mode"),
        };
        for command in Reader::new(body) {
            let mut args = command.args();
            let name = (command.op == Opcode::Once).then(|| args.next().unwrap());
            let op = name.map_or(command.op, |name| Name::decode(name).unwrap().op);
            let argv: Vec<_> =
                std::iter::once(op.name().into()).chain(args.map(String::from_utf8_lossy)).collect();
            waiting_commands.push((argv.join(" "), name.map(<[u8]>::to_vec)));
        }
    }
    waiting_commands
}

/// Answers the commands that wait, which must be `expected`.
#[track_caller]
fn answer(front_end: &mut FrontEnd, expected: &[&str], reply: &str) {
    assert_eq!(waiting_commands(front_end).into_iter().map(|(text, _)| text).collect::<Vec<_>>(), expected);
    front_end.answer_with(reply);
    front_end.run();
}

/// Answers the only command that waits, which must be the notice that a client has given up.
fn answer_leaving(front_end: &mut FrontEnd) {
    assert!(matches!(&waiting_commands(front_end)[..], [(text, None)] if text.starts_with("RELAY ")));
    front_end.answer();
    front_end.run();
}

/// Fails the write that waits, and returns its name.
fn fail(front_end: &mut FrontEnd, why: Failure) -> Vec<u8> {
    let name = waiting_commands(front_end).remove(0).1.expect("a pop has a name");
    let Some(Demand::Write { sequence, .. }) = front_end.waiting.pop() else { panic!("a write waits") };
    front_end.refusals.push(Answer::WriteFailed { sequence, why }).unwrap();
    front_end.run();
    name
}

fn wait(front_end: &mut FrontEnd, ms: u64) {
    front_end.driver.now = front_end.driver.now.after(Duration::from_millis(ms));
    front_end.run();
}

/// A *round* is one aggregation step of a model, for whose result `MODEL.AGGREGATE` waits.
#[test]
fn a_blocked_read_is_repeated_when_a_round_ends_and_holds_back_only_its_own_connection() {
    const READ: &str = "MODEL.AGGREGATE m 0 BLOCK 0";
    let (mut front_end, fd) = front_end();
    front_end.say(fd, format!("MODEL.PUSH m 0 0 abcd\r\n{READ}\r\nPING\r\n").as_bytes());
    answer(&mut front_end, &["MODEL.PUSH m 0 0 abcd"], "+OK\r\n");
    answer(&mut front_end, &[READ], "$-1\r\n");
    wait(&mut front_end, 500);
    assert!(front_end.waiting.is_empty() && front_end.take.deadline().is_some());
    let other = front_end.connect();
    front_end.say(other, b"PING\r\n");
    assert_eq!((front_end.received(fd), front_end.received(other)), ("+OK\r\n".into(), "+PONG\r\n".into()));
    for reply in ["_\r\n", "$4\r\nabcd\r\n"] {
        front_end.happen(Class::Round, "m", "round");
        answer(&mut front_end, &[READ], reply);
    }
    assert_eq!((front_end.received(fd), front_end.take.deadline()), ("$4\r\nabcd\r\n+PONG\r\n".into(), None));
    assert_eq!(front_end.take.hub().interests().blocked, 0);
}

#[test]
fn without_a_replica_it_polls_with_reads_until_the_timeout() {
    let mut front_end = FrontEnd { prompt: false, ..FrontEnd::new(Options::at("x")) };
    let fd = front_end.connect();
    front_end.say(fd, b"BLPOP q r 0.1\r\n");
    answer(&mut front_end, &["BLPOP q r 0.1"], NIL);
    for (ms, reply) in [(2, ":0\r\n"), (4, ":1\r\n")] {
        assert!(front_end.waiting.is_empty());
        wait(&mut front_end, ms);
        assert!(matches!(front_end.waiting[..], [Demand::Read { .. }]));
        answer(&mut front_end, &["PEEK keys list q r"], reply);
    }
    answer(&mut front_end, &["BLPOP q r 0.1"], NIL);
    assert_eq!(front_end.received(fd), "");
    wait(&mut front_end, 94);
    assert_eq!(front_end.received(fd), NIL);
    answer_leaving(&mut front_end);
}

#[test]
fn an_attempt_with_an_unknown_outcome_is_repeated_under_its_name_beyond_the_timeout() {
    let (mut front_end, fd) = front_end();
    front_end.say(fd, b"BRPOP q 1\r\nBRPOP q 1\r\n");
    let name = fail(&mut front_end, Failure::Indeterminate);
    wait(&mut front_end, 2000);
    assert_eq!(fail(&mut front_end, Failure::NoLeader), name);
    wait(&mut front_end, 50);
    assert_eq!(waiting_commands(&front_end)[0].1.as_ref(), Some(&name));
    answer(&mut front_end, &["BRPOP q 1"], POPPED);
    assert_eq!(front_end.received(fd), POPPED);

    assert_ne!(fail(&mut front_end, Failure::Indeterminate), name);
    wait(&mut front_end, 10_000);
    fail(&mut front_end, Failure::NoLeader);
    assert!(front_end.received(fd).starts_with("-INDETERMINATE "));
}

#[test]
fn a_timeout_without_any_answer_is_an_error_and_a_refused_name_is_dropped() {
    let (mut front_end, fd) = front_end();
    front_end.say(fd, b"BRPOP q 1\r\nBRPOP q 2\r\n");
    fail(&mut front_end, Failure::NoLeader);
    wait(&mut front_end, 1000);
    assert!(front_end.received(fd).starts_with("-CLUSTERDOWN "));
    answer(&mut front_end, &["BRPOP q 2"], "-EXPIRED the client id is too old\r\n");
    assert_eq!(waiting_commands(&front_end), [("BRPOP q 2".to_string(), None)]);
}

#[test]
fn xread_resolves_the_id_dollar_only_once() {
    let (mut front_end, fd) = front_end();
    front_end.say(fd, b"XREAD COUNT 1 BLOCK 0 STREAMS $ b 3-0 $\r\n");
    answer(&mut front_end, &["PEEK ids  $ b"], "+5-1 7-2\r\n");
    answer(&mut front_end, &["XREAD COUNT 1 BLOCK 0 STREAMS $ b 3-0 7-2"], NIL);
    front_end.happen(Class::Stream, "b", "xadd");
    answer(&mut front_end, &["XREAD COUNT 1 BLOCK 0 STREAMS $ b 3-0 7-2"], POPPED);
    assert_eq!(front_end.received(fd), POPPED);
}

#[test]
fn an_error_ends_the_wait_and_nothing_is_taken_for_a_client_that_has_left() {
    let (mut front_end, fd) = front_end();
    front_end.say(fd, b"BLPOP s 0\r\nBLPOP q 0\r\nBLPOP r 0\r\n");
    answer(&mut front_end, &["BLPOP s 0"], "-WRONGTYPE\r\n");
    answer(&mut front_end, &["BLPOP q 0"], NIL);
    front_end.driver.at(fd).ended = true;
    front_end.run();
    front_end.happen(Class::List, "q", "rpush");
    assert_eq!(front_end.received(fd), format!("-WRONGTYPE\r\n{NIL}"));
    answer_leaving(&mut front_end);
    assert!(front_end.driver.at(fd).closed && front_end.waiting.is_empty());
    assert_eq!(front_end.take.hub().interests().blocked, 0);
}

/// A connection that waits in `BLPOP`, with 200 kB of commands behind it.
fn blocked_with_backlog(options: Options) -> (FrontEnd, Fd) {
    let mut front_end = FrontEnd::with_replica(options);
    let fd = front_end.connect();
    front_end.say(fd, b"BLPOP q 0\r\n");
    answer(&mut front_end, &["BLPOP q 0"], NIL);
    front_end.say(fd, format!("ECHO {}\r\n", "x".repeat(1993)).repeat(100).as_bytes());
    (front_end, fd)
}

#[test]
fn a_client_that_leaves_behind_a_long_pipeline_gets_no_element() {
    let (mut front_end, fd) = blocked_with_backlog(Options::at("x"));
    front_end.driver.at(fd).ended = true;
    front_end.run();
    front_end.happen(Class::List, "q", "rpush");
    answer_leaving(&mut front_end);
    assert!(front_end.driver.at(fd).closed && front_end.waiting.is_empty());
    assert_eq!(front_end.received(fd), NIL);
}

#[test]
fn the_commands_behind_a_blocked_one_are_buffered_within_the_limit_and_all_run_later() {
    let (mut front_end, fd) = blocked_with_backlog(Options { backlog_bytes_max: 64_000, ..Options::at("x") });
    assert_eq!(front_end.driver.at(fd).input.len(), 200_000 - 64_000);
    front_end.happen(Class::List, "q", "rpush");
    answer(&mut front_end, &["PEEK keys list q"], ":1\r\n");
    answer(&mut front_end, &["BLPOP q 0"], POPPED);
    assert!(
        front_end.received(fd)
            == POPPED.to_string() + &format!("$1993\r\n{}\r\n", "x".repeat(1993)).repeat(100)
    );
}

#[test]
fn client_unblock_ends_a_wait_but_loses_no_element() {
    let (mut front_end, fd) = front_end();
    let other = front_end.connect();
    front_end.say(fd, b"CLIENT ID\r\n");
    let id = front_end.received(fd).trim_matches([':', '\r', '\n']).to_string();
    let unblock = |front_end: &mut FrontEnd, how: &str| {
        front_end.say(other, format!("CLIENT UNBLOCK {id} {how}\r\n").as_bytes());
        front_end.run();
        front_end.received(other)
    };
    assert_eq!(unblock(&mut front_end, ""), ":0\r\n");
    for (how, reply) in [("", NIL), ("ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n")] {
        front_end.say(fd, b"BLPOP q 0\r\n");
        answer(&mut front_end, &["BLPOP q 0"], NIL);
        assert!(unblock(&mut front_end, "SOON").starts_with("-ERR CLIENT UNBLOCK reason"));
        assert_eq!((unblock(&mut front_end, how), front_end.received(fd)), (":1\r\n".into(), reply.into()));
        answer_leaving(&mut front_end);
    }
    front_end.say(fd, b"BLPOP q 0\r\n");
    answer(&mut front_end, &["BLPOP q 0"], NIL);
    wait(&mut front_end, 1000);
    answer(&mut front_end, &["PEEK keys list q"], ":1\r\n");
    assert_eq!(unblock(&mut front_end, "TIMEOUT"), ":1\r\n");
    let name = fail(&mut front_end, Failure::Indeterminate);
    wait(&mut front_end, 50);
    assert_eq!(waiting_commands(&front_end), [("BLPOP q 0".into(), Some(name))]);
    answer(&mut front_end, &["BLPOP q 0"], POPPED);
    assert_eq!(front_end.received(fd), POPPED);
}
