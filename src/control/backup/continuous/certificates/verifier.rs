//! [`Verifier`]: checks the certificates of a continuous backup against the cluster's first members, the *anchor*.
//!
//! Every node can write to the destination, so the anchor must come from elsewhere. Its operator key leads to the
//! catalogs, and its members lead to the later members of group 1.

use super::super::objects::{self, Checkpoint, Description, Header};
use super::super::{Destination, Failure, Identities, Kind, failure};
use super::{Certificate, Claim, Signers, Tally};
use crate::backup::deployment::confirmed_settings;
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_catalog::Catalog;
use quorate_consensus::bft::{CertificateChain, EpochCertificate};
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{Arrange, Digest, GROUP_ONE, GroupId, NodeId, NodeSet, SortedMap, SortedSet, lock};
use quorate_core::crypto::ClusterId;
use quorate_core::wire::members::Membership;
use quorate_replica::identity::members::genesis;
use quorate_runtime::config::Resolved;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex};

pub(crate) const WAIVER: &str = "to trust every node instead, pass --unverified";

/// What the operator knows of a cluster without its backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Anchor {
    cluster: [u8; 16],
    /// The first members, encoded as epoch 1, because epoch 0 has no encoding.
    members: String,
    /// Whether group 1 is Byzantine-tolerant.
    is_byzantine: bool,
}

/// Whether the signatures in a backup are checked.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verification {
    Skipped,
    /// Only if the backup says that its cluster has zero trust, and then it needs the anchor.
    WithZeroTrust(Option<Anchor>),
    Required(Anchor),
}

impl Default for Verification {
    fn default() -> Verification {
        Verification::WithZeroTrust(None)
    }
}

impl Anchor {
    pub fn new(cluster: ClusterId, first: &Membership, is_byzantine: bool) -> Anchor {
        let mut members = Vec::new();
        Membership { epoch: 1, ..first.clone() }.encode(&mut members);
        Anchor { cluster: cluster.0, members: to_hex(&members), is_byzantine }
    }

    pub fn of(config: &Resolved) -> Anchor {
        Anchor::new(config.cluster.id, &genesis(config), config.group.protocol.capabilities().is_byzantine())
    }
}

/// A node's description, with what its object says about its author.
pub(crate) struct Described {
    pub node: u8,
    pub description: Description,
    claim: Claim,
    certificate: Option<Certificate>,
}

/// The descriptions that can be read, the most recently written last, and why the others cannot.
pub(crate) fn read_descriptions(
    (destination, identities): (&Destination, &Identities),
) -> Result<(Vec<Described>, Vec<Failure>), Failure> {
    let (mut all, mut errors) = (Vec::new(), Vec::new());
    for [node] in destination.list(objects::NODES)?.iter().filter_map(|name| objects::numbers(name)) {
        let name = format!("{}/{node}", objects::NODES);
        let parse = |(header, text): (Header, Vec<u8>)| {
            let description =
                serde_json::from_slice(&text).map_err(|why| super::super::damaged(&name, why))?;
            let (claim, certificate) = (Claim::of_description(&text), identities.certificate(&header));
            Ok(Described { node: node.try_into().unwrap_or(0), description, claim, certificate })
        };
        match identities.open(destination, &name).and_then(parse) {
            Ok(described) => all.push(described),
            // A node that was removed may have used an earlier key.
            Err(why) if objects::is_unusable(&why) || why.kind == Kind::Usage => errors.push(why),
            Err(why) => return Err(why),
        }
    }
    all.arrange_by_key(|it| (it.description.written_ms, it.node));
    Ok((all, errors))
}

fn decode_catalog(text: &str) -> Option<Catalog> {
    Catalog::decode(&BASE64_STANDARD.decode(text).ok()?)
}

/// Whether the descriptions say that the cluster signs its backup, and has zero trust.
pub(crate) fn claims_zero_trust(descriptions: &[Described]) -> bool {
    let mut catalogs = descriptions.iter().flat_map(|it| &it.certificate).flat_map(|it| &it.catalogs);
    catalogs.any(|(_, text)| decode_catalog(text).is_some_and(|it| it.policy().is_some()))
}

pub(crate) struct Verifier {
    cluster: ClusterId,
    pub is_byzantine: bool,
    /// The members of group 1, from the first epoch on.
    epochs: Vec<Membership>,
    /// By the digest of their text. `None` for one that the operator has not signed.
    catalogs: Mutex<SortedMap<Digest, Option<Arc<Catalog>>>>,
}

