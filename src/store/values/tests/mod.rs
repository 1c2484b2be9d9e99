//! Compares a store that keeps its long values on disk with one that has everything in memory.
//!
//! The values are stored in *segments* (files), and a *row* describes each value. A *cold* value is only on
//! disk, and a *warm* store caches all values. A command's cold values are *prefetched* before it runs; any
//! other read *blocks*. A *checkpoint* here is a snapshot that refers to the values on disk, and a *delta* is
//! one that holds only the changes since the previous checkpoint.

mod damage;
mod large;

use super::*;
use crate::snapshot::merge::{Merge, base_of};
use crate::snapshot::ranges::Indexing;
use crate::tests::support::{OPTIONS, ask, command, keyspace, tick};
use crate::transcript::argv;
use crate::{SnapshotPurpose, Store};
use quorate_core::base::{GROUP_ONE, Prng, Stamp, lock};
use quorate_core::wire::hop::SnapshotId;
use std::sync::Mutex;

#[derive(Default)]
struct Disk {
    segments: SortedMap<u32, Vec<u8>>,
    rows: SortedMap<u32, Vec<(Location, Row)>>,
    /// After this many more reads, all reads fail.
    reads_left: Option<usize>,
}

/// An in-memory implementation of the value files.
#[derive(Clone, Default)]
struct Memory(Arc<Mutex<Disk>>);

impl Files for Memory {
    fn read(&self, at: Location) -> io::Result<Vec<u8>> {
        let mut disk = lock(&self.0);
        if let Some(left) = &mut disk.reads_left {
            *left = left.checked_sub(1).ok_or(io::ErrorKind::InvalidData)?;
        }
        Ok(disk.segments.get(&at.segment).ok_or(io::ErrorKind::NotFound)?[at.offset as usize..]
            [..at.len as usize]
            .to_vec())
    }
    fn write(&self, values: &Values, batches: &[Arc<Batch>]) -> io::Result<()> {
        let mut disk = lock(&self.0);
        for batch in batches {
            disk.segments.entry(batch.segment).or_default().extend(&batch.values);
            let mut at = Location { segment: batch.segment, offset: batch.offset, len: 0 };
            for row in batch.rows.as_chunks().0.iter().map(Row::decode) {
                at = Location { offset: at.offset + at.len, len: row.len, ..at };
                disk.rows.entry(batch.segment).or_default().push((at, row));
            }
        }
        values.written(batches.len());
        Ok(())
    }
    fn describe(&self, segment: u32) -> String {
        format!("segment {segment}")
    }
    fn fail(&self, why: &str) -> ! {
        panic!("{why}")
    }
}

/// A store with its value files. It does the disk work that a node would do for the store.
pub(crate) struct Host {
    pub store: Store,
    pub values: Arc<Values>,
    disk: Memory,
    /// The id of the newest checkpoint.
    id: SnapshotId,
    /// The files of that checkpoint: its deltas, newest first, and then the full snapshot.
    chain: Vec<Vec<u8>>,
}

impl Host {
    fn on(disk: Memory, cache_bytes: u64) -> Host {
        let (values, mut store) =
            (Values::new(Box::new(disk.clone()), [3; 16], cache_bytes, 8 << 10), Store::new(OPTIONS));
        lock(&disk.0).rows.iter().for_each(|(segment, rows)| values.recover(*segment, rows.iter().copied()));
        store.use_values(&values);
        Host { store, values, disk, id: SnapshotId::default(), chain: Vec::new() }
    }
    pub fn new(cache_bytes: u64) -> Host {
        Host::on(Memory::default(), cache_bytes)
    }

    fn write(&self) {
        self.values.write_now(true).unwrap();
    }

