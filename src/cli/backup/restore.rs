//! `quorate restore`: makes a new cluster from a backup.

use super::count;
use super::deployed::{Deployed, DeployedArgs};
use super::progress::Progress;
use super::target::{Target, TargetArgs};
use super::verify::{Contents, open, verify};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use clap::Args;
use quorate_node::control::backup::show_time;
use serde_json::json;
use std::path::PathBuf;

/// The arguments of `restore`.
#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// The file that `ctl backup` wrote
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    deployed: DeployedArgs,
}

pub(crate) fn run(args: &RestoreArgs, output: Output) -> Result<(), Failure> {
    args.target.check_unused()?;
    let mut reader = open(&args.from)?;
    let (manifest, started) = (reader.header.manifest.clone(), show_time(reader.header.started_ms));
    let locations = reader.header.locations.clone();
    let deployed = Deployed::new(&args.deployed, &manifest, &locations)?;
    let mut target = Target::new((&args.target, deployed), &manifest, &locations, manifest.nodes().len())?;
    let (Contents { end, gaps, .. }, mut keys) = (verify(&args.from, output)?, 0);
    target.warnings.extend(gaps.warnings(&manifest));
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
            format!("{} changed while it was read; repeat the command", args.from.display()),
        ))
    })?;
    let done = format!("restored {} of cluster {}, as of {started}", count(keys, "key"), manifest.cluster);
    let fields =
        json!({ "keys": keys, "started": started, "missing": gaps.missing, "unreached": gaps.unreached });
    target.print(&layout, &done, fields, output)
}
