//! [`Driver`] publishes new versions of the catalog, the replicated list of classes (key prefixes with their
//! own consensus groups). It serves moves of replicas, and `quorate ctl groups create` and `drop`.
//!
//! A new class takes its prefix from a *parent* class. The parent is first scanned for keys with that prefix,
//! and then *fenced*, so that it refuses such keys.
//!
//! In a cluster with a Byzantine-tolerant class, no step relies on one node. More than f nodes must report
//! the same catalog and the same result of each scan for keys, and a signed catalog must verify with the
//! operator's own key.

use super::dealer::{deal_catalog, deal_with};
use super::operator::{Operator, missing_key, sign_catalog, with_signatures};
use super::poll::{Answers, get, object, poll};
use super::survey::{Survey, catalog_in, require_all};
use super::{Failure, Kind, Progress};
use quorate_catalog::Catalog;
use quorate_catalog::change::{Change, ChangeError, Finding, Preparation};
use quorate_core::base::hex::from_hex;
use quorate_core::base::{Arrange, NodeId, NodeSet, Stamp, lock};
use quorate_core::crypto::SigningKey;
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::http::client::{Access, ClientError};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The number of attempts of a step. Correct nodes may answer differently while another change commits or a
/// client writes.
const ATTEMPTS_MAX: usize = 3;
/// How long to wait for the remaining nodes once enough nodes have adopted a catalog.
const GRACE: Duration = Duration::from_secs(10);
const ANNOUNCE_WITHIN: Duration = Duration::from_millis(500);
/// The limit on how far in the future a reported *horizon* may be. A prefix's horizon is a time: front ends
/// refuse `ONCE` (exactly-once commands) on the prefix from clients whose ids are not newer than it. Without
/// this limit a faulty node could block `ONCE` on the prefix for ever. A correct horizon is at most a minute
/// ahead of the cluster's time.
const HORIZON_AHEAD_MAX: Duration = Duration::from_mins(10);
const SHARED_HORIZON_STEP_MS: u64 = 4000;
const LINKS_WITHIN: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(100);

/// Reads and publishes versions of the catalog through the nodes.
pub struct Driver {
    pub(super) addresses: Vec<String>,
    pub(super) nodes: NodeSet,
    /// The number of nodes that must give the same answer: f + 1 if nodes may be Byzantine, and otherwise 1.
    pub needed: usize,
    pub(super) access: Access,
    pub(super) operator: Option<Arc<dyn Operator>>,
    /// Whether the catalog needed signatures when the command began.
    pub(super) was_signed: bool,
    pub(super) wait: Duration,
    pub(super) progress: Progress,
    /// The addresses that answered the last step. They are asked first, so that a silent node delays only one step.
    pub(super) answered: Mutex<Vec<String>>,
}

impl Driver {
    /// `operator` signs the versions that need it.
    pub fn new(
        survey: &Survey,
        access: Access,
        operator: Option<SigningKey>,
        wait: Duration,
        progress: Progress,
    ) -> Driver {
        let (addresses, nodes, needed) = (survey.addresses.clone(), survey.cluster.nodes, survey.needed);
        let operator = operator.map(|key| Arc::new(key) as Arc<dyn Operator>);
        let was_signed = survey.is_signed;
        Driver {
            addresses,
            nodes,
            needed,
            access,
            operator,
            was_signed,
            wait,
            progress,
            answered: Mutex::default(),
        }
    }

