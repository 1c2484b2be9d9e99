//! Writes a new log and reads an old one while no node runs, for commands that make a new cluster from old data.

use super::files::TOKEN;
use super::inspect::Files;
use super::live::Live;
use super::record::Keys;
use super::scan::{Expected, Step};
use super::{Identity, Log, LogError, Options, index};
use crate::io::Driver;
use bytes::Bytes;
use quorate_core::wire::hop::Stored;
use std::io;
use std::path::Path;

/// Begins a log in an empty directory, and makes `records` durable in it. Their tickets count from 1.
pub fn create(driver: &mut dyn Driver, options: Options, records: Vec<Stored>) -> Result<(), LogError> {
    let file = options.directory.clone();
    let mut log = Log::recover(driver, options, &mut |_| {})?;
    log.start(TOKEN.agent, driver).map_err(|error| LogError::Io { file: file.clone(), error })?;
    let (mut records, mut completions) = (records.into_iter(), Vec::new());
    while 0 < records.len() || !log.is_quiet() || log.is_preparing() {
        log.append(driver, &mut || records.next());
        log.retry(driver);
        if !log.seal(driver) && log.flights.is_empty() && !log.is_quiet() {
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

/// Gives `emit` the records that a start would replay, in the same order, but changes no file.
pub fn replay(
    data: &Path,
    identity: Identity,
    shard: u16,
    emit: &mut dyn FnMut(Stored),
) -> Result<(), LogError> {
    let expected = Expected { directory: super::directory(data, shard), identity, shard };
    let (keys, mut files) = (Keys::derive(&identity, shard), Files::open(&expected.directory)?);
    let survey = expected.survey(&keys, &mut files)?;
    let live = Live::find(&expected, &keys, &mut files, &survey)?;
    live.iter().filter_map(|live| live.catalog.clone()).for_each(&mut *emit);
    let mut visit = |step: Step<'_>| {
        if let Step::Record(head, body) = step
            && live
                .as_ref()
                .is_none_or(|live| live.contains(head) && !index::is_catalog(head.group, head.kind))
        {
            emit(head.with_body(Bytes::copy_from_slice(body))?);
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
