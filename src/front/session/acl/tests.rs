//! Logins and the guard on one connection, with the test in the place of the store.

use crate::options::Options;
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
    client.desk.fronts.users().listener().changed(Table::of_fields(fields.into_iter()));
}

/// A connection to a node that has just started.
fn starting() -> Client {
    let mut client = Client::new();
    client.desk.access.set_source(UserSource::Replica);
    client
}

fn sent(client: &mut Client) -> Vec<Op> {
    client.leave();
    let bodies = client.demands.drain(..).map(|demand| match demand {
        Demand::Write { body, .. } => body.bytes().clone(),
        Demand::Read { body, .. } | Demand::ReadAs { body, .. } => body,
        Demand::Group(_) => unreachable!("only group 1 runs here"),
    });
    bodies.flat_map(|body| Reader::new(&body).map(|command| command.op).collect::<Vec<_>>()).collect()
}

fn answer_probe(client: &mut Client, outcome: Dropped) {
    assert_eq!(sent(client), [Op::Users]);
    *client.session.flow.dropped() = Some(outcome);
    client.session.flow.set_answered(client.session.planned);
}

#[test]
fn a_node_that_has_not_confirmed_its_users_submits_nothing() {
    let mut client = starting();
    assert_eq!(client.ask("PING"), "+PONG\r\n");
    client.ask("SET a 1");
    answer_probe(&mut client, Dropped::Failed(Failure::Behind));
    assert_eq!(client.ask("SET a 1\r\nSUBSCRIBE c\r\nACL LIST").matches("-TRYAGAIN").count(), 3);
    client.desk.now = client.desk.now.after(Duration::from_secs(1));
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
        client.desk.fronts.users().note_logged(&entry);
        client.ask("CLIENT READMODE LOCAL\r\nGET a");
        answer_probe(&mut client, Dropped::Failed(Failure::NoLeader));
        assert!(client.ask("GET a\r\nSET a 1").contains("-CLUSTERDOWN"));
        assert_eq!(sent(&mut client), expected);
    }
}

#[test]
fn after_wrong_passwords_even_the_right_one_must_wait() {
    let mut client = Client::with(Options { password: Some("sesame".into()), ..Options::at("") });
    assert_eq!(client.ask(&"AUTH wrong\r\n".repeat(9)).matches("-WRONGPASS").count(), 3);
    assert_eq!(client.ask("AUTH sesame"), "");
    client.desk.now = client.session.paused_until().expect("it is paused");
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
fn only_commands_that_reach_beyond_their_keys_carry_the_rules() {
    let mut client = Client::new();
    client.ask("KEYS *");
    assert_eq!(sent(&mut client), [Op::Keys]);
    client.session.flow.set_answered(client.session.planned);
    publish(&client, 1, "default", "on nopass ~a* +@all");
    client.ask("KEYS *\r\nGET a\r\nSET a 1");
    assert_eq!(sent(&mut client), [Op::Scope, Op::Keys, Op::Get, Op::Set]);
    assert_eq!((client.desk.counters.reads, client.desk.counters.reads_in_log), (1, 2));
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
fn a_connection_over_its_quota_is_refused_and_then_paused() {
    let mut client = Client::new();
    publish(&client, 1, "default", "on nopass +@all commands-per-second=2");
    let replies = client.ask(&"PING\r\n".repeat(5));
    assert_eq!((replies.matches("+PONG").count(), replies.matches("commands-per-second=2").count()), (2, 3));
    assert_eq!(client.ask("PING"), "");
    client.desk.now = client.desk.now.after(Duration::from_millis(500));
    assert_eq!(client.ask("PING"), "+PONG\r\n");
}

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
