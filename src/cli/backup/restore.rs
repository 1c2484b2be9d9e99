//! `quorate restore`: makes a new cluster from a backup.

use super::count;
use super::deployed::{Deployed, DeployedArgs};
use super::node::Pending;
use super::progress::Progress;
use super::source::{MomentArgs, SourceArgs};
use super::target::{Target, TargetArgs};
use super::verify::{Contents, open, verify};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use clap::Args;
use quorate_control::backup::continuous::Verification;
use quorate_control::backup::show_time;
use quorate_core::base::GROUP_ONE;
use quorate_runtime::fs as durable;
use serde_json::json;

/// The arguments of `restore`.
#[derive(Args, Debug)]
pub struct RestoreArgs {
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    moment: MomentArgs,
    /// Write only the configurations and keys; each host then fetches its data with `quorate restore-node`
    #[arg(long)]
    without_data: bool,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    deployed: DeployedArgs,
}

pub(crate) fn run(args: &RestoreArgs, output: Output) -> Result<(), Failure> {
    args.target.check_unused()?;
    let verification = args.source.keys.verification(Verification::default())?;
    let source = args.source.open(
        (args.moment, &verification, durable::parent(&args.target.dir)),
        &|_, _| !args.without_data,
        output,
    )?;
    let mut reader = open(&source.path)?;
    let (manifest, started) = (reader.header.manifest.clone(), show_time(reader.header.started_ms));
    let locations = reader.header.locations.clone();
    let deployed = Deployed::new(&args.deployed, &manifest, &locations)?;
    // Without data, a continuous backup is not unpacked.
    let is_whole = !args.without_data || source.scratch.is_none();
    let contents = is_whole.then(|| verify(&source.path, output)).transpose()?;
    let lacks_users = contents.iter().flat_map(|it| &it.gaps.missing).any(|group| group.id == GROUP_ONE.0);
    let mut target =
        Target::new((&args.target, deployed), &manifest, &locations, manifest.nodes().len(), lacks_users)?;
    target.warnings.extend(source.warnings.iter().cloned());
    target.warnings.extend(contents.iter().flat_map(|it| it.gaps.warnings(&manifest)));
    let (Some(Contents { end, gaps, .. }), false) = (contents, args.without_data) else {
        let moment = MomentArgs { until: Some(reader.header.started_ms), ..args.moment };
        let layout = target.write_without_data(&Pending {
            cluster: manifest.cluster.clone(),
            moment,
            verification,
        })?;
        let done = format!(
            "restored cluster {} as of {started}; each node waits for `quorate restore-node` on its host",
            manifest.cluster
        );
        return target.print(&layout, &done, json!({ "started": started }), output);
    };
    let mut keys = 0;
    let layout = target.write(output, |cluster| {
        cluster.seeder().restore(
            &mut reader,
            &mut Progress::new("restoring groups", 0, output),
            |group, state| {
                keys += state.keys();
                cluster.install(group, state).map_err(Failure::from)
            },
        )?;
        if reader.position().checksum == end.checksum {
            return Ok(());
        }
        Err(Failure::new(
            Exit::Io,
            format!("{} changed while it was read; repeat the command", source.path.display()),
        ))
    })?;
    let done = format!("restored {} of cluster {}, as of {started}", count(keys, "key"), manifest.cluster);
    let fields =
        json!({ "keys": keys, "started": started, "missing": gaps.missing, "unreached": gaps.unreached });
    target.print(&layout, &done, fields, output)
}
