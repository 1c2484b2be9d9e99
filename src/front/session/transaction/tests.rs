//! Tests which commands of a transaction reach the log, and which do not.
//! `tests/cluster/clients/transactions.txt` has the replies that Redis defines.

use crate::options::Options;
use crate::outcome::Outcome;
use crate::replies::order::Order;
use crate::replies::plan::Plan;
use crate::session::Stop;
use crate::session::groups::FIRST;
use crate::session::tests::Client;
use quorate_core::base::level;
use quorate_core::limits::BATCH_BYTES_MAX;
use quorate_core::wire::hop::{Demand, Failure};
use quorate_resp::Op;
use quorate_resp::batch::Reader;
use quorate_resp::transaction::Ticket;
use quorate_runtime::io::Fd;

const ABORTED: &str = "-EXECABORT Transaction discarded because of previous errors.\r\n";

/// Submits the open batches, and returns the commands of each.
fn batches(client: &mut Client) -> Vec<Vec<Op>> {
    client.leave();
    let ops = |request: Demand| match request {
        Demand::Group(_) => unreachable!("only group 1 runs here"),
        Demand::Write { body, .. } => Reader::new(body.bytes()).map(|command| command.op).collect(),
        Demand::Read { body, .. } | Demand::ReadAs { body, .. } => {
            Reader::new(&body).map(|command| command.op).collect()
        }
    };
    client.requests.drain(..).map(ops).collect()
}

/// A `SET` with a value of this many bytes.
fn set(bytes: usize) -> String {
    format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${bytes}\r\n{}", "v".repeat(bytes))
}

#[test]
fn a_transaction_is_one_command_however_small_batches_are() {
    let mut client = Client::with(Options { batch_bytes_max: 16, ..Options::at("unused") });
    assert_eq!(client.ask("MULTI\r\nSET a 1\r\nGET a\r\nTIME"), "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n");
    assert!(batches(&mut client).is_empty());
    client.ask("EXEC");
    assert_eq!((batches(&mut client), client.context.queued_bytes.get()), (vec![vec![Op::Exec]], 0));
}

#[test]
fn exec_that_must_wait_for_an_earlier_read_keeps_its_commands() {
    let mut client = Client::new();
    client.ask("GET a\r\nMULTI\r\nSET a 1");
    assert_eq!(batches(&mut client), [[Op::Get]]);
    assert_eq!(client.run(b"EXEC\r\n").stop, Stop::Waiting);
    assert!(0 < client.context.queued_bytes.get());
    client.session.flow.set_answered(client.session.output.planned);
    client.ask("EXEC");
    assert_eq!(batches(&mut client), [[Op::Exec]]);
}

/// Clients are served only from feature level 5 (`MINIMUM`) on.
#[test]
fn below_the_minimum_level_no_command_enters_the_log() {
    let mut client = Client::new();
    for old in level::V1..level::MINIMUM {
        client.context.view.facts.level.set(old);
        client.context.refresh(&Default::default());
        for line in ["GET k", "INCR n", "ONCE 1-a 1 INCR n", "WATCH k"] {
            let reply = client.ask(line);
            assert!(reply.starts_with("-LOADING") && reply.contains("ctl feature-level"), "{line}: {reply}");
        }
        assert!(client.ask("MULTI\r\nINCR n\r\nEXEC").starts_with("+OK\r\n-LOADING"));
        assert!(batches(&mut client).is_empty());
    }
    client.context.view.facts.level.set(level::MINIMUM);
    client.context.refresh(&Default::default());
    client.ask("INCR n");
    assert_eq!(batches(&mut client), [[Op::Incr]]);
}

#[test]
fn a_transaction_that_begins_while_the_node_loads_runs_whole_or_not_at_all() {
    let mut client = Client::new();
    client.set_loading(true);
    assert!(client.ask("MULTI\r\nINCR n").starts_with("+OK\r\n-LOADING"));
    client.set_loading(false);
    assert_eq!(client.ask("INCR n\r\nEXEC"), format!("+QUEUED\r\n{ABORTED}"));
    client.set_loading(true);
    assert!(client.ask("MULTI\r\nEXEC").contains("-EXECABORT Transaction discarded because of: LOADING"));
    assert!(batches(&mut client).is_empty());
}