    /// Signs `next` if it needs that, and commits it unless another version has followed `current`. Returns the committed catalog, and
    /// whether that is `next`.
    pub async fn commit(&self, current: &Catalog, mut next: Catalog) -> Result<(Catalog, bool), Failure> {
        // This command started without the operator's key and the checks that a signed catalog needs.
        if !self.was_signed && self.operator.is_none() && current.needs_signature(current) {
            let message = "another command has added a Byzantine-tolerant class meanwhile; repeat this one";
            return Err(Failure::new(Kind::ServerError, message));
        }
        if current.needs_signature(&next) {
            // The unfinished operation runs without signatures. Once the catalog needs them, no command could
            // continue from the unsigned membership that the operation commits.
            if let Some(operation) =
                current.sections.operations.first().filter(|_| !current.needs_signature(current))
            {
                let message = format!(
                    "{} is unfinished; wait for it, or run `quorate ctl members resume`, and repeat this command",
                    operation.change
                );
                return Err(Failure::new(Kind::ServerError, message));
            }
            let operator = self.operator.as_deref().ok_or_else(missing_key)?;
            // Between the freezing of a restore's old groups and the switch to the new ones, every version
            // also carries the signature of the version that makes the switch. So the nodes can finish the
            // restore after any version.
            if let Some(mut switch) = next.switch_of_restore() {
                sign_catalog(operator, &mut switch)?;
                next.set_switch_signature(switch.signature);
            }
            with_signatures(Some(operator), || sign_catalog(operator, &mut next)).await?;
        }
        let committed = self.newer(current, &self.step("/catalog", next.encode(), &["catalog"]).await?)?;
        let has_won = committed.digest() == next.digest();
        Ok((committed, has_won))
    }

    /// Commits a signed version without a change, unless another has followed `current`. Returns the committed catalog.
    pub(super) async fn publish_signed(&self, current: &Catalog) -> Result<Catalog, Failure> {
        let mut next = Catalog { version: current.version + 1, ..current.clone() };
        let operator = self.operator.as_deref().ok_or_else(missing_key)?;
        with_signatures(Some(operator), || sign_catalog(operator, &mut next)).await?;
        Ok(self.commit(current, next).await?.0)
    }

    /// The committed catalog, which is `current` or a later one.
    pub(crate) async fn refresh(&self, current: &Catalog) -> Result<Catalog, Failure> {
        // Proposing `current` again makes the compare-and-set fail, and the answer contains the committed
        // catalog.
        self.believe(catalog_in(&self.step("/catalog", current.encode(), &["catalog"]).await?)?)
    }

    /// Publishes versions until the change is complete, and returns the last.
    pub async fn apply(&self, change: &mut Change, mut current: Catalog) -> Result<Catalog, Failure> {
        let before = current.clone();
        while let Some(preparation) = change.prepare(&current)? {
            if change.needs_members() {
                change.check_reached(&before, self.reached(&current, preparation.fence).await)?;
            }
            let (newest, finding) = self.prepare(change, &current, &preparation).await?;
            let Some(finding) = finding else {
                current = newest;
                continue;
            };
            let next = deal_catalog(change.next_version(&current, finding)?)?;
            if next.has_byzantine_group() && !current.has_byzantine_group() {
                self.store_everywhere(&current).await?;
            }
            let name = change.request().name();
            let state = next.named(name).map_or("removed", |class| class.state.name());
            self.progress(&format!("publishing version {} of the catalog: {name} is {state}", next.version));
            current = self.commit(&current, next).await?.0;
        }
        Ok(current)
    }

    /// Returns the nodes that will learn that a class is dropped. If the drop `is_published`, this also sends
    /// them the catalog, before the prefix returns to the parent class.
    async fn reached(&self, current: &Catalog, is_published: bool) -> NodeSet {
        let position =
            |value: &Value| value["node"].as_u64().and_then(|id| u8::try_from(id).ok()).map(NodeId);
        let answers = match is_published {
            true => self.distribute(current, "?durable", self.needed).await.values,
            false => Vec::new(),
        };
        // This command need not reach every admin endpoint, because a node with peer connections learns the
        // catalog from its peers.
        let ask = |address| get(address, "/statusz", LINKS_WITHIN, &self.access);
        let statuses = poll(&self.addresses, usize::MAX, Duration::ZERO, ask, |_| false).await.values;
        let side = |(_, status): &(String, Value)| -> NodeSet {
            let peers = status["peers"].as_array().into_iter().flatten().filter(|peer| peer["up"] == true);
            peers.chain([status]).filter_map(position).collect()
        };
        let largest = statuses.iter().map(side).max_by_key(|side| side.len()).unwrap_or_default();
        largest.or(answers.iter().filter_map(|(_, answer)| position(answer)).collect())
    }

