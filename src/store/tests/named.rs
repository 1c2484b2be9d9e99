//! Tests *named* commands: those that `ONCE` wraps with a *name* (a client id and a sequence number), so that
//! they run at most once.
//!
//! A client id such as `1000-a` begins with its creation time in milliseconds. The store keeps a hidden
//! *record* for each client, with the replies to its last `WINDOW` commands. From feature level 6 on, a name
//! also carries its *owner*, the user who sent it. The other levels used here are `TRANSACTIONS` (2),
//! `GROUPS` (3), `V4` and `CAPACITY` (5).

use super::support::{OPTIONS, apply_batch, call, entry_after, store_at, tick};
use super::transactions::{batch_of, restore, snapshot, transferred, watch};
use crate::commands::system::named::records::{RETENTION_MS, WINDOW};
use crate::table::hidden::PREFIX;
use crate::transcript::{argv, render};
use crate::{Replies, Store};
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{Stamp, level};
use quorate_resp::Op;
use quorate_resp::batch::{self, FLAG_RESP3, Reader};
use quorate_resp::blob::CHUNK_BYTES;
use quorate_resp::named::{ClientId, Name, Owner};

const NOW: Stamp = Stamp(1000);
pub(crate) const CLIENT: &str = "1000-a";

pub(crate) fn name(client: &str, sequence: u64) -> Name<'_> {
    Name {
        op: Op::Exec,
        is_full: false,
        sequence,
        quota: 0,
        client: ClientId::parse(client.as_bytes()).unwrap(),
    }
}

/// Wraps the only command of `body` in a `ONCE` with this name.
pub(crate) fn wrap(name: Name, flags: u8, body: &[u8]) -> Vec<u8> {
    let (command, mut buffer, mut out) = (Reader::new(body).next().unwrap(), [0; _], Vec::new());
    let name = Name { op: command.op, ..name }.encode(&mut buffer);
    batch::write(&mut out, Op::Once, flags, [name].into_iter().chain(command.args()));
    out
}

/// Encodes a transaction of connection 1. `token` identifies its `WATCH`, or is 0 for none.
pub(crate) fn exec(token: u64, steps: &[&str]) -> Vec<u8> {
    super::transactions::exec(1, token, &batch_of(steps))
}

/// Applies a batch, and returns the bytes of its replies.
fn raw(store: &mut Store, body: Vec<u8>) -> Vec<u8> {
    let replies = apply_batch(store, NOW, 0, body);
    assert_eq!(replies.ends.last(), Some(&(replies.bytes.len() as u32)));
    replies.bytes
}

fn ask(store: &mut Store, body: Vec<u8>) -> String {
    render(&raw(store, body)).expect("a whole reply").0
}

fn once(store: &mut Store, name: Name, line: &str) -> String {
    ask(store, wrap(name, 0, &batch_of(&[line])))
}

/// Runs a command without `ONCE`.
fn plain(store: &mut Store, line: &str) -> String {
    call(store, NOW, 0, &argv(line))
}

/// The last argument of `PUBLISH` is the number of receivers that the node has counted. Each row has a level
/// and the beginning of the reply to a retry with another number.
#[test]
fn a_publish_can_be_retried_through_a_node_with_other_receivers_from_level_4_on() {
    for (level, retry) in [(level::V3, "-ERR sequence"), (level::V4, "[:2]")] {
        let mut store = store_at(level);
        let mut publish = |line| ask(&mut store, wrap(name(CLIENT, 1), 0, &exec(0, &[line])));
        assert_eq!(publish("PUBLISH c m 2"), "[:2]");
        assert!(publish("PUBLISH c m 0").starts_with(retry));
        assert!(publish("PUBLISH c other 2").contains("has named a different command"));
    }
}

