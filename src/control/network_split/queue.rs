//! [`Queue`] holds a node's *queued writes*, which it has accepted to run once their group is reachable, and
//! their results. Every change is durable before it becomes visible. Each write is identified by a sequence
//! number. The file has these records:
//!
//! ```text
//! next     0 · sequence u64
//! write    1 · sequence u64 · user length u32 · user · group u32 · is conditional u8 · version u64 · credentials u64 · command
//! result   2 · sequence u64 · user length u32 · user · outcome
//! ```
//! A user is stored as its `Account::identity`.

use super::delivery::keys;
use super::journal::{AppendError, Journal, damage};
use bytes::{Buf, BufMut, Bytes};
use quorate_catalog::Router;
use quorate_core::base::{GroupId, SortedMap};
use quorate_front::Users;
use quorate_front::shared::network_split::Write;
use quorate_resp::deferred::{Condition, DeferredHeader, Outcome};
use quorate_store::commands::system::deferred::without_data;
use std::collections::VecDeque;
use std::io;
use std::path::Path;

const NEXT: u8 = 0;
const WRITE: u8 = 1;
const RESULT: u8 = 2;
/// The overhead that is charged for each write or result, in addition to its bytes.
const OVERHEAD_BYTES: usize = 128;
/// The file is rewritten when it exceeds twice its live contents by this much.
const SLACK_BYTES: u64 = 1 << 20;
/// More sequence numbers than one block can use. They are skipped after a damaged block, because a group may
/// already have seen that block's writes.
const SKIPPED_AFTER_DAMAGE: u64 = 1 << 20;

/// The state of the write with a given sequence number.
pub(super) enum Lookup<'a> {
    Pending,
    Done(&'a Outcome),
    /// Newer results have displaced its result.
    Forgotten,
    /// The sequence number was never issued, or was issued to another user.
    Unknown,
}

pub(crate) struct Queue {
    journal: Journal,
    /// The limit of `pending_bytes`. `result_bytes` may reach twice as much, so the results of a full queue of small writes fit.
    pub bytes_max: usize,
    /// The sequence number of the next write.
    next: u64,
    pending: SortedMap<u64, Write>,
    /// The sequences of `pending` by group. Invariant: each list rises, and none is empty.
    pub by_group: SortedMap<GroupId, VecDeque<u64>>,
    pub pending_bytes: usize,
    /// Each result with the user that wrote.
    results: SortedMap<u64, (Vec<u8>, Outcome)>,
    /// The sequences of `results`, in the order in which they got one.
    finished: VecDeque<u64>,
    result_bytes: usize,
}

/// The bytes that a write takes of the queue's limit.
pub(super) fn weight(write: &Write) -> usize {
    OVERHEAD_BYTES + write.user.len() + write.command.len()
}

fn result_weight((user, outcome): &(Vec<u8>, Outcome)) -> usize {
    OVERHEAD_BYTES + user.len() + outcome.replies.iter().map(Vec::len).sum::<usize>()
}

fn header(kind: u8, sequence: u64, user: &[u8]) -> Vec<u8> {
    [&[kind][..], &sequence.to_le_bytes(), &(user.len() as u32).to_le_bytes(), user].concat()
}

pub(super) fn write_record(sequence: u64, write: &Write) -> Vec<u8> {
    let mut record = header(WRITE, sequence, &write.user);
    record.put_u32_le(write.group.0);
    record.put_u8(write.version.is_some().into());
    record.put_u64_le(write.version.unwrap_or(0));
    record.put_u64_le(write.credentials);
    record.put_slice(&write.command);
    record
}

pub(super) fn decode_write(mut record: &[u8]) -> Option<(u64, Write)> {
    let (sequence, length) =
        (record.split_off(..9)?.strip_prefix(&[WRITE])?.get_u64_le(), record.try_get_u32_le().ok()?);
    let user = record.split_off(..length as usize)?.to_vec();
    let (group, is_conditional) = (GroupId(record.try_get_u32_le().ok()?), record.try_get_u8().ok()? != 0);
    let version = is_conditional.then_some(record.try_get_u64_le().ok()?);
    let (credentials, command) = (record.try_get_u64_le().ok()?, Bytes::copy_from_slice(record));
    Some((sequence, Write { group, user, credentials, version, command }))
}

