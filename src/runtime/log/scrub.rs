//! *Scrubbing*: reads and verifies the whole log in the background when asked to, so that damage is found
//! while the peers still have the entries. It reads the segments from the oldest on, and then the archive,
//! which holds the records kept from released segments.

use super::Fatal;
use super::archive::durable_header;
use super::index::Location;
use super::record::{Checksum, Flaw, Records};
use super::segment::{FIRST_BATCH, Found, SegmentHeader};
use super::writer::{Log, SCRUB};
use crate::io::driver::OpenOptions;
use crate::io::{Driver, Op, Outcome};
use quorate_core::base::{Instant, SharedCounter};
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

const STEP_BYTES: u64 = 256 << 10;
/// The pause after each read of `STEP_BYTES`, which gives about 8 MiB a second.
const STEP_PAUSE: Duration = Duration::from_millis(32);

/// Lets another thread ask a log to verify itself (a *scrub*) or to close, and learn of damage.
#[derive(Default)]
pub struct Health {
    /// A scrub begins whenever this counter has increased.
    pub scrubs_asked: SharedCounter,
    /// The total bytes that scrubs have verified.
    pub scrubbed_bytes: SharedCounter,
    /// The damage that stopped the log. The next start repairs it.
    pub damage: Mutex<Option<String>>,
    /// Set when a scrub has found damage. The log continues until `may_stop` is set, so that snapshots can
    /// make the damaged entries unnecessary.
    pub is_damaged: SharedCounter,
    /// Set by another thread to let a log with such damage stop.
    pub may_stop: SharedCounter,
    /// Set when the node shuts down cleanly. The log then accepts no more records, and completes its mirror
    /// (the second copy of its headers).
    pub is_closing: SharedCounter,
    /// Set when the log has finished closing.
    pub is_closed: SharedCounter,
}

#[derive(Default)]
pub(super) struct Scrub {
    /// The value of `Health::scrubs_asked` when the last scrub began.
    last_request: u64,
    /// The location of the next read, while a scrub runs. In each file it starts at the header.
    next: Option<Location>,
    /// The checksum of the previous batch, which the next must name.
    chain: Option<Checksum>,
    /// The length of the last batch seen, which is the minimum for the next read.
    batch_bytes: u64,
    /// The length of the read in flight.
    reading: Option<u64>,
    not_before: Instant,
    /// `SyncDelay::total` when the read in flight began.
    delay_before: Duration,
    /// The damage that was found, until the log may stop for it.
    found: Option<Fatal>,
}

/// Whether the file still exists. Reading does not show that, because an open file stays readable after it is
/// removed.
fn is_present(path: &Path, driver: &mut dyn Driver) -> bool {
    match driver.open(path, OpenOptions { create: false, write: false, direct: false }) {
        Ok(file) => driver.close_file(file),
        Err(error) => return error.kind() != std::io::ErrorKind::NotFound,
    }
    true
}

impl Log {
    #[inline]
    pub(super) fn scrub_at(&self) -> Option<Instant> {
        self.scrub.next.filter(|_| self.scrub.reading.is_none()).map(|_| self.scrub.not_before)
    }

    /// Does the next step of a scrub if it is due, and returns whether it was.
    #[inline]
    pub(super) fn scrub(&mut self, driver: &mut dyn Driver) -> bool {
        if let Some(fatal) = self.scrub.found.take_if(|_| self.health.may_stop.get() != 0) {
            self.fail(fatal);
            return true;
        }
        if self.scrub.next.is_none() && self.scrub.last_request < self.health.scrubs_asked.get() {
            self.scrub.last_request = self.health.scrubs_asked.get();
            self.scrub_from(Some(Location { segment: self.segments[0].sequence, position: 0 }));
        }
        let is_due = self.scrub_at().is_some_and(|at| at <= driver.now());
        if let Some(at) = self.scrub.next.filter(|_| is_due) {
            self.read_for_scrub(at, driver);
        }
        is_due
    }

    fn note_damage(&mut self, fatal: Fatal) {
        self.scrub.found = Some(fatal);
        self.scrub_from(None);
        self.health.is_damaged.set(1);
    }

    fn scrub_from(&mut self, next: Option<Location>) {
        (self.scrub.next, self.scrub.chain, self.scrub.batch_bytes) = (next, None, 0);
    }

