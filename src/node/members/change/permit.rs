//! [`Permit`]: the operator's approval, in advance, of one step of a protocol switch, for `quorate ctl adapt permit`.
//!
//! The command signs the next versions of the catalog. A signed version works for whoever holds it, so each signature is split among the
//! `n` members of the class, and `n - f` shares restore it. Any other change of the catalog makes all of them void.

use super::catalog::Driver;
use super::dealer::{deal_catalog, seed};
use super::poll::{object, poll};
use super::survey::Survey;
use super::{Failure, Kind};
use crate::admin::client::Client;
use crate::shamir;
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{Digest, NodeId, NodeSet};
use quorate_core::catalog::Catalog;
use quorate_core::catalog::change::ChangeError;
use quorate_core::crypto::{HybridSignature, SigningKey, VerifyingKey};
use quorate_core::protocol::ProtocolKind;
use quorate_learn::adapt::policy::Trigger;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// What all members know of a step.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    /// The version of the catalog that it makes.
    pub version: u64,
    /// The digest of the version before.
    after: String,
    pub class: String,
    /// The class's protocol in it.
    pub to: String,
    pub when: Trigger,
    /// The encoded version, without the signature that ends it.
    catalog: String,
    /// The digest of each member's share, by position.
    digests: BTreeMap<u8, String>,
}

/// One member's part of a step. It is the body of `POST /adapt/permit`, and a file in the member's data directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Permit {
    pub step: Step,
    /// The operator's signature of `step`.
    seal: String,
    pub share: String,
}

impl Step {
    fn digest(&self) -> Digest {
        Digest::of(&serde_json::to_vec(&("quorate permit", self)).expect("plain data"))
    }
    pub fn follows(&self, catalog: &Catalog) -> bool {
        self.after == to_hex(&catalog.digest().0)
    }
    pub fn members(&self) -> Vec<u8> {
        self.digests.keys().copied().collect()
    }
    /// How many members may be Byzantine.
    pub fn faulty(&self) -> usize {
        self.digests.len().saturating_sub(1) / 3
    }
    pub fn is_share_of(&self, holder: u8, share: &str) -> bool {
        self.digests.get(&holder) == Some(&shamir::digest(share))
    }
    /// The signed version, if there are enough `shares`. They must be genuine.
    pub fn combine(&self, shares: &BTreeMap<u8, String>) -> Option<Vec<u8>> {
        let points: Vec<_> =
            shares.iter().filter_map(|(holder, it)| Some((*holder, from_hex(it)?))).collect();
        let signature = shamir::combine(points.get(..self.digests.len() - self.faulty())?);
        Some([from_hex(&self.catalog)?, signature].concat())
    }
}

impl Permit {
    /// Signs `next`, and splits the signature among the members of the class `name`.
    fn split(
        current: &Catalog,
        next: &mut Catalog,
        (name, when): (&str, Trigger),
        key: &SigningKey,
    ) -> Vec<(u8, Permit)> {
        next.sign(key);
        let (class, mut bytes, seed) =
            (next.named(name).expect("a switch keeps its class"), next.encode(), seed());
        let signature = bytes.split_off(bytes.len() - HybridSignature::size(key.is_post_quantum()));
        let threshold = class.members.len() - (class.members.len() - 1) / 3;
        let share =
            |holder: NodeId| (holder.0, to_hex(&shamir::share(&signature, threshold, &seed, holder.0)));
        let shares: Vec<(u8, String)> = class.members.iter().map(share).collect();
        let step = Step {
            version: next.version,
            after: to_hex(&current.digest().0),
            class: name.into(),
            to: class.protocol.name().into(),
            when,
            catalog: to_hex(&bytes),
            digests: shares.iter().map(|(holder, share)| (*holder, shamir::digest(share))).collect(),
        };
        let seal = to_hex(&key.sign_hybrid(&step.digest().0).to_bytes());
        shares
            .into_iter()
            .map(|(holder, share)| (holder, Permit { step: step.clone(), seal: seal.clone(), share }))
            .collect()
    }

    /// Whether the operator has made this part for `holder`.
    pub fn is_valid(&self, operator: VerifyingKey, holder: NodeId) -> bool {
        let seal = from_hex(&self.seal).and_then(|bytes| HybridSignature::from_bytes(&bytes));
        self.step.is_share_of(holder.0, &self.share)
            && seal.is_some_and(|it| it.is_by(operator, &self.step.digest().0))
    }
}

/// What makes the nodes switch between two protocols. `None` if they never do.
fn trigger(from: ProtocolKind, to: ProtocolKind) -> Option<Trigger> {
    let (from, to) = (from.capabilities(), to.capabilities());
    match (from.is_byzantine(), from.is_asynchronous(), to.is_asynchronous()) {
        _ if !to.is_byzantine() => None,
        (false, ..) => Some(Trigger::Threat),
        (true, false, true) => Some(Trigger::ViewChanges),
        (true, true, false) => Some(Trigger::Calm),
        _ => None,
    }
}

