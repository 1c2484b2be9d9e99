//! `quorate ctl members add`, `promote`, `remove` and `replace` with `--group`: changes which of the cluster's nodes hold one class.

use super::{AddArgs, Group, MembersAsk, ReplaceArgs, joint, located, usage};
use crate::exit::Failure;
use crate::groups::{ClassChange, Mover};
use crate::output::Output;
use quorate_core::wire::members::{MemberId, Membership};
use quorate_node::members::{self, plan};
use quorate_runtime::config::Resolved;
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
        _ => return Err(usage("this command applies to the whole cluster; leave out --group")),
    };
    let work = |mover: &Mover| {
        let (token, operator) = (mover.token.clone(), mover.operator.clone());
        Mover { faulty: how.faulty, token, operator, ..*mover }.change_class(name, wanted(ask, mover.nodes)?)
    };
    if config.is_some_and(members::has_learners) {
        let driver = joint::driver(endpoints, located(config, file)?, how, output)?;
        return joint::mover(&driver, &driver.nodes.membership, work);
    }
    let group = Group::new(endpoints, config, file, how)?;
    let now = group.standing()?.membership;
    group.may_sign(&now)?;
    group.mover(&now, output, work)
}

fn wanted(ask: &MembersAsk, nodes: &Membership) -> Result<ClassChange, Failure> {
    let position = |id: &MemberId| plan::position_of(*id, nodes).map_err(usage);
    Ok(match ask {
        MembersAsk::Add(AddArgs { id: Some(id), role, .. }) => {
            ClassChange::Add(position(id)?, (*role).into())
        }
        MembersAsk::Promote(args) => ClassChange::Promote(position(&args.id)?),
        MembersAsk::Remove(args) => ClassChange::Remove(position(&args.id)?),
        MembersAsk::Replace(ReplaceArgs { id, with: Some(with), .. }) => {
            ClassChange::Replace(position(id)?, position(with)?)
        }
        _ => {
            return Err(usage(
                "with --group, name a node of the cluster: `add --id N`, or `replace --id N --with N`",
            ));
        }
    })
}
