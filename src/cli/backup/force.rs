//! `quorate force-new-cluster`: makes a new cluster from the data directories of survivors, after a quorum is lost for good.

use super::progress::Progress;
use super::target::{BYZANTINE_NODES_MIN, GroupIds, Target, TargetArgs};
use super::{count, table};
use crate::exit::Failure;
use crate::output::Output;
use crate::settings::read;
use clap::Args;
use quorate_core::base::GroupId;
use quorate_node::control::backup::{Manifest, show_time};
use quorate_node::startup::new_cluster::NewCluster;
use quorate_node::startup::recovery::survivor::{Recovered, Survivor};
use serde::Serialize;
use serde_json::json;
use std::path::PathBuf;

const STEP_BYTES: usize = 1 << 20;

/// The arguments of `force-new-cluster`.
#[derive(Args, Debug)]
pub struct ForceArgs {
    /// The configuration file of a stopped survivor; repeat it, and each group comes from the most up-to-date one
    #[arg(long, short, value_name = "FILE", required = true, num_args = 1..)]
    config: Vec<PathBuf>,
    #[command(flatten)]
    target: TargetArgs,
    /// Accept the possible loss and write the new cluster; without it, the command only reports
    #[arg(long)]
    yes: bool,
}

/// What the new cluster gets of one group.
#[derive(Serialize)]
struct GroupReport {
    id: u32,
    name: String,
    /// `None` if no survivor has the group's data.
    source: Option<Source>,
}

#[derive(Serialize)]
struct Source {
    #[serde(skip)]
    survivor: usize,
    node: u32,
    keys: usize,
    last_slot: u64,
    /// The log's time at the last slot; `None` before the first write.
    last_time: Option<String>,
    /// The applied entries that the log does not record as committed.
    unconfirmed_entries: u64,
    /// The entries that cannot be applied, because one before them is missing.
    unusable_entries: usize,
}

struct Report {
    groups: Vec<GroupReport>,
    warnings: Vec<String>,
}

pub(crate) fn run(args: &ForceArgs, output: Output) -> Result<(), Failure> {
    args.target.check_unused()?;
    let survivors = open(&args.config, output)?;
    let manifests =
        survivors.iter().map(|(_, survivor)| survivor.manifest()).collect::<Result<Vec<_>, _>>()?;
    let (_, manifest) =
        manifests.into_iter().max_by_key(|(version, _)| *version).expect("--config is required");
    let nodes = if manifest.is_byzantine() { BYZANTINE_NODES_MIN } else { 1 };
    let target = Target::new(&args.target, &manifest, nodes)?;
    let report = Report::of(&manifest, &survivors, output)?;
    let fields = json!({ "written": args.yes, "old_cluster": manifest.cluster, "recovered": report.groups, "risks": report.risks(&manifest) });
    if output == Output::Text || !args.yes {
        output.print(|| report.to_text(&manifest), || fields.clone());
    }
    if !args.yes {
        let message = format!(
            "nothing was written; add --yes to make a new cluster of {}",
            count(target.nodes(), "node")
        );
        return Err(Failure::usage(message));
    }
    let layout = target.write(output, |cluster, ids| report.install(&survivors, cluster, ids, output))?;
    target.print(
        &layout,
        "\nThe nodes of the old cluster cannot join this one. Keep them stopped.\n",
        fields,
        output,
    )
}

/// Each survivor with its node id.
fn open(files: &[PathBuf], output: Output) -> Result<Vec<(u32, Survivor)>, Failure> {
    let configs = files.iter().map(|file| read(file)).collect::<Result<Vec<_>, _>>()?;
    let (mut survivors, mut progress) =
        (Vec::new(), Progress::new("reading the logs of nodes", files.len(), output));
    for (config, file) in configs.iter().zip(files) {
        if config.cluster.id != configs[0].cluster.id {
            let (first, other) = (files[0].display(), file.display());
            let message =
                format!("{first} and {other} belong to different clusters; name the survivors of one");
            return Err(Failure::usage(message));
        }
        let id = config.member_id().get();
        if survivors.iter().all(|(other, _)| *other != id) {
            survivors.push((id, Survivor::open(config)?));
        }
        progress.step();
    }
    Ok(survivors)
}

