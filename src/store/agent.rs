//! The store as an agent: the one file of this room that knows of drivers and metrics.
//!
//! A turn applies a bounded number of entries, answers reads whose slot has come, and does a piece of whatever goes on beside the
//! traffic: a snapshot, a load, the dropping of old memory, a digest.

use super::pace::Pace;
use super::vouch::Vouching;
use super::{Admission, Loading, Replies, Store};
use bytes::Bytes;
use hdrhistogram::Histogram;
use quorate_core::base::bounds::Bounds;
use quorate_core::base::ring::{Consumer, Producer};
use quorate_core::base::{GROUP_ONE, Instant, Number, Origin, Slot, incarnation, level, place};
use quorate_core::limits::is_client;
use quorate_core::wire::Entry;
use quorate_core::wire::hop::{Answer, Decided, Digested, Keep, Load, SnapshotId};
use quorate_runtime::io::agent::FULL_PAUSE;
use quorate_runtime::io::driver::Doorbell;
use quorate_runtime::io::{Agent, Driver};
use quorate_runtime::meter::stages::Stage;
use quorate_runtime::meter::{Metered, Report, latencies};
use std::collections::VecDeque;
use std::time::Duration;

/// Most decisions of a turn.
const DECIDED_PER_TURN: usize = 64;
/// Bytes of bodies after which a turn ends.
const BODY_BYTES_PER_TURN: usize = 256 << 10;
/// Bytes of replies after which a turn ends: making them keeps every other agent of the core waiting.
const REPLY_BYTES_PER_TURN: usize = 2 << 20;
/// Memory that is set aside for replies before they are made, at most.
const REPLIES_HINT_MAX: usize = 256 << 10;
/// Chunks of a load that are read in a turn.
const LOADED_PER_TURN: usize = 2;
/// Bytes of buckets that are saved in a turn.
const SAVED_BYTES_PER_TURN: usize = 64 << 10;
/// Chunks of a snapshot that are hashed and handed over in a turn.
const CHUNKS_PER_TURN: usize = 4;
/// So many bytes of chunks may wait for the pace of the snapshot. A bucket that is about to change makes them, whatever that pace is.
const CHUNK_BYTES_MAX: usize = 32 << 20;
/// A snapshot that somebody waits for is made in so much less time.
const HASTE: u32 = 8;
/// Bytes of buckets that are hashed in a turn.
const HASHED_BYTES_PER_TURN: usize = 16 << 10;
/// Things that are dropped in a turn, beside as many as its commands can have made: else whoever makes and deletes without end would be
/// ahead of the dropping for ever.
const DROPPED_PER_TURN: usize = 1024;
/// A record or field, or a bucket that FLUSHALL replaces, takes at least so many bytes of commands to make.
const MADE_BY_BYTES_MIN: usize = 3;
/// For how long nothing is applied before the digest is made.
const DIGEST_AFTER: Duration = Duration::from_secs(1);
/// A snapshot is written only when this many times the log's growth since the last outweighs the state: so that a large state under
/// small writes is not written over and over.
const WORTH: u64 = 4;
/// Bytes that an entry adds to a log beside its body, about.
const ENTRY_OVERHEAD: u64 = 128;

/// The ends of the rings that meet in this agent.
pub struct Ports {
    /// Committed entries, reads and digest requests from the replica.
    pub decided: Consumer<Decided>,
    /// From the keeper of snapshots.
    pub loads: Consumer<Load>,
    /// Answers for clients, to `front::reply`.
    pub answers: Producer<Answer>,
    /// State digests for the replica.
    pub digests: Producer<Digested>,
    /// To the keeper of snapshots.
    pub keeps: Producer<Keep>,
    /// Rung after something was put into `keeps`.
    pub keeper: std::sync::Arc<dyn Doorbell>,
    /// What other nodes are told of the replies to their batches, where they ask for it.
    pub vouching: Option<Vouching>,
}

