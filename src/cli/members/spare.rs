//! `quorate ctl members add --role spare`, and `remove` of a spare.
//!
//! An *approval* is the operator's advance authorization for a spare to replace a failed member. Changes of
//! members, keys or groups invalidate it, so those commands renew it.

use super::{HowArgs, Newcomer, Session};
use crate::exit::Failure;
use crate::healing;
use crate::operator_key::load;
use crate::output::Output;
use quorate_control::healing::{spares, standby};
use quorate_control::members::{Control, Signer, blocking};
use quorate_core::wire::members::MemberId;
use quorate_replica::identity::members::has_learners;
use quorate_replica::status::Client;
use quorate_replica::sync::env::block_on;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::{Access, HTTP_TIMEOUT};
use serde_json::json;
use std::path::Path;

pub(super) fn add(
    new: &Newcomer,
    addresses: &[String],
    (config, file): (&Resolved, &Path),
    how: &HowArgs,
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    if how.dry_run {
        return Err(Failure::usage(
            "a spare is in no group, so there is no plan to show; leave out --dry-run",
        ));
    }
    let session = Session::new(addresses, (config, file), how, access, output)?;
    let load = || load(&session.key_file);
    let mut notes = block_on(spares::add(
        &Control { signer: Signer::Load(&load), ..session.control.clone() },
        &new.joiner(),
    ))?;
    if !has_learners(config)
        && let now = session.members()?
        && 0 < now.epoch
        && let Err(error) = standby::write_membership(&new.charter, &now)
    {
        let path = standby::membership_path(&new.charter);
        notes.push(format!(
            "cannot write the present members to {}: {error}; pass another --charter",
            path.display()
        ));
    }
    if blocking::ask(&new.member.admin, "/members", config, access).is_none() {
        notes.push(format!(
            "it does not run; start it with `quorate start --standby --config {}`",
            new.file.display()
        ));
    }
    if let Some(mode) = healing::state(addresses, access)?["mode"].as_str().filter(|mode| *mode != "act") {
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

/// Renews the approvals of spares after a change of members, keys or groups. The change stands in any case,
/// so problems are only reported.
pub(crate) fn renew(control: &Control<'_>, key_file: &Path) {
    let load = || load(key_file);
    for note in block_on(spares::renew(&Control { signer: Signer::Load(&load), ..control.clone() })) {
        Output::Text.progress()(&format!("note: {note}"));
    }
}

/// Withdraws a spare. Returns false, and does nothing, if the node is not a spare.
pub(super) fn remove(
    id: MemberId,
    addresses: &[String],
    config: &Resolved,
    how: &HowArgs,
    access: &Access,
    output: Output,
) -> Result<bool, Failure> {
    let lists_it = |(_, answer): &(String, serde_json::Value)| {
        answer["members"].as_array().into_iter().flatten().any(|member| member["id"] == id.get())
    };
    let is_listed = |state| healing::spares(&state).iter().any(|spare| spare["id"] == id.get());
    if blocking::ask_all(addresses, "/members", config, access).iter().any(lists_it)
        || !healing::state(addresses, access).is_ok_and(is_listed)
    {
        return Ok(false);
    }
    if how.dry_run {
        return Err(Failure::usage(
            "a spare is in no group, so there is no plan to show; leave out --dry-run",
        ));
    }
    let (access, path) = (access.with_token(how.token(config)?), format!("/healing/spares/remove?id={id}"));
    let post = |address: &String| Client::new(address, 2 * HTTP_TIMEOUT, &access).post(&path).err();
    // Every node deletes its shares of the operator's approval.
    let mut errors: Vec<_> = addresses.iter().filter_map(post).collect();
    if errors.len() == addresses.len() {
        return Err(errors.remove(0).into());
    }
    let outcome = format!("node {id} is no longer a spare; stop its process");
    output.print(|| outcome.clone(), || json!({ "outcome": outcome }));
    Ok(true)
}
