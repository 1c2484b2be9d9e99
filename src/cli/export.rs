//! `quorate export`: converts a backup to an RDB file, with one group in memory at a time.

use crate::backup::progress::Progress;
use crate::backup::take::{BackupArgs, save};
use crate::backup::{count, verify};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::tls::ConnectArgs;
use clap::Args;
use quorate_import::report::{Report, show};
use quorate_node::control::backup::Progress as _;
use quorate_node::control::backup::file::Reader;
use quorate_resp::rdb::{CRC, write};
use quorate_runtime::fs as durable;
use quorate_runtime::http::token::Token;
use quorate_store::snapshot::import::Import;
use std::fs::File;
use std::io::{BufReader, BufWriter, Seek, Write};
use std::path::PathBuf;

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
    /// Any node's configuration file
    #[arg(long, short, env = "QUORATE_CONFIG", value_name = "FILE", required_unless_present = "from")]
    config: Option<PathBuf>,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) fn run(args: &ExportArgs, output: Output) -> Result<(), Failure> {
    let (destination, mut report) = (BackupArgs::file(args.to.clone(), args.force), Report::default());
    let partial = destination.create_partial()?;
    let unwritable = |error| destination.unwritable(error);
    let mut reader = args.from.as_deref().map_or_else(|| args.take_backup(output), verify::open)?;
    let (mut file, mut checksum) = (BufWriter::new(partial.reopen().map_err(unwritable)?), CRC.digest());
    let indexes = convert(&mut reader, &mut report, output, |bytes| {
        checksum.update(bytes);
        file.write_all(bytes).map_err(unwritable)
    })?;
    file.write_all(&checksum.finalize().to_le_bytes())
        .and_then(|()| file.flush())
        .and_then(|()| file.get_ref().sync_all())
        .map_err(unwritable)?;
    if !indexes.is_empty() {
        let path = PathBuf::from(format!("{}.indexes", args.to.display()));
        report.notes.push(format!("Create the indexes with `redis-cli < {}`.", path.display()));
        let destination = BackupArgs::file(path, args.force);
        let mut partial = destination.create_partial()?;
        partial
            .write_all(indexes.concat().as_bytes())
            .and_then(|()| partial.as_file().sync_all())
            .map_err(unwritable)?;
        destination.publish(partial)?;
    }
    destination.publish(partial)?;
    crate::import::finish(&report, &format!("{}: {}", args.to.display(), count(report.keys, "key")), output)
}

impl ExportArgs {
    /// Into a file without a name, beside the output.
    fn take_backup(&self, output: Output) -> Result<Reader<BufReader<File>>, Failure> {
        let config = crate::settings::read(self.config.as_ref().expect("required without --from"))?;
        self.connect.install(Some(&config), false)?;
        let token = Token::read(
            &self.connect.token_file.clone().unwrap_or_else(|| crate::files::token_file(&config)),
        );
        let token = token.map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
        let unwritable = |error| Failure::io(durable::parent(&self.to), "write in it", &error);
        let mut file = tempfile::tempfile_in(durable::parent(&self.to)).map_err(unwritable)?;
        let mut writer = durable::File::from(file.try_clone().map_err(unwritable)?);
        save(&mut writer, (&crate::ctl::present(&config), Some(&config), &token), false, output)?;
        file.rewind().map_err(unwritable)?;
        Ok(Reader::new(BufReader::new(file), &self.to)?)
    }
}

/// Writes all but the checksum. Returns the lines that create the indexes.
fn convert(
    reader: &mut Reader<BufReader<File>>,
    report: &mut Report,
    output: Output,
    mut put: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<Vec<String>, Failure> {
    let (manifest, mut indexes, mut has_json) = (reader.header.manifest.clone(), Vec::new(), false);
    let mut progress = Progress::new("converting groups", manifest.groups().count(), output);
    put(write::FILE_HEAD)?;
    while let Some(group) = reader.next_group()? {
        let mut import = Import::whole(group, quorate_store::BUCKET_BITS);
        reader.read_group(|bytes| {
            progress.add_bytes(bytes.len());
            import.feed(bytes)
        })?;
        let state = import.finish().map_err(|why| reader.invalid_group(group, why))?;
        for (key, kind, value) in state.to_redis() {
            // A group can still hold keys whose prefix has gone to another class.
            let classes =
                manifest.classes.iter().filter(|class| key.name.starts_with(class.prefix.as_bytes()));
            let is_served = classes
                .max_by_key(|class| class.prefix.len())
                .is_some_and(|class| class.groups().any(|id| id == group));
            match value {
                _ if !is_served => {}
                Some(value) => {
                    put(&value.record(&key))?;
                    report.keys += 1;
                    has_json |= kind == "ReJSON-RL";
                }
                None => _ = report.add(&format!("Redis has no type {kind}"), show(&key)),
            }
        }
        for words in state.index_commands() {
            let line = Vec::from_iter(words.iter().map(|word| format!("\"{}\"", word.escape_ascii())))
                .join(" ")
                + "\n";
            if !indexes.contains(&line) {
                report.indexes += usize::from(words[0].eq_ignore_ascii_case(b"FT.CREATE"));
                indexes.push(line);
            }
        }
        progress.step();
    }
    // An alias needs its index.
    indexes.sort_by_key(|line| !line.to_ascii_uppercase().starts_with("\"FT.CREATE"));
    report.notes.extend(has_json.then(|| "It has JSON documents, so Redis needs its JSON module.".into()));
    reader
        .gaps()
        .warnings(&manifest)
        .into_iter()
        .for_each(|warning| _ = report.add("possibly missing from the backup", warning));
    put(write::FILE_END).map(|()| indexes)
}
