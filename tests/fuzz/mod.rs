//! Seeded property tests of the parsers: valid inputs, changed at random, go through the same `checks` as the fuzzers' inputs.
//!
//! With `QUORATE_FUZZ_CORPUS=DIR`, the valid inputs are also written to `DIR/TARGET/`, as the fuzzers' first corpus.

mod checks;

use quorate_core::base::hex::from_hex;
use quorate_core::base::{Body, GROUP_ONE, NodeId, Prng};
use quorate_core::wire::forward;
use quorate_core::wire::frame::{HEADER_BYTES, Lane};
use quorate_core::wire::sealer::Sealer;
use quorate_runtime::net::handshake::Lives;

/// Lengths and counts go wrong at these values.
const EDGES: [u64; 8] = [0, 1, 0x7f, 0xff, 0xffff, 0x7fff_ffff, 0xffff_ffff, u64::MAX];

fn mutated(valid: &[Vec<u8>], random: &mut Prng) -> Vec<u8> {
    let mut below = |bound: usize| random.below(bound as u64) as usize;
    let mut bytes = valid[below(valid.len())].clone();
    for _ in 0..=below(3) {
        let at = below(bytes.len() + 1);
        let end = bytes.len().min(at + (1 << below(4)));
        match below(8) {
            0 => bytes.truncate(at),
            1 => drop(bytes.drain(at..end)),
            2 => {
                drop(bytes.splice(
                    at..at,
                    valid[below(valid.len())].iter().copied().skip(below(64)).take(below(64)),
                ))
            }
            3 | 4 => bytes[at..end].copy_from_slice(&EDGES[below(EDGES.len())].to_le_bytes()[..end - at]),
            _ => bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 1 << below(8)),
        }
    }
    bytes
}

fn explore(target: &str, check: fn(&[u8]) -> bool, valid: &[Vec<u8>], rounds: u64) {
    for (index, input) in valid.iter().enumerate() {
        assert!(check(input), "valid input {index} of {target} is refused");
        if let Some(dir) = std::env::var_os("QUORATE_FUZZ_CORPUS") {
            let dir = std::path::Path::new(&dir).join(target);
            std::fs::create_dir_all(&dir)
                .and_then(|()| std::fs::write(dir.join(blake3::hash(input).to_string()), input))
                .unwrap();
        }
    }
    let is_accepted = |seed: &u64| {
        let input = mutated(valid, &mut Prng::from_seed(*seed));
        std::panic::catch_unwind(|| check(&input))
            .unwrap_or_else(|_| panic!("{target}, seed {seed}: {}", input.escape_ascii()))
    };
    let accepted = (0..rounds).filter(is_accepted).count() as u64;
    // A handshake authenticates its whole transcript. The other parsers must be reached beyond their first checks.
    let goes_deep = 0 < accepted || target == "handshake";
    assert!(goes_deep && accepted < rounds, "{accepted} of {rounds} inputs of {target} are accepted");
}

#[test]
fn resp() {
    let valid = [
        "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nva\r\nl\r\n*1\r\n$4\r\nPING\r\n",
        "SET \"a\\x41\\n\" 'b c'\r\n\r\nGET a\n",
        "*0\r\n*2\r\n$0\r\n\r\n$1\r\n*\r\n",
    ];
    explore("resp", checks::resp, &valid.map(Vec::from), 20_000);
}

#[test]
fn http() {
    let valid = [
        "POST /a?b=c HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\nAuthorization: Bearer abc\r\n\r\n{}",
        "GET /ui HTTP/1.0\r\nConnection: keep-alive\r\nAuthorization: Basic YTpzM2NyZXQ=\r\n\r\n",
        "DELETE /groups/a HTTP/1.1\r\nHost: a\r\n\r\n",
    ];
    explore("http", checks::http, &valid.map(Vec::from), 20_000);
}

