//! Gathers the commands of all connections for one group into a write batch and a read batch.
//!
//! A command is copied once, here. The batches of each kind are numbered from 1 without gaps, and `groups`
//! renumbers them when they *leave*, which means that they are submitted.
//!
//! A batch costs every node log writes, messages and wake-ups, however small it is. So while a write batch is
//! in flight, new commands are gathered into the next one ([`Lingering`] says for how long). That batch
//! leaves when it is full, or when the earlier ones are answered and their clients have sent their next
//! commands. A single command never waits for an idle group. Under load, a batch has the commands that arrive
//! during the latency of one batch.

use bytes::Bytes;
use quorate_core::base::{Body, Instant, ReadMode, Tuning};
use quorate_core::wire::hop::Demand;
use quorate_learn::adapt::batching::SETTINGS;
use quorate_resp::{Op, batch};
use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How long write commands are gathered while other batches are in flight.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lingering {
    /// The longest wait, so that a distant quorum does not make batches rare.
    pub linger: Duration,
    /// A batch with fewer commands than this counts as small.
    pub few: u32,
    /// The longest wait for a small batch.
    pub linger_few: Duration,
    /// While this many batches are unanswered, the next waits until one is answered or until it is full.
    pub open_max: usize,
    /// A batch is full at this size, unless another limit closes it first.
    pub bytes_max: usize,
}

impl Lingering {
    /// For a group in which a batch costs a message or two to each replica.
    pub const LEADER: Lingering = Lingering {
        linger: Duration::from_millis(1),
        few: 0,
        linger_few: Duration::from_millis(1),
        open_max: usize::MAX,
        bytes_max: usize::MAX,
    };
    /// For one of several partitions. Each gets only its share of the commands, so a small batch waits longer.
    fn of_partition(partitions: u32) -> Lingering {
        let linger_few = Lingering::LEADER.linger * partitions.min(PARTITIONS_MAX);
        Lingering { few: COMMANDS_PER_PARTITION, linger_few, ..Lingering::LEADER }
    }
    /// For the coordinator of a class. Its batch costs two log entries in each partition.
    pub(crate) fn of_coordinator(partitions: u32) -> Lingering {
        let each = Lingering::of_partition(partitions);
        let few = each.few * partitions.min(PARTITIONS_MAX);
        Lingering { few, linger_few: 2 * each.linger_few, ..each }
    }
    /// These limits, adjusted by the group's batch setting.
    pub(crate) fn tuned(self, tuning: &Tuning) -> Lingering {
        let setting = &SETTINGS[tuning.batching.load(Relaxed)];
        Lingering {
            linger: self.linger * setting.linger_percent / 100,
            few: self.few,
            linger_few: self.linger_few * setting.linger_percent / 100,
            open_max: self.open_max.min(setting.depth_max),
            bytes_max: self.bytes_max.min(setting.bytes_max),
        }
    }
    /// The limits for a group with this value of `Facts::replicas`, which is 0 unless the group's protocol is
    /// all-to-all, in a class of this many `partitions`.
    pub(crate) fn of(replicas: u64, partitions: u32) -> Lingering {
        match replicas {
            0 if partitions == 1 => Lingering::LEADER,
            0 => Lingering::of_partition(partitions),
            replicas => Lingering::all_to_all(replicas as usize),
        }
    }
    /// For a group in which every replica sends to every other for each batch, and checks signatures.
    ///
    /// With 20 replicas on one machine, a batch costs 22 ms of CPU time, so small batches alone could
    /// saturate them. Each replica's cost per batch grows with their number, so `few` does too: with 256
    /// commands instead of 128 at 16 replicas and half load, the p50 latency went from 35-39 to 18-25 ms. A
    /// native client may have more than `open_max` batches in flight, but further ones would wait in its
    /// queue, where batches cannot be merged.
    pub fn all_to_all(replicas: usize) -> Lingering {
        Lingering {
            linger: Duration::from_millis(1),
            few: 16 * replicas as u32,
            linger_few: Duration::from_millis(16),
            open_max: 16,
            // A single batch with all commands in flight would leave the disks idle while it is executed, and
            // the cores while it is written.
            bytes_max: 160 << 10,
        }
    }
}

