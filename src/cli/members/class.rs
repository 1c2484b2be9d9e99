//! `quorate ctl members add`, `promote`, `remove` and `replace` with `--group`: changes which of the cluster's nodes hold one class.

use super::report::{print_plan, with_warnings};
use super::{AddArgs, MembersAsk, ReplaceArgs, Session};
use crate::exit::Failure;
use crate::output::Output;
use quorate_catalog::Placement;
use quorate_catalog::moves::MoveError;
use quorate_control::members::{ClassChange, Failure as Stopped, Outcome, Request};
use quorate_core::wire::members::{MemberId, MemberRole};
use serde_json::json;

pub(super) fn change(session: &Session<'_>, ask: &MembersAsk, name: &str) -> Result<(), Failure> {
    let outcome = session.submit(&Request::Class(name.into(), wanted(ask)?), None)?;
    session.renew_spares();
    if !session.how.dry_run {
        return print(name, &outcome, session.output);
    }
    print_plan(&outcome.plan, session.output);
    Ok(())
}

fn print(name: &str, outcome: &Outcome, output: Output) -> Result<(), Failure> {
    let (plan, catalog) = (&outcome.plan, outcome.catalog.as_ref().expect("a move reads the catalog"));
    let class = catalog.active_named(name);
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
            || with_warnings(format!("{name}: nodes {}", members().map(show).collect::<Vec<_>>().join(", ")), plan),
            || {
                json!({ "name": name, "version": catalog.version, "f": current.faulty, "members": ids(None), "warnings": plan.warnings,
                        "learners": ids(Some(MemberRole::Learner)), "witnesses": ids(Some(MemberRole::Witness)) })
            },
        );
    Ok(())
}

fn wanted(ask: &MembersAsk) -> Result<ClassChange<MemberId>, Failure> {
    Ok(match ask {
        MembersAsk::Add(AddArgs { id: Some(id), role, .. }) => ClassChange::Add(*id, role.of_member()?),
        MembersAsk::Promote(args) => ClassChange::Promote(args.id),
        MembersAsk::Remove(args) => ClassChange::Remove(args.id),
        MembersAsk::Replace(ReplaceArgs { id, with: Some(with), .. }) => ClassChange::Replace(*id, *with),
        _ => {
            return Err(Failure::usage(
                "with --group, name a node of the cluster: `add --id N`, or `replace --id N --with N`",
            ));
        }
    })
}
