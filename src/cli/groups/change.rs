//! `quorate ctl groups create` and `drop`.
//!
//! In a cluster with a Byzantine-tolerant class, no step relies on one node. More than f nodes must report the same catalog and the same
//! result of each scan, and a signed catalog must verify with the operator's own key.

use super::poll::{Answers, object, poll};
use super::survey::{Survey, catalog_in, require_all};
use super::{AccessArgs, Target};
use crate::dealer::deal_catalog;
use crate::exit::{Exit, Failure};
use crate::members::joint::sign_present;
use crate::members::read_key;
use crate::output::Output;
use quorate_core::base::NodeSet;
use quorate_core::base::hex::from_hex;
use quorate_core::catalog::change::{Change, ChangeError, Finding, Preparation, Request};
use quorate_core::catalog::{Catalog, Class, ClassState};
use quorate_core::crypto::SigningKey;
use quorate_node::admin::Token;
use quorate_node::admin::client::{Client, ClientError};
use serde_json::{Value, json};
use std::io::Write;
use std::time::{Duration, Instant};

/// Correct nodes differ while another change commits or a client writes, so a step is tried this often.
const ATTEMPTS_MAX: usize = 3;
/// Once enough nodes serve the result, the others get this long.
const GRACE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(100);

/// Reads and publishes versions of the catalog through the nodes.
pub(super) struct Driver {
    addresses: Vec<String>,
    nodes: NodeSet,
    /// See [`Survey::needed`].
    pub needed: usize,
    token: Token,
    pub operator: Option<SigningKey>,
    pub wait: Duration,
    output: Output,
}

pub(super) fn run(
    request: Request,
    target: &Target<'_>,
    access: &AccessArgs,
    token: Token,
    output: Output,
) -> Result<(), Failure> {
    let wait = Duration::from_secs(access.wait.clamp(1, u32::MAX.into()));
    let survey = Survey::ask(target, Some(&request), wait)?;
    let mut change = Change::new(request, survey.cluster.clone())?.among(survey.nodes.clone())?;
    let operator = survey.is_signed.then(|| operator_key(target, access, &survey)).transpose()?;
    if let Some(key) = &operator {
        sign_present((target.addresses, target.config), &token, key, wait, output)?;
    }
    let driver = Driver::new(&survey, token, operator, wait, output);
    let catalog = driver.carry_out(&mut change, driver.believe(survey.catalog)?)?;
    driver.finish(&change, &catalog)
}

fn operator_key(target: &Target<'_>, access: &AccessArgs, survey: &Survey) -> Result<SigningKey, Failure> {
    let usage = |message: &str| Failure::new(Exit::Usage, message);
    let expected = survey.cluster.operator.ok_or_else(|| {
        usage("this change needs the operator's signature, but `cluster.operator` is not set; only a cluster with an operator key can change its groups")
    })?;
    let beside = target.config_file.map(|file| file.with_file_name("operator.key"));
    let file = access.operator_key.clone().or(beside).ok_or_else(|| {
        usage("this change needs the operator's signature; pass --operator-key FILE or --config FILE")
    })?;
    let key = read_key(&file)?;
    if key.public() == expected {
        return Ok(key);
    }
    Err(usage(&format!(
        "{} has the public key {}, but the cluster's operator key is {expected}; pass the right file with --operator-key",
        file.display(),
        key.public()
    )))
}

impl Driver {
    pub fn new(
        survey: &Survey,
        token: Token,
        operator: Option<SigningKey>,
        wait: Duration,
        output: Output,
    ) -> Driver {
        let (addresses, nodes, needed) = (survey.addresses.clone(), survey.cluster.nodes, survey.needed);
        Driver { addresses, nodes, needed, token, operator, wait, output }
    }

    /// Signs `next` if it needs that, and commits it unless another version has followed `current`. Returns the committed catalog, and
    /// whether that is `next`.
    pub fn publish(&self, current: &Catalog, mut next: Catalog) -> Result<(Catalog, bool), Failure> {
        if current.needs_signature(&next) {
            let message = "another command has created a Byzantine-tolerant group meanwhile; repeat this one";
            next.sign(self.operator.as_ref().ok_or_else(|| Failure::new(Exit::ServerError, message))?);
        }
        let committed = self.newer(current, &self.step("/catalog", next.encode(), &["catalog"])?)?;
        let has_won = committed == next;
        Ok((committed, has_won))
    }

