//! Tests that no limit on indexing silently leaves a document out of a search index. The write, the index
//! definition or the search fails instead.
//!
//! This holds from feature level 6 (`V6`) on. `V5` is level 5, and `reopened` restarts a store
//! at another level.

use super::levels::reopened;
use super::{ask, run_all, store_at, store_with};
use crate::Store;
use crate::commands::indexes::excess::{INDEXED_BYTES_MAX, READ_BYTES_MAX};
use crate::tests::support::call;
use crate::tests::transactions::{apply, batch_of, exec};
use quorate_core::base::level::{V5, V6};
use quorate_core::machine::Replies;

const HASHES: &str = "FT.CREATE h PREFIX 1 d SCHEMA o TAG t TAG u TAG";
const DOCUMENTS: &str = "FT.CREATE j ON JSON PREFIX 1 d SCHEMA $.o AS o TAG $.t AS t TAG $.t AS u TAG";
/// An index whose path visits grow with the fifth power of a document's depth.
const RECURSIVE: &str = "FT.CREATE r ON JSON PREFIX 1 d SCHEMA $.o AS o TAG $..*..*..*..*..x AS x TAG";

fn send(store: &mut Store, argv: &[&str]) -> String {
    call(store, store.timestamp(), 0, &Vec::from_iter(argv.iter().map(|word| word.as_bytes().to_vec())))
}

/// A text of half the bytes that an index takes from one document.
fn half() -> String {
    "x".repeat(INDEXED_BYTES_MAX / 2)
}