    /// Finishes all background work: evicts values until the cache fits, writes them to disk, and
    /// garbage-collects segments.
    pub fn settle(&mut self) {
        self.store.drop_step(usize::MAX);
        while self.values.is_cache_full() {
            keyspace(&mut self.store).evict(usize::MAX);
            self.values.write_now(false).unwrap();
        }
        let slot = self.store.applied();
        keyspace(&mut self.store).retire_values(slot);
        self.write();
        while self.values.release(7) {}
        while let Some(segment) = self.values.next_to_collect() {
            let rows = lock(&self.disk.0).rows.remove(&segment).unwrap();
            for ((at, row), _) in rows.iter().zip(self.values.keeps(&rows)).filter(|(_, is_kept)| *is_kept) {
                self.values.relocate(*at, row, &self.disk.read(*at).unwrap());
            }
            self.write();
            assert!(self.values.is_vacated(segment));
            lock(&self.disk.0).segments.remove(&segment);
            self.values.collected(segment, true);
        }
    }

    fn prefetch(&mut self, line: &str) -> (Reads, Readiness) {
        let (mut body, mut reads) = (Vec::new(), Reads::default());
        command(&mut body, 0, &argv(line));
        loop {
            match keyspace(&mut self.store).prefetch(&body, true, &mut reads) {
                Readiness::Waiting => self.values.read_now(),
                readiness => return (reads, readiness),
            }
        }
    }

    /// Returns the reply, and the numbers of prefetched and of blocking reads.
    fn ask(&mut self, line: &str) -> (String, [u64; 2]) {
        let counts = |it: &Counters| [it.cold_reads.get(), it.blocking_reads.get()];
        let (before, reads) = (counts(&self.values.counters), self.prefetch(line));
        let reply = ask(&mut self.store, line);
        drop(reads);
        self.settle();
        let after = counts(&self.values.counters);
        (reply, [after[0] - before[0], after[1] - before[1]])
    }

    /// Takes a checkpoint, and calls `between` between its steps. Returns the length of its file.
    fn take_snapshot(&mut self, mut between: impl FnMut(&mut Host)) -> usize {
        let base = (!self.chain.is_empty()).then_some(self.id.slot);
        keyspace(&mut self.store).set_snapshot_purpose(SnapshotPurpose::Incremental { base });
        let id = self.store.begin_snapshot();
        while !self.store.snapshot_step(300) {
            between(self);
        }
        let file = Vec::from_iter(std::iter::from_fn(|| self.store.snapshot_chunk())).concat();
        self.store.end_snapshot();
        self.write();
        match base_of(&file) {
            Some(base) => assert_eq!(base, self.id.slot),
            None => self.chain.clear(),
        }
        self.chain.insert(0, file);
        self.id = id;
        self.values.set_oldest(GROUP_ONE, id.slot);
        self.settle();
        self.chain[0].len()
    }

    /// The snapshot that results from merging the files of `chain`, from `offset` on.
    fn merged(&self, offset: u64) -> Vec<u8> {
        let mut source = |layer: usize, offset: u64, length: usize| {
            Ok(self.chain[layer].iter().skip(offset as usize).take(length).copied().collect())
        };
        Merge::new(self.chain.len()).read_at(&mut source, offset, usize::MAX).unwrap()
    }

    /// The host as it would be after a restart.
    fn recovered(&self) -> Host {
        let Disk { segments, rows, .. } = &*lock(&self.disk.0);
        let disk = Disk { segments: segments.clone(), rows: rows.clone(), reads_left: None };
        let mut host = Host::on(Memory(Arc::new(Mutex::new(disk))), 0);
        let mut loading = host.store.loading(self.id);
        loading.feed(&self.merged(0)).unwrap();
        assert_eq!(host.store.replace(loading), Ok(true));
        host.store.check();
        host
    }
}

