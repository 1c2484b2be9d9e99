//! The replicated membership of a group. A [`ReconfigRequest`] changes it: the operator signs the request,
//! the log orders it like any batch, and it lists the whole next [`Membership`]. [`Members`] is the
//! membership as the replicated state holds it.
//!
//! The store and the protocol core each keep a [`Members`] and update it by the same rule, as they do for
//! sequence numbers ([`super::sequence`]). The period of one membership is an *epoch*. Epochs count from 0;
//! the members of epoch 0 are listed in the configuration and not in the state. A *position* is a node id
//! from 1 to 63, which a later node may take over under a higher *wide id*.
//!
//! ```text
//! request     cluster 16 · window u64 · checkpoints u64 · membership · in a post-quantum cluster, the operator's cosignature
//! membership  epoch u64 · faulty u8 · retired u64 · operator's signing key 32 · members u8 · member... · clients u8 · client...
//!             · if bit 0 of `retired` is set: count u8 · member id u32...      (positions ascending; from feature level 3 on)
//!             · if bit 7 of `faulty` is set: roles      (from feature level 3 on)
//!             · if bit 6 of `faulty` is set: length u16 · dealing      (from feature level 3 on)
//! roles       learners u64 · witnesses u64 · outgoing u64 · leaving u64 · staged u64 · length u8 (or 255 and length u16) · approval
//! member      id u8 · key 32 · signing key 32 · (length u8 · address) for peers, clients and the admin endpoint     (ids ascending)
//! client      id u8 · key 32 · signing key 32      (ids ascending)
//! state       1 u8 if a membership is in force, else 0 · (slot u64 · length u32 · membership)... · the same for the next one
//! ```

pub use super::member_id::MemberId;
pub use super::roles::MemberRole;

use super::bft::signed_batch;
use super::{Batch, member_dealing};
use crate::base::{Arrange, Body, Digest, GroupId, NodeId, NodeSet, Origin, Slot};
use crate::crypto::sign::OPERATOR;
use crate::crypto::threshold::{DEALING_BYTES_MAX, Dealing};
use crate::crypto::{
    ClusterId, Cosignature, HybridSignature, Keyring, PublicKey, Signature, SigningKey, VerifyingKey,
};
use crate::limits::{CLIENTS_MAX, NODES_MAX, is_client};
use bytes::BufMut;

/// Longest address of a member, in bytes.
pub const ADDRESS_BYTES_MAX: usize = 255;

/// The exclusive upper bound on the positions of members: one above `limits::NODES_MAX`.
const IDS: u8 = 64;

/// The largest encoding of `Members`, in bytes: two memberships of the maximum size.
pub(crate) const STATE_BYTES_MAX: usize = 2
    * (1 + 8
        + 4
        + 51
        + IDS as usize * (68 + 3 * ADDRESS_BYTES_MAX)
        + CLIENTS_MAX * 65
        + 1
        + IDS as usize * 4
        + super::roles::ROLES_BYTES_MAX
        + 2
        + DEALING_BYTES_MAX);
/// The bit of the encoded `retired` set that announces wide ids. No node has position 0, so this bit is free.
const HAS_WIDE_IDS: u64 = 1;
/// The bit of the encoded `faulty` that announces roles.
const HAS_ROLES: u8 = 0x80;

/// A replica as the group's replicated state records it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// The member's position. [`Membership::id_at`] gives its wide id.
    pub id: NodeId,
    /// The static key that authenticates the member's peer connections. In a post-quantum cluster, it is the
    /// fingerprint that includes the ML-DSA key.
    pub key: PublicKey,
    /// The public key for the member's signatures.
    pub signing_key: VerifyingKey,
    /// The address that other nodes connect to.
    pub peer: String,
    /// The address that clients connect to.
    pub client: String,
    /// The address of the member's admin endpoint. Empty if it is not published to other nodes.
    pub admin: String,
}

/// A client that an operator has admitted to talk to all members directly, instead of through one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NativeClient {
    /// The client's id, which is above all positions of members.
    pub id: NodeId,
    /// The client's static public key, for the handshake.
    pub key: PublicKey,
    /// The public key for the client's signatures.
    pub signing_key: VerifyingKey,
}

