//! `quorate ctl members add`, `promote`, `remove` and `replace` where group 1 has learners.

use super::{HowArgs, Newcomer};
use crate::exit::Failure;
use crate::operator_key::read_key;
use crate::output::Output;
use quorate_core::crypto::SigningKey;
use quorate_core::wire::members::{MemberRole, Membership};
use quorate_node::control::members::nodes::Nodes;
use quorate_node::control::members::{Driver, joint};
use quorate_node::identity::members::plan::Goal;
use quorate_runtime::config::Resolved;
use serde_json::json;
use std::path::Path;

/// Refuses the flags that only a Byzantine-tolerant group 1 has.
pub(super) fn check_flags(how: &HowArgs, config: &Resolved) -> Result<(), Failure> {
    let title = config.group.protocol.title();
    let message = match (how.faulty, how.force) {
        (Some(_), _) => {
            format!("--f does not apply to the nodes of a {title} cluster; leave it out, or pass --group")
        }
        (_, true) => {
            format!("a {title} cluster never takes a change that would lose its quorum; leave out --force")
        }
        _ => return Ok(()),
    };
    Err(Failure::usage(message))
}

/// Connects to the cluster.
pub(super) fn driver<'a>(
    endpoints: &[String],
    (config, file): (&'a Resolved, &Path),
    how: &HowArgs,
    output: Output,
) -> Result<Driver<'a>, Failure> {
    let token = how.token(config)?;
    let nodes = Nodes::find(config, endpoints);
    nodes.check_answered()?;
    let key = nodes.needs_signature.then(|| operator_key(config, &how.key_file(file))).transpose()?;
    Ok(Driver { config, nodes, token, key, wait: how.wait(), progress: output.progress() })
}

fn operator_key(config: &Resolved, file: &Path) -> Result<SigningKey, Failure> {
    let key = read_key(file)?;
    let message = match config.cluster.operator {
        Some(operator) if operator == key.public() => return Ok(key),
        Some(operator) => format!(
            "{} has the public key {}, but the cluster's operator key is {operator}; pass the right file with --operator-key",
            file.display(),
            key.public()
        ),
        None => "this change needs the operator's signature, but `cluster.operator` is not set in this configuration".into(),
    };
    Err(Failure::usage(message))
}

/// Reaches the goal, and prints the result.
pub(super) fn change(
    driver: &Driver,
    goal: Goal,
    newcomer: Option<&Newcomer>,
    output: Output,
) -> Result<(), Failure> {
    let newcomer = newcomer.map(|new| joint::Newcomer {
        id: new.id,
        member: new.member.clone(),
        charter: Some(new.charter.clone()),
        how_to_start: new.how_to_start(),
    });
    let (now, outcome) = joint::change(driver, goal, newcomer.as_ref())?;
    print(&now, &outcome, output);
    Ok(())
}

pub(super) fn print(now: &Membership, outcome: &str, output: Output) {
    let ids = |nodes: quorate_core::base::NodeSet| {
        nodes.iter().map(|node| now.id_at(node).get()).collect::<Vec<_>>()
    };
    let name = |node| match now.role_of(node).filter(|role| *role != MemberRole::Voter) {
        Some(role) => format!("{} ({})", now.id_at(node), role.name()),
        None => now.id_at(node).to_string(),
    };
    output.print(
        || {
            format!(
                "epoch {}: nodes {}\n{outcome}",
                now.epoch,
                now.nodes().iter().map(name).collect::<Vec<_>>().join(", ")
            )
        },
        || {
            json!({"epoch": now.epoch, "f": 0, "members": ids(now.nodes()), "learners": ids(now.learners),
                   "witnesses": ids(now.witnesses), "retired": ids(now.retired), "outcome": outcome})
        },
    );
}