/// The batches of one kind, writes or reads: the one being gathered, and those in flight.
#[derive(Debug)]
pub(crate) struct BatchQueue {
    bytes: Vec<u8>,
    count: u32,
    /// The number of commands in the batch that left last.
    last_count: u32,
    /// The cost of the batch that is being gathered.
    cost: Cost,
    /// The batch takes no further command.
    is_closed: bool,
    /// The batch holds a command that must run in a full store too.
    must_run: bool,
    /// The number of the batch that is being gathered.
    number: u64,
    /// Size of the last batch: the next will be about as large.
    expected: usize,
    /// The number, bytes and cost of each batch in flight.
    pending: VecDeque<(u64, usize, Cost)>,
    pending_bytes: u64,
    /// The bytes of the batches that were answered since the last one left. Their clients probably send as much again.
    answered_bytes: usize,
    /// The size that the open batch will have once those clients have sent their next commands, which is when
    /// it counts as *refilled*. If a batch leaves below this size, the difference is expected in the next.
    refilled_bytes: usize,
    /// The recent peak of the bytes of writes in flight.
    load_bytes: usize,
    pending_cost: Cost,
}

/// Upper bounds of the memory that some commands will use.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Cost {
    /// Logical bytes that they can add to the store.
    pub growth: u64,
    /// Bytes of the replies to them.
    pub reply: u64,
}

impl std::ops::AddAssign for Cost {
    #[inline]
    fn add_assign(&mut self, more: Cost) {
        self.growth += more.growth;
        self.reply += more.reply;
    }
}
impl std::ops::SubAssign for Cost {
    fn sub_assign(&mut self, less: Cost) {
        self.growth -= less.growth;
        self.reply -= less.reply;
    }
}

/// A batch is closed when its replies may have this many bytes, because the store produces them all at once.
pub(crate) const REPLIES_AIM: u64 = 2 << 20;

/// With fewer commands, the log entry of a partition costs more than they do.
const COMMANDS_PER_PARTITION: u32 = 32;
/// Further partitions do not make a batch wait longer.
const PARTITIONS_MAX: u32 = 16;

/// A smaller batch gains more by sharing its fixed costs than by overlapping with another.
const LARGE_BYTES: usize = 64 << 10;
/// A large batch with fewer commands than this indicates long values rather than a heavy load.
const MANY_COMMANDS: u32 = 64;
/// The longest time that an idle group waits for the clients of the last batch to send their next commands.
const REFILL_WITHIN: Duration = Duration::from_millis(2);

/// A saved position in a `BatchQueue`, to which it can be rewound.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
    number: u64,
    count: u32,
    bytes: usize,
    reply: u64,
}

