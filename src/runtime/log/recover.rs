//! Recovery of the log, which runs at startup before any other use of it. It reads and validates the log,
//! truncates a torn tail, makes the rest durable and hands it to the caller.
//!
//! It takes one pass, and only the index grows with the log. The caller receives the records in the order in
//! which they were written, including those that were later truncated or voided, so replay repeats what the
//! running replica did. Each segment (file) starts with a *preamble* that repeats the newest votes and
//! compaction records, so discarded segments are not needed.
//!
//! The *archive* holds the records that were still needed when their segment was discarded. A log with an
//! archive takes two passes (see `live`). The caller then receives the newest catalog, followed by the live
//! records in the order in which they were written. The *mirror* is a second copy of the log without its long
//! bodies, which recovery completes as it reads.
//!
//! # Why the tail is rewritten
//!
//! A killed process can leave batches that are readable but never reached stable storage. A replica that
//! replays them will send messages based on them, so they must survive the next power failure. Recovery
//! therefore rewrites, in place, every batch that no header records as durable. It then appends a *durability
//! marker*: an empty batch which records that they are durable. It has the new incarnation number
//! (`generation`), which identifies this run of the node.

use super::archive::Tail;
use super::files::{Files, TOKEN};
use super::index::{self, Index, Location};
use super::live::Live;
use super::mirror::{self, Mirror, Refill};
use super::record::{BatchHeader, Flaw, Keys, RecordHeader};
use super::scan::{End, Expected, Source, Step, Survey, Visitor};
use super::segment::{self, FIRST_BATCH, Segment};
use super::writer::{Free, Log};
use super::{LogError, Options};
use crate::io::driver::ALIGN;
use crate::io::{Buffer, Driver};
use bytes::Bytes;
use quorate_core::base::incarnation::History;
use quorate_core::base::{Slot, SortedMap};
use quorate_core::wire::hop::{RecordKind, Stored};
use std::collections::VecDeque;
use std::io;

/// How many entries with a damaged body recovery tolerates while they may still turn out to be truncated or
/// compacted. One more is reported as damage at once.
const FLAWED_MAX: usize = 1024;

/// Which bodies may be damaged without an error, because the caller fetches them from peers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Repairs {
    None,
    LongBodies,
    AllBodies,
}

impl Log {
    /// Recovers a shard's log, or creates it. Blocks for about a second per gigabyte. `emit` receives the
    /// stored records, as the module documentation describes.
    ///
    /// Nothing else may be in flight on the driver. All files are closed afterwards, and [`Log::start`] opens
    /// them on the thread that will run the log.
    pub fn recover(
        driver: &mut dyn Driver,
        options: Options,
        emit: &mut dyn FnMut(Stored),
    ) -> Result<Log, LogError> {
        Log::recover_after(driver, options, None, emit)
    }
    /// Like `recover`, but also checks that the log was last written by one of the incarnations in `history`,
    /// and records there where each of them ended.
    pub fn recover_after(
        driver: &mut dyn Driver,
        options: Options,
        history: Option<&mut History>,
        emit: &mut dyn FnMut(Stored),
    ) -> Result<Log, LogError> {
        Log::recover_with(driver, options, (history, Repairs::None), &mut |stored, _| emit(stored))
    }
    /// Like `recover_after`, for a node that repairs itself. The log keeps a mirror, and a damaged body is
    /// not an error: `emit` is told whether each body is intact, and [`Log::missing_bodies`] lists the
    /// damaged ones.
    ///
    /// After an error, [`restore_headers`](super::restore_headers) may help, and `is_restored` says that it
    /// has been tried. Until then, a damaged body that is short enough to be in the mirror is an error too.
    pub fn recover_damaged(
        driver: &mut dyn Driver,
        options: Options,
        (history, is_restored): (&mut History, bool),
        emit: &mut dyn FnMut(Stored, bool),
    ) -> Result<Log, LogError> {
        let repairs = if is_restored { Repairs::AllBodies } else { Repairs::LongBodies };
        Log::recover_with(driver, options, (Some(history), repairs), emit)
    }
    fn recover_with(
        driver: &mut dyn Driver,
        options: Options,
        (history, repairs): (Option<&mut History>, Repairs),
        emit: &mut dyn FnMut(Stored, bool),
    ) -> Result<Log, LogError> {
        options.check();
        let keys = Keys::derive(&options.identity, options.shard);
        let directory = options.directory.clone();
        let expected = Expected { directory, identity: options.identity, shard: options.shard };
        let mut files = Files::open(driver, &expected)?;
        let mut recovered = read(&mut files, &expected, &keys, &options, (history, repairs), emit);
        if let Ok(Some(found)) = &mut recovered {
            files.repair(&expected, found, &options)?;
            found.refill.iter_mut().for_each(|refill| refill.end(&keys, &expected.directory));
        }
        let file_count = files.close();
        let mut log = match recovered? {
            Some(found) => found.into_log(options, keys),
            None => Log::assemble(options, keys, Index::default(), VecDeque::from([placeholder_segment()])),
        };
        if log.active().sequence == 0 {
            log.free = (1..=file_count).map(|file| Free { file, filled: false }).collect();
        }
        log.file_count = file_count;
        if repairs != Repairs::None
            && log.options.durable
            && crate::fs::create_directory(&mirror::directory(&expected.directory)).is_ok()
        {
            log.mirror.get_or_insert_default();
        }
        log.open(driver)?;
        Ok(log)
    }

