//! The handshake state machine of one peer connection. It consumes and produces bytes without doing I/O, and
//! ends with the keys of the *link* (the authenticated connection) or an error.
//!
//! ```text
//! dialer                                   acceptor
//! hello                 ->
//!                       <-                 hello, or refuse
//! noise 1 (e)           ->
//!                       <-                 noise 2 (e, ee, s, es)
//! noise 3 (s, se)       ->
//!                       <-                 ready, or refuse
//! ```
//!
//! Either side may refuse instead, with a code and a message, so that both operators see the reason. Both
//! hellos form the Noise prologue, so altering them in transit (another node id or shard, fewer capabilities)
//! fails the handshake. A static key is accepted only if the configuration lists it for the node named in the
//! hello. Between members, Noise messages 2 and 3 carry a *greeting*: the receiver's incarnation (run) and
//! log position that the sender last saw, by which the receiver detects that its data was rolled back
//! (`continuity`). Post-quantum keys add the steps in `hybrid`.

mod hybrid;

use super::continuity::{Continuity, Greeting, Shards};
use crate::io::unauthenticated::Source;
use quorate_core::base::{NodeId, SortedMap, Stamp, level};
use quorate_core::crypto::link_keys::{has_hardware_aes, switch_to_aes, use_envelopes};
use quorate_core::crypto::{
    ClusterId, Exchange, Fingerprint, LinkKeys, Noise, NoiseError, PublicKey, SecretKey, Side,
};
use quorate_core::limits::is_client;
use quorate_core::wire::hello::{
    CAPABILITY_AES, CAPABILITY_ENCRYPT, CAPABILITY_ENVELOPE, CAPABILITY_LEVEL_SHIFT, CAPABILITY_POST_QUANTUM,
    CAPABILITY_SHARD_SHIFT, Hello, Packet, PacketError, RefusalCode, VERSION,
};
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;
use zeroize::Zeroizing;

/// This node's identity and keys, and the keys of its peers.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The node's id.
    pub node: NodeId,
    /// The node's incarnation, which identifies this run.
    pub incarnation: u64,
    /// The cluster that the node belongs to.
    pub cluster: ClusterId,
    /// The fingerprint of the settings that must be equal on all nodes.
    pub fingerprint: Fingerprint,
    /// The node's static secret key.
    pub secret: SecretKey,
    /// A second secret key, during a key rotation: that of a future epoch or of the previous one.
    pub other: Option<SecretKey>,
    /// The members and native clients that have refused `secret`, and are offered `other`.
    pub other_for: BTreeSet<NodeId>,
    /// Whether this node wants frames encrypted. They are if either side wants it.
    pub encrypt: bool,
    /// The other members and their static keys.
    pub peers: BTreeMap<NodeId, PublicKey>,
}

/// The latest incarnation seen of each peer. A node that returns with an earlier one runs from an older copy
/// of its directory, and has forgotten votes and entries that others rely on.
pub type Incarnations = BTreeMap<NodeId, u64>;

impl Identity {
    /// The key with which to authenticate to `peer`.
    fn secret_for(&self, peer: NodeId) -> &SecretKey {
        self.other.as_ref().filter(|_| self.other_for.contains(&peer)).unwrap_or(&self.secret)
    }
    /// Makes the key that matches `listed` this node's primary key, if it holds that key, and offers the
    /// primary key to all peers again.
    pub fn take_up(&mut self, listed: PublicKey) {
        if let Some(other) = self.other.as_mut().filter(|other| other.public() == listed) {
            std::mem::swap(&mut self.secret, other);
        }
        self.other_for.clear();
    }
    /// Switches to the other key for `peer`, which has refused the one that it was offered.
    pub(crate) fn change_key_for(&mut self, peer: NodeId) {
        if self.other.is_some() && !self.other_for.insert(peer) {
            self.other_for.remove(&peer);
        }
    }
    fn hello(&self, shard: u8) -> Hello {
        Hello {
            node: self.node,
            cluster: self.cluster,
            fingerprint: self.fingerprint,
            capabilities: (level::NEWEST << CAPABILITY_LEVEL_SHIFT)
                | (u64::from(shard) << CAPABILITY_SHARD_SHIFT)
                | if self.secret.is_post_quantum() { CAPABILITY_POST_QUANTUM } else { 0 }
                | if has_hardware_aes() { CAPABILITY_AES } else { 0 }
                // With envelopes, a body that goes to several peers is encrypted only once. Native clients
                // do not offer them, because a shared ciphertext would tell a client that another one got the
                // same reply.
                | if is_client(self.node) { 0 } else { CAPABILITY_ENVELOPE }
                | if self.encrypt { CAPABILITY_ENCRYPT } else { 0 },
            incarnation: self.incarnation,
        }
    }
}