#[test]
fn frames() {
    let (mut sealer, body) = (Sealer::new(NodeId(1), checks::link_keys()), Body::new(vec![7; 40].into()));
    let reply = forward::Reply {
        boot: 1,
        lane: 0,
        sequence: 1,
        leader: NodeId(1),
        epoch: 0,
        digest: body.digest(),
        body,
    };
    sealer.push(Lane::Bulk, GROUP_ONE, &forward::Message::Replied(reply).into()).unwrap();
    let first = sealer.seal(Lane::Bulk).parts.concat();
    // A message of each kind that is valid with zeros or ones in all its fields.
    let filled = |kind: u8, length: usize, fill: u8| {
        let heads = (16 + length).next_multiple_of(quorate_core::wire::codec::HEAD_ALIGN);
        let mut frame = [&first[..HEADER_BYTES], &vec![0; heads]].concat();
        for (at, number) in
            [(8, HEADER_BYTES + heads), (12, 1), (16, heads), (64, length), (68, 1), (76, kind.into())]
        {
            frame[at..at + 4].copy_from_slice(&(number as u32).to_le_bytes());
        }
        frame[80..80 + length].fill(fill);
        frame
    };
    let candidates =
        |kind| (0..=160).step_by(8).flat_map(move |length| [0, 1].map(|fill| filled(kind, length, fill)));
    let mut valid: Vec<_> =
        (0..=255).filter_map(|kind| candidates(kind).find(|frame| checks::frames(frame))).collect();
    assert!(10 < valid.len(), "{} kinds", valid.len());
    valid.push(first.clone());
    explore("frames", checks::frames, &valid, 10_000);
}

#[test]
fn handshakes() {
    let transcripts = |mode: u8| {
        let (mut sides, mut ended) = ([checks::side(mode), checks::side(mode + 1)], [false; 2]);
        let mut received = [vec![mode], vec![mode + 1]];
        for turn in (0..2).cycle().take(12) {
            let bytes = std::mem::take(&mut sides[1 - turn].2);
            let (handshake, identity, out) = &mut sides[turn];
            if !ended[turn] && !bytes.is_empty() {
                ended[turn] = handshake.receive(identity, &Lives::new(), &bytes, out).unwrap().is_some();
                received[turn].extend(bytes);
            }
        }
        received
    };
    explore("handshake", checks::handshake, &transcripts(0), 300);
    // ML-DSA is slow.
    explore("handshake", checks::handshake, &transcripts(2), 10);
}

#[test]
fn snapshots() {
    let fixtures = [
        include_str!("../../src/store/tests/blobs.hex"),
        include_str!("../../src/store/tests/collections.hex"),
        include_str!("../../src/store/tests/indexes.hex"),
        include_str!("../../src/store/tests/model.hex"),
        include_str!("../../src/store/tests/named.hex"),
        include_str!("../../src/store/tests/scripts.hex"),
        include_str!("../../src/store/tests/versions.hex"),
    ];
    // In these, one line is a snapshot. The other two are one snapshot in several lines.
    let lines = fixtures.into_iter().flat_map(str::lines).filter(|line| line.starts_with("51554f534e4150"));
    let wrapped = [
        include_str!("../../src/store/tests/snapshot_with_catalog.hex"),
        include_str!("../../src/store/tests/snapshot_with_watches.hex"),
    ];
    let decode = |text: &str| from_hex(&text.split_whitespace().collect::<String>()).unwrap();
    let without_checksum = |bytes: Vec<u8>| bytes[..bytes.len() - 32].to_vec();
    let valid: Vec<_> = lines.chain(wrapped).map(decode).map(without_checksum).collect();
    explore("snapshot", checks::snapshot, &valid, 3000);
}

#[test]
fn snapshot_files() {
    let full = include_str!("../../src/node/admin/keeper/stored/chain.hex").lines().next().unwrap();
    explore("snapshot_file", checks::snapshot_file, &[from_hex(full).unwrap()], 2000);
}

#[test]
fn backups() {
    explore("backup", checks::backup, &[include_bytes!("../../src/cli/backup/backup-1").to_vec()], 2000);
}
