//! Tests that JSON commands agree across the feature levels 3 (`GROUPS`), 4 (`V4`), 5 (`CAPACITY`) and
//! 6 (`V6`).
//!
//! Level 5 gives the result of level 4 for syntax that level 4 accepts (counted as `kept`), and the result of
//! level 3 for the rest of level 3's syntax (`repaired`). Level 6 refuses that rest. In the lists of
//! commands, `P` stands for a path, and `d` is the document's key.

use super::Path;
use super::tests::{DOCUMENT, ask, damaged_path, random_path, store_at, text_of};
use quorate_core::base::{Prng, level};

const LEVELS: [u64; 3] = [level::V3, level::V4, level::V5];

#[test]
fn generated_commands_get_the_result_of_level_4_or_else_of_level_3() {
    const COMMANDS: &str = "GET P;GET P format;MGET P;TYPE P;ARRLEN P;OBJKEYS P;DEL P;SET P 7;SET P 7 NX;SET P 7 XX;\
        MERGE P null;MERGE P {};NUMINCRBY P 1;ARRAPPEND P 7;MSET P 7;MSET P {} d P 8";
    const ODD_PATHS: &str = "$.a=b;$.b.<a>;c~;$~;-$;$..a=b;$.x.y[0];$.x.y;$.a[9];$[?@.a b];$.a[?@.a b==1]";
    let (commands, odd) = (Vec::from_iter(COMMANDS.split(';')), Vec::from_iter(ODD_PATHS.split(';')));
    let document = DOCUMENT.replace(r#""c":"#, r#""a=b":[1],"c~":2,"d":{"a b":1},"c":"#);
    let (prng, mut stores) = (&mut Prng::from_seed(3), LEVELS.map(|level| store_at(level, &document)));
    let newest = &mut store_at(level::V6, &document);
    let (mut kept, mut repaired) = (0, 0);
    for round in 0..12_000 {
        let path = match round % 8 {
            0 => odd[prng.below(odd.len() as u64) as usize].into(),
            1 | 2 => random_path(prng),
            _ => damaged_path(prng),
        };
        let line =
            format!("JSON.{}", commands[prng.below(commands.len() as u64) as usize].replacen(' ', " d ", 1));
        let argv = Vec::from_iter(line.split(' ').map(|word| if word == "P" { &path } else { word }));
        let [three, four, five] = stores.each_mut().map(|store| {
            ask(store, &["JSON.SET", "d", "$", &document]);
            (ask(store, &argv), text_of(store))
        });
        // If both levels parse a path, level 5 selects the same values as level 4, and so gives the same
        // errors.
        let matches = |level| {
            let root = super::Json::parse(document.as_bytes()).unwrap();
            let found = Path::parse(path.as_bytes(), level).ok()?.select_counted(&root, &mut 0)?;
            Some(Vec::from_iter(found.into_iter().map(super::Json::to_text)))
        };
        if !four.0.starts_with('-') {
            assert_eq!(five, four, "{argv:?}");
            kept += 1;
        } else if matches(level::V4).is_none_or(|found| Some(found) == matches(level::V3)) {
            // Level 5 still refuses one kind of path, to protect the document. The next test covers it.
            let is_refused = three.0.starts_with('-') || five.0.contains("is not a supported condition");
            assert!(is_refused || five == three, "{argv:?}: {five:?} {three:?}");
            repaired += usize::from(!is_refused);
        }
        ask(newest, &["JSON.SET", "d", "$", &document]);
        let six = (ask(newest, &argv), text_of(newest));
        let are_both_refused = six.0.starts_with('-') && four.0.starts_with('-') && six.1 == four.1;
        assert!(
            six == four || are_both_refused || six.0.contains("supported condition"),
            "{argv:?}: {six:?}"
        );
        assert!(!five.0.starts_with('-') || five.1 == document.replace('\\', ""), "{argv:?}");
    }
    assert!(1000 < kept && 500 < repaired, "{kept} {repaired}");
}

#[test]
fn a_write_refuses_an_unknown_operator_that_would_select_everything() {
    let document = r#"[{"id":1,"shirt size":2},{"id":3,"first name":"a"}]"#;
    let store = &mut store_at(level::V5, document);
    for condition in
        ["@.id not in [1,2]", "@.id IN [1,2]", "@.id contains ['x']", "@.id is null", "@[?@.id eq 1]"]
    {
        let path = &format!("$[?(!({condition}))]");
        for argv in
            [&["JSON.DEL", "d", path][..], &["JSON.SET", "d", path, "0"], &["JSON.MSET", "d", path, "0"]]
        {
            assert!(ask(store, argv).contains("is not a supported condition"), "{argv:?}");
        }
        assert!(ask(store, &["JSON.CLEAR", "d", path]).starts_with('-'));
        assert_eq!(ask(store, &["JSON.TYPE", "d", path]), r#"["object" "object"]"#);
    }
    // Level 3 would read `id in` as a name, and set every element.
    assert!(ask(store, &["JSON.SET", "d", "$[?(!(@.id in [1,3]))]", "0"]).starts_with('-'));
    assert_eq!(text_of(store), document);
    assert_eq!(ask(store, &["JSON.SET", "d", "$[?@.shirt size==2].id", "5"]), "+OK");
    assert_eq!(ask(store, &["JSON.DEL", "d", "$[?!@.first name]"]), ":1");
    assert_eq!(text_of(store), r#"[{"id":3,"first name":"a"}]"#);
}

#[test]
fn the_newer_commands_take_the_paths_of_level_3() {
    let store = &mut store_at(level::V5, r#"{"a=b":[true]}"#);
    assert_eq!(ask(store, &["JSON.TOGGLE", "d", "$.a=b[0]"]), "[:0]");
    assert_eq!(ask(store, &["JSON.ARRINDEX", "d", "$.a=b", "false"]), "[:0]");
}

#[test]
fn level_6_refuses_an_unknown_operator_and_accepts_a_name_that_looks_like_one() {
    let document = r#"[{"id":1,"shirt size":2,"sha-256":"x"},{"id":3,"logged in":true,"shirt":0}]"#;
    let store = &mut store_at(level::V6, document);
    const CONDITIONS: &str = "@.id not in [1,2];@.id frob [1];@.id defined;@.id mod 2==1;@.id%2==1;@.id+1>2;@.id-1==0;\
        @.absent is null;@.id in [1] && @.shirt size==2;count($[?@.id eq 1])>0";
    for condition in CONDITIONS.split(';') {
        for path in [&format!("$[?({condition})]"), &format!("$[?!({condition})].id")] {
            for command in
                ["GET d P", "GET d $ P", "MGET d P", "TYPE d P", "DEL d P", "SET d P 0", "CLEAR d P"]
            {
                let line = format!("JSON.{command}");
                let argv = Vec::from_iter(line.split(' ').map(|word| if word == "P" { path } else { word }));
                let reply = ask(store, &argv);
                assert!(
                    reply.starts_with("-ERR invalid JSON path") && reply.contains("name"),
                    "{argv:?}: {reply}"
                );
            }
        }
    }
    assert_eq!(text_of(store), document);
    for (condition, ids) in [
        ("@['shirt size']==2", "[1]"),
        ("@['logged in']", "[3]"),
        ("@.sha-256", "[1]"),
        ("@.md-5=='a'", "[]"),
    ] {
        assert_eq!(ask(store, &["JSON.GET", "d", &format!("$[?{condition}].id")]), format!(r#""{ids}""#));
    }
    for older in ["$[?@.shirt size==2].id", "$[0].a=b"] {
        assert!(ask(store, &["JSON.GET", "d", older]).contains("Quote each name"), "{older}");
    }
    let create =
        |store: &mut _, path| ask(store, &["FT.CREATE", "i", "ON", "JSON", "SCHEMA", path, "NUMERIC"]);
    let (unknown, known) = ("$[?@.id%2==1].id", "$[?@.sha-256=='x'].id");
    assert!(create(store, unknown).contains("is not a supported condition"));
    assert_eq!(create(store, known), "+OK");
    for (command, option) in [("FT.SEARCH", "RETURN"), ("FT.AGGREGATE", "LOAD")] {
        assert!(
            ask(store, &[command, "i", "*", option, "1", unknown]).contains("is not a supported condition")
        );
    }
}
