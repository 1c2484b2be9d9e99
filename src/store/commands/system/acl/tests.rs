//! Tests the store's access control: the stored form of users, memory quotas, and the protection against
//! locking out the last administrator.
//!
//! A *scope* precedes a command in a batch, and carries the ACL rules of its user. It must act alike on
//! replicas that reply and on those that do not. `SETACL` and `USERS` are the internal commands that change
//! and read the table of users. `GROUPS` is feature level 3, `V4` is 4, and `CAPACITY` is 5.

use crate::keyspace::Keyspace;
use crate::tests::support::{OPTIONS, apply_batch, command, entry_after};
use crate::{Replies, Store};
use quorate_core::base::hex::to_hex;
use quorate_core::base::{NodeSet, Prng, Stamp, level};
use quorate_core::machine::Applier;
use quorate_resp::acl::{Budget, Table, encode_list, hash_password, recovery_batch};
use quorate_resp::{Op, batch};

fn argv(line: &str) -> Vec<Vec<u8>> {
    line.split(' ').map(Vec::from).collect()
}

/// A batch of one command, under the scope of a user `u` if there are rules.
fn batch_of(rules: &str, line: &str) -> Vec<u8> {
    let mut body = Vec::new();
    if !rules.is_empty() {
        batch::write(&mut body, Op::Scope, 0, [&encode_list(&argv(&format!("u {rules}")))[..]].into_iter());
    }
    command(&mut body, 0, &argv(line));
    body
}

/// Runs the command and returns its reply.
fn run(store: &mut Store, rules: &str, line: &str) -> Vec<u8> {
    let mut replies = apply_batch(store, Stamp(1000), 0, batch_of(rules, line));
    assert_eq!(replies.ends.last(), Some(&(replies.bytes.len() as u32)));
    replies.bytes.split_off(if rules.is_empty() { 0 } else { replies.ends[0] as usize })
}

#[test]
fn a_new_user_has_another_identity_than_a_deleted_one_of_its_name() {
    let change = |fields: &[u8], line: &str| {
        crate::keyspace::edit_users(fields, &argv(line), Stamp(1000), [0; 32]).unwrap()
    };
    let identity = |fields: &[u8]| Table::decode(fields).unwrap().users["app"].identity.clone();
    let first = change(&encode_list(&[""; 0]), "user app on");
    // The queues of deferred writes store these bytes. Never change them.
    assert_eq!(to_hex(&identity(&first)), "617070ffe803000000000080");
    assert_eq!(identity(&change(&first, "user app reset")), identity(&first));
    let second = change(&change(&first, "delete app"), "user app on");
    let table = Table::decode(&second).unwrap();
    assert!(table.identified(&identity(&second)).is_some() && table.identified(b"default").is_some());
    assert!(table.identified(&identity(&first)).is_none() && table.identified(b"app").is_none());
}

#[test]
fn the_stored_form_stays_readable_and_survives_a_flush() {
    let mut store = crate::tests::support::store_at(level::V5);
    let rules = format!("on #{} ~a:* %R~b &c +@read -get (+get) worker=2 memory=9", "ab".repeat(32));
    for line in [&format!("SETACL user app {rules}"), "SETACL group default connections=3", "FLUSHALL"] {
        assert_eq!(run(&mut store, "", line), b"+OK\r\n");
    }
    assert!(run(&mut store, "", "SETACL user app off nonsense").starts_with(b"-ERR Error in ACL SETUSER"));
    assert_eq!((store.len(), store.memory()), (0, 0));
    let reply = run(&mut store, "", "USERS 00000000");
    let list = reply.splitn(2, |byte| *byte == b'\n').nth(1).unwrap().strip_suffix(b"\r\n").unwrap();
    assert_eq!(to_hex(list), include_str!("users.hex").trim());
    let table = Table::decode(list).unwrap();
    let user = &table.identified(b"app").unwrap().user;
    assert!(user.is_enabled && user.accepts(&[0xab; 32], None) && !user.accepts(&[0; 32], None));
    assert_eq!((table.version, table.groups["default"].connections, user.worker), (1001, 3, Some(2)));
}

#[test]
fn a_scope_covers_one_command_and_one_that_cannot_be_read_refuses_it() {
    let mut store = Store::new(OPTIONS);
    run(&mut store, "", "MSET a 1 b 2");
    let (body, mut replies) =
        ([batch_of("~a", "KEYS *"), batch_of("", "KEYS b")].concat(), Replies::default());
    store.read(&body, &mut replies);
    assert_eq!(replies.bytes, b"+OK\r\n*1\r\n$1\r\na\r\n*1\r\n$1\r\nb\r\n");
    assert!(run(&mut store, "nonsense", "DEL a").starts_with(b"-ERR"));
    store.read(&batch_of("~*", "DEL a"), &mut replies);
    assert_eq!(store.len(), 2);
}

