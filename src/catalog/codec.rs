//! The binary encoding of a [`Catalog`]. All integers are little endian.
//!
//! ```text
//! catalog   "QUOCAT01" · cluster 16 · version u64 · next group u32 · classes u16 · class... · optional signature 64
//!           · in a post-quantum cluster, its cosignature
//!           "QUOCAT02" has `moves` before the signature. It is written only if `moves` holds anything
//!           "QUOCAT03" has `moves`, then the nodes' regions and each class's locality (see `regions`). It is written only with regions
//!           "QUOCAT04" has all that, then `sections`. It is written only if there is one
//! moves     nodes changed u64 · ids (departed) · placements u16 · (placement · classes u16 · first group u32...)...
//! placement hosts u8 · (node id u32 · member id u32)... · members (current) · 0 u8, or 1 u8 and members (target)
//! members   epoch u64 · faulty u8 · members u64 · learners u64 · witnesses u64 · retired u64 · ids (wide) · keys · dealing
//! ids       count u8 · id u32...              keys       count u8 · (node u8 · key 32)...
//! class     name · protocol · prefix · first group u32 · partitions u32 · members u64 · faulty u8 · optional quota u64 · level u64
//!           · keys · optional operator 32 · state u8 · dealing · era
//! era       if bit 7 of `state` is set: number u32 · epoch u64 · retired u64 · ids (wide) · 0 u8, or 1 u8, class and locality (previous)
//! dealing   if bit 6 of `faulty` is set: length u16 · bytes
//! text      length u8 · UTF-8                 optional   0 u8, or 1 u8 and the value
//! ```
//!
//! An *era* is the period between two protocol switches of a class. A *dealing* is a set of threshold key
//! shares. A *move* changes a class's members, and its *placement* has the nodes that host it and its current
//! and target members. A *wide id* is a node's full 32-bit id, which unlike its position is never reused.
//!
//! `put` functions append an encoding. `take` functions decode from the front of a slice, and return `None`
//! for malformed bytes.

use super::regions::Locality;
use super::sections::Sections;
use super::switch::{Era, GROUP_IDS_END};
use super::{
    CATALOG_BYTES_MAX, Catalog, Class, ClassState, Configuration, GROUPS_MAX, Host, Placement, SLOTS,
};
use bytes::BufMut;
use quorate_consensus::ProtocolKind;
use quorate_core::base::{Digest, GROUP_ONE, GroupId, NodeId, NodeSet, SortedMap, SortedSet};
use quorate_core::crypto::{
    ClusterId, Cosignature, HybridSignature, Signature, SigningKey, VerifyingKey, joint,
};
use quorate_core::wire::member_dealing;
use quorate_core::wire::members::{MemberId, array, text};
use std::sync::Arc;

const MAGIC: [u8; 8] = *b"QUOCAT01";
const MAGIC_WITH_MOVES: [u8; 8] = *b"QUOCAT02";
const MAGIC_WITH_REGIONS: [u8; 8] = *b"QUOCAT03";
const MAGIC_WITH_SECTIONS: [u8; 8] = *b"QUOCAT04";
/// The bit of the encoded state that announces an era.
const HAS_ERA: u8 = 0x80;
const STATES: [ClassState; 3] = [ClassState::Creating, ClassState::Active, ClassState::Dropping];

