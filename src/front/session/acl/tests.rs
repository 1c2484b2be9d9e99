//! Tests logins, permissions and quotas on one connection. The test plays the part of the store.
//!
//! A node that is not sure that its table of users is current first sends a *probe*, the internal read
//! `USERS`, and the client's command waits. An empty result of `ask` means that the command waits. The tests
//! then pass it in again, as the front end would.

use crate::options::{Options, Passwordless};
use crate::replies::plan::Dropped;
use crate::session::tests::Client;
use crate::shared::users::UserSource;
use quorate_core::base::Body;
use quorate_core::wire::Entry;
use quorate_core::wire::hop::{Demand, Failure};
use quorate_resp::acl::{Table, User, encode_list};
use quorate_resp::batch::Reader;
use quorate_resp::{Op, table};
use std::time::Duration;

fn user(rules: &str) -> User {
    User::of_rules("u", rules.split(' ').map(str::as_bytes)).unwrap()
}

/// Publishes a table with one user.
fn publish(client: &Client, version: u64, name: &str, rules: &str) {
    let (field, version) = (format!("u{name}"), version.to_le_bytes());
    let value = [&[0; 8][..], &encode_list(&rules.split(' ').collect::<Vec<_>>())].concat();
    let fields = [(&b"version"[..], &version[..]), (field.as_bytes(), &value)];
    client.context.front_ends.users().listener().changed(Table::of_fields(fields.into_iter()));
}

/// A connection to a node that has just started.
fn starting() -> Client {
    let mut client = Client::new();
    client.context.access.set_source(UserSource::Replica);
    client
}

/// Submits the open batches, and returns the commands in them.
fn sent(client: &mut Client) -> Vec<Op> {
    client.leave();
    let bodies = client.requests.drain(..).map(|request| match request {
        Demand::Write { body, .. } => body.bytes().clone(),
        Demand::Read { body, .. } | Demand::ReadAs { body, .. } => body,
        Demand::Group(_) => unreachable!("only group 1 runs here"),
    });
    bodies.flat_map(|body| Reader::new(&body).map(|command| command.op).collect::<Vec<_>>()).collect()
}

/// Asserts that only a probe was sent, and answers it. `Dropped` is an outcome that goes to the session and
/// not to the client.
fn answer_probe(client: &mut Client, outcome: Dropped) {
    assert_eq!(sent(client), [Op::Users]);
    *client.session.flow.dropped() = Some(outcome);
    client.session.flow.set_answered(client.session.output.planned);
}

#[test]
fn a_node_that_has_not_confirmed_its_users_submits_nothing() {
    let mut client = starting();
    assert_eq!(client.ask("PING"), "+PONG\r\n");
    client.ask("SET a 1");
    answer_probe(&mut client, Dropped::Failed(Failure::Behind));
    assert_eq!(client.ask("SET a 1\r\nACL LIST").matches("-TRYAGAIN").count(), 2);
    client.context.now = client.context.now.after(Duration::from_secs(1));
    client.ask("SET a 1");
    publish(&client, 5, "default", "off");
    answer_probe(&mut client, Dropped::Reply("+OK\r\n".into()));
    assert!(client.ask("SET a 1").starts_with("-NOAUTH"), "the login was provisional");
    assert_eq!(sent(&mut client), []);
}

#[test]
fn without_a_quorum_stale_reads_go_by_the_stored_users_unless_the_log_has_newer_ones() {
    for (last_op, expected) in [(Op::Set, vec![Op::Get]), (Op::SetAcl, vec![])] {
        let (mut client, mut body) = (starting(), Vec::new());
        quorate_resp::batch::write(&mut body, last_op, 0, std::iter::empty());
        let entry =
            Entry { slot: quorate_core::base::Slot(7), body: Body::new(body.into()), ..Entry::default() };
        client.context.front_ends.users().note_logged(&entry);
        client.ask("CLIENT READMODE LOCAL\r\nGET a");
        answer_probe(&mut client, Dropped::Failed(Failure::NoLeader));
        assert!(client.ask("GET a\r\nSET a 1").contains("-CLUSTERDOWN"));
        assert_eq!(sent(&mut client), expected);
    }
}

