//! Users in a store: their stored form, and scopes on replicas that reply and on those that do not.

use crate::resp::acl::{Table, encode_list};
use crate::resp::{Op, batch};
use crate::tests::support::{OPTIONS, command, entry_after};
use crate::{Replies, Store};
use quorate_core::base::hex::to_hex;
use quorate_core::base::{Prng, Stamp};

fn words(line: &str) -> Vec<Vec<u8>> {
    line.split(' ').map(Vec::from).collect()
}

/// A batch of one command, under the scope of a user `u` if there are rules.
fn batch_of(rules: &str, line: &str) -> Vec<u8> {
    let mut body = Vec::new();
    if !rules.is_empty() {
        batch::write(&mut body, Op::Scope, 0, [&encode_list(&words(&format!("u {rules}")))[..]].into_iter());
    }
    command(&mut body, 0, &words(line));
    body
}

/// The reply to the command.
fn run(store: &mut Store, rules: &str, line: &str) -> Vec<u8> {
    let mut replies = Replies::default();
    store.apply(&entry_after(store, Stamp(1000), batch_of(rules, line)), Some(&mut replies));
    assert_eq!(replies.ends.last(), Some(&(replies.bytes.len() as u32)));
    replies.bytes.split_off(if rules.is_empty() { 0 } else { replies.ends[0] as usize })
}

#[test]
fn the_stored_form_stays_readable_and_survives_a_flush() {
    let mut store = Store::new(OPTIONS);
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
    let user = &table.users["app"].user;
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

/// `check` compares the sums with the records.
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