impl Catalog {
    /// Encodes the catalog, with its signature.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.content();
        put_optional(&mut out, self.signature.as_ref().map(|signature| signature.classical.0));
        self.signature.iter().for_each(|signature| out.put_slice(signature.cosignature.bytes()));
        out
    }

    /// Reads a catalog from untrusted bytes. `None` if they are malformed or break an invariant. The signature is not verified.
    pub fn decode(mut bytes: &[u8]) -> Option<Catalog> {
        let (whole, bytes) = (bytes, &mut bytes);
        let magic = array(bytes)?;
        if CATALOG_BYTES_MAX < whole.len() || !(MAGIC..=MAGIC_WITH_SECTIONS).contains(&magic) {
            return None;
        }
        let (cluster, version) = (ClusterId(array(bytes)?), u64::from_le_bytes(array(bytes)?));
        let next_group = GroupId(u32::from_le_bytes(array(bytes)?));
        let count = u16::from_le_bytes(array(bytes)?);
        let classes = (0..count).map(|_| Class::take(bytes, true)).collect::<Option<Vec<Class>>>()?;
        let mut catalog = Catalog::new(cluster, version, next_group, classes);
        if magic != MAGIC {
            catalog.take_moves(bytes)?;
        }
        if MAGIC_WITH_REGIONS <= magic {
            catalog.take_regions(bytes)?;
        }
        if magic == MAGIC_WITH_SECTIONS {
            catalog.sections = Sections::take(bytes)?;
        }
        if let Some(classical) = take_optional(bytes)?.map(Signature) {
            let cosignature = Cosignature::of_operator(std::mem::take(bytes))?;
            catalog.signature = Some(HybridSignature { classical, cosignature });
        }
        // A catalog has one encoding, so what is signed is what was sent.
        let is_canonical = || magic == MAGIC || catalog.encode() == whole;
        (bytes.is_empty() && catalog.is_valid() && is_canonical()).then_some(catalog)
    }

    /// The digest of everything but the signature.
    pub fn digest(&self) -> Digest {
        let content = match self.sections.rotations.without_joint_signatures() {
            Some(rotations) => {
                Catalog { sections: Sections { rotations, ..self.sections.clone() }, ..self.clone() }
                    .content()
            }
            None => self.content(),
        };
        Digest(blake3::derive_key("quorate v1 catalog", &content))
    }
    /// Adds the operator's signature.
    pub fn sign(&mut self, operator: &SigningKey) {
        self.signature = Some(operator.sign_hybrid(&self.digest().0));
    }
    /// Whether the catalog carries a valid signature of `operator`, or of the key that has replaced it.
    pub fn is_signed_by(&self, operator: VerifyingKey) -> bool {
        self.signature
            .as_ref()
            .is_some_and(|signature| signature.is_by(self.operator_after(operator), &self.digest().0))
            && self.sections.rotations.has_valid_joint_signatures(self.cluster)
    }
    /// The length of its encoding once it is signed. It must not be signed yet.
    pub fn signed_len(&self) -> usize {
        let joint =
            if self.sections.governance == Default::default() { 0 } else { joint::SIGNATURE_BYTES_MAX };
        self.encode().len() + HybridSignature::size(self.default_class().is_post_quantum()) + joint
    }

    fn content(&self) -> Vec<u8> {
        let has_moves = self.nodes_changed != 0 || !self.departed.is_empty() || !self.placements.is_empty();
        let magic = match () {
            _ if self.sections != Sections::default() => MAGIC_WITH_SECTIONS,
            _ if self.has_regions() => MAGIC_WITH_REGIONS,
            _ if has_moves => MAGIC_WITH_MOVES,
            _ => MAGIC,
        };
        let mut out = magic.to_vec();
        out.put_slice(&self.cluster.0);
        out.put_u64_le(self.version);
        out.put_u32_le(self.next_group.0);
        out.put_u16_le(self.classes.len() as u16);
        self.classes.iter().for_each(|class| class.put(&mut out));
        if magic != MAGIC {
            self.put_moves(&mut out);
        }
        if MAGIC_WITH_REGIONS <= magic {
            self.put_regions(&mut out);
        }
        if magic == MAGIC_WITH_SECTIONS {
            self.sections.put(&mut out);
        }
        out
    }

    /// Encodes the departed nodes and the placements. Classes on the same nodes move together, so each
    /// distinct placement is written once, with the list of its classes.
    fn put_moves(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.nodes_changed);
        put_ids(out, &self.departed);
        let mut classes_by_placement: SortedMap<Vec<u8>, Vec<GroupId>> = SortedMap::new();
        for (class, placement) in &self.placements {
            classes_by_placement.entry(placement.encode()).or_default().push(*class);
        }
        out.put_u16_le(classes_by_placement.len() as u16);
        for (placement, classes) in classes_by_placement {
            out.put_slice(&placement);
            out.put_u16_le(classes.len() as u16);
            classes.iter().for_each(|class| out.put_u32_le(class.0));
        }
    }

    fn take_moves(&mut self, bytes: &mut &[u8]) -> Option<()> {
        (self.nodes_changed, self.departed) = (u64::from_le_bytes(array(bytes)?), take_ids(bytes)?);
        for _ in 0..u16::from_le_bytes(array(bytes)?) {
            let placement = Arc::new(Placement::take(bytes)?);
            for _ in 0..u16::from_le_bytes(array(bytes)?) {
                self.placements.insert(GroupId(u32::from_le_bytes(array(bytes)?)), placement.clone());
            }
        }
        Some(())
    }

    /// Checks the invariants across classes: their order, group ids, unique names and prefixes, and
    /// placements.
    fn is_valid(&self) -> bool {
        let classes = &self.classes;
        let is_default = |class: &Class| {
            (class.first_group, class.state) == (GROUP_ONE, ClassState::Active) && class.prefix.is_empty()
        };
        let is_unique = |of: fn(&Class) -> &String| {
            let owners =
                Vec::from_iter(self.runs().map(|sets| &sets[0]).filter(|set| self.is_owner(set)).map(of));
            owners.iter().collect::<SortedSet<_>>().len() == owners.len()
        };
        let is_placed = |(first, placement): (&GroupId, &Arc<Placement>)| {
            let class = classes.binary_search_by_key(first, |class| class.first_group);
            class.is_ok_and(|index| placement.is_valid(&classes[index]))
        };
        classes.first().is_some_and(is_default)
            && classes.is_sorted_by(|a, b| a.ids().end <= b.first_group.0)
            && classes.iter().all(|class| class.ids().end <= self.next_group.0)
            && classes.iter().map(|class| class.partitions).sum::<u32>() <= GROUPS_MAX
            && self.runs().all(super::sets::fit_together)
            && self.resize().is_none_or(|resize| resize.is_valid(self))
            && classes.iter().all(|class| !class.prefix.is_empty() || class.state == ClassState::Active)
            && is_unique(|class| &class.name)
            && is_unique(|class| &class.prefix)
            && self.departed.is_sorted_by(|a, b| a.position() < b.position())
            && self.placements.iter().all(is_placed)
    }
}