/// A connection to a node that is still loading, after the initial grace period.
fn loading(options: Options) -> Client {
    let mut client = Client::with(options);
    let doorbell = std::sync::Arc::new(quorate_runtime::io::driver::NoDoorbell);
    client.context.front_ends.hub().connect(&[doorbell as _], None);
    client.context.access.set_source(UserSource::Replica);
    client.context.access.grace = Some((client.context.now, true));
    client.set_loading(true);
    client
}

fn ask_after(client: &mut Client, millis: u64, command: &str) -> String {
    client.context.now = client.context.now.after(Duration::from_millis(millis));
    client.ask(command)
}

#[test]
fn a_subscription_waits_while_the_node_loads_and_is_closed_if_no_leader_appears() {
    for command in ["SUBSCRIBE c", "PSUBSCRIBE c*", "SSUBSCRIBE c"] {
        for outcome in [Dropped::Reply("+OK\r\n".into()), Dropped::Failed(Failure::NoLeader)] {
            let (mut client, has_leader) = (loading(Options::at("")), matches!(outcome, Dropped::Reply(_)));
            assert_eq!(client.ask(command) + &ask_after(&mut client, 60_000, command), "");
            assert!(!client.session.input.is_closing);
            client.set_loading(false);
            ask_after(&mut client, 5_000, command);
            answer_probe(&mut client, outcome);
            let reply = client.ask(command);
            assert_eq!((reply.starts_with("*3"), reply.is_empty()), (has_leader, !has_leader), "{reply}");
            assert_eq!(client.session.input.is_closing, !has_leader);
        }
    }
}

#[test]
fn a_login_that_the_node_cannot_check_yet_gets_no_error() {
    let commands = ["AUTH app pw", "HELLO 3 AUTH app pw", "AUTH default new", "SELECT 1", "HELLO 3", "INFO"];
    for (command, is_known_in_time) in commands.into_iter().flat_map(|it| [(it, true), (it, false)]) {
        let mut client = loading(Options { password: Some("old".into()), ..Options::at("") });
        if !command.contains("AUTH") {
            client.session.set_certificate_user(b"app");
        }
        assert_eq!(client.ask(command), "", "{command}");
        if !is_known_in_time {
            assert_eq!(
                (&ask_after(&mut client, 3_000, command)[..], client.session.input.is_closing),
                ("", true)
            );
            continue;
        }
        client.set_loading(false);
        publish(&client, 1, if command.contains("default") { "default" } else { "app" }, "on nopass +@all");
        let mut reply = ask_after(&mut client, 100, command);
        if command.contains("AUTH") {
            answer_probe(&mut client, Dropped::Reply("+OK\r\n".into()));
            reply = client.ask(command);
        }
        assert!(reply.starts_with(['+', '%', '$']), "{command}: {reply}");
    }
    assert_eq!(loading(Options::at("")).ask("AUTH pw"), "+OK\r\n", "the log may give `default` a password");
}

#[test]
fn a_quota_of_commands_delays_the_setup_of_a_connection() {
    let mut client = Client::new();
    publish(&client, 1, "default", "on nopass +@all commands-per-second=2");
    assert_eq!(client.ask(&"SELECT 1\r\n".repeat(3)), "+OK\r\n+OK\r\n");
    assert_eq!(ask_after(&mut client, 500, "SELECT 1"), "+OK\r\n");
}

#[test]
fn discovery_needs_a_login_and_no_permission() {
    let mut client = Client::with(Options { password: Some("sesame".into()), ..Options::at("") });
    client
        .context
        .front_ends
        .hub()
        .connect(&[std::sync::Arc::new(quorate_runtime::io::driver::NoDoorbell) as _], None);
    publish(&client, 1, "app", "on nopass +get");
    assert_eq!(client.ask("SENTINEL MASTERS\r\nSUBSCRIBE +switch-master").matches("-NOAUTH").count(), 2);
    assert!(client.ask("AUTH app x\r\nSENTINEL HELP").starts_with("+OK\r\n*"));
    assert!(client.ask("SUBSCRIBE +switch-master news").starts_with("-NOPERM"));
    assert!(client.ask("SUBSCRIBE +switch-master +replica-reconf-done").starts_with("*3"));
    assert!(client.ask("PSUBSCRIBE [-+]sdown +*").starts_with("-NOPERM"));
    assert!(client.ask("PSUBSCRIBE switch-master [-+]sdown +slave").starts_with("*3"));
    publish(&client, 2, "app", "on nopass +set");
    client.ask("PING");
    assert!(!client.session.input.is_closing);
}

