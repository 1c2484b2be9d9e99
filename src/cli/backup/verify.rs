//! `quorate inspect backup`: reads a whole backup, checks it and summarizes it.

use super::progress::Progress;
use super::source::scratch_in;
use super::{count, table, warning_lines};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use clap::Args;
use indicatif::HumanBytes;
use quorate_control::backup::continuous::{self, Destination, Verification, Verified};
use quorate_control::backup::file::{Header, Position, Reader};
use quorate_control::backup::{ClassShape, Gaps, Progress as _, show_time};
use quorate_control::offline::continuous::search_scripts;
use quorate_core::base::GroupId;
use quorate_core::base::hex::to_hex;
use quorate_store::snapshot::inspect::{Inspection, Summary};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

/// The arguments of `inspect backup`.
#[derive(Args, Debug)]
pub struct VerifyArgs {
    /// The file that `ctl backup` wrote, or the directory or s3:// URL of a continuous backup
    file: PathBuf,
    #[command(flatten)]
    keys: super::source::KeyArgs,
    /// List when a continuous backup's log has this command, like FLUSHALL
    #[arg(long, value_name = "COMMAND")]
    find: Option<String>,
    /// Where to unpack groups, for --find and to check signatures [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    temp_dir: Option<PathBuf>,
}

/// What an intact backup holds.
pub(super) struct Contents {
    pub header: Header,
    pub end: Position,
    pub gaps: Gaps,
    groups: BTreeMap<GroupId, Summary>,
}

pub(crate) fn run(args: &VerifyArgs, output: Output) -> Result<(), Failure> {
    if Destination::is_named_by(&args.file) {
        return verify_continuous(args, output);
    } else if args.find.is_some() {
        return Err(Failure::usage("only a continuous backup has a log; leave out --find"));
    }
    args.keys.check_for_file(&args.file)?;
    let contents = verify(&args.file, output)?;
    output.print(|| contents.to_text(&args.file), || contents.to_json(&args.file));
    Ok(())
}

fn verify_continuous(args: &VerifyArgs, output: Output) -> Result<(), Failure> {
    let (destination, identities) = args.keys.open(&args.file, output)?;
    let (backup, command) = ((&destination, &identities), args.find.as_deref().map(str::trim));
    let scratch = || scratch_in(&args.temp_dir.clone().unwrap_or_else(std::env::temp_dir));
    let verification = args.keys.verification(Verification::Skipped)?;
    let downloads = (verification != Verification::Skipped).then(scratch).transpose()?;
    let checks = (&verification, downloads.as_ref().map_or(Path::new(""), |it| it.path()));
    let mut verified =
        continuous::verify(backup, checks, command, &mut Progress::new("verifying objects", 0, output))?;
    let cache_bytes = crate::settings::cache_bytes()?;
    search_scripts(
        backup,
        &mut verified,
        scratch,
        cache_bytes,
        &mut Progress::new("replaying scripts", 0, output),
    )?;
    output.print(|| continuous_text(args, &verified), || json!(verified));
    if verified.damaged.is_empty() && verified.missing.is_empty() {
        return Ok(());
    }
    let cure = "restore only the times that are listed, or bring the objects back from a copy; \
                `quorate ctl backup status` shows whether the cluster has replaced them";
    Err(Failure::new(Exit::CheckFailed, format!("the backup is {}; {cure}", state_of(&verified))))
}

fn state_of(verified: &Verified) -> &'static str {
    match (verified.damaged.is_empty(), verified.missing.is_empty()) {
        (false, false) => "damaged and incomplete",
        (false, true) => "damaged",
        (true, false) => "incomplete",
        (true, true) if verified.gaps.is_empty() => "intact",
        (true, true) => "restorable with gaps",
    }
}

fn continuous_text(args: &VerifyArgs, verified: &Verified) -> String {
    let Verified { cluster, spans, checkpoints, bytes, damaged, missing, gaps, warnings, found, .. } =
        verified;
    let spans = table(&["restorable from", "to"], spans.iter().map(|span| span.map(show_time).into()));
    let row = |it: &continuous::Found| {
        vec![show_time(it.time_ms), it.group.to_string(), it.key.clone().unwrap_or_default()]
    };
    let found = args
        .find
        .as_ref()
        .map(|name| format!("\n{}", table(&[name, "group", "key"], found.iter().rev().map(row))));
    let gaps = gaps.iter().map(|gap| gap.map(show_time)).map(|[from, to]| {
        format!("the times between {from} and {to} cannot be restored, because objects were not shipped or were lost")
    });
    format!(
        "{}: {}{}{}, {}, {} of cluster {cluster}\n\n{spans}{}{}",
        args.file.display(),
        state_of(verified),
        if verified.is_encrypted { ", encrypted" } else { "" },
        if verified.is_verified { ", signed" } else { "" },
        HumanBytes(*bytes),
        count(*checkpoints, "checkpoint"),
        found.unwrap_or_default(),
        warning_lines(&[&damaged[..], missing, &Vec::from_iter(gaps), warnings].concat())
    )
}

/// What `quorate inspect backup` checks, without output.
pub fn verify_backup(path: &Path) -> Result<(), Failure> {
    verify(path, Output::Json).map(drop)
}

