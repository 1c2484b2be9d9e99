//! [`Governance`]: the organisations that share a cluster, and the proposals that they have approved.
//!
//! An organisation has two keys. It keeps its *own key* offline, and signs proposals with it. Its nodes hold its
//! *delegate key*, and sign the steps of an approved proposal with it. The delegate keys together are the cluster's
//! operator ([`KeySet`]).
//!
//! ```text
//! governance     optional organisations (current) · optional organisations (next) · is complete u8 · count u16 · (id 16 · expiry u64)...
//! organisations  threshold u8 · count u8 · organisation...
//! organisation   name · key 32 · delegate 32 · length u16 · CA · count u8 · (node id u32 · admin address)... · count u8 · (client u8 · signing key 32)...
//! ```

use super::Catalog;
use super::codec::{take_id, take_optional};
use bytes::BufMut;
use quorate_core::base::{NodeId, SortedSet};
use quorate_core::crypto::VerifyingKey;
use quorate_core::crypto::joint::KeySet;
use quorate_core::wire::members::{MemberId, Membership, array, text};

/// The longest PEM text of an organisation's CAs.
pub const CA_BYTES_MAX: usize = 8 << 10;
/// The most proposals that have begun and not expired.
pub const PROPOSALS_MAX: usize = 1024;

pub type ProposalId = [u8; 16];

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Governance {
    /// `None` in a cluster with one operator key.
    pub current: Option<Organisations>,
    /// The organisations that take over when the operator key has been rotated to their delegates.
    pub next: Option<Organisations>,
    /// The proposals that have begun, oldest first, each with its expiry in seconds since the Unix epoch. Only the last may go on.
    pub proposals: Vec<(ProposalId, u64)>,
    /// Whether the last proposal has been carried out.
    pub is_complete: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Organisations {
    /// How many of them must approve a change.
    pub threshold: u8,
    pub all: Vec<Organisation>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Organisation {
    pub name: String,
    pub key: VerifyingKey,
    pub delegate: VerifyingKey,
    /// The CAs of its nodes' certificates, as PEM. Empty without TLS.
    pub ca: String,
    /// Its nodes, with their admin addresses.
    pub nodes: Vec<(MemberId, String)>,
    /// Its native clients, with their signing keys.
    pub clients: Vec<(NodeId, VerifyingKey)>,
}

/// How far a proposal has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    New,
    /// It has begun, and may be running or interrupted.
    Open,
    Complete,
    /// A later proposal has begun.
    Past,
}

impl Governance {
    pub fn progress(&self, id: &ProposalId) -> Progress {
        match self.proposals.iter().rev().position(|(known, _)| known == id) {
            None => Progress::New,
            Some(0) if self.is_complete => Progress::Complete,
            Some(0) => Progress::Open,
            Some(_) => Progress::Past,
        }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        for organisations in [&self.current, &self.next] {
            out.put_u8(organisations.is_some().into());
            organisations.iter().for_each(|it| it.put(out));
        }
        out.put_u8(self.is_complete.into());
        out.put_u16_le(self.proposals.len() as u16);
        for (id, expiry) in &self.proposals {
            out.put_slice(id);
            out.put_u64_le(*expiry);
        }
    }

    pub(super) fn take(bytes: &mut &[u8]) -> Option<Governance> {
        let mut optional = || match take_optional::<0>(bytes)? {
            Some([]) => Organisations::take(bytes).map(Some),
            None => Some(None),
        };
        let (current, next, is_complete) = (optional()?, optional()?, take_optional::<0>(bytes)?.is_some());
        let count = u16::from_le_bytes(array(bytes)?);
        let proposals = (0..count).map(|_| Some((array(bytes)?, u64::from_le_bytes(array(bytes)?))));
        Some(Governance { current, next, proposals: proposals.collect::<Option<_>>()?, is_complete })
    }
}

impl Organisation {
    /// A nameless one with all members and native clients.
    pub fn of_all(now: &Membership) -> Organisation {
        let (name, key, delegate, ca) = Default::default();
        let nodes = now.members.iter().map(|member| (now.id_at(member.id), member.admin.clone())).collect();
        Organisation {
            name,
            key,
            delegate,
            ca,
            nodes,
            clients: now.clients.iter().map(|it| (it.id, it.signing_key)).collect(),
        }
    }
}

impl Organisations {
    /// The keys that sign proposals. `None` if the threshold or a key is invalid.
    pub fn keys(&self) -> Option<KeySet> {
        KeySet::new(self.threshold, self.all.iter().map(|it| it.key))
    }

    /// The keys that sign the steps of a change.
    pub fn delegates(&self) -> Option<KeySet> {
        KeySet::new(self.threshold, self.all.iter().map(|it| it.delegate))
    }

    /// What the cluster lists as its operator's key.
    pub fn operator(&self) -> Option<VerifyingKey> {
        self.delegates().map(|set| set.public())
    }

    pub fn named(&self, name: &str) -> Option<&Organisation> {
        self.all.iter().find(|it| it.name == name)
    }

    pub fn owner_of(&self, node: MemberId) -> Option<&Organisation> {
        self.all.iter().find(|it| it.nodes.iter().any(|(id, _)| *id == node))
    }

    /// The organisation whose node has this admin address.
    pub fn at(&self, address: &str) -> Option<&Organisation> {
        self.all.iter().find(|it| it.nodes.iter().any(|(_, admin)| admin.eq_ignore_ascii_case(address)))
    }

    /// Checks that no organisation can act alone or block its own expulsion, in a cluster that tolerates
    /// `faulty` Byzantine nodes.
    pub fn check(&self, faulty: u8) -> Result<(), String> {
        let (count, threshold, faulty) = (self.all.len(), usize::from(self.threshold), usize::from(faulty));
        self.check_distinct()?;
        let nodes: usize = self.all.iter().map(|it| it.nodes.len()).sum();
        let largest =
            self.all.iter().max_by_key(|it| it.nodes.len()).ok_or("no organisation would be left")?;
        Err(if let Some(empty) = self.all.iter().find(|it| it.nodes.is_empty()) {
            format!("{} has no node; each organisation needs one", empty.name)
        } else if nodes <= 3 * faulty.max(1) {
            format!(
                "{nodes} nodes cannot tolerate {} Byzantine ones; add an organisation with a node",
                faulty.max(1)
            )
        } else if count == 1 {
            return if threshold == 1 {
                Ok(())
            } else {
                Err("one organisation needs the threshold 1".into())
            };
        } else if faulty < largest.nodes.len() {
            format!(
                "{} has {} voters, but the cluster tolerates {faulty} Byzantine ones, so it could corrupt the data alone; give it fewer nodes, or add organisations",
                largest.name,
                largest.nodes.len()
            )
        } else if threshold <= faulty {
            format!(
                "the threshold is {threshold}, so {faulty} Byzantine nodes could change the cluster; choose at least {}",
                faulty + 1
            )
        } else if count <= threshold {
            format!(
                "the threshold is {threshold} of {count}, so an organisation could block its own expulsion; choose at most {}",
                count - 1
            )
        } else {
            return Ok(());
        })
    }

    fn check_distinct(&self) -> Result<(), String> {
        let mut seen = SortedSet::new();
        for Organisation { name, key, delegate, nodes, clients, .. } in &self.all {
            let keys = [key, delegate].into_iter().chain(clients.iter().map(|(_, key)| key));
            let marks = keys
                .map(|key| format!("the key {key}"))
                .chain([format!("the name {}", name.to_ascii_lowercase())]);
            let addresses =
                nodes.iter().map(|(_, admin)| format!("the address {}", admin.to_ascii_lowercase()));
            if let Some(shared) = marks.chain(addresses).find(|mark| !seen.insert(mark.clone())) {
                return Err(format!(
                    "{name} has {shared}, which is in use already; each organisation needs its own"
                ));
            }
        }
        Ok(())
    }

    fn put(&self, out: &mut Vec<u8>) {
        let put_text =
            |out: &mut Vec<u8>, text: &str| out.extend([text.len() as u8].into_iter().chain(text.bytes()));
        out.extend([self.threshold, self.all.len() as u8]);
        for Organisation { name, key, delegate, ca, nodes, clients } in &self.all {
            put_text(out, name);
            out.extend(key.0.into_iter().chain(delegate.0));
            out.put_u16_le(ca.len() as u16);
            out.put_slice(ca.as_bytes());
            out.put_u8(nodes.len() as u8);
            for (id, admin) in nodes {
                out.put_u32_le(id.get());
                put_text(out, admin);
            }
            out.put_u8(clients.len() as u8);
            clients.iter().for_each(|(id, key)| out.extend([id.0].into_iter().chain(key.0)));
        }
    }

    fn take(bytes: &mut &[u8]) -> Option<Organisations> {
        let [threshold, count] = array(bytes)?;
        let one = |bytes: &mut &[u8]| {
            let (name, key, delegate) =
                (text(bytes)?, VerifyingKey(array(bytes)?), VerifyingKey(array(bytes)?));
            let length = u16::from_le_bytes(array(bytes)?);
            let ca = str::from_utf8(bytes.split_off(..length.into())?).ok()?.into();
            let [count] = array(bytes)?;
            let nodes = (0..count).map(|_| Some((take_id(bytes)?, text(bytes)?))).collect::<Option<_>>()?;
            let [count] = array(bytes)?;
            let clients =
                (0..count).map(|_| Some((NodeId(array::<1>(bytes)?[0]), VerifyingKey(array(bytes)?))));
            Some(Organisation { name, key, delegate, ca, nodes, clients: clients.collect::<Option<_>>()? })
        };
        Some(Organisations { threshold, all: (0..count).map(|_| one(bytes)).collect::<Option<_>>()? })
    }
}

impl Catalog {
    /// `Some` in a cluster that organisations govern.
    pub fn organisations(&self) -> Option<&Organisations> {
        self.sections.governance.current.as_ref()
    }

    /// The CAs of the node with this admin address, unless it belongs to the organisation with the delegate key `own`.
    pub fn foreign_ca(&self, address: &str, own: VerifyingKey) -> Option<String> {
        self.organisations()?.at(address).filter(|owner| owner.delegate != own).map(|owner| owner.ca.clone())
    }

    /// The next version, unsigned, with this governance.
    pub fn with_governance(&self, governance: Governance) -> Catalog {
        let mut next = self.successor();
        next.sections.governance = governance;
        next
    }

    /// Refuses a class that one of several organisations could corrupt although it is Byzantine-tolerant, or that
    /// needs a dealer.
    pub fn check_classes(&self, organisations: &Organisations) -> Result<(), String> {
        for class in self.classes.iter().filter(|class| class.state != super::ClassState::Dropping) {
            let (name, capabilities) = (&class.name, class.protocol.capabilities());
            if capabilities.dealt_keys {
                return Err(needs_dealer(name, class.protocol.title()));
            }
            // The members of group 1 are not in the catalog.
            if !capabilities.is_byzantine() || class.placed_ids().is_empty() || organisations.all.len() == 1 {
                continue;
            }
            let placement = self.placement(class);
            let goal = placement.goal();
            for Organisation { name: owner, nodes, .. } in &organisations.all {
                let votes =
                    |id: MemberId| placement.host(id).is_some() && goal.voters().contains(id.position());
                let count = nodes.iter().filter(|(id, _)| votes(*id)).count();
                if usize::from(goal.faulty) < count {
                    return Err(format!(
                        "{owner} would have {count} voters in the class {name:?}, which tolerates {} Byzantine ones; choose other nodes",
                        goal.faulty
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Why organisations cannot have a class with threshold keys.
pub fn needs_dealer(class: &str, protocol: &str) -> String {
    format!(
        "the class {class:?} cannot run {protocol} in a cluster of organisations: whoever deals its threshold keys sees all their secret shares; use PBFT"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Class;
    use crate::rotations::Rotation;
    use quorate_consensus::ProtocolKind;
    use quorate_core::base::NodeSet;
    use quorate_core::base::hex::to_hex;
    use quorate_core::crypto::SigningKey;

    fn key(byte: u8) -> SigningKey {
        SigningKey::from_entropy([byte; 32])
    }

    /// Organisations with these numbers of nodes.
    fn organisations(threshold: u8, nodes: &[u32]) -> Organisations {
        let mut ids = 1..;
        let one = |(count, at): (&u32, u8)| Organisation {
            name: format!("org{at}"),
            key: key(at).public(),
            delegate: key(100 + at).public(),
            ca: "pem".into(),
            nodes: ids
                .by_ref()
                .take(*count as usize)
                .map(|id| (MemberId::new(id).unwrap(), format!("h{id}:1")))
                .collect(),
            clients: vec![(NodeId(64 + at), key(200 + at).public())],
        };
        Organisations { threshold, all: nodes.iter().zip(0..).map(one).collect() }
    }

    #[test]
    fn no_organisation_can_act_alone_or_block_its_expulsion() {
        for (threshold, nodes, faulty, refusal) in [
            (3, &[1, 1, 1, 1][..], 1, ""),
            (2, &[1, 1, 1, 1], 1, ""),
            (3, &[2, 2, 2, 1], 2, ""),
            (1, &[4], 1, ""),
            (1, &[1, 1, 1, 1], 1, "choose at least 2"),
            (2, &[2, 2, 2, 1], 2, "choose at least 3"),
            (4, &[1, 1, 1, 1], 1, "block its own expulsion"),
            (2, &[2, 1, 1], 1, "org0 has 2 voters"),
            (2, &[1, 1, 1], 0, "3 nodes cannot tolerate"),
            (3, &[1, 1, 1, 1, 0], 1, "org4 has no node"),
        ] {
            let why = organisations(threshold, nodes).check(faulty).err().unwrap_or_default();
            assert!(
                why.contains(refusal) && why.is_empty() == refusal.is_empty(),
                "{threshold} {nodes:?}: {why}"
            );
        }
        let mut twins = organisations(3, &[1; 4]);
        twins.all[3].delegate = twins.all[0].key;
        assert!(twins.check(1).unwrap_err().contains("org3 has the key"));
    }

    #[test]
    fn a_version_has_one_digest_whichever_delegates_have_signed_its_rotation() {
        let (old, new) = (organisations(3, &[1; 4]), organisations(3, &[1; 5]));
        let governance = Governance {
            current: Some(old.clone()),
            next: Some(new.clone()),
            proposals: vec![([7; 16], 9)],
            is_complete: true,
        };
        let genesis = Catalog::genesis(
            Default::default(),
            Class::new_default(ProtocolKind::DEFAULT, 1, NodeSet(30), 6),
            &[],
        );
        let catalog = genesis.with_governance(governance);
        assert_eq!(to_hex(&catalog.encode()), include_str!("organisations.hex").trim(), "clusters store it");
        let sign = |by: &Organisations, signers: [u8; 3], message: &[u8]| {
            let shares = signers.map(|at| (key(100 + at).public(), key(100 + at).sign(message)));
            by.delegates().unwrap().combine(message, &shares).unwrap()
        };
        let (old_key, new_key) = (old.operator().unwrap(), new.operator().unwrap());
        let ended = |signers, message: &[u8]| {
            let rotation = Rotation { old: old_key, new: new_key, signature: sign(&old, signers, message) };
            let mut ended = catalog.begin_rotation(rotation).end_rotation();
            ended.signature = Some(sign(&new, [2, 3, 4], &ended.digest().0));
            Catalog::decode(&ended.encode()).unwrap()
        };
        let message = Rotation::digest(catalog.cluster, new_key).0;
        let (one, other, forged) =
            (ended([0, 1, 2], &message), ended([1, 2, 3], &message), ended([0, 1, 2], b"other"));
        assert!(one.digest() == other.digest() && one.encode() != other.encode() && one.continues(&other));
        assert!(
            one.is_signed_by(old_key) && other.is_signed_by(new_key) && one.organisations() == Some(&new)
        );
        assert!(!forged.is_signed_by(old_key) && !forged.is_signed_by(new_key));
    }
}