/// `Store::check` compares the tracked memory of each key prefix with its records.
#[test]
fn replicas_agree_on_a_memory_quota_whether_they_reply_or_not() {
    const RULES: &str = "~a:* +@all memory=3000";
    let (mut prng, mut refusals) = (Prng::from_seed(1), 0);
    let [mut first, mut silent] = [(); 2].map(|()| Store::new(OPTIONS));
    for step in 0..600 {
        let key = format!("{}:{}", ["a", "b"][prng.below(2) as usize], prng.below(12));
        let value = "v".repeat(1 + prng.below(400) as usize);
        let line = match prng.below(8) {
            0 => format!("DEL {key}"),
            1 => format!("RENAME {key} a:0"),
            2 => format!("RPUSH {key} {value} {value}"),
            3 => format!("HSET {key} {step} {value}"),
            4 if step % 9 == 0 => "FLUSHALL".to_string(),
            _ => format!("SET {key} {value}"),
        };
        let rules = if 50 < step && key.starts_with('a') { RULES } else { "" };
        refusals += usize::from(run(&mut first, rules, &line).starts_with(b"-QUOTA user 'u'"));
        silent.apply(&entry_after(&silent, Stamp(1000), batch_of(rules, &line)), None);
        first.check();
    }
    assert!((20..280).contains(&refusals), "{refusals}");
    assert_eq!(first.digest(), silent.digest());
}

#[test]
fn one_read_of_the_table_serves_all_quotas_of_an_entry() {
    let mut store = Store::new(OPTIONS);
    let value = "v".repeat(1000);
    run(&mut store, "", &format!("MSET a {value} ab {value} abd {value} ac {value} b {value}"));
    let rules = |prefix: &str| format!("~z* ~{prefix}* +@all memory=2000");
    let prefixes = ["", "a", "ab", "abc", "b"];
    // A read does not start tracking a prefix by itself.
    let reads = prefixes.map(|prefix| batch_of(&rules(prefix), "GET z")).concat();
    store.apply(&entry_after(&store, Stamp(1000), [batch_of(&rules("c"), "SET z 1"), reads].concat()), None);
    let applier: &Applier<Keyspace> = std::borrow::Borrow::borrow(&store);
    assert!(applier.machine().state.table.usage().tracks(&prefixes.map(Vec::from)));
    let fits = prefixes.map(|prefix| run(&mut store, &rules(prefix), "SET z 2") == b"+OK\r\n");
    assert_eq!(fits, [false, false, false, true, true]);
    store.check();
}

#[test]
fn from_level_4_on_the_patterns_of_one_command_share_a_budget() {
    // Each key takes 12 million steps, which is within the limit for one pattern.
    let rules = format!("~*[{}] ~k* +@all", "x".repeat(12_000));
    let key = "k".repeat(1000);
    for level in [level::V3, level::V4] {
        let mut store = Store::new(OPTIONS).starting_at(level, NodeSet(0b1110));
        run(&mut store, "", &format!("MSET {key}1 v {key}2 v {key}3 v"));
        let script = format!("EVAL return(redis.call('del',unpack(ARGV))) 0 {key}1 {key}2 {key}3");
        for (line, old) in [("KEYS *", "*3"), (&script, ":3")] {
            let reply = String::from_utf8(run(&mut store, &rules, line)).unwrap();
            assert!(reply.contains(if level == level::V3 { old } else { Budget::EXHAUSTED }), "{reply}");
        }
    }
}

#[test]
fn from_level_4_on_a_script_pays_for_the_checks_of_its_calls() {
    let rules = format!("~*[{}] ~k* +@all", "x".repeat(1000));
    let line = format!("EVAL redis.call('del',ARGV[1]) 0 {}", "k".repeat(1000));
    let is_charged = [level::V3, level::V4].map(|level| {
        let mut store = Store::new(OPTIONS).starting_at(level, NodeSet(0b1110));
        assert_eq!(run(&mut store, &rules, &line), b"$-1\r\n");
        100_000 < std::borrow::Borrow::<Applier<Keyspace>>::borrow(&store).machine().state.entry.work
    });
    assert_eq!(is_charged, [false, true]);
}

fn users(store: &mut Store) -> Table {
    let reply = run(store, "", "USERS 00000000");
    Table::decode(reply.splitn(2, |byte| *byte == b'\n').nth(1).unwrap()).unwrap()
}

/// Whether the reply refuses a change because it would lock out all administrators.
fn is_lockout(reply: &[u8]) -> bool {
    String::from_utf8_lossy(reply).contains("would leave nobody who can log in and change users")
}

