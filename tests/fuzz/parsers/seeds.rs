//! Valid inputs for each parser, from which the fuzzer's mutations start.

use super::checks;
use quorate_core::base::hex::from_hex;
use quorate_core::base::{Body, GROUP_ONE, NodeId};
use quorate_core::wire::forward;
use quorate_core::wire::frame::{HEADER_BYTES, Priority};
use quorate_core::wire::sealer::Sealer;
use quorate_runtime::net::handshake::Incarnations;

pub fn resp() -> Vec<Vec<u8>> {
    let valid = [
        "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nva\r\nl\r\n*1\r\n$4\r\nPING\r\n",
        "SET \"a\\x41\\n\" 'b c'\r\n\r\nGET a\n",
        "*0\r\n*2\r\n$0\r\n\r\n$1\r\n*\r\n",
    ];
    valid.map(Vec::from).into()
}

pub fn http() -> Vec<Vec<u8>> {
    let valid = [
        "POST /a?b=c HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\nAuthorization: Bearer abc\r\n\r\n{}",
        "GET /ui HTTP/1.0\r\nConnection: keep-alive\r\nAuthorization: Basic YTpzM2NyZXQ=\r\n\r\n",
        "DELETE /groups/a HTTP/1.1\r\nHost: a\r\n\r\n",
    ];
    valid.map(Vec::from).into()
}

/// Returns peer frames: one real frame, and a minimal one for each kind of message.
pub fn frames() -> Vec<Vec<u8>> {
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
    sealer.push(Priority::Bulk, GROUP_ONE, &forward::Message::Replied(reply).into()).unwrap();
    let first = sealer.seal(Priority::Bulk).parts.concat();
    // Builds a frame with one message of this kind, whose `length` bytes all equal `fill`. The pairs are
    // (offset, value) of the frame's length, its message count and the length of its headers, and then of the
    // message's length, group and kind. For each kind, the first valid candidate becomes a seed.
    let filled = |kind: u8, length: usize, fill: u8| {
        let headers_len = (16 + length).next_multiple_of(quorate_core::wire::codec::HEADER_ALIGN);
        let mut frame = [&first[..HEADER_BYTES], &vec![0; headers_len]].concat();
        for (at, number) in [
            (8, HEADER_BYTES + headers_len),
            (12, 1),
            (16, headers_len),
            (64, length),
            (68, 1),
            (76, kind.into()),
        ] {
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
    valid
}

/// Runs a classical and a post-quantum handshake. Returns the bytes that each side received, after its mode
/// byte.
pub fn handshakes() -> Vec<Vec<u8>> {
    let transcripts = |mode: u8| {
        let (mut sides, mut ended) = ([checks::side(mode), checks::side(mode + 1)], [false; 2]);
        let mut received = [vec![mode], vec![mode + 1]];
        for turn in (0..2).cycle().take(12) {
            let bytes = std::mem::take(&mut sides[1 - turn].2);
            let (handshake, identity, out) = &mut sides[turn];
            if !ended[turn] && !bytes.is_empty() {
                ended[turn] =
                    handshake.receive(identity, &Incarnations::new(), &bytes, out).unwrap().is_some();
                received[turn].extend(bytes);
            }
        }
        received
    };
    [transcripts(0), transcripts(2)].concat()
}

pub fn snapshots() -> Vec<Vec<u8>> {
    let fixtures = [
        include_str!("../../../src/store/tests/blobs.hex"),
        include_str!("../../../src/store/tests/collections.hex"),
        include_str!("../../../src/store/tests/indexes.hex"),
        include_str!("../../../src/store/tests/model.hex"),
        include_str!("../../../src/store/tests/named.hex"),
        include_str!("../../../src/store/tests/scripts.hex"),
        include_str!("../../../src/store/tests/versions.hex"),
    ];
    // In the fixtures above, each snapshot is one line that begins with `QUOSNAP` in hex. Each of the two
    // below is one snapshot over several lines.
    let lines = fixtures.into_iter().flat_map(str::lines).filter(|line| line.starts_with("51554f534e4150"));
    let wrapped = [
        include_str!("../../../src/store/tests/snapshot_with_catalog.hex"),
        include_str!("../../../src/store/tests/snapshot_with_watches.hex"),
    ];
    let decode = |text: &str| from_hex(&text.split_whitespace().collect::<String>()).unwrap();
    let without_checksum = |bytes: Vec<u8>| bytes[..bytes.len() - 32].to_vec();
    lines.chain(wrapped).map(decode).map(without_checksum).collect()
}

pub fn snapshot_files() -> Vec<Vec<u8>> {
    let full = include_str!("../../../src/replica/snapshot_files/format/chain.hex").lines().next().unwrap();
    vec![from_hex(full).unwrap()]
}

pub fn backups() -> Vec<Vec<u8>> {
    vec![include_bytes!("../../../src/cli/backup/backup-1").to_vec()]
}
