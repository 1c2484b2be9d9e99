//! `quorate export`: converts a backup, or a class of stopped nodes, to an RDB file, with the keys of one group in memory at a time.

use crate::backup::progress::Progress;
use crate::backup::take::{BackupArgs, save};
use crate::backup::{count, force, verify};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::tls::ConnectArgs;
use clap::Args;
use quorate_control::backup::file::Reader;
use quorate_control::backup::{Manifest, Progress as _};
use quorate_control::offline::queued::QueuedWrites;
use quorate_control::offline::survivor::describe;
use quorate_control::offline::transactions::OpenTransactions;
use quorate_core::base::{GROUP_ONE, GroupId};
use quorate_import::report::{NAMES_MAX, Report, show};
use quorate_replica::value_files::ValueFiles;
use quorate_resp::coordination::search::LEVEL_3_OPTION;
use quorate_resp::rdb::write;
use quorate_runtime::fs as durable;
use quorate_runtime::http::token::Token;
use quorate_store::snapshot::import::{Import, Imported, RedisPart};
use std::fs::File;
use std::io::{BufReader, BufWriter, Seek, Write};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

#[derive(Args, Debug)]
pub(crate) struct ExportArgs {
    /// The RDB file to write. The commands that create the indexes go to FILE.indexes
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// Replace FILE if it exists
    #[arg(long)]
    force: bool,
    /// Convert this file of `ctl backup` instead of a running cluster
    #[arg(long, value_name = "BACKUP")]
    from: Option<PathBuf>,
    /// Read a class from the stopped nodes with these configuration files; it needs no quorum
    #[arg(long, value_name = "FILE", num_args = 1.., requires = "class", conflicts_with = "from")]
    survivor: Vec<PathBuf>,
    /// With --survivor: name of the class
    #[arg(long, value_name = "NAME", requires = "survivor", conflicts_with = "from")]
    class: Option<String>,
    /// Any node's configuration file
    #[arg(long, short, env = "QUORATE_CONFIG", value_name = "FILE", required_unless_present_any = ["from", "survivor"])]
    config: Option<PathBuf>,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) fn run(args: &ExportArgs, output: Output) -> Result<(), Failure> {
    let destination = BackupArgs::file(args.to.clone(), args.force);
    let partial = destination.create_partial()?;
    let unwritable = |error| destination.unwritable(error);
    let mut converter = Converter::new(partial.reopen().map_err(unwritable)?, &args.to)?;
    match (&args.class, &args.from) {
        (Some(class), _) => converter.read_survivors(&args.survivor, class, output)?,
        (None, Some(backup)) => converter.read_backup(verify::open(backup)?, output)?,
        (None, None) => converter.read_backup(args.take_backup(output)?, output)?,
    }
    converter.finish()?;
    let Converter { mut report, indexes, has_json, has_field_deadlines, ambiguous, .. } = converter;
    report.notes.extend(has_json.then(|| "It has JSON documents, so Redis needs its JSON module.".into()));
    report.notes.extend(
        has_field_deadlines.then(|| "It has hash fields that expire, so it needs Redis 7.4 or newer.".into()),
    );
    report.notes.extend(ambiguous.iter().map(|key| {
        format!("warning: Redis 8.8.0 and Valkey 9.1.0 crash on the stream {key}, which has a string of 16,378 or 2,097,146 bytes; load the file into an earlier release, or delete that entry.")
    }));
    let line = |argv: &Argv| {
        Vec::from_iter(argv.iter().map(|arg| format!("\"{}\"", arg.escape_ascii()))).join(" ") + "\n"
    };
    let mut lines = String::new();
    for argv in &indexes {
        lines += &line(argv);
        if let Some(for_redis) = without_level_3_option(argv) {
            lines += &line(&for_redis);
            report.notes.push(format!(
                "The index \"{}\" has the rules of feature level 3, so it has two commands: one for Quorate, and then one for Redis. Each server refuses the other's.",
                argv[1].escape_ascii()
            ));
        }
    }
    if !indexes.is_empty() {
        let path = PathBuf::from(format!("{}.indexes", args.to.display()));
        report.notes.push(format!("Create the indexes with `redis-cli < {}`.", path.display()));
        let destination = BackupArgs::file(path, args.force);
        let mut partial = destination.create_partial()?;
        partial
            .write_all(lines.as_bytes())
            .and_then(|()| partial.as_file().sync_all())
            .map_err(unwritable)?;
        destination.publish(partial)?;
    }
    destination.publish(partial)?;
    crate::import::finish(&report, &format!("{}: {}", args.to.display(), count(report.keys, "key")), output)
}

/// The same `FT.CREATE` without the option that only Quorate has, or `None` if the command lacks it.
fn without_level_3_option(argv: &Argv) -> Option<Argv> {
    let [command, name, option, rest @ ..] = &argv[..] else { return None };
    let has_option = command.eq_ignore_ascii_case(b"FT.CREATE") && option == LEVEL_3_OPTION.as_bytes();
    has_option.then(|| [command, name].into_iter().chain(rest).cloned().collect())
}