pub(crate) fn open(path: &Path) -> Result<Reader<BufReader<File>>, Failure> {
    let io = |error| Failure::io(path, "read it", &error);
    if !path.metadata().map_err(io)?.is_file() {
        let message =
            format!("{} is not a regular file; name a file that `quorate ctl backup` wrote", path.display());
        return Err(Failure::usage(message));
    }
    Ok(Reader::new(BufReader::new(File::open(path).map_err(io)?), path)?)
}

/// Checks every checksum, and parses every snapshot.
pub(super) fn verify(path: &Path, output: Output) -> Result<Contents, Failure> {
    let mut reader = open(path)?;
    let mut progress = Progress::new("verifying groups", reader.header.manifest.groups().count(), output);
    let mut groups = BTreeMap::new();
    while let Some(group) = reader.next_group()? {
        let mut inspection = Inspection::of_any();
        reader.read_group(|bytes| {
            progress.add_bytes(bytes.len());
            inspection.feed(bytes)
        })?;
        groups.insert(group, inspection.finish().map_err(|why| reader.invalid_group(group, why))?);
        progress.step();
    }
    Ok(Contents { end: reader.position(), gaps: reader.gaps().clone(), header: reader.header, groups })
}

fn keys(summary: &Summary) -> u64 {
    summary.records() - summary.hidden
}

impl Contents {
    fn sum(&self, class: &ClassShape, of: fn(&Summary) -> u64) -> u64 {
        class.groups().filter_map(|group| self.groups.get(&group)).map(of).sum()
    }

    fn to_text(&self, path: &Path) -> String {
        let Header { started_ms, release, manifest, .. } = &self.header;
        let row = |class: &ClassShape| {
            let numbers = [class.partitions.into(), self.sum(class, keys), self.sum(class, |s| s.deadlines)];
            let size = HumanBytes(self.sum(class, |summary| summary.memory)).to_string();
            let names = [&class.name, &class.protocol, &class.prefix].map(String::clone);
            if class.groups().all(|group| !self.groups.contains_key(&group)) {
                return names.into_iter().chain([class.partitions.to_string(), "missing".into()]).collect();
            }
            names.into_iter().chain(numbers.map(|number| number.to_string())).chain([size]).collect()
        };
        format!(
            "{}: intact{}, {}, checksum {}\ncluster {} with {} and {}, taken at {} by release {release}\n\n{}{}",
            path.display(),
            if self.gaps.missing.is_empty() { "" } else { " but partial" },
            HumanBytes(self.end.bytes),
            to_hex(&self.end.checksum.0),
            manifest.cluster,
            count(manifest.nodes().len(), "node"),
            count(manifest.shards.into(), "shard"),
            show_time(*started_ms),
            table(
                &["group", "protocol", "prefix", "partitions", "keys", "with a TTL", "logical size"],
                manifest.classes.iter().map(row)
            ),
            warning_lines(&self.gaps.warnings(manifest))
        )
    }

    fn to_json(&self, path: &Path) -> Value {
        let group = |(id, class): (GroupId, &ClassShape)| {
            let summary = &self.groups[&id];
            json!({
                "id": id.0, "name": class.name, "protocol": class.protocol, "prefix": class.prefix,
                "partition": id.0 - class.first_group, "slot": summary.header.map(|header| header.id.slot.0),
                "keys": keys(summary), "deadlines": summary.deadlines, "logical_bytes": summary.memory,
            })
        };
        let Header { started_ms, release, manifest, .. } = &self.header;
        json!({
            "file": path.to_string_lossy(), "bytes": self.end.bytes, "checksum": to_hex(&self.end.checksum.0),
            "cluster": manifest.cluster, "started": show_time(*started_ms), "release": release,
            "nodes": manifest.nodes().len(), "shards": manifest.shards,
            "keys": self.groups.values().map(keys).sum::<u64>(),
            "groups": manifest.groups().filter(|(id, _)| self.groups.contains_key(id)).map(group).collect::<Vec<_>>(),
            "missing": self.gaps.missing, "unreached": self.gaps.unreached, "warnings": self.gaps.warnings(manifest),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_runtime::io::scratch::Scratch;

    #[test]
    fn the_partial_fixture_names_what_it_lacks() {
        let path = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/backup/backup-2"));
        let text = verify(path, Output::Json).unwrap().to_text(path);
        for expected in [
            "intact but partial",
            "lacks the class default, and with it all users",
            "class e that only node 2 held",
        ] {
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn the_fixture_is_intact_and_every_change_of_it_is_refused() {
        let (scratch, fixture) = (Scratch::new("backup-verify"), include_bytes!("backup-1"));
        let check = |bytes: &[u8]| {
            std::fs::write(scratch.path().join("b"), bytes).unwrap();
            let verified = verify(&scratch.path().join("b"), Output::Json);
            verified.map(|contents| contents.groups.values().map(keys).sum::<u64>()).map_err(|why| why.exit)
        };
        assert_eq!(check(fixture), Ok(3));
        assert_eq!(check(&[&fixture[..], b"\n"].concat()), Err(Exit::CheckFailed));
        for at in 0..fixture.len() {
            let mut flipped = *fixture;
            flipped[at] ^= 1 << (at % 8);
            assert_eq!(check(&flipped), Err(Exit::CheckFailed), "byte {at} is flipped");
            assert_eq!(check(&fixture[..at]), Err(Exit::CheckFailed), "it ends at byte {at}");
        }
    }
}