/// The numbers that this agent publishes. Those that describe a slot are set before `applied` is.
#[derive(Clone, Default)]
pub struct Told {
    /// The newest applied slot.
    pub applied: Number,
    /// Logical bytes.
    pub memory: Number,
    /// When the next key expires, in ms since the epoch; `u64::MAX` for never.
    pub due: Number,
    /// The newest sequence of the own front that has taken effect.
    pub settled: Number,
    /// Number of keys.
    pub keys: Number,
    /// Those of them that expire.
    pub expiring: Number,
    /// What bounds the length of replies (`store::Extent`): the longest key, in bytes,
    pub longest_key: Number,
    /// the longest string, in bytes,
    pub longest_string: Number,
    /// the largest record, in logical bytes,
    pub largest_record: Number,
    /// and how large what is stored under a key can be (`store::Options::bounds`), where somebody asks.
    pub bounds: Bounds,
    /// The first eight bytes of the state's digest, big endian, at `digest_slot`.
    pub digest: Number,
    /// The slot that `digest` belongs to; 0 before the first.
    pub digest_slot: Number,
    /// 1 when a snapshot could not be loaded: the state stays as it was and can only be cured by another snapshot.
    pub damaged: Number,
    /// The feature level in force.
    pub level: Number,
}

/// When snapshots are made.
#[derive(Clone, Copy, Debug)]
pub struct Triggers {
    /// After so many entries.
    pub entries: u64,
    /// Or after so many bytes of bodies.
    pub bytes: u64,
    /// How far the first snapshot is ahead, in thousandths of both. Nodes differ in it: as all apply the same entries, they would
    /// else all make their snapshots at one moment, and no majority would be free of that work.
    pub ahead: u64,
    /// While a snapshot is in the making no more bytes are applied than these: the rest waits, and the log grows no longer.
    pub beside: u64,
    /// A snapshot may be due after so many entries, whoever says when: the last is to be done long before.
    pub every: u64,
    /// A large state is saved over so much time at most, or faster where much is applied. Nodes differ in it too, lest all be busy with it
    /// for as long.
    pub within: Duration,
}

impl Triggers {
    fn head_start(&self, whole: u64) -> u64 {
        (u128::from(whole) * u128::from(self.ahead.min(1000)) / 1000) as u64
    }
    /// How much of a snapshot is to be saved, in thousandths, when so many entries and bytes were applied beside it: all of it long before
    /// the next is due, or anything waits for it.
    fn saved(&self, entries: u64, bytes: u64) -> u64 {
        let of =
            |done: u64, whole: u64| (u128::from(done) * 1000 / u128::from(whole.max(1))).min(1000) as u64;
        of(entries, self.every / 4).max(of(bytes, self.bytes.min(self.beside) / 8))
    }
}

/// Where the own snapshot stands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Snapshot {
    None,
    Begin(SnapshotId),
    Running,
    End,
}

/// The fields of a [`Decided::Commit`] that cannot be applied yet.
struct Held {
    entry: Entry,
    at: Instant,
    is_answered: bool,
}

#[derive(Default)]
struct Counts {
    entries: u64,
    duplicates: u64,
    gaps: u64,
    stale: u64,
    reads: u64,
    snapshots: u64,
    loads: u64,
    damaged: u64,
}

/// A store between its rings.
pub struct StoreAgent {
    store: Store,
    own: Origin,
    ports: Ports,
    told: Told,
    triggers: Triggers,
    now: Instant,
    /// A decision that leaves a gap after what is applied: a load will fill it.
    held: Option<Held>,
    /// A digest that was asked for and is not begun: after which slot, and whether a snapshot is to be made of it.
    asked: Option<(Slot, bool)>,
    /// The pace of the digest in the making, if the core waits for it.
    owed: Option<Pace>,
    /// After which slot the core wanted the last one, or at which the state came here.
    digested: Slot,
    /// Digests that the core is yet to hear of: it takes none while a ring of its own is full, and its checkpoints may be close together.
    untold: VecDeque<Digested>,
    /// Reads whose slot is not yet applied, and those that came behind them: answered in the order in which they came, lest a read
    /// see an older state than one that its connection sent before. Any comes behind the entry that it
    /// waits for, unless a load brings that, or the log after a start.
    waiting: VecDeque<(Slot, u64, Bytes)>,
    loading: Option<Loading>,
    snapshot: Snapshot,
    /// Paces the work on the snapshot in progress.
    saving: Pace,
    /// The keeper has asked for one: it cannot read the last any more.
    wanted: bool,
    /// The log holds batches of a later incarnation of this node.
    is_superseded: bool,
    /// A ring was full in this turn.
    full: bool,
    entries_since: u64,
    bytes_since: u64,
    last_change: Instant,
    /// Bytes of replies made in this turn.
    made: usize,
    /// What the last replies took, so that the next need not grow.
    replies_hint: (usize, usize),
    counts: Counts,
    /// Nanoseconds from an entry's commit to the making of its replies.
    apply: Histogram<u64>,
}

