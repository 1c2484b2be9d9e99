//! The fuzz targets for the languages inside command arguments: JSON paths, search queries, natural-language
//! text and Lua. Each function returns whether the store accepted its input.

use super::replicas::{Replicas, argv, is_ok};
use super::split;
use quorate_core::base::level;
use quorate_resp::Op;

const DOCUMENT: &[u8] = br#"{"a":[{"id":1,"s":"x","a":[1,2.5]},{"id":2,"s":"\u00e9y","b":null},[true,[]],-3],"b":{"a":{"a":9223372036854775807},"c d":"x"},"n":2}"#;

/// The input is `path;value;document`, of which the last two are optional. A refused write must change
/// nothing, and neither may deleting a path that matches nothing. From feature level 4 (`V4`) on, a
/// write must also leave the document readable.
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
            assert!(is_readable || replicas.store().level() < level::V4, "{op:?} has damaged the document");
            replicas.call(Op::JsonSet, &[b"k", b"$", document]);
            // The reply for a large document names its chunks, which are new.
            before = replicas.call(Op::JsonGet, &[b"k"]);
        }
    }
    replicas.call(Op::FtCreate, &[b"i", b"ON", b"JSON", b"SCHEMA", path, b"AS", b"f", b"TAG"]);
    replicas.call(Op::FtSearch, &[b"i", b"*", b"RETURN", b"2", b"f", path]);
    is_ok(&selected)
}

/// The input is a query, a tab and options, for `FT.SEARCH` and `FT.AGGREGATE`. One replica has indexed each
/// write as it came, and the other only the final documents. Their replies must be equal.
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

/// The input is a language, a space and a text. The text is indexed, and a search for its first plain word
/// must find it.
pub fn text(replicas: &mut Replicas, input: &[u8]) -> bool {
    let (language, text) = split(input, b' ');
    // Feature level 3 must keep the stems of the old Greek stemmer, and so also its panics, which is why
    // Greek runs at the newest level. The tests of search show that those panics are contained.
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
    // A backslash escapes a separator and so joins words. Only the text before the first one is used.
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

/// The input is a Lua script. It runs on a store with one key of each common type.
pub fn script(replicas: &mut Replicas, input: &[u8]) -> bool {
    replicas.set_up(&["SET k 1", "HSET h a 1 b 2", "RPUSH l a b c", "SADD s a b c", "ZADD z 1 a 2.5 b"]);
    is_ok(&replicas.call(Op::Eval, &[input, b"2", b"k", b"h", b"10", b"a\0\xff\r\nb", DOCUMENT]))
}