impl Report {
    /// Recovers every group from every survivor, so that damage shows before anything is written.
    fn of(manifest: &Manifest, survivors: &[(u32, Survivor)], output: Output) -> Result<Report, Failure> {
        let mut progress = Progress::new("examining groups", manifest.groups().count(), output);
        let mut report = Report { groups: Vec::new(), warnings: Vec::new() };
        for (group, class) in manifest.groups() {
            let (mut sources, mut errors) = (Vec::new(), Vec::new());
            for (survivor, (node, data)) in survivors.iter().enumerate() {
                match data.recover(group) {
                    Ok(None) => {}
                    Ok(Some(mut recovered)) => {
                        report.warnings.append(&mut recovered.warnings);
                        sources.push((recovered.term, Source::of(survivor, *node, &recovered)));
                    }
                    Err(error) => errors.push(error),
                }
            }
            let newest = sources.into_iter().max_by_key(|(term, source)| (*term, source.last_slot));
            if newest.is_none() && !errors.is_empty() {
                return Err(errors.remove(0).into());
            }
            report.warnings.extend(errors.iter().map(|error| format!("a replica was skipped: {error}")));
            let source = newest.map(|(_, source)| source);
            report.groups.push(GroupReport { id: group.0, name: class.title(group), source });
            progress.step();
        }
        if report.groups.iter().all(|group| group.source.is_none()) {
            return Err(Failure::usage("no named node holds data; name a survivor that is not a witness"));
        }
        Ok(report)
    }

    fn install(
        &self,
        survivors: &[(u32, Survivor)],
        cluster: &mut NewCluster,
        ids: &GroupIds,
        output: Output,
    ) -> Result<(), Failure> {
        let mut progress = Progress::new("restoring groups", self.groups.len(), output);
        for group in &self.groups {
            if let Some(source) = &group.source {
                let (old, new) = (GroupId(group.id), ids[&GroupId(group.id)]);
                let recovered = survivors[source.survivor].1.recover(old)?.expect("it was examined");
                let (mut store, mut import) = (recovered.store, cluster.import(new));
                store.begin_snapshot();
                let mut is_complete = false;
                while !is_complete {
                    is_complete = store.snapshot_step(STEP_BYTES);
                    while let Some(chunk) = store.snapshot_chunk() {
                        progress.add_bytes(chunk.len());
                        import.feed(&chunk).expect("a store writes valid snapshots");
                    }
                }
                let state = import.finish().expect("a store writes valid snapshots");
                drop(store);
                cluster.install(new, state)?;
            }
            progress.step();
        }
        Ok(())
    }

    fn risks(&self, manifest: &Manifest) -> Vec<String> {
        let sources = || self.groups.iter().filter_map(|group| group.source.as_ref());
        let mut risks = vec![
            "Acknowledged writes that reached only other nodes are lost, and so are groups that only other nodes knew of.".to_owned(),
        ];
        let missing = self.groups.len() - sources().count();
        if 0 < missing {
            risks.push(format!(
                "All data of {} is lost, because no named survivor has a replica.",
                count(missing, "group")
            ));
        }
        if sources().any(|source| 0 < source.unusable_entries) {
            risks.push("Some log entries are lost, because the log lacks an entry before them.".into());
        }
        if sources().any(|source| 0 < source.unconfirmed_entries) {
            risks.push(
                "Unconfirmed entries are applied. The log does not say whether they were committed, so writes that failed or timed out \
                 may appear."
                    .into(),
            );
        }
        if manifest.is_byzantine() {
            risks.push("The survivor is trusted. No other member confirms the state of its Byzantine-tolerant groups.".into());
        }
        risks.extend(self.warnings.iter().map(|warning| format!("Warning: {warning}")));
        risks
    }

    fn to_text(&self, manifest: &Manifest) -> String {
        let row = |group: &GroupReport| match &group.source {
            None => vec![group.name.clone(), "none".into(), "all lost".into()],
            Some(source) => vec![
                group.name.clone(),
                source.node.to_string(),
                source.keys.to_string(),
                source.last_slot.to_string(),
                source.last_time.clone().unwrap_or_else(|| "-".into()),
                source.unconfirmed_entries.to_string(),
            ],
        };
        // The table is cut off, and must not hide the groups that are lost.
        let mut groups: Vec<&GroupReport> = self.groups.iter().collect();
        groups.sort_by_key(|group| group.source.is_some());
        let head = ["group", "from node", "keys", "last index", "last entry at", "unconfirmed entries"];
        let risks: String = self.risks(manifest).iter().map(|risk| format!("- {risk}\n")).collect();
        let table = table(&head, groups.into_iter().map(row));
        format!(
            "What remains of cluster {}:\n\n{table}\nWhat a new cluster from this data means:\n{risks}",
            manifest.cluster
        )
    }
}

impl Source {
    fn of(survivor: usize, node: u32, recovered: &Recovered) -> Source {
        let store = &recovered.store;
        Source {
            survivor,
            node,
            keys: store.len(),
            last_slot: store.applied().0,
            last_time: (0 < store.stamp().0).then(|| show_time(store.stamp().0)),
            unconfirmed_entries: store.applied().0 - recovered.committed.0,
            unusable_entries: recovered.unusable,
        }
    }
}