impl BatchQueue {
    fn new() -> BatchQueue {
        BatchQueue {
            bytes: Vec::new(),
            count: 0,
            last_count: 0,
            cost: Cost::default(),
            is_closed: false,
            must_run: false,
            number: 1,
            expected: 0,
            pending: VecDeque::new(),
            pending_bytes: 0,
            answered_bytes: 0,
            refilled_bytes: 0,
            load_bytes: 0,
            pending_cost: Cost::default(),
        }
    }
    /// The number of the batch that is being gathered.
    pub fn number(&self) -> u64 {
        self.number
    }
    /// The number of commands in the batch that is being gathered.
    #[inline]
    pub fn count(&self) -> u32 {
        self.count
    }
    pub fn last_count(&self) -> u32 {
        self.last_count
    }
    /// How many batches have left and are not answered.
    #[inline]
    pub fn in_flight(&self) -> usize {
        self.pending.len()
    }
    /// Every batch up to this number is answered.
    pub fn settled(&self) -> u64 {
        self.pending.front().map_or(self.number, |(number, ..)| *number) - 1
    }
    /// Bytes gathered.
    #[inline]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }
    /// An upper bound of the reply bytes of the gathered commands.
    #[inline]
    pub fn reply(&self) -> u64 {
        self.cost.reply
    }
    /// Whether the batch must leave before a command of size `bytes`, with a reply of up to `reply` bytes, is
    /// added.
    #[inline]
    pub fn is_full(&self, bytes: usize, reply: u64, bytes_max: usize) -> bool {
        0 < self.count
            && (self.is_closed
                || bytes_max.min(self.balanced_bytes()) < self.bytes.len() + bytes
                || REPLIES_AIM < self.cost.reply + reply)
    }
    /// Limits a batch to a little over half of the bytes in flight. Clients that wait for their replies would
    /// otherwise gather in one batch, which leaves the disks idle while it is executed, and the cores while
    /// it is written.
    #[inline]
    fn balanced_bytes(&self) -> usize {
        if self.load_bytes < 2 * LARGE_BYTES { usize::MAX } else { self.load_bytes / 32 * 17 }
    }
    /// Makes the last command the end of its batch.
    pub fn close_batch(&mut self) {
        self.is_closed = true;
    }
    /// The current position.
    pub fn mark(&self) -> Mark {
        Mark { number: self.number, count: self.count, bytes: self.bytes.len(), reply: self.cost.reply }
    }
    /// Whether the batch of `mark` is still being gathered.
    pub fn holds(&self, mark: &Mark) -> bool {
        self.number == mark.number
    }
    /// Appends a command, and returns its size in bytes.
    #[inline]
    pub fn add<'a>(&mut self, op: Op, flags: u8, cost: Cost, args: impl Iterator<Item = &'a [u8]>) -> usize {
        if self.bytes.capacity() == 0 {
            self.bytes.reserve(self.expected + self.expected / 8 + 512);
        }
        let before = self.bytes.len();
        batch::write(&mut self.bytes, op, flags, args);
        self.count += 1;
        self.cost += cost;
        self.must_run |= cost.growth == 0;
        self.bytes.len() - before
    }
    /// Closes the batch that is being gathered, and returns its number, its bytes, and the growth of the
    /// store to declare for it.
    fn leave(&mut self) -> Option<(u64, Bytes, u64)> {
        if self.count == 0 {
            return None;
        }
        let mut bytes = std::mem::take(&mut self.bytes);
        self.expected = bytes.len();
        self.answered_bytes = 0;
        self.refilled_bytes = self.refilled_bytes.saturating_sub(bytes.len());
        // The body stays in the log cache, so release its spare capacity if that is large.
        if bytes.len() + bytes.len() / 2 + 4096 < bytes.capacity() {
            bytes.shrink_to_fit();
        }
        let number = self.number;
        let cost = std::mem::take(&mut self.cost);
        self.pending.push_back((number, bytes.len(), cost));
        self.pending_bytes += bytes.len() as u64;
        self.pending_cost += cost;
        self.number += 1;
        self.last_count = self.count;
        self.count = 0;
        self.is_closed = false;
        // A leader may refuse a whole batch because of its growth. With a growth of 0, the store decides for
        // each command.
        let growth = if std::mem::take(&mut self.must_run) { 0 } else { cost.growth };
        Some((number, Bytes::from(bytes), growth))
    }
    /// Accounts for the answer to a batch in flight, and returns its bytes and cost. A failure can overtake earlier answers.
    pub fn settle(&mut self, number: u64) -> (usize, Cost) {
        let position = self.pending.iter().position(|(other, ..)| *other == number);
        let (_, bytes, cost) = position.and_then(|at| self.pending.remove(at)).expect("a batch settles once");
        self.pending_bytes -= bytes as u64;
        self.pending_cost -= cost;
        // On the first answer since a batch has left, stop expecting the clients of earlier batches that have
        // still sent nothing.
        self.refilled_bytes =
            bytes + if self.answered_bytes == 0 { self.bytes.len() } else { self.refilled_bytes };
        self.answered_bytes += bytes;
        (bytes, cost)
    }
}

impl Mark {
    /// The number of commands that the batch had at the mark.
    pub fn count(&self) -> u32 {
        self.count
    }
}