/// A JSON document that is too deep for the index `RECURSIVE`.
fn deep() -> String {
    format!(r#"{{"o":"ann","a":{}{}}}"#, "[".repeat(120), "]".repeat(120))
}

#[track_caller]
fn assert_refused(reply: &str) {
    assert!(
        reply.starts_with("-ERR the document 'd") && reply.contains("too large for the index"),
        "{reply:.200}"
    );
}

/// Copies a key with `DUMP` and `RESTORE`, and returns the reply of the latter.
fn restore(store: &mut Store, from: &str, to: &str) -> String {
    let mut replies = Replies::default();
    store.read(&batch_of(&[&format!("DUMP {from}")]), &mut replies);
    let start = replies.bytes.iter().position(|byte| *byte == b'\n').unwrap() + 1;
    let payload = &replies.bytes[start..replies.bytes.len() - 2];
    call(store, store.timestamp(), 0, &[b"RESTORE", to.as_bytes(), b"0", payload, b"REPLACE"].map(Vec::from))
}

#[test]
fn every_kind_of_write_is_refused_if_its_document_would_not_be_indexed() {
    let (store, half) = (&mut store_with(&[HASHES, DOCUMENTS]), &half());
    let json = &format!(r#"{{"o":"ann","t":"{half}"}}"#);
    assert_eq!(send(store, &["HSET", "d1", "o", "ann", "t", half, "other", half]), ":3");
    assert_eq!(ask(store, r#"JSON.SET d2 $ {"o":"ann","t":""}"#), "+OK");
    assert_eq!(send(store, &["HSET", "hash", "o", "ann", "t", half, "u", half]), ":3");
    assert_eq!(send(store, &["JSON.SET", "json", "$", json]), "+OK");
    assert_eq!(ask(store, "COPY hash d3 DB 1"), ":1");
    let elsewhere = quorate_resp::database::stored(b"d3", 1).to_vec();
    let (before, text) = (store.memory(), &format!(r#""{half}""#));
    for argv in [
        &["HSET", "d1", "u", half][..],
        &["HSETNX", "d1", "u", half],
        &["HSETEX", "d1", "EX", "100", "FIELDS", "1", "u", half],
        &["JSON.SET", "d2", "$.t", text],
        &["JSON.MERGE", "d2", "$", json],
        &["JSON.MSET", "new", "$", "1", "d2", "$", json],
        &["JSON.STRAPPEND", "d2", "$.t", text],
        &["COPY", "hash", "d1", "REPLACE"],
        &["COPY", "json", "d4"],
        &["RENAME", "hash", "d4"],
        &["RENAMENX", "json", "d4"],
    ] {
        assert_refused(&send(store, argv));
    }
    assert_refused(&call(store, store.timestamp(), 0, &[b"MOVE".to_vec(), elsewhere, b"0".to_vec()]));
    assert_refused(&restore(store, "hash", "d1"));
    assert_refused(&restore(store, "json", "d2"));
    assert_eq!(store.memory(), before);
    assert_eq!(restore(store, "d2", "d5"), "+OK");
    assert_eq!(ask(store, "FT.SEARCH h @o:{ann} NOCONTENT"), r#"[:1 "d1"]"#);
    assert_eq!(ask(store, "FT.SEARCH j @o:{ann} NOCONTENT"), r#"[:2 "d2" "d5"]"#);
    store.check();
}

#[test]
fn an_index_is_refused_if_it_would_miss_a_document() {
    let (store, half) = (&mut store_with(&[&format!("JSON.SET deep $ {}", deep())]), &half());
    send(store, &["HSET", "d1", "o", "ann", "t", half, "u", half]);
    send(store, &["JSON.SET", "d2", "$", &format!(r#"{{"o":"ann","t":"{half}"}}"#)]);
    [HASHES, DOCUMENTS, RECURSIVE].iter().for_each(|line| assert_refused(&ask(store, line)));
    assert_eq!(ask(store, "FT.CREATE h PREFIX 1 d SCHEMA o TAG t TAG"), "+OK");
    assert_refused(&ask(store, "FT.ALTER h SCHEMA ADD u TAG"));
    assert_eq!(ask(store, "FT.SEARCH h @o:{ann} NOCONTENT"), r#"[:1 "d1"]"#);
    assert_eq!([ask(store, "DEL deep"), ask(store, RECURSIVE)], [":1", "+OK"]);
    assert_refused(&ask(store, &format!("JSON.SET deep $ {}", deep())));
}

#[test]
fn a_document_that_level_5_has_left_out_is_found_or_fails_the_search() {
    let old = &mut run_all(store_at(V5), &[HASHES, RECURSIVE, &format!("JSON.SET deep $ {}", deep())]);
    assert_eq!(send(old, &["HSET", "d1", "o", "ann", "t", &half(), "u", &half()]), ":3");
    assert_eq!(send(old, &["HSET", "d2", "o", "ann", "t", &"x".repeat(READ_BYTES_MAX)]), ":2");
    assert_eq!(["h", "r"].map(|name| ask(old, &format!("FT.SEARCH {name} * NOCONTENT"))), ["[:0]"; 2]);
    let store = &mut reopened(old, V6);
    assert_refused(&ask(store, "FT.SEARCH h * NOCONTENT"));
    assert_refused(&ask(store, "FT.AGGREGATE r *"));
    assert_eq!([ask(store, "HDEL d2 t"), ask(store, "HSET d1 o bob")], [":1", ":0"]);
    assert_refused(&ask(store, "HSET d1 o longer"));
    assert_eq!(ask(store, "FT.SEARCH h @o:{ann|bob} NOCONTENT"), r#"[:2 "d1" "d2"]"#);
    assert_eq!([ask(store, "FT.DROPINDEX r DD"), ask(store, "EXISTS deep")], ["+OK", ":0"]);
}

#[test]
fn a_value_of_the_wrong_type_is_stored_and_left_out_as_in_redis() {
    let store = &mut store_with(&["FT.CREATE i SCHEMA n NUMERIC", "HSET a n x", "HSET b n 1"]);
    assert_eq!(ask(store, "FT.SEARCH i * NOCONTENT"), r#"[:1 "b"]"#);
}

/// Each row has a command that fails, and whether the cause is a limit. Only a limit undoes the transaction's
/// earlier `SET`.
#[test]
fn a_limit_of_search_or_json_undoes_its_transaction() {
    let store = &mut store_with(&[RECURSIVE, "FT.CREATE i SCHEMA t TEXT", "JSON.SET j $ {}"]);
    for (line, is_limit) in [
        (&format!("JSON.SET deep $ {}", deep())[..], true),
        (&format!("JSON.GET j ${}", ".a".repeat(600)), true),
        ("JSON.DEL j $[?((((((@.a))))))]", true),
        (&format!("JSON.GET j{}", " $".repeat(300)), true),
        (&format!("FT.SEARCH i \"{}\"", "ab* ".repeat(65)), true),
        (&format!("FT.CREATE k PREFIX 65{} SCHEMA t TEXT", " p".repeat(65)), true),
        (&format!("FT.CREATE {} SCHEMA t TEXT", "n".repeat(1025)), true),
        ("JSON.SET j $ {", false),
        ("FT.SEARCH absent *", false),
        ("FT.SEARCH i * LIMIT 0 2000000", false),
    ] {
        let reply = apply(store, exec(0, 0, &batch_of(&["SET done 1", line])));
        assert_eq!(ask(store, "DEL done"), if is_limit { ":0" } else { ":1" }, "{line:.40}: {reply}");
    }
}