/// The replicas of one epoch. The default value has none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Membership {
    /// The epoch's number, which increases by one with each membership.
    pub epoch: u64,
    /// How many members may be Byzantine (`f`).
    pub faulty: u8,
    /// The positions whose last holder has left. Only a node with a higher id can take one.
    pub retired: NodeSet,
    /// The id of the current or last holder of each position, where it differs from the position. Sorted by
    /// position.
    pub wide_ids: Vec<MemberId>,
    /// The operator's key, which must sign the request for the next epoch.
    pub operator: VerifyingKey,
    /// The members, in ascending order of id.
    pub members: Vec<Member>,
    /// The native clients, which may send requests to the members directly. In ascending order of id.
    pub clients: Vec<NativeClient>,
    /// The members that do not vote. This and the following fields are empty except under `Reconfiguration::Joint`.
    pub learners: NodeSet,
    /// The members without a state machine. A member never becomes or ceases to be a witness.
    pub witnesses: NodeSet,
    /// In a joint configuration, the old voters.
    pub outgoing: NodeSet,
    /// The old voters that are removed when the joint configuration ends.
    pub leaving: NodeSet,
    /// The learners that the node promotes once they have caught up. The protocol core carries this field and
    /// the next without interpreting them.
    pub staged: NodeSet,
    /// The operator's approval of the members: at most two signatures. The node defines and checks it.
    pub approval: Vec<u8>,
    /// The threshold keys of the members, if the protocol needs them (`Capabilities::dealt_keys`).
    pub dealing: Option<Dealing>,
}

impl Member {
    /// A member without keys and addresses, for a group that uses its node's links.
    pub fn bare(id: NodeId) -> Member {
        let (peer, client, admin) = Default::default();
        Member { id, key: PublicKey([0; 32]), signing_key: VerifyingKey::default(), peer, client, admin }
    }
    /// A member for simulations and tests: it has no addresses, and its link key only repeats its id.
    pub fn modelled(id: NodeId, signing_key: VerifyingKey) -> Member {
        Member { key: PublicKey([id.0; 32]), signing_key, ..Member::bare(id) }
    }
    /// Returns the member's entries in a list of signing keys: the Ed25519 key and, in a post-quantum
    /// cluster, the fingerprint.
    pub(crate) fn listed_keys(&self) -> impl Iterator<Item = (NodeId, VerifyingKey)> + use<> {
        std::iter::once((self.id, self.signing_key)).chain(self.key.identity_entry(self.id))
    }
}

/// The voters of an epoch, and how many of them may be Byzantine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VoterSet {
    pub epoch: u64,
    /// The members that vote in this epoch.
    pub nodes: NodeSet,
    /// The number of Byzantine members tolerated (f).
    pub faulty: u8,
}

/// The request that an operator signs to change the members. It lists the whole next membership, so it can be
/// read without knowing the current one.
///
/// It is valid in one place only: in the cluster that it names, in the group that its batch's signature
/// names, and there only directly after the epoch that precedes its own.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReconfigRequest {
    /// The cluster for which the request is valid.
    pub cluster: ClusterId,
    /// The group's window of slots in flight. Together with `checkpoint_every`, it determines the slot at
    /// which the request takes effect. Replicas order a request only if both values match their settings, so
    /// stores need not know those settings.
    pub window: u64,
    /// The number of slots between checkpoints. Like `window`, it must match the group's.
    pub checkpoint_every: u64,
    /// The requested membership.
    pub membership: Membership,
}

/// A reconfiguration request as the operator submits it.
///
/// ```text
/// number u64 · signature 64 · request
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Signed {
    /// Of two requests for the same epoch, the later one has the higher number.
    number: u64,
    signature: Signature,
    /// The encoded request, followed by the operator's cosignature in a post-quantum cluster.
    reconfig: Vec<u8>,
}

/// The current and the pending membership, as the replicated state holds them. In epoch 0 it has no current
/// membership.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Members {
    /// The current membership, and the slot above which it is in force.
    now: Option<(Slot, Membership)>,
    /// The pending membership, and the last slot before it takes effect.
    next: Option<(Slot, Membership)>,
}

