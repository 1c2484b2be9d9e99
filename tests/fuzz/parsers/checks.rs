//! The properties that must hold for any input to each parser. The fuzz targets and the seeded tests both
//! call these functions.
//!
//! Each panics if its property is violated, and returns whether the parser accepted the input. Checksums and
//! MACs are repaired first, as an attacker with the key or the file would do, because random changes would
//! otherwise never get past them.

use bytes::Bytes;
use quorate_core::base::{GROUP_ONE, NodeId};
use quorate_core::crypto::{ClusterId, DirectionKeys, Fingerprint, SecretKey};
use quorate_core::wire::frame::{HEADER_BYTES, Header};
use quorate_core::wire::opener::Opener;
use quorate_replica::snapshot_files::format::Reader;
use quorate_resp::parse::{Limits, Parsed, Parser};
use quorate_runtime::http::message;
use quorate_runtime::io::scratch::Scratch;
use quorate_runtime::net::assembler::Assembler;
use quorate_runtime::net::handshake::{Handshake, Identity, Incarnations};
use quorate_store::snapshot::inspect::Inspection;
use quorate_store::{HashKey, Options, Store};
use std::io::Read;
use std::sync::LazyLock;

/// The chunk size for feeding the same input a second time.
fn step(data: &[u8]) -> usize {
    1 + data.len() % 13
}

/// Checks the RESP parser. The parsed commands must not depend on how the bytes are split, and must keep to
/// the limits.
pub fn resp(data: &[u8]) -> bool {
    const LIMITS: Limits = Limits { args_max: 16, bulk_bytes_max: 256, command_bytes_max: 1 << 16 };
    let commands = |step: usize| {
        let (mut parser, mut found, mut start) = (Parser::new(), Vec::new(), 0);
        for end in (0..data.len()).step_by(step).chain([data.len()]) {
            while start < end {
                let bytes = &data[start..end];
                match parser.parse(bytes, &LIMITS) {
                    Ok(Parsed::Command { used }) => {
                        assert!(0 < used && used <= bytes.len());
                        let args: Vec<Vec<u8>> = parser.args(bytes, 0).map(<[u8]>::to_vec).collect();
                        assert!(args.len() <= LIMITS.args_max);
                        assert!(args.iter().all(|arg| arg.len() <= LIMITS.bulk_bytes_max));
                        found.push(args);
                        start += used;
                    }
                    Ok(Parsed::Partial { .. }) => break,
                    Err(_) => return (found, false),
                }
            }
        }
        (found, start == data.len())
    };
    let whole = commands(usize::MAX);
    assert_eq!(whole, commands(step(data)));
    whole.1
}

/// Checks the HTTP parser. A request must lie within the input and the limits, and must be incomplete without
/// its last byte.
pub fn http(data: &[u8]) -> bool {
    let Ok(Some((request, used))) = message::parse(data) else { return false };
    assert!(used <= data.len().min(message::HEAD_BYTES_MAX) && request.path.starts_with('/'));
    assert!(request.body_bytes <= quorate_catalog::CATALOG_BYTES_MAX);
    assert_eq!(message::parse(&data[..used - 1]), Ok(None));
    assert_eq!(message::parse(&data[..used]), Ok(Some((request, used))));
    true
}

pub fn link_keys() -> DirectionKeys {
    DirectionKeys::derive(&[1; 32], false)
}

/// Checks the parser of peer frames, to which a member with the link's key can send any bytes. A frame must
/// yield all its messages or none, and must be refused if its MAC is wrong.
pub fn frames(data: &[u8]) -> bool {
    let split = |step: usize| {
        let (mut assembler, mut frames) = (Assembler::new(NodeId(2)), Vec::new());
        let pushed =
            data.chunks(step).try_for_each(|piece| assembler.push(piece, |frame| frames.push(frame)));
        (frames, pushed.is_ok() && !assembler.is_amid_frame())
    };
    let (frames, is_whole) = split(usize::MAX);
    assert_eq!((frames.clone(), is_whole), split(step(data)));
    let mut opener = Opener::new(NodeId(1), link_keys());
    let open = |frame: &Bytes| {
        let (frame, mut messages) = (authenticated(frame.to_vec()), Vec::new());
        let mut forged = frame.clone();
        forged[HEADER_BYTES - 1] ^= 1;
        assert!(Opener::new(NodeId(1), link_keys()).open(forged.into(), &mut messages).is_err());
        let opened = opener.open(frame.into(), &mut messages);
        assert_eq!(messages.len(), opened.as_ref().map_or(0, |header| header.messages));
        opened.is_ok()
    };
    frames.iter().all(open) && is_whole && !frames.is_empty()
}

/// Repairs a frame by recomputing the digests of its bodies, and its MAC.
fn authenticated(mut frame: Vec<u8>) -> Vec<u8> {
    const TABLE_LINE: usize = 48;
    let header = Header::parse(frame.first_chunk().unwrap()).expect("the assembler has checked it");
    let front = HEADER_BYTES + header.bodies * TABLE_LINE + header.headers_len;
    let mut at = front;
    for line in (HEADER_BYTES..).step_by(TABLE_LINE).take(header.bodies) {
        let len = u32::from_le_bytes(*frame[line + 32..].first_chunk().unwrap()) as usize;
        let Some(body) = frame.get(at..at + len) else { break };
        let digest = quorate_core::base::Body::new(Bytes::copy_from_slice(body)).digest();
        frame[line..line + 32].copy_from_slice(&digest.0);
        at += len;
    }
    let mut hasher = link_keys().mac_hasher();
    hasher.add(&frame[..HEADER_BYTES - 32]);
    hasher.add(&frame[HEADER_BYTES..front]);
    frame[HEADER_BYTES - 32..HEADER_BYTES].copy_from_slice(&hasher.mac());
    frame
}