impl Class {
    /// Whether its cluster has post-quantum keys.
    pub fn is_post_quantum(&self) -> bool {
        self.operator.is_some_and(|key| key.is_post_quantum())
    }

    fn put(&self, out: &mut Vec<u8>) {
        for text in [&self.name[..], self.protocol.name(), &self.prefix] {
            out.put_u8(text.len() as u8);
            out.put_slice(text.as_bytes());
        }
        out.put_u32_le(self.first_group.0);
        out.put_u32_le(self.partitions);
        out.put_u64_le(self.members.0);
        out.put_u8(member_dealing::flagged(self.faulty, self.dealing.as_ref()));
        put_optional(out, self.memory_max.map(u64::to_le_bytes));
        out.put_u64_le(self.level);
        put_keys(out, &self.keys);
        put_optional(out, self.operator.map(|key| key.0));
        out.put_u8(self.state as u8 | if 0 < self.era.number { HAS_ERA } else { 0 });
        member_dealing::put(out, self.dealing.as_ref());
        if 0 < self.era.number {
            self.era.put(out);
        }
    }

    /// Decodes a class. `may_be_switching` allows it to contain its previous era's class, which cannot
    /// contain a further one.
    fn take(bytes: &mut &[u8], may_be_switching: bool) -> Option<Class> {
        let (name, protocol, prefix) = (text(bytes)?, ProtocolKind::named(&text(bytes)?)?, text(bytes)?);
        let first_group = GroupId(u32::from_le_bytes(array(bytes)?));
        let partitions = u32::from_le_bytes(array(bytes)?);
        let (members, [faulty]) = (NodeSet(u64::from_le_bytes(array(bytes)?)), array(bytes)?);
        let memory_max = take_optional(bytes)?.map(u64::from_le_bytes);
        let (level, keys) = (u64::from_le_bytes(array(bytes)?), take_keys(bytes)?);
        let operator = take_optional(bytes)?.map(VerifyingKey);
        let [flagged] = array(bytes)?;
        let state = *STATES.get(usize::from(flagged & !HAS_ERA))?;
        let (faulty, dealing) = member_dealing::take(bytes, faulty)?;
        let era = if flagged & HAS_ERA == 0 { Era::default() } else { Era::take(bytes, may_be_switching)? };
        let class = Class {
            name,
            protocol,
            prefix,
            first_group,
            partitions,
            members,
            faulty,
            memory_max,
            level,
            keys,
            operator,
            dealing,
            state,
            locality: Locality::default(),
            era,
        };
        class.is_valid().then_some(class)
    }

    fn is_valid(&self) -> bool {
        (1..=u32::from(SLOTS)).contains(&self.partitions)
            && self.first_group.0.checked_add(self.partitions).is_some_and(|end| end <= GROUP_IDS_END)
            && (self.era.number == 0 || self.first_group != GROUP_ONE)
            && self.era.previous.iter().all(|previous| {
                previous.era.number == self.era.number - 1 && self.has_switched_from(previous)
            })
            && self.memory_max.is_none_or(|bytes| u32::try_from(bytes.div_ceil(1 << 20)).is_ok())
            && Configuration::initial(self).is_valid(self)
    }
}