    /// The file that holds `at`, and the end of its durable batches. `None` if it has left the log.
    fn durable_part(&self, at: Location) -> Option<(u16, u64)> {
        let tail = self.archive.committed;
        if at.is_archived() {
            return at.is_in_epoch(tail.epoch).then(|| (tail.mark().file(), tail.bytes));
        }
        let segment = self.segments.get(at.segment.checked_sub(self.segments[0].sequence)? as usize)?;
        let end =
            if at.segment == self.durable_end.segment { self.durable_end.position } else { segment.end };
        (at.segment <= self.durable_end.segment).then_some((segment.file, end.into()))
    }

    /// Submits the read at `at`, or moves on to the next file if this one is finished or has left the log.
    #[cold]
    fn read_for_scrub(&mut self, at: Location, driver: &mut dyn Driver) {
        let Some((file, end)) = self.durable_part(at).filter(|(_, end)| at.offset() < *end) else {
            let (epoch, segment) =
                (self.archive.committed.epoch, (at.segment + 1).max(self.segments[0].sequence));
            return self.scrub_from(match () {
                _ if at.is_archived() => None,
                _ if segment <= self.durable_end.segment => Some(Location { segment, position: 0 }),
                _ => (epoch != 0).then(|| Location::in_archive(epoch, 0)),
            });
        };
        if at.offset() == 0 && !is_present(&self.path(file), driver) {
            return self.note_damage(Fatal::Read {
                file: self.path(file),
                offset: 0,
                error: std::io::ErrorKind::NotFound.into(),
            });
        }
        let len = STEP_BYTES.max(self.scrub.batch_bytes).min(end - at.offset());
        (self.scrub.reading, self.scrub.delay_before) = (Some(len), self.sync_delay.total());
        let (file, buffer) = (self.handle(file), driver.buffer(len as usize));
        driver.submit(Op::Read { file, offset: at.offset(), len: len as usize, buffer }, self.token(SCRUB));
    }

    /// Handles the completion of a read.
    pub(super) fn scrubbed(&mut self, outcome: Outcome, driver: &mut dyn Driver) {
        let (len, at) = self.scrub.reading.take().zip(self.scrub.next).expect("a read was in flight");
        let pause = STEP_PAUSE * len.div_ceil(STEP_BYTES) as u32;
        self.scrub.not_before =
            driver.now().after(pause + self.sync_delay.pause(self.scrub.delay_before, pause));
        match (outcome, self.durable_part(at)) {
            (Outcome::Read(buffer), Some((file, end))) => {
                let checked = if (buffer.len as u64) < len {
                    Err(Flaw::Length)
                } else {
                    self.verify(at, end, buffer.bytes())
                };
                if let Err(flaw) = checked {
                    let offset = self.scrub.next.map_or(0, Location::offset);
                    self.note_damage(Fatal::Damaged { file: self.path(file), offset, flaw });
                }
                self.health.scrubbed_bytes.add(len);
                driver.release(buffer);
            }
            (Outcome::Failed { error, .. }, Some((file, _))) => {
                self.note_damage(Fatal::Read { file: self.path(file), offset: at.offset(), error });
            }
            (Outcome::Read(buffer) | Outcome::Failed { buffer: Some(buffer), .. }, None) => {
                driver.release(buffer)
            }
            _ => {}
        }
    }

    /// Verifies the complete batches in `bytes`, and advances past them.
    fn verify(&mut self, mut at: Location, end: u64, mut bytes: &[u8]) -> Result<(), Flaw> {
        let epoch = self.archive.committed.epoch;
        while !bytes.is_empty() {
            let mut length = FIRST_BATCH;
            if at.offset() == 0 {
                let sequence = if at.is_archived() { epoch } else { at.segment };
                let is_right =
                    matches!(SegmentHeader::read(bytes), Found::Header(it) if it.sequence == sequence);
                is_right.then_some(()).ok_or(Flaw::Misplaced)?;
            } else {
                let (header, checksum) =
                    durable_header(&self.keys, bytes, (at, end - at.offset()), self.scrub.chain)?;
                (length, self.scrub.batch_bytes) = (header.length, header.length.into());
                let Some(batch) = bytes.get(..length as usize) else { break };
                let mut records = Records::of(&self.keys, header, batch);
                while let Some(found) = records.read().transpose()? {
                    let is_needed = self.index.is_live(&found.header)
                        && !self.missing.contains_key(&found.header.location());
                    (!is_needed || found.header.fits(found.body)).then_some(()).ok_or(Flaw::Body)?;
                }
                self.scrub.chain = Some(checksum);
            }
            let offset = at.offset() + u64::from(length);
            at = if at.is_archived() {
                Location::in_archive(epoch, offset)
            } else {
                Location { position: offset as u32, ..at }
            };
            (self.scrub.next, bytes) = (Some(at), &bytes[length as usize..]);
        }
        Ok(())
    }
}
