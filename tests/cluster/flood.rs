//! An authorised native client floods the group with requests. The nodes must use bounded memory for them,
//! and still serve all other clients.

use super::harness::{Cluster, await_true};
use super::load::Load;
use super::memory::peak_bytes;
use crate::peers::{self, Node};
use quorate_core::base::{Body, GROUP_ONE, NodeId, Origin};
use quorate_core::crypto::{SecretKey, Signature, SigningKey};
use quorate_core::wire::{Batch, forward, pbft};
use quorate_runtime::config::Layers;
use quorate_runtime::net::handshake::Identity;
use quorate_runtime::net::rx::Settings;

const CLIENT: NodeId = NodeId(64);
const NODES: u8 = 4;
/// The number of writes that other clients must complete during the flood.
const ENOUGH: usize = 200;
/// Each request shares its frame with this many bytes that the nodes discard.
const BALLAST_BYTES: usize = 60_000;
/// The least that the client sends to each node. It is far more than a node may hold.
const FLOOD_BYTES: u64 = 64 << 20;
/// The most memory that a node may use for the flood.
const HELD_MAX: usize = 32 << 20;

/// The malicious client, built from the agents of a node.
struct Flooder {
    node: Node,
    sequence: u64,
    /// Padding of `BALLAST_BYTES` bytes.
    ballast: Body,
    /// `None` if its requests carry invalid signatures.
    key: Option<SigningKey>,
}

impl Flooder {
    fn of(cluster: &Cluster, is_signed: bool) -> Flooder {
        let config = Layers::from_file(&cluster.config_path(1)).and_then(|layers| layers.resolve());
        let config = config.expect("init wrote it");
        let secret = std::fs::read_to_string(cluster.dir.join("client-64.key")).expect("init wrote it");
        let secret = SecretKey::parse(secret.trim()).expect("a key");
        let key = is_signed.then(|| secret.signing());
        let members = &config.cluster.members;
        let identity = Identity {
            node: CLIENT,
            incarnation: 1,
            cluster: config.cluster.id,
            fingerprint: config.fingerprint(),
            secret,
            other: None,
            other_for: Default::default(),
            encrypt: false,
            peers: members.iter().map(|member| (member.id, member.key)).collect(),
        };
        let addresses: Vec<String> = members.iter().map(|member| member.peer.clone()).collect();
        let settings = Settings { listen: None, ..peers::settings("") };
        Flooder {
            node: Node::start(identity, &addresses, settings),
            sequence: 0,
            ballast: Body::new(vec![0; BALLAST_BYTES].into()),
            key,
        }
    }

    /// Sends every node another request. A large second request falsely names node 1 as its sender, so the
    /// nodes discard it. They must not keep its frame in memory for the sake of the first.
    fn ask(&mut self) {
        self.sequence += 1;
        let (origin, sequence) = (Origin { node: CLIENT, lane: 0, boot: 1 }, self.sequence);
        let (body, signature) = (Body::new(vec![1].into()), Signature([7; 64]));
        let mut request = Batch { origin, sequence, min_pending: 1, body, signature, ..Batch::default() };
        if let Some(key) = &self.key {
            request.signature = key.sign(&pbft::signed_batch(GROUP_ONE, &request));
        }
        let origin = Origin { node: NodeId(1), ..origin };
        let ballast = Batch { origin, body: self.ballast.clone(), ..request.clone() };
        for to in 1..=NODES {
            for batch in [&request, &ballast] {
                self.node.say(to, forward::Message::Batch { batch: batch.clone(), attempt: 1 }.into());
            }
        }
        self.node.turn();
        self.node.messages.clear();
    }

    /// The fewest bytes sent to any node.
    fn sent(&self) -> u64 {
        (1..=NODES).map(|to| self.node.peer_counters[&NodeId(to)].left.get()).min().expect("four")
    }
}

/// Floods a PBFT group under load. Checks that other clients make progress, and that each node's peak memory
/// grows by less than `HELD_MAX`.
fn run_flood(name: &str, is_signed: bool) {
    let cluster = Cluster::init_pbft(name, NODES.into(), 1).elected();
    let (load, mut flooder) = (Load::start(&cluster), Flooder::of(&cluster, is_signed));
    load.await_more(ENOUGH);
    let before: Vec<usize> = (1..=NODES.into()).map(|node| peak_bytes(&cluster, node)).collect();
    let goal = load.acknowledged() + ENOUGH;
    let is_over = || {
        (0..10).for_each(|_| flooder.ask());
        FLOOD_BYTES <= flooder.sent() && goal <= load.acknowledged()
    };
    await_true(is_over, || "others are served beside a flood".to_string());
    for (node, before) in (1..).zip(before) {
        let held = peak_bytes(&cluster, node) - before;
        assert!(held < HELD_MAX, "node {node} holds {held} bytes of a flood");
    }
    load.finish(&cluster);
}

#[test]
fn a_flooding_client_takes_bounded_memory_and_starves_no_other_client() {
    run_flood("flood", true);
}

#[test]
fn a_flood_with_invalid_signatures_takes_bounded_memory_and_starves_no_other_client() {
    run_flood("flood-unsigned", false);
}
