//! Submits a request to the control plane, and prints its plan or its result.

use crate::exit::Failure;
use crate::output::{Output, columns};
use quorate_catalog::Catalog;
use quorate_catalog::tolerance::Tolerance;
use quorate_control::members::{Control, Options, Outcome, Plan, Request, Step};
use quorate_core::base::NodeSet;
use quorate_core::base::hex::from_hex;
use quorate_core::wire::members::MemberRole;
use quorate_replica::status::{Client, Facts};
use quorate_replica::sync::env::block_on;
use quorate_runtime::http::client::{Access, HTTP_TIMEOUT};
use serde_json::{Value, json};

pub(crate) fn submit(
    control: &Control<'_>,
    request: &Request,
    options: &Options,
) -> Result<Outcome, Failure> {
    block_on(control.submit(request, options)).map_err(|stopped| stopped.failure.into())
}

/// The output of `--dry-run`.
pub(crate) fn print_plan(plan: &Plan, output: Output) {
    let (steps, classes): (Vec<String>, _) =
        (plan.steps.iter().map(Step::to_string).collect(), || plan.before.iter().zip(&plan.after));
    let text = || {
        let cell = |it: &Tolerance| {
            let may_fail =
                it.may_fail.map_or("no quorum".into(), |count| format!("tolerates {count} more down"));
            format!("{} of {} voters up, {may_fail}", it.reachable, it.voters)
        };
        let mut rows = vec![["GROUP", "PROTOCOL", "BEFORE", "AFTER"].map(String::from).to_vec()];
        rows.extend(
            classes()
                .map(|(old, new)| vec![new.class.clone(), new.protocol.name().into(), cell(old), cell(new)]),
        );
        let mut lines: Vec<String> =
            steps.iter().zip(1..).map(|(step, number)| format!("{number}. {step}")).collect();
        lines.extend(steps.is_empty().then(|| "no step is needed".into()));
        lines.extend((1 < rows.len()).then(|| columns(&rows).trim_end().into()));
        with_warnings(lines.join("\n"), plan) + "\ndry run: nothing was changed"
    };
    output.print(text, || {
        let numbers = |it: &Tolerance| json!({ "protocol": it.protocol.name(), "voters": it.voters, "reachable": it.reachable, "may_fail": it.may_fail });
        let class = |(old, new): (&Tolerance, _)| json!({ "name": old.class, "before": numbers(old), "after": numbers(new) });
        json!({ "dry_run": true, "steps": steps, "classes": classes().map(class).collect::<Value>(), "warnings": plan.warnings })
    });
}

/// The result of a change of nodes.
pub(super) fn print_members(outcome: &Outcome, is_byzantine: bool, output: Output) {
    let Outcome { membership: now, summary, plan, .. } = outcome;
    let ids = |nodes: NodeSet| nodes.iter().map(|node| now.id_at(node).get()).collect::<Vec<_>>();
    let name = |node| match now.role_of(node).filter(|role| *role != MemberRole::Voter) {
        Some(role) => format!("{} ({})", now.id_at(node), role.name()),
        None => now.id_at(node).to_string(),
    };
    let (names, faulty) =
        (now.nodes().iter().map(name).collect::<Vec<_>>().join(", "), is_byzantine.then_some(now.faulty));
    let bound = faulty.map(|faulty| format!(", f = {faulty}")).unwrap_or_default();
    output.print(
        || with_warnings(format!("epoch {}: nodes {names}{bound}\n{summary}", now.epoch), plan),
        || {
            json!({"epoch": now.epoch, "f": faulty.unwrap_or(0), "members": ids(now.nodes()), "learners": ids(now.learners),
                   "witnesses": ids(now.witnesses), "retired": ids(now.retired), "outcome": summary, "warnings": plan.warnings})
        },
    );
}

pub(crate) fn with_warnings(text: String, plan: &Plan) -> String {
    plan.warnings.iter().fold(text, |text, warning| format!("{text}\nwarning: {warning}"))
}

/// For `ctl status`: the unfinished changes in the newest catalog that one of these nodes shows.
pub(crate) fn unfinished<'a>(
    nodes: impl Iterator<Item = (&'a String, &'a Facts)>,
    access: &Access,
) -> Vec<String> {
    let mut nodes: Vec<_> = nodes.filter(|(_, facts)| 0 < facts.catalog_version).collect();
    nodes.sort_by_key(|(_, facts)| facts.catalog_version);
    let catalog = nodes.iter().rev().find_map(|(address, _)| {
        let reply = Client::reader(address, HTTP_TIMEOUT, access).get("/members?catalog").ok()?;
        Catalog::decode(&from_hex(serde_json::from_str::<Value>(&reply.body).ok()?["catalog"].as_str()?)?)
    });
    catalog.map(|catalog| catalog.unfinished()).unwrap_or_default()
}

pub(crate) fn unfinished_section(changes: &[String]) -> String {
    let cure = "unless a command or healing is at work, run `quorate ctl members resume` or `quorate ctl members cancel`\n";
    let lines: String = changes.iter().map(|change| format!("unfinished change: {change}\n")).collect();
    if changes.is_empty() { lines } else { lines + cure }
}
