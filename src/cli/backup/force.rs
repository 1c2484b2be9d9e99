//! `quorate force-new-cluster`: makes a new cluster from the data directories of survivors, after a quorum is lost for good.

use super::progress::Progress;
use super::target::{Target, TargetArgs};
use super::{count, table};
use crate::exit::Failure;
use crate::output::Output;
use crate::settings::read;
use clap::Args;
use quorate_control::backup::merge::snapshot_of;
use quorate_control::backup::restore::BYZANTINE_NODES_MIN;
use quorate_control::backup::{ClassShape, Locations, Manifest, Progress as _, show_time};
use quorate_control::offline::new_cluster::NewCluster;
use quorate_control::offline::queued::QueuedWrites;
use quorate_control::offline::survivor::{Recovered, Survivor, describe};
use quorate_control::offline::transactions::OpenTransactions;
use quorate_store::snapshot::import::{Import, Imported};
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// The arguments of `force-new-cluster`.
#[derive(Args, Debug)]
pub struct ForceArgs {
    /// The configuration file of a stopped survivor; repeat it for every survivor, to keep as many writes as possible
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

/// Where one group's data comes from, and how far it reaches.
#[derive(Serialize)]
struct Source {
    /// The first of `nodes`.
    node: u32,
    /// The survivors whose data is used.
    nodes: Vec<u32>,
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
    warnings: BTreeSet<String>,
    /// Remarks on how unfinished transactions across partitions were settled.
    of_transactions: Vec<String>,
}

pub(crate) fn run(args: &ForceArgs, output: Output) -> Result<(), Failure> {
    args.target.check_unused()?;
    let survivors = open(&args.config, output)?;
    let (manifest, locations) = describe(&survivors)?;
    let nodes = if manifest.is_byzantine() { BYZANTINE_NODES_MIN } else { 1 };
    let target = Target::new((&args.target, None), &manifest, &locations, nodes, false)?;
    let open = OpenTransactions::settle(&survivors, &manifest)?;
    let report = Report::of(&manifest, &locations, (&survivors, &open), output)?;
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
    let layout = target.write(output, |cluster| install(&manifest, (&survivors, &open), cluster, output))?;
    target.print(
        &layout,
        "\nThe nodes of the old cluster cannot join this one. Keep them stopped.\n",
        fields,
        output,
    )
}

/// Reads the logs of the stopped nodes with these configuration files. All must belong to one cluster.
pub(crate) fn open(files: &[PathBuf], output: Output) -> Result<Vec<Survivor>, Failure> {
    let configs = files.iter().map(|file| read(file)).collect::<Result<Vec<_>, _>>()?;
    let (mut survivors, mut progress) =
        (Vec::<Survivor>::new(), Progress::new("reading the logs of nodes", files.len(), output));
    for (config, file) in configs.iter().zip(files) {
        if config.cluster.id != configs[0].cluster.id {
            let (first, other) = (files[0].display(), file.display());
            let message =
                format!("{first} and {other} belong to different clusters; name the survivors of one");
            return Err(Failure::usage(message));
        }
        let id = config.member_id().get();
        if survivors.iter().all(|other| other.id() != id) {
            survivors.push(Survivor::open(config)?);
        }
        progress.step();
    }
    Survivor::complete_each_other(&mut survivors)?;
    Ok(survivors)
}

/// Recovers each group from the survivors, applies the queued writes, and installs the state in the new
/// cluster.
fn install(
    manifest: &Manifest,
    (survivors, open): (&[Survivor], &OpenTransactions),
    cluster: &mut NewCluster,
    output: Output,
) -> Result<(), Failure> {
    let queued = QueuedWrites::read(survivors)?;
    let ids = cluster.seeder().new_ids(manifest);
    let mut progress = Progress::new("restoring groups", ids.len(), output);
    for (old, new) in ids {
        if let Some((mut recovered, _)) = open.recover(survivors, old)? {
            queued.run(&mut recovered);
            let state = state_of(recovered, cluster.import(new), &mut progress);
            cluster.install(new, state)?;
        }
        progress.step();
    }
    Ok(())
}

/// Converts a recovered store into an importable state, by passing its snapshot through `import`.
pub(crate) fn state_of(recovered: Recovered, mut import: Import<'_>, progress: &mut Progress) -> Imported {
    for chunk in snapshot_of(recovered.store) {
        progress.add_bytes(chunk.len());
        import.feed(&chunk).expect("a store writes valid snapshots");
    }
    import.finish().expect("a store writes valid snapshots")
}

/// A warning that names the members of an eventual class that are not among `merged`.
fn unmerged(class: &ClassShape, locations: &Locations, merged: &[u32]) -> Option<String> {
    let members = class.members.iter().map(|position| locations.id_at(*position));
    let absent: Vec<u32> = members.filter(|node| !merged.contains(node)).collect();
    (class.kind()?.capabilities().is_eventual() && !absent.is_empty())
        .then(|| format!("the class {} lacks any writes that only node {} held", class.name, listed(&absent)))
}

fn listed(nodes: &[u32]) -> String {
    nodes.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
}

impl Report {
    /// Recovers every group from every survivor, so that damage shows before anything is written.
    fn of(
        manifest: &Manifest,
        locations: &Locations,
        (survivors, open): (&[Survivor], &OpenTransactions),
        output: Output,
    ) -> Result<Report, Failure> {
        let mut progress = Progress::new("examining groups", manifest.groups().count(), output);
        let queued = QueuedWrites::read(survivors)?;
        let mut report =
            Report { groups: Vec::new(), warnings: BTreeSet::new(), of_transactions: open.remarks.clone() };
        for (group, class) in manifest.groups() {
            let source = open.recover(survivors, group)?.map(|(mut recovered, nodes)| {
                queued.run(&mut recovered);
                report.warnings.extend(recovered.warnings.iter().cloned());
                report.warnings.extend(unmerged(class, locations, &nodes));
                Source::of(nodes, &recovered)
            });
            report.groups.push(GroupReport { id: group.0, name: class.title(group), source });
            progress.step();
        }
        if report.groups.iter().all(|group| group.source.is_none()) {
            return Err(Failure::usage("no named node holds data; name a survivor that is not a witness"));
        }
        Ok(report)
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
        risks.extend(self.of_transactions.iter().cloned());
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
                listed(&source.nodes),
                source.keys.to_string(),
                source.last_slot.to_string(),
                source.last_time.clone().unwrap_or_else(|| "-".into()),
                source.unconfirmed_entries.to_string(),
            ],
        };
        // A long table is truncated, so the lost groups come first.
        let mut groups: Vec<&GroupReport> = self.groups.iter().collect();
        groups.sort_by_key(|group| group.source.is_some());
        let header = ["group", "from node", "keys", "last index", "last entry at", "unconfirmed entries"];
        let risks: String = self.risks(manifest).iter().map(|risk| format!("- {risk}\n")).collect();
        let table = table(&header, groups.into_iter().map(row));
        format!(
            "What remains of cluster {}:\n\n{table}\nWhat a new cluster from this data means:\n{risks}",
            manifest.cluster
        )
    }
}

impl Source {
    fn of(nodes: Vec<u32>, recovered: &Recovered) -> Source {
        let store = &recovered.store;
        Source {
            node: nodes[0],
            nodes,
            keys: store.len(),
            last_slot: store.applied().0,
            last_time: (0 < store.timestamp().0).then(|| show_time(store.timestamp().0)),
            unconfirmed_entries: store.applied().0 - recovered.committed.0,
            unusable_entries: recovered.unusable,
        }
    }
}