    /// Makes every node store a signed version before the first Byzantine-tolerant class serves. A node that had only unsigned
    /// versions would accept a forged one from a faulty leader of group 1, and route the keys of that class elsewhere.
    pub(super) async fn store_everywhere(&self, signed: &Catalog) -> Result<(), Failure> {
        self.progress(&format!("waiting until every node has stored the signed version {}", signed.version));
        let answers = self.distribute(signed, "?durable", self.addresses.len()).await;
        require_all(self.nodes, &self.addresses, &answers)
    }

    /// Asks the nodes to scan or fence a prefix. Returns the newest catalog, and the result of the scan if
    /// that catalog is still `current`.
    async fn prepare(
        &self,
        change: &mut Change,
        current: &Catalog,
        preparation: &Preparation,
    ) -> Result<(Catalog, Option<Finding>), Failure> {
        let Preparation { prefix, fence, scan } = preparation;
        let parent = &current.parent(prefix).name;
        match (fence, scan) {
            (false, false) if change.needs_horizon() => {}
            (false, false) => return Ok((current.clone(), Some(Finding::Clear))),
            (false, true) => {
                self.progress(&format!("looking for keys with the prefix {prefix:?} in {parent}"))
            }
            (true, true) => {
                self.progress(&format!("fencing the prefix {prefix:?} in {parent}, and looking again"))
            }
            (true, false) => self.progress(&format!("returning the prefix {prefix:?} to {parent}")),
        }
        let body = json!({ "version": current.version, "prefix": prefix, "fence": fence, "scan": scan });
        let (answer, all) =
            self.poll_step("/catalog/prepare", body.to_string().into(), &["catalog", "finding"]).await?;
        let finding = match answer["finding"].as_str() {
            Some("clear") => Finding::Clear,
            Some("key") => Finding::Key(answer["key"].as_str().and_then(from_hex).unwrap_or_default()),
            Some("other_fences") => Finding::OtherFences,
            _ => return Ok((self.newer(current, &answer)?, None)),
        };
        // Correct nodes report different horizons, and the horizon of any correct node is safe.
        let horizon = all.values.iter().filter_map(|(_, it)| it["horizon"].as_u64()).max().unwrap_or(0);
        let limit = if self.needed == 1 {
            u64::MAX
        } else {
            (env::unix_time() + HORIZON_AHEAD_MAX).as_millis() as u64
        };
        // A later horizon is safe too. If two nodes still round to different ones, they try again.
        let step =
            if self.operator.as_ref().is_some_and(|it| it.is_shared()) { SHARED_HORIZON_STEP_MS } else { 1 };
        change.note_horizon(Stamp(horizon.min(limit).div_ceil(step).saturating_mul(step)));
        Ok((current.clone(), Some(finding)))
    }

    /// Posts to as many nodes as it takes to get `needed` answers with equal `fields`.
    pub(super) async fn step(&self, path: &str, body: Vec<u8>, fields: &[&str]) -> Result<Value, Failure> {
        Ok(self.poll_step(path, body, fields).await?.0)
    }

    /// Like `step`, and also returns all answers.
    async fn poll_step(
        &self,
        path: &str,
        body: Vec<u8>,
        fields: &[&str],
    ) -> Result<(Value, Answers), Failure> {
        let mut attempts = 0;
        loop {
            let (mut addresses, answered) = (self.addresses.clone(), lock(&self.answered).clone());
            addresses.arrange_by_key(|address| !answered.contains(address));
            let ask = |address| self.post(address, path, &body, self.wait);
            let is_enough = |answers: &Answers| answers.agreed(self.needed, fields).is_some();
            let answers = poll(&addresses, self.needed, Duration::ZERO, ask, is_enough).await;
            *lock(&self.answered) = answers.values.iter().map(|(address, _)| address.clone()).collect();
            attempts += 1;
            match answers.agreed(self.needed, fields).cloned() {
                Some(answer) => return Ok((answer, answers)),
                None if attempts < ATTEMPTS_MAX && self.needed <= answers.values.len() => {}
                None => return Err(answers.failure(self.needed)),
            }
        }
    }

