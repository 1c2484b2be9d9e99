//! Signs, distributes and revokes the permits of `quorate ctl adapt permit`.
//!
//! A permit is the operator's advance signature for switching a class to another protocol when a trigger
//! occurs. It is split into secret shares, one for each member of the class.

use super::catalog::Driver;
use super::dealer::deal_catalog;
use super::operator::missing_key;
use super::poll::{get, poll};
use super::survey::Survey;
use super::{Failure, Kind};
use quorate_catalog::Catalog;
use quorate_catalog::change::ChangeError;
use quorate_catalog::switch::SWITCHABLE;
use quorate_consensus::ProtocolKind;
use quorate_core::base::NodeSet;
use quorate_learn::adapt::policy::Trigger;
use quorate_replica::groups::permit::Permit;
use quorate_replica::sync::env::{Client, random_bytes};
use quorate_runtime::http::client::Access;
use std::collections::BTreeMap;
use std::time::Duration;

/// Returns the trigger that makes the nodes switch from one protocol to the other, or `None` if they never
/// make this switch.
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

/// Returns the sequence of protocols that the class `name` may switch to, each with its trigger. It makes all
/// checks that do not need the operator's key.
pub fn plan(
    survey: &Survey,
    name: &str,
    to: ProtocolKind,
    rounds: usize,
) -> Result<Vec<(ProtocolKind, Trigger)>, Failure> {
    survey.catalog.begin_switch(name, to, &survey.cluster)?;
    if survey.catalog.named(name).is_some_and(|class| survey.catalog.is_spread(class)) {
        return Err(Failure::usage(format!(
            "the partitions of {name:?} have different members, who cannot share a permit; use `quorate ctl groups set-protocol`"
        )));
    }
    let from = survey.catalog.named(name).expect("`begin_switch` has found it").protocol;
    if let Some(other) = [from, to].into_iter().find(|one| !SWITCHABLE.contains(one)) {
        let why = format!(
            "the policy does not switch from or to {}; use `quorate ctl groups set-protocol`",
            other.name()
        );
        return Err(Failure::usage(why));
    }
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
pub(crate) async fn revoke(driver: &Driver, survey: &Survey) -> Result<Catalog, Failure> {
    let catalog = driver.publish_signed(&driver.believe(survey.catalog.clone())?).await?;
    driver.distribute(&catalog, "", driver.needed).await;
    Ok(catalog)
}

/// Replaces all earlier permits with these switches of the class `name`.
pub(crate) async fn permit(
    driver: &Driver,
    survey: &Survey,
    name: &str,
    switches: &[(ProtocolKind, Trigger)],
) -> Result<(), Failure> {
    let addresses = identify(survey, driver.wait, &driver.access).await?;
    let mut catalog = revoke(driver, survey).await?;
    if survey.nodes.version < catalog.nodes_changed {
        return Err(ChangeError::NodesChanged.into());
    } else if !catalog.has_byzantine_group() {
        driver.store_everywhere(&catalog).await?;
    }
    let (key, mut parts) =
        (driver.operator.as_ref().and_then(|it| it.key()).ok_or_else(missing_key)?, Vec::new());
    for (protocol, when) in switches {
        let switching =
            catalog.begin_switch(name, *protocol, &survey.cluster)?.ok_or(ChangeError::Contended)?;
        let mut switching = deal_catalog(switching)?;
        parts.extend(Permit::split(&catalog, &mut switching, (name, *when), key, &random_bytes()));
        catalog = switching.end_switch(switching.named(name).expect("a switch keeps its class"));
        parts.extend(Permit::split(
            &switching,
            &mut catalog,
            (name, Trigger::Switched),
            key,
            &random_bytes(),
        ));
    }
    driver.progress(&format!("handing {} shares to the members of {name}", parts.len()));
    // Send the shares of the first step last, so that an interrupted command leaves no switch that could
    // begin but not end.
    for (holder, part) in parts.iter().rev() {
        let address = addresses.get(holder).ok_or(ChangeError::NodesChanged)?;
        let client = Client::new(address, driver.wait, &driver.access);
        client.post_body("/adapt/permit", &serde_json::to_vec(part).expect("plain data")).await?;
    }
    Ok(())
}

/// The admin address of each node. A faulty node could pose as one that is down and get its share, so all must answer.
async fn identify(survey: &Survey, wait: Duration, access: &Access) -> Result<BTreeMap<u8, String>, Failure> {
    let ask = |address| get(address, "/catalog", wait, access);
    let answers = poll(&survey.addresses, usize::MAX, Duration::ZERO, ask, |_| false).await;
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
