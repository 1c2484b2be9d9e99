//! Tests `CLIENT READMODE` on a session without sockets. A *read mode* says how stale a connection's reads
//! may be. The tests check which path each batch takes: the log, a linearizable read, or a read in the
//! connection's mode. A run stops as `Waiting` if a command needs earlier replies, and as `Starved` when its
//! input is used up.

use crate::replies::plan::Settled;
use crate::session::Stop;
use crate::session::groups::FIRST;
use crate::session::tests::Client;
use quorate_core::wire::hop::Demand;
use std::sync::Arc;

/// Ends the turn, and describes the path that each batch takes.
fn batches(client: &mut Client) -> Vec<String> {
    client.leave();
    let name = |request| match request {
        Demand::ReadAs { mode, .. } => mode.to_string(),
        Demand::Read { .. } => "linearizable".to_string(),
        _ => "log".to_string(),
    };
    client.requests.drain(..).map(name).collect()
}

fn answer_all(client: &mut Client) {
    client.session.flow.set_answered(client.session.output.planned);
}

#[test]
fn the_mode_is_set_shown_and_reset() {
    let mut client = Client::new();
    assert_eq!(client.ask("READONLY\r\nCLIENT READMODE"), "+OK\r\n$12\r\nlinearizable\r\n");
    assert!(!client.ask("CLIENT INFO").contains("read-mode"));
    assert_eq!(client.ask("client readmode Bounded 250\r\nREADWRITE"), "+OK\r\n+OK\r\n");
    for (command, error) in [
        ("BOUNDED", "-ERR the read mode 'bounded' needs a bound"),
        ("BOUNDED 1s", "-ERR the staleness bound '1s' is not"),
        ("LOCAL 5", "-ERR the read mode 'local' takes no bound"),
        ("FAST", "-ERR unknown read mode 'fast'"),
        ("BOUNDED 5 5", "-ERR wrong number of arguments"),
    ] {
        assert!(client.ask(&format!("CLIENT READMODE {command}")).starts_with(error), "{command}");
    }
    assert!(
        client.ask("MULTI\r\nCLIENT READMODE LOCAL\r\nDISCARD").contains("not allowed inside a transaction")
    );
    assert!(client.ask("CLIENT INFO").contains(" read-mode=bounded:250\n"));
    assert_eq!(client.ask("CLIENT READMODE bounded:7\r\nCLIENT READMODE"), "+OK\r\n$9\r\nbounded:7\r\n");
    assert!(client.ask("RESET\r\nCLIENT READMODE").ends_with("linearizable\r\n"));
}

#[test]
fn a_batch_has_one_mode_and_a_change_waits_for_earlier_commands() {
    let mut client = Client::new();
    assert_eq!(client.run(b"GET a\r\nCLIENT READMODE LOCAL\r\nGET a\r\n").stop, Stop::Waiting);
    // As if another connection had filled the open batch.
    answer_all(&mut client);
    assert_eq!(client.run(b"GET a\r\nGET b\r\n").stop, Stop::Starved);
    assert_eq!(batches(&mut client), ["linearizable", "local"]);
    assert_eq!(client.context.counters.reads_by_mode, [1, 0, 0, 2, 0]);
}

#[test]
fn ttl_reads_go_through_the_log_to_advance_its_time() {
    for (command, way) in [
        ("PTTL a", "log"),
        ("HTTL a FIELDS 1 f", "log"),
        ("HPTTL a FIELDS 1 f", "log"),
        ("HEXPIRETIME a FIELDS 1 f", "linearizable"),
        ("XPENDING a g - + 10", "log"),
        ("XPENDING a g", "linearizable"),
        ("XINFO consumers a g", "log"),
        ("XINFO GROUPS a", "linearizable"),
    ] {
        let mut client = Client::new();
        client.run(format!("{command}\r\n").as_bytes());
        assert_eq!(batches(&mut client), [way], "{command}");
    }
}

#[test]
fn without_a_leader_stale_reads_stay_out_of_the_log() {
    let mut client = Client::new();
    client.run(b"CLIENT READMODE LOCAL\r\nGET a\r\nSET a 1\r\nGET a\r\nTTL a\r\n");
    assert_eq!(batches(&mut client), ["log"]);
    answer_all(&mut client);
    client.context.view.facts.leader.set(0);
    for (commands, way) in [("GET a\r\nTTL a\r\nSET a 1\r\n", "local"), ("SET a 1\r\nGET a\r\n", "log")] {
        assert_eq!(client.run(commands.as_bytes()).stop, Stop::Waiting);
        assert_eq!(batches(&mut client), [way]);
        answer_all(&mut client);
    }
}

#[test]
fn verification_and_forwarding_override_the_mode_and_a_repair_refuses_reads() {
    let mut client = Client::new();
    client.context.groups[FIRST].reads_in_log = true;
    client.run(b"CLIENT READMODE LOCAL\r\nGET a\r\n");
    assert_eq!(batches(&mut client), ["log"]);
    answer_all(&mut client);
    client.context.groups[FIRST].reads_in_log = false;
    Arc::make_mut(&mut client.context.groups[FIRST].view).is_member = false;
    client.run(b"GET a\r\n");
    assert_eq!(batches(&mut client), ["linearizable"]);
    client.context.groups[FIRST].view.repairing.set(1);
    client.context.refresh(&Settled::default());
    assert!(client.ask("GET a").starts_with("-TRYAGAIN this replica is being repaired"));
}