    /// The committed catalog, which is `current` or a later one.
    pub fn reread(&self, current: &Catalog) -> Result<Catalog, Failure> {
        // This compare-and-set loses, and its answer has the catalog.
        self.believe(catalog_in(&self.step("/catalog", current.encode(), &["catalog"])?)?)
    }

    fn carry_out(&self, change: &mut Change, mut current: Catalog) -> Result<Catalog, Failure> {
        while let Some(preparation) = change.prepare(&current)? {
            let (newest, finding) = self.prepare(&current, &preparation)?;
            let Some(finding) = finding else {
                current = newest;
                continue;
            };
            let next = deal_catalog(change.next_version(&current, finding)?)?;
            if next.has_byzantine_group() && !current.has_byzantine_group() {
                self.store_everywhere(&current)?;
            }
            let name = change.request().name();
            let state = next.named(name).map_or("removed", |class| class.state.name());
            self.progress(&format!("publishing version {} of the catalog: {name} is {state}", next.version));
            current = self.publish(&current, next)?.0;
        }
        Ok(current)
    }

    /// Makes every node store a signed version before the first Byzantine-tolerant class serves. A node that had only unsigned
    /// versions would accept a forged one from a faulty leader of group 1, and route the keys of that class elsewhere.
    fn store_everywhere(&self, signed: &Catalog) -> Result<(), Failure> {
        self.progress(&format!("waiting until every node has stored the signed version {}", signed.version));
        let answers = self.hand_out(signed, "?durable", self.addresses.len());
        require_all(self.nodes, &self.addresses, &answers)
    }