/// Why a handshake failed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum HandshakeError {
    /// This side refused. The peer is sent the same code and text.
    #[error("{text}")]
    Refused {
        /// The reason, as a code.
        code: RefusalCode,
        /// The reason, as text for operators.
        text: String,
    },
    /// The other side refused.
    #[error("the peer refused the connection: {text}")]
    RefusedByPeer {
        /// The reason as a code, or `None` if only a later version knows the code.
        code: Option<RefusalCode>,
        /// The reason, as the peer worded it.
        text: String,
    },
    /// The other side does not speak this protocol.
    #[error("{0}")]
    Packet(#[from] PacketError),
    /// A packet arrived that is not valid at this step.
    #[error("unexpected packet during the handshake")]
    OutOfTurn,
}

/// The result of a successful handshake.
#[derive(Debug)]
pub struct Established {
    /// The authenticated peer.
    pub peer: NodeId,
    /// The peer's incarnation.
    pub incarnation: u64,
    /// The link's keys, for both directions.
    pub keys: LinkKeys,
    /// The bytes received after the last handshake packet, which begin the stream of frames.
    pub rest: Vec<u8>,
    /// The highest feature level that the other side supports.
    pub level: u64,
    /// The peer's wall clock, if it has sent a greeting.
    pub clock: Option<Stamp>,
}

/// The additional state that a member, unlike a native client, checks in a handshake.
pub(crate) struct Member<'a> {
    /// This shard's record of its own earlier runs, against which the peer's greeting is checked.
    pub own: &'a Continuity,
    /// The same for the node's other shards.
    pub shards: &'a Shards,
    /// Makes the greeting for a peer.
    pub greeting: &'a dyn Fn(NodeId) -> Greeting,
}

/// A handshake in progress.
pub struct Handshake {
    side: Side,
    shard: u8,
    /// The peer that this node dialled; `None` for an accepted connection.
    dialled: Option<NodeId>,
    /// The random bytes from which the ephemeral key is made.
    entropy: Zeroizing<[u8; 32]>,
    /// This side's hello as it was sent.
    hello: Vec<u8>,
    /// The other side's hello.
    theirs: Option<Hello>,
    state: State,
    /// Received bytes that do not form a complete packet yet.
    inbox: Vec<u8>,
    /// The other side's greeting.
    greeting: Option<Greeting>,
    /// Whether the authenticated peer has shown that this node has lost durable state.
    is_contradicted: bool,
    /// The post-quantum key exchange, once both hellos are known.
    exchange: Option<Box<Exchange>>,
    /// Where an accepted connection comes from.
    source: Source,
    /// The key of this node that each peer has refused from that source. Without it, `Identity::other_for` chooses the key.
    refused_keys: Option<SortedMap<NodeId, PublicKey>>,
    /// The number of hellos and Noise messages received so far.
    step: u8,
}

enum State {
    /// Waits for the other side's hello.
    Hello,
    /// Waits for a Noise message.
    Noise(Box<Noise>),
    /// Waits for the peer's ML-DSA signature.
    Proof(Box<Noise>),
    /// The dialer has sent its last message and waits for `Ready`.
    Ready(Box<Noise>),
    Over,
}