/// A `|`-separated list of command patterns. `K` stands for a number below 12, `N` for one below 400, and `V`
/// for a value that is usually long.
pub(crate) const COMMANDS: &str = "SET sK V|SET sK V PX 9000|SET sK V NX|SET sK V GET|GET sK|APPEND sK V|STRLEN sK|GETRANGE sK 3 9|SETRANGE sK 5 x|\
    GETDEL sK|GETEX sK PERSIST|MGET sK sK hK|DEL sK|EXPIRE sK N|PERSIST sK|TTL sK|TYPE hK|EXISTS jK|RENAME sK sK|COPY hK hK REPLACE|\
    SET hK V|DEL hK|HSET hK fK V|HGET hK fK|HDEL hK fK|HGETALL hK|HINCRBY hK n 1|HPEXPIRE hK 500 FIELDS 1 fK|MEMORY USAGE hK|DUMP hK|\
    JSON.SET jK $ {\"a\":\"V\",\"n\":N}|JSON.GET jK|JSON.NUMINCRBY jK $.n 1|JSON.DEL jK|RPUSH lK V|LPOP lK|LRANGE lK 0 -1|\
    SADD tK V|SMEMBERS tK|ZADD zK N V|ZPOPMIN zK|XADD xK * f V|XRANGE xK - +|SCAN 0 COUNT 999 TYPE hash|RANDOMKEY|\
    EVAL return(redis.call('GET','sK')) 0|RPUSH list V V V|LPOP list 2|LSET list N V|LREM list 1 V|COPY list copy REPLACE|LINDEX copy N|\
    HSET hash N V|HDEL hash N|ZADD zset N N-V|ZREMRANGEBYRANK zset N N|SADD set N-V|SPOP set|XADD stream MAXLEN 300 * f V";

/// Makes a random command from a pattern of `COMMANDS`.
pub(crate) fn line(pattern: &str, prng: &mut Prng) -> String {
    let (name, rest) = pattern.split_once(' ').unwrap_or((pattern, ""));
    let word = |word: &str| {
        let is_keyword = 1 < word.len() && word.bytes().all(|byte| byte.is_ascii_uppercase());
        let letter = |letter| match letter {
            'K' if !is_keyword => prng.below(12).to_string(),
            'N' if !is_keyword => prng.below(400).to_string(),
            'V' if !is_keyword => prng.below(50).to_string().repeat([1, 64, 65, 200][prng.below(4) as usize]),
            letter => letter.to_string(),
        };
        word.chars().map(letter).collect::<String>()
    };
    format!("{name} {}", Vec::from_iter(rest.split(' ').map(word)).join(" ")).replace('"', "\\x22")
}

#[test]
fn replies_digests_and_restarts_do_not_depend_on_the_cache() {
    let (mut cold, mut warm, prng) = (Host::new(0), Host::new(u64::MAX), &mut Prng::from_seed(1));
    let (mut plain, patterns) = (Store::new(OPTIONS), Vec::from_iter(COMMANDS.split('|')));
    let mut step = |cold: &mut Host, warm: &mut Host| {
        let line = if prng.chance(1, 2500) {
            "FLUSHALL".into()
        } else {
            line(patterns[prng.below(patterns.len() as u64) as usize], prng)
        };
        let expected = ask(&mut plain, &line);
        assert_eq!([cold.ask(&line).0, warm.ask(&line).0], [&*expected; 2], "{line}");
        let timestamp = Stamp(plain.timestamp().0 + 10);
        [&mut plain, &mut cold.store, &mut warm.store].into_iter().for_each(|store| tick(store, timestamp));
        assert_eq!(cold.store.memory(), plain.memory());
    };
    let mut deltas = 0;
    for round in 0..40 {
        (0..[5, 300][round % 2]).for_each(|_| step(&mut cold, &mut warm));
        let digest = warm.store.digest();
        assert_eq!(cold.store.digest(), digest);
        cold.take_snapshot(|cold| step(cold, &mut warm));
        deltas += usize::from(1 < cold.chain.len());
        cold.store.check();
        let (mut indexing, mut recovered) = (Indexing::begin(), cold.recovered());
        indexing.feed(&cold.merged(0)).unwrap();
        assert_eq!([indexing.finish().unwrap().manifest().digest(), recovered.store.digest()], [digest; 2]);
    }
    assert!(20 < deltas && 0 < cold.values.counters.moved_bytes.get(), "{deltas}");
    assert_eq!((cold.values.cached_bytes(), warm.values.counters.cold_reads.get()), (0, 0));
}

