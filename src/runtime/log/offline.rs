//! Writes a new log and reads an old one while no node runs, for commands that make a new cluster from old data.

use super::files::TOKEN;
use super::inspect::Files;
use super::live::Live;
use super::record::Keys;
use super::repair::STEP_BYTES;
use super::scan::{Expected, Step};
use super::{Identity, Log, LogError, Options, index, mirror};
use crate::io::Driver;
use bytes::Bytes;
use quorate_core::base::Digest;
use quorate_core::wire::hop::Stored;
use std::io::{self, Write};
use std::path::Path;

/// Creates a log in an empty directory, and writes `records` to it durably. Their tickets (sequence numbers)
/// count from 1.
pub fn create(driver: &mut dyn Driver, options: Options, records: Vec<Stored>) -> Result<(), LogError> {
    let file = options.directory.clone();
    let mut log = Log::recover(driver, options, &mut |_| {})?;
    log.start(TOKEN.agent, driver).map_err(|error| LogError::Io { file: file.clone(), error })?;
    let (mut records, mut completions) = (records.into_iter(), Vec::new());
    while 0 < records.len() || !log.is_quiet() || log.is_preparing() {
        log.append(driver, &mut || records.next());
        log.retry(driver);
        if !log.write_marker(driver) && log.flights.is_empty() && !log.is_quiet() {
            log.prepare_segment(driver);
        }
        let prepare_at = log.prepare_segment_at().filter(|_| log.flights.is_empty());
        driver.park(prepare_at.into_iter().chain(log.retry_at()).min());
        driver.reap(&mut completions);
        completions.drain(..).for_each(|completion| log.complete(completion, driver));
        if let Some(fatal) = log.failed.take() {
            return Err(LogError::Fatal(fatal));
        }
        if log.is_disk_full() {
            return Err(LogError::Io { file, error: io::Error::from_raw_os_error(log.lacking) });
        }
    }
    log.stop(driver);
    Ok(())
}

/// Reads the records of a log that may be damaged. A record whose body is damaged is emitted with the digest
/// of the correct body.
pub fn salvage(
    data: &Path,
    identity: Identity,
    shard: u16,
    emit: &mut dyn FnMut(Stored, Option<Digest>),
) -> Result<(), LogError> {
    let mut is_whole = true;
    let outcome = read(data, (identity, shard), true, &mut |_, lost| is_whole &= lost.is_none());
    if outcome.is_ok() && is_whole {
        return read(data, (identity, shard), true, emit);
    }
    // Repair a temporary copy, so that the node's own files stay unchanged.
    let (log, copy) = (super::directory(data, shard), tempfile::tempdir());
    let copy = copy.map_err(|error| LogError::Io { file: std::env::temp_dir(), error })?;
    for from in [mirror::directory(&log), log] {
        let to = copy.path().join(from.file_name().unwrap_or_default());
        copy_readable(&from, &to).map_err(|error| LogError::Io { file: to, error })?;
    }
    let options =
        Options { shard, ..Options::usual(super::directory(copy.path(), shard), identity, 0, true) };
    if super::restore_headers(&options)?.is_empty() {
        outcome?;
    }
    read(copy.path(), (identity, shard), true, emit)
}

/// Copies the files of a directory. A block that cannot be read is copied as zeros.
fn copy_readable(from: &Path, to: &Path) -> io::Result<()> {
    crate::fs::create_directory(to)?;
    for path in crate::fs::list(from).unwrap_or_default() {
        let (file, mut copy) = (
            crate::fs::File::open(&path)?,
            crate::fs::File::open_or_create(&to.join(path.file_name().unwrap_or_default()), 0o600)?,
        );
        let size = file.size()?;
        for at in (0..size).step_by(STEP_BYTES) {
            copy.write_all(&super::repair::read(&file, at, STEP_BYTES.min((size - at) as usize)).0)?;
        }
    }
    Ok(())
}

/// Passes a log's live records to `emit`. With `is_salvaged`, the mirror's headers are used too, and a
/// damaged body that a peer may have is passed on with its correct digest instead of being an error.
fn read(
    data: &Path,
    (identity, shard): (Identity, u16),
    is_salvaged: bool,
    emit: &mut dyn FnMut(Stored, Option<Digest>),
) -> Result<(), LogError> {
    let expected = Expected { directory: super::directory(data, shard), identity, shard };
    let (keys, mut files) = (Keys::derive(&identity, shard), Files::open(&expected.directory)?);
    let mut survey = expected.survey(&keys, &mut files)?;
    if is_salvaged {
        super::repair::merge_mirror(&keys, &expected.directory, &mut survey);
    }
    let live = Live::find(&expected, &keys, &mut files, &survey)?;
    live.iter().filter_map(|live| live.catalog.clone()).for_each(|catalog| emit(catalog, None));
    let mut visit = |step: Step<'_>| {
        if let Step::Record(header, body) = step
            && live
                .as_ref()
                .is_none_or(|live| live.contains(header) && !index::is_catalog(header.group, header.kind))
        {
            let body = Bytes::copy_from_slice(body);
            match header.with_body(body.clone()) {
                Err(_) if is_salvaged && mirror::is_replicated(header.kind as u8) => {
                    emit(header.with_any_body(body), Some(header.digest));
                }
                stored => emit(stored?, None),
            }
        }
        Ok(())
    };
    if survey.statements.archive.exists() {
        expected.walk_archive(&keys, &mut files, survey.statements.archive, &mut visit)?;
    }
    match expected.walk(&keys, &mut files, &survey, &mut visit)? {
        Some(_) => Ok(()),
        None => Err(LogError::Io { file: expected.directory, error: io::Error::other("it holds no log") }),
    }
}
