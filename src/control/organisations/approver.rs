//! [`Approver`]: the [`Operator`] of a cluster that organisations govern. It signs a step with one key, and collects the
//! other signatures from the nodes (`GET /approvals`).

use crate::members::poll::{Answers, object, poll};
use crate::members::{Failure, Kind, Operator, Signing};
use futures_lite::future::{self, BoxedLocal};
use quorate_catalog::Catalog;
use quorate_catalog::organisations::{Organisations, Progress, ProposalId};
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{SortedMap, lock};
use quorate_core::crypto::joint::KeySet;
use quorate_core::crypto::{HybridSignature, Signature, SigningKey, VerifyingKey};
use quorate_replica::groups::Directory;
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::http::client::{Access, HTTP_TIMEOUT};
use serde_json::Value;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How long the other nodes may take to reach the same step. A dead node can delay each of them by several seconds.
const COLLECT_WITHIN: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Clone)]
pub(super) struct Approver {
    /// A node's delegate key, or the operator key of a cluster that is being handed to organisations.
    pub key: SigningKey,
    /// The operator when the change began.
    pub keys: KeySet,
    pub addresses: Vec<String>,
    pub access: Access,
    /// The node that runs the change, if one does.
    pub node: Option<Directory>,
    /// The proposal that must be open for anything to be signed.
    pub proposal: Option<ProposalId>,
    /// Every node must put the same time and salt into a step, so they come from the proposal.
    pub created_ms: u64,
    pub seed: [u8; 32],
    pub collected: Arc<Mutex<Collected>>,
}

#[derive(Default)]
pub(super) struct Collected {
    signatures: SortedMap<[u8; 32], HybridSignature>,
    wanted: Option<Wanted>,
}

struct Wanted {
    message: [u8; 32],
    keys: KeySet,
    own: Vec<(VerifyingKey, Signature)>,
    /// The version, if the message is the digest of a catalog.
    version: Option<u64>,
}

fn overtaken() -> Failure {
    Failure::new(Kind::Unknown, "the other nodes have gone ahead")
}

impl Approver {
    /// Refuses a step that the proposal no longer covers, or that would break the rules of organisations.
    fn check(&self, what: Signing<'_>) -> Result<(), Failure> {
        let known = self.node.as_ref().map(|node| node.latest().catalog.clone());
        let progress = |catalog: &Catalog| self.proposal.map(|id| catalog.sections.governance.progress(&id));
        let is_covered = match what {
            Signing::Catalog(next) => {
                next.organisations().map_or(Ok(()), |all| next.check_classes(all)).map_err(Failure::usage)?;
                progress(next).is_none_or(|it| it == Progress::Open)
            }
            // This node's own catalog may not have the proposal yet.
            Signing::Other => {
                !matches!(known.as_deref().and_then(progress), Some(Progress::Complete | Progress::Past))
            }
        };
        if is_covered { Ok(()) } else { Err(overtaken()) }
    }

    async fn gather(
        &self,
        Wanted { message, keys, own, version }: &Wanted,
    ) -> Result<HybridSignature, Failure> {
        let share = |(_, answer): &(String, Value)| {
            let signature = Signature(from_hex(answer["signature"].as_str()?)?.try_into().ok()?);
            Some((VerifyingKey::parse(answer["key"].as_str()?).ok()?, signature))
        };
        let shares = |answers: &Answers| {
            Vec::from_iter(answers.values.iter().filter_map(share).chain(own.iter().copied()))
        };
        let path = &format!("/approvals?message={}", to_hex(message));
        let ask = |address| async move {
            let client = Client::reader(address, HTTP_TIMEOUT, &self.access);
            object(
                address,
                &env::poll(COLLECT_WITHIN, 5 * PAUSE, async || client.get(path).await, Result::is_ok).await?,
            )
        };
        let from_nodes = async {
            let is_enough = |answers: &Answers| keys.combine(message, &shares(answers)).is_some();
            let shares = shares(&poll(&self.addresses, usize::MAX, Duration::ZERO, ask, is_enough).await);
            keys.combine(message, &shares).ok_or_else(|| {
                let (count, needed) = (keys.signers(message, &shares).len(), keys.threshold());
                let why = format!(
                    "the nodes of {count} organisations have signed the next step, but those of {needed} must; check that they run and have the proposal"
                );
                Failure::new(Kind::Unknown, why)
            })
        };
        let from_catalog = async {
            let Some((node, version)) = self.node.as_ref().zip(*version) else {
                return future::pending().await;
            };
            while node.latest().catalog.version < version {
                env::sleep(PAUSE).await;
            }
            let catalog = node.latest().catalog.clone();
            catalog.signature.clone().filter(|_| catalog.digest().0 == *message).ok_or_else(overtaken)
        };
        future::or(from_nodes, from_catalog).await
    }
}

impl Operator for Approver {
    fn public(&self) -> VerifyingKey {
        self.keys.public()
    }

    fn sign(&self, what: Signing<'_>, message: &[u8]) -> Result<HybridSignature, Failure> {
        let message: [u8; 32] = message.try_into().expect("a step is signed by its digest");
        if let Some(signature) = lock(&self.collected).signatures.get(&message) {
            return Ok(signature.clone());
        }
        self.check(what)?;
        let next = if let Signing::Catalog(next) = what { Some(next) } else { None };
        let keys = next
            .and_then(Catalog::organisations)
            .and_then(Organisations::delegates)
            .unwrap_or_else(|| self.keys.clone());
        let own = vec![(self.key.public(), self.key.sign(&message))];
        self.node.iter().for_each(|node| node.approvals().add_share(message, own[0].1));
        keys.combine(&message, &own).ok_or_else(|| {
            lock(&self.collected).wanted =
                Some(Wanted { message, keys, own, version: next.map(|it| it.version) });
            Failure::new(Kind::Unknown, "the step lacks the signatures of other organisations")
        })
    }

    fn collect(&self) -> Option<BoxedLocal<Result<(), Failure>>> {
        let (wanted, approver) = (lock(&self.collected).wanted.take()?, self.clone());
        Some(Box::pin(async move {
            let signature = approver.gather(&wanted).await?;
            lock(&approver.collected).signatures.insert(wanted.message, signature);
            Ok(())
        }))
    }

    fn is_shared(&self) -> bool {
        self.node.is_some()
    }

    fn number(&self) -> u64 {
        self.created_ms
    }

    fn salt(&self) -> [u8; 32] {
        self.seed
    }
}