#[test]
fn a_retry_returns_the_first_reply_and_another_command_under_the_name_is_refused() {
    let mut store = Store::new(OPTIONS);
    for (client, sequence, reply) in
        [(CLIENT, 2, ":1"), (CLIENT, 1, ":2"), ("1000-b", 1, ":3"), (CLIENT, 2, ":1"), (CLIENT, 1, ":2")]
    {
        assert_eq!(once(&mut store, name(client, sequence), "INCR n"), reply);
    }
    assert!(once(&mut store, name(CLIENT, 1), "INCR m").contains("has named a different command"));
    assert_eq!(plain(&mut store, "MGET n m"), r#"["3" nil]"#);
    // An error of the command itself is its result.
    assert!(once(&mut store, name(CLIENT, 3), "HSET n f v").starts_with("-WRONGTYPE"));
    plain(&mut store, "DEL n");
    assert!(once(&mut store, name(CLIENT, 3), "HSET n f v").starts_with("-WRONGTYPE"));
    store.check();
}

#[test]
fn a_record_that_a_client_wrote_below_level_3_cannot_overflow_a_deadline() {
    let mut old = store_at(level::V2);
    let client = format!("{}-a", u64::MAX);
    let key: String = PREFIX.iter().chain(client.as_bytes()).map(|byte| format!("\\x{byte:02x}")).collect();
    assert_eq!(plain(&mut old, &format!(r#"HSET "{key}" f v"#)), ":1");
    let mut store = restore(&snapshot(&mut old));
    assert!(once(&mut store, name(&client, 1), "INCR n").contains("ahead of the cluster's time"));
    assert_eq!(plain(&mut store, "GET n"), "nil");
}

#[test]
fn a_retry_gets_the_bytes_of_its_own_protocol_version() {
    let mut store = Store::new(OPTIONS);
    raw(&mut store, batch_of(&[r#"HSET h f "_\x0d\x0a%1\x0d\x0a""#]));
    let reads = ["HGETALL h", "GET no", "MGET no no", "HGET h f", "TYPE h", "INCR h"];
    for (sequence, line) in (0..).zip(reads) {
        for flags in [[0, FLAG_RESP3], [FLAG_RESP3, 0]][sequence as usize % 2] {
            let mut body = batch_of(&[line]);
            body[1] = flags;
            assert_eq!(raw(&mut store, wrap(name(CLIENT, sequence), flags, &body)), raw(&mut store, body));
        }
    }
    let transaction = exec(0, &reads);
    assert_eq!(raw(&mut store, wrap(name(CLIENT, 9), 0, &transaction)), raw(&mut store, transaction.clone()));
    assert!(raw(&mut store, wrap(name(CLIENT, 9), FLAG_RESP3, &transaction)).starts_with(b"*6\r\n%1\r\n"));
}

#[test]
fn replies_of_collections_get_their_resp2_shapes() {
    let (mut named, mut plain) = (Store::new(OPTIONS), Store::new(OPTIONS));
    let lines = "ZADD z 1.5 a 2 b 3 c 4 d; HSET h f v; ZRANGE z 0 -1 WITHSCORES; ZRANGE z 0 1; ZRANGE no 0 1; ZPOPMIN z 1; \
                 ZPOPMAX z; ZMPOP 1 z MIN; ZRANK z no WITHSCORE; ZRANK z no; HRANDFIELD h 1 WITHVALUES; LPOP no 1; \
                 LPOP no; BLPOP no 0; SADD s a; SMEMBERS s; FLUSHALL";
    let lines: Vec<&str> = lines.split("; ").collect();
    let bodies = lines.iter().map(|line| batch_of(&[line])).chain([exec(0, &lines)]);
    for (sequence, body) in (0..).zip(bodies) {
        let found = raw(&mut named, wrap(name(CLIENT, sequence), 0, &body));
        assert_eq!(String::from_utf8(found), String::from_utf8(raw(&mut plain, body)));
    }
}

/// The first attempt of a named transaction to reach the log decides its outcome for all attempts. Token 99
/// stands for a watch that the store does not know.
#[test]
fn all_attempts_of_a_watched_transaction_get_the_outcome_of_the_first() {
    let mut store = Store::new(OPTIONS);
    let attempt = |store: &mut Store, sequence, token| {
        ask(store, wrap(name(CLIENT, sequence), 0, &exec(token, &["INCR n"])))
    };
    raw(&mut store, watch(1, 1, 0, "n"));
    assert_eq!([attempt(&mut store, 1, 1), attempt(&mut store, 1, 99)], ["[:1]", "[:1]"]);
    // The retry overtakes the first attempt, which then must not run.
    let mut other = exec(99, &["INCR n"]);
    other[12] = 2;
    raw(&mut store, watch(1, 2, 0, "n"));
    assert_eq!(ask(&mut store, wrap(name(CLIENT, 2), 0, &other)), "nil-array");
    assert_eq!(attempt(&mut store, 2, 2), "nil-array");
    assert_eq!(plain(&mut store, "GET n"), r#""1""#);
}

#[test]
fn a_retry_after_the_window_or_the_retention_is_refused() {
    let mut store = Store::new(OPTIONS);
    (0..=WINDOW).for_each(|sequence| _ = once(&mut store, name(CLIENT, sequence), "INCR n"));
    assert!(once(&mut store, name(CLIENT, 0), "INCR n").starts_with("-EXPIRED sequence 128"));
    tick(&mut store, Stamp(NOW.0 + RETENTION_MS - 1));
    assert_eq!(once(&mut store, name(CLIENT, 1), "INCR n"), ":2");
    tick(&mut store, Stamp(NOW.0 + RETENTION_MS));
    for sequence in [1, 500] {
        assert!(once(&mut store, name(CLIENT, sequence), "INCR n").starts_with("-EXPIRED the client id"));
    }
    assert_eq!(plain(&mut store, "GETDEL n"), r#""129""#);
    assert_eq!((store.memory(), store.next_deadline()), (0, None));
}

#[test]
fn an_id_from_the_near_future_keeps_its_record_until_it_is_old_and_one_from_the_far_future_is_refused() {
    let mut store = Store::new(OPTIONS);
    assert!(
        once(&mut store, name("18446744073709551615-a", 1), "INCR n").contains("ahead of the cluster's time")
    );
    assert_eq!(once(&mut store, name("31000-a", 1), "INCR n"), ":1");
    tick(&mut store, Stamp(31_000 + RETENTION_MS - 1));
    assert_eq!(once(&mut store, name("31000-a", 1), "INCR n"), ":1");
    tick(&mut store, Stamp(31_000 + RETENTION_MS));
    assert!(once(&mut store, name("31000-a", 1), "INCR n").starts_with("-EXPIRED"));
}

#[test]
fn evicted_clients_are_refused_also_after_a_restore_and_new_ones_are_served() {
    let (mut store, quota) = (Store::new(OPTIONS), 64 << 10);
    let clients: Vec<String> = (1000..1200).map(|time| format!("{time}-c")).collect();
    for (time, client) in (1000..).zip(&clients) {
        tick(&mut store, Stamp(time));
        assert_eq!(once(&mut store, Name { quota, ..name(client, 1) }, "INCR n"), format!(":{}", time - 999));
        assert!(store.memory() <= quota / 8 + 100);
    }
    let mut store = restore(&snapshot(&mut store));
    store.check();
    let replies: Vec<_> = clients.iter().map(|client| once(&mut store, name(client, 1), "INCR n")).collect();
    assert!(replies[0].starts_with("-EXPIRED") && replies[199] == ":200");
    assert_eq!(once(&mut store, name("1200-new", 1), "INCR n"), ":201");
}

/// A name that `user` owns, in a group with a memory quota of 64 KiB.
fn of_user<'a>(user: &str, client: &'a str, sequence: u64) -> Name<'a> {
    Name { quota: 64 << 10, ..name(client, sequence) }.owned_by(Owner::of_user(user))
}

/// Uses so many client ids that the user's first records are evicted.
fn flood(store: &mut Store, user: &str) {
    for time in 2000..2200 {
        assert!(once(store, of_user(user, &format!("{time}-{user}"), 1), "INCR flood").starts_with(':'));
    }
}

#[test]
fn a_user_evicts_only_its_own_records() {
    let mut store = Store::new(OPTIONS);
    assert_eq!(once(&mut store, name("1000-level-5", 1), "INCR old"), ":1");
    assert_eq!(once(&mut store, of_user("ann", CLIENT, 1), "INCR n"), ":1");
    (0..12).for_each(|number| flood(&mut store, &format!("user{number}")));
    assert!(store.memory() < 48 << 10, "{} bytes", store.memory());
    let mut store = restore(&snapshot(&mut store));
    store.check();
    for evicted in [of_user("user0", "2000-user0", 1), name("2000-user0", 1)] {
        assert!(once(&mut store, evicted, "INCR flood").starts_with("-EXPIRED"));
    }
    assert_eq!(once(&mut store, of_user("ann", CLIENT, 1), "INCR n"), ":1");
    assert_eq!(once(&mut store, of_user("ann", "1000-level-5", 1), "INCR old"), ":1");
    assert_eq!(once(&mut store, of_user("ann", "1000-unused", 1), "INCR n"), ":2");
}

#[test]
fn another_user_cannot_displace_the_replies_of_a_client() {
    let mut store = Store::new(OPTIONS);
    assert_eq!(once(&mut store, of_user("ann", CLIENT, 1), "INCR n"), ":1");
    assert!(once(&mut store, of_user("bob", CLIENT, 1 + WINDOW), "INCR n").contains("another user"));
    assert_eq!(once(&mut store, of_user("bob", CLIENT, 2), "INCR n"), ":2");
    flood(&mut store, "bob");
    assert_eq!(once(&mut store, of_user("ann", CLIENT, 1), "INCR n"), ":1");
}

#[test]
fn only_the_owner_gets_a_recorded_reply() {
    let mut store = Store::new(OPTIONS);
    assert_eq!(once(&mut store, of_user("ann", CLIENT, 1), "INCR n"), ":1");
    assert!(once(&mut store, of_user("bob", CLIENT, 1), "INCR n").starts_with("-ERR sequence 1"));
    assert_eq!(once(&mut store, name(CLIENT, 1), "INCR n"), ":1", "from a front end below level 6");
    assert!(once(&mut store, name(CLIENT, 1), "INCR other").starts_with("-ERR sequence 1"));
}

/// The owner is encoded in the upper bits of the name's quota. Below level 6 it must not change the state.
#[test]
fn below_level_6_an_owner_is_only_a_large_quota() {
    let digest = |name: Name| {
        let mut store = store_at(level::V5);
        assert_eq!(once(&mut store, name, "INCR n"), ":1");
        store.digest()
    };
    assert_eq!(digest(of_user("ann", CLIENT, 1)), digest(name(CLIENT, 1)));
}

/// The fixture has a named command with an owner, and a snapshot with its record and a horizon (the time
/// below which unknown clients are refused). Never regenerate it.
#[test]
fn stored_owners_keep_their_records_and_horizons() {
    let mut lines = include_str!("owners.hex").lines().map(|line| from_hex(line).unwrap());
    let (body, mut store) = (lines.next().unwrap(), restore(&lines.next().unwrap()));
    assert_eq!(body, wrap(of_user("ann", CLIENT, 1), 0, &batch_of(&["INCR n"])));
    assert!(once(&mut store, of_user("bob", "1000-b", 1), "INCR n").starts_with("-EXPIRED"));
    flood(&mut store, "bob");
    assert_eq!(ask(&mut store, body), ":1");
}

#[test]
fn long_replies_are_dropped_oldest_first_and_their_commands_do_not_run_again() {
    let (mut store, value) = (Store::new(OPTIONS), "v".repeat(1 << 20));
    for sequence in 0..5 {
        plain(&mut store, &format!("SET k {value}"));
        assert_eq!(once(&mut store, name(CLIENT, sequence), "GETDEL k").len(), value.len() + 2);
    }
    plain(&mut store, "SET k new");
    assert!(store.memory() < 4 << 20);
    assert!(once(&mut store, name(CLIENT, 0), "GETDEL k").starts_with("-EXECUTED"));
    assert_eq!(once(&mut store, name(CLIENT, 4), "GETDEL k").len(), value.len() + 2);
    assert_eq!(plain(&mut store, "GET k"), r#""new""#);
}

#[test]
fn a_full_group_repeats_replies_and_does_not_record_its_refusals() {
    let mut store = Store::new(OPTIONS);
    let full = |sequence| Name { is_full: true, ..name(CLIENT, sequence) };
    assert_eq!(once(&mut store, name(CLIENT, 1), "INCR n"), ":1");
    assert_eq!(once(&mut store, full(1), "INCR n"), ":1");
    assert!(once(&mut store, full(2), "INCR n").starts_with("-OOM"));
    assert_eq!(once(&mut store, name(CLIENT, 2), "INCR n"), ":2");
    let large = "SETRANGE k 2000000 x";
    for (sequence, body, reply) in [(3, batch_of(&[large]), ":2000001"), (4, exec(0, &[large]), "[:2000001]")]
    {
        let (mut entry, mut replies) =
            (entry_after(&store, NOW, wrap(name(CLIENT, sequence), 0, &body)), Replies::default());
        entry.memory_mib_max = 1;
        store.apply(&entry, Some(&mut replies));
        assert!(String::from_utf8_lossy(&replies.bytes).contains("OOM"));
        assert_eq!(ask(&mut store, wrap(name(CLIENT, sequence), 0, &body)), reply);
    }
}

#[test]
fn records_are_invisible_and_survive_flushall() {
    let mut store = Store::new(OPTIONS);
    once(&mut store, name(CLIENT, 1), "INCR n");
    assert_eq!(once(&mut store, name(CLIENT, 2), "FLUSHALL"), "+OK");
    let listings = ["DBSIZE", "KEYS *", "RANDOMKEY", "SCAN 0 COUNT 1000"].map(|line| plain(&mut store, line));
    assert_eq!(listings, [":0", "[]", "nil", r#"["0" []]"#]);
    assert_eq!((store.len(), store.expiring()), (0, 0));
    let key: String = PREFIX.iter().chain(CLIENT.as_bytes()).map(|byte| format!("\\x{byte:02x}")).collect();
    for line in ["HGETALL #", "DEL n #", "MSET n 1 # 1", "RENAME n #", "SET # 1"] {
        assert!(plain(&mut store, &line.replace('#', &key)).contains("reserved"), "{line}");
    }
    plain(&mut store, "SET kept 1");
    assert_eq!(once(&mut store, name(CLIENT, 1), "INCR n"), ":1");
    assert_eq!(once(&mut store, name(CLIENT, 2), "FLUSHALL"), "+OK");
    assert_eq!(plain(&mut store, "KEYS *"), r#"["kept"]"#);
    store.check();
}

#[test]
fn all_replicas_record_the_same_and_snapshots_and_state_transfer_carry_it() {
    let (mut origin, mut other) = (Store::new(OPTIONS), Store::new(OPTIONS));
    let body = [
        batch_of(&["MSET a 1 b 1 c 1 d 1 e 1 f 1", "RANDOMKEY"]),
        wrap(name(CLIENT, 1), 0, &exec(0, &["INCR n", "RANDOMKEY", "RANDOMKEY", "GET n"])),
    ];
    raw(&mut origin, body.concat());
    other.apply(&entry_after(&other, NOW, body.concat()), None);
    assert_eq!(origin.digest(), other.digest());
    let (saved, sent) = (snapshot(&mut other), transferred(&mut other));
    let first = ask(&mut origin, body[1].clone());
    assert!(first.starts_with("[:1 "));
    for bytes in [saved, sent] {
        assert_eq!(ask(&mut restore(&bytes), body[1].clone()), first);
    }
}

#[test]
fn malformed_names_and_levels_below_3_get_errors() {
    let (mut store, body) = (Store::new(OPTIONS), wrap(name(CLIENT, 1), 0, &batch_of(&["INCR n"])));
    for opcode in [Op::Once as u8, Op::Watch as u8, Op::Exec as u8, 250] {
        let mut body = body.clone();
        body[12] = opcode;
        assert!(ask(&mut store, body).contains("syntax error"));
    }
    assert_eq!(plain(&mut store, "ONCE x y"), "-ERR syntax error");
    let mut old = store_at(level::V2);
    assert!(ask(&mut old, body).contains("at feature level 2"));
    assert_eq!((store.len(), old.memory()), (0, 0));
}

/// The named command and the two kinds of record are stored in logs and snapshots.
#[test]
fn the_formats_are_stable() {
    let mut store = Store::new(OPTIONS);
    let body = wrap(Name { quota: 2048, ..name("1001-b", 7) }, 0, &batch_of(&["INCR n"]));
    once(&mut store, name(CLIENT, 1), "INCR n");
    assert_eq!(ask(&mut store, body.clone()), ":2");
    let found = format!("{}\n{}\n", to_hex(&body), to_hex(&snapshot(&mut store)));
    assert_eq!(found, include_str!("named.hex"));
}

/// The number of partitions, which a resize changes, decides whether a large command is uploaded in chunks
/// (staged), or arrives whole through a transaction's coordinator.
#[test]
fn a_retry_is_recognised_whether_or_not_its_values_are_staged() {
    let value = "v".repeat(CHUNK_BYTES + 1);
    let whole = |sequence| wrap(name(CLIENT, sequence), 0, &exec(0, &[&format!("SET a {value}"), "INCR n"]));
    let staged = |sequence, value: &str| {
        super::blobs::upload_for(
            value.as_bytes(),
            &blake3::hash(value.as_bytes()).as_bytes()[..8],
            |reference| {
                let steps = [batch::encode(Op::Set, &[b"a", reference]), batch_of(&["INCR n"])];
                wrap(name(CLIENT, sequence), 0, &super::transactions::exec(1, 0, &steps.concat()))
            },
        )
    };
    let last = |store: &mut Store, batches: Vec<Vec<u8>>| {
        batches.into_iter().fold(String::new(), |_, it| ask(store, it))
    };
    let store = &mut store_at(level::V5);
    assert_eq!([last(store, staged(1, &value)), ask(store, whole(1))], ["[+OK :1]"; 2]);
    assert_eq!([ask(store, whole(2)), last(store, staged(2, &value))], ["[+OK :2]"; 2]);
    let refusal = last(store, staged(2, &value.to_uppercase()));
    assert!(
        refusal.contains("different command, which has run") && !refusal.contains("new sequence"),
        "{refusal}"
    );

    let old = &mut store_at(level::V4);
    assert_eq!([ask(old, whole(1)), last(old, staged(2, &value))], ["[+OK :1]", "[+OK :2]"]);
    assert!(ask(old, whole(2)).ends_with("use a new sequence for each command"));
}