/// The protocols that the class `name` may go through, each with its trigger. It refuses what can be refused without the operator's key.
pub fn plan(
    survey: &Survey,
    name: &str,
    to: ProtocolKind,
    rounds: usize,
) -> Result<Vec<(ProtocolKind, Trigger)>, Failure> {
    survey.catalog.begin_switch(name, to, &survey.cluster)?;
    let from = survey.catalog.named(name).expect("`begin_switch` has found it").protocol;
    let Some(there) = trigger(from, to) else {
        let message = format!(
            "{name:?} runs {}, and the policy does not switch that to {}: it never weakens the fault model, and switches only to another \
             Byzantine-tolerant protocol; use `quorate ctl groups set-protocol`",
            from.name(),
            to.name()
        );
        return Err(Failure::new(Kind::Usage, message));
    };
    Ok(trigger(to, from).map_or(vec![(to, there)], |back| [(to, there), (from, back)].repeat(rounds)))
}

/// Makes all earlier permits void, by publishing a signed version without a change.
pub fn revoke(driver: &Driver, survey: &Survey) -> Result<Catalog, Failure> {
    let catalog = driver.publish_signed(&driver.believe(survey.catalog.clone())?)?;
    driver.hand_out(&catalog, "", driver.needed);
    Ok(catalog)
}

/// Replaces all earlier permits with these switches of the class `name`.
pub fn permit(
    driver: &Driver,
    survey: &Survey,
    name: &str,
    switches: &[(ProtocolKind, Trigger)],
) -> Result<(), Failure> {
    let addresses = identify(survey, driver.wait)?;
    let mut catalog = revoke(driver, survey)?;
    if survey.nodes.version < catalog.nodes_changed {
        return Err(ChangeError::NodesChanged.into());
    } else if !catalog.has_byzantine_group() {
        driver.store_everywhere(&catalog)?;
    }
    let (key, mut parts) = (driver.operator.as_ref().expect("`revoke` has used it"), Vec::new());
    for (protocol, when) in switches {
        let begun = catalog.begin_switch(name, *protocol, &survey.cluster)?.ok_or(ChangeError::Contended)?;
        let mut begun = deal_catalog(begun)?;
        parts.extend(Permit::split(&catalog, &mut begun, (name, *when), key));
        catalog = begun.end_switch(begun.named(name).expect("a switch keeps its class"));
        parts.extend(Permit::split(&begun, &mut catalog, (name, Trigger::Switched), key));
    }
    driver.progress(&format!("handing {} shares to the members of {name}", parts.len()));
    // The first step goes last, so an interrupted command leaves no switch that could begin and not end.
    for (holder, part) in parts.iter().rev() {
        let address = addresses.get(holder).ok_or(ChangeError::NodesChanged)?;
        let client = Client::new(address, driver.wait, Some(driver.token.clone()));
        client.post_body("/adapt/permit", &serde_json::to_vec(part).expect("plain data"))?;
    }
    Ok(())
}

/// The admin address of each node. A faulty node could pose as one that is down and get its share, so all must answer.
fn identify(survey: &Survey, wait: Duration) -> Result<BTreeMap<u8, String>, Failure> {
    let ask = move |address: &str| object(address, &Client::new(address, wait, None).get("/catalog")?);
    let answers = poll(&survey.addresses, usize::MAX, Duration::ZERO, ask, |_| false);
    let named = answers
        .values
        .iter()
        .filter_map(|(address, it)| Some((u8::try_from(it["node"].as_u64()?).ok()?, address.clone())));
    let (addresses, nodes): (BTreeMap<u8, String>, NodeSet) = (named.collect(), survey.cluster.nodes);
    if answers.values.len() == nodes.len() && nodes.iter().map(|node| node.0).eq(addresses.keys().copied()) {
        return Ok(addresses);
    }
    let message = format!(
        "a permit needs one answer from each of the {} nodes, but the nodes {:?} have given {}; start the others, or correct --endpoints",
        nodes.len(),
        addresses.keys(),
        answers.values.len()
    );
    Err(Failure::new(Kind::Unhealthy, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_switch_of_the_policy_gives_up_byzantine_tolerance() {
        let pairs =
            ProtocolKind::ALL.iter().flat_map(|from| ProtocolKind::ALL.iter().map(move |to| (*from, *to)));
        let permitted: Vec<_> = pairs.filter(|(from, to)| trigger(*from, *to).is_some()).collect();
        assert!(permitted.iter().all(|(from, to)| from != to && to.capabilities().is_byzantine()));
        assert!(permitted.contains(&(ProtocolKind::Raft, ProtocolKind::Pbft)));
    }
}
