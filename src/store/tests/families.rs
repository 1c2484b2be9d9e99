//! Tests what bitmaps, HyperLogLogs, positions and `SORT` add to Redis's behaviour: feature levels, limits and
//! access rules. `tests/store/collections.rs` compares their replies with Redis's.

use super::fences::{catalog, store_of};
use super::support::{apply_batch, ask, call, entry_after, store_at};
use super::transactions::{apply, batch_of, exec};
use crate::transcript::argv;
use quorate_core::base::{Stamp, level};
use quorate_resp::acl::User;
use quorate_resp::{database, table};

#[test]
fn they_and_the_name_server_wait_for_level_6() {
    let (mut old, mut new) = (store_at(level::V5), store_at(level::V6));
    for (line, before, after) in [
        ("SETBIT b 1 1", "-ERR unknown command (opcode 234) at feature level 5", ":0"),
        ("SORT_RO l", "-ERR unknown command (opcode 234) at feature level 5", "[]"),
        (
            "EVAL return(redis.call('PFADD','p')) 0",
            "-ERR unknown command 'PFADD', this server does not",
            ":1",
        ),
        (
            "EVAL return(server.call('INCR','n')) 0",
            "-ERR user_script:1: Script attempted to access nonexistent",
            ":1",
        ),
    ] {
        let refusal = ask(&mut old, line);
        assert!(refusal.starts_with(before), "{line}: {refusal}");
        assert_eq!(ask(&mut new, line), after);
    }
    assert!(old.is_empty());
}

#[test]
fn a_result_that_exceeds_the_memory_limit_is_refused_and_undoes_its_transaction() {
    let mut store = store_at(level::V6);
    let members = String::from_iter((0..3000).map(|at| format!(" 1 1 {at:060}")));
    ask(&mut store, "SETBIT bits 3000000 1");
    ask(&mut store, &format!("GEOADD places{members}"));
    let (keys, memory) = (store.len(), store.memory());
    for line in [
        "SETBIT new 9000000 1",
        "BITFIELD bits SET u8 0 1 INCRBY u8 9000000 1",
        "BITOP NOT new bits",
        "GEOSEARCHSTORE new places FROMLONLAT 1 1 BYRADIUS 1 km",
        "SORT places STORE new",
    ] {
        for body in [batch_of(&[line]), exec(1, 0, &batch_of(&["SET done 1", line]))] {
            let reply = String::from_utf8(apply_batch(&mut store, Stamp(1000), 1, body).bytes).unwrap();
            assert!(reply.starts_with('-') && reply.contains("OOM"), "{line}: {reply:.200}");
            assert_eq!((store.len(), store.memory()), (keys, memory), "{line}");
        }
    }
    assert_eq!(
        apply_batch(&mut store, Stamp(1000), 1, batch_of(&["SETBIT bits 2999999 1"])).bytes,
        b":0\r\n"
    );
}

#[test]
fn one_command_cannot_do_unbounded_work() {
    let mut store = store_at(level::V6);
    assert_eq!(ask(&mut store, "SETBIT bits 2147483647 1"), ":0");
    assert!(ask(&mut store, "SETBIT bits 2147483648 1").contains("268435456"));
    assert_eq!(ask(&mut store, "GETBIT bits 4294967295"), ":0");
    ask(&mut store, "RPUSH list ts ts");
    for line in [
        format!("BITOP OR new{}", " bits".repeat(20)),
        format!("BITFIELD bits{}", " SET u1 0 1".repeat(20_000)),
        "SORT list BY bi* ALPHA STORE new".into(),
    ] {
        let reply = ask(&mut store, &line);
        assert!(reply.contains("bytes of work, above the limit of 268435456; "), "{line:.20}: {reply:.200}");
    }
    assert_eq!(apply(&mut store, batch_of(&["EXISTS new", "GETBIT bits 0"])), ":0 | :0");
}