/// The write batch and the read batch that are being filled.
#[derive(Debug)]
pub(crate) struct Gather {
    /// Updated when the group's membership changes.
    pub lingering: Lingering,
    pub writes: BatchQueue,
    pub reads: BatchQueue,
    /// The mode of the gathered reads.
    pub read_mode: ReadMode,
    /// Whether the gathered reads are searches. Searches get batches of their own, which other reads can
    /// overtake.
    pub has_searches: bool,
    /// The connection of the last gathered read, if each connection gets its own read batches.
    pub reader: u32,
    /// When the gathered writes were first found waiting. `None` while there are none.
    lingering_since: Option<Instant>,
    /// Until when an idle group waits for the clients of the last batch to send more. The wait is a fraction
    /// of that batch's latency, because they may send nothing.
    clients_back_by: Instant,
    /// Whether the group's batches run one after another, so that one large batch is much cheaper than two.
    pub is_serial: bool,
}

impl Gather {
    pub fn new(lingering: Lingering) -> Gather {
        let read_mode = ReadMode::default();
        Gather {
            lingering,
            writes: BatchQueue::new(),
            reads: BatchQueue::new(),
            read_mode,
            has_searches: false,
            reader: 0,
            lingering_since: None,
            clients_back_by: Instant::ZERO,
            is_serial: false,
        }
    }
    /// Moves the reads that came after `mark` behind the gathered writes. Returns how many they are.
    pub fn demote(&mut self, mark: &Mark) -> u32 {
        assert!(self.reads.holds(mark) && mark.count <= self.reads.count);
        let moved = self.reads.count - mark.count;
        self.writes.bytes.extend_from_slice(&self.reads.bytes[mark.bytes..]);
        self.writes.count += moved;
        self.writes.is_closed |= self.reads.is_closed;
        self.writes.cost.reply += self.reads.cost.reply - mark.reply;
        self.reads.bytes.truncate(mark.bytes);
        self.reads.count = mark.count;
        self.reads.is_closed &= moved == 0;
        self.reads.cost.reply = mark.reply;
        moved
    }
    /// Closes the write batch, if it holds anything and need not wait for more.
    pub fn leave_due_writes(&mut self, now: Instant) -> Option<Demand> {
        if self.writes.count == 0 {
            return None;
        }
        self.lingering_since.get_or_insert(now);
        let is_ready = if self.writes.pending.is_empty() { !self.is_refilling() } else { self.is_refilled() };
        if is_ready || self.due().is_some_and(|at| at <= now) { self.leave_writes(now) } else { None }
    }
    /// Like `BatchQueue::settle`, for a write batch that was sent at `left`.
    pub fn settle_writes(&mut self, number: u64, left: Instant, now: Instant) -> (usize, Cost) {
        self.clients_back_by = now.after(REFILL_WITHIN.min(now.since(left) / 2));
        self.writes.settle(number)
    }
    /// Whether only some clients of the last batch have sent their next commands. Sending these now would
    /// cost a small batch of its own.
    fn is_refilling(&self) -> bool {
        let BatchQueue { refilled_bytes, answered_bytes, bytes, count, last_count, .. } = &self.writes;
        let had_many = MANY_COMMANDS <= *last_count && 1 < *count;
        if self.is_serial {
            let had_others_waiting = (1..*refilled_bytes).contains(answered_bytes);
            return (had_many || had_others_waiting) && bytes.len() + answered_bytes / 16 < *refilled_bytes;
        }
        LARGE_BYTES <= *refilled_bytes
            && bytes.len() < (2 * LARGE_BYTES).min(refilled_bytes / 8 * 7)
            && had_many
            && !self.lingering.linger.is_zero()
    }
    /// Whether the clients of the last large batch have sent their next commands, so that waiting longer
    /// would only leave the group with a single batch to work on.
    fn is_refilled(&self) -> bool {
        let BatchQueue { pending, refilled_bytes, bytes, .. } = &self.writes;
        pending.len() < self.lingering.open_max.min(2)
            && LARGE_BYTES.max(*refilled_bytes) <= bytes.len()
            && self.lingering.few <= self.writes.count
    }
    /// When the gathered writes leave even if other batches are in flight. `None` if there are none, or if
    /// too many batches are in flight.
    pub fn due(&self) -> Option<Instant> {
        if self.writes.pending.is_empty() && self.is_refilling() {
            return Some(self.clients_back_by);
        }
        let Lingering { linger, few, linger_few, open_max, .. } = self.lingering;
        let BatchQueue { pending, pending_bytes, answered_bytes, last_count, .. } = &self.writes;
        let are_large = (LARGE_BYTES * pending.len().max(1)) as u64 <= *pending_bytes;
        let linger = if few <= COMMANDS_PER_PARTITION && are_large && MANY_COMMANDS <= *last_count {
            // The group is busy, so a small batch would only add its fixed costs. All-to-all groups have `few` for that.
            4 * linger
        } else if LARGE_BYTES <= *answered_bytes {
            // Many clients need longer to send their next commands.
            2 * linger
        } else {
            linger
        };
        let linger = if self.writes.count < few { linger_few } else { linger };
        if open_max <= pending.len() {
            return None;
        }
        self.lingering_since.map(|since| since.after(linger))
    }
    /// Closes the write batch, if it holds anything.
    pub fn leave_writes(&mut self, now: Instant) -> Option<Demand> {
        let left = self.lingering_since.take().unwrap_or(now);
        let (sequence, bytes, growth) = self.writes.leave()?;
        if !self.is_serial {
            self.writes.load_bytes =
                (self.writes.load_bytes / 64 * 63).max(self.writes.pending_bytes as usize);
        }
        Some(Demand::Write { sequence, body: Body::new(bytes), growth, left })
    }
    /// Closes the read batch, if it holds anything.
    pub fn leave_reads(&mut self) -> Option<Demand> {
        let (id, body, _) = self.reads.leave()?;
        Some(Demand::read(id, body, self.read_mode))
    }
    /// Bytes that are gathered, or have left and are not answered.
    #[inline]
    pub fn pending_bytes(&self) -> u64 {
        let gathered = (self.writes.bytes.len() + self.reads.bytes.len()) as u64;
        gathered + self.writes.pending_bytes + self.reads.pending_bytes
    }
    /// The growth of the store that its published memory use may not yet include.
    #[inline]
    pub fn pending_growth(&self) -> u64 {
        self.writes.cost.growth + self.writes.pending_cost.growth
    }
    /// An upper bound of the reply bytes of all commands that are gathered or in flight.
    #[inline]
    pub fn pending_reply(&self) -> u64 {
        let of = |queue: &BatchQueue| queue.cost.reply + queue.pending_cost.reply;
        of(&self.writes) + of(&self.reads)
    }
    /// Whether no batch is in flight.
    pub fn is_settled(&self) -> bool {
        self.writes.pending.is_empty() && self.reads.pending.is_empty()
    }
}