/// Appends a write to a batch. Its condition depends on the write's expected version, and on whether the
/// current `users` still allow it.
pub(super) fn encode(write: &Write, header: DeferredHeader, users: &Users, body: &mut Vec<u8>) {
    let admitted = users.admit_queued(write);
    let condition = match write.version {
        _ if admitted.is_none() => Condition::Denied,
        Some(version) if header.condition != Condition::Claim => Condition::Version(version),
        _ => header.condition,
    };
    DeferredHeader { condition, ..header }.write(body, admitted.as_deref().unwrap_or(&write.command));
}

fn result_record(sequence: u64, user: &[u8], outcome: &Outcome) -> Vec<u8> {
    [header(RESULT, sequence, user), outcome.encode()].concat()
}

impl Queue {
    pub fn open(path: &Path, bytes_max: usize) -> io::Result<Queue> {
        let (journal, contents) = Journal::open(path)?;
        let (pending, by_group, results, finished) = Default::default();
        let mut queue = Queue {
            journal,
            bytes_max,
            next: 1,
            pending,
            by_group,
            pending_bytes: 0,
            results,
            finished,
            result_bytes: 0,
        };
        for record in contents.records {
            queue.replay(&record).ok_or_else(|| damage("it has a record that this release does not know"))?;
        }
        queue.next += if contents.is_torn { SKIPPED_AFTER_DAMAGE } else { 0 };
        Ok(queue)
    }

    /// Skips the sequence numbers that may have been issued if this file is an old copy, by continuing from a
    /// number that is derived from the clock. Groups would treat their reuse as duplicates.
    pub fn skip_to(&mut self, clock_ms: u64) {
        if 1 < self.next {
            self.next = self.next.max(clock_ms << 10);
        }
    }

    fn replay(&mut self, whole: &[u8]) -> Option<()> {
        let mut record = whole;
        match (record.try_get_u8().ok()?, record.try_get_u64_le().ok()?) {
            (NEXT, sequence) => self.next = self.next.max(sequence),
            (WRITE, sequence) => self.add_write(sequence, decode_write(whole)?.1),
            (RESULT, sequence) => {
                let length = record.try_get_u32_le().ok()?;
                let (user, outcome) = record.split_at_checked(length as usize)?;
                self.add_result(sequence, (user.to_vec(), Outcome::decode(outcome)?));
            }
            _ => return None,
        }
        Some(())
    }

    fn add_write(&mut self, sequence: u64, write: Write) {
        self.next = self.next.max(sequence + 1);
        self.pending_bytes += weight(&write);
        self.by_group.entry(write.group).or_default().push_back(sequence);
        self.pending.insert(sequence, write);
    }

    fn add_result(&mut self, sequence: u64, result: (Vec<u8>, Outcome)) {
        if let Some(write) = self.pending.remove(&sequence) {
            self.pending_bytes -= weight(&write);
            let sequences = self.by_group.entry(write.group).or_default();
            assert_eq!(sequences.pop_front(), Some(sequence), "the writes of a group end in order");
            if sequences.is_empty() {
                self.by_group.remove(&write.group);
            }
        }
        self.result_bytes += result_weight(&result);
        self.results.insert(sequence, result);
        self.finished.push_back(sequence);
        while 2 * self.bytes_max < self.result_bytes
            && let Some(oldest) = self.finished.pop_front()
        {
            self.result_bytes -= self.results.remove(&oldest).as_ref().map_or(0, result_weight);
        }
    }

    /// The id that distinguishes this queue from those of other nodes.
    pub fn id(&self) -> u64 {
        self.journal.id
    }
    pub fn count(&self) -> usize {
        self.pending.len()
    }
    /// The sequences from the oldest pending write on.
    pub(super) fn unfinished(&self) -> std::ops::Range<u64> {
        self.pending.keys().next().copied().unwrap_or(self.next)..self.next
    }
    /// The pending writes of a group, oldest first.
    pub fn writes_of(&self, group: GroupId) -> impl Iterator<Item = (u64, &Write)> {
        self.by_group.get(&group).into_iter().flatten().map(|sequence| (*sequence, &self.pending[sequence]))
    }
    /// Returns a batch for each pending write that `group` is to run, oldest first for each key. The element
    /// is `None` for a write that also has keys in other groups.
    pub fn batches_for(&self, group: GroupId, router: &Router, users: &Users) -> Vec<Option<Vec<u8>>> {
        let batch = |(sequence, write): (&u64, &Write)| {
            let origin = Some(write.group).filter(|origin| router.class_with(*origin).is_none());
            let owners = Vec::from_iter(
                keys(write).iter().map(|key| origin.map_or(write.group, |_| router.group_of(key))),
            );
            let (mut body, condition) = (Vec::new(), Condition::Always);
            (owners.first() == Some(&group)).then(|| {
                let header = DeferredHeader {
                    queue: self.id(),
                    sequence: *sequence,
                    min_pending: 0,
                    quota: 0,
                    condition,
                    origin,
                };
                encode(write, header, users, &mut body);
                owners.iter().all(|owner| *owner == group).then_some(body)
            })
        };
        self.pending.iter().filter_map(batch).collect()
    }