/// Where others are told of replies: in the epoch that the store is in.
fn heeding<'a>(ports: &'a mut Ports, store: &Store) -> Option<&'a mut Vouching> {
    let vouching = ports.vouching.as_mut()?;
    vouching.heed(store.sessions().members());
    Some(vouching)
}

impl StoreAgent {
    /// `own` is the origin whose clients wait for replies at this node.
    pub fn new(store: Store, own: Origin, ports: Ports, told: Told, triggers: Triggers) -> StoreAgent {
        let mut agent = StoreAgent {
            digested: store.applied(),
            store,
            own,
            ports,
            told,
            triggers,
            now: Instant::ZERO,
            held: None,
            asked: None,
            owed: None,
            untold: VecDeque::new(),
            waiting: VecDeque::new(),
            loading: None,
            snapshot: Snapshot::None,
            saving: Pace::of_snapshot(Instant::ZERO, 0, triggers.within),
            wanted: false,
            is_superseded: false,
            full: false,
            entries_since: triggers.head_start(triggers.entries),
            bytes_since: triggers.head_start(triggers.bytes),
            last_change: Instant::ZERO,
            made: 0,
            replies_hint: (0, 0),
            counts: Counts::default(),
            apply: latencies(),
        };
        if !agent.told.bounds.is_empty() {
            agent.store.publish(agent.told.bounds.clone());
        }
        agent.tell();
        agent
    }

    /// Returns the store that this agent drives.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// One bounded turn at `now`. Returns how much was done.
    pub fn turn(&mut self, now: Instant) -> usize {
        self.turn_timed(now, &|| now)
    }

    /// `fresh` is the clock by which it is told how long applying takes.
    fn turn_timed(&mut self, now: Instant, fresh: &dyn Fn() -> Instant) -> usize {
        (self.now, self.full, self.made) = (now, self.ports.answers.room() == 0, 0);
        let loaded = self.load();
        let (applied, bytes) = self.decide(fresh);
        if 0 < loaded + applied {
            self.last_change = now;
            self.tell();
        }
        let mut done = loaded + applied + self.answer_waiting();
        done += self.ports.vouching.as_mut().map_or(0, Vouching::say);
        done += self.save() + self.tell_digests();
        done += self.digest();
        done += self.store.drop_step(DROPPED_PER_TURN + bytes / MADE_BY_BYTES_MIN);
        if done == 0 { self.begin_idle_digest() } else { done }
    }

    /// When to be called although nothing has come.
    pub fn next_turn(&self) -> Option<Instant> {
        let full = self.full.then(|| self.now.after(FULL_PAUSE));
        let digest = match self.owed {
            Some(pace) => Some(pace.next(self.now)),
            None => self.wants_digest().then(|| self.last_change.after(DIGEST_AFTER)),
        };
        let saves = (self.snapshot == Snapshot::Running).then(|| self.saving.next(self.now));
        full.into_iter().chain(digest).chain(saves).min()
    }

