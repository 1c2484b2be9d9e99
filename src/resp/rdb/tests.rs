//! Tests the reader and writer of Redis's RDB files. The files in `samples` were saved by the servers that
//! they are named after, and hold the same data in small and large encodings.
//!
//! A value is read as a sequence of `Piece`s. What the reader accepts depends on the feature level:
//! `V4` is level 4, and `NEWEST` is the highest.

use super::*;
use proptest::prelude::*;
use quorate_core::base::level::{NEWEST, V4};
use std::collections::BTreeMap;

const SAMPLES: [&[u8]; 3] = [
    include_bytes!("samples/redis-6.2.rdb"),
    include_bytes!("samples/redis-8.8.rdb"),
    include_bytes!("samples/valkey-9.1.rdb"),
];

/// Reads a file into a map whose keys have the form "database name deadline".
fn read(mut bytes: &[u8]) -> Result<BTreeMap<String, Vec<Piece>>, Damage> {
    let (mut file, mut keys) = (File::open(&mut bytes)?, BTreeMap::<_, Vec<_>>::new());
    loop {
        match file.advance()? {
            Next::Key(key) => {
                let pieces = keys
                    .entry(format!("{} {} {:?}", key.database, key.name.escape_ascii(), key.deadline))
                    .or_default();
                file.value(&mut |piece| pieces.push(piece))?;
            }
            Next::Omitted(what) => _ = keys.insert(what, Vec::new()),
            Next::Property(..) => {}
            Next::End => return Ok(keys),
        }
    }
}

fn words(text: &str) -> Vec<super::Word> {
    text.split(' ').map(|word| word.as_bytes().into()).collect()
}

#[test]
fn the_files_of_three_servers_have_the_same_data() {
    for sample in SAMPLES {
        let keys = read(sample).unwrap();
        let elements = |name: &str, collection, text| {
            assert_eq!(keys[&format!("0 {name} None")], [Piece::Elements(collection, words(text))])
        };
        assert_eq!(keys["3 expiring Some(4102444800000)"], [Piece::String(vec![b'a'; 300])]);
        elements("list", Collection::List, "a 7 -1 -4000 30000 -8000000 2000000000 -9000000000000");
        elements("integers", Collection::Set, "-70000 1");
        elements("hash", Collection::Hash, "f v n 5");
        elements("sorted", Collection::SortedSet, "-inf a 1.5 b 2 c");
        let [
            Piece::Entries(entries),
            Piece::Counters(counters),
            Piece::Group(group, None),
            Piece::Group(_, Some(consumer)),
        ] = &keys["0 stream None"][..]
        else {
            panic!("{keys:?}")
        };
        assert_eq!(*entries, [(1 << 64 | 5, words("f 1")), (3 << 64, words("g 3 h 4"))]);
        assert_eq!((counters.last, group.last), (3 << 64, 2 << 64));
        assert_eq!(Vec::from_iter(consumer.pending.iter().map(|it| it.id)), [1 << 64 | 5, 2 << 64]);
    }
}

#[test]
fn unsupported_data_is_reported_as_omitted() {
    for keys in SAMPLES[1..].iter().map(|sample| read(sample).unwrap()) {
        assert!(keys.contains_key("a library of functions"));
    }
    assert_eq!(
        read(SAMPLES[1]).unwrap()["0 array None"],
        [Piece::Omitted("a value of the type array".into())]
    );
    assert_eq!(value::module_name(JSON_MODULE), "ReJSON-RL");
}

/// Reads a value with its type byte.
fn value_at(mut bytes: &[u8], level: u64, now: Option<u64>) -> Result<Vec<Piece>, Damage> {
    let (mut input, mut pieces) = (Input::new(&mut bytes, 1 << 20), Vec::new());
    (input.level, input.now) = (level, now);
    let kind = input.byte()?;
    input.value(kind, &mut |piece| pieces.push(piece)).map(|()| pieces)
}

/// A string that holds a listpack of short words.
fn listpack(text: &str) -> Vec<u8> {
    let element =
        |word: super::Word| [&[0x80 | word.len() as u8], &word[..], &[1 + word.len() as u8]].concat();
    let body = Vec::from_iter(words(text).into_iter().flat_map(element));
    let len = 7 + body.len() as u8;
    [&[len, len, 0, 0, 0, 0xff, 0xff], &body[..], &[0xff]].concat()
}

