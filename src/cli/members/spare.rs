//! `quorate ctl members add --role spare`, and `remove` of a spare.

use super::{HowArgs, Newcomer, Session};
use crate::audit::from_any;
use crate::exit::{Exit, Failure};
use crate::healing;
use crate::output::Output;
use quorate_core::protocol::bft::Quorum;
use quorate_core::wire::members::MemberId;
use quorate_node::control::healing::policy::Spare;
use quorate_node::control::healing::policy::presigned::{Presigned, Replacement};
use quorate_node::control::members::{Edit, blocking, nodes};
use quorate_node::identity::members::has_learners;
use quorate_node::status::Client;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::PATIENCE;
use quorate_runtime::io::entropy::random_bytes;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::Path;

pub(super) fn add(
    new: &Newcomer,
    addresses: &[String],
    (config, file): (&Resolved, &Path),
    how: &HowArgs,
    output: Output,
) -> Result<(), Failure> {
    if how.dry_run {
        return Err(Failure::usage(
            "a spare is in no group, so there is no plan to show; leave out --dry-run",
        ));
    }
    let (token, body) =
        (how.token(config)?, serde_json::to_vec(&Spare::new(new.id, &new.member)).expect("plain data"));
    let mut notes = Vec::new();
    if has_learners(config) {
        if nodes::Nodes::find(config, addresses).needs_signature {
            notes.push(BY_HAND.into());
        }
    } else {
        notes = presign(&Session::new(addresses, (config, file), how, output)?, new)?;
    }
    from_any(addresses, |address| {
        Ok(Client::new(address, 2 * PATIENCE, Some(token.clone())).post_body("/healing/spares", &body)?)
    })?;
    if blocking::ask(&new.member.admin, "/members", config).is_none() {
        notes.push(format!(
            "it does not run; start it with `quorate start --standby --config {}`",
            new.file.display()
        ));
    }
    if let Some(mode) = healing::state(addresses)?["mode"].as_str().filter(|mode| *mode != "act") {
        notes.push(format!(
            "the healing mode is {mode}, so it is not used until `quorate ctl healing mode act`"
        ));
    }
    let outcome = format!("node {} is a spare", new.id);
    output.print(
        || notes.iter().fold(outcome.clone(), |text, note| format!("{text}\nnote: {note}")),
        || json!({ "spare": new.id.get(), "outcome": outcome, "notes": notes }),
    );
    Ok(())
}

const BY_HAND: &str = "moving this cluster's groups needs the operator's key, so a lost node raises an alert and is not replaced automatically";

/// Signs the replacement of each member by the spare, and splits each signature among the other members. Returns notes for the operator.
fn presign(session: &Session, new: &Newcomer) -> Result<Vec<String>, Failure> {
    let (now, key) = (session.members()?, session.operator_key()?);
    if blocking::ask_all(session.control.endpoints, "/members", session.config)
        .iter()
        .any(|(_, it)| it["one_group"] == false)
    {
        return Ok(vec![BY_HAND.into()]);
    }
    let threshold = Quorum::new(now.members.len(), now.faulty.into()).map_or(usize::MAX, Quorum::strong);
    if now.members.len() <= threshold {
        return Err(Failure::usage(
            "this cluster has no quorum without any one of its members, so no spare could replace one; add members first",
        ));
    }
    let mut failures = BTreeMap::new();
    for old in now.nodes().iter() {
        let request = Edit::Admit(new.joiner(), Some(now.id_at(old))).presign(session.config, &now, &key)?;
        let replacement =
            Replacement { epoch: now.epoch + 1, node: now.id_at(old).get(), spare: new.id.get() };
        let holders = now.nodes().without([old].into_iter().collect());
        let parts = Presigned::split(replacement, &request, (holders, threshold), &key, &random_bytes());
        for (member, (_, part)) in now.members.iter().filter(|member| member.id != old).zip(parts) {
            let (client, id) = (
                Client::new(&member.admin, PATIENCE, Some(session.control.token.clone())),
                now.id_at(member.id),
            );
            if !failures.contains_key(&id)
                && let Err(error) =
                    client.post_body("/healing/presigned", &serde_json::to_vec(&part).expect("plain data"))
            {
                failures.insert(id, format!("node {id} has no shares of the approval, so repeat this command when it runs: {error}"));
            }
        }
    }
    if now.members.len() - failures.len() < threshold {
        let why = failures.into_values().collect::<Vec<_>>().join("\n");
        return Err(Failure::new(
            Exit::Unhealthy,
            format!("{threshold} nodes must store the approval, but fewer have:\n{why}"),
        ));
    }
    Ok(failures.into_values().collect())
}

/// Returns false if the node is not a spare.
pub(super) fn remove(
    id: MemberId,
    addresses: &[String],
    config: &Resolved,
    how: &HowArgs,
    output: Output,
) -> Result<bool, Failure> {
    let lists_it = |(_, answer): &(String, serde_json::Value)| {
        answer["members"].as_array().into_iter().flatten().any(|member| member["id"] == id.get())
    };
    let is_listed = |state| healing::spares(&state).iter().any(|spare| spare["id"] == id.get());
    if blocking::ask_all(addresses, "/members", config).iter().any(lists_it)
        || !healing::state(addresses).is_ok_and(is_listed)
    {
        return Ok(false);
    }
    if how.dry_run {
        return Err(Failure::usage(
            "a spare is in no group, so there is no plan to show; leave out --dry-run",
        ));
    }
    let (token, path) = (how.token(config)?, format!("/healing/spares/remove?id={id}"));
    let post = |address: &String| Client::new(address, 2 * PATIENCE, Some(token.clone())).post(&path).err();
    // Every node deletes its shares of the operator's approval.
    let mut errors: Vec<_> = addresses.iter().filter_map(post).collect();
    if errors.len() == addresses.len() {
        return Err(errors.remove(0).into());
    }
    let outcome = format!("node {id} is no longer a spare; stop its process");
    output.print(|| outcome.clone(), || json!({ "outcome": outcome }));
    Ok(true)
}