    /// Takes decisions in, as long as there is room for their answers. How many, and the bytes of their bodies.
    fn decide(&mut self, fresh: &dyn Fn() -> Instant) -> (usize, usize) {
        let (mut count, mut bytes) = (0, 0);
        while count < DECIDED_PER_TURN
            && bytes < BODY_BYTES_PER_TURN
            && self.may_answer()
            && !self.waits_for_snapshot()
            // Beyond its own level this build would diverge, so the node stops (`failure`).
            && self.store.level() <= level::NEWEST
        {
            if let Some((slot, keep)) = self.asked {
                if !self.begin_digest(slot, keep) {
                    break;
                }
                count += 1;
                continue;
            }
            if let Some(held) = self.held.take() {
                if self.store.applied().next() < held.entry.slot {
                    self.held = Some(held);
                    break;
                }
                bytes += self.commit(held, fresh);
                count += 1;
                continue;
            }
            match self.ports.decided.pop() {
                Some(Decided::Commit { entry, at, is_answered, .. }) => {
                    self.held = Some(Held { entry, at, is_answered });
                }
                Some(Decided::Ask { origin, id, body, .. }) => {
                    count += 1;
                    self.ask(origin, id, &body);
                }
                Some(Decided::Again { origin, sequence, .. }) => {
                    count += 1;
                    let kept = self.store.sessions().reply(origin, sequence);
                    let vouching = heeding(&mut self.ports, &self.store);
                    vouching.into_iter().for_each(|v| v.again(origin, sequence, kept));
                }
                Some(Decided::Digest { slot, keep, .. }) => self.asked = Some((slot, keep)),
                Some(Decided::Read { id, slot, body, .. }) => {
                    count += 1;
                    if slot <= self.store.applied() && self.waiting.is_empty() {
                        self.read(id, &body);
                    } else {
                        self.waiting.push_back((slot, id, body));
                    }
                }
                None => break,
            }
        }
        (count, bytes)
    }

    /// Applies an entry if it is the next. Returns its size.
    fn commit(&mut self, Held { entry, at, is_answered }: Held, fresh: &dyn Fn() -> Instant) -> usize {
        let bytes = entry.body.len();
        place::enter_slot(GROUP_ONE, entry.slot);
        if entry.slot <= self.store.applied() {
            // A load has brought its effect.
            return bytes;
        }
        let owed = entry.origin == self.own;
        // The last entry of an epoch is still of it.
        let voices = self.store.sessions().members().now().map(|(_, members)| members.voices());
        let vouching = heeding(&mut self.ports, &self.store);
        // A member's floor rises with its own log, while it still waits for others' words.
        let is_answered = is_answered && is_client(entry.origin.node);
        let vouched = !owed && !is_answered && vouching.is_some_and(|v| v.is_owed(entry.origin.node));
        let mut replies = (owed || vouched).then(|| {
            let (bytes, commands) = self.replies_hint;
            Replies { bytes: Vec::with_capacity(bytes), ends: Vec::with_capacity(commands), spent: 0 }
        });
        let admission = self.store.apply(&entry, replies.as_mut());
        let made = fresh();
        self.apply.saturating_record(made.since(at).as_nanos() as u64);
        self.entries_since += 1;
        self.bytes_since += bytes as u64 + ENTRY_OVERHEAD;
        self.counts.entries += 1;
        match admission {
            Admission::Applied => {}
            Admission::Duplicate => self.counts.duplicates += 1,
            Admission::Gap => self.counts.gaps += 1,
            Admission::Stale => {
                self.counts.stale += 1;
                self.is_superseded |= owed;
            }
        }
        let batch = entry.kind == quorate_core::wire::EntryKind::Batch;
        if let Some(replies) = replies.filter(|_| admission == Admission::Applied && batch) {
            self.made += replies.spent;
            self.replies_hint = (replies.bytes.len().min(REPLIES_HINT_MAX), replies.ends.len());
            let Replies { bytes, ends, .. } = replies;
            if vouched {
                if let Some(vouching) = &mut self.ports.vouching {
                    vouching.replied(entry.origin, entry.sequence, bytes.into());
                }
                return entry.body.len();
            }
            let (sequence, replies) = (entry.sequence, bytes.into());
            self.answer(Answer::Write { sequence, replies, ends, made, voices });
        }
        bytes
    }

    /// Begins a digest that was asked for, at its slot. False while something has to come before: nothing more is applied till then.
    fn begin_digest(&mut self, slot: Slot, keep: bool) -> bool {
        let applied = self.store.applied();
        // A gap before it, which a load will fill; or the last digest is still being made, and who asks must not run away from it.
        if applied < slot || self.store.digesting().is_some() {
            return false;
        }
        // What newcomers begin with must be there, whatever else is being saved; nothing is decided meanwhile.
        let since = self.store.sessions().members().now().map(|(since, _)| *since);
        if keep && slot == applied && since == Some(slot) && self.snapshot != Snapshot::None {
            return false;
        }
        self.asked = None;
        if slot == applied {
            if keep && self.snapshot == Snapshot::None {
                // What an epoch begins with newcomers wait for.
                self.begin_snapshot(since == Some(slot));
            }
            self.store.begin_digest();
            // The first state of an epoch everybody waits for.
            let spread = if since == Some(slot) { 0 } else { self.store.digest_lacking() };
            self.owed = Some(Pace::of_digest(self.now, self.digested, slot, spread));
            self.digested = slot;
        }
        true
    }