/// Creates one side of a handshake between nodes 1 and 2, and returns it with its identity and the first
/// bytes that it sends. Bit 0 of `mode` makes it the dialer, and bit 1 selects post-quantum keys.
pub fn side(mode: u8) -> (Handshake, &'static Identity, Vec<u8>) {
    static IDENTITIES: LazyLock<[Identity; 4]> = LazyLock::new(|| {
        [0, 1, 2, 3].map(|mode: u8| {
            let (node, peer) = (1 + mode % 2, 2 - mode % 2);
            let secret = |node| SecretKey::generate([node; 32], 2 <= mode);
            Identity {
                node: NodeId(node),
                incarnation: 1,
                cluster: ClusterId([9; 16]),
                fingerprint: Fingerprint([8; 32]),
                secret: secret(node),
                other: None,
                other_for: Default::default(),
                encrypt: true,
                peers: [(NodeId(peer), secret(peer).public())].into(),
            }
        })
    });
    let (identity, mut first) = (&IDENTITIES[usize::from(mode % 4)], Vec::new());
    let handshake = match mode % 2 {
        0 => Handshake::accept(identity, [3; 32]),
        _ => Handshake::dial(identity, NodeId(1), [4; 32], &mut first),
    };
    (handshake, identity, first)
}

/// Checks the peer handshake. The input's first byte is the `mode` of `side`, and the rest is what that side
/// receives. A handshake may succeed only with the listed peer, and its outcome must not depend on how the
/// bytes are split.
pub fn handshake(data: &[u8]) -> bool {
    let Some((&mode, data)) = data.split_first() else { return false };
    let peer = |step: usize| {
        let (mut handshake, identity, mut out) = side(mode);
        let receive = |piece| handshake.receive(identity, &Incarnations::new(), piece, &mut out).transpose();
        let peer = data.chunks(step).find_map(receive)?.ok()?.peer;
        assert!(identity.peers.contains_key(&peer));
        Some(peer)
    };
    let whole = peer(usize::MAX);
    assert_eq!(whole, peer(step(data)));
    whole.is_some()
}

pub fn store() -> Store {
    Store::new(Options { group: GROUP_ONE, key: HashKey([7; 16]), bucket_bits: 8 })
}

/// Checks the parser of store snapshots. The input is a snapshot without its checksum. The result must not
/// depend on the chunk size, and a store that loads the snapshot must be able to compute its digest.
pub fn snapshot(data: &[u8]) -> bool {
    let bytes = [data, blake3::hash(data).as_bytes()].concat();
    let inspect = |step: usize| {
        let mut inspection = Inspection::of_any();
        bytes
            .chunks(step)
            .try_for_each(|piece| inspection.feed(piece))
            .and_then(|()| inspection.finish())
            .ok()
    };
    let summary = inspect(usize::MAX);
    assert_eq!(summary, inspect(step(data)));
    let Some(header) = summary.and_then(|summary| summary.header) else { return false };
    let mut store = store();
    let mut loading = store.loading(header.id);
    if loading.feed(&bytes).is_ok() && store.replace(loading) == Ok(true) {
        store.digest();
    }
    true
}

/// Checks the reader of snapshot files, compressed or not. It must never yield more bytes than the file
/// announces.
pub fn snapshot_file(data: &[u8]) -> bool {
    const HEADER: usize = 36;
    const FOOTER: usize = 72;
    let mut bytes = data.to_vec();
    if let Some(end) = data.len().checked_sub(32).filter(|end| HEADER + FOOTER <= *end) {
        let table = u64::from_le_bytes(*data[..end].last_chunk().unwrap()) as usize;
        let start = (end - FOOTER).saturating_sub(table);
        let checksum = blake3::Hasher::new().update(&data[..HEADER]).update(&data[start..end]).finalize();
        bytes[end..].copy_from_slice(checksum.as_bytes());
    }
    with_file(&bytes, |path| {
        let Ok(reader) = Reader::open(path) else { return false };
        let (size, mut read) = (reader.size(), Vec::new());
        let is_whole = reader.take(1 << 20).read_to_end(&mut read).is_ok();
        assert!(read.len() as u64 <= size);
        is_whole
    })
}

/// Checks the verifier of backup files, which must accept a file or fail with `Exit::CheckFailed`. The same
/// bytes also go to the parser of the backup stream that a node sends.
pub fn backup(data: &[u8]) -> bool {
    let mut stream = data;
    while quorate_control::backup::protocol::Frame::read(&mut stream).is_ok() {}
    let (mut bytes, mut at, mut checksum) = (data.to_vec(), 8, [0; 32]);
    while let Some(length) = data.get(at + 1..).and_then(<[u8]>::first_chunk) {
        let end = at + 5 + u32::from_le_bytes(*length) as usize;
        let Some(place) = bytes.get_mut(end..end + 32) else { break };
        checksum = blake3::Hasher::new().update(&checksum).update(&data[at..end]).finalize().into();
        place.copy_from_slice(&checksum);
        at = end + 32;
    }
    with_file(&bytes, |path| {
        let verified = quorate_cli::verify_backup(path);
        verified
            .inspect_err(|failure| assert_eq!(failure.exit, quorate_cli::Exit::CheckFailed, "{failure}"))
            .is_ok()
    })
}

fn with_file(bytes: &[u8], read: impl FnOnce(&std::path::Path) -> bool) -> bool {
    let scratch = Scratch::new("fuzz");
    let path = scratch.path().join("input");
    std::fs::write(&path, bytes).unwrap();
    read(&path)
}