#[test]
fn after_wrong_passwords_even_the_right_one_must_wait() {
    let mut client = Client::with(Options { password: Some("sesame".into()), ..Options::at("") });
    assert_eq!(client.ask(&"AUTH wrong\r\n".repeat(9)).matches("-WRONGPASS").count(), 3);
    assert_eq!(client.ask("AUTH sesame"), "");
    client.context.now = client.session.paused_until().expect("it is paused");
    assert_eq!(client.ask("AUTH sesame"), "+OK\r\n");
}

#[test]
fn a_certificate_logs_in_only_a_user_that_is_on() {
    for (rules, reply) in [("on +acl", "$3\r\napp\r\n"), ("off +acl", "-NOAUTH Authentication required.\r\n")]
    {
        let mut client = Client::with(Options { password: Some("sesame".into()), ..Options::at("") });
        publish(&client, 1, "app", rules);
        client.session.set_certificate_user(b"app");
        assert_eq!(client.ask("ACL WHOAMI"), reply);
    }
}

#[test]
fn a_user_without_a_password_logs_in_only_from_loopback_or_by_certificate() {
    use Passwordless::{Anyone, CertifiedAsDefault, Loopback};
    // Each row has the policy for users without a password, the client's address, the name in its
    // certificate, and two results: whether the connection begins as `default`, and whether it may become
    // `app`.
    for (passwordless, peer, certificate, expected) in [
        (Loopback, "192.0.2.1:5", None, [false, false]),
        (Loopback, "", None, [false, false]),
        (Loopback, "192.0.2.1:5", Some("other"), [false, false]),
        (Loopback, "192.0.2.1:5", Some("app"), [false, true]),
        (Loopback, "127.0.0.1:5", None, [true, true]),
        (Loopback, "[::ffff:127.0.0.1]:5", None, [true, true]),
        (CertifiedAsDefault, "192.0.2.1:5", Some("other"), [true, false]),
        (Anyone, "192.0.2.1:5", None, [true, true]),
    ] {
        let mut client = Client::with(Options { passwordless, ..Options::at("") });
        client.context.directory[0].as_mut().unwrap().peer = peer.into();
        publish(&client, 1, "app", "on nopass +@all");
        certificate.iter().for_each(|name| client.session.set_certificate_user(name.as_bytes()));
        let replies = ["ACL WHOAMI", "AUTH app x", "HELLO 2 AUTH app x"].map(|command| client.ask(command));
        let found = [replies[0] == "$7\r\ndefault\r\n", replies[1] == "+OK\r\n"];
        assert_eq!(found, expected, "{passwordless:?} {peer} {certificate:?}: {replies:?}");
        assert_eq!(replies[2].starts_with('*'), expected[1], "{replies:?}");
        assert!(replies.iter().all(|it| !it.starts_with('-') || it.contains("--insecure")), "{replies:?}");
    }
}

/// With restricted key patterns, `KEYS` must be preceded by a `SCOPE` command, which gives the store the
/// user's rules.
#[test]
fn only_commands_that_reach_beyond_their_keys_carry_the_rules() {
    let mut client = Client::new();
    client.ask("KEYS *");
    assert_eq!(sent(&mut client), [Op::Keys]);
    client.session.flow.set_answered(client.session.output.planned);
    publish(&client, 1, "default", "on nopass ~a* +@all");
    client.ask("KEYS *\r\nGET a\r\nSET a 1");
    assert_eq!(sent(&mut client), [Op::Scope, Op::Keys, Op::Get, Op::Set]);
    assert_eq!((client.context.counters.reads, client.context.counters.reads_in_log), (1, 2));
}

#[test]
fn once_needs_a_permission_of_its_own() {
    for (rules, is_refused) in [
        ("+@read", true),
        ("+@all -once", true),
        ("+once", true),
        ("+@read +once", false),
        ("+@read +@write", false),
    ] {
        let mut client = Client::new();
        publish(&client, 1, "default", &format!("on nopass ~* {rules}"));
        assert_eq!(client.ask("ONCE 0-c 1 GET a").starts_with("-NOPERM"), is_refused, "{rules}");
    }
}