impl Membership {
    /// The ids of all members.
    pub fn nodes(&self) -> NodeSet {
        self.members.iter().map(|member| member.id).collect()
    }
    /// Returns the id of the node that holds a position, or held it last. Panics unless the position is from
    /// 1 to 63.
    pub fn id_at(&self, position: NodeId) -> MemberId {
        let wide = self.wide_ids.iter().find(|id| id.position() == position).copied();
        wide.or(MemberId::at(position, 0)).expect("it is a position")
    }
    /// Whether a node can join with this id: its position is vacant, and no holder of that position had this id or a higher one.
    pub fn is_free(&self, id: MemberId) -> bool {
        let position = id.position();
        !self.nodes().contains(position) && (!self.retired.contains(position) || self.id_at(position) < id)
    }
    /// The lowest free id above all that were used; `None` if every position is taken. It prefers a position that nobody has had, because a
    /// removed node can hand over its eventual writes only until another node takes its position.
    pub fn next_id(&self) -> Option<MemberId> {
        let used =
            self.nodes().iter().chain(self.retired.iter()).map(|position| self.id_at(position).get()).max();
        let above = |step| MemberId::new(used.unwrap_or(0).checked_add(step)?);
        let free = (1..u32::from(IDS)).filter_map(above).filter(|id| self.is_free(*id));
        free.min_by_key(|id| self.retired.contains(id.position()))
    }
    /// Adds a member under a free id.
    pub fn admit(&mut self, id: MemberId, member: Member) {
        assert!(self.is_free(id) && id.position() == member.id);
        self.retired.remove(member.id);
        self.wide_ids.retain(|wide| wide.position() != member.id);
        self.wide_ids.extend((0 < id.generation()).then_some(id));
        self.wide_ids.arrange_by_key(|wide| wide.position());
        self.members.push(member);
        self.members.arrange_by_key(|member| member.id);
    }
    /// The first position at which `next` would let an id be used twice: it forgets a holder, renames one, or admits an id that is not free.
    pub fn reused_by(&self, next: &Membership) -> Option<NodeId> {
        let is_reused = |position: &NodeId| {
            let (before, after) = (self.id_at(*position), next.id_at(*position));
            match (self.nodes().contains(*position), next.nodes().contains(*position)) {
                (true, true) => before != after,
                (false, true) => !self.is_free(after),
                (_, false) => before != after || !next.retired.contains(*position),
            }
        };
        NodeSet(self.nodes().0 | self.retired.0).iter().find(is_reused)
    }
    /// Returns the voter set of this membership.
    pub fn voter_set(&self) -> VoterSet {
        VoterSet { epoch: self.epoch, nodes: self.nodes(), faulty: self.faulty }
    }
    /// Returns the keys of everyone whose signature counts: members, native clients and the operator.
    pub fn signing_keys(&self) -> impl Iterator<Item = (NodeId, VerifyingKey)> {
        let members = self.members.iter().flat_map(Member::listed_keys);
        let clients = self.clients.iter().map(|client| (client.id, client.signing_key));
        members.chain(clients).chain([(OPERATOR, self.operator)])
    }
    /// Returns whether the listed clients are the cluster's nodes, as in a group other than group 1. Such
    /// clients use their node's connections, so their handshake key is all zeros.
    fn has_nodes_as_clients(&self) -> bool {
        self.clients.first().is_some_and(|client| client.key.0 == [0; 32])
    }
    /// Returns the digest of the whole encoded membership.
    pub fn digest(&self) -> Digest {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        Digest::of(&bytes)
    }
    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.epoch);
        let faulty = member_dealing::flagged(self.faulty, self.dealing.as_ref());
        out.put_u8(faulty | if self.has_roles() { HAS_ROLES } else { 0 });
        out.put_u64_le(self.retired.0 | if self.wide_ids.is_empty() { 0 } else { HAS_WIDE_IDS });
        out.put_slice(&self.operator.0);
        out.put_u8(self.members.len() as u8);
        for member in &self.members {
            out.put_u8(member.id.0);
            out.put_slice(&member.key.0);
            out.put_slice(&member.signing_key.0);
            for address in [&member.peer, &member.client, &member.admin] {
                out.put_u8(address.len() as u8);
                out.put_slice(address.as_bytes());
            }
        }
        out.put_u8(self.clients.len() as u8);
        for client in &self.clients {
            out.put_u8(client.id.0);
            out.put_slice(&client.key.0);
            out.put_slice(&client.signing_key.0);
        }
        if !self.wide_ids.is_empty() {
            out.put_u8(self.wide_ids.len() as u8);
            self.wide_ids.iter().for_each(|id| out.put_u32_le(id.get()));
        }
        if self.has_roles() {
            self.encode_roles(out);
        }
        member_dealing::put(out, self.dealing.as_ref());
    }
    /// Decodes a membership from the start of `bytes`, and advances past it. Returns `None` if the encoding
    /// or the membership is invalid: too few members to tolerate `faulty` Byzantine ones, ids that are not
    /// ascending, or an id or key that is used twice.
    pub fn take(bytes: &mut &[u8]) -> Option<Membership> {
        let (epoch, [faulty]) = (u64::from_le_bytes(array(bytes)?), array(bytes)?);
        let bits = u64::from_le_bytes(array(bytes)?);
        let retired = NodeSet(bits & !HAS_WIDE_IDS);
        let (operator, [count]) = (VerifyingKey(array(bytes)?), array(bytes)?);
        let members = (0..count).map(|_| Member::take(bytes)).collect::<Option<Vec<Member>>>()?;
        let [count] = array(bytes)?;
        let client = |bytes: &mut &[u8]| {
            let ([id], key, signing_key) =
                (array(bytes)?, PublicKey(array(bytes)?), VerifyingKey(array(bytes)?));
            Some(NativeClient { id: NodeId(id), key, signing_key })
        };
        let clients = (0..count).map(|_| client(bytes)).collect::<Option<Vec<NativeClient>>>()?;
        let [count] =
            if bits & HAS_WIDE_IDS == 0 { [0] } else { array(bytes).filter(|[count]| 0 < *count)? };
        let wide_ids =
            (0..count).map(|_| MemberId::new(u32::from_le_bytes(array(bytes)?))).collect::<Option<_>>()?;
        let (has_roles, faulty) = (faulty & HAS_ROLES != 0, faulty & !HAS_ROLES);
        let mut read =
            Membership { epoch, retired, wide_ids, operator, members, clients, ..Membership::default() };
        if has_roles {
            read.take_roles(bytes)?;
        }
        (read.faulty, read.dealing) = member_dealing::take(bytes, faulty)?;
        read.is_sound().then_some(read)
    }
    /// Returns whether a decoded membership is valid: ids are in range and ascending, no key is used twice,
    /// classical and post-quantum keys are not mixed, and there are at least `3f + 1` members.
    fn is_sound(&self) -> bool {
        let (members, clients) = (&self.members, &self.clients);
        let rises = members.is_sorted_by(|a, b| a.id < b.id) && clients.is_sorted_by(|a, b| a.id < b.id);
        let known = members.iter().all(|m| (1..IDS).contains(&m.id.0) && !self.retired.contains(m.id))
            && clients
                .iter()
                .all(|client| is_client(client.id) && (client.id.0 < 2 * IDS || client.key.0 == [0; 32]));
        // A node can be a member and a client of the same group.
        let is_member = |c: &&NativeClient| {
            members
                .iter()
                .any(|m| m.signing_key == c.signing_key && m.id.0.checked_add(IDS - 1) == Some(c.id.0))
        };
        let others = clients.iter().filter(|client| !is_member(client));
        let signs = members.iter().map(|m| m.signing_key).chain(others.map(|c| c.signing_key));
        let mut keys: Vec<_> = signs.collect();
        let mut links: Vec<_> = members.iter().map(|m| m.key).chain(clients.iter().map(|c| c.key)).collect();
        // Only group 1 lists link keys, and members sign only where some may be Byzantine.
        links.retain(|key| key.0 != [0; 32]);
        keys.retain(|key| 0 < self.faulty || *key != VerifyingKey::default());
        keys.arrange();
        links.arrange();
        let differ = keys.is_sorted_by(|a, b| a < b) && links.is_sorted_by(|a, b| a < b);
        // One classical key would be the weakest link of a post-quantum cluster.
        let is_uniform = links.iter().all(|key| key.is_post_quantum() == self.operator.is_post_quantum());
        let is_held =
            |id: &MemberId| self.nodes().contains(id.position()) || self.retired.contains(id.position());
        let known = known
            && is_uniform
            && self.wide_ids.is_sorted_by(|a, b| a.position() < b.position())
            && self.wide_ids.iter().all(|id| 0 < id.generation() && is_held(id));
        // A membership of epoch 0 is encoded only if the group began with a witness, whose compaction records
        // (`Record::Marker`) hold the membership.
        let is_encoded = 0 < self.epoch || !self.witnesses.is_empty();
        rises && known && differ && is_encoded && 3 * usize::from(self.faulty) < self.members.len()
    }
}