/// The batching policy for writes, for a simulation that has only the sizes of commands.
pub struct Batcher {
    gather: Gather,
    /// The rule before adaptation changes it.
    untuned: Lingering,
}

impl Batcher {
    /// A batcher without pending commands.
    pub fn new(lingering: Lingering) -> Batcher {
        Batcher { gather: Gather::new(lingering), untuned: lingering }
    }
    /// Applies the limits that adaptation has chosen.
    pub fn tune(&mut self, tuning: &Tuning) {
        self.gather.lingering = self.untuned.tuned(tuning);
    }
    /// The size at which a batch leaves at once.
    pub fn bytes_max(&self) -> usize {
        self.gather.lingering.bytes_max
    }
    /// Adds commands, or returns the batch that must leave first.
    pub fn add(&mut self, now: Instant, commands: u32, bytes: usize, bytes_max: usize) -> Option<Demand> {
        let queue = &mut self.gather.writes;
        if queue.is_full(bytes, 0, bytes_max) {
            return self.gather.leave_writes(now);
        }
        queue.bytes.resize(queue.bytes.len() + bytes, 0);
        queue.count += commands;
        None
    }
    /// Returns the pending batch, if it has waited long enough.
    pub fn leave_due(&mut self, now: Instant) -> Option<Demand> {
        self.gather.leave_due_writes(now)
    }
    /// When the pending batch must leave.
    pub fn due(&self) -> Option<Instant> {
        self.gather.due()
    }
    /// Returns the bytes of the answered batch.
    pub fn settle(&mut self, sequence: u64, left: Instant, now: Instant) -> usize {
        let (bytes, _) = self.gather.settle_writes(sequence, left, now);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_resp::batch::Reader;

    fn cost(growth: u64, reply: u64) -> Cost {
        Cost { growth, reply }
    }
    fn key(name: &'static str) -> impl Iterator<Item = &'static [u8]> {
        std::iter::once(name.as_bytes())
    }

    #[test]
    fn a_small_batch_of_a_partition_waits_longer_but_only_for_one_in_flight() {
        let at = |millis| Instant::ZERO.after(Duration::from_millis(millis));
        for (partitions, commands, due) in [(1, 1, 1), (4, 1, 4), (256, 1, 16), (256, 32, 1)] {
            let mut batcher = Batcher::new(Lingering::of(0, partitions));
            batcher.add(at(0), 1, 10, usize::MAX);
            assert!(batcher.leave_due(at(0)).is_some());
            batcher.add(at(0), commands, 10, usize::MAX);
            assert_eq!((batcher.leave_due(at(0)), batcher.due()), (None, Some(at(due))));
            batcher.settle(1, at(0), at(0));
            assert!(batcher.leave_due(at(0)).is_some());
        }
    }

    #[test]
    fn batches_are_numbered_without_holes_and_counted_until_settled() {
        let mut gather = Gather::new(Lingering::LEADER);
        assert_eq!(gather.leave_writes(Instant::ZERO), None);
        for sequence in 1..4 {
            gather.writes.add(Op::Incr, 0, cost(100, 7), key("a"));
            let Some(Demand::Write { sequence: got, body, growth, .. }) = gather.leave_writes(Instant::ZERO)
            else {
                panic!()
            };
            assert_eq!((got, growth, body.len()), (sequence, 100, 13));
        }
        assert_eq!((gather.pending_bytes(), gather.pending_growth(), gather.pending_reply()), (39, 300, 21));
        gather.writes.settle(2);
        assert_eq!((gather.writes.settled(), gather.pending_bytes()), (0, 26), "batch 1 is still in flight");
        gather.writes.settle(1);
        assert_eq!(gather.writes.settled(), 2);
        assert_eq!((gather.pending_bytes(), gather.pending_growth(), gather.is_settled()), (13, 100, false));
        gather.writes.settle(3);
        assert!(gather.is_settled() && gather.pending_reply() == 0);
    }

    #[test]
    fn writes_gather_while_a_batch_is_on_its_way_but_not_for_long() {
        let mut gather = Gather::new(Lingering::LEADER);
        let start = Instant(1_000_000);
        assert_eq!((gather.leave_due_writes(start), gather.due()), (None, None));
        gather.writes.add(Op::Incr, 0, cost(0, 0), key("alone"));
        assert!(gather.leave_due_writes(start).is_some(), "nothing is on its way");
        gather.writes.add(Op::Incr, 0, cost(0, 0), key("second"));
        assert_eq!(gather.leave_due_writes(start), None);
        gather.writes.add(Op::Incr, 0, cost(0, 0), key("third"));
        assert_eq!(gather.leave_due_writes(Instant(start.0 + 1)), None);
        assert_eq!(gather.due(), Some(start.after(Lingering::LEADER.linger)));
        gather.writes.settle(1);
        let Some(Demand::Write { sequence: 2, body, .. }) = gather.leave_due_writes(Instant(start.0 + 2))
        else {
            panic!("the one before is answered")
        };
        assert_eq!((Reader::new(body.bytes()).count(), gather.due()), (2, None));
        gather.writes.add(Op::Incr, 0, cost(0, 0), key("late"));
        let later = start.after(Lingering::LEADER.linger);
        assert_eq!(gather.leave_due_writes(later), None);
        assert!(
            gather.leave_due_writes(later.after(Lingering::LEADER.linger)).is_some(),
            "it has lingered long enough"
        );
    }

    #[test]
    fn clients_that_wait_for_their_replies_settle_into_two_similar_batches_that_do_not_linger() {
        let (mut gather, value, mut idle) = (Gather::new(Lingering::LEADER), [0; 988], 250);
        let mut sizes = Vec::new();
        for _ in 0..20 {
            for _ in 0..idle {
                if gather.writes.is_full(1000, 0, 256 << 10) {
                    gather.leave_writes(Instant::ZERO);
                }
                gather.writes.add(Op::Incr, 0, cost(0, 0), std::iter::once(&value[..]));
            }
            gather.leave_due_writes(Instant::ZERO);
            sizes.push(gather.writes.pending.iter().map(|(_, bytes, _)| bytes / 1000).collect::<Vec<_>>());
            idle = gather.writes.settle(gather.writes.settled() + 1).0 / 1000;
        }
        assert_eq!(sizes[0], [250]);
        assert!(matches!(sizes[19][..], [a, b] if a + b == 250 && a.abs_diff(b) < 20), "{sizes:?}");
    }

    /// Adds this many commands of 1,000 bytes, and returns whether the batch leaves.
    fn leaves_with(gather: &mut Gather, commands: usize, now: Instant) -> bool {
        for _ in 0..commands {
            gather.writes.add(Op::Incr, 0, cost(0, 0), std::iter::once(&[0; 988][..]));
        }
        gather.leave_due_writes(now).is_some()
    }

    #[test]
    fn clients_that_return_after_another_batch_has_left_do_not_wait_for_its_answer() {
        let (gather, now) = (&mut Gather::new(Lingering::LEADER), Instant(1));
        assert!(leaves_with(gather, 150, now));
        assert!(!leaves_with(gather, 50, now));
        gather.writes.settle(1);
        assert!(gather.leave_writes(now).is_some());
        assert!(!leaves_with(gather, 149, now));
        assert!(leaves_with(gather, 1, now));
    }

    #[test]
    fn an_idle_group_waits_briefly_for_the_clients_of_a_large_batch() {
        let ms = |ms: u64| Instant(ms * 1_000_000);
        for (answered, back, at, leaves) in [
            (100, 10, 3, false),
            (100, 10, 4, true),
            (100, 90, 3, true),
            (100, 1, 3, true),
            (50, 10, 3, true),
        ] {
            let gather = &mut Gather::new(Lingering::LEADER);
            assert!(leaves_with(gather, answered, ms(0)));
            gather.settle_writes(1, ms(1), ms(3));
            assert_eq!(leaves_with(gather, back, ms(at)), leaves, "{back} of {answered} at {at} ms");
            assert_eq!(gather.due(), (!leaves).then_some(ms(4)));
        }
    }

    #[test]
    fn serial_batches_merge_the_waiting_clients_with_those_that_return() {
        for (sent, waiting, back, leaves) in [
            (10, 0, 1, true),
            (10, 5, 0, false),
            (10, 5, 9, false),
            (10, 5, 10, true),
            (100, 0, 1, true),
            (100, 0, 16, false),
            (100, 0, 96, true),
        ] {
            let (gather, now) = (&mut Gather::new(Lingering::LEADER), Instant(1000));
            gather.is_serial = true;
            assert!(leaves_with(gather, sent, Instant::ZERO) && !leaves_with(gather, waiting, Instant::ZERO));
            gather.settle_writes(1, Instant::ZERO, now);
            assert_eq!(leaves_with(gather, back, now), leaves, "{waiting} waiting, {back} of {sent} back");
            assert_eq!(leaves_with(gather, 0, Instant(1500)), !leaves);
        }
    }

    #[test]
    fn writes_linger_longer_only_behind_large_batches_of_many_commands() {
        for (batches, commands, bytes, linger_ms) in [(2, 500, 256, 4), (20, 100, 256, 1), (2, 1, 1 << 20, 1)]
        {
            let mut gather = Gather::new(Lingering::LEADER);
            for _ in 0..batches {
                for _ in 0..commands {
                    gather.writes.add(Op::Incr, 0, cost(0, 0), std::iter::once(&vec![0; bytes][..]));
                }
                gather.leave_writes(Instant::ZERO);
            }
            gather.writes.add(Op::Incr, 0, cost(0, 0), key("late"));
            assert_eq!(gather.leave_due_writes(Instant::ZERO), None);
            assert_eq!(gather.due(), Some(Instant::ZERO.after(Duration::from_millis(linger_ms))));
        }
    }

    #[test]
    fn the_threshold_for_a_small_batch_grows_with_the_number_of_replicas() {
        assert_eq!(
            [0, 4].map(|replicas| Lingering::of(replicas, 1)),
            [Lingering::LEADER, Lingering::all_to_all(4)]
        );
        let mut gather = Gather::new(Lingering::of(4, 1));
        let now = Instant(1);
        gather.writes.add(Op::Incr, 0, cost(0, 0), key("alone"));
        assert!(gather.leave_due_writes(now).is_some(), "nothing is on its way");
        let few = Lingering::of(4, 1).few;
        for _ in 0..few {
            gather.writes.add(Op::Incr, 0, cost(0, 0), key("a"));
        }
        assert_eq!(gather.leave_due_writes(now), None);
        assert_eq!(gather.due(), Some(now.after(Lingering::of(4, 1).linger)));
        gather.lingering = Lingering::of(7, 1);
        assert_eq!(gather.due(), Some(now.after(Lingering::of(7, 1).linger_few)), "of seven it is few");
    }

    #[test]
    fn in_an_all_to_all_group_small_batches_wait_longer_and_batches_in_flight_are_limited() {
        let lingering = Lingering::all_to_all(4);
        let Lingering { linger, few, linger_few, open_max, .. } = lingering;
        let mut gather = Gather::new(lingering);
        let mut now = Instant(1);
        let add = |gather: &mut Gather, count: u32, now: Instant| {
            for _ in 0..count {
                gather.writes.add(Op::Incr, 0, cost(0, 0), key("a"));
            }
            gather.leave_due_writes(now)
        };
        assert!(add(&mut gather, 1, now).is_some(), "nothing is on its way");
        assert_eq!(add(&mut gather, few - 1, now), None);
        assert_eq!(gather.due(), Some(now.after(linger_few)));
        assert_eq!(gather.leave_due_writes(now.after(linger)), None, "too few");
        assert_eq!(add(&mut gather, 1, now), None);
        assert!(gather.leave_due_writes(now.after(linger)).is_some());
        for _ in 2..open_max {
            assert_eq!(add(&mut gather, 1, now), None);
            now = now.after(linger_few);
            assert!(gather.leave_due_writes(now).is_some());
        }
        assert_eq!((add(&mut gather, few, now), gather.due()), (None, None), "enough are on their way");
        gather.writes.settle(1);
        assert_eq!(gather.due(), Some(now.after(linger)));
        for number in 2..=open_max as u64 {
            gather.writes.settle(number);
        }
        assert!(gather.leave_due_writes(now).is_some(), "nothing is on its way");
    }

    #[test]
    fn reads_behind_a_mark_move_behind_the_writes() {
        let mut gather = Gather::new(Lingering::LEADER);
        gather.writes.add(Op::Incr, 0, cost(0, 1), key("w"));
        gather.reads.add(Op::Get, 0, cost(0, 10), key("stays"));
        let mark = gather.reads.mark();
        gather.reads.add(Op::Get, 0, cost(0, 100), key("a"));
        gather.reads.add(Op::Get, 0, cost(0, 100), key("b"));
        assert_eq!(gather.demote(&mark), 2);
        assert_eq!((gather.writes.reply(), gather.reads.reply()), (201, 10));
        let Some(Demand::Write { body, .. }) = gather.leave_writes(Instant::ZERO) else { panic!() };
        let keys: Vec<_> = Reader::new(body.bytes()).map(|c| c.args().next().unwrap()).collect();
        assert_eq!(keys, [&b"w"[..], b"a", b"b"]);
        let Some(Demand::Read { body, .. }) = gather.leave_reads() else { panic!() };
        assert_eq!(Reader::new(&body).count(), 1);
    }

    #[test]
    fn a_leader_cannot_refuse_a_deletion_for_the_growth_of_its_batch() {
        let mut queue = BatchQueue::new();
        let mut growth_of = |commands: &[(Op, u64)]| {
            for (op, growth) in commands {
                queue.add(*op, 0, cost(*growth, 7), std::iter::empty());
            }
            queue.leave().unwrap().2
        };
        assert_eq!([growth_of(&[(Op::Set, 9), (Op::Del, 0)]), growth_of(&[(Op::Set, 9)])], [0, 9]);
    }
}