impl Verifier {
    /// `None` if nothing is to be checked.
    pub fn new(verification: &Verification, descriptions: &[Described]) -> Result<Option<Verifier>, Failure> {
        let anchor = match verification {
            Verification::Required(anchor) => anchor,
            Verification::WithZeroTrust(anchor) if claims_zero_trust(descriptions) => anchor.as_ref().ok_or_else(|| {
                let cure = "pass --founding FILE, or --old-config FILE with its cluster.toml or a node's configuration";
                failure(Kind::Usage, format!("the backup's cluster has zero trust, so its signatures must be checked; {cure}"))
            })?,
            _ => return Ok(None),
        };
        let first = from_hex(&anchor.members)
            .and_then(|bytes| Membership::take(&mut &bytes[..]))
            .map(|it| Membership { epoch: 0, ..it });
        let first =
            first.ok_or_else(|| failure(Kind::CheckFailed, "the cluster's first members cannot be read"))?;
        let texts = descriptions.iter().flat_map(|it| &it.description.epochs).filter(|_| anchor.is_byzantine);
        let certificates =
            Vec::from_iter(texts.filter_map(|text| EpochCertificate::decode(&from_hex(text)?)));
        let mut epochs = vec![first.clone()];
        if anchor.is_byzantine {
            let mut chain = CertificateChain::new(GROUP_ONE, first);
            chain.follow_all(certificates.iter());
            epochs.extend(chain.charters().iter().map(|it| it.membership.clone()));
        }
        let (cluster, is_byzantine) = (ClusterId(anchor.cluster), anchor.is_byzantine);
        Ok(Some(Verifier { cluster, is_byzantine, epochs, catalogs: Mutex::default() }))
    }

    pub fn first(&self) -> &Membership {
        &self.epochs[0]
    }

    /// Whether the operator has signed the catalog.
    pub fn trusts(&self, catalog: &Catalog) -> bool {
        let mut operators =
            self.epochs.chunk_by(|one, next| one.operator == next.operator).map(|it| it[0].operator);
        catalog.cluster == self.cluster && operators.any(|key| catalog.is_signed_by(key))
    }

    /// The signed catalogs of a certificate, each with the members of group 1.
    fn catalogs(&self, certificate: &Certificate) -> Vec<(Arc<Catalog>, &Membership)> {
        let verified = |(epoch, text): &(u64, String)| {
            let check = || decode_catalog(text).filter(|it| self.trusts(it)).map(Arc::new);
            let catalog =
                lock(&self.catalogs).entry(Digest::of(text.as_bytes())).or_insert_with(check).clone()?;
            // Only a Byzantine-tolerant group 1 needs its members.
            let nodes = self.epochs.iter().find(|it| it.epoch == *epoch || !self.is_byzantine)?;
            Some((catalog, nodes))
        };
        certificate.catalogs.iter().filter_map(verified).collect()
    }

    /// The Byzantine-tolerant groups of the newest catalog that has been read.
    pub fn byzantine_groups(&self) -> Vec<u32> {
        let newest = lock(&self.catalogs).values().flatten().max_by_key(|it| it.version).cloned();
        let classes =
            newest.iter().flat_map(|it| it.active()).filter(|it| it.protocol.capabilities().is_byzantine());
        classes.flat_map(|it| it.ids()).collect()
    }

    /// The claims about groups that enough of their members have signed, by group.
    fn certified(&self, identities: &Identities, header: &Header) -> SortedMap<u32, Claim> {
        let certificate = identities.certificate(header).unwrap_or_default();
        let (catalogs, mut certified) = (self.catalogs(&certificate), SortedMap::new());
        for mut tally in certificate.sheets.into_iter().map(|sheet| Tally::new(self.cluster, sheet)) {
            for (at, claim) in tally.sheet.claims.clone().into_iter().enumerate() {
                let (Claim::Entries { group, .. } | Claim::State { group, .. }) = claim else { continue };
                let mut signers =
                    catalogs.iter().filter_map(|(it, nodes)| Signers::of(it, nodes, GroupId(group)));
                certified.extend(signers.any(|it| tally.is_certified(at, &it)).then_some((group, claim)));
            }
        }
        certified
    }

