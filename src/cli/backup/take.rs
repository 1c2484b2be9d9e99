//! `quorate ctl backup`: writes the state of every group to one file while the cluster serves.

use super::progress::Progress;
use super::{count, warning_lines};
use crate::exit::Failure;
use crate::output::Output;
use clap::Args;
use indicatif::HumanBytes;
use quorate_control::backup::show_time;
use quorate_control::backup::take::{Request, Taken, take};
use quorate_core::base::hex::to_hex;
use quorate_replica::sync::env;
use quorate_runtime::config::Resolved;
use quorate_runtime::fs as durable;
use quorate_runtime::http::client::Access;
use serde_json::json;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::ToSocketAddrs;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// The arguments of `ctl backup`.
#[derive(Args, Debug)]
pub struct BackupArgs {
    /// The file to write; it appears only when it is complete
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// Replace FILE if it exists
    #[arg(long)]
    force: bool,
    /// Leave out the groups that cannot be saved, such as those without a quorum, and name them
    #[arg(long)]
    partial: bool,
    /// The admin token [default: admin.token_file of the configuration]
    #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
}

pub(crate) fn run(
    args: &BackupArgs,
    addresses: &[String],
    config: Option<&Resolved>,
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    let partial = args.create_partial()?;
    let mut file = durable::File::from(partial.reopen().map_err(|error| args.unwritable(error))?);
    let Taken { header, end, gaps, warnings } =
        save(&mut file, (addresses, config, access), args.partial, output)?;
    file.sync_all().map_err(|error| args.unwritable(error))?;
    args.publish(partial)?;
    let (id, checksum, total) =
        (&header.manifest.cluster, to_hex(&end.checksum.0), header.manifest.groups().count());
    let saved = total - gaps.missing.len();
    output.print(
        || {
            let part = if saved < total { format!("{saved} of ") } else { String::new() };
            let (file, groups, size) = (args.to.display(), count(total, "group"), HumanBytes(end.bytes));
            format!("{file}: {part}{groups} of cluster {id}, {size}, checksum {checksum}{}", warning_lines(&warnings))
        },
        || {
            json!({
                "file": args.to.to_string_lossy(), "cluster": id, "started": show_time(header.started_ms), "groups": saved,
                "bytes": end.bytes, "checksum": checksum, "warnings": warnings, "missing": gaps.missing, "unreached": gaps.unreached,
            })
        },
    );
    Ok(())
}

/// Writes a backup of the running cluster to `file`. With `allows_missing`, groups that cannot be saved are
/// left out instead of failing it.
pub(crate) fn save(
    file: &mut durable::File,
    (addresses, config, access): (&[String], Option<&Resolved>, &Access),
    allows_missing: bool,
    output: Output,
) -> Result<Taken, Failure> {
    let request = Request { addresses: &distinct(addresses), config, access, allows_missing };
    Ok(env::block_on(take(&request, file, &mut Progress::new("saving groups", 0, output)))?)
}

/// Leaves out each address that resolves to an earlier one.
fn distinct(addresses: &[String]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let is_new = |address: &&String| {
        address
            .to_socket_addrs()
            .map_or(true, |resolved| resolved.filter(|one| !seen.insert(*one)).count() == 0)
    };
    addresses.iter().filter(is_new).cloned().collect()
}

impl BackupArgs {
    pub(crate) fn file(to: PathBuf, force: bool) -> BackupArgs {
        BackupArgs { to, force, partial: false, token_file: None }
    }

    fn directory(&self) -> &Path {
        durable::parent(&self.to)
    }

    /// A file beside the final one that only its owner can read. It is removed if the command fails or is interrupted.
    pub(crate) fn create_partial(&self) -> Result<NamedTempFile, Failure> {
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
        super::remove_on_signal(partial.path());
        Ok(partial)
    }

    pub(crate) fn publish(&self, partial: NamedTempFile) -> Result<(), Failure> {
        let publish = if self.force { durable::publish } else { durable::publish_new };
        match publish(partial, &self.to) {
            Ok(_) => Ok(()),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(self.exists()),
            Err(error) => Err(Failure::io(&self.to, "create it", &error)),
        }
    }

    pub(crate) fn unwritable(&self, error: std::io::Error) -> Failure {
        Failure::io(&self.to, "write it", &error)
    }

    fn exists(&self) -> Failure {
        let message =
            format!("{} exists; choose another name, or pass --force to replace it", self.to.display());
        Failure::usage(message)
    }
}
