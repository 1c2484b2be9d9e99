//! The bytes of a [`Catalog`]. All integers are little endian.
//!
//! ```text
//! catalog   "QUOCAT01" · cluster 16 · version u64 · next group u32 · classes u16 · class... · optional signature 64
//! class     name · protocol · prefix · first group u32 · partitions u32 · members u64 · faulty u8 · optional quota u64 · level u64
//!           · keys u8 · (node u8 · key 32)... · optional operator 32 · state u8
//! text      length u8 · UTF-8                 optional   0 u8, or 1 u8 and the value
//! ```

use super::{CATALOG_BYTES_MAX, Catalog, Class, ClassState, GROUPS_MAX, SLOTS};
use crate::base::{Digest, GROUP_ONE, GroupId, NodeId, NodeSet};
use crate::crypto::{ClusterId, Keyring, Signature, SigningKey, VerifyingKey};
use crate::limits::NODES_MAX;
use crate::protocol::ProtocolKind;
use crate::wire::members::{OPERATOR, array, text};
use bytes::BufMut;
use std::collections::BTreeSet;

const MAGIC: [u8; 8] = *b"QUOCAT01";
const STATES: [ClassState; 3] = [ClassState::Creating, ClassState::Active, ClassState::Dropping];

impl Catalog {
    /// Its bytes, with the signature.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.content();
        put_optional(&mut out, self.signature.map(|signature| signature.0));
        out
    }

    /// Reads a catalog from untrusted bytes. `None` if they are malformed or break an invariant. The signature is not verified.
    pub fn decode(mut bytes: &[u8]) -> Option<Catalog> {
        let bytes = &mut bytes;
        if CATALOG_BYTES_MAX < bytes.len() || array(bytes)? != MAGIC {
            return None;
        }
        let (cluster, version) = (ClusterId(array(bytes)?), u64::from_le_bytes(array(bytes)?));
        let next_group = GroupId(u32::from_le_bytes(array(bytes)?));
        let count = u16::from_le_bytes(array(bytes)?);
        let classes = (0..count).map(|_| Class::take(bytes)).collect::<Option<Vec<Class>>>()?;
        let signature = take_optional(bytes)?.map(Signature);
        let catalog = Catalog { cluster, version, next_group, classes, signature };
        (bytes.is_empty() && catalog.is_valid()).then_some(catalog)
    }

    /// The digest of everything but the signature.
    pub fn digest(&self) -> Digest {
        Digest(blake3::derive_key("quorate v1 catalog", &self.content()))
    }
    /// Adds the operator's signature.
    pub fn sign(&mut self, operator: &SigningKey) {
        self.signature = Some(operator.sign(&self.digest().0));
    }
    /// Whether it carries a valid signature of `operator`.
    pub fn is_signed_by(&self, operator: VerifyingKey) -> bool {
        let keys = Keyring::checking([(OPERATOR, operator)]);
        self.signature.is_some_and(|signature| keys.verify(OPERATOR, &self.digest().0, &signature))
    }

    fn content(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.put_slice(&self.cluster.0);
        out.put_u64_le(self.version);
        out.put_u32_le(self.next_group.0);
        out.put_u16_le(self.classes.len() as u16);
        self.classes.iter().for_each(|class| class.put(&mut out));
        out
    }

    fn is_valid(&self) -> bool {
        let classes = &self.classes;
        let is_default = |class: &Class| {
            (class.first_group, class.state) == (GROUP_ONE, ClassState::Active) && class.prefix.is_empty()
        };
        let is_unique = |of: fn(&Class) -> &String| {
            classes.iter().map(of).collect::<BTreeSet<_>>().len() == classes.len()
        };
        classes.first().is_some_and(is_default)
            && classes.is_sorted_by(|a, b| a.ids().end <= b.first_group.0)
            && classes.iter().all(|class| class.ids().end <= self.next_group.0)
            && classes.iter().map(|class| class.partitions).sum::<u32>() <= GROUPS_MAX
            && is_unique(|class| &class.name)
            && is_unique(|class| &class.prefix)
    }
}

impl Class {
    fn put(&self, out: &mut Vec<u8>) {
        for text in [&self.name[..], self.protocol.name(), &self.prefix] {
            out.put_u8(text.len() as u8);
            out.put_slice(text.as_bytes());
        }
        out.put_u32_le(self.first_group.0);
        out.put_u32_le(self.partitions);
        out.put_u64_le(self.members.0);
        out.put_u8(self.faulty);
        put_optional(out, self.memory_max.map(u64::to_le_bytes));
        out.put_u64_le(self.level);
        out.put_u8(self.keys.len() as u8);
        for (node, key) in &self.keys {
            out.put_u8(node.0);
            out.put_slice(&key.0);
        }
        put_optional(out, self.operator.map(|key| key.0));
        out.put_u8(self.state as u8);
    }

    fn take(bytes: &mut &[u8]) -> Option<Class> {
        let (name, protocol, prefix) = (text(bytes)?, ProtocolKind::named(&text(bytes)?)?, text(bytes)?);
        let first_group = GroupId(u32::from_le_bytes(array(bytes)?));
        let partitions = u32::from_le_bytes(array(bytes)?);
        let (members, [faulty]) = (NodeSet(u64::from_le_bytes(array(bytes)?)), array(bytes)?);
        let memory_max = take_optional(bytes)?.map(u64::from_le_bytes);
        let (level, [count]) = (u64::from_le_bytes(array(bytes)?), array(bytes)?);
        let key = |bytes: &mut &[u8]| Some((NodeId(array::<1>(bytes)?[0]), VerifyingKey(array(bytes)?)));
        let keys = (0..count).map(|_| key(bytes)).collect::<Option<Vec<_>>>()?;
        let operator = take_optional(bytes)?.map(VerifyingKey);
        let state = *STATES.get(usize::from(array::<1>(bytes)?[0]))?;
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
            state,
        };
        class.is_valid().then_some(class)
    }

    fn is_valid(&self) -> bool {
        let has_key = |id| self.keys.iter().any(|(node, _)| *node == id);
        (1..=u32::from(SLOTS)).contains(&self.partitions)
            && self.first_group.0.checked_add(self.partitions).is_some()
            && !self.members.contains(NodeId(0))
            && 3 * usize::from(self.faulty) < self.members.len()
            && self.memory_max.is_none_or(|bytes| u32::try_from(bytes.div_ceil(1 << 20)).is_ok())
            && self.keys.is_sorted_by(|a, b| a.0 < b.0)
            && self.keys.iter().all(|(node, _)| (1..=NODES_MAX).contains(&usize::from(node.0)))
            && (!self.protocol.capabilities().is_byzantine() || self.members.iter().all(has_key))
    }
}

fn put_optional<const N: usize>(out: &mut Vec<u8>, value: Option<[u8; N]>) {
    out.put_u8(value.is_some().into());
    out.extend(value.into_iter().flatten());
}

fn take_optional<const N: usize>(bytes: &mut &[u8]) -> Option<Option<[u8; N]>> {
    match array(bytes)? {
        [0] => Some(None),
        [1] => Some(Some(array(bytes)?)),
        _ => None,
    }
}