    /// Sets `Row::certified` in the rows that enough members have signed.
    pub fn certify_rows(&self, identities: &Identities, header: &mut Header) {
        let claims = self.certified(identities, header);
        for row in &mut header.rows {
            let claim = claims.get(&row.group).filter(|claim| **claim == Claim::of_row(row, claim.digest()));
            row.certified =
                claim.filter(|_| !row.is_eventual && row.checkpoint_ms.is_none()).map(Claim::digest);
        }
    }

    /// The digest of the checkpoint's state, if enough members have signed it.
    pub fn state(
        &self,
        (destination, identities): (&Destination, &Identities),
        checkpoint: &Checkpoint,
    ) -> Result<Option<Digest>, Failure> {
        let claims = self.certified(identities, &objects::read_header(destination, &checkpoint.name())?);
        let claim = claims.get(&checkpoint.group);
        Ok(claim.filter(|it| **it == Claim::of_checkpoint(checkpoint, it.digest())).map(Claim::digest))
    }

    /// Keeps the descriptions that agree with those of more than f members, the most common last, and the settings that
    /// so many share. `resolve` returns a description's configuration.
    pub fn confirm(
        &self,
        all: Vec<Described>,
        resolve: &dyn Fn(&Description) -> Option<Resolved>,
    ) -> Result<Vec<Described>, Failure> {
        let catalogs = all.iter().flat_map(|it| &it.certificate).flat_map(|it| self.catalogs(it));
        let mut candidates = Vec::from_iter(catalogs.filter_map(|(it, nodes)| Signers::first(&it, nodes)));
        candidates.arrange_by_key(|it| std::cmp::Reverse((it.catalog.version, it.epoch)));
        let keys = |members: &Membership| (members.operator, Vec::from_iter(members.signing_keys()));
        let with_config = |mut it: Described| {
            let config = resolve(&it.description).filter(|it| keys(&genesis(it)) == keys(self.first()))?;
            let sheet =
                it.certificate.take()?.sheets.pop().filter(|sheet| sheet.claims == [it.claim.clone()])?;
            let deployment = &it.description.deployment;
            let must_match = (config.fingerprint().0, deployment.tls, deployment.post_quantum);
            let may_differ = (config.store.maxmemory, config.cluster.shards, deployment.has_password);
            Some((it, Tally::new(self.cluster, sheet), must_match, may_differ))
        };
        let mut all = Vec::from_iter(all.into_iter().filter_map(with_config));
        let kinds = SortedSet::from_iter(all.iter().map(|it| it.2));
        for (signers, configuration) in
            candidates.iter().flat_map(|it| std::iter::repeat(it).zip(&it.configurations))
        {
            for kind in &kinds {
                let authors = all.iter_mut().filter(|it| it.2 == *kind).filter_map(|(it, tally, ..)| {
                    tally.signed_by(0, configuration).iter().find(|node| node.0 == it.node)
                });
                let authors = NodeSet::from_iter(authors);
                if signers.includes_correct(configuration, authors) {
                    all.retain(|(it, ..)| authors.iter().any(|node| node == NodeId(it.node)));
                    let others = Vec::from_iter(all.iter().map(|it| it.3));
                    all.arrange_by_key(|it| others.iter().filter(|other| **other == it.3).count());
                    let needed = usize::from(configuration.faulty) + 1;
                    return Ok(with_confirmed_settings(all.into_iter().map(|it| it.0).collect(), needed));
                }
            }
        }
        let what =
            format!("too few nodes of cluster {} have signed their descriptions in the backup", self.cluster);
        let causes =
            "it is forged, of another cluster or an earlier release, or has no Byzantine-tolerant class";
        Err(failure(
            Kind::CheckFailed,
            format!("{what}, so {causes}; check --founding or --old-config, or {WAIVER}"),
        ))
    }
}

fn with_confirmed_settings(mut all: Vec<Described>, needed: usize) -> Vec<Described> {
    let own = |it: &Described| {
        (it.node, it.description.deployment.settings.get(&it.node).cloned().unwrap_or_default())
    };
    let mut confirmed = confirmed_settings(&Vec::from_iter(all.iter().map(own)), needed);
    for it in &mut all {
        it.description.deployment.settings =
            confirmed.remove(&it.node).map(|own| (it.node, own)).into_iter().collect();
    }
    all
}

/// Why a restore leaves out an object.
pub(crate) fn unsigned(what: &str) -> String {
    format!("too few members have signed {what}; {WAIVER}")
}
