//! `import --dry-run`: finds the cluster's quotas, and says whether the source's data fits them.

use super::ImportArgs;
use crate::exit::Failure;
use indicatif::HumanBytes;
use quorate_import::capacity::{Capacity, Partition};
use quorate_import::info::Info;
use quorate_import::report::Report;
use quorate_import::resp_client::Reply;
use quorate_import::target::Target;
use serde_json::{Value, json};

/// Reads each partition's quota and current size. Without a configuration no admin endpoint is known, so the
/// totals of the node at `--to` are treated as one partition.
pub(super) fn capacity(args: &ImportArgs, target: &mut Target) -> Result<Capacity, Failure> {
    let partitions = match args.cluster.config.as_deref().map(crate::settings::read).transpose()? {
        Some(config) => {
            let access = args.cluster.connect.access(Some(&config), false)?;
            let groups = crate::groups::list::merged(&crate::ctl::present(&config, &access), &access)?;
            groups.iter().filter(|group| group["state"] == "active").map(partition).collect()
        }
        None => {
            let info = Info::parse(&target.ask(0, &[b"INFO", b"memory"])?);
            let [quota, used] = ["maxmemory", "used_memory"].map(|name| info.number(name).unwrap_or(0));
            let note =
                "Only the totals of one node were checked; with --config, each class and partition is.";
            target.report.notes.push(note.into());
            vec![Partition { last_slot: u16::MAX, quota, bytes: used.into(), ..Partition::default() }]
        }
    };
    let is_denied =
        matches!(target.ask(0, &[b"MEMORY", b"USAGE", b""])?, Reply::Error(text) if text.contains("to run"));
    Ok(Capacity::new(partitions, !is_denied))
}

fn partition(group: &Value) -> Partition {
    let number = |value: &Value| value.as_u64().unwrap_or(0);
    Partition {
        class: group["name"].as_str().unwrap_or_default().into(),
        prefix: group["prefix"].as_str().unwrap_or_default().into(),
        last_slot: number(&group["slots"][1]) as u16,
        quota: number(&group["maxmemory"]),
        bytes: number(&group["memory"]).into(),
    }
}

/// Adds the verdict on each class to the report, and returns the same as JSON fields. `fits` is null if no quota is known.
pub(super) fn evaluate(capacity: &Capacity, report: &mut Report) -> Value {
    let (mut fits, mut classes) = (Some(true), Vec::new());
    for partitions in capacity.classes() {
        let name = &partitions[0].class;
        let title = if name.is_empty() { "the cluster".into() } else { format!("the class {name}") };
        let [bytes, quota] = partitions.iter().fold([0u64; 2], |[bytes, quota], it| {
            [bytes.saturating_add(it.bytes.get()), quota.saturating_add(it.quota)]
        });
        let limit = if quota == 0 { String::new() } else { format!(" of {}", HumanBytes(quota)) };
        report.notes.push(format!("Afterwards {title} holds about {}{limit}.", HumanBytes(bytes)));
        classes.push(json!({"name": name, "memory": bytes, "maxmemory": quota}));
        fits = fits.filter(|_| quota != 0 || !name.is_empty());
        for (at, it) in
            partitions.iter().enumerate().filter(|(_, it)| (1..it.bytes.get()).contains(&it.quota))
        {
            let part = if partitions.len() == 1 { String::new() } else { format!("partition {at} of ") };
            let (needs, has) = (HumanBytes(it.bytes.get()), HumanBytes(it.quota));
            report.add(
                "does not fit; raise the quota with `quorate ctl groups set-quota`",
                format!("{part}{title} needs about {needs}, and may hold {has}"),
            );
            fits = Some(false);
        }
    }
    let verdict = match fits {
        Some(true) => "The data fits.",
        Some(false) => "The data does not fit.",
        None => "The node reports no quota.",
    };
    report.notes.push(verdict.into());
    report
        .notes
        .extend((0 < report.indexes).then(|| "Indexes need further memory, and were not checked.".into()));
    json!({"dry_run": true, "fits": fits, "classes": classes})
}
