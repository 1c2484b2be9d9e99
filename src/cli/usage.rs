//! How full the classes and disks are, as `ctl status`, `ctl top` and `ctl groups drop` show it.

use crate::activity::{Sample, Sampler, row};
use crate::output::columns;
use indicatif::HumanBytes;
use quorate_replica::status::usage::{ClassUsage, NodeUsage};
use quorate_runtime::http::client::Access;

fn percent(ratio: f64) -> String {
    format!("{:.0} %", (100.0 * ratio).floor())
}

/// The share of its quota that a class has used on its fullest node.
pub(crate) fn fullest(class: &ClassUsage) -> String {
    if class.quota_bytes == 0 { "-".into() } else { percent(class.fullest_ratio) }
}

pub(crate) fn disk(node: &NodeUsage) -> String {
    node.disk_ratio().map_or("-".into(), percent)
}

/// The tables of `ctl status`, for one class or all. Empty if no node reports its usage.
pub(crate) fn section(Sample { overview, .. }: &Sample, only: Option<&str>) -> String {
    let usage = &overview.usage;
    if usage.nodes.is_empty() {
        return String::new();
    }
    let mut classes = vec![row(["CLASS", "KEYS", "SIZE", "QUOTA", "FULLEST", "REFUSED"])];
    for class in usage.classes.iter().filter(|class| only.is_none_or(|name| class.name == name)) {
        let refused = usage.nodes.values().filter_map(|node| node.refused.get(&class.name));
        classes.push(vec![
            class.name.clone(),
            class.keys.to_string(),
            HumanBytes(class.bytes).to_string(),
            if class.quota_bytes == 0 { "none".into() } else { HumanBytes(class.quota_bytes).to_string() },
            fullest(class),
            refused.fold(0_u64, |sum, count| sum.saturating_add(*count)).to_string(),
        ]);
    }
    let mut hosts = vec![row(["NODE", "HOST", "VERSION", "DISK USED", "DISK FREE"])];
    for member in &overview.members {
        let cells = match usage.nodes.get(&member.id) {
            Some(node) => {
                vec![
                    node.host.clone(),
                    node.version.clone(),
                    disk(node),
                    HumanBytes(node.disk_free_bytes).to_string(),
                ]
            }
            None => row([if member.summary.is_some() { "-" } else { "no answer" }]),
        };
        hosts.push([vec![member.id.to_string()], cells].concat());
    }
    let backup = Some(backup_summary(&usage.backup)).filter(|line| !line.is_empty());
    let backup = backup.map(|line| format!("\nbackup:\n{line}\n"));
    format!("\nusage:\n{}\nhosts:\n{}{}", columns(&classes), columns(&hosts), backup.unwrap_or_default())
}

/// Describes the continuous backup in one line, for `ctl status` and `ctl top`. Empty if no backup has run.
pub(crate) fn backup_summary(status: &quorate_control::backup::continuous::Status) -> String {
    if let Some(time) = status.stopped.and_then(|stopped| stopped.restorable_ms) {
        return format!(
            "It was stopped, and can restore up to {}, {} s ago.",
            quorate_control::backup::show_time(time),
            status.now_ms.saturating_sub(time) / 1000
        );
    }
    let holder = status.held_back_by.as_ref().map_or_default(|group| format!(" It waits for {group}."));
    match status.restorable_ms {
        _ if status.plan.is_none() => String::new(),
        None if status.has_lost_objects => {
            format!("The destination has lost objects that are being replaced.{holder}")
        }
        None => format!("The first checkpoints are not complete yet.{holder}"),
        Some(time) => format!(
            "It can restore up to {}, {} s ago, and has {}.{holder}",
            quorate_control::backup::show_time(time),
            status.age_ms / 1000,
            crate::backup::count(status.gaps.len(), "gap")
        ),
    }
}

/// Says what dropping a class deletes.
pub(crate) fn describe_deletion(addresses: &[String], name: &str, access: &Access) -> String {
    let classes = Sampler::new(addresses, access).sample().unwrap_or_default().overview.usage.classes;
    match classes.iter().find(|class| class.name == name) {
        Some(class) => {
            format!(
                "deleting the class {name} with {} ({})",
                crate::backup::count(class.keys as usize, "key"),
                HumanBytes(class.bytes)
            )
        }
        None => format!("deleting the class {name} with all its keys"),
    }
}