    /// Returns the catalog in an agreed answer, and checks that it is newer than `current`.
    fn newer(&self, current: &Catalog, answer: &Value) -> Result<Catalog, Failure> {
        let catalog = self.believe(catalog_in(answer)?)?;
        if current.version < catalog.version {
            return Ok(catalog);
        }
        let message = format!(
            "the nodes report version {} of the catalog after version {}; check that all endpoints belong to one cluster",
            catalog.version, current.version
        );
        Err(Failure::new(Kind::ServerError, message))
    }

    /// Verifies the signature of a catalog that enough nodes have reported. Version 0 and a catalog without a
    /// Byzantine-tolerant class need no signature.
    pub fn believe(&self, catalog: Catalog) -> Result<Catalog, Failure> {
        // The operator's key can change only while the default class is the only one. Such a catalog may carry an earlier key's signature.
        let must_verify =
            0 < catalog.version && 1 < catalog.classes.len() && catalog.needs_signature(&catalog);
        match &self.operator {
            Some(operator) if must_verify && !catalog.is_signed_by(operator.public()) => {
                let message = format!(
                    "version {} of the catalog lacks the operator's signature, so it was forged; find the faulty nodes before you change classes",
                    catalog.version
                );
                Err(Failure::new(Kind::CheckFailed, message))
            }
            _ => Ok(catalog),
        }
    }

    /// Makes every node adopt a committed catalog, and waits until `needed` have. `query` is appended to the
    /// path, such as `?durable` to have it stored first.
    pub async fn distribute(&self, catalog: &Catalog, query: &str, needed: usize) -> Answers {
        let (path, body, started) = (&format!("/catalog/adopt{query}"), &catalog.encode(), env::now());
        let ask = |address| async move {
            let post = async || self.post(address, path, body, self.wait).await;
            let is_final =
                |answer: &Result<_, _>| !matches!(answer, Err(ClientError::Refused { status: 503, .. }));
            env::poll(self.wait.saturating_sub(env::since(started)), PAUSE, post, is_final).await
        };
        poll(&self.addresses, usize::MAX, GRACE, ask, |answers| needed <= answers.confirmations()).await
    }

    /// Offers a committed catalog to every node once. Those that miss it get it from their peers.
    pub(crate) async fn announce(&self, catalog: &Catalog) {
        let body = catalog.encode();
        env::join_all(
            self.addresses.iter().map(|address| self.post(address, "/catalog/adopt", &body, ANNOUNCE_WITHIN)),
        )
        .await;
    }

    /// Adds the threshold keys that a version lacks.
    pub(super) fn deal(&self, next: Catalog) -> Result<Catalog, Failure> {
        match &self.operator {
            Some(operator) => deal_with(next, |recipients| operator.deal(recipients)),
            None => deal_catalog(next),
        }
    }

    pub(super) async fn post(
        &self,
        address: &str,
        path: &str,
        body: &[u8],
        wait: Duration,
    ) -> Result<Value, ClientError> {
        object(address, &Client::new(address, wait, &self.access).post_body(path, body).await?)
    }

    pub(super) fn progress(&self, line: &str) {
        (self.progress)(line);
    }
}

impl From<ChangeError> for Failure {
    fn from(error: ChangeError) -> Failure {
        use ChangeError::*;
        let kind = match error {
            KeysExist { .. }
            | Overlaps { .. }
            | DroppedMeanwhile(_)
            | Contended
            | Leaving(_)
            | NodesChanged => Kind::ServerError,
            MayServe { .. } => Kind::Unhealthy,
            _ => Kind::Usage,
        };
        Failure::new(kind, error.to_string())
    }
}
