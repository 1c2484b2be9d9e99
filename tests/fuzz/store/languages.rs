//! The languages within arguments: JSON paths, queries, natural language and Lua.

use super::replicas::{Replicas, argv, is_ok};
use super::split;
use quorate_core::base::level;
use quorate_resp::Op;

const DOCUMENT: &[u8] = br#"{"a":[{"id":1,"s":"x","a":[1,2.5]},{"id":2,"s":"\u00e9y","b":null},[true,[]],-3],"b":{"a":{"a":9223372036854775807},"c d":"x"},"n":2}"#;

/// `path;value;document`, of which the last two are optional. A refused write changes nothing, and nor does deleting what is not there.
pub fn json(replicas: &mut Replicas, input: &[u8]) -> bool {
    let mut parts = input.splitn(3, |byte| *byte == b';');
    let [path, value, document] = [&b"$"[..], b"1", DOCUMENT].map(|default| parts.next().unwrap_or(default));
    if !is_ok(&replicas.call(Op::JsonSet, &[b"k", b"$", document])) {
        return false;
    }
    let mut before = replicas.call(Op::JsonGet, &[b"k"]);
    let selected = replicas.call(Op::JsonGet, &[b"k", path]);
    for op in [Op::JsonType, Op::JsonArrlen, Op::JsonObjkeys, Op::JsonMget] {
        replicas.call(op, &[b"k", path]);
    }
    for op in [Op::JsonDel, Op::JsonSet, Op::JsonMerge, Op::JsonNumincrby, Op::JsonArrappend] {
        let args = [b"k", path, value];
        let reply = replicas.call(op, &args[..if op == Op::JsonDel { 2 } else { 3 }]);
        let after = replicas.call(Op::JsonGet, &[b"k"]);
        if !is_ok(&reply) || (op == Op::JsonDel && path.starts_with(b"$") && selected == b"$2\r\n[]\r\n") {
            assert!(
                before == after,
                "{op:?} gave {} and left {}",
                reply.escape_ascii(),
                after.escape_ascii()
            );
        } else if before != after {
            let is_readable = is_ok(&replicas.call(Op::JsonType, &[b"k", b"$.a"]));
            assert!(
                is_readable || replicas.store().level() < level::METERING,
                "{op:?} has damaged the document"
            );
            replicas.call(Op::JsonSet, &[b"k", b"$", document]);
            // The reply for a large document names its chunks, which are new.
            before = replicas.call(Op::JsonGet, &[b"k"]);
        }
    }
    replicas.call(Op::FtCreate, &[b"i", b"ON", b"JSON", b"SCHEMA", path, b"AS", b"f", b"TAG"]);
    replicas.call(Op::FtSearch, &[b"i", b"*", b"RETURN", b"2", b"f", path]);
    is_ok(&selected)
}

/// `query`, then a tab and options, for `FT.SEARCH` and `FT.AGGREGATE`. One replica has indexed each write, the other only the result.
pub fn query(replicas: &mut Replicas, input: &[u8]) -> bool {
    replicas.set_up(&[
        "FT.CREATE i SCHEMA t TEXT SORTABLE u TEXT NOSTEM WEIGHT 2 g TAG n NUMERIC SORTABLE \
         v VECTOR FLAT 6 TYPE FLOAT16 DIM 2 DISTANCE_METRIC COSINE w VECTOR HNSW 6 TYPE INT8 DIM 4 DISTANCE_METRIC L2",
        "HSET d t 'dog days' g e n 7",
        "HSET c t 'the dogs run' u café g 'a,b c' n 1 v abcd w abcd x 5",
        r#"HSET b t 'red dog dog' g A,dd n -2.5 v "\x00\x00\x00\x00" w zzzz"#,
        "HSET a u 'red cat' g '' n inf v 1234 x text",
        "HSET d n broken",
    ]);
    let (query, options) = split(input, b'\t');
    let args = [vec![b"i".to_vec(), query.to_vec()], argv(options)].concat();
    let replies = [Op::FtSearch, Op::FtAggregate].map(|op| replicas.submit(replicas.encode(op, &args)));
    replies.iter().any(|reply| is_ok(&reply.bytes))
}

/// `language text`. The text is indexed, and its first word finds it.
pub fn text(replicas: &mut Replicas, input: &[u8]) -> bool {
    let (language, text) = split(input, b' ');
    // Level 3 must keep the stems of the old Greek stemmer, and so also its panics. The tests of search show that they are contained.
    if language.eq_ignore_ascii_case(b"greek") {
        replicas.upgrade();
    }
    let schema = argv(b"STOPWORDS 0 SCHEMA t TEXT SORTABLE g TAG");
    let args = [argv(b"i LANGUAGE"), vec![language.to_vec()], schema].concat();
    if !is_ok(&replicas.submit(replicas.encode(Op::FtCreate, &args)).bytes) {
        return false;
    }
    replicas.call(Op::Hset, &[b"found", b"t", text, b"g", text]);
    let mut finds = |query: &[u8]| {
        let reply = replicas.call(Op::FtSearch, &[b"i", query, b"NOCONTENT", b"DIALECT", b"2"]);
        reply.windows(7).any(|part| part == b"\nfound\r")
    };
    assert!(finds(b"*"), "the document is not indexed");
    finds(&text[..text.len().min(48)]);
    // A backslash joins words.
    let plain = split(text, b'\\').0.split_inclusive(|byte| *byte == b' ');
    let mut all = plain.filter_map(|word| std::str::from_utf8(word).ok()?.strip_suffix(' '));
    if let Some(word) =
        all.find(|word| (1..64).contains(&word.len()) && word.chars().all(char::is_alphabetic))
    {
        assert!(finds(word.as_bytes()), "'{word}' does not find the document");
        finds(format!("{word}* | *{word} | %{word}% | w'?{word}' | @g:{{{word}*}}").as_bytes());
    }
    true
}

/// A script, with a key of each common type.
pub fn script(replicas: &mut Replicas, input: &[u8]) -> bool {
    replicas.set_up(&["SET k 1", "HSET h a 1 b 2", "RPUSH l a b c", "SADD s a b c", "ZADD z 1 a 2.5 b"]);
    is_ok(&replicas.call(Op::Eval, &[input, b"2", b"k", b"h", b"10", b"a\0\xff\r\nb", DOCUMENT]))
}