    /// Goes on with the digest in the making.
    fn digest(&mut self) -> usize {
        if self.store.digesting().is_none() || self.is_in_time() {
            return 0;
        }
        if let Some((slot, digest)) = self.store.digest_step(HASHED_BYTES_PER_TURN) {
            let first = digest.0.first_chunk().expect("32 bytes begin with eight");
            self.told.digest.set(u64::from_be_bytes(*first));
            self.told.digest_slot.set(slot.0);
            if self.owed.take().is_some() {
                self.untold.push_back(Digested { group: GROUP_ONE, slot, digest });
                self.tell_digests();
            }
        }
        1
    }

    fn tell_digests(&mut self) -> usize {
        let room = self.ports.digests.room().min(self.untold.len());
        for digested in self.untold.drain(..room) {
            assert!(self.ports.digests.push(digested).is_ok(), "it was looked for room");
        }
        self.full |= !self.untold.is_empty();
        room
    }

    /// Whether as much of the digest in the making is done as should be. Not when the next is asked for, which keeps everything waiting.
    fn is_in_time(&self) -> bool {
        let (applied, lacking) = (self.store.applied(), self.store.digest_lacking() as u64);
        let is_pressing = self.asked.is_some_and(|(slot, _)| slot <= applied);
        !is_pressing && self.owed.is_some_and(|pace| pace.rests(self.now, applied.0, lacking))
    }

    fn read(&mut self, id: u64, commands: &[u8]) {
        let mut replies = Replies::default();
        self.store.read(commands, &mut replies);
        self.counts.reads += 1;
        self.made += replies.spent;
        let Replies { bytes, ends, .. } = replies;
        self.answer(Answer::Read { id, replies: bytes.into(), ends });
    }

    /// Answers a native client from the present state: what is applied is decided, nothing else is shown.
    fn ask(&mut self, origin: Origin, id: u64, commands: &[u8]) {
        let now = self.now;
        let Some(vouching) = heeding(&mut self.ports, &self.store) else { return };
        if !vouching.may_ask(origin.node, now) {
            return;
        }
        let mut replies = Replies::default();
        self.store.read(commands, &mut replies);
        self.counts.reads += 1;
        self.made += replies.spent;
        vouching.answered(origin, id, replies);
    }

    /// Answers reads whose slot has come.
    fn answer_waiting(&mut self) -> usize {
        let mut count = 0;
        while self.may_answer() {
            let ready = self.waiting.front().is_some_and(|(slot, ..)| *slot <= self.store.applied());
            let Some((_, id, body)) = ready.then(|| self.waiting.pop_front()).flatten() else { break };
            self.read(id, &body);
            count += 1;
        }
        count
    }

    /// Whether this turn has room for another answer.
    fn may_answer(&mut self) -> bool {
        self.made < REPLY_BYTES_PER_TURN && 0 < self.ports.answers.room()
    }

    /// Puts an answer into the ring, in which the caller has found room.
    fn answer(&mut self, answer: Answer) {
        assert!(self.ports.answers.push(answer).is_ok(), "only this agent takes the ring's room");
    }

    /// Reads pieces of a snapshot that is to become the state.
    fn load(&mut self) -> usize {
        for count in 0..LOADED_PER_TURN {
            // The end of a load may owe an answer.
            if self.ports.answers.room() == 0 {
                return count;
            }
            match self.ports.loads.pop() {
                None => return count,
                Some(Load::Begin(id)) => {
                    self.discard();
                    self.loading = Some(self.store.loading(id));
                }
                Some(Load::Chunk(chunk)) => {
                    if let Some(loading) = &mut self.loading
                        && loading.feed(&chunk).is_err()
                    {
                        self.refuse();
                    }
                }
                Some(Load::End) => self.replace(),
                // Where the core says when, it asks in time.
                Some(Load::Wanted) => self.wanted = self.triggers.entries < u64::MAX,
            }
        }
        LOADED_PER_TURN
    }