impl Member {
    fn take(bytes: &mut &[u8]) -> Option<Member> {
        let ([id], key, signing_key) = (array(bytes)?, PublicKey(array(bytes)?), VerifyingKey(array(bytes)?));
        let (peer, client, admin) = (text(bytes)?, text(bytes)?, text(bytes)?);
        Some(Member { id: NodeId(id), key, signing_key, peer, client, admin })
    }
}

impl ReconfigRequest {
    /// Returns the request as an unsigned batch from the operator. The origin's incarnation is the requested
    /// epoch, so each epoch has its own sequence numbers.
    pub fn batch(&self, number: u64) -> Batch {
        let origin = Origin { node: OPERATOR, lane: 0, boot: self.membership.epoch };
        let body = Body::new(self.encode().into());
        Batch { origin, sequence: number, min_pending: number, body, ..Batch::default() }
    }
    /// Returns the batch with the operator's signature of [`ReconfigRequest::batch`]. A batch has no field
    /// for the cosignature, so the cosignature is appended to the body.
    pub fn batch_with(&self, number: u64, signature: &HybridSignature) -> Batch {
        let body = Body::new([&self.encode(), signature.cosignature.bytes()].concat().into());
        Batch { signature: signature.classical, body, ..self.batch(number) }
    }
    /// Whether the operator in `keys` has signed a batch for this group.
    pub fn is_signed(batch: &Batch, group: GroupId, keys: &Keyring) -> bool {
        let Some((_, cosignature)) = ReconfigRequest::split(batch.body.bytes()) else { return false };
        let length = batch.body.len() - cosignature.bytes().len();
        let request = Batch { body: Body::new(batch.body.bytes().slice(..length)), ..batch.clone() };
        keys.verify_both(OPERATOR, &signed_batch(group, &request), &batch.signature, &cosignature)
    }
    /// Encodes the request as the body of the operator's batch.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.cluster.0.to_vec();
        out.put_u64_le(self.window);
        out.put_u64_le(self.checkpoint_every);
        self.membership.encode(&mut out);
        out
    }
    /// Decodes a request. Returns `None` if the encoding or the requested membership is invalid.
    pub fn decode(bytes: &[u8]) -> Option<ReconfigRequest> {
        ReconfigRequest::split(bytes).map(|(reconfig, _)| reconfig)
    }
    /// Decodes a request, and the operator's cosignature that may follow it.
    fn split(mut bytes: &[u8]) -> Option<(ReconfigRequest, Cosignature)> {
        let cluster = ClusterId(array(&mut bytes)?);
        let window = u64::from_le_bytes(array(&mut bytes)?);
        let checkpoint_every = u64::from_le_bytes(array(&mut bytes)?);
        let membership = Membership::take(&mut bytes)?;
        let cosignature = Cosignature::of_operator(bytes)?;
        let whole = 0 < checkpoint_every && (window == 0 || !membership.has_roles());
        whole.then_some((ReconfigRequest { cluster, window, checkpoint_every, membership }, cosignature))
    }
    /// Returns the last slot of the old epoch, if the request is ordered at `slot`: the first checkpoint that
    /// is at least a whole window later. The window of a replica that has not executed the request ends below
    /// that slot, so no replica takes part in a later slot without knowing of the change.
    fn boundary(&self, slot: Slot) -> Option<Slot> {
        slot.0.checked_add(self.window)?.checked_next_multiple_of(self.checkpoint_every).map(Slot)
    }
}

