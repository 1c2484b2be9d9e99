//! `quorate tune`: compares a host with a profile, changes its settings, and restores them.
//!
//! A *knob* is one kernel or hardware setting, listed in `tuning/knobs.toml`. A *profile* gives the wanted
//! value of each knob.

mod catalog;
mod change;
mod examine;
mod host;
mod placement;
mod probes;
mod report;

use crate::{Exit, Failure, Output};
use catalog::{Knob, Profile, Severity};
use change::Change;
use examine::Host;
use host::Root;
use placement::Placement;
use report::Finding;
use std::path::{Path, PathBuf};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum TuneCommand {
    /// Explain each knob, and its wanted value in each profile
    List,
    /// Compare this host with a profile and suggest a [placement]; exit 7 if a node would fail or lose data
    Check(HostArgs),
    /// Save the old values, change the settings that differ, and read them back; a reboot undoes it
    Apply {
        #[command(flatten)]
        host: HostArgs,
        /// Only print the changes
        #[arg(long)]
        dry_run: bool,
    },
    /// Restore the values from before the first `apply`
    Revert {
        #[command(flatten)]
        root: RootArgs,
        /// Only print the changes
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(clap::Args, Debug)]
pub(crate) struct RootArgs {
    /// Work on a copy of a host's /sys and /proc in this directory
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
}

#[derive(clap::Args, Debug)]
pub(crate) struct HostArgs {
    /// latency, throughput, cloud, or a profile's file
    #[arg(long, default_value = "throughput")]
    profile: String,
    /// The node's data directory, which need not exist yet
    #[arg(long, default_value = "/var/lib/quorate")]
    dir: PathBuf,
    /// The network interfaces that the node uses [default: all that have a device and are up]
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    nic: Vec<String>,
    /// The cluster's shards, which each need a core
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=64))]
    shards: u8,
    /// Only these knobs
    #[arg(long, value_name = "KNOB", value_delimiter = ',')]
    only: Vec<String>,
    /// Leave out these knobs
    #[arg(long, value_name = "KNOB", value_delimiter = ',')]
    skip: Vec<String>,
    #[command(flatten)]
    root: RootArgs,
}

pub(crate) fn run(command: &TuneCommand, output: Output) -> Result<(), Failure> {
    match command {
        TuneCommand::List => {
            report::list(&catalog::knobs(), &Vec::from_iter(Profile::built_in()), output);
            Ok(())
        }
        TuneCommand::Check(args) => check(args, output),
        TuneCommand::Apply { host, dry_run } => apply(host, *dry_run, output),
        TuneCommand::Revert { root, dry_run } => {
            let changes = change::revert(&root.open()?, *dry_run)?;
            report::changes(&changes, &[], *dry_run, output);
            all_took_effect(&changes, "repeat the command, or reboot")
        }
    }
}

fn check(args: &HostArgs, output: Output) -> Result<(), Failure> {
    let profile = Profile::find(&args.profile)?;
    let host = args.host(&profile)?;
    let findings = args.examine(&host, &profile)?;
    report::check(&profile, &host, &findings, output);
    let errors =
        findings.iter().filter(|finding| finding.differs() && finding.knob.severity == Severity::Error);
    match errors.map(|finding| finding.knob.name.as_str()).collect::<Vec<_>>().join(", ") {
        names if names.is_empty() => Ok(()),
        names => {
            Err(Failure::new(Exit::CheckFailed, format!("fix {names} before you run a node on this host")))
        }
    }
}

fn apply(args: &HostArgs, is_dry_run: bool, output: Output) -> Result<(), Failure> {
    let profile = Profile::find(&args.profile)?;
    let host = Host { measured: None, ..args.host(&profile)? };
    let findings = args.examine(&host, &profile)?;
    let targets = findings.iter().flat_map(|finding| &finding.targets);
    let mut changes: Vec<Change> = targets
        .filter_map(|target| Some(Change::new(&host.root, &target.name, target.cure.as_ref()?)))
        .collect();
    if !is_dry_run {
        change::apply(&host.root, &mut changes)?;
    }
    report::changes(&changes, &findings, is_dry_run, output);
    all_took_effect(
        &changes,
        "leave their knobs out with --skip, or undo the others with `quorate tune revert`",
    )
}

fn all_took_effect(changes: &[Change], cure: &str) -> Result<(), Failure> {
    match changes.iter().filter(|change| change.error.is_some()).count() {
        0 => Ok(()),
        failed => {
            Err(Failure::new(Exit::Io, format!("{failed} of {} changes failed; {cure}", changes.len())))
        }
    }
}

impl RootArgs {
    fn open(&self) -> Result<Root, Failure> {
        let root = Root(self.root.canonicalize().map_err(|error| Failure::io(&self.root, "open", &error))?);
        if root.online().is_empty() {
            let root = root.0.display();
            let message =
                format!("{root} has no sys/devices/system/cpu/online; --root needs a copy of /sys and /proc");
            return Err(Failure::usage(message));
        }
        Ok(root)
    }
}

impl HostArgs {
    fn host(&self, profile: &Profile) -> Result<Host, Failure> {
        let root = self.root.open()?;
        let interfaces = root.list("sys/class/net");
        if let Some(unknown) = self.nic.iter().find(|nic| !interfaces.contains(nic)) {
            let message = format!("there is no interface '{unknown}'; --nic takes {}", interfaces.join(", "));
            return Err(Failure::usage(message));
        }
        let nics = if self.nic.is_empty() { root.nics() } else { self.nic.clone() };
        let measured = root.is_this_machine().then(|| nearest_existing(&self.dir));
        let mount =
            host::mount_of(&root, &measured.clone().unwrap_or_else(|| Path::new("/").join(&self.dir)));
        let placement = Placement::plan(&root, &nics, self.shards.into(), profile.placement);
        Ok(Host { root, nics, mount, measured, placement })
    }

    fn examine(&self, host: &Host, profile: &Profile) -> Result<Vec<Finding>, Failure> {
        let knobs = catalog::knobs();
        let is_unknown = |name: &&String| knobs.iter().all(|knob| knob.name != **name);
        if let Some(name) = self.only.iter().chain(&self.skip).find(is_unknown) {
            return Err(Failure::usage(format!("there is no knob '{name}'; `quorate tune list` shows them")));
        }
        let is_chosen = |knob: &Knob| {
            (self.only.is_empty() || self.only.contains(&knob.name)) && !self.skip.contains(&knob.name)
        };
        let examine = |knob: Knob| {
            let wanted = profile.wanted.get(&knob.name).map_or(&[][..], Vec::as_slice);
            Finding { targets: host.examine(&knob, wanted), knob }
        };
        Ok(knobs.into_iter().filter(is_chosen).map(examine).collect())
    }
}

/// A directory that is created later lies on the file system of its nearest ancestor.
fn nearest_existing(directory: &Path) -> PathBuf {
    let absolute = std::path::absolute(directory).unwrap_or_default();
    absolute.ancestors().find_map(|ancestor| ancestor.canonicalize().ok()).unwrap_or_else(|| "/".into())
}