impl ExportArgs {
    /// Takes a backup into an anonymous file beside the output.
    fn take_backup(&self, output: Output) -> Result<Reader<BufReader<File>>, Failure> {
        let config = crate::settings::read(self.config.as_ref().expect("required without --from"))?;
        let access = self.connect.access(Some(&config), false)?;
        let token = Token::read(
            &self.connect.token_file.clone().unwrap_or_else(|| crate::files::token_file(&config)),
        );
        let token = token.map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
        let unwritable = |error| Failure::io(durable::parent(&self.to), "write in it", &error);
        let mut file = tempfile::tempfile_in(durable::parent(&self.to)).map_err(unwritable)?;
        let mut writer = durable::File::from(file.try_clone().map_err(unwritable)?);
        save(
            &mut writer,
            (&crate::ctl::present(&config, &access), Some(&config), &access.with_token(token)),
            false,
            output,
        )?;
        file.rewind().map_err(unwritable)?;
        Ok(Reader::new(BufReader::new(file), &self.to)?)
    }
}

type Argv = Vec<Vec<u8>>;

/// The one class that is converted.
pub(crate) struct Selection<'a> {
    pub class: &'a str,
    /// The prefix that replaces the class's own.
    pub prefix: &'a str,
}

/// Writes one class of a backup to a new RDB file. Returns a report of the keys that were left out, and the
/// commands that create the indexes.
pub(crate) fn convert_class<'a>(
    reader: Reader<BufReader<File>>,
    selection: Selection<'a>,
    to: &'a Path,
    output: Output,
) -> Result<(Report, Vec<Argv>), Failure> {
    let file = File::create_new(to).map_err(|error| Failure::io(to, "create it", &error))?;
    let mut converter = Converter::new(file, to)?;
    converter.selection = Some(selection);
    converter.read_backup(reader, output)?;
    converter.finish()?;
    Ok((converter.report, converter.indexes))
}

struct RdbFile<'a> {
    file: BufWriter<write::Summing<File>>,
    path: &'a Path,
}

impl RdbFile<'_> {
    fn put(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.file.write_all(bytes).map_err(|error| Failure::io(self.path, "write it", &error))
    }
}

/// Writes the keys of one group after another.
struct Converter<'a> {
    out: RdbFile<'a>,
    selection: Option<Selection<'a>>,
    /// The directory for the temporary value files of a large group.
    directory: &'a Path,
    report: Report,
    /// The commands that create the indexes.
    indexes: Vec<Argv>,
    has_json: bool,
    has_field_deadlines: bool,
    /// The first few streams whose encoding crashes some Redis and Valkey releases
    /// (`write::Value::has_ambiguous_trailer`). The report warns about them.
    ambiguous: Vec<String>,
}