impl Signed {
    /// Signs a request for a group of the cluster that the request names.
    pub fn new(reconfig: &ReconfigRequest, number: u64, group: GroupId, key: &SigningKey) -> Signed {
        Signed::with(reconfig, number, &key.sign_hybrid(&signed_batch(group, &reconfig.batch(number))))
    }
    /// Combines a request with the operator's signature of its batch.
    pub fn with(reconfig: &ReconfigRequest, number: u64, signature: &HybridSignature) -> Signed {
        let batch = reconfig.batch_with(number, signature);
        Signed { number, signature: batch.signature, reconfig: batch.body.bytes().to_vec() }
    }
    /// A request without a signature, for a protocol that needs none.
    pub fn unsigned(reconfig: &ReconfigRequest, number: u64) -> Signed {
        Signed { number, signature: Signature::default(), reconfig: reconfig.encode() }
    }
    /// Encodes the number, the signature and the request.
    pub fn bytes(&self) -> Vec<u8> {
        let mut out = self.number.to_le_bytes().to_vec();
        out.put_slice(&self.signature.0);
        out.put_slice(&self.reconfig);
        out
    }
    /// Decodes a submitted request into its batch. Returns `None` if the bytes are not a valid request. It
    /// does not verify the signature.
    pub fn decode(mut bytes: &[u8]) -> Option<Batch> {
        let number = u64::from_le_bytes(array(&mut bytes)?);
        let classical = Signature(array(&mut bytes)?);
        let (reconfig, cosignature) = ReconfigRequest::split(bytes)?;
        let batch = reconfig.batch_with(number, &HybridSignature { classical, cosignature });
        // Require the canonical encoding, so that the signed bytes are exactly the bytes that were sent.
        (*batch.body.bytes() == *bytes).then_some(batch)
    }
}