#[test]
fn the_last_administrator_stays_one_from_level_4_on() {
    let last_password = format!("#{0} !{0}", "ab".repeat(32));
    let changes = "off,reset,resetpass,delconfigpass,-@all,-acl,-acl|setuser,-@admin,-@dangerous,-@slow,bytes-per-second=1";
    for rules in changes.split(',').chain([&last_password[..]]) {
        let (mut store, line) = (Store::new(OPTIONS), format!("SETACL user default {rules}"));
        for other in ["a nopass +@all", "b on +@all", "c on nopass +@all -acl"] {
            assert_eq!(run(&mut store, "", &format!("SETACL user {other}")), b"+OK\r\n");
        }
        let version = users(&mut store).version;
        assert!(is_lockout(&run(&mut store, "", &line)), "{rules}");
        assert_eq!(users(&mut store).version, version);
        for line in ["SETACL user a on", "SETACL user c (+acl|setuser)", &line] {
            assert_eq!(run(&mut store, "", line), b"+OK\r\n", "{line}");
        }
        assert!(is_lockout(&run(&mut store, "", "SETACL delete b a c")));
        assert_eq!(run(&mut store, "", "SETACL delete b a"), b":2\r\n");
        assert!(is_lockout(&run(&mut store, "", "SETACL user c clearselectors")));

        let mut old = Store::new(OPTIONS).starting_at(level::V3, NodeSet(0b1110));
        assert_eq!(run(&mut old, "", &line), b"+OK\r\n");
        assert_eq!(run(&mut old, "", "SETACL logins \0 user a on"), b"-ERR syntax error\r\n");
    }
}

/// The byte after `logins` says how clients can log in to the node: 1 is a configured password, and 2 is
/// certificates. Each row has that byte, the change to the user `default`, and whether it is refused.
#[test]
fn a_configured_password_and_certificates_count_where_the_node_has_them() {
    for (bits, rules, is_refused) in [
        ('\0', "addconfigpass", true),
        ('\x01', "addconfigpass", false),
        ('\x01', "resetpass", true),
        ('\x02', "resetpass", false),
        ('\x03', "off", true),
    ] {
        let reply = run(&mut Store::new(OPTIONS), "", &format!("SETACL logins {bits} user default {rules}"));
        assert!(if is_refused { is_lockout(&reply) } else { reply == b"+OK\r\n" }, "{bits:?} {rules}");
    }
}

/// The byte after `logins` has bit 1 for a configured password, and bit 4 for a connection that cannot log in
/// without a password.
#[test]
fn a_connection_that_needs_a_password_cannot_take_away_the_last_one() {
    let line = "SETACL logins \x05 user default nopass";
    assert!(is_lockout(&run(&mut Store::new(OPTIONS), "", line)));
    assert_eq!(run(&mut Store::new(OPTIONS), "", &line.replace('\x05', "\x01")), b"+OK\r\n");
    let mut old = Store::new(OPTIONS).starting_at(level::V5, NodeSet(2));
    assert_eq!(run(&mut old, "", line), b"+OK\r\n");
}

#[test]
fn the_recovery_batch_ends_a_lockout() {
    let mut store = Store::new(OPTIONS).starting_at(level::V3, NodeSet(0b1110));
    run(&mut store, "", "SETACL user app on nopass +get|a|b");
    run(&mut store, "", "SETACL user default off -@all bytes-per-second=1");
    store.apply(&entry_after(&store, Stamp(1000), recovery_batch(b"secret")), None);
    let table = users(&mut store);
    let user = &table.users["default"].user;
    assert!(user.is_administrator(Default::default()) && table.users["app"].user.is_enabled);
    assert!(user.accepts(&hash_password(b"secret"), None) && !user.accepts(&hash_password(b""), None));
}

#[test]
fn settings_keep_their_stored_form_and_need_their_level() {
    let mut store = Store::new(OPTIONS);
    assert_eq!(run(&mut store, "", "SETACL settings a 1 b"), b"-ERR syntax error\r\n");
    for line in ["SETACL settings a 1 b 2", "SETACL settings a 3", "FLUSHALL"] {
        assert_eq!(run(&mut store, "", line), b"+OK\r\n");
    }
    let reply = run(&mut store, "", "USERS 00000000");
    let list = quorate_resp::read::bulk(&reply).unwrap();
    assert_eq!(list, encode_list(&[&b"ca"[..], b"3", b"cb", b"2", b"version", &1001u64.to_le_bytes()]));
    let table = Table::decode(list).unwrap();
    assert!(table.settings["a"] == b"3" && !table.has_rules());

    let mut old = Store::new(OPTIONS).starting_at(level::V5, NodeSet(2));
    assert_eq!(run(&mut old, "", "SETACL settings a 1"), b"-ERR syntax error\r\n");
}