impl Handshake {
    /// Starts a handshake as the dialer, and appends the bytes to send to `out`. `entropy` must be fresh.
    pub fn dial(identity: &Identity, peer: NodeId, entropy: [u8; 32], out: &mut Vec<u8>) -> Handshake {
        Handshake::begin(identity, 0, Some(peer), entropy, out)
    }
    /// Starts a handshake as the acceptor.
    pub fn accept(identity: &Identity, entropy: [u8; 32]) -> Handshake {
        Handshake::begin(identity, 0, None, entropy, &mut Vec::new())
    }
    /// Begins for one shard of the node: as the dialer if there is a `dialled` peer, otherwise as the acceptor.
    pub(crate) fn begin(
        identity: &Identity,
        shard: u8,
        dialled: Option<NodeId>,
        entropy: [u8; 32],
        out: &mut Vec<u8>,
    ) -> Handshake {
        let mut hello = Vec::new();
        Packet::Hello(identity.hello(shard)).encode(&mut hello);
        if dialled.is_some() {
            out.extend_from_slice(&hello);
        }
        Handshake {
            side: if dialled.is_some() { Side::Dialer } else { Side::Acceptor },
            shard,
            dialled,
            entropy: Zeroizing::new(entropy),
            hello,
            theirs: None,
            state: State::Hello,
            inbox: Vec::new(),
            greeting: None,
            is_contradicted: false,
            exchange: None,
            source: None,
            refused_keys: None,
            step: 0,
        }
    }
    /// For an accepted connection: where it comes from, and which keys have been refused from there.
    pub(crate) fn coming_from(self, source: Source, refused_keys: SortedMap<NodeId, PublicKey>) -> Handshake {
        Handshake { source, refused_keys: Some(refused_keys), ..self }
    }
    pub(crate) fn source(&self) -> Source {
        self.source
    }
    /// The handshake's progress: the number of hellos and Noise messages received.
    pub(crate) fn step(&self) -> u8 {
        self.step
    }
    /// The key with which to authenticate to `peer`.
    pub(crate) fn secret_for<'a>(&self, identity: &'a Identity, peer: NodeId) -> &'a SecretKey {
        let Some(refused) = &self.refused_keys else { return identity.secret_for(peer) };
        let is_refused = refused.get(&peer).is_some_and(|key| *key == identity.secret.public());
        identity.other.as_ref().filter(|_| is_refused).unwrap_or(&identity.secret)
    }
    /// The peer that was dialled or that the hello names. It may not be authenticated yet.
    pub(crate) fn peer(&self) -> Option<NodeId> {
        self.dialled.or(self.theirs.map(|hello| hello.node))
    }
    /// Whether this side refused because the other side has shown that this node has lost durable state.
    pub(crate) fn is_contradicted(&self) -> bool {
        self.is_contradicted
    }
    /// Consumes received bytes, and appends the bytes to send to `out`. After an error, send `out` before
    /// closing the connection.
    pub fn receive(
        &mut self,
        identity: &Identity,
        incarnations: &Incarnations,
        bytes: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Established>, HandshakeError> {
        self.receive_as(identity, None, incarnations, bytes, out)
    }
    /// Like `receive`, with the additional checks of a `member`.
    pub(crate) fn receive_as(
        &mut self,
        identity: &Identity,
        member: Option<&Member>,
        incarnations: &Incarnations,
        bytes: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Established>, HandshakeError> {
        self.inbox.extend_from_slice(bytes);
        let outcome = self.take_packets(identity, member, incarnations, out);
        if let Err(HandshakeError::Refused { code, text }) = &outcome {
            Packet::Refuse { code: Some(*code), text: text.clone() }.encode(out);
        }
        if outcome.is_err() {
            self.state = State::Over;
        }
        outcome
    }

    fn take_packets(
        &mut self,
        identity: &Identity,
        member: Option<&Member>,
        incarnations: &Incarnations,
        out: &mut Vec<u8>,
    ) -> Result<Option<Established>, HandshakeError> {
        while let Some((packet, length)) = Packet::decode(&self.inbox)? {
            let bytes: Vec<u8> = self.inbox.drain(..length).collect();
            // Between members, the hello's incarnation is not checked here, because it is not
            // authenticated. Instead, each member checks its own state against the peer's authenticated
            // greeting.
            if let Packet::Hello(hello) = &packet
                && (member.is_none() || is_client(hello.node))
            {
                check_incarnation(identity, incarnations, hello)?;
            }
            if let Some(established) = self.take(identity, member, packet, &bytes, out)? {
                return Ok(Some(established));
            }
        }
        Ok(None)
    }

    fn take(
        &mut self,
        identity: &Identity,
        member: Option<&Member>,
        packet: Packet,
        bytes: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Established>, HandshakeError> {
        match (std::mem::replace(&mut self.state, State::Over), packet) {
            (_, Packet::Refuse { code, text }) => Err(HandshakeError::RefusedByPeer { code, text }),
            (State::Hello, Packet::OtherVersion(version)) => Err(refused(
                RefusalCode::Version,
                format!(
                    "the peer uses protocol version {version}, but node {} uses {VERSION}; run the same release",
                    identity.node
                ),
            )),
            (State::Hello, Packet::Hello(hello)) => {
                self.check_hello(identity, &hello)?;
                check_level(identity, member, &hello)?;
                self.greet(identity, hello, bytes, out);
                Ok(None)
            }
            (State::Noise(noise), Packet::Noise(message)) => {
                self.take_noise(identity, member, noise, &message, out)
            }
            (State::Noise(noise), Packet::Share(share)) => {
                self.take_share(identity, &share)?;
                self.state = State::Noise(noise);
                Ok(None)
            }
            (State::Proof(noise), Packet::Proof(proof)) => {
                self.take_proof(identity, member, noise, &proof, out)
            }
            (State::Ready(noise), Packet::Ready) => Ok(Some(self.finish(identity, *noise))),
            _ => Err(HandshakeError::OutOfTurn),
        }
    }

    /// Begins the cryptographic part, once both hellos are known and compatible. `bytes` is the other side's
    /// hello as it was received.
    fn greet(&mut self, identity: &Identity, hello: Hello, bytes: &[u8], out: &mut Vec<u8>) {
        (self.theirs, self.step) = (Some(hello), 1);
        let bound = match self.side {
            Side::Dialer => [&self.hello, bytes].concat(),
            Side::Acceptor => [bytes, &self.hello].concat(),
        };
        let secret = self.secret_for(identity, hello.node);
        let mut noise = Box::new(Noise::new(self.side, secret, &bound, *self.entropy));
        self.exchange = Exchange::new(self.side, secret, &bound, &self.entropy).map(Box::new);
        match self.side {
            Side::Dialer => self.send_noise(&mut noise, &[], out),
            Side::Acceptor => out.extend_from_slice(&self.hello),
        }
        self.state = State::Noise(noise);
    }

    /// Sends the next Noise message. With post-quantum keys, this side's key share precedes its first
    /// message.
    fn send_noise(&mut self, noise: &mut Noise, payload: &[u8], out: &mut Vec<u8>) {
        let message = noise.write_with(payload);
        if let Some(exchange) = &mut self.exchange {
            if !noise.is_finished() {
                Packet::Share(exchange.share()).encode(out);
            }
            exchange.record(&message);
        }
        Packet::Noise(message).encode(out);
    }

    /// Refuses a hello from another cluster, with other settings, from an unexpected node or shard, or from a
    /// node that may not dial this one.
    fn check_hello(&self, identity: &Identity, hello: &Hello) -> Result<(), HandshakeError> {
        let (us, them) = (identity.node, hello.node);
        if hello.cluster != identity.cluster {
            return Err(refused(
                RefusalCode::Cluster,
                format!(
                    "node {them} belongs to cluster {}, but node {us} to cluster {}; check the addresses and data directories of both",
                    hello.cluster, identity.cluster
                ),
            ));
        }
        hybrid::check_kind(identity, hello)?;
        if hello.fingerprint != identity.fingerprint {
            return Err(refused(
                RefusalCode::Fingerprint,
                format!(
                    "settings that must be equal differ: fingerprint {} at node {them}, {} at node {us}; compare `config show` of both",
                    hello.fingerprint, identity.fingerprint
                ),
            ));
        }
        if them == us {
            return Err(refused(
                RefusalCode::UnknownNode,
                format!(
                    "node {us} reached itself at another member's address; unless it is rejoining in that member's place, check the member ids and addresses"
                ),
            ));
        }
        if !identity.peers.contains_key(&them) || self.dialled.is_some_and(|dialled| dialled != them) {
            let whom = self.dialled.map_or("a peer".into(), |dialled| format!("node {dialled}"));
            return Err(refused(
                RefusalCode::UnknownNode,
                format!(
                    "node {us} expected {whom} but reached node {them}; check the member ids and addresses in both configurations, or `quorate ctl members` if the membership has changed"
                ),
            ));
        }
        if hello.shard() != self.shard {
            return Err(refused(
                RefusalCode::UnknownNode,
                format!(
                    "shard {} of node {them} reached shard {} of node {us}; compare `cluster.shards` and `node.shards` of both",
                    hello.shard(),
                    self.shard
                ),
            ));
        }
        if self.side == Side::Acceptor && them < us {
            return Err(refused(
                RefusalCode::Direction,
                format!("node {them} dialled node {us}, but only the node with the higher id may dial"),
            ));
        }
        Ok(())
    }

    /// Handles a Noise message: checks the peer's static key and greeting once they are known, and sends the
    /// next message or finishes.
    fn take_noise(
        &mut self,
        identity: &Identity,
        member: Option<&Member>,
        mut noise: Box<Noise>,
        message: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Established>, HandshakeError> {
        self.step += 1;
        if let Some(exchange) = &mut self.exchange {
            if !exchange.has_share() {
                return Err(HandshakeError::OutOfTurn);
            }
            exchange.record(message);
        }
        let payload = noise.read_payload(message).map_err(|NoiseError { message }| {
            let error = NoiseError { message };
            refused(RefusalCode::Handshake, format!("node {}: {error}", identity.node))
        })?;
        self.check_key(identity, &noise)?;
        let theirs = self.theirs.expect("a hello came before");
        let member = member.filter(|_| !is_client(theirs.node));
        // Message 1 is not authenticated.
        if member.is_some() && noise.remote().is_some() {
            self.greeting = Greeting::decode(&payload);
        }
        let is_hybrid = self.exchange.is_some();
        if !is_hybrid {
            self.check_greeting(identity, member)?;
        }
        let payload = member.map(|member| (member.greeting)(theirs.node).encode()).unwrap_or_default();
        match (self.side, noise.is_finished()) {
            // Message 2 has arrived.
            (Side::Dialer, _) => {
                self.send_noise(&mut noise, &payload, out);
                self.send_proof(out);
                self.state = if is_hybrid { State::Proof(noise) } else { State::Ready(noise) };
                Ok(None)
            }
            // Message 1 has arrived.
            (Side::Acceptor, false) => {
                self.send_noise(&mut noise, &payload, out);
                self.state = State::Noise(noise);
                Ok(None)
            }
            // Message 3 has arrived.
            (Side::Acceptor, true) if is_hybrid => {
                self.state = State::Proof(noise);
                Ok(None)
            }
            (Side::Acceptor, true) => {
                Packet::Ready.encode(out);
                Ok(Some(self.finish(identity, *noise)))
            }
        }
    }

    /// Refuses the link if the greeting of the authenticated peer shows that this node has lost durable state.
    fn check_greeting(&mut self, identity: &Identity, member: Option<&Member>) -> Result<(), HandshakeError> {
        let them = self.theirs.expect("a hello came before").node;
        let find_evidence = |(member, greeting): (&Member, &Greeting)| {
            let own =
                member.own.contradiction(identity.node, them, (greeting.incarnation, greeting.position));
            own.or_else(|| member.shards.contradiction(identity.node, them, greeting))
        };
        let Some(evidence) = member.zip(self.greeting.as_ref()).and_then(find_evidence) else {
            return Ok(());
        };
        self.is_contradicted = true;
        Err(refused(RefusalCode::StaleIncarnation, evidence))
    }

    /// The static key, once it is known, must be the one that the configuration lists for the node that the hello named.
    fn check_key(&self, identity: &Identity, noise: &Noise) -> Result<(), HandshakeError> {
        let them = self.theirs.expect("a hello came before").node;
        let Some(remote) = noise.remote() else { return Ok(()) };
        let claimed = self.exchange.as_ref().and_then(|exchange| exchange.claimed(remote));
        let (proved, listed) = (claimed.unwrap_or(remote), identity.peers[&them]);
        // A post-quantum key's fingerprint is also a valid X25519 key, whose secret a quantum computer could
        // find, so the kind of key must match too.
        if proved == listed && listed.is_post_quantum() == claimed.is_some() {
            return Ok(());
        }
        let us = identity.node;
        Err(refused(
            RefusalCode::Key,
            format!(
                "node {them} presented a key with hash {}, but the configuration of node {us} lists {} for it; one of the two is not the key that `init` created for node {them}",
                proved.short(),
                listed.short()
            ),
        ))
    }

    fn finish(&mut self, identity: &Identity, noise: Noise) -> Established {
        let hello = self.theirs.expect("a hello came before");
        let encrypt = identity.encrypt || hello.capabilities & CAPABILITY_ENCRYPT != 0;
        let keys = match &self.exchange {
            Some(exchange) => exchange.finish(noise, encrypt),
            None => noise.finish(encrypt),
        };
        let common = identity.hello(0).capabilities & hello.capabilities;
        let keys = if common & CAPABILITY_AES != 0 { switch_to_aes(keys) } else { keys };
        Established {
            peer: hello.node,
            incarnation: hello.incarnation,
            keys: if common & CAPABILITY_ENVELOPE != 0 { use_envelopes(keys) } else { keys },
            rest: std::mem::take(&mut self.inbox),
            level: hello.level(),
            clock: self.greeting.as_ref().map(|greeting| greeting.clock),
        }
    }
}

/// Refuses releases before 0.3.0, and a member below the cluster's feature level, which would diverge. A native client applies no log, so it
/// may be below that level.
fn check_level(identity: &Identity, member: Option<&Member>, hello: &Hello) -> Result<(), HandshakeError> {
    let (us, them, supported) = (identity.node, hello.node, hello.level());
    if supported < level::MINIMUM {
        let text = if is_client(them) {
            format!(
                "native client {them} runs a release older than 0.3.0, which node {us} refuses; upgrade that client"
            )
        } else {
            format!(
                "node {them} runs a release older than 0.3.0, which node {us} refuses; upgrade all nodes to 0.3.0 first, or stop them all \
                 and start them with the new release"
            )
        };
        return Err(refused(RefusalCode::Level, text));
    }
    let needed = member.map_or(0, |member| member.own.level_min());
    if needed <= supported || is_client(them) {
        return Ok(());
    }
    let text = format!(
        "node {us} requires feature level {needed}, and node {them} supports levels up to {supported}; install a newer release on node {them}"
    );
    Err(refused(RefusalCode::Level, text))
}

/// Refuses a peer whose incarnation is older than one already seen.
fn check_incarnation(
    identity: &Identity,
    incarnations: &Incarnations,
    hello: &Hello,
) -> Result<(), HandshakeError> {
    let (them, incarnation) = (hello.node, hello.incarnation);
    // The incarnation of another cluster's node says nothing about a member's.
    let Some(seen) =
        incarnations.get(&them).filter(|seen| incarnation < **seen && hello.cluster == identity.cluster)
    else {
        return Ok(());
    };
    let us = identity.node;
    let text = match is_client(them) {
        true => format!(
            "native client {them} has incarnation {incarnation}, but node {us} has seen incarnation {seen}: a later process uses its key; give each process a key of its own"
        ),
        false => format!(
            "node {them} has incarnation {incarnation}, but node {us} has seen incarnation {seen}: its data directory is an older copy that has lost votes and entries; replace node {them}"
        ),
    };
    Err(refused(RefusalCode::StaleIncarnation, text))
}

fn refused(code: RefusalCode, text: String) -> HandshakeError {
    HandshakeError::Refused { code, text }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn secret(node: u8) -> SecretKey {
        SecretKey::from_entropy([node; 32])
    }
    pub(super) fn identity(node: u8) -> Identity {
        let others = (1..=3).filter(|other| *other != node);
        Identity {
            node: NodeId(node),
            incarnation: u64::from(node) * 10,
            cluster: ClusterId([9; 16]),
            fingerprint: Fingerprint([8; 32]),
            secret: secret(node),
            other: None,
            other_for: BTreeSet::new(),
            encrypt: false,
            peers: others.map(|other| (NodeId(other), secret(other).public())).collect(),
        }
    }

    #[test]
    fn a_node_offers_its_second_key_after_a_refusal_and_adopts_the_listed_key() {
        let mut holder = Identity { other: Some(secret(50)), ..identity(2) };
        let shown = |holder: &Identity, peer| holder.secret_for(NodeId(peer)).public();
        holder.change_key_for(NodeId(1));
        assert_eq!((shown(&holder, 1), shown(&holder, 3)), (secret(50).public(), secret(2).public()));
        holder.change_key_for(NodeId(1));
        assert_eq!(shown(&holder, 1), secret(2).public());
        holder.change_key_for(NodeId(200));
        assert_eq!(shown(&holder, 200), secret(50).public(), "a native client that is behind");
        holder.change_key_for(NodeId(3));
        holder.take_up(secret(50).public());
        assert_eq!([1, 3].map(|peer| shown(&holder, peer)), [secret(50).public(); 2]);
        holder.change_key_for(NodeId(3));
        assert_eq!(shown(&holder, 3), secret(2).public(), "a lagging peer is shown the earlier key");
        holder.take_up(secret(9).public());
        assert_eq!(shown(&holder, 3), secret(50).public(), "a key that the node does not hold is ignored");
        // A rotated key is refused by a node that lists the old key, and accepted by one that lists the new
        // key.
        let (rotated, mut lister) = (Identity { secret: secret(50), ..identity(2) }, identity(1));
        assert!(matches!(
            run(&rotated, &lister, usize::MAX),
            (_, Some(Err(HandshakeError::Refused { code: RefusalCode::Key, .. })))
        ));
        lister.peers.insert(NodeId(2), secret(50).public());
        assert!(matches!(run(&rotated, &lister, usize::MAX), (Some(Ok(_)), Some(Ok(_)))));
    }

    type Ended = Result<Established, HandshakeError>;

    /// Carries bytes between two sides, `step` bytes at a time, until both have finished. Returns each side's
    /// outcome.
    pub(super) fn run(dialer: &Identity, acceptor: &Identity, step: usize) -> (Option<Ended>, Option<Ended>) {
        let (mut to_acceptor, mut to_dialer) = (Vec::new(), Vec::new());
        let mut dialing = Handshake::dial(dialer, NodeId(1), [1; 32], &mut to_acceptor);
        let mut accepting = Handshake::accept(acceptor, [2; 32]);
        let (mut dialed, mut accepted) = (None, None);
        while !(to_acceptor.is_empty() && to_dialer.is_empty()) {
            let bytes: Vec<u8> = to_acceptor.drain(..step.min(to_acceptor.len())).collect();
            if accepted.is_none() && !bytes.is_empty() {
                accepted =
                    accepting.receive(acceptor, &Incarnations::new(), &bytes, &mut to_dialer).transpose();
            }
            let bytes: Vec<u8> = to_dialer.drain(..step.min(to_dialer.len())).collect();
            if dialed.is_none() && !bytes.is_empty() {
                dialed = dialing.receive(dialer, &Incarnations::new(), &bytes, &mut to_acceptor).transpose();
            }
        }
        (dialed, accepted)
    }

    /// Runs a handshake that one side refuses. Returns the code and the text that both sides have seen.
    pub(super) fn refusal(dialer: &Identity, acceptor: &Identity) -> (RefusalCode, String) {
        let (dialed, accepted) = run(dialer, acceptor, usize::MAX);
        let ends = (dialed.expect("it ended").map(|_| ()), accepted.expect("it ended").map(|_| ()));
        let ((
            Err(HandshakeError::Refused { code, text }),
            Err(HandshakeError::RefusedByPeer { code: peer_code, text: said }),
        )
        | (
            Err(HandshakeError::RefusedByPeer { code: peer_code, text: said }),
            Err(HandshakeError::Refused { code, text }),
        )) = ends
        else {
            panic!("one side refuses and the other gets the refusal: {ends:?}")
        };
        assert_eq!((peer_code, &said), (Some(code), &text));
        (code, text)
    }

    #[test]
    fn the_handshake_succeeds_however_the_bytes_are_split() {
        for step in [1, 7, 100, usize::MAX] {
            let (dialed, accepted) = run(&identity(2), &identity(1), step);
            let dialed = dialed.expect("it ended").expect("it is a member");
            let accepted = accepted.expect("it ended").expect("it is a member");
            assert_eq!((dialed.peer, dialed.incarnation), (NodeId(1), 10));
            assert_eq!((accepted.peer, accepted.incarnation), (NodeId(2), 20));
            assert_eq!(dialed.keys.send.mac_hasher().mac(), accepted.keys.receive.mac_hasher().mac());
            assert!(!dialed.keys.send.encrypts());
        }
    }

    #[test]
    fn frames_are_encrypted_when_either_side_wants_it() {
        for (dialer, acceptor) in [(true, false), (false, true)] {
            let dialer = Identity { encrypt: dialer, ..identity(2) };
            let acceptor = Identity { encrypt: acceptor, ..identity(1) };
            let (dialed, accepted) = run(&dialer, &acceptor, usize::MAX);
            for ended in [dialed, accepted] {
                let keys = ended.expect("it ended").expect("it is a member").keys;
                assert!(keys.send.encrypts() && keys.receive.encrypts());
            }
        }
    }

    #[test]
    fn a_foreign_cluster_is_refused_with_both_ids() {
        let foreign = Identity { cluster: ClusterId([7; 16]), ..identity(2) };
        let (code, text) = refusal(&foreign, &identity(1));
        assert_eq!(code, RefusalCode::Cluster);
        assert!(text.contains(&"07".repeat(16)) && text.contains(&"09".repeat(16)), "{text}");
    }

    #[test]
    fn other_settings_are_refused_with_both_fingerprints() {
        let other = Identity { fingerprint: Fingerprint([7; 32]), ..identity(2) };
        let (code, text) = refusal(&other, &identity(1));
        assert_eq!(code, RefusalCode::Fingerprint);
        assert!(text.contains("0707070707070707 at node 2, 0808080808080808 at node 1"), "{text}");
    }

    #[test]
    fn a_key_that_the_configuration_does_not_list_is_refused_by_whichever_side_sees_it() {
        let impostor = Identity { secret: secret(99), ..identity(2) };
        let (code, text) = refusal(&impostor, &identity(1));
        assert_eq!(code, RefusalCode::Key);
        assert!(text.contains("node 2 presented a key"), "{text}");
        for key in [secret(99), secret(2)] {
            assert!(text.contains(&key.public().short()), "{text}");
        }
        let impostor = Identity { secret: secret(98), ..identity(1) };
        let (code, text) = refusal(&identity(2), &impostor);
        assert_eq!(code, RefusalCode::Key);
        assert!(text.contains("node 1 presented a key"), "{text}");
    }

    #[test]
    fn an_unknown_node_a_wrong_address_and_a_wrong_direction_are_refused() {
        let unknown = Identity { node: NodeId(9), ..identity(2) };
        assert_eq!(refusal(&unknown, &identity(1)).0, RefusalCode::UnknownNode);
        let (code, text) = refusal(&identity(2), &identity(3));
        assert_eq!(code, RefusalCode::Direction, "{text}");
        // Node 3 dials the address of node 1 and reaches node 2.
        let (code, text) = refusal(&identity(3), &identity(2));
        assert_eq!(code, RefusalCode::UnknownNode);
        assert!(text.contains("expected node 1 but reached node 2"), "{text}");
    }

    #[test]
    fn a_shard_links_only_to_the_same_shard_even_if_the_hellos_are_rewritten() {
        const SHARD_AT: usize = 8 + 56 + 2;
        let (dialer, acceptor, incarnations) = (identity(2), identity(1), Incarnations::new());
        let meet = |shard: u8, is_rewritten: bool| {
            let (mut there, mut back) = (Vec::new(), Vec::new());
            let mut dialing = Handshake::begin(&dialer, 3, Some(NodeId(1)), [1; 32], &mut there);
            let mut accepting = Handshake::begin(&acceptor, shard, None, [2; 32], &mut back);
            for turn in 0..3 {
                if is_rewritten && turn == 0 {
                    there[SHARD_AT] = shard;
                }
                accepting.receive(&acceptor, &incarnations, &std::mem::take(&mut there), &mut back)?;
                if is_rewritten && turn == 0 {
                    back[SHARD_AT] = 3;
                }
                if let Some(link) =
                    dialing.receive(&dialer, &incarnations, &std::mem::take(&mut back), &mut there)?
                {
                    return Ok(link.peer);
                }
            }
            Err(HandshakeError::OutOfTurn)
        };
        assert_eq!(meet(3, false), Ok(NodeId(1)));
        assert!(
            meet(0, false).unwrap_err().to_string().contains("shard 3 of node 2 reached shard 0 of node 1")
        );
        assert!(matches!(meet(0, true), Err(HandshakeError::Refused { code: RefusalCode::Handshake, .. })));
    }

    #[test]
    fn another_version_is_refused_by_name() {
        let mut out = Vec::new();
        let mut hello = Vec::new();
        Packet::OtherVersion(VERSION + 1).encode(&mut hello);
        let acceptor = identity(1);
        let ended =
            Handshake::accept(&acceptor, [0; 32]).receive(&acceptor, &Incarnations::new(), &hello, &mut out);
        let Err(HandshakeError::Refused { code: RefusalCode::Version, text }) = ended else {
            panic!("{ended:?}")
        };
        let versions = format!("uses protocol version {}, but node 1 uses {VERSION}", VERSION + 1);
        assert!(text.contains(&versions), "{text}");
        assert!(matches!(Packet::decode(&out), Ok(Some((Packet::Refuse { .. }, _)))));
    }

    #[test]
    fn nodes_and_native_clients_of_older_releases_are_refused_with_the_cure() {
        let mut acceptor = identity(1);
        acceptor.peers.insert(NodeId(64), secret(64).public());
        for (node, cure) in [(2, "upgrade all nodes to 0.3.0 first"), (64, "upgrade that client")] {
            for supported in 0..=level::MINIMUM {
                let hello =
                    Hello { capabilities: supported << CAPABILITY_LEVEL_SHIFT, ..identity(node).hello(0) };
                let mut bytes = Vec::new();
                Packet::Hello(hello).encode(&mut bytes);
                match Handshake::accept(&acceptor, [2; 32]).receive(
                    &acceptor,
                    &Incarnations::new(),
                    &bytes,
                    &mut Vec::new(),
                ) {
                    Err(HandshakeError::Refused { code: RefusalCode::Level, text }) => {
                        assert!(supported < level::MINIMUM && text.contains(cure), "{text}")
                    }
                    outcome => assert!(
                        supported == level::MINIMUM && outcome.is_ok(),
                        "node {node} at level {supported}"
                    ),
                }
            }
        }
    }

    #[test]
    fn a_node_with_an_older_incarnation_is_refused() {
        let acceptor = identity(1);
        let ended = |seen: u64| {
            let (mut hello, mut out) = (Vec::new(), Vec::new());
            Handshake::dial(&identity(2), NodeId(1), [1; 32], &mut hello);
            let incarnations = Incarnations::from([(NodeId(2), seen)]);
            Handshake::accept(&acceptor, [2; 32])
                .receive(&acceptor, &incarnations, &hello, &mut out)
                .map(|_| ())
        };
        assert_eq!(ended(20), Ok(()));
        let Err(HandshakeError::Refused { code: RefusalCode::StaleIncarnation, text }) = ended(21) else {
            panic!("{:?}", ended(21))
        };
        assert!(text.contains("node 2 has incarnation 20, but node 1 has seen incarnation 21"), "{text}");
    }

    #[test]
    fn a_hello_changed_on_the_way_ends_the_handshake() {
        let (dialer, acceptor) = (identity(2), Identity { encrypt: true, ..identity(1) });
        let (mut to_acceptor, mut to_dialer) = (Vec::new(), Vec::new());
        let mut dialing = Handshake::dial(&dialer, NodeId(1), [1; 32], &mut to_acceptor);
        let mut accepting = Handshake::accept(&acceptor, [2; 32]);
        accepting
            .receive(&acceptor, &Incarnations::new(), &std::mem::take(&mut to_acceptor), &mut to_dialer)
            .expect("a good hello");
        // Clear the request for encryption in the acceptor's hello, in transit.
        let place = 8 + 56;
        assert_eq!(u64::from(to_dialer[place]) & !CAPABILITY_AES, CAPABILITY_ENCRYPT | CAPABILITY_ENVELOPE);
        to_dialer[place] ^= CAPABILITY_ENCRYPT as u8;
        dialing
            .receive(&dialer, &Incarnations::new(), &std::mem::take(&mut to_dialer), &mut to_acceptor)
            .expect("a good hello");
        accepting
            .receive(&acceptor, &Incarnations::new(), &std::mem::take(&mut to_acceptor), &mut to_dialer)
            .expect("message 1");
        let ended = dialing.receive(&dialer, &Incarnations::new(), &to_dialer, &mut to_acceptor);
        assert!(
            matches!(ended, Err(HandshakeError::Refused { code: RefusalCode::Handshake, .. })),
            "{ended:?}"
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Arbitrary bytes in place of the dialer's, at any step, cause neither a panic nor a link.
        #[test]
        fn any_bytes_at_any_turn_are_survived(
            bytes in prop::collection::vec(any::<u8>(), 1..300), kind in 0..6u8, turns in 0..3usize,
        ) {
            let (dialer, acceptor) = (identity(2), identity(1));
            let (mut to_acceptor, mut to_dialer) = (Vec::new(), Vec::new());
            let mut dialing = Handshake::dial(&dialer, NodeId(1), [1; 32], &mut to_acceptor);
            let mut accepting = Handshake::accept(&acceptor, [2; 32]);
            for _ in 0..turns.min(2) {
                accepting.receive(&acceptor, &Incarnations::new(), &std::mem::take(&mut to_acceptor), &mut to_dialer).expect("good");
                dialing.receive(&dialer, &Incarnations::new(), &std::mem::take(&mut to_dialer), &mut to_acceptor).expect("good");
            }
            let mut packet = b"QRH1".to_vec();
            packet.extend_from_slice(&[kind, 0]);
            packet.extend_from_slice(&(bytes.len() as u16).to_le_bytes());
            packet.extend_from_slice(&bytes);
            let mut out = Vec::new();
            prop_assert!(!matches!(accepting.receive(&acceptor, &Incarnations::new(), &packet, &mut out), Ok(Some(_))));
            prop_assert!(!matches!(accepting.receive(&acceptor, &Incarnations::new(), &bytes, &mut out), Ok(Some(_))));
        }
    }
}