    /// The newest catalog, and the finding if that is still `current`.
    fn prepare(
        &self,
        current: &Catalog,
        preparation: &Preparation,
    ) -> Result<(Catalog, Option<Finding>), Failure> {
        let Preparation { prefix, fence, scan } = preparation;
        let parent = &current.parent(prefix).name;
        match (fence, scan) {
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
        let answer = self.step("/catalog/prepare", body.to_string().into(), &["catalog", "finding"])?;
        let finding = match answer["finding"].as_str() {
            Some("clear") => Finding::Clear,
            Some("key") => Finding::Key(answer["key"].as_str().and_then(from_hex).unwrap_or_default()),
            Some("other_fences") => Finding::OtherFences,
            _ => return Ok((self.newer(current, &answer)?, None)),
        };
        Ok((current.clone(), Some(finding)))
    }

    /// Posts to as many nodes as it takes to get `needed` answers with equal `fields`.
    fn step(&self, path: &'static str, body: Vec<u8>, fields: &[&str]) -> Result<Value, Failure> {
        let mut attempts = 0;
        loop {
            let (body, token, wait) = (body.clone(), self.token.clone(), self.wait);
            let ask = move |address: &str| {
                object(address, &Client::new(address, wait, Some(token.clone())).post_body(path, &body)?)
            };
            let is_enough = |answers: &Answers| answers.agreed(self.needed, fields).is_some();
            let answers = poll(&self.addresses, self.needed, Duration::ZERO, ask, is_enough);
            attempts += 1;
            match answers.agreed(self.needed, fields) {
                Some(answer) => return Ok(answer.clone()),
                None if attempts < ATTEMPTS_MAX && self.needed <= answers.values.len() => {}
                None => return Err(answers.failure(self.needed)),
            }
        }
    }

    /// The catalog in an agreed answer, which must follow `current`.
    fn newer(&self, current: &Catalog, answer: &Value) -> Result<Catalog, Failure> {
        let catalog = self.believe(catalog_in(answer)?)?;
        if current.version < catalog.version {
            return Ok(catalog);
        }
        let message = format!(
            "the nodes report version {} of the catalog after version {}; check that all endpoints belong to one cluster",
            catalog.version, current.version
        );
        Err(Failure::new(Exit::ServerError, message))
    }

    /// Checks a catalog that enough nodes have reported. That suffices for version 0, and for one without a Byzantine-tolerant class.
    pub fn believe(&self, catalog: Catalog) -> Result<Catalog, Failure> {
        // The operator's key can change only while the default class is the only one. Such a catalog may carry an earlier key's signature.
        let must_verify =
            0 < catalog.version && 1 < catalog.classes.len() && catalog.needs_signature(&catalog);
        match &self.operator {
            Some(operator) if must_verify && !catalog.is_signed_by(operator.public()) => {
                let message = format!(
                    "version {} of the catalog lacks the operator's signature, so it was forged; find the faulty nodes before you change groups",
                    catalog.version
                );
                Err(Failure::new(Exit::CheckFailed, message))
            }
            _ => Ok(catalog),
        }
    }

    /// Hands the result to every node, waits until they serve it, and prints it.
    fn finish(&self, change: &Change, catalog: &Catalog) -> Result<(), Failure> {
        let name = change.request().name();
        let created = catalog.named(name).filter(|_| matches!(change.request(), Request::Create(_)));
        debug_assert!(created.is_none_or(|class| class.state == ClassState::Active));
        self.progress(&match created {
            Some(_) => format!("waiting until {name} serves on every node"),
            None => format!("handing version {} to every node", catalog.version),
        });
        let query = created.map_or(String::new(), |class| format!("?group={}", class.name));
        let answers = self.hand_out(catalog, &query, self.needed);
        if created.is_some() && answers.values.len() < self.needed {
            let why = answers.failure(self.needed).message;
            let message =
                format!("{name} is created, but does not serve yet: {why}; start its members, or drop it");
            return Err(Failure::new(Exit::Unhealthy, message));
        }
        let outcome = match created {
            Some(_) if change.has_proposed() => "created",
            Some(_) => "exists",
            None => "dropped",
        };
        let missing = answers.missing(&self.addresses);
        let text = || {
            let line = |(_, why): &(String, String)| format!("\nnot reached: {why}");
            let hint =
                if missing.is_empty() { "" } else { "\nthose nodes learn of the change from their peers" };
            let what = created.map_or(String::new(), describe);
            format!("{name}: {outcome}{what}{}{hint}", missing.iter().map(line).collect::<String>())
        };
        self.output.print(text, || {
            let unreached = missing.iter().map(|(address, why)| json!({ "admin": address, "error": why }));
            json!({
                "outcome": outcome,
                "name": name,
                "id": created.map(|class| class.first_group.0),
                "partitions": created.map(|class| class.partitions),
                "version": catalog.version,
                "unreached": unreached.collect::<Vec<_>>(),
            })
        });
        Ok(())
    }

    pub fn hand_out(&self, catalog: &Catalog, query: &str, needed: usize) -> Answers {
        let (path, body) = (format!("/catalog/adopt{query}"), catalog.encode());
        let (token, wait, begun) = (self.token.clone(), self.wait, Instant::now());
        let ask = move |address: &str| loop {
            match Client::new(address, wait, Some(token.clone())).post_body(&path, &body) {
                Err(ClientError::Refused { status: 503, .. }) if begun.elapsed() < wait => {
                    std::thread::sleep(PAUSE)
                }
                reply => return object(address, &reply?),
            }
        };
        poll(&self.addresses, usize::MAX, GRACE, ask, |answers| needed <= answers.values.len())
    }

    pub fn progress(&self, line: &str) {
        if self.output == Output::Text {
            let _ = writeln!(std::io::stderr(), "{line}");
        }
    }
}

fn describe(class: &Class) -> String {
    let ids = match class.partitions {
        1 => format!("group {}", class.first_group.0),
        _ => format!("groups {} to {}", class.first_group.0, class.ids().end - 1),
    };
    let nodes: Vec<String> = class.members.iter().map(|node| node.to_string()).collect();
    format!(" ({ids}, {}, prefix {:?}, nodes {})", class.protocol.name(), class.prefix, nodes.join(","))
}

impl From<ChangeError> for Failure {
    fn from(error: ChangeError) -> Failure {
        use ChangeError::*;
        let exit = match error {
            KeysExist { .. }
            | Level { .. }
            | Overlaps { .. }
            | DroppedMeanwhile(_)
            | Contended
            | Leaving(_)
            | NodesChanged => Exit::ServerError,
            _ => Exit::Usage,
        };
        Failure::new(exit, error.to_string())
    }
}