impl Era {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u32_le(self.number);
        out.put_u64_le(self.epoch);
        out.put_u64_le(self.retired.0);
        put_ids(out, &self.wide_ids);
        out.put_u8(self.previous.is_some().into());
        if let Some(previous) = &self.previous {
            previous.put(out);
            previous.locality.put(out);
        }
    }

    fn take(bytes: &mut &[u8], may_be_switching: bool) -> Option<Era> {
        let (number, epoch) = (u32::from_le_bytes(array(bytes)?), u64::from_le_bytes(array(bytes)?));
        let (retired, wide_ids) = (NodeSet(u64::from_le_bytes(array(bytes)?)), take_ids(bytes)?);
        let previous = match take_optional::<0>(bytes)? {
            None => None,
            Some([]) if !may_be_switching => return None,
            Some([]) => {
                let class = Class::take(bytes, false)?;
                Some(Arc::new(Class { locality: Locality::take(bytes)?, ..class }))
            }
        };
        // Each switch begins an epoch.
        let is_valid = 0 < number && u64::from(number) <= epoch && epoch < u32::MAX.into();
        is_valid.then_some(Era { number, epoch, retired, wide_ids, previous })
    }
}

impl Placement {
    fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.hosts.len() as u8];
        self.hosts.iter().flat_map(|host| [host.node, host.member]).for_each(|id| out.put_u32_le(id.get()));
        self.current.put(&mut out);
        out.put_u8(self.target.is_some().into());
        self.target.iter().for_each(|target| target.put(&mut out));
        out
    }

    fn take(bytes: &mut &[u8]) -> Option<Placement> {
        let [count] = array(bytes)?;
        let host = |bytes: &mut &[u8]| Some(Host { node: take_id(bytes)?, member: take_id(bytes)? });
        let hosts = (0..count).map(|_| host(bytes)).collect::<Option<_>>()?;
        let current = Configuration::take(bytes)?;
        let target = match take_optional::<0>(bytes)? {
            Some([]) => Some(Configuration::take(bytes)?),
            None => None,
        };
        Some(Placement { hosts, current, target })
    }
}

impl Configuration {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.epoch);
        out.put_u8(member_dealing::flagged(self.faulty, self.dealing.as_ref()));
        [self.members, self.learners, self.witnesses, self.retired]
            .iter()
            .for_each(|set| out.put_u64_le(set.0));
        put_ids(out, &self.wide_ids);
        put_keys(out, &self.keys);
        member_dealing::put(out, self.dealing.as_ref());
    }

    fn take(bytes: &mut &[u8]) -> Option<Configuration> {
        let (epoch, [faulty]) = (u64::from_le_bytes(array(bytes)?), array(bytes)?);
        let mut set = || array(bytes).map(|bits| NodeSet(u64::from_le_bytes(bits)));
        let (members, learners, witnesses, retired) = (set()?, set()?, set()?, set()?);
        let (wide_ids, keys) = (take_ids(bytes)?, take_keys(bytes)?);
        let (faulty, dealing) = member_dealing::take(bytes, faulty)?;
        // The epoch shares a 64-bit integer with the view number, and the next epoch must fit too.
        (epoch < u32::MAX.into()).then_some(Configuration {
            epoch,
            faulty,
            members,
            learners,
            witnesses,
            retired,
            wide_ids,
            keys,
            dealing,
        })
    }
}

fn put_ids(out: &mut Vec<u8>, ids: &[MemberId]) {
    out.put_u8(ids.len() as u8);
    ids.iter().for_each(|id| out.put_u32_le(id.get()));
}

pub(super) fn take_id(bytes: &mut &[u8]) -> Option<MemberId> {
    MemberId::new(u32::from_le_bytes(array(bytes)?))
}

fn take_ids(bytes: &mut &[u8]) -> Option<Vec<MemberId>> {
    let [count] = array(bytes)?;
    (0..count).map(|_| take_id(bytes)).collect()
}

fn put_keys(out: &mut Vec<u8>, keys: &[(NodeId, VerifyingKey)]) {
    out.put_u8(keys.len() as u8);
    for (node, key) in keys {
        out.put_u8(node.0);
        out.put_slice(&key.0);
    }
}

fn take_keys(bytes: &mut &[u8]) -> Option<Vec<(NodeId, VerifyingKey)>> {
    let [count] = array(bytes)?;
    (0..count).map(|_| Some((NodeId(array::<1>(bytes)?[0]), VerifyingKey(array(bytes)?)))).collect()
}

pub(super) fn put_optional<const N: usize>(out: &mut Vec<u8>, value: Option<[u8; N]>) {
    out.put_u8(value.is_some().into());
    out.extend(value.into_iter().flatten());
}

pub(super) fn take_optional<const N: usize>(bytes: &mut &[u8]) -> Option<Option<[u8; N]>> {
    match array(bytes)? {
        [0] => Some(None),
        [1] => Some(Some(array(bytes)?)),
        _ => None,
    }
}
