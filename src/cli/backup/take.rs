//! `quorate ctl backup`: writes the state of every group to one file while the cluster serves.

use super::file::{Header, Position, Writer};
use super::progress::Progress;
use super::round::Fetcher;
use super::survey::{Cluster, Node, survey};
use super::{count, warning_lines};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use clap::Args;
use indicatif::HumanBytes;
use quorate_core::base::GroupId;
use quorate_core::base::hex::to_hex;
use quorate_node::control::backup::protocol::GROUPS_PER_REQUEST_MAX;
use quorate_node::control::backup::{Manifest, show_time};
use quorate_runtime::config::Resolved;
use quorate_runtime::fs as durable;
use quorate_runtime::http::token::Token;
use serde_json::json;
use signal_hook::consts::{SIGINT, SIGTERM};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use tempfile::NamedTempFile;

/// The logical size of the groups that are captured together. A node may have to keep a copy of them until they are sent.
const ROUND_BYTES_MAX: u64 = 64 << 20;

/// The arguments of `ctl backup`.
#[derive(Args, Debug)]
pub struct BackupArgs {
    /// The file to write; it appears only when it is complete
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// Replace FILE if it exists
    #[arg(long)]
    force: bool,
    /// The admin token [default: admin.token_file of the configuration]
    #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
}

pub(crate) fn run(
    args: &BackupArgs,
    addresses: &[String],
    config: Option<&Resolved>,
    token: &Token,
    output: Output,
) -> Result<(), Failure> {
    let started_ms = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64);
    let partial = args.create_partial()?;
    let mut cluster = survey(addresses, config, token)?;
    let header =
        Header { started_ms, release: env!("CARGO_PKG_VERSION").into(), manifest: cluster.manifest.clone() };
    let groups = header.manifest.groups().count();
    let writer = Writer::new(partial.as_file(), &header).map_err(|error| args.unwritable(error))?;
    let end = save(
        args,
        &mut cluster,
        Fetcher::new(token, writer, Progress::new("saving groups", groups, output)),
    )?;
    args.publish(partial)?;
    let (id, checksum, warnings) = (&header.manifest.cluster, to_hex(&end.checksum.0), &cluster.warnings);
    output.print(
        || {
            let (file, groups, size) = (args.to.display(), count(groups, "group"), HumanBytes(end.bytes));
            format!("{file}: {groups} of cluster {id}, {size}, checksum {checksum}{}", warning_lines(warnings))
        },
        || {
            json!({
                "file": args.to.to_string_lossy(), "cluster": id, "started": show_time(started_ms), "groups": groups,
                "bytes": end.bytes, "checksum": checksum, "warnings": warnings,
            })
        },
    );
    Ok(())
}

/// Fetches all groups and ends the file.
fn save(args: &BackupArgs, cluster: &mut Cluster, mut fetcher: Fetcher<'_>) -> Result<Position, Failure> {
    for (ids, members, needed) in rounds(cluster)? {
        let mut remaining = fetcher.fetch(&ids, &members, needed).map_err(|error| args.unwritable(error))?;
        if let Some((group, reasons)) = remaining.pop_first() {
            let reasons: Vec<String> = reasons.into_iter().collect();
            return Err(incomplete(&cluster.manifest, group, &reasons.join("; ")));
        }
    }
    cluster.warnings.extend(fetcher.differing.iter().map(|(node, group)| {
        format!(
            "{} reported another state of group {group} than f + 1 members; it may be faulty",
            node.address
        )
    }));
    fetcher.writer.finish().map_err(|error| args.unwritable(error))
}

/// Groups that are captured together, their members that have answered, and how many of those must agree.
type Round = (Vec<GroupId>, Vec<Node>, usize);

fn rounds(cluster: &Cluster) -> Result<Vec<Round>, Failure> {
    let mut rounds: Vec<Round> = Vec::new();
    // For each kind of group, the index and the size of the round that is being filled.
    let mut filling: BTreeMap<(&[u8], u8), (usize, u64)> = BTreeMap::new();
    for (group, class) in cluster.manifest.groups() {
        let size = cluster.sizes.get(&group.0).copied().unwrap_or(0);
        match filling.get_mut(&(&class.members[..], class.faulty)) {
            Some((at, bytes))
                if rounds[*at].0.len() < GROUPS_PER_REQUEST_MAX
                    && bytes.saturating_add(size) <= ROUND_BYTES_MAX =>
            {
                rounds[*at].0.push(group);
                *bytes += size;
            }
            _ => {
                let members: Vec<Node> =
                    cluster.nodes.iter().filter(|node| class.members.contains(&node.id)).cloned().collect();
                let needed = usize::from(class.faulty) + 1;
                if members.len() < needed {
                    let why = format!(
                        "{} of its members {:?} answered, and it takes {needed}",
                        members.len(),
                        class.members
                    );
                    return Err(incomplete(&cluster.manifest, group, &why));
                }
                filling.insert((&class.members, class.faulty), (rounds.len(), size));
                rounds.push((vec![group], members, needed));
            }
        }
    }
    Ok(rounds)
}

fn incomplete(manifest: &Manifest, group: GroupId, why: &str) -> Failure {
    let title = manifest
        .groups()
        .find(|(id, _)| *id == group)
        .map(|(_, class)| class.title(group))
        .unwrap_or_default();
    let message = format!(
        "cannot back up group {title} (id {group}): {why}. No file was written; check `quorate ctl status --group {group}`, and repeat the command"
    );
    Failure::new(Exit::Unhealthy, message)
}

impl BackupArgs {
    fn directory(&self) -> &Path {
        durable::parent(&self.to)
    }

    /// A file beside the final one that only its owner can read. It is removed if the command fails or is interrupted.
    fn create_partial(&self) -> Result<NamedTempFile, Failure> {
        let typed = self.to.to_string_lossy();
        let found = self.to.symlink_metadata().ok();
        if typed == "-" || typed.ends_with('/') || self.to.exists() && !self.to.is_file() {
            let message = format!(
                "--to is {typed}, but a backup goes to a regular file; name one, like quorate.backup"
            );
            return Err(Failure::usage(message));
        }
        if found.is_some() && !self.force {
            return Err(self.exists());
        }
        let partial = tempfile::Builder::new()
            .prefix("quorate-backup-")
            .suffix(".partial")
            .tempfile_in(self.directory());
        let partial = partial
            .map_err(|error| Failure::io(self.directory(), "create a file in it", &error.kind().into()))?;
        if let Ok(mut signals) = signal_hook::iterator::Signals::new([SIGINT, SIGTERM]) {
            let path = partial.path().to_owned();
            std::thread::spawn(move || {
                let signal = signals.forever().next()?;
                let _ = std::fs::remove_file(path);
                signal_hook::low_level::emulate_default_handler(signal).ok()
            });
        }
        Ok(partial)
    }

    fn publish(&self, partial: NamedTempFile) -> Result<(), Failure> {
        let publish = if self.force { durable::publish } else { durable::publish_new };
        match publish(partial, &self.to) {
            Ok(_) => Ok(()),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(self.exists()),
            Err(error) => Err(Failure::io(&self.to, "create it", &error)),
        }
    }

    fn unwritable(&self, error: std::io::Error) -> Failure {
        Failure::io(&self.to, "write it", &error)
    }

    fn exists(&self) -> Failure {
        let message =
            format!("{} exists; choose another name, or pass --force to replace it", self.to.display());
        Failure::usage(message)
    }
}
