//! `quorate restore`: makes a new cluster from a backup.

use super::count;
use super::file::Reader;
use super::progress::Progress;
use super::target::{Target, TargetArgs};
use super::verify::verify;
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
}

pub(crate) fn run(args: &RestoreArgs, output: Output) -> Result<(), Failure> {
    args.target.check_unused()?;
    let mut reader = Reader::open(&args.from)?;
    let (manifest, started) = (reader.header.manifest.clone(), show_time(reader.header.started_ms));
    let target = Target::new(&args.target, &manifest, manifest.nodes().len())?;
    let (verified, mut keys) = (verify(&args.from, output)?.end, 0);
    let layout = target.write(output, |cluster, ids| {
        let mut progress = Progress::new("restoring groups", ids.len(), output);
        while let Some(old) = reader.next_group()? {
            let mut import = cluster.import(ids[&old]);
            reader.read_group(|bytes| {
                progress.add_bytes(bytes.len());
                import.feed(bytes)
            })?;
            let state = import.finish().map_err(|why| reader.invalid_group(old, why))?;
            keys += state.keys();
            cluster.install(ids[&old], state)?;
            progress.step();
        }
        if reader.position().checksum == verified.checksum {
            return Ok(());
        }
        Err(Failure::new(
            Exit::Io,
            format!("{} changed while it was read; repeat the command", args.from.display()),
        ))
    })?;
    let done = format!("restored {} of cluster {}, as of {started}", count(keys, "key"), manifest.cluster);
    target.print(&layout, &done, json!({ "keys": keys, "started": started }), output)
}