/// A *token* ties an `EXEC` to its `WATCH`, and 0 means none. After a refused `WATCH`, the `EXEC` must carry
/// a token that the store does not know, so that it fails.
#[test]
fn after_a_refused_watch_exec_names_a_watch_that_the_store_does_not_have() {
    let mut client = Client::new();
    client.set_loading(true);
    assert!(client.ask("WATCH a").starts_with("-LOADING"));
    client.set_loading(false);
    client.ask("MULTI\r\nEXEC");
    client.leave();
    let [Demand::Write { body, .. }] = &client.requests[..] else { panic!("one batch") };
    let exec = Reader::new(body.bytes()).next().unwrap();
    assert_ne!(Ticket::decode(exec.args().next().unwrap()).unwrap().token, 0);
}

/// Each row has the outcomes of two `WATCH` commands, and whether the `EXEC` then carries the token of the
/// second.
#[test]
fn exec_waits_for_its_watch_and_does_not_use_one_with_an_unknown_outcome() {
    let (mut client, mut order) = (Client::new(), Order::new());
    order.plan(0, Plan::Open { fd: Fd(1), flow: client.session.flow.clone() });
    // Sends one write batch and answers it. Returns the token of its first command.
    let mut round = |client: &mut Client, outcome: Outcome| {
        client.leave();
        client.plans.drain(..).for_each(|plan| order.plan(0, plan));
        let Some(Demand::Write { sequence, body, .. }) = client.requests.pop() else { panic!("a batch") };
        order.answer_write(sequence, outcome);
        while order.next_ready().is_some() {}
        let ticket = Reader::new(body.bytes()).next().unwrap().args().next().unwrap();
        Ticket::decode(&ticket[..12]).unwrap().token
    };
    let ok = || Outcome::Replies("+OK\r\n".into(), vec![5]);
    let unknown = || Outcome::Failed(Failure::Indeterminate);
    for (first, second, is_used) in [(unknown(), ok(), false), (ok(), unknown(), false), (ok(), ok(), true)] {
        client.run(b"WATCH a\r\n");
        round(&mut client, first);
        assert_eq!(client.run(b"WATCH b\r\nMULTI\r\nEXEC\r\n").stop, Stop::Waiting);
        let watch = round(&mut client, second);
        client.run(b"EXEC\r\n");
        let exec = round(&mut client, ok());
        assert!(exec != 0 && (exec == watch) == is_used);
    }
}

#[test]
fn exec_does_not_wait_for_watches_that_are_all_in_its_batch() {
    let mut client = Client::new();
    assert_eq!(client.run(b"WATCH a\r\nGET a\r\nWATCH b\r\nMULTI\r\nINCR a\r\nEXEC\r\n").stop, Stop::Starved);
    client.leave();
    let [Demand::Write { body, .. }] = &client.requests[..] else { panic!("one batch") };
    let ops = Vec::from_iter(Reader::new(body.bytes()).map(|command| command.op));
    assert_eq!(ops, [Op::Watch, Op::Get, Op::Watch, Op::Exec]);
    client.run(b"WATCH a\r\n");
    client.leave();
    assert_eq!(client.run(b"GET a\r\nMULTI\r\nEXEC\r\n").stop, Stop::Waiting);
}

#[test]
fn exec_is_charged_the_bytes_that_it_takes_in_its_batch() {
    let mut client = Client::new();
    client.ask("MULTI\r\nSET a 1");
    let queued = client.context.queued_bytes.get() as usize;
    client.ask("EXEC");
    assert_eq!(
        client.context.groups[FIRST].gather.writes.len(),
        quorate_resp::transaction::EXEC_OVERHEAD + queued
    );
}

#[test]
fn limits_refuse_the_whole_transaction() {
    let mut options = crate::Options::at("");
    options.limits.command_bytes_max = BATCH_BYTES_MAX;
    let mut client = Client::with(options);
    client.ask(&format!("MULTI\r\n{}", set(BATCH_BYTES_MAX / 2)));
    assert!(client.ask(&set(BATCH_BYTES_MAX / 2)).contains("exceeds 1114112 bytes at command 2"));
    assert_eq!((client.context.queued_bytes.get(), client.ask("EXEC")), (0, ABORTED.into()));

    client.set_memory_max(10_000);
    assert!(client.ask(&format!("MULTI\r\n{}", set(20_000))).contains("-OOM"));
    assert_eq!(client.ask("EXEC"), ABORTED);
    let reply = client.ask(&format!("MULTI\r\n{0}\r\n{0}\r\nEXEC", set(6_000)));
    assert!(
        reply.contains("+QUEUED\r\n+QUEUED\r\n-EXECABORT Transaction discarded because of: OOM"),
        "{reply}"
    );

    client.context.options.partial_bytes_max = 100;
    assert!(client.ask(&format!("MULTI\r\n{}", set(200))).contains("-OVERLOADED"));
    assert_eq!(client.ask("EXEC"), ABORTED);
    assert!(batches(&mut client).is_empty());

    client.ask("MULTI\r\nSET a 1");
    let Client { session, context, .. } = client;
    drop(session);
    assert_eq!(context.queued_bytes.get(), 0, "a closed connection gives its bytes back");
}