#[test]
fn fields_that_have_expired_are_dropped_in_every_encoding() {
    let time = u64::to_le_bytes;
    let encodings = [
        [&[24][..], &time(100), b"\x03\x01\x01a\x011\x0b\x01b\x012\x00\x01c\x013"].concat(),
        [&[25][..], &time(100), &listpack("a 1 100 b 2 110 c 3 0")].concat(),
        [&b"\x16\x03\x01a\x011"[..], &time(100), b"\x01b\x012", &time(110), b"\x01c\x013", &time(u64::MAX)]
            .concat(),
    ];
    for bytes in encodings {
        let fields = [("a", "1", 100), ("b", "2", 110)].map(|(name, value, deadline)| ExpiringField {
            name: name.into(),
            value: value.into(),
            deadline,
        });
        for (now, expired) in [(99, 0), (100, 1), (109, 1), (110, 2)] {
            let mut expected = vec![Piece::Elements(Collection::Hash, words("c 3"))];
            expected.extend((expired < 2).then(|| Piece::ExpiringFields(fields[expired..].into())));
            assert_eq!(value_at(&bytes, NEWEST, Some(now)).unwrap(), expected);
        }
        let older = value_at(&bytes, V4, None).unwrap();
        assert_eq!(older[1], Piece::Omitted("the expiry times of hash fields".into()));
    }
}

#[test]
fn the_samples_have_the_deadlines_of_fields() {
    for keys in SAMPLES[1..].iter().map(|sample| read(sample).unwrap()) {
        for key in ["0 fields None", "0 long-fields None"] {
            let Some(Piece::ExpiringFields(fields)) = keys[key].last() else { panic!("{:?}", keys[key]) };
            assert_eq!(fields[0].deadline, 4_102_444_800_000);
        }
    }
}

#[test]
fn the_hash_templates_of_version_15_need_level_5() {
    let (names, values) = (listpack("a b"), listpack("7 1 2"));
    let own = [
        [&[29, 0][..], &names, &values].concat(),
        [&b"\x1d\x01\x02\x01a\x01b"[..], &values].concat(),
        [&[31, 0][..], &names, b"\x011\x012"].concat(),
        b"\x1f\x01\x02\x01a\x01b\x011\x012".into(),
    ];
    let hash = [Piece::Elements(Collection::Hash, words("a 1 b 2"))];
    for bytes in own {
        assert_eq!(value_at(&bytes, NEWEST, None).unwrap(), hash);
        assert!(value_at(&bytes, V4, None).unwrap_err().what.contains("not a known type"));
    }
    let file = |values: &str| {
        let header = b"REDIS0015\xf2\x07\x02\x01a\x01b\x20\x01x\x07\x011\x012\x1e\x01y";
        read(&[&header[..], &listpack(values), &[0xff], &[0; 8]].concat())
    };
    assert_eq!(Vec::from_iter(file("7 1 2").unwrap().into_values()), [hash.clone(), hash]);
    for wrong in ["8 1 2", "7 1", "7 1 2 3"] {
        assert!(file(wrong).is_err(), "{wrong}");
    }
    let body = b"\x00\x01v\x0f\x00";
    let payload = [&body[..], &CRC.checksum(body).to_le_bytes()].concat();
    assert_eq!([V4, NEWEST].map(|level| is_intact(&payload, level)), [false, true]);
}

/// Reads a RedisJSON value whose document is encoded as `cbor`.
fn document(cbor: &[u8], level: u64) -> Result<Piece, Damage> {
    let (id, len) = ((JSON_MODULE | 4).to_be_bytes(), (cbor.len() as u32).to_be_bytes());
    value_at(&[&[7, 0x81][..], &id, &[5, 0x80], &len, cbor, &[0]].concat(), level, None)
        .map(|mut it| it.remove(0))
}