    /// Begins a new incarnation. It writes the preamble and a durability marker, and waits until they are
    /// durable, so that the node sends nothing based on recovered records before then.
    fn open(&mut self, driver: &mut dyn Driver) -> Result<(), LogError> {
        let directory = self.options.directory.clone();
        self.start(TOKEN.agent, driver).map_err(|error| LogError::Io { file: directory.clone(), error })?;
        driver.sync_directory(&directory).map_err(|error| LogError::Io { file: directory, error })?;
        self.named_count = self.file_count;
        self.pending_preamble = self.preamble();
        self.is_marked = false;
        let mut completions = Vec::new();
        while !self.is_quiet() || self.active().sequence == 0 {
            if self.active().sequence == 0 && !self.spares.is_empty() {
                self.segments = std::mem::take(&mut self.spares);
            }
            let is_begun = self.active().sequence != 0;
            if is_begun && !self.pending_preamble.is_empty() {
                // Write the preamble separately from the durability marker. It may be longer than a batch
                // if it includes a PBFT new-view message.
                self.append(driver, &mut || None);
            }
            if !is_begun || !self.write_marker(driver) && self.flights.is_empty() {
                self.prepare_segment(driver);
            }
            driver.park(if self.flights.is_empty() { self.prepare_segment_at() } else { None });
            driver.reap(&mut completions);
            completions.drain(..).for_each(|c| self.complete(c, driver));
            if let Some(fatal) = self.failed.take() {
                return Err(LogError::Fatal(fatal));
            }
            if self.is_disk_full() {
                let file = self.options.directory.clone();
                return Err(LogError::Io { file, error: io::Error::from_raw_os_error(self.lacking) });
            }
        }
        self.stop(driver);
        Ok(())
    }
}

/// An empty placeholder for the segment before the first one.
fn placeholder_segment() -> Segment {
    let (sequence, file, bytes) = (0, 0, FIRST_BATCH);
    Segment::empty(sequence, file, bytes)
}

/// The result of reading the log.
struct Recovered {
    /// The segment headers, and what the newest batch headers say about the log.
    survey: Survey,
    /// Where the log's valid batches end.
    end: End,
    /// Where the archive ends.
    archive: Tail,
    index: Index,
    segments: VecDeque<Segment>,
    /// The batches that no header records as durable, as (file, position, length).
    unconfirmed: Vec<(u16, u32, u32)>,
    /// The records whose bodies are damaged.
    missing: SortedMap<Location, RecordHeader>,
    /// The mirror's copy of the batches that were read.
    refill: Option<Refill>,
}

/// The state that accumulates while the log is read.
struct Gathering<'a> {
    index: Index,
    segments: VecDeque<Segment>,
    unconfirmed: Vec<(u16, u32, u32)>,
    durable_through: u64,
    /// Each incarnation with the number of its last batch, in ascending order.
    ends: Vec<(u64, u64)>,
    /// The records whose bodies do not match their digests. They are damage if they are still live at the
    /// end.
    flawed: SortedMap<Location, RecordHeader>,
    /// Whether any body that peers can supply may be damaged, and not only that of an entry in a segment.
    repairs: bool,
    refill: Option<Refill>,
    expected: &'a Expected,
    keys: &'a Keys,
    /// The records to replay, if the log has an archive; otherwise all are.
    live: Option<&'a Live>,
    emit: &'a mut dyn FnMut(Stored, bool),
}