#[test]
fn commands_that_change_the_connection_cannot_be_queued() {
    let mut client = Client::new();
    for line in ["HELLO 3", "AUTH a b", "CLIENT SETNAME x", "CLIENT REPLY OFF"] {
        let expected = format!("+OK\r\n-ERR Command not allowed inside a transaction\r\n{ABORTED}");
        assert_eq!(client.ask(&format!("MULTI\r\n{line}\r\nEXEC")), expected);
    }
    assert_eq!(client.ask("CLIENT GETNAME"), "$-1\r\n");
}

#[test]
fn replies_and_growth_are_reserved_for_what_a_transaction_writes_copies_and_renames() {
    let mut client = Client::new();
    client.ask(&format!("MULTI\r\n{}\r\nRENAME k a\r\nCOPY a b\r\nGET b\r\nKEYS *\r\nEXEC", set(100_000)));
    assert!(200_000 < client.context.groups[FIRST].gather.pending_reply());

    let mut client = Client::new();
    let extent = client.context.view.facts.extent.clone();
    extent.largest_record.set(500_000);
    extent.memory.set(700_000);
    client.context.groups[FIRST].largest.hear(&extent, 0, 1, 0);
    client.ask("COPY a b\r\nKEYS *");
    assert!(
        500_000 < client.context.groups[FIRST].gather.pending_growth()
            && 700_000 < client.context.groups[FIRST].gather.pending_reply()
    );
}

#[test]
fn command_describes_keys_and_filters_names() {
    let mut client = Client::new();
    for (line, reply) in [
        ("COMMAND GETKEYS MSET a 1 b 2", "*2 $1 a $1 b"),
        ("COMMAND GETKEYS COPY a b REPLACE", "*2 $1 a $1 b"),
        ("COMMAND GETKEYSANDFLAGS SET a 1", "*1 *2 $1 a *2 +OW +update"),
        ("COMMAND GETKEYSANDFLAGS COPY a b", "*2 *2 $1 a *2 +RO +access *2 $1 b *2 +OW +update"),
        ("COMMAND GETKEYS GET", "-ERR Invalid number of arguments specified for command"),
        ("COMMAND GETKEYS PING a", "-ERR The command has no key arguments"),
        ("COMMAND GETKEYS nosuch a", "-ERR Invalid command specified"),
        ("COMMAND LIST FILTERBY PATTERN HGET*", "*4 $4 hget $7 hgetall $6 hgetex $7 hgetdel"),
        (
            "COMMAND LIST FILTERBY ACLCAT transaction",
            "*6 $4 exec $5 watch $4 once $5 multi $7 discard $7 unwatch",
        ),
        ("COMMAND LIST FILTERBY PATTERN script|l*", "*1 $11 script|load"),
        ("COMMAND INFO get|x config| config|get|x", "*3 $-1 $-1 $-1"),
        (
            "COMMAND INFO SCRIPT|load",
            "*1 *10 $11 script|load :3 *1 +noscript :0 :0 :0 *2 +@slow +@scripting *0 *0 *0",
        ),
        ("COMMAND GETKEYS XGROUP DESTROY s g", "*1 $1 s"),
        ("COMMAND GETKEYS XGROUP HELP", "-ERR The command has no key arguments"),
        ("COMMAND GETKEYS XGROUP nosuch s", "-ERR Invalid command specified"),
        ("COMMAND GETKEYS XGROUP CREATE s", "-ERR Invalid number of arguments specified for command"),
        ("COMMAND LIST FILTERBY MODULE json", "*0"),
        ("COMMAND LIST x", "-ERR syntax error"),
        ("COMMAND INFO nosuch", "*1 $-1"),
        ("CLIENT LIST TYPE foo", "-ERR Unknown client type 'foo'"),
        ("CONFIG GET notify-keyspace-events", "*2 $22 notify-keyspace-events $0"),
    ] {
        assert_eq!(client.ask(line).replace("\r\n", " ").trim_end(), reply, "{line}");
    }
}