impl Members {
    /// The state in which `membership` is in force above `slot`.
    pub fn at(slot: Slot, membership: Membership) -> Members {
        Members { now: Some((slot, membership)), next: None }
    }
    /// Returns the epoch that is in force after the applied entries.
    pub fn epoch(&self) -> u64 {
        self.now.as_ref().map_or(0, |(_, now)| now.epoch)
    }
    /// Returns the current membership and the slot above which it is in force. `None` in epoch 0.
    pub fn now(&self) -> Option<&(Slot, Membership)> {
        self.now.as_ref()
    }
    /// Returns the pending membership and the last slot before it, if there is one.
    pub fn next(&self) -> Option<&(Slot, Membership)> {
        self.next.as_ref()
    }
    /// Returns whether the membership has never been changed.
    pub fn is_empty(&self) -> bool {
        *self == Members::default()
    }
    /// Applies the operator's batch at `slot`, and returns whether it has an effect. It has none if it is not
    /// for the next epoch, if another change is pending, or if it reuses the id of a node that has left.
    pub fn reconfigure(&mut self, slot: Slot, body: &[u8]) -> bool {
        let Some(reconfig) = ReconfigRequest::decode(body) else { return false };
        let Some(boundary) = reconfig.boundary(slot) else { return false };
        let next = reconfig.membership;
        let keeps_ids = self.now.as_ref().is_none_or(|(_, now)| now.reused_by(&next).is_none());
        let follows = next.epoch == self.epoch() + 1 && keeps_ids;
        let takes_effect = self.next.is_none() && follows;
        if takes_effect {
            self.next = Some((boundary, next));
        }
        takes_effect
    }
    /// Returns the positions whose deduplication sessions must be forgotten after `slot`, because other nodes
    /// take those positions over. Call it before `reach`.
    ///
    /// A session records the newest incarnation (run of the process) of its node. If it were kept, a
    /// Byzantine previous holder could have left an incarnation so high that all batches of its successor
    /// count as stale. Forgetting it is safe: the previous holder's keys were revoked an epoch ago, so none
    /// of its batches can be ordered again.
    ///
    /// In a group whose clients are nodes, a node can return with the same key, and its old batches must
    /// remain duplicates. There the result is the positions that have no key in the next epoch. Every
    /// position passes through such an epoch before it gets a new holder.
    pub fn taken_over_after(&self, slot: Slot) -> NodeSet {
        match (&self.now, &self.next) {
            (_, Some((boundary, next))) if *boundary == slot && next.has_nodes_as_clients() => {
                let has_key =
                    |node: &NodeId| next.clients.iter().any(|client| client.id == client_position(*node));
                (1..IDS).map(NodeId).filter(|node| !has_key(node)).collect::<NodeSet>().without(next.nodes())
            }
            (Some((_, now)), Some((boundary, next))) if *boundary == slot => {
                NodeSet(now.retired.0 & next.nodes().0)
            }
            _ => NodeSet::default(),
        }
    }
    /// The ids under which the holders of these positions send batches. Call it before `reach`.
    pub fn origins_at(&self, positions: NodeSet) -> impl Iterator<Item = NodeId> + use<> {
        let has_clients = self.next.as_ref().is_some_and(|(_, next)| next.has_nodes_as_clients());
        let clients = if has_clients { positions } else { NodeSet::default() };
        positions.iter().chain(clients.iter().map(client_position))
    }
    /// Records that all entries up to `slot` have been applied. Returns whether a new epoch begins above it.
    pub fn reach(&mut self, slot: Slot) -> bool {
        let begins = self.next.as_ref().is_some_and(|(boundary, _)| *boundary == slot);
        if begins {
            self.now = self.next.take();
        }
        begins
    }
    /// Appends the encoding, which is empty if the membership has never been changed.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        if self.is_empty() {
            return;
        }
        for one in [&self.now, &self.next] {
            out.put_u8(one.is_some().into());
            if let Some((slot, membership)) = one {
                let mut bytes = Vec::new();
                membership.encode(&mut bytes);
                out.put_u64_le(slot.0);
                out.put_u32_le(bytes.len() as u32);
                out.put_slice(&bytes);
            }
        }
    }
    /// Returns the encoding in a new vector.
    pub fn bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode(&mut out);
        out
    }
    /// Decodes the result of `encode`.
    pub fn decode(mut bytes: &[u8]) -> Option<Members> {
        if bytes.is_empty() {
            return Some(Members::default());
        }
        let mut one = || -> Option<Option<(Slot, Membership)>> {
            let [is_there] = array(&mut bytes)?;
            if is_there == 0 {
                return Some(None);
            }
            let slot = Slot(u64::from_le_bytes(array(&mut bytes)?));
            let length = u32::from_le_bytes(array(&mut bytes)?) as usize;
            let (mut membership, rest) = bytes.split_at_checked(length)?;
            bytes = rest;
            let read = Membership::take(&mut membership)?;
            (is_there == 1 && membership.is_empty()).then_some(Some((slot, read)))
        };
        let members = Members { now: one()?, next: one()? };
        let rises = members.next.as_ref().is_none_or(|(_, next)| next.epoch == members.epoch() + 1);
        (bytes.is_empty() && rises && !members.is_empty()).then_some(members)
    }
}

/// Reads `N` bytes from the start of `bytes`, and advances past them.
pub fn array<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (head, rest) = bytes.split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*head)
}

/// Reads a UTF-8 string with a one-byte length, and advances past it.
pub fn text(bytes: &mut &[u8]) -> Option<String> {
    let [length] = array(bytes)?;
    let (text, rest) = bytes.split_at_checked(length.into())?;
    *bytes = rest;
    String::from_utf8(text.to_vec()).ok()
}