impl Visitor for Gathering<'_> {
    fn end_batch(&mut self, header: &BatchHeader, bytes: &[u8]) {
        self.refill.iter_mut().for_each(|refill| refill.add_batch(header, bytes, self.durable_through));
    }

    fn step(&mut self, step: Step<'_>) -> Result<(), Flaw> {
        match step {
            Step::Segment(h) => {
                self.begin_file(h.file);
                self.segments.push_back(Segment::empty(h.sequence, h.file, h.bytes));
            }
            Step::Batch(header) => {
                // The archive comes before the first segment.
                let Some(segment) = self.segments.back_mut() else { return Ok(()) };
                segment.end = header.position + header.length;
                self.ends.pop_if(|(generation, _)| *generation == header.generation);
                self.ends.push((header.generation, header.number));
                if self.durable_through < header.number {
                    self.unconfirmed.push((segment.file, header.position, header.length));
                }
            }
            Step::Record(record, body) => self.record(record, body)?,
        }
        Ok(())
    }
}

impl Gathering<'_> {
    fn begin_file(&mut self, file: u16) {
        self.refill.iter_mut().for_each(|refill| refill.begin(self.keys, &self.expected.directory, file));
    }

    /// Adds a live record to the index and emits it. A damaged body is noted in `flawed` if it may still turn
    /// out to be unneeded or can be repaired, and is otherwise an error.
    fn record(&mut self, header: &RecordHeader, body: &[u8]) -> Result<(), Flaw> {
        let location = header.location();
        let may_be_flawed = header.kind == RecordKind::Entry && !location.is_archived()
            || self.repairs && mirror::is_replicated(header.kind as u8);
        if self.live.is_some_and(|live| !live.contains(header)) {
            return if may_be_flawed || header.fits(body) { Ok(()) } else { Err(Flaw::Body) };
        }
        let body = Bytes::copy_from_slice(body);
        if let RecordKind::Entry | RecordKind::Note | RecordKind::Value = header.kind
            && let Some(segment) = self.segments.back_mut()
        {
            segment.holds(header.group, header.place);
        }
        let stored = match header.with_body(body.clone()) {
            Err(_) if may_be_flawed && (self.repairs || self.flawed.len() < FLAWED_MAX) => {
                self.flawed.insert(location, *header);
                header.with_any_body(body)
            }
            stored => stored?,
        };
        self.index.insert(&stored, location)?;
        let came_first = self.live.is_some() && index::is_catalog(header.group, header.kind);
        if !came_first {
            (self.emit)(stored, !self.flawed.contains_key(&location));
        }
        Ok(())
    }
}

/// Reads and validates the whole log, and passes its records to `emit`. Returns `None` for a log that has
/// never been written.
///
/// It surveys the headers, walks the archive and then the segments, and finally checks the incarnation, the
/// damaged bodies and that no group's entries have a gap.
fn read(
    source: &mut Files<'_>,
    expected: &Expected,
    keys: &Keys,
    options: &Options,
    (history, repairs): (Option<&mut History>, Repairs),
    emit: &mut dyn FnMut(Stored, bool),
) -> Result<Option<Recovered>, LogError> {
    let mut survey = expected.survey(keys, source)?;
    let is_fatal = |header: &RecordHeader| match repairs {
        Repairs::LongBodies => !mirror::is_left_out(header.kind as u8, header.body as usize),
        other => other == Repairs::None,
    };
    let repairs = repairs != Repairs::None;
    if repairs {
        super::repair::merge_mirror(keys, &expected.directory, &mut survey);
    }
    let mark = survey.statements.archive;
    if mark.exists() {
        source.open_archive(expected, mark)?;
    }
    let live = Live::find(expected, keys, source, &survey)?;
    live.iter().filter_map(|live| live.catalog.clone()).for_each(|catalog| emit(catalog, true));
    let mut gathering = Gathering {
        index: Index::default(),
        segments: VecDeque::new(),
        unconfirmed: Vec::new(),
        durable_through: survey.statements.durable_through,
        ends: Vec::new(),
        flawed: SortedMap::new(),
        repairs,
        refill: (repairs && options.durable).then(Refill::default),
        expected,
        keys,
        live: live.as_ref(),
        emit,
    };
    gathering.begin_file(mark.file());
    let archive = expected.walk_archive(keys, source, mark, &mut gathering)?;
    let end = expected.walk_with(keys, source, &survey, &mut gathering)?;
    let Gathering { mut index, mut segments, unconfirmed, ends, flawed, refill, .. } = gathering;
    let Some(end) = end else {
        let is_established = options.established;
        return if is_established {
            Err(LogError::Wiped { directory: expected.directory.clone() })
        } else {
            Ok(None)
        };
    };
    if options.generation <= end.generation
        || history.as_ref().is_some_and(|known| known.lacks(end.generation))
    {
        return Err(LogError::Generation { log: end.generation, superblock: options.generation });
    }
    if let Some(header) = flawed.values().find(|header| is_fatal(header) && index.is_live(header)) {
        return Err(damaged(expected, &survey, header.location(), Flaw::Body));
    }
    check_dense(expected, &survey, &index)?;
    if let Some(history) = history {
        // An incarnation's last batch need not be the end of the log: starts that failed after recovery have
        // appended batches too.
        let last_of = |start| ends.iter().rev().find(|(generation, _)| *generation <= start);
        history.recovered(|start| last_of(start).map_or(end.number, |(_, batch)| end.number.min(*batch)));
    }
    index.all_durable();
    live.iter().for_each(|live| index.restore(live));
    // A segment after the end of the log has no valid batch, and becomes a spare.
    segments.retain(|s| s.sequence <= end.segment);
    Ok(Some(Recovered { survey, end, archive, index, segments, unconfirmed, missing: flawed, refill }))
}