    /// A load is whole.
    fn replace(&mut self) {
        let Some(loading) = self.loading.take() else { return };
        let settled = self.store.last_sequence(self.own);
        match self.store.replace(loading) {
            Err(_) => self.refuse(),
            Ok(false) => {}
            Ok(true) => {
                // What was saved so far is of a state that is no more; the keeper drops it at the next `Begin`.
                self.snapshot = Snapshot::None;
                (self.owed, self.digested) = (None, self.store.applied());
                (self.entries_since, self.bytes_since) = (0, 0);
                self.told.damaged.set(0);
                self.counts.loads += 1;
                let sequence = self.store.last_sequence(self.own);
                if settled < sequence {
                    self.answer(Answer::Superseded { sequence });
                }
            }
        }
    }

    /// The keeper has checked what it hands over, so this is a fault of ours or of memory. The state stays, and says so.
    fn refuse(&mut self) {
        self.discard();
        self.told.damaged.set(1);
        self.counts.damaged += 1;
    }
    fn discard(&mut self) {
        if let Some(loading) = self.loading.take() {
            self.store.discard(loading);
        }
    }

    /// Goes on with the own snapshot, or begins one when it is due.
    fn save(&mut self) -> usize {
        let before = self.snapshot;
        let mut done = 0;
        match self.snapshot {
            Snapshot::None => {
                if self.is_snapshot_due() || self.wanted {
                    self.begin_snapshot(self.wanted);
                    self.wanted = false;
                }
            }
            Snapshot::Begin(id) => {
                if self.keep(Keep::Begin(id)).is_none() {
                    self.snapshot = Snapshot::Running;
                }
            }
            Snapshot::Running => done = self.save_piece(),
            Snapshot::End => {
                if self.keep(Keep::End).is_none() {
                    self.snapshot = Snapshot::None;
                    self.counts.snapshots += 1;
                }
            }
        }
        done + usize::from(before != self.snapshot)
    }

    fn begin_snapshot(&mut self, is_awaited: bool) {
        let within = self.triggers.within / if is_awaited { HASTE } else { 1 };
        self.snapshot = Snapshot::Begin(self.store.begin_snapshot());
        (self.entries_since, self.bytes_since) = (0, 0);
        self.saving = Pace::of_snapshot(self.now, self.store.memory(), within);
    }

    /// Whether as much of the snapshot in the making is saved as should be. Not when another one has to be begun, which keeps everything waiting.
    fn is_saved_in_time(&mut self) -> bool {
        let is_pressing = self.asked.is_some_and(|(slot, keep)| keep && slot <= self.store.applied())
            || CHUNK_BYTES_MAX < self.store.snapshot_ready_bytes();
        let log = self.triggers.saved(self.entries_since, self.bytes_since);
        !is_pressing && self.saving.rests(self.now, log, self.store.snapshot_lacking())
    }

    fn is_snapshot_due(&self) -> bool {
        let enough = self.triggers.entries <= self.entries_since || self.triggers.bytes <= self.bytes_since;
        enough && self.store.memory() <= self.bytes_since.saturating_mul(WORTH)
    }

    /// Whether enough was applied since the snapshot in the making began.
    fn waits_for_snapshot(&self) -> bool {
        self.snapshot != Snapshot::None && self.triggers.beside <= self.bytes_since
    }

    fn save_piece(&mut self) -> usize {
        if self.is_saved_in_time() {
            return 0;
        }
        let mut done = 0;
        // Writes run ahead of the keeper at most by the state's own size, for each bucket is saved once; steps wait for it.
        let complete = if self.store.snapshot_ready_bytes() < SAVED_BYTES_PER_TURN {
            done += 1;
            self.store.snapshot_step(SAVED_BYTES_PER_TURN)
        } else {
            false
        };
        while 0 < self.ports.keeps.room() {
            let Some(chunk) = self.store.snapshot_chunk() else {
                if complete {
                    self.store.end_snapshot();
                    self.snapshot = Snapshot::End;
                }
                return done;
            };
            self.keep(Keep::Chunk(chunk));
            done += 1;
            if CHUNKS_PER_TURN < done || self.is_saved_in_time() {
                return done;
            }
        }
        self.full = true;
        // A step that found nothing left to save is no work.
        if complete { 0 } else { done }
    }

