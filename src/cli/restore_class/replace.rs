//! `quorate restore-class --replace`: checks the permissions, the backup and the available space, asks for
//! confirmation, and hands the backup to the control plane.

use super::{ClassArgs, describe_expired};
use crate::backup::progress::Progress;
use crate::backup::{count, verify};
use crate::exit::{Exit, Failure};
use crate::members::{report, spare};
use crate::output::Output;
use quorate_control::backup::class::{BackupFile, ClassBackup, Summary};
use quorate_control::backup::file::Reader;
use quorate_control::backup::show_time;
use quorate_control::members::survey::{Survey, Target};
use quorate_control::members::{self, Control, Kind, Options, Request, Signer};
use quorate_core::base::lock;
use quorate_import::report::Report;
use quorate_replica::sync::env::block_on;
use quorate_replica::value_files::ValueFiles;
use quorate_store::values::Values;
use std::fs::File;
use std::io::{BufReader, IsTerminal, Read, Seek, Write};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;

/// The backup file. It stays open, so a file that replaces it after the check is not restored.
struct OpenBackup {
    file: File,
    path: PathBuf,
    scratch: TempDir,
    cache_bytes: u64,
    /// The temporary directory for the long values of the group being read.
    values: Mutex<Option<TempDir>>,
}

fn io_failure(failure: Failure) -> members::Failure {
    members::Failure { kind: Kind::Io, message: failure.message }
}

impl BackupFile for OpenBackup {
    fn open(&self) -> Result<Reader<Box<dyn Read>>, members::Failure> {
        let file = self.file.try_clone().and_then(|mut file| file.rewind().map(|()| file));
        let file = file.map_err(|error| io_failure(Failure::io(&self.path, "read it", &error)))?;
        Reader::new(Box::new(BufReader::new(file)), &self.path)
    }

    fn values(&self) -> Result<Option<Arc<Values>>, members::Failure> {
        let unwritable = |error| io_failure(Failure::io(self.scratch.path(), "write in it", &error));
        let directory = tempfile::tempdir_in(self.scratch.path()).map_err(unwritable)?;
        Ok(Some(ValueFiles::offline(lock(&self.values).insert(directory).path(), 0, self.cache_bytes)))
    }
}

pub(super) fn run(args: &ClassArgs, output: Output) -> Result<(), Failure> {
    let name = &args.class;
    if !args.yes && !std::io::stdin().is_terminal() {
        return Err(Failure::usage(format!(
            "--replace discards the present keys of the class {name}; pass --yes"
        )));
    }
    let (config_file, config, access) = args.cluster.administer()?;
    let key_file = args.operator_key.clone().unwrap_or_else(|| config_file.with_file_name("operator.key"));
    let (addresses, load) = (crate::ctl::present(&config, &access), || crate::operator_key::load(&key_file));
    let control = Control {
        endpoints: &addresses,
        signer: Signer::Load(&load),
        progress: output.progress(),
        ..Control::new(&config, access, Duration::from_secs(args.wait.clamp(1, u32::MAX.into())))
    };
    let target = Target { addresses: &addresses, config: Some(&config), access: &control.access };
    let catalog = Survey::ask(&target, false, control.wait)?.catalog;
    let now = block_on(control.check_may_restore(&catalog))?;

    let (source, scratch) = args.open(Some(&catalog), output)?;
    let time = show_time(verify::open(&source.path)?.header.started_ms);
    let file = File::open(&source.path).map_err(|error| Failure::io(&source.path, "read it", &error))?;
    let (cache_bytes, values) = (crate::settings::cache_bytes()?, Mutex::default());
    let file = Box::new(OpenBackup { file, path: source.path, scratch, cache_bytes, values });
    let backup = ClassBackup::check(
        file,
        (&catalog, name),
        now,
        &mut Progress::new("checking partitions", 0, output),
    )?;
    let (backup, mut warnings) = (Arc::new(backup), source.warnings);
    warnings.extend(accepted_gaps(args, &backup.summary())?);

    let request = Request::Restore(backup.clone());
    if !args.yes {
        let plan = report::submit(&control, &request, &Options { dry_run: true, ..Options::default() })?.plan;
        let summary = backup.summary();
        let keys = count(summary.contents.keys, "key");
        let question = format!(
            "This replaces all keys of the class {name} with the {keys} of {time}. Later writes are lost."
        );
        confirm(&[&[question], &notes(&summary, warnings.iter().chain(&plan.warnings))[..]].concat())?;
    }
    warnings.extend(report::submit(&control, &request, &Options::default())?.plan.warnings);
    spare::renew(&control, &key_file);

    let summary = backup.summary();
    let (keys, indexes) = (summary.contents.keys, summary.indexes.len());
    let report = Report { keys, indexes, notes: notes(&summary, warnings.iter()), ..Report::default() };
    let with_indexes = match indexes {
        0 => String::new(),
        1 => " and 1 index".into(),
        _ => format!(" and {indexes} indexes"),
    };
    crate::import::finish_with(
        &report,
        &format!("Restored {}{with_indexes} of the class {name}, as of {time}.", count(keys, "key")),
        serde_json::json!({ "expired_keys": summary.contents.expired_keys }),
        output,
    )
}

/// Fails if the backup may lack writes, unless the operator has accepted that.
fn accepted_gaps(args: &ClassArgs, summary: &Summary) -> Result<Vec<String>, Failure> {
    let describe = |node, why| format!("the backup lacks the writes that only node {node} had ({why})");
    let gaps = Vec::from_iter(summary.gaps.unreached.iter().map(|it| describe(it.node, &it.reason)));
    match gaps.first().filter(|_| !args.moment.accept_gaps) {
        Some(gap) => {
            Err(Failure::new(Exit::CheckFailed, format!("{gap}; use another, or pass --accept-gaps")))
        }
        None => Ok(gaps),
    }
}

fn notes<'a>(summary: &Summary, warnings: impl Iterator<Item = &'a String>) -> Vec<String> {
    let moved = summary.moved_keys.iter().map(|(class, keys)| {
        format!("Left out: {} with a prefix that now belongs to the class {class}.", count(*keys, "key"))
    });
    let left_out = describe_expired(summary.contents.expired_keys).into_iter().chain(moved);
    left_out.chain(warnings.map(|warning| format!("Warning: {warning}."))).collect()
}

fn confirm(lines: &[String]) -> Result<(), Failure> {
    eprint!("{}\nType yes to go on: ", lines.join("\n"));
    let mut answer = String::new();
    let _ = std::io::stderr().flush().and_then(|()| std::io::stdin().read_line(&mut answer));
    if answer.trim() == "yes" { Ok(()) } else { Err(Failure::usage("nothing was changed")) }
}