fn damaged(expected: &Expected, survey: &Survey, at: Location, flaw: Flaw) -> LogError {
    let file =
        if at.is_archived() { survey.statements.archive.file() } else { survey.segments[&at.segment].file };
    LogError::Damaged { file: segment::path(&expected.directory, file), offset: at.offset(), flaw }
}

/// Fails if a group's entries do not begin right after its compaction point.
fn check_dense(expected: &Expected, survey: &Survey, index: &Index) -> Result<(), LogError> {
    let Some((_, group)) = index.groups().find(|(_, g)| !g.is_dense()) else { return Ok(()) };
    let first = group.entry(Slot(group.places().start)).expect("not dense, so not empty");
    Err(damaged(expected, survey, first, Flaw::Hole))
}

impl Recovered {
    /// Whether the segment `sequence`, which follows the end of the log, can be used unchanged as a spare. It
    /// and all segments between must exist and have the configured size.
    fn is_spare(&self, sequence: u32, options: &Options) -> bool {
        (self.end.segment + 1..=sequence)
            .all(|s| self.survey.segments.get(&s).is_some_and(|h| h.bytes == options.segment_bytes))
    }
    fn into_log(self, options: Options, keys: Keys) -> Log {
        let spare = |s: u32| self.end.segment < s && self.is_spare(s, &options);
        let oldest = self.survey.statements.oldest;
        let (mut spares, mut free) = (VecDeque::new(), Vec::new());
        for (sequence, header) in &self.survey.segments {
            if spare(*sequence) {
                spares.push_back(Segment::empty(*sequence, header.file, header.bytes));
            } else if !(oldest..=self.end.segment).contains(sequence) {
                free.push(Free { file: header.file, filled: header.bytes == options.segment_bytes });
            }
        }
        free.extend(self.survey.without_header.iter().map(|file| Free { file: *file, filled: false }));
        let mut log = Log::assemble(options, keys, self.index, self.segments);
        log.segments.back_mut().expect("a segment holds the last batch").end = self.end.position;
        (log.spares, log.free) = (spares, free);
        (log.number, log.chain, log.durable_through) = (self.end.number, self.end.chain, self.end.number);
        log.oldest_stated = oldest;
        log.archive.committed = self.archive;
        log.missing = self.missing;
        log.mirror = self.refill.map(|refill| Box::new(Mirror::after(refill)));
        log.torn = self.end.torn.map(|flaw| flaw.to_string());
        log
    }
}

impl Files<'_> {
    /// Makes the last batches durable, and whatever follows the end of the log unreachable.
    fn repair(&mut self, expected: &Expected, found: &Recovered, options: &Options) -> Result<(), LogError> {
        let io =
            |file: u16| move |error| LogError::Io { file: segment::path(&expected.directory, file), error };
        for &(file, position, length) in &found.unconfirmed {
            let bytes = self.read(file, u64::from(position), length as usize).map_err(io(file))?;
            let mut buffer = Buffer::unregistered(length as usize);
            buffer.space()[..bytes.len()].copy_from_slice(bytes);
            self.write(file, position, buffer, length).map_err(io(file))?;
        }
        let zeros = || Buffer::unregistered(ALIGN);
        if found.end.torn.is_some() {
            // Erase the torn batch. The batch that reuses its number may not fit here and go to the next
            // segment, and would then not overwrite it.
            let file = found.survey.segments[&found.end.segment].file;
            self.write(file, found.end.position, zeros(), ALIGN as u32).map_err(io(file))?;
        }
        for (sequence, header) in found.survey.segments.range(found.end.segment + 1..) {
            let file = header.file;
            self.write(file, FIRST_BATCH, zeros(), ALIGN as u32).map_err(io(file))?;
            let mut first = zeros();
            if found.is_spare(*sequence, options) {
                // Rewrite the header, which may be readable but not durable. Batches written to the segment
                // would be lost with it.
                header.write(first.space());
            }
            self.write(file, 0, first, ALIGN as u32).map_err(io(file))?;
        }
        Ok(())
    }
}