/// A host with 300 strings and five collections of 300 elements, whose long values are only on disk.
fn filled() -> Host {
    let (mut host, value) = (Host::new(0), "v".repeat(150));
    for n in 0..300 {
        for pattern in ["RPUSH l #V", "SADD t #V", "HSET h # V", "ZADD z # #V", "XADD x #-1 f V", "SET s# #V"]
        {
            ask(&mut host.store, &pattern.replace('#', &n.to_string()).replace('V', &value));
        }
    }
    host.settle();
    host
}

#[test]
fn ordinary_commands_read_only_what_they_need_and_never_block() {
    let mut host = filled();
    let without_reads = "SET s1 x|SET s2 x NX|SETEX s3 9 x|MSET s4 x|DEL s5|EXPIRE s6 9|TTL s6|PERSIST s6|EXISTS s7|TYPE s7|\
        MEMORY USAGE s7|SCAN 0 COUNT 999 TYPE string|LLEN l|COPY l copy|DEL copy|PEXPIREAT s8 0";
    for line in without_reads.split('|') {
        assert_eq!(host.ask(line).1, [0, 0], "{line}");
    }
    let with_reads = "GET s9|APPEND s9 x|SET s9 x GET|RENAME s10 s11|LINDEX l 150|LRANGE l 10 20|LPOP l|RPUSH l x|LSET l 99 x|LMOVE l l LEFT RIGHT|\
        LTRIM l 2 -3|SISMEMBER t 7V|SADD t x|SREM t 7V|SSCAN t 0|HGET h 7|HSET h 8 x|HDEL h 9|HSCAN h 0|ZSCORE z 7V|ZRANK z 7V|ZADD z 250 7V|\
        ZINCRBY z 100 8V|ZREM z 9V|ZRANGE z 100 110|ZRANGE z 100 120 BYSCORE|ZCOUNT z 10 200|ZPOPMIN z|XRANGE x 100 + COUNT 5|\
        XREVRANGE x + - COUNT 5|XREAD COUNT 5 STREAMS x 200-1|XADD x 999-1 f v|XDEL x 50-1";
    for line in
        with_reads.split('|').map(|line| line.replace("7V", "7#").replace("8V", "8#").replace("9V", "9#"))
    {
        let (reply, [fetched, blocked]) = host.ask(&line.replace('#', &"v".repeat(150)));
        assert!(
            (1..=5).contains(&fetched) && blocked == 0 && !reply.starts_with('-'),
            "{line}: {fetched} {blocked} {reply}"
        );
    }
}

#[test]
fn a_delta_has_what_changed_and_space_returns_with_the_next_checkpoint() {
    let mut host = filled();
    let full = host.take_snapshot(|_| ());
    host.ask("SET s1 x");
    host.ask("DEL s2");
    assert!(host.take_snapshot(|_| ()) < full / 50);
    assert_eq!(host.merged(777), host.merged(0)[777..]);
    assert_eq!(host.recovered().ask("MGET s1 s2").0, host.ask("MGET s1 s2").0);
    let live = host.values.space().live_bytes;
    host.ask("FLUSHALL");
    assert_eq!(host.values.space().live_bytes, live, "the checkpoint needs them");
    host.take_snapshot(|_| ());
    assert!(host.values.space().live_bytes == 0 && host.values.space().bytes <= 8 << 10);
}

