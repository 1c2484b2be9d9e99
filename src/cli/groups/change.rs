//! `quorate ctl groups create` and `drop`: publishes the catalog versions that add or remove a class.

use super::{AccessArgs, Target};
use crate::exit::{Exit, Failure};
use crate::operator_key::read_key;
use crate::output::Output;
use quorate_catalog::change::{Change, Request};
use quorate_catalog::{Catalog, Class, ClassState};
use quorate_control::members::blocking::sign_present;
use quorate_control::members::catalog::Driver;
use quorate_control::members::settings::check_not_rotating;
use quorate_control::members::survey::Survey;
use quorate_core::base::NodeSet;
use quorate_core::crypto::SigningKey;
use quorate_replica::sync::env::block_on;
use quorate_runtime::http::token::Token;
use serde_json::json;
use std::io::IsTerminal;

pub(super) fn run(
    (request, replicas, accepts_loss): (Request, Option<u8>, bool),
    target: &Target<'_>,
    access: &AccessArgs,
    token: Token,
    output: Output,
) -> Result<(), Failure> {
    let adds_byzantine =
        matches!(&request, Request::Create(new) if new.protocol.capabilities().is_byzantine());
    let survey = target.survey(adds_byzantine, access)?;
    if let Request::Drop(name) = &request
        && std::io::stderr().is_terminal()
    {
        output.progress()(&crate::usage::describe_deletion(&survey.addresses, name, target.access));
    }
    let mut witnesses = NodeSet::default();
    if matches!(request, Request::Create(_)) {
        check_not_rotating(&survey.catalog)?;
        quorate_control::members::resize::check_not_resizing(&survey.catalog)?;
        witnesses = block_on(survey.witnesses(access.wait(), target.access));
    }
    let mut change = survey.begin_change(request, witnesses, replicas, accepts_loss)?;
    let driver = connect(&survey, target, access, token.clone(), output)?;
    let catalog = driver.carry_out(&mut change, driver.believe(survey.catalog.clone())?)?;
    let result = finish(&driver, &survey, &change, (&catalog, survey.nodes.voters.or(witnesses)), output);
    target.renew_spares(access, token, output);
    result
}

/// Returns the driver that publishes a change's catalog versions, with the operator's key if they must be
/// signed.
pub(super) fn connect(
    survey: &Survey,
    target: &Target<'_>,
    access: &AccessArgs,
    token: Token,
    output: Output,
) -> Result<Driver, Failure> {
    let admin_access = target.access.with_token(token);
    let wait = access.wait();
    let operator = survey.is_signed.then(|| operator_key(target, access, survey)).transpose()?;
    if let Some(key) = &operator {
        sign_present((target.addresses, target.config), &admin_access, key, wait, output.progress())?;
    }
    Ok(Driver::new(survey, admin_access, operator, wait, output.progress()))
}

fn operator_key(target: &Target<'_>, access: &AccessArgs, survey: &Survey) -> Result<SigningKey, Failure> {
    let expected = survey.cluster.operator.ok_or_else(|| {
        Failure::usage("this change needs the operator's signature, but `cluster.operator` is not set; only a cluster with an operator key can change its classes")
    })?;
    let beside = target.config_file.map(|file| file.with_file_name("operator.key"));
    let file = access.operator_key.clone().or(beside).ok_or_else(|| {
        Failure::usage(
            "this change needs the operator's signature; pass --operator-key FILE or --config FILE",
        )
    })?;
    let key = read_key(&file)?;
    if key.public() == expected {
        return Ok(key);
    }
    Err(Failure::usage(format!(
        "{} has the public key {}, but the cluster's operator key is {expected}; pass the right file with --operator-key",
        file.display(),
        key.public()
    )))
}

/// Sends the new catalog to every node, waits until they serve it, and prints the result.
fn finish(
    driver: &Driver,
    survey: &Survey,
    change: &Change,
    (catalog, voters): (&Catalog, NodeSet),
    output: Output,
) -> Result<(), Failure> {
    let name = change.request().name();
    let members = |class| catalog.sets_of(class).iter().flat_map(|set| set.members.iter()).collect();
    let whole = catalog.named(name).map(|class| Class { members: members(class), ..catalog.whole(class) });
    let created = whole.as_ref().filter(|_| matches!(change.request(), Request::Create(_)));
    debug_assert!(created.is_none_or(|class| class.state == ClassState::Active));
    output.progress()(&match created {
        Some(_) => format!("waiting until {name} serves on every node"),
        None => format!("handing version {} to every node", catalog.version),
    });
    let query = created.map_or(String::new(), |class| format!("?group={}", class.name));
    let answers = driver.hand_out(catalog, &query, driver.needed);
    if created.is_some() && answers.confirmations() < driver.needed {
        let why = answers.failure(driver.needed).message;
        let message =
            format!("{name} is created, but does not serve yet: {why}; start its members, or drop it");
        return Err(Failure::new(Exit::Unhealthy, message));
    }
    let outcome = match created {
        Some(_) if change.has_proposed() => "created",
        Some(_) => "exists",
        None => "dropped",
    };
    let missing = answers.missing(&survey.addresses);
    let warning = created.and_then(|class| catalog.redundancy_warning(class, voters));
    let text = || {
        let line = |(_, why): &(String, String)| format!("\nnot reached: {why}");
        let hint = if missing.is_empty() { "" } else { "\nthose nodes learn of the change from their peers" };
        let what = created.map_or(String::new(), describe);
        let warning = warning.as_ref().map_or(String::new(), |why| format!("\nwarning: {why}"));
        format!("{name}: {outcome}{what}{}{hint}{warning}", missing.iter().map(line).collect::<String>())
    };
    output.print(text, || {
        let unreached = missing.iter().map(|(address, why)| json!({ "admin": address, "error": why }));
        json!({
            "outcome": outcome,
            "name": name,
            "id": created.map(|class| class.first_group.0),
            "partitions": created.map(|class| class.partitions),
            "version": catalog.version,
            "warnings": warning.as_slice(),
            "unreached": unreached.collect::<Vec<_>>(),
        })
    });
    Ok(())
}

fn describe(class: &Class) -> String {
    let ids = match class.partitions {
        1 => format!("group {}", class.first_group.0),
        _ => format!("groups {} to {}", class.first_group.0, class.ids().end - 1),
    };
    let nodes: Vec<String> = class.members.iter().map(|node| node.to_string()).collect();
    format!(" ({ids}, {}, prefix {:?}, nodes {})", class.protocol.name(), class.prefix, nodes.join(","))
}
