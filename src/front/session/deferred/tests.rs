//! Tests deferred writes and the reported staleness of reads, on a session without sockets.
//!
//! After `CLIENT WRITEMODE DEFERRED`, a node that is cut off from a quorum queues writes for later, and
//! replies with a receipt. `set_side` simulates a network split or its end, and `set_queued` reports writes
//! in the queue. An empty result of `ask` means that the command waits, and one that begins with `Write` that
//! it went into a batch.

use crate::session::Stop;
use crate::session::groups::FIRST;
use crate::session::tests::Client;
use crate::shared::network_split::Request;
use quorate_core::base::{GROUP_ONE, Instant, NodeSet};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

/// A connection in the deferred mode, and the requests that it sends to the queue.
fn deferring() -> (Client, Receiver<Request>) {
    let (mut client, (sender, requests)) = (Client::new(), channel());
    assert!(client.ask("CLIENT WRITEMODE DEFERRED").starts_with("-ERR only a node"));
    assert!(!client.context.front_ends.split_state().is_queue_requested());
    client.context.front_ends.hub().connect(&[], None);
    client.context.front_ends.split_state().connect(move |request| drop(sender.send(request)));
    assert_eq!(client.ask("CLIENT WRITEMODE DEFERRED\r\nCLIENT WRITEMODE"), "+OK\r\n$8\r\ndeferred\r\n");
    assert!(client.context.front_ends.split_state().is_queue_requested());
    (client, requests)
}

/// Submits the open batches, and marks all commands as answered.
fn answer_all(client: &mut Client) {
    client.leave();
    client.session.flow.set_answered(client.session.output.planned);
}

#[test]
fn a_write_is_queued_only_if_it_could_fail_or_overtake_and_waits_for_the_queue() {
    let (mut client, requests) = deferring();
    assert!(client.ask("SET a 1").starts_with("Write"));
    client.context.front_ends.split_state().set_side(NodeSet(0b1100), false);
    assert_eq!(client.run(b"SET a 2\r\n").stop, Stop::Waiting, "the first write is unanswered");
    answer_all(&mut client);
    for is_healed in [false, true] {
        assert_eq!([client.ask("SET a 2"), client.ask("SET a 2")], ["", ""]);
        let Ok(Request::Write { write, may_wait, responder }) = requests.try_recv() else {
            panic!("no write")
        };
        assert_eq!((write.group, write.version, may_wait), (GROUP_ONE, None, is_healed));
        assert!(requests.try_recv().is_err(), "it is queued once");
        responder.deferred("r");
        assert_eq!(client.ask("SET a 2"), "+DEFERRED r\r\n");
        client.context.front_ends.split_state().set_side(NodeSet(0), true);
        client.context.front_ends.split_state().set_queued(1, [GROUP_ONE].into());
    }
    assert!(client.ask("RESET\r\nSET a 3").starts_with("+RESET\r\nWrite"));
}

/// Each row has commands and a part of the expected error.
#[test]
fn what_cannot_be_queued_is_refused() {
    let (mut client, requests) = deferring();
    client.ask("MULTI\r\nSET a 1");
    client.context.view.facts.leader.set(0);
    client.context.front_ends.split_state().set_queued(1, [GROUP_ONE].into());
    let long = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$300000\r\n{}", "v".repeat(300_000));
    for (line, error) in [
        ("EXEC", "-EXECABORT Transaction discarded because of: CLUSTERDOWN"),
        ("MULTI\r\nSET a 1\r\nEXEC", "writes in a transaction cannot be queued"),
        ("MULTI\r\nRECEIPT r\r\nDISCARD", "not allowed inside a transaction"),
        ("MULTI\r\nCLIENT WRITEMODE IMMEDIATE\r\nDISCARD", "not allowed inside a transaction"),
        ("LPOP a", "'lpop' cannot be queued"),
        ("SET a 1 GET", "'set' cannot be queued"),
        ("EVAL s 1 a", "'eval' cannot be queued"),
        ("ONCE 1-a 1 INCR a", "'once' cannot be queued"),
        ("FLUSHALL", "'flushall' cannot be queued"),
        (&long, "at most 262144 can be queued"),
        ("IFVERSION 12 SET a 1", "invalid version '12'"),
        ("IFVERSION 0 NOPE a", "unknown command 'NOPE'"),
        ("IFVERSION 0 SET a", "wrong number of arguments for 'set'"),
        ("IFVERSION 0 GET a", "'get' cannot be queued"),
        ("CLIENT WRITEMODE LATER", "unknown write mode 'LATER'"),
        ("CLIENT WRITEMODE IMMEDIATE\r\nIFVERSION 0 SET a 1", "send CLIENT WRITEMODE DEFERRED first"),
    ] {
        let reply = client.ask(line);
        assert!(reply.contains(error), "{error}: {reply}");
    }
    client.leave();
    assert!(requests.try_recv().is_err() && client.requests.is_empty());
}

/// `staleness` reads in a mode, optionally counts a fallback to stale data, and returns the reply to
/// `CLIENT STALENESS`: milliseconds, or nil if they are unknown.
#[test]
fn the_staleness_is_zero_unless_a_read_may_have_fallen_back() {
    let mut client = Client::new();
    let availability = client.context.groups[FIRST].view.availability.clone();
    let at = |ms| Instant::ZERO.after(Duration::from_millis(ms));
    client.context.now = at(1700);
    let mut staleness = |mode: &str, falls_back: bool| {
        client.ask(&format!("CLIENT READMODE {mode}\r\nGET a"));
        assert_eq!(client.run(b"CLIENT STALENESS\r\n").stop == Stop::Waiting, mode != "LEASE");
        availability.degraded.add(falls_back.into());
        answer_all(&mut client);
        client.ask("CLIENT STALENESS")
    };
    assert_eq!([staleness("LOCAL", false), staleness("BOUNDED 50", false)], ["$-1\r\n", ":50\r\n"]);
    availability.confirmed.set(at(1000).0);
    assert_eq!([staleness("DEGRADE 900", false), staleness("DEGRADE 900", true)], [":0\r\n", ":700\r\n"]);
    assert_eq!([staleness("LOCAL", false), staleness("LEASE", true)], [":700\r\n", ":0\r\n"]);
}