#[test]
fn ifversion_needs_the_command_within_and_obeys_a_rule_that_names_it() {
    for (rules, is_refused) in [
        ("+set", false),
        ("+ifversion", true),
        ("+@all -ifversion", true),
        ("+set -ifversion +@write", false),
    ] {
        let mut client = Client::new();
        publish(&client, 1, "default", &format!("on nopass ~* {rules}"));
        assert_eq!(client.ask("IFVERSION 0 SET a 1").starts_with("-NOPERM"), is_refused, "{rules}");
    }
}

#[test]
fn a_connection_over_its_quota_is_refused_and_then_paused() {
    let mut client = Client::new();
    publish(&client, 1, "default", "on nopass +@all commands-per-second=2");
    let replies = client.ask(&"PING\r\n".repeat(5));
    assert_eq!((replies.matches("+PONG").count(), replies.matches("commands-per-second=2").count()), (2, 3));
    assert_eq!(client.ask("PING"), "");
    client.context.now = client.context.now.after(Duration::from_millis(500));
    assert_eq!(client.ask("PING"), "+PONG\r\n");
}

/// Each row has a key pattern, and whether it covers the prefix `a:`.
#[test]
fn a_pattern_covers_a_prefix_only_if_it_matches_every_key_with_it() {
    for (pattern, covers) in [
        ("*", true),
        ("a*", true),
        ("[ab]:*", true),
        ("a:", false),
        ("a:x*", false),
        ("*:", false),
        ("a*[^*", false),
    ] {
        assert_eq!(
            user(&format!("~{pattern}")).selectors[0].allows_prefix(b"a:", 1, &Default::default()),
            covers,
            "{pattern}"
        );
    }
}

#[test]
fn rules_survive_their_stored_form_and_any_bytes_are_rules_or_errors() {
    const PIECES: [&str; 20] = [
        "on", "~", "%R", "%W~", "&", "+", "-", "@", "all", "get", "|", "(", ")", " ", "*", "#", "worker=",
        "7", "memory=", "reset",
    ];
    let (mut prng, get) = (quorate_core::base::Prng::from_seed(3), table::find(b"get").unwrap());
    let mut user = User::blank("u");
    for _ in 0..20_000 {
        let rule: String = (0..=prng.below(5)).map(|_| PIECES[prng.below(20) as usize]).collect();
        if user.apply(rule.as_bytes(), false).is_ok() {
            let stored = User::of_rules("u", user.stored_rules().iter().map(Vec::as_slice));
            assert_eq!(stored.as_ref(), Some(&user), "{rule}");
            let _any_verdict = user.check(get, [rule.as_bytes()].into_iter());
        }
    }
}

/// A user is deleted and created again. A node that installs a snapshot, and a native client, can miss the
/// table in which the name was free. The *meter* counts a user's consumption of its quotas.
#[test]
fn a_recreated_user_gets_neither_the_queued_writes_nor_the_meter_of_the_deleted_one() {
    let users = crate::Users::default();
    let create = |version: u64| {
        let created = (version | quorate_resp::acl::HAS_IDENTITY).to_le_bytes();
        let value = [&created[..], &encode_list(&["on", "~*", "+@all"])].concat();
        let fields = [(&b"version"[..], &version.to_le_bytes()[..]), (&b"uapp"[..], &value[..])];
        users.listener().changed(Table::of_fields(fields.into_iter()));
        users.0.table.latest().users["app"].clone()
    };
    let (old, mut command) = (create(1), Vec::new());
    quorate_resp::batch::write(&mut command, Op::Incr, 0, [&b"n"[..]].into_iter());
    let write = crate::shared::network_split::Write {
        group: quorate_core::base::GROUP_ONE,
        user: old.identity.clone(),
        credentials: 0,
        version: None,
        command: command.into(),
    };
    let meter = users.meter_of(&old);
    assert!(users.admit_queued(&write).is_some());
    let new = create(2);
    assert!(users.admit_queued(&write).is_none());
    assert!(!std::sync::Arc::ptr_eq(&meter, &users.meter_of(&new)));
}
