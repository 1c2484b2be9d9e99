//! `quorate ctl members add`, `promote`, `remove` and `replace` with `--group`: changes which of the cluster's nodes hold one class.

use super::{AddArgs, Group, MembersAsk, ReplaceArgs, joint, located};
use crate::exit::Failure;
use crate::output::Output;
use quorate_core::catalog::moves::MoveError;
use quorate_core::catalog::{Catalog, Placement};
use quorate_core::wire::members::{MemberId, MemberRole, Membership};
use quorate_node::control::members::joint::mover;
use quorate_node::control::members::{ClassChange, Failure as Stopped, Mover};
use quorate_node::identity::members::{self, plan};
use quorate_runtime::config::Resolved;
use serde_json::json;
use std::path::Path;

pub(crate) fn change(
    ask: &MembersAsk,
    name: &str,
    endpoints: &[String],
    (config, file): (Option<&Resolved>, Option<&Path>),
    output: Output,
) -> Result<(), Failure> {
    let how = match ask {
        MembersAsk::Add(AddArgs { node, .. }) | MembersAsk::Replace(ReplaceArgs { node, .. }) => &node.how,
        MembersAsk::Promote(args) | MembersAsk::Remove(args) => &args.how,
        _ => return Err(Failure::usage("this command applies to the whole cluster; leave out --group")),
    };
    let work = |mover: &Mover| {
        let (token, operator) = (mover.token.clone(), mover.operator.clone());
        let change = wanted(ask, mover.nodes)?;
        print(
            name,
            &Mover { faulty: how.faulty, token, operator, ..*mover }.change_class(name, change)?,
            output,
        )
    };
    if config.is_some_and(members::has_learners) {
        let driver = joint::driver(endpoints, located(config, file)?, how, output)?;
        return mover(&driver, &driver.nodes.membership, work);
    }
    let group = Group::new(endpoints, config, file, how)?;
    let now = group.standing()?.membership;
    group.may_sign(&now)?;
    group.mover(&now, output, work)
}

fn print(name: &str, catalog: &Catalog, output: Output) -> Result<(), Failure> {
    let class = catalog.active().find(|class| class.name == name);
    let placement =
        catalog.placement(class.ok_or_else(|| Stopped::from(MoveError::NoSuchClass(name.into())))?);
    let Placement { hosts, current, .. } = &*placement;
    let members =
        || hosts.iter().filter_map(|host| Some((host.node, current.role_of(host.node.position())?)));
    let ids = |wanted: Option<MemberRole>| -> Vec<u32> {
        members()
            .filter(|(_, role)| wanted.is_none_or(|wanted| wanted == *role))
            .map(|(id, _)| id.get())
            .collect()
    };
    let show = |(id, role): (MemberId, MemberRole)| match role {
        MemberRole::Voter => id.to_string(),
        _ => format!("{id} ({})", role.name()),
    };
    output.print(
            || format!("{name}: nodes {}", members().map(show).collect::<Vec<_>>().join(", ")),
            || {
                json!({ "name": name, "version": catalog.version, "f": current.faulty, "members": ids(None),
                        "learners": ids(Some(MemberRole::Learner)), "witnesses": ids(Some(MemberRole::Witness)) })
            },
        );
    Ok(())
}

fn wanted(ask: &MembersAsk, nodes: &Membership) -> Result<ClassChange, Failure> {
    let position = |id: &MemberId| plan::position_of(*id, nodes).map_err(Failure::usage);
    Ok(match ask {
        MembersAsk::Add(AddArgs { id: Some(id), role, .. }) => {
            ClassChange::Add(position(id)?, role.of_member()?)
        }
        MembersAsk::Promote(args) => ClassChange::Promote(position(&args.id)?),
        MembersAsk::Remove(args) => ClassChange::Remove(position(&args.id)?),
        MembersAsk::Replace(ReplaceArgs { id, with: Some(with), .. }) => {
            ClassChange::Replace(position(id)?, position(with)?)
        }
        _ => {
            return Err(Failure::usage(
                "with --group, name a node of the cluster: `add --id N`, or `replace --id N --with N`",
            ));
        }
    })
}