#[test]
fn a_document_in_cbor_has_the_text_that_redis_gives() {
    let examples: [(&[u8], &str); 14] = [
        (b"\xa2\x61z\x83\xf4\xf5\xf6\x61a\xa0", r#"{"z":[false,true,null],"a":{}}"#),
        (b"\x65\"\\\n\xc3\xa9", r#""\"\\\u000aé""#),
        (b"\x82\x1b\xff\xff\xff\xff\xff\xff\xff\xff\x39\x03\xe7", "[18446744073709551615,-1000]"),
        (b"\x83\xf9\xbc\x00\xf9\x00\x01\xf9\x34\xcd", "[-1.0,5.960464477539063e-8,0.300048828125]"),
        (b"\x82\xfa\x47\xc3\x50\x00\xfb\x3f\xf1\x99\x99\x99\x99\x99\x9a", "[100000.0,1.1]"),
        (b"\xd8\x40\x42\x01\xff", "[1,255]"),
        (b"\xd8\x48\x42\x01\xff", "[1,-1]"),
        (b"\xd8\x41\x42\x01\x00", "[256]"),
        (b"\xd8\x4d\x44\x00\x01\xfe\xff", "[256,-2]"),
        (b"\xd8\x4f\x48\x00\x00\x00\x00\x00\x00\x00\x80", "[-9223372036854775808]"),
        (b"\xd8\x54\x48\xcd\x34\x48\xc2\xff\x7b\x00\x7c", "[0.3,-3.14,65504.0,null]"),
        (b"\xda\x00\x01\x00\x00\x44\x9a\x3e\x80\x3f", "[0.3,1.0]"),
        (b"\xd8\x55\x44\x9a\x99\x99\x3e", "[0.3]"),
        (b"\x82\xd8\x56\x48\x9a\x99\x99\x99\x99\x99\xf1\x3f\xd8\x46\x40", "[[1.1],[]]"),
    ];
    for (cbor, text) in examples {
        assert_eq!(document(cbor, NEWEST).unwrap(), Piece::Json(text.into()), "{text}");
        assert_eq!(
            document(cbor, V4).unwrap(),
            Piece::Omitted("a value of the module type ReJSON-RL".into())
        );
    }
}

#[test]
fn other_cbor_is_named_and_its_growth_is_limited() {
    let deep = [vec![0x81; 100_000], vec![0]].concat();
    let endless = b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff\x00";
    for cbor in [
        &b""[..],
        b"\x01\x01",
        b"\xa1\x01\x01",
        b"\x61\xff",
        b"\xd8\x45\x41\x00",
        b"\xc1\x00",
        endless,
        &deep,
    ] {
        assert!(matches!(document(cbor, NEWEST), Ok(Piece::Omitted(_))), "{cbor:?}");
    }
    let large = [&b"\x9a\x00\x04\x00\x00"[..], &vec![0xf4; 1 << 18]].concat();
    assert_eq!(document(&large, NEWEST).unwrap_err().what, "the value is too large");
}

/// Each row has the length of a field's value, and whether servers disagree on the length that ends such a
/// listpack element.
#[test]
fn a_stream_says_if_servers_disagree_on_its_encoding() {
    for (len, expected) in [(122, false), (16_377, false), (16_378, true), (16_379, false), (2_097_146, true)]
    {
        let mut entries = [(1, words(&format!("f {}", "x".repeat(len)))), (2, words("f v"))].into_iter();
        let value = write::Value::stream(&mut entries, Counters::default(), &[], false);
        assert_eq!(value.has_ambiguous_trailer, expected, "{len}");
    }
}

#[test]
fn every_cut_and_every_changed_byte_is_refused() {
    for sample in SAMPLES {
        for at in 0..sample.len() {
            assert!(read(&sample[..at]).unwrap_err().offset <= at as u64);
            let mut changed = sample.to_vec();
            changed[at] ^= 0x40;
            assert!(read(&changed).is_err(), "{at}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(10_000))]

    #[test]
    fn a_damaged_file_ends_in_an_error_within_it(sample in 0..3usize, changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..6)) {
        let mut bytes = SAMPLES[sample].to_vec();
        changes.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes[9..]) = *byte);
        if let Err(damage) = read(&bytes) {
            prop_assert!(damage.offset <= bytes.len() as u64);
        }
    }
}
