//! [`SourceArgs`]: the backup that a restore reads. A continuous one is first made into a temporary backup file.

use super::progress::Progress;
use crate::exit::Failure;
use crate::output::Output;
use clap::Args;
use quorate_control::backup::Manifest;
use quorate_control::backup::continuous::{Anchor, Destination, Identities, Verification, parse_time};
use quorate_control::offline::continuous::{self, Extraction};
use quorate_core::base::GroupId;
use quorate_runtime::fs as durable;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// What it takes to read a continuous backup.
#[derive(Args, Debug, Clone)]
pub(crate) struct KeyArgs {
    /// The private key of an encrypted continuous backup; repeat it for several
    #[arg(long, value_name = "FILE")]
    identity: Vec<PathBuf>,
    /// An AWS credentials file [default: the variables, profile or role that the tools of AWS would use]
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// Check the signatures of a continuous backup against this founding document
    #[arg(long, value_name = "FILE")]
    founding: Option<PathBuf>,
    /// The same for a cluster from `quorate init`: its cluster.toml, or a node's configuration
    #[arg(long, value_name = "FILE", conflicts_with = "founding")]
    old_config: Option<PathBuf>,
    /// Check no signatures, and so trust every node that could write to the continuous backup
    #[arg(long, conflicts_with_all = ["founding", "old_config"])]
    unverified: bool,
}

#[derive(Args, Debug, Clone)]
pub(crate) struct SourceArgs {
    /// The file that `ctl backup` wrote, or the directory or s3:// URL of a continuous backup
    #[arg(long, value_name = "FILE")]
    pub from: PathBuf,
    #[command(flatten)]
    pub keys: KeyArgs,
    /// Where a continuous backup is unpacked, which takes about three times the size of the data [default: beside the result]
    #[arg(long, value_name = "DIR")]
    temp_dir: Option<PathBuf>,
}

#[derive(Args, Debug, Clone, Copy, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct MomentArgs {
    /// Restore a continuous backup as it was at this time, like 2027-03-01T14:05:00Z [default: the newest that it has]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub until: Option<u64>,
    /// Give a group whose backup has a gap at that time its last state before
    #[arg(long)]
    pub accept_gaps: bool,
}

/// A backup file.
pub(crate) struct Source {
    pub path: PathBuf,
    pub warnings: Vec<String>,
    /// The temporary directory that holds `path`, if it was extracted from a continuous backup.
    pub scratch: Option<TempDir>,
}

impl KeyArgs {
    /// What the flags ask for, or else `usual`.
    pub fn verification(&self, usual: Verification) -> Result<Verification, Failure> {
        Ok(match (&self.founding, &self.old_config) {
            (Some(file), _) => {
                let founding = crate::founding::read_founding(file, None)?;
                Verification::Required(Anchor::new(founding.cluster(), &founding.members(), true))
            }
            (_, Some(file)) => Verification::Required(Anchor::of(&crate::settings::read(file)?)),
            _ if self.unverified => Verification::Skipped,
            _ => usual,
        })
    }

    /// Fails if signatures are to be checked, because a backup file has none.
    pub fn check_for_file(&self, path: &Path) -> Result<(), Failure> {
        let message = format!(
            "{} is no continuous backup, so it has no signatures; compare its checksum, and leave out --founding and --old-config",
            path.display()
        );
        if self.founding.is_some() || self.old_config.is_some() {
            Err(Failure::usage(message))
        } else {
            Ok(())
        }
    }

    pub fn open(&self, address: &Path, output: Output) -> Result<(Destination, Identities), Failure> {
        let destination = Destination::parse(&address.to_string_lossy(), self.credentials_file.as_deref())?;
        let report = move |why: &str| {
            if output == Output::Text {
                eprintln!("{why}; trying again");
            }
        };
        Ok((destination.with_long_retries(report), Identities::read(&self.identity)?))
    }
}

/// A directory in `parent` that only its owner can read. It is removed if the command ends or is interrupted.
pub(super) fn scratch_in(parent: &Path) -> Result<TempDir, Failure> {
    let made = tempfile::Builder::new()
        .prefix("quorate-restore-")
        .permissions(PermissionsExt::from_mode(0o700))
        .tempdir_in(parent);
    let scratch =
        made.map_err(|error| Failure::io(parent, "create a directory in it", &error.kind().into()))?;
    super::remove_on_signal(scratch.path());
    Ok(scratch)
}

impl SourceArgs {
    /// A private temporary directory, in or above `near` unless `--temp-dir` names another place.
    pub fn scratch(&self, near: &Path) -> Result<TempDir, Failure> {
        scratch_in(
            self.temp_dir.as_deref().or(near.ancestors().find(|it| it.is_dir())).unwrap_or(Path::new(".")),
        )
    }

    /// Opens the backup. A continuous backup is extracted into a file with only the wanted groups.
    pub fn open(
        &self,
        (moment, verification, near): (MomentArgs, &Verification, &Path),
        is_wanted: &dyn Fn(&Manifest, GroupId) -> bool,
        output: Output,
    ) -> Result<Source, Failure> {
        if !Destination::is_named_by(&self.from) {
            self.keys.check_for_file(&self.from)?;
            let message = format!(
                "{} is no continuous backup, so it has only one moment; leave out --until",
                self.from.display()
            );
            let source = Source { path: self.from.clone(), warnings: Vec::new(), scratch: None };
            return if moment.until.is_some() { Err(Failure::usage(message)) } else { Ok(source) };
        }
        let ((destination, identities), scratch) = (self.keys.open(&self.from, output)?, self.scratch(near)?);
        let path = scratch.path().join("backup");
        let mut file = durable::File::create_new(&path, 0o600)
            .map_err(|error| Failure::io(&path, "create it", &error))?;
        let wanted = Extraction {
            destination: &destination,
            identities: &identities,
            verification,
            until_ms: moment.until,
            accepts_gaps: moment.accept_gaps,
            is_wanted,
            scratch: scratch.path(),
            cache_bytes: crate::settings::cache_bytes()?,
        };
        let warnings =
            continuous::extract(&wanted, &mut file, &mut Progress::new("replaying groups", 0, output))?
                .warnings;
        Ok(Source { path, warnings, scratch: Some(scratch) })
    }
}