impl<'a> Converter<'a> {
    /// `path` is the final name of `file`.
    fn new(file: File, path: &'a Path) -> Result<Converter<'a>, Failure> {
        let mut out = RdbFile { file: BufWriter::with_capacity(1 << 16, write::Summing::new(file)), path };
        out.put(write::FILE_HEADER)?;
        let (selection, report, indexes, has_json, has_field_deadlines, ambiguous) = Default::default();
        Ok(Converter {
            out,
            selection,
            directory: durable::parent(path),
            report,
            indexes,
            has_json,
            has_field_deadlines,
            ambiguous,
        })
    }

    fn finish(&mut self) -> Result<(), Failure> {
        // An alias needs its index.
        self.indexes.sort_by_key(|argv| !argv[0].eq_ignore_ascii_case(b"FT.CREATE"));
        self.out.put(write::FILE_END)?;
        let RdbFile { file, path, .. } = &mut self.out;
        file.flush()
            .and_then(|()| file.get_mut().finish()?.sync_all())
            .map_err(|error| Failure::io(path, "write it", &error))
    }

    fn is_selected(&self, manifest: &Manifest, group: u32) -> bool {
        let has_group = |name| manifest.groups().any(|(id, class)| id.0 == group && class.name == name);
        self.selection.as_ref().is_none_or(|it| has_group(it.class))
    }

    /// Starts loading one group's state, with a temporary directory for its long values. The directory must
    /// outlive the state.
    fn import(&self, group: GroupId) -> Result<(Import<'static>, TempDir), Failure> {
        let scratch = tempfile::tempdir_in(self.directory).map_err(|error| self.unwritable(&error))?;
        let values = ValueFiles::offline(scratch.path(), 0, crate::settings::cache_bytes()?);
        Ok((Import::whole(group, quorate_store::BUCKET_BITS).with_values(values), scratch))
    }

    fn unwritable(&self, error: &std::io::Error) -> Failure {
        Failure::io(self.directory, "write in it", error)
    }

    fn read_backup(&mut self, mut reader: Reader<BufReader<File>>, output: Output) -> Result<(), Failure> {
        let manifest = reader.header.manifest.clone();
        let mut progress = Progress::new("converting groups", manifest.groups().count(), output);
        while let Some(group) = reader.next_group()? {
            if !self.is_selected(&manifest, group.0) {
                reader.read_group(|_| Ok::<(), String>(()))?;
                continue;
            }
            let (mut import, _scratch) = self.import(group)?;
            reader.read_group(|bytes| {
                progress.add_bytes(bytes.len());
                import.feed(bytes)
            })?;
            self.convert(&manifest, group, import.finish().map_err(|why| reader.invalid_group(group, why))?)?;
            progress.step();
        }
        let mut gaps = reader.gaps().clone();
        gaps.missing.retain(|group| self.is_selected(&manifest, group.id));
        gaps.unreached
            .retain(|it| self.selection.as_ref().is_none_or(|selection| selection.class == it.name));
        if let Some(missing) = gaps.missing.first().filter(|_| self.selection.is_some()) {
            return Err(Failure::new(
                Exit::CheckFailed,
                format!("the backup lacks group {}: {}; use another backup", missing.id, missing.reason),
            ));
        }
        for warning in gaps.warnings(&manifest) {
            self.report.add("possibly missing from the backup", warning);
        }
        Ok(())
    }

    /// Converts the class `name` from the data directories of stopped nodes (`--survivor`), whose
    /// configuration files are `files`.
    fn read_survivors(&mut self, files: &[PathBuf], name: &str, output: Output) -> Result<(), Failure> {
        let survivors = force::open(files, output)?;
        let ((manifest, _), queued) = (describe(&survivors)?, QueuedWrites::read(&survivors)?);
        let groups = || manifest.groups().filter(|(_, class)| class.name == name);
        if groups().next().is_none() {
            return Err(Failure::usage(format!(
                "the survivors know no class named {name:?}; `quorate ctl groups list` shows the names"
            )));
        }
        self.report.notes.push(
            "Writes that reached only other nodes are missing, and writes that failed may appear.".into(),
        );
        let open = OpenTransactions::settle(&survivors, &manifest)?;
        self.report.notes.extend(open.remarks.iter().cloned());
        let mut progress = Progress::new("converting groups", groups().count(), output);
        for (group, _) in groups() {
            if let Some((mut recovered, _)) = open.recover(&survivors, group)? {
                queued.run(&mut recovered);
                for warning in recovered.warnings.drain(..) {
                    self.report.add("writes may be missing", warning);
                }
                if 0 < recovered.unusable {
                    self.report.add("entries after a gap in the log are lost", format!("group {group}"));
                }
                let (import, _scratch) = self.import(group)?;
                self.convert(&manifest, group, force::state_of(recovered, import, &mut progress))?;
            } else {
                self.report.add("no named survivor has a replica", format!("group {group}"));
            }
            progress.step();
        }
        Ok(())
    }

    /// Writes the keys that one group serves to the RDB file, and collects the commands that create its
    /// indexes.
    fn convert(&mut self, manifest: &Manifest, group: GroupId, mut state: Imported) -> Result<(), Failure> {
        state.write_values().map_err(|error| self.unwritable(&error))?;
        let Converter { out, selection, report, indexes, has_json, has_field_deadlines, ambiguous, .. } =
            self;
        // The manifest lists partitions with different members as several classes with the same prefix, so
        // classes are compared by prefix. Group 1 serves keys only if it is the first group of the matching
        // class.
        let prefix = manifest.groups().find(|(id, _)| *id == group).map(|(_, class)| &class.prefix);
        // The key whose parts are being written.
        let mut current = None;
        state.stream_to_redis(|part| {
            let (mut key, kind, value) = match part {
                RedisPart::Key(key) => key,
                RedisPart::More(value) => {
                    let Some(key) = &current else { return Ok(()) };
                    if value.has_ambiguous_trailer && ambiguous.len() < NAMES_MAX {
                        ambiguous.push(show(key));
                        ambiguous.dedup();
                    }
                    return out.put(value.as_bytes());
                }
            };
            current = None;
            // A group can still hold keys whose prefix has gone to another class.
            let classes =
                manifest.classes.iter().filter(|class| key.name.starts_with(class.prefix.as_bytes()));
            let is_served = classes.max_by_key(|class| class.prefix.len()).is_some_and(|class| {
                Some(&class.prefix) == prefix && (group != GROUP_ONE || class.first_group == group.0)
            });
            if let Some((selection, prefix)) = selection.as_ref().zip(prefix).filter(|_| is_served) {
                key.name.splice(..prefix.len(), selection.prefix.bytes());
            }
            match value {
                _ if !is_served => {}
                Some(value) => {
                    *has_field_deadlines |= value.has_field_deadlines();
                    out.put(&value.record(&key))?;
                    report.keys += 1;
                    *has_json |= kind == "ReJSON-RL";
                    current = Some(key);
                }
                None if selection.is_some() => {
                    _ = report.add(&format!("a {kind} returns only with --replace"), show(&key))
                }
                None => _ = report.add(&format!("Redis has no type {kind}"), show(&key)),
            }
            Ok(())
        })?;
        for argv in state.index_commands() {
            if !indexes.contains(&argv) {
                report.indexes += usize::from(argv[0].eq_ignore_ascii_case(b"FT.CREATE"));
                indexes.push(argv);
            }
        }
        Ok(())
    }
}