    /// Hands something to the keeper; gives it back when its ring is full.
    fn keep(&mut self, keep: Keep) -> Option<Keep> {
        match self.ports.keeps.push(keep) {
            Ok(()) => {
                self.ports.keeper.ring();
                None
            }
            Err(keep) => {
                self.full = true;
                Some(keep)
            }
        }
    }

    fn wants_digest(&self) -> bool {
        self.told.digest_slot.get() < self.store.applied().0
    }

    /// Begins a digest once nothing has been applied for a while.
    fn begin_idle_digest(&mut self) -> usize {
        let is_making = self.store.digesting().is_some();
        if is_making || !self.wants_digest() || self.now < self.last_change.after(DIGEST_AFTER) {
            return 0;
        }
        self.store.begin_digest();
        1
    }

    fn tell(&mut self) {
        self.told.memory.set(self.store.memory());
        self.told.due.set(self.store.next_deadline().map_or(u64::MAX, |deadline| deadline.0));
        self.told.settled.set(self.store.last_sequence(self.own));
        self.told.level.set(self.store.level());
        self.told.keys.set(self.store.len() as u64);
        self.told.expiring.set(self.store.expiring() as u64);
        let extent = self.store.extent();
        self.told.longest_key.set(extent.key);
        self.told.longest_string.set(extent.string);
        self.told.largest_record.set(extent.record);
        self.told.applied.set(self.store.applied().0);
    }
}

impl Agent for StoreAgent {
    fn name(&self) -> &'static str {
        "store"
    }
    fn start(&mut self, _slot: u8, driver: &mut dyn Driver) -> std::io::Result<()> {
        self.now = driver.now();
        Ok(())
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        self.turn_timed(driver.now(), &|| driver.fresh())
    }
    fn deadline(&self) -> Option<Instant> {
        self.next_turn()
    }
    fn failure(&self) -> Option<String> {
        if level::NEWEST < self.store.level() {
            return Some(format!(
                "the cluster is at feature level {}, and this build supports levels up to {}. Cure: install a newer release on this node",
                self.store.level(),
                level::NEWEST
            ));
        }
        self.is_superseded
            .then(|| incarnation::refusal("the log holds writes from a later start of this node"))
    }
}

impl Metered for StoreAgent {
    fn report(&self, to: &mut dyn Report) {
        let counts = &self.counts;
        let group = self.store.group().to_string();
        let labels: &[(&str, &str)] = &[("group", &group)];
        Stage::Apply.report(("group", &group), &self.apply, to);
        to.counter("quorate_store_entries_total", "Entries applied.", labels, counts.entries);
        let help = "Log entries that had no effect, by reason.";
        for (why, count) in [("duplicate", counts.duplicates), ("gap", counts.gaps), ("stale", counts.stale)]
        {
            to.counter(
                "quorate_store_entries_ignored_total",
                help,
                &[("group", &group), ("why", why)],
                count,
            );
        }
        to.counter("quorate_store_reads_total", "Batches of reads answered.", labels, counts.reads);
        to.counter(
            "quorate_store_snapshots_total",
            "Snapshots created by the store.",
            labels,
            counts.snapshots,
        );
        to.counter("quorate_store_loads_total", "Snapshots loaded into the store.", labels, counts.loads);
        let help = "Snapshots that could not be loaded.";
        to.counter("quorate_store_loads_damaged_total", help, labels, counts.damaged);
        to.gauge(
            "quorate_store_applied_slot",
            "Index of the last applied log entry.",
            labels,
            self.store.applied().0 as f64,
        );
        to.gauge("quorate_store_keys", "Keys in the store.", labels, self.store.len() as f64);
        to.gauge(
            "quorate_store_memory_bytes",
            "Logical size of the stored data.",
            labels,
            self.store.memory() as f64,
        );
        let help = "Read batches waiting for the store to reach their read index.";
        to.gauge("quorate_store_reads_waiting", help, labels, self.waiting.len() as f64);
    }
}