    pub(super) fn look_up(&self, sequence: u64, user: &[u8]) -> Lookup<'_> {
        match (self.pending.get(&sequence), self.results.get(&sequence)) {
            (Some(write), _) if write.user == user => Lookup::Pending,
            (_, Some((owner, outcome))) if owner == user => Lookup::Done(outcome),
            (None, None) if (1..self.next).contains(&sequence) => Lookup::Forgotten,
            _ => Lookup::Unknown,
        }
    }

    /// Stores writes with one sync. Returns the sequence of the first; the others follow it.
    pub(super) fn push(&mut self, writes: Vec<Write>) -> Result<u64, AppendError> {
        let first = self.next;
        self.prepare()?;
        // The sequence numbers are used up even if the append fails, because a restart may find the records.
        self.next += writes.len() as u64;
        self.journal.append((first..).zip(&writes).map(|(sequence, write)| write_record(sequence, write)))?;
        (first..).zip(writes).for_each(|(sequence, write)| self.add_write(sequence, write));
        Ok(first)
    }

    /// Stores the results of the oldest writes of a group, with one sync.
    pub(super) fn finish(&mut self, results: &[(u64, Outcome)]) -> Result<(), AppendError> {
        self.prepare()?;
        let record = |(sequence, outcome): &(u64, Outcome)| {
            result_record(*sequence, &self.pending[sequence].user, outcome)
        };
        self.journal.append(results.iter().map(record))?;
        for (sequence, outcome) in results {
            self.add_result(*sequence, (self.pending[sequence].user.clone(), outcome.clone()));
        }
        Ok(())
    }

    /// Rewrites the file if that is due. A file that is only too long can still be appended to.
    fn prepare(&mut self) -> Result<(), AppendError> {
        let live = (self.pending_bytes + self.result_bytes) as u64;
        if self.journal.length().is_some_and(|length| length <= 2 * live + SLACK_BYTES) {
            return Ok(());
        }
        match self.rewrite() {
            Err(error) if self.journal.length().is_none() => Err(AppendError { error, may_be_stored: false }),
            _ => Ok(()),
        }
    }

    /// Rewrites the file without the finished writes, and without any reply that may quote a key or a value.
    pub(super) fn erase(&mut self) -> io::Result<()> {
        for result in self.results.values_mut() {
            if let Some(erased) = without_data(&result.1) {
                self.result_bytes -= result_weight(result);
                result.1 = erased;
                self.result_bytes += result_weight(result);
            }
        }
        // The file is created with the first write.
        if self.next == 1 && self.journal.length().is_none() { Ok(()) } else { self.rewrite() }
    }

    fn rewrite(&mut self) -> io::Result<()> {
        let next = [&[NEXT][..], &self.next.to_le_bytes()].concat();
        let results = self.finished.iter().map(|sequence| {
            let (user, outcome) = &self.results[sequence];
            result_record(*sequence, user, outcome)
        });
        let writes = self.pending.iter().map(|(sequence, write)| write_record(*sequence, write));
        self.journal.rewrite(std::iter::once(next).chain(results).chain(writes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::hex::{from_hex, to_hex};
    use quorate_resp::deferred::Status;
    use std::path::PathBuf;

    struct File(PathBuf);

    impl File {
        fn new(name: &str) -> File {
            File(std::env::temp_dir().join(format!("quorate-queue-{}-{name}.log", std::process::id())))
        }
        fn open(&self) -> io::Result<Queue> {
            Queue::open(&self.0, 4096)
        }
    }
    impl Drop for File {
        fn drop(&mut self) {
            let _ = std::fs::remove_file(&self.0);
        }
    }

    fn write(group: u32, command: &[u8]) -> Write {
        Write {
            group: GroupId(group),
            user: b"ann".to_vec(),
            credentials: 6,
            version: Some(5),
            command: command.to_vec().into(),
        }
    }
    fn conflict() -> Outcome {
        Outcome::error(Status::Conflict, "C")
    }
    /// Three writes, of which the first has its result. Returns the length of the file before that result.
    fn fill(queue: &mut Queue) -> usize {
        assert_eq!(queue.push(vec![write(1, b"a"), write(2, b"b"), write(1, b"c")]).unwrap(), 1);
        let length = queue.journal.length().unwrap() as usize;
        queue.finish(&[(1, conflict())]).unwrap();
        length
    }
    fn assert_filled(queue: &Queue) {
        assert_eq!(queue.writes_of(GroupId(1)).collect::<Vec<_>>(), [(3, &write(1, b"c"))]);
        assert!(matches!(queue.look_up(1, b"ann"), Lookup::Done(outcome) if *outcome == conflict()));
        assert!(matches!(
            [queue.look_up(2, b"ann"), queue.look_up(4, b"ann")],
            [Lookup::Pending, Lookup::Unknown]
        ));
        assert!(matches!(
            [queue.look_up(1, b"bob"), queue.look_up(2, b"bob")],
            [Lookup::Unknown, Lookup::Unknown]
        ));
    }

    #[test]
    fn the_file_has_a_fixed_format() {
        let file = File::new("format");
        let mut queue = file.open().unwrap();
        queue.journal.id = 7;
        fill(&mut queue);
        let fixture = include_str!("queue.hex").trim();
        assert_eq!(to_hex(&std::fs::read(&file.0).unwrap()), fixture);
        std::fs::write(&file.0, from_hex(fixture).unwrap()).unwrap();
        assert_filled(&file.open().unwrap());
    }

    #[test]
    fn a_torn_last_block_is_left_out_and_other_damage_is_an_error() {
        let file = File::new("damage");
        let last_block = fill(&mut file.open().unwrap());
        let whole = std::fs::read(&file.0).unwrap();
        for at in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            std::fs::write(&file.0, bytes).unwrap();
            assert_eq!(
                file.open().map(|queue| queue.count()).ok(),
                (last_block <= at).then_some(3),
                "byte {at}"
            );
        }
        std::fs::write(&file.0, &whole[..whole.len() - 1]).unwrap();
        assert_eq!(file.open().unwrap().push(vec![write(1, b"d")]).unwrap(), 4 + SKIPPED_AFTER_DAMAGE);
        assert_eq!(file.open().unwrap().count(), 4);
    }

    #[test]
    fn an_older_copy_of_the_file_issues_no_sequence_twice() {
        let file = File::new("older");
        fill(&mut file.open().unwrap());
        let older = std::fs::read(&file.0).unwrap();
        let [lost, next] = [1000, 2000].map(|clock_ms| {
            std::fs::write(&file.0, &older).unwrap();
            let mut queue = file.open().unwrap();
            queue.skip_to(clock_ms);
            queue.push(vec![write(1, b"d")]).unwrap()
        });
        assert!(lost < next);
    }

    #[test]
    fn old_results_are_forgotten_and_the_file_stays_bounded() {
        let file = File::new("bounded");
        let mut queue = file.open().unwrap();
        queue.push(vec![write(2, b"stays")]).unwrap();
        for _ in 0..4 {
            let first = queue.push(vec![write(1, &[0; 20_000]); 40]).unwrap();
            queue
                .finish(&(first..first + 40).map(|sequence| (sequence, conflict())).collect::<Vec<_>>())
                .unwrap();
        }
        let last = queue.push(vec![write(1, b"last")]).unwrap();
        assert!(queue.journal.length().unwrap() < SLACK_BYTES + 20_000);
        let queue = file.open().unwrap();
        assert!(matches!(queue.look_up(2, b"ann"), Lookup::Forgotten));
        assert!(matches!(queue.look_up(last - 1, b"ann"), Lookup::Done(_)));
        assert_eq!((queue.count(), queue.next), (2, last + 1));
    }
}
