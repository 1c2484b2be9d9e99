//! Tests retries of *named* commands after the routes or the state of a group have changed.
//! `ONCE <client id> <sequence> <command>` names a command, so that it runs at most once. A client id such as
//! `5-c` begins with its creation time. A retry must never be told that nothing ran if an earlier attempt
//! did.

use super::group_tests::{Node, catalog, routes};
use super::*;
use quorate_catalog::handovers::Handover;

/// A node with one group, and a connection to it.
fn single() -> (Node, Fd) {
    let mut node = Node::new(routes(catalog(1, &[]), None));
    let fd = node.front_end.connect();
    (node, fd)
}

/// The code of the last reply, which is an error.
fn last_code(replies: &str) -> &str {
    replies.split(' ').rfind(|word| word.starts_with('-')).unwrap_or(replies)
}

/// After the resize, the key `b` stays in group 1, and `a` is in group 2. Without a coordinator no command
/// can span them, as in a Byzantine-tolerant class. Each row has a command, with `#` for its sequence number,
/// and the error that it gets if it has not run before.
#[test]
fn a_retry_whose_keys_a_resize_has_separated_is_not_told_that_nothing_ran() {
    for (command, refusal) in [
        ("ONCE 0-c # MSET b 1 a 1", "-CROSSSLOT"),
        ("ONCE 0-c # FLUSHDB", "-CROSSSLOT"),
        ("MULTI; INCR b; INCR a; ONCE 0-c # EXEC", "-EXECABORT"),
        ("MULTI; INCR a; INCR b; ONCE 0-c # EXEC", "-EXECABORT"),
        ("MULTI; MSET b 1 a 1; ONCE 0-c # DISCARD", "-EXECABORT"),
    ] {
        let (mut node, fd) = single();
        let first = node.ask(fd, &command.replace('#', "1").replace("DISCARD", "EXEC"));
        assert!(!first.contains('-'), "{first}");
        node.publish(catalog(2, &[]));
        for (sequence, code) in [("1", "-EXECUTED"), ("2", refusal), ("2", refusal)] {
            assert_eq!(last_code(&node.ask(fd, &command.replace('#', sequence))), code, "{command}");
        }
        assert_eq!(node.ask(fd, "ONCE 0-c 2 INCR {b}n"), ":1", "a refusal is not recorded");
    }
}

#[test]
fn a_refused_named_transaction_gets_execabort_only_if_no_attempt_has_run() {
    let ((mut node, fd), named) = (single(), "MULTI; INCR n; ONCE 0-c 1 EXEC");
    assert_eq!(node.ask(fd, named), "+OK +QUEUED *1 :1");
    node.view(1).loaded.set(0);
    node.front_end.run();
    assert_eq!(last_code(&node.ask(fd, named)), "-LOADING");
    node.ask(fd, "MULTI; INCR n");
    node.view(1).loaded.set(1);
    node.front_end.run();
    assert_eq!(last_code(&node.ask(fd, "ONCE 0-c 1 EXEC")), "-EXECUTED");
    assert_eq!(node.ask(fd, named), "+OK +QUEUED *1 :1");
    assert_eq!(node.ask(fd, "MULTI; INCR n; ONCE 0-c 2 DISCARD"), "+OK +QUEUED *-1");
    assert_eq!(last_code(&node.ask(fd, "MULTI; INCR; ONCE 0-c 2 EXEC")), "-EXECABORT");
}

/// A *handover* records that a prefix has moved to other groups, which lack the `ONCE` records of client ids
/// up to its *horizon*. It is *open* while the horizon is not final. Each row says whether it is open, and
/// has the replies for an older and for a newer client id.
#[test]
fn a_client_from_before_a_handover_is_refused_for_those_keys() {
    let (mut node, fd) = single();
    for (is_open, old, new) in [(true, "-TRYAGAIN", "-TRYAGAIN"), (false, "-EXPIRED", ":1")] {
        let mut next = catalog(1, &["q:"]);
        next.sections.handovers.insert(b"q:".into(), Handover { horizon: Stamp(5), is_open });
        node.publish(next);
        for retry in [
            "ONCE 5-c 1 INCR q:n",
            "MULTI; INCR q:n; ONCE 5-c 1 EXEC",
            "MULTI; GET x; INCR q:n; ONCE 5-c 1 EXEC",
        ] {
            assert_eq!(last_code(&node.ask(fd, retry)), old, "{retry}");
        }
        assert_eq!(last_code(&node.ask(fd, "ONCE 6-c 1 INCR q:n")), new);
        assert_eq!(node.ask(fd, "ONCE 5-c 2 INCR other"), ":1");
    }
}
