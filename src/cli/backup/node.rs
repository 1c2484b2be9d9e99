//! `quorate restore-node`: fetches one node's share of a backup on its own host, after `restore --without-data`.

use super::progress::Progress;
use super::source::{MomentArgs, SourceArgs};
use super::{count, verify, warning_lines};
use crate::exit::Failure;
use crate::output::Output;
use clap::Args;
use quorate_control::backup::continuous::{Destination, Verification};
use quorate_control::backup::restore::Seeder;
use quorate_control::backup::show_time;
use quorate_control::offline::new_cluster::NewCluster;
use quorate_replica::sizes::Sizes;
use quorate_runtime::config::Resolved;
use quorate_runtime::fs as durable;
use quorate_runtime::io::wait;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The marker file in the data directory of a node that still lacks its data. It holds a [`Pending`].
const PENDING: &str = "restore.pending";
/// The directories that an interrupted command may have left. Those of further shards add a suffix.
const WRITTEN: [&str; 5] = ["snapshots", "restoring", "values", "wal", "headers"];

#[derive(Args, Debug)]
pub(crate) struct NodeArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// The configuration file of this host's node
    #[arg(long, short, env = "QUORATE_CONFIG", value_name = "FILE")]
    config: PathBuf,
}

/// The backup that all nodes must fetch: the old cluster's id, the time to restore, and whose signatures it needs.
#[derive(Serialize, Deserialize)]
pub(super) struct Pending {
    pub cluster: String,
    pub moment: MomentArgs,
    #[serde(default)]
    pub verification: Verification,
}

impl Pending {
    pub fn write(&self, node: &Resolved) -> Result<(), Failure> {
        let path = node.node.dir.join(PENDING);
        durable::replace(&path, json!(self).to_string(), 0o600)
            .map_err(|error| Failure::io(&path, "write it", &error))
    }
}

/// Returns once the node has its data.
pub(crate) fn await_data(config: &Resolved, output: Output) {
    let path = config.node.dir.join(PENDING);
    if path.exists() {
        let text =
            "waiting for its data; run `quorate restore-node --from BACKUP --config FILE` on this host";
        output.progress()(&format!("node {} is {text}", config.member_id()));
        crate::systemd::notify_ready(text);
    }
    wait::until(Duration::MAX, Duration::from_millis(200), || !path.exists());
}

pub(crate) fn run(args: &NodeArgs, output: Output) -> Result<(), Failure> {
    let config = crate::settings::read(&args.config)?;
    let (data, node) = (config.node.dir.clone(), config.member_id());
    let (marker, unwritable) = (data.join(PENDING), |error| Failure::io(&data, "write in it", &error));
    let Ok(Ok(Pending { cluster, moment, verification })) =
        std::fs::read(&marker).map(|bytes| serde_json::from_slice(&bytes))
    else {
        let cure =
            "this command is for the nodes of `quorate restore --without-data`, and never overwrites data";
        return Err(Failure::usage(format!(
            "node {node} does not wait for data, or {} cannot be read; {cure}",
            marker.display()
        )));
    };
    let _alone =
        quorate_runtime::log::superblock::lock(&data).map_err(quorate_replica::error::RunError::from)?;
    remove_written(&data).map_err(unwritable)?;
    let seeder = Seeder::new(&config, &Sizes::NODE).only_for(config.node.id);
    let asked = if Destination::is_named_by(&args.source.from) { moment } else { MomentArgs::default() };
    let verification = args.source.keys.verification(verification)?;
    let source = args.source.open(
        (asked, &verification, &data),
        &|manifest, group| seeder.wants(manifest, group),
        output,
    )?;
    let mut reader = verify::open(&source.path)?;
    if (&reader.header.manifest.cluster, Some(reader.header.started_ms)) != (&cluster, moment.until) {
        let time = show_time(moment.until.unwrap_or(0));
        return Err(Failure::usage(format!(
            "node {node} needs the backup of cluster {cluster} as of {time}; pass the --from that `restore` had"
        )));
    }
    // All members must keep the same values in their snapshots, whatever memory their hosts have.
    let (mut new, mut keys) = (NewCluster::open(vec![config.clone()])?.with_cache(u64::MAX), 0);
    new.seeder().only_for(config.node.id).restore(
        &mut reader,
        &mut Progress::new("restoring groups", 0, output),
        |group, state| {
            keys += state.keys();
            new.install(group, state).map_err(Failure::from)
        },
    )?;
    new.finish(|| ())?;
    // The file that was made from a continuous backup lacks only the groups of other nodes.
    let gaps = source.scratch.is_none().then(|| reader.gaps().warnings(&reader.header.manifest));
    let warnings = [source.warnings, gaps.unwrap_or_default()].concat();
    drop(source.scratch);
    let owner = data.metadata().map_err(unwritable)?;
    give_to(&data, [owner.uid(), owner.gid()]).map_err(unwritable)?;
    drop(_alone);
    durable::remove(&marker).and_then(|()| durable::sync_directory(&data)).map_err(unwritable)?;
    output.print(
        || format!("restored {} to node {node}{}", count(keys, "key"), warning_lines(&warnings)),
        || json!({"node": node.get(), "keys": keys, "warnings": warnings}),
    );
    Ok(())
}

fn remove_written(data: &Path) -> io::Result<()> {
    for path in durable::list(data)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        match name.split('-').next().unwrap_or_default() {
            "wal" => durable::list(&path)?.iter().try_for_each(std::fs::remove_file)?,
            name if WRITTEN.contains(&name) => std::fs::remove_dir_all(&path)?,
            _ => {}
        }
    }
    Ok(())
}

/// Changes the owner of `path` recursively, because the command may run as root and the node as another user.
fn give_to(path: &Path, [user, group]: [u32; 2]) -> io::Result<()> {
    let found = path.symlink_metadata()?;
    if found.uid() != user {
        std::os::unix::fs::lchown(path, Some(user), Some(group))?;
    }
    if found.is_dir() {
        durable::list(path)?.iter().try_for_each(|it| give_to(it, [user, group]))
    } else {
        Ok(())
    }
}