/// The id under which a node sends batches to a group without using a replica of its own. The group treats it as a native client.
pub fn client_position(node: NodeId) -> NodeId {
    NodeId(node.0 + NODES_MAX as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn membership(epoch: u64, ids: impl IntoIterator<Item = u8>, retired: u64) -> Membership {
        let member = |id| Member {
            peer: format!("10.0.0.{id}:7300"),
            admin: "a".repeat(usize::from(id)),
            ..Member::modelled(NodeId(id), VerifyingKey([id; 32]))
        };
        let members = ids.into_iter().map(member).collect();
        let client = |id| NativeClient {
            id: NodeId(id),
            key: PublicKey([id; 32]),
            signing_key: VerifyingKey([id; 32]),
        };
        let (retired, clients) = (NodeSet(retired), [64, 127].map(client).into());
        let operator = VerifyingKey([9; 32]);
        Membership { epoch, faulty: 1, retired, operator, members, clients, ..Membership::default() }
    }

    /// `now` with its lowest id replaced by the next free one.
    fn replaced(now: &Membership) -> Membership {
        let mut next = Membership { epoch: now.epoch + 1, ..now.clone() };
        let id = now.next_id().expect("positions are vacant");
        let oldest = now.nodes().iter().min_by_key(|position| now.id_at(*position)).expect("members");
        next.members.retain(|member| member.id != oldest);
        next.retired.insert(oldest);
        next.admit(id, membership(1, [id.position().0], 0).members.remove(0));
        next
    }
    fn reconfig_to(membership: &Membership) -> Vec<u8> {
        ReconfigRequest {
            cluster: ClusterId([1; 16]),
            window: 0,
            checkpoint_every: 1,
            membership: membership.clone(),
        }
        .encode()
    }

    #[test]
    fn nodes_can_be_replaced_without_end_and_no_id_returns() {
        let (mut state, mut now, mut taken_over) = (Members::default(), membership(0, 1..=4, 0), 0);
        now.clients.clear();
        for slot in (1..=200).map(Slot) {
            let next = replaced(&now);
            assert!(state.reconfigure(slot, &reconfig_to(&next)));
            taken_over += state.taken_over_after(slot).len();
            assert!(state.reach(slot));
            assert_eq!(Members::decode(&state.bytes()), Some(state.clone()));
            now = next;
        }
        let ids: Vec<u32> = now.nodes().iter().map(|position| now.id_at(position).get()).collect();
        assert_eq!((ids, taken_over), (vec![201, 202, 203, 204], 204 - 63));
        let is_free = |id| now.is_free(MemberId::new(id).expect("not 0"));
        assert_eq!([200, 137, 201, 264, 205, 263].map(is_free), [false, false, false, false, true, true]);
        let mut refuses = |change: &dyn Fn(&mut Membership)| {
            let mut next = replaced(&now);
            change(&mut next);
            ReconfigRequest::decode(&reconfig_to(&next)).is_some()
                && !state.reconfigure(Slot(201), &reconfig_to(&next))
        };
        let rename = |from: u32, to: u32| {
            move |next: &mut Membership| {
                next.wide_ids
                    .iter_mut()
                    .filter(|id| id.get() == from)
                    .for_each(|id| *id = MemberId::new(to).expect("not 0"));
            }
        };
        assert!(refuses(&rename(205, 142)), "a former member returns");
        assert!(refuses(&rename(204, 267)), "a member changes its id");
        assert!(refuses(&rename(200, 137)), "a former member is forgotten");
    }

    #[test]
    fn the_stored_form_with_wide_ids_stays_readable() {
        let bytes = crate::base::hex::from_hex(include_str!("membership_with_wide_ids.hex").trim())
            .expect("hexadecimal");
        let mut expected = membership(7, 1..=3, 0b11_0000);
        expected.admit(MemberId::new(67).expect("not 0"), membership(1, [4], 0).members.remove(0));
        let mut encoded = Vec::new();
        expected.encode(&mut encoded);
        assert_eq!(crate::base::hex::to_hex(&encoded), crate::base::hex::to_hex(&bytes));
        assert_eq!(Membership::take(&mut &bytes[..]), Some(expected));
    }
    fn reconfig(membership: Membership) -> Vec<u8> {
        ReconfigRequest { cluster: ClusterId([7; 16]), window: 8, checkpoint_every: 4, membership }.encode()
    }

    #[test]
    fn a_reconfiguration_takes_effect_at_the_first_checkpoint_a_window_above_its_slot() {
        let mut members = Members::default();
        let first = membership(1, 1..=5, 0);
        assert!(members.reconfigure(Slot(5), &reconfig(first.clone())));
        assert_eq!((members.epoch(), members.next()), (0, Some(&(Slot(16), first.clone()))));
        assert!(!members.reach(Slot(15)) && members.reach(Slot(16)) && !members.reach(Slot(16)));
        assert_eq!((members.now(), members.next()), (Some(&(Slot(16), first)), None));
        assert!(
            members.reconfigure(Slot(20), &reconfig(membership(2, 1..=4, 1 << 5))),
            "20 + 8 is a checkpoint"
        );
        assert_eq!(members.next().map(|(slot, _)| *slot), Some(Slot(28)));
    }

    #[test]
    fn reconfigurations_apply_one_at_a_time_in_order_and_reuse_no_id() {
        let mut members = Members::default();
        let refused = |members: &mut Members, membership| {
            let before = members.clone();
            assert!(!members.reconfigure(Slot(30), &reconfig(membership)));
            assert_eq!(*members, before);
        };
        refused(&mut members, membership(2, 1..=4, 0));
        assert!(members.reconfigure(Slot(1), &reconfig(membership(1, 1..=4, 0))));
        refused(&mut members, membership(1, 1..=4, 0));
        refused(&mut members, membership(2, 1..=4, 0));
        members.reach(Slot(12));
        refused(&mut members, membership(1, 1..=4, 0));
        refused(&mut members, membership(2, 2..=5, 0));
        assert!(members.reconfigure(Slot(30), &reconfig(membership(2, 2..=5, 1 << 1))));
        members.reach(Slot(40));
        refused(&mut members, membership(3, 2..=5, 0));
        refused(&mut members, membership(3, 1..=5, 1 << 1));
    }

    #[test]
    fn invalid_memberships_are_not_decoded() {
        let sound = membership(1, 1..=4, 0);
        assert!(ReconfigRequest::decode(&reconfig(sound.clone())).is_some());
        let bad = |change: &dyn Fn(&mut Membership)| {
            let mut bad = sound.clone();
            change(&mut bad);
            assert_eq!(ReconfigRequest::decode(&reconfig(bad)), None);
        };
        bad(&|m| m.faulty = 2);
        bad(&|m| m.members.swap(0, 1));
        bad(&|m| m.members[3].id = NodeId(64));
        bad(&|m| m.members[0].id = NodeId(0));
        bad(&|m| m.members[2].signing_key = m.members[1].signing_key);
        bad(&|m| m.members[2].key = m.members[1].key);
        bad(&|m| m.retired = NodeSet(1 << 3));
        bad(&|m| m.clients.swap(0, 1));
        bad(&|m| m.clients[0].id = NodeId(63));
        bad(&|m| m.clients[1].id = OPERATOR);
        bad(&|m| m.clients[1].signing_key = m.members[1].signing_key);
        bad(&|m| m.members.clear());
        bad(&|m| m.epoch = 0);
    }

    #[test]
    fn a_signed_request_is_decoded_only_in_its_canonical_form() {
        let (key, number) = (SigningKey::from_entropy([3; 32]), 77);
        let membership = membership(4, 1..=4, 0);
        let reconfig =
            ReconfigRequest { cluster: ClusterId([7; 16]), window: 8, checkpoint_every: 4, membership };
        let bytes = Signed::new(&reconfig, number, GroupId(1), &key).bytes();
        let batch = Signed::decode(&bytes).expect("it is whole");
        assert_eq!((batch.origin.node, batch.origin.boot, batch.sequence), (OPERATOR, 4, number));
        assert_eq!(ReconfigRequest::decode(batch.body.bytes()), Some(reconfig));
        let ring = crate::crypto::Keyring::new(key.clone(), [(OPERATOR, key.public())]);
        let holds =
            |group, batch: &Batch| ring.verify(OPERATOR, &signed_batch(group, batch), &batch.signature);
        assert!(holds(GroupId(1), &batch) && !holds(GroupId(2), &batch));
        assert!((0..bytes.len()).all(|end| Signed::decode(&bytes[..end]).is_none()));
        for at in 0..bytes.len() {
            let mut bad = bytes.clone();
            bad[at] ^= 1;
            assert!(Signed::decode(&bad).is_none_or(|batch| !holds(GroupId(1), &batch)), "byte {at}");
        }
    }

    #[test]
    fn members_round_trip_and_every_truncation_is_refused() {
        let mut members = Members::default();
        assert_eq!((members.bytes(), Members::decode(&[])), (Vec::new(), Some(Members::default())));
        members.reconfigure(Slot(1), &reconfig(membership(1, 1..=4, 0)));
        assert_eq!(Members::decode(&members.bytes()), Some(members.clone()));
        members.reach(Slot(12));
        members.reconfigure(Slot(13), &reconfig(membership(2, 1..=7, 0)));
        let bytes = members.bytes();
        assert!(bytes.len() <= STATE_BYTES_MAX);
        assert_eq!(Members::decode(&bytes), Some(members));
        assert!((1..bytes.len()).all(|end| Members::decode(&bytes[..end]).is_none()));
    }
}