#[test]
fn a_search_without_an_order_follows_the_scores() {
    let mut store = store_at(level::V6);
    ask(&mut store, "GEOADD places 3 3 near 2 2 middle 1 1 far");
    let mut search = |options| ask(&mut store, &format!("GEORADIUS_RO places 3 3 999 km{options}"));
    assert_eq!(search(""), r#"["far" "middle" "near"]"#);
    assert_eq!(search(" COUNT 2"), r#"["near" "middle"]"#);
    assert_eq!(search(" COUNT 2 ANY"), r#"["far" "middle"]"#);
    assert_eq!(search(" COUNT 2 ANY ASC"), r#"["middle" "far"]"#);
}

#[test]
fn a_damaged_hyperloglog_gives_an_error_and_stays_as_it_is() {
    let mut store = store_at(level::V6);
    ask(&mut store, "PFADD whole a b c");
    // The runs end too early, in the middle of one, and too late.
    for runs in [&b"\x80"[..], b"\x80\x7f", b"\x80\x7f\xff"] {
        let value = [b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80", runs].concat();
        call(&mut store, Stamp(1000), 0, &[b"SET".to_vec(), b"bad".to_vec(), value]);
        let before = ask(&mut store, "GET bad");
        for line in ["PFCOUNT bad", "PFCOUNT whole bad", "PFMERGE bad whole", "PFMERGE whole bad"] {
            assert_eq!(ask(&mut store, line), "-INVALIDOBJ Corrupted HLL object detected", "{line}");
        }
        assert_eq!((ask(&mut store, "GET bad"), ask(&mut store, "PFCOUNT whole")), (before, ":3".into()));
    }
}

#[test]
fn patterns_need_access_to_all_keys_that_they_can_form() {
    let rules = ["+@all", "~ids", "~out", "%R~user:*", "%W~log:*", "~key:?"].map(str::as_bytes);
    let user = User::of_rules("u", rules.into_iter()).unwrap();
    for (line, is_allowed) in [
        ("SORT ids BY user:*->age GET # GET user:a* STORE out", true),
        ("SORT_RO ids BY nosort GET secret", true),
        ("SORT_RO ids BY user*", false),
        ("SORT_RO ids BY nosort GET *", false),
        ("SORT ids GET user:* GET log:*", false),
        ("SORT ids GET key:*", false),
        ("SORT ids STORE out STORE user:1", false),
        ("GEORADIUS ids 1 1 1 m STORE out STOREDIST secret", false),
    ] {
        let mut words = line.split(' ').map(str::as_bytes);
        let command = table::find(words.next().unwrap()).unwrap();
        assert_eq!(user.check(command, words).is_ok(), is_allowed, "{line}");
    }
}

#[test]
fn patterns_reach_no_other_database_class_or_partition() {
    let mut store = store_at(level::V6);
    let [ids, weight] = [&b"ids"[..], b"w1"].map(|name| database::stored(name, 3).into_owned());
    for command in [[b"RPUSH", &ids[..], b"1"], [b"SET", &weight, b"three"], [b"RPUSH", b"ids", &weight[1..]]]
    {
        call(&mut store, Stamp(1000), 0, &command.map(<[u8]>::to_vec));
    }
    apply(&mut store, batch_of(&["RPUSH ids 1", "SET w1 zero"]));
    let mut sort = argv("SORT_RO ids BY nosort GET w*");
    assert_eq!(call(&mut store, Stamp(1000), 0, &sort), "[nil \"zero\"]");
    sort[1] = ids;
    assert_eq!(call(&mut store, Stamp(1000), database::flags(3), &sort), "[\"three\"]");

    // The tag `b` belongs to the first of two partitions, and `a` to the second.
    let mut store = store_of(&catalog("raft", 0, &["c:raft:c:"]), 1);
    apply(&mut store, batch_of(&["RPUSH {b}ids 1", "SET {b}w1 near"]));
    assert_eq!(ask(&mut store, "SORT_RO {b}ids GET {b}w*"), "[\"near\"]");
    for line in ["SORT_RO {b}ids GET {a}w*", "SORT {b}ids BY c:{b}* STORE {b}out"] {
        assert!(ask(&mut store, line).starts_with("-CROSSSLOT a pattern of SORT forms the key"), "{line}");
    }
}

#[test]
fn sort_compares_and_stores_large_values_by_their_bytes() {
    let (mut store, mut silent) = (store_at(level::V6), store_at(level::V6));
    let lines = [
        "SETRANGE w1 1100000 b",
        "SETRANGE w2 1100000 a",
        "RPUSH ids 1 2",
        "SORT ids GET w*",
        "SORT ids BY w* ALPHA GET # GET w* STORE out",
        "DEL w1 w2",
        "SORT out ALPHA DESC LIMIT 2 1 STORE out",
    ];
    let entry = entry_after(&store, Stamp(1000), batch_of(&lines));
    silent.apply(&entry, None);
    store.apply(&entry, Some(&mut Default::default()));
    assert_eq!(store.digest(), silent.digest());
    assert_eq!(ask(&mut store, "EVAL return(redis.call('LINDEX','out',0):sub(1100001)) 0"), "\"b\"");
    store.check();
}
