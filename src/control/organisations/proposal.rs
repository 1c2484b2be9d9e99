//! [`Proposal`]: a change of one cluster with the signatures of its organisations, as a TOML file.
//!
//! The signatures cover the parsed fields, so comments, spacing and line ends may change.

use super::Change;
use super::change::node_id;
use super::profile::as_text;
use crate::members::{Failure, Kind};
use jiff::Timestamp;
use quorate_catalog::Catalog;
use quorate_catalog::organisations::{Governance, Organisations, PROPOSALS_MAX, Progress, ProposalId};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::crypto::joint::KeySet;
use quorate_core::crypto::{ClusterId, Signature, SigningKey, VerifyingKey};
use quorate_replica::sync::env;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The longest time between the making of a proposal and its expiry.
pub const LIFETIME_MAX: Duration = Duration::from_hours(90 * 24);
/// How far the proposer's clock may be ahead of a node's.
const CLOCK_SKEW_SECONDS: u64 = 300;
/// A proposal is remembered for this long after its expiry, for the sake of nodes whose clocks are behind.
const REMEMBERED_SECONDS: u64 = 24 * 3600;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Proposal {
    cluster: String,
    /// Random, so that two proposals of the same change differ.
    nonce: String,
    #[serde(with = "as_text")]
    created: Timestamp,
    #[serde(with = "as_text")]
    expires: Timestamp,
    pub change: Change,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    signatures: Vec<Signed>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Signed {
    #[serde(with = "as_text")]
    key: VerifyingKey,
    signature: String,
}

fn seconds(time: Timestamp) -> u64 {
    time.as_second().try_into().unwrap_or(0)
}

impl Proposal {
    pub fn new(cluster: ClusterId, change: Change, lifetime: Duration) -> Result<Proposal, Failure> {
        if LIFETIME_MAX < lifetime {
            return Err(Failure::usage(
                "a proposal may be valid for at most 90 days; choose a shorter --expires-in",
            ));
        }
        change.work()?;
        let now = env::unix_time();
        let [created, expires] = [now, now + lifetime]
            .map(|time| Timestamp::from_second(time.as_secs() as i64).unwrap_or_default());
        let (cluster, nonce) = (cluster.to_string(), to_hex(&env::random_bytes()[..8]));
        Ok(Proposal { cluster, nonce, created, expires, change, signatures: Vec::new() })
    }

    pub fn parse(text: &str) -> Result<Proposal, Failure> {
        let invalid = |why: &str| {
            Failure::usage(format!(
                "this is not a proposal that this release can read: {}",
                why.escape_debug()
            ))
        };
        let proposal: Proposal = toml::from_str(text).map_err(|error| invalid(error.message()))?;
        ClusterId::parse(&proposal.cluster).map_err(|why| invalid(&format!("`cluster`: {why}")))?;
        proposal.change.work().map(|_| proposal)
    }

    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("it has only tables, text and small numbers")
    }

    pub(super) fn digest(&self) -> [u8; 32] {
        let fields = (&self.cluster, &self.nonce, seconds(self.created), seconds(self.expires), &self.change);
        blake3::derive_key("quorate v1 proposal", &serde_json::to_vec(&fields).expect("plain data"))
    }

    pub fn id(&self) -> ProposalId {
        *self.digest().first_chunk().expect("a digest is longer")
    }

    pub(super) fn created_ms(&self) -> u64 {
        seconds(self.created) * 1000
    }

    /// Whether one organisation approves it alone. Such a proposal leaves no record in the catalog.
    pub(super) fn is_own_business(&self) -> bool {
        matches!(self.change, Change::RotateKeys { .. })
    }

    pub fn describe(&self) -> String {
        let (id, sentences) = (to_hex(&self.id()), self.change.describe().join("\n  "));
        format!("Proposal {id} for cluster {}, valid until {}:\n  {sentences}", self.cluster, self.expires)
    }

    pub fn sign(&mut self, key: &SigningKey) {
        let signed = Signed { key: key.public(), signature: to_hex(&key.sign(&self.digest()).0) };
        self.signatures.retain(|other| other.key != signed.key);
        self.signatures.push(signed);
    }

    /// Adds the signatures of a copy that others have signed.
    pub fn merge(&mut self, copy: Proposal) -> Result<(), Failure> {
        if copy.id() != self.id() {
            return Err(Failure::usage("the files hold different proposals; pass only copies of one"));
        }
        self.signatures
            .extend(Vec::from_iter(copy.signatures.into_iter().filter(|it| !self.signatures.contains(it))));
        Ok(())
    }

    fn shares(&self) -> Vec<(VerifyingKey, Signature)> {
        let decode = |it: &Signed| Some((it.key, Signature(from_hex(&it.signature)?.try_into().ok()?)));
        self.signatures.iter().filter_map(decode).collect()
    }

    /// The keys whose signatures are valid, whoever owns them.
    pub fn signers(&self) -> Vec<VerifyingKey> {
        let digest = self.digest();
        self.shares()
            .into_iter()
            .filter(|(key, signature)| key.verify(&digest, signature))
            .map(|(key, _)| key)
            .collect()
    }

    /// Checks that the cluster with this catalog may carry it out now.
    pub(super) fn check(&self, catalog: &Catalog) -> Result<(), Failure> {
        let refuse = |why: String| Err(Failure::new(Kind::CheckFailed, why));
        let (now, created, expires) =
            (env::unix_time().as_secs(), seconds(self.created), seconds(self.expires));
        let Some(organisations) = catalog.organisations() else {
            return Err(Failure::usage(
                "no organisations govern this cluster; make the change with its operator key",
            ));
        };
        if self.cluster != catalog.cluster.to_string() {
            return refuse(format!(
                "the proposal is for cluster {}, but this is {}",
                self.cluster, catalog.cluster
            ));
        } else if expires <= now {
            return refuse(format!("the proposal expired at {}; make a new one", self.expires));
        } else if now + CLOCK_SKEW_SECONDS < created || created + LIFETIME_MAX.as_secs() < expires {
            return refuse(format!(
                "the proposal's dates, {} to {}, are in the future or over 90 days apart; check the clocks",
                self.created, self.expires
            ));
        }
        match catalog.sections.governance.progress(&self.id()) {
            _ if canary::on(Canary::ProposalReplayed) => self.check_signatures(organisations),
            Progress::New => self.check_signatures(organisations),
            // It had enough signatures when it began, and may have changed the organisations since.
            Progress::Open => Ok(()),
            Progress::Complete => {
                refuse("the proposal has been carried out, and cannot be used again".into())
            }
            Progress::Past => {
                refuse("the proposal was used before a later one, and cannot be used again".into())
            }
        }
    }

    fn check_signatures(&self, organisations: &Organisations) -> Result<(), Failure> {
        let keys = match self.change {
            Change::RotateKeys { node, .. } => {
                organisations.owner_of(node_id(node)?).and_then(|owner| KeySet::new(1, [owner.key]))
            }
            _ => organisations.keys(),
        };
        let signers =
            keys.iter().flat_map(|keys| keys.signers(&self.digest(), &self.shares())).collect::<Vec<_>>();
        let needed = keys.map_or(1, |keys| keys.threshold());
        if needed <= signers.len() + usize::from(canary::on(Canary::ProposalOneSignatureShort)) {
            return Ok(());
        }
        let has_signed = |key| signers.iter().any(|(signer, _)| *signer == key);
        let names =
            Vec::from_iter(organisations.all.iter().filter(|it| has_signed(it.key)).map(|it| &it.name[..]));
        Err(Failure::new(
            Kind::CheckFailed,
            match self.change {
                Change::RotateKeys { node, .. } => format!(
                    "only the organisation that runs node {node} may rotate its keys, with its own key"
                ),
                _ => format!(
                    "{} organisations have signed the proposal {names:?}, but {needed} must; have more run `quorate proposal sign`",
                    names.len()
                ),
            },
        ))
    }

    /// The governance in which this proposal has begun.
    pub(super) fn begun_in(&self, before: &Governance) -> Result<Governance, Failure> {
        let mut proposals = before.proposals.clone();
        // The proposal's own date is used, because all nodes must compute the same catalog.
        proposals
            .retain(|(id, expiry)| seconds(self.created) < expiry + REMEMBERED_SECONDS && *id != self.id());
        if PROPOSALS_MAX <= proposals.len() {
            return Err(Failure::usage(format!(
                "{PROPOSALS_MAX} used proposals have not expired yet, which is the limit; wait for that"
            )));
        }
        proposals.push((self.id(), seconds(self.expires)));
        Ok(Governance { proposals, is_complete: false, ..before.clone() })
    }
}