#[test]
fn a_corrupt_value_is_never_returned() {
    let mut host = filled();
    lock(&host.disk.0).segments.values_mut().flatten().for_each(|byte| *byte ^= 1);
    assert!(matches!(host.prefetch("GET s1").1, Readiness::Failed(why) if why.ends_with("it is corrupt")));
    assert!(
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| ask(&mut host.store, "GET s1"))).is_err()
    );
}

#[test]
fn a_backup_has_the_state_at_its_start_and_does_not_fill_the_cache() {
    let mut host = filled();
    host.values.cache_bytes.set(u64::MAX);
    let (expected, sessions) = (ask(&mut host.store, "MGET s1 s299"), host.store.sessions().clone());
    let (id, cached) =
        (SnapshotId { group: GROUP_ONE, slot: host.store.applied(), ..host.id }, host.values.cached_bytes());
    keyspace(&mut host.store).begin_export(id, &sessions);
    host.ask("DEL s299");
    host.take_snapshot(|_| ());
    let steps = std::iter::repeat_with(|| keyspace(&mut host.store).blocking_export_step());
    let chunks = steps.take_while(|step| *step != crate::ExportStep::Done).filter_map(|step| match step {
        crate::ExportStep::Chunk(chunk) => Some(chunk),
        _ => None,
    });
    assert_eq!(ask(&mut crate::tests::support::load(id, chunks), "MGET s1 s299"), expected);
    assert!(host.values.cached_bytes() <= cached);
}

#[test]
fn a_backup_reads_ahead_the_values_that_are_evicted_while_it_runs() {
    let mut host = Host::new(u64::MAX);
    (0..300).for_each(|n| _ = ask(&mut host.store, &format!("SET s{n} {n:0150}")));
    host.take_snapshot(|_| ());
    let sessions = host.store.sessions().clone();
    keyspace(&mut host.store).begin_export(host.id, &sessions);
    keyspace(&mut host.store).export_step(1);
    host.values.cache_bytes.set(0);
    host.settle();
    while keyspace(&mut host.store).blocking_export_step() != crate::ExportStep::Done {}
    assert!(200 < host.values.counters.cold_reads.get());
    assert_eq!(host.values.counters.blocking_reads.get(), 0);
}

#[test]
fn checkpoints_and_deltas_keep_their_format() {
    let (mut host, value) = (Host::new(0), "0123456789".repeat(13));
    for lines in [["SET s V PXAT 9000", "HSET h f V", "SET short 1"], ["RPUSH l V", "DEL short", "SET t V"]] {
        lines.iter().for_each(|line| drop(host.ask(&line.replace('V', &value))));
        host.take_snapshot(|_| ());
    }
    let files = host.chain.iter().chain(lock(&host.disk.0).segments.values()).cloned().collect::<Vec<_>>();
    let text = String::from_iter(files.iter().map(|file| quorate_core::base::hex::to_hex(file) + "\n"));
    assert_eq!(text, include_str!("../checkpoints.hex"));
    assert!(files[0].starts_with(b"QUODELT1") && files[1].starts_with(b"QUOSNAP6"));
    assert_eq!(host.recovered().ask("MGET s t short").0, host.ask("MGET s t short").0);
}

/// Each row has a command, and whether a full group refuses it.
#[test]
fn a_full_group_refuses_growth_and_allows_the_rest() {
    use quorate_core::machine::StateMachine;
    let mut host = filled();
    for (line, is_refused) in [("SET new v", true), ("RPUSH l x", true), ("LPOP l", false), ("DEL s1", false)]
    {
        keyspace(&mut host.store).set_full(true);
        assert_eq!(
            host.ask(line).0.starts_with("-OOM command not allowed when used memory > 'store.ram_bytes'"),
            is_refused,
            "{line}"
        );
    }
    assert_eq!(host.ask("SET new v").0, "+OK");
}

