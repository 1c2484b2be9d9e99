//! The files in `samples` were saved by the servers that they are named after, and hold the same data in small and large encodings.

use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

const SAMPLES: [&[u8]; 3] = [
    include_bytes!("samples/redis-6.2.rdb"),
    include_bytes!("samples/redis-8.8.rdb"),
    include_bytes!("samples/valkey-9.1.rdb"),
];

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
            Next::End => return Ok(keys),
        }
    }
}

fn words(text: &str) -> Vec<Vec<u8>> {
    text.split(' ').map(Vec::from).collect()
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
fn what_no_piece_can_hold_is_named() {
    for keys in SAMPLES[1..].iter().map(|sample| read(sample).unwrap()) {
        assert!(keys.contains_key("a library of functions"));
        for key in ["0 fields None", "0 long-fields None"] {
            assert!(
                matches!(&keys[key][..], [Piece::Elements(..), Piece::Omitted(what)] if what.contains("hash fields"))
            );
        }
    }
    assert_eq!(
        read(SAMPLES[1]).unwrap()["0 array None"],
        [Piece::Omitted("a value of the type array".into())]
    );
    assert_eq!(value::module_name(JSON_MODULE), "ReJSON-RL");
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