impl Host {
    /// Prepares a batch as a node does, and then runs it.
    fn search(&mut self, line: &str) -> String {
        let mut body = Vec::new();
        command(&mut body, 0, &argv(line));
        while !keyspace(&mut self.store).prepare(&body, crate::BatchKind::Read).is_ready {
            self.values.read_now();
        }
        let reply = ask(&mut self.store, line);
        self.settle();
        reply
    }
}

#[test]
fn a_snapshot_without_stubs_stops_pausing_before_writes_have_copied_the_state() {
    use quorate_core::machine::StateMachine;
    let mut store = Store::new(OPTIONS);
    let write = |store: &mut Store, keys: std::ops::Range<u32>| {
        let mut body = Vec::new();
        keys.for_each(|key| _ = command(&mut body, 0, &argv(&format!("SET {key} {}", "v".repeat(100)))));
        crate::tests::support::apply_batch(store, Stamp(0), 0, body);
        keyspace(store).snapshot_remaining()
    };
    // Only short buckets are written early.
    write(&mut store, 0..500);
    keyspace(&mut store).set_snapshot_purpose(SnapshotPurpose::Incremental { base: None });
    store.begin_snapshot();
    assert_ne!(write(&mut store, 0..4), 0);
    assert_eq!(write(&mut store, 4..250), 0);
}

#[test]
fn indexes_read_cold_documents_without_blocking_and_give_the_same_replies() {
    use crate::commands::search::tests::planner::{KEYS, definitions, search, write};
    let (prng, mut host, mut plain) = (&mut Prng::from_seed(7), Host::new(0), Store::new(OPTIONS));
    for line in (0..KEYS).map(|key| write(prng, key)).chain(definitions("FLAT")) {
        assert_eq!(host.ask(&line).0, ask(&mut plain, &line));
    }
    host.take_snapshot(|_| {});
    let host = &mut host.recovered();
    for _ in 0..500 {
        let line = search(prng);
        assert_eq!(host.search(&line), ask(&mut plain, &line), "{line}");
    }
    for line in ["FT.INFO j", "FT.AGGREGATE h * GROUPBY 1 @t REDUCE COUNT 0 AS c SORTBY 4 @c DESC @t ASC"] {
        assert_eq!(host.search(line), ask(&mut plain, line));
    }
    let counters = &host.values.counters;
    assert!(
        KEYS < counters.cold_reads.get() && counters.blocking_reads.get() == 0,
        "{}",
        counters.blocking_reads.get()
    );
}

/// An index counts a cold document's memory by an upper bound until it has read the document. Each row has
/// the memory limit in MiB, the length of a new value, the expected reply, and whether the store had to read
/// the documents to decide.
#[test]
fn bounds_on_the_charges_of_cold_documents_change_no_reply() {
    let mut host = Host::new(0);
    host.ask("FT.CREATE i SCHEMA t TEXT");
    (0..100).for_each(|key| _ = host.ask(&format!("HSET {key} t tea other {key}{}", "x".repeat(9000))));
    host.take_snapshot(|_| {});
    // The store has over 4 MiB if cold documents are charged by their upper bounds, and less than 1 MiB by
    // their exact sizes.
    for (limit, len, expected, has_read) in
        [(8, 10, ":1", false), (1, 10, ":1", true), (1, 60_000, "-OOM", true)]
    {
        let (mut pair, mut body) = ([host.recovered(), host.recovered()], Vec::new());
        pair[1].search("FT.INFO i");
        command(&mut body, 0, &argv(&format!("HSET new t {}", "y".repeat(len))));
        let [bounded, exact] = pair.each_mut().map(|host| {
            let replies = crate::tests::support::apply_batch(&mut host.store, Stamp(0), limit, body.clone());
            (replies.bytes, keyspace(&mut host.store).state.entry.work)
        });
        assert!(bounded == exact && exact.0.starts_with(expected.as_bytes()), "{bounded:?} {exact:?}");
        assert_eq!(0 < pair[0].values.counters.blocking_reads.get(), has_read);
    }
}
