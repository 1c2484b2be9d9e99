//! [`Follower`]: learns from the source's replication stream which keys have changed. The *source* is the Redis server being imported, and the *target* is the cluster.
//!
//! Those keys are copied again. Replaying the commands would fail on those that Quorate lacks, and could not
//! be repeated after a failover. A *gap* is a change whose keys are unknown, such as `FLUSHDB`, after which a
//! whole database is copied again.

use super::live::Live;
use super::resp_client::{Connection, Reply, Server, malformed};
use super::target::Target;
use super::values::Pass;
use quorate_control::members::Failure;
use quorate_resp::rdb::Input;
use quorate_resp::read::{Item, number};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Read};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

/// Above this backlog the stream is not read, and waits in the source's buffer.
const BACKLOG_BYTES_MAX: usize = 128 << 20;

/// The changes that the reader thread has seen and that are not yet copied.
#[derive(Default)]
struct Changes {
    /// The names of the changed keys, by database.
    keys: BTreeMap<u64, BTreeSet<Vec<u8>>>,
    /// The approximate memory that `keys` takes.
    bytes: usize,
    /// The replication offset up to which `keys` is complete.
    offset: u64,
    /// The error that ended the stream, if it has ended.
    end: Option<String>,
    /// The databases that a command has changed without naming keys, with that command. `None` stands for all.
    gaps: BTreeMap<Option<u64>, String>,
    /// When the import stopped sending acknowledgements. It stops them only under a `Guard`.
    acknowledged_at: Option<Instant>,
}

/// Present if the source has `min-replicas-to-write`. Such a master counts every replica that has sent an
/// acknowledgement lately, and must not count the import.
///
/// The import then connects with `SYNC`, which needs no acknowledgements once the stream has begun. So it
/// counts only for its first seconds.
#[derive(Clone, Copy)]
pub struct Guard {
    /// How long the master counts a replica after its last acknowledgement.
    counts_for: Duration,
}

impl Guard {
    /// Returns `None` unless the source is a master with `min-replicas-to-write`. Fails if it has too few
    /// replicas now, because counting the import would let it accept writes that it refuses.
    pub fn of(live: &mut Live) -> Result<Option<Guard>, Failure> {
        let info = live.info(Some("replication"))?;
        let Some(good) = info.number("min_slaves_good_slaves").filter(|_| !info.is_replica()) else {
            return Ok(None);
        };
        let settings = live.ask(&[b"CONFIG", b"GET", b"min-replicas-*"])?;
        let needed = settings.field("min-replicas-to-write").number().unwrap_or(1);
        if good < needed {
            return Err(live.server.failure(&io::Error::other(format!(
                "it has {good} of the {needed} replicas that min-replicas-to-write demands, and --follow would count as one; \
                 restore its replicas, or import without --follow"
            ))));
        }
        let lag = settings.field("min-replicas-max-lag").number::<u32>().unwrap_or(10);
        // The master compares whole seconds, once a second.
        Ok(Some(Guard { counts_for: Duration::from_secs(u64::from(lag) + 3) }))
    }
}

fn lock(changes: &Mutex<Changes>) -> MutexGuard<'_, Changes> {
    changes.lock().unwrap_or_else(PoisonError::into_inner)
}

pub struct Follower {
    changes: Arc<Mutex<Changes>>,
    guard: Option<Guard>,
}

impl Follower {
    /// Connects as a replica. Every change after this call returns is seen.
    pub fn start(live: &mut Live) -> Result<Follower, Failure> {
        let guard = Guard::of(live)?;
        let (mut reader, snapshot) =
            Reader::connect(&live.server, guard.is_some()).map_err(|error| live.server.failure(&error))?;
        let changes = Arc::new(Mutex::new(Changes { offset: snapshot.offset, ..Changes::default() }));
        let weak = Arc::downgrade(&changes);
        std::thread::spawn(move || {
            if let Err(error) = reader.run(snapshot, guard.is_some(), &weak)
                && let Some(changes) = weak.upgrade()
            {
                lock(&changes).end = Some(error.to_string());
            }
        });
        Ok(Follower { changes, guard })
    }

    fn changes(&self) -> MutexGuard<'_, Changes> {
        lock(&self.changes)
    }

    pub fn is_half_full(&self) -> bool {
        BACKLOG_BYTES_MAX / 2 < self.changes().bytes
    }

    /// Returns the error that ended the stream, if it has ended.
    pub fn end(&self) -> Option<String> {
        self.changes().end.clone()
    }

    pub fn offset(&self) -> u64 {
        self.changes().offset
    }

    /// Whether the source's `min-replicas-to-write` may still count this connection.
    pub fn counts_as_replica(&self) -> bool {
        self.guard.is_some_and(|guard| {
            self.changes().acknowledged_at.is_none_or(|at| at.elapsed() < guard.counts_for)
        })
    }

    /// The databases that have to be copied again, each with the command that is the cause. `None` stands for all.
    pub fn take_gaps(&self) -> BTreeMap<Option<u64>, String> {
        std::mem::take(&mut self.changes().gaps)
    }

    /// Copies the keys that have changed. Returns their number, and the offset that the target has reached.
    pub fn copy(&self, live: &mut Live, target: &mut Target) -> Result<(usize, u64), Failure> {
        let (keys, offset) = {
            let mut changes = self.changes();
            changes.bytes = 0;
            (std::mem::take(&mut changes.keys), changes.offset)
        };
        // A retry within one batch could put two versions of a key out of order.
        target.flush()?;
        for (database, names) in &keys {
            live.visit(Pass::Copy, target, *database, &Vec::from_iter(names.iter().map(Vec::as_slice)))?;
        }
        target.flush().map(|()| (keys.values().map(BTreeSet::len).sum(), offset))
    }
}

/// Reads the replication stream, on a thread of its own.
struct Reader {
    connection: Connection,
    server: Server,
    /// A second connection, for `COMMAND` queries.
    second: Option<Connection>,
    /// The source's `COMMAND INFO` for each command seen, which gives the positions of its keys.
    layouts: BTreeMap<Vec<u8>, Reply>,
    database: u64,
}

/// The RDB snapshot that precedes the replication stream, after its first bytes have been read.
struct Snapshot {
    /// The line before the snapshot, with its length or its end mark.
    line: Vec<u8>,
    /// `Connection::bytes_read` at its first byte.
    start: u64,
    /// The snapshot's bytes that have been read.
    prefix: Vec<u8>,
    /// The replication offset at which the stream begins.
    offset: u64,
}

/// What a command of the stream has changed.
enum Effect {
    Keys(Vec<(u64, Vec<u8>)>),
    /// Unknown keys of one database or of all, and the command's name.
    Gap(Option<u64>, String),
}

impl Reader {
    /// Requests a full sync, and reads the start of the snapshot. With `is_guarded` it uses `SYNC` instead of
    /// `PSYNC`, as `Guard` explains.
    fn connect(server: &Server, is_guarded: bool) -> io::Result<(Reader, Snapshot)> {
        let refused = |command: &str, error: &dyn std::fmt::Display| {
            io::Error::other(format!(
                "--follow needs {command}, or else stop the writers and import without it: {error}"
            ))
        };
        let mut connection = server.connect()?;
        connection.call(&[b"COMMAND", b"INFO", b"PING"]).map_err(|error| refused("COMMAND", &error))?;
        connection.ask(&[b"REPLCONF", b"capa", b"eof"])?;
        // Valkey sends a snapshot only to a release that can read it.
        connection.ask(&[b"REPLCONF", b"version", b"99.0.0"])?;
        let offset = if is_guarded {
            connection.send(b"*1\r\n$4\r\nSYNC\r\n").map(|()| None)?
        } else {
            let reply =
                connection.call(&[b"PSYNC", b"?", b"-1"]).map_err(|error| refused("PSYNC", &error))?;
            Some(reply.text().split(|byte| *byte == b' ').nth(2).and_then(number).ok_or_else(malformed)?)
        };
        let (line, mut prefix) = (connection.line()?, Vec::new());
        if let Some(error) = line.trim_ascii_end().strip_prefix(b"-") {
            return Err(refused(if is_guarded { "SYNC" } else { "PSYNC" }, &String::from_utf8_lossy(error)));
        }
        let start = connection.bytes_read();
        connection.input.by_ref().take(SNAPSHOT_PREFIX_BYTES).read_to_end(&mut prefix)?;
        let (database, server) = (stream_database(&prefix), server.clone());
        let offset = offset.map_or_else(|| snapshot_offset(&mut connection, &mut prefix), Ok)?;
        let reader = Reader { connection, server, second: None, layouts: BTreeMap::new(), database };
        Ok((reader, Snapshot { line, start, prefix, offset }))
    }

    /// Skips the snapshot, and then records each command's keys in `changes` until the `Follower` is dropped.
    fn run(
        &mut self,
        snapshot: Snapshot,
        is_guarded: bool,
        changes: &Weak<Mutex<Changes>>,
    ) -> io::Result<()> {
        let offset = snapshot.offset;
        self.skip_snapshot(snapshot)?;
        // Offset 0, so that `WAIT` on the source does not count this connection as a copy.
        self.connection.start_heartbeat(&[b"REPLCONF", b"ACK", b"0"]);
        let (start, chosen) = (self.connection.bytes_read(), self.server.database);
        let is_chosen = |database: u64| chosen.is_none_or(|chosen| chosen == database);
        while let Some(changes) = changes.upgrade() {
            if BACKLOG_BYTES_MAX < lock(&changes).bytes {
                std::thread::sleep(Duration::from_millis(10));
                continue;
            }
            let command = self.connection.reply()?;
            let effect = self.effect(&command)?;
            let mut changes = lock(&changes);
            if is_guarded && changes.acknowledged_at.is_none() {
                self.connection.stop_heartbeat();
                changes.acknowledged_at = Some(Instant::now());
            }
            match effect {
                Effect::Keys(keys) => {
                    for (database, name) in keys.into_iter().filter(|it| is_chosen(it.0)) {
                        let bytes = name.len() + 64;
                        if changes.keys.entry(database).or_default().insert(name) {
                            changes.bytes += bytes;
                        }
                    }
                }
                Effect::Gap(database, name) => {
                    changes.gaps.extend(database.is_none_or(is_chosen).then_some((database, name)))
                }
            }
            changes.offset = offset.saturating_add(self.connection.bytes_read() - start);
        }
        Ok(())
    }

    /// Discards the snapshot. Importing it would make the source buffer all changes until the whole copy is
    /// done.
    fn skip_snapshot(&mut self, snapshot: Snapshot) -> io::Result<()> {
        let Snapshot { line, start, prefix, .. } = snapshot;
        let Some(mark) = line.trim_ascii_end().strip_prefix(b"$EOF:") else {
            let read = (self.connection.bytes_read() - start) as usize;
            let len = Item::header(&line).and_then(|it| it.1?.checked_sub(read)).ok_or_else(malformed)?;
            return io::copy(&mut self.connection.input.by_ref().take(len as u64), &mut io::sink()).map(drop);
        };
        // Nothing follows the mark before the first acknowledgement.
        let mut tail = prefix;
        while !tail.ends_with(mark) {
            tail.drain(..tail.len().saturating_sub(mark.len()));
            tail.extend(self.connection.input.fill_buf()?);
            self.connection.input.consume(self.connection.input.buffer().len());
        }
        Ok(())
    }

    /// Sends a query on the second connection, and reconnects if the source closed it while it was idle.
    fn ask(&mut self, argv: &[&[u8]]) -> io::Result<Reply> {
        match self.second.as_mut().map(|connection| connection.ask(argv)) {
            Some(Ok(reply)) => Ok(reply),
            _ => self.second.insert(self.server.connect()?).ask(argv),
        }
    }

    /// Works out which keys a command of the stream has changed.
    fn effect(&mut self, command: &Reply) -> io::Result<Effect> {
        let (sent, argv) = (
            command.at(0).text().to_ascii_uppercase(),
            Vec::from_iter(command.items().iter().map(Reply::text)),
        );
        if !self.layouts.contains_key(&sent) {
            let layout = self.ask(&[b"COMMAND", b"INFO", &sent])?.ok()?;
            self.layouts.insert(sent.clone(), layout);
        }
        // After `rename-command` the stream has the new name, and `COMMAND INFO` gives the original one.
        let layout = self.layouts[&sent].at(0);
        let name = if *layout == Reply::Null { &sent[..] } else { layout.at(0).text() };
        let name = String::from_utf8_lossy(name).to_ascii_uppercase();
        let drops_documents = name.ends_with("FT.DROP") || command.at(2).text().eq_ignore_ascii_case(b"DD");
        let destination = match name.trim_start_matches('_') {
            "SELECT" => {
                self.database = command.at(1).number().ok_or_else(malformed)?;
                return Ok(Effect::Keys(Vec::new()));
            }
            "PING" | "MULTI" | "EXEC" | "PUBLISH" | "SPUBLISH" | "REPLCONF" | "SCRIPT" | "FUNCTION" => {
                return Ok(Effect::Keys(Vec::new()));
            }
            "FLUSHDB" => return Ok(Effect::Gap(Some(self.database), name)),
            search if search.contains("FT.") && search.contains("DROP") && drops_documents => {
                return Ok(Effect::Gap(Some(self.database), name));
            }
            // Indexes are copied again at the cut-over.
            search if search.starts_with("FT.") && !search.starts_with("FT.SUG") => {
                return Ok(Effect::Keys(Vec::new()));
            }
            "MOVE" => command.at(2).number(),
            "COPY" => argv.iter().skip(3).rev().find_map(|arg| number(arg)),
            _ => None,
        };
        let names: Vec<Vec<u8>> = match [3, 4, 5].map(|at| layout.at(at).number::<i16>().unwrap_or(0)) {
            [first @ (1..), last, step @ (1..)]
                if !layout.at(2).items().iter().any(|flag| flag.is("movablekeys")) =>
            {
                let end = (if last < 0 { argv.len() + 1 } else { 1 }).saturating_add_signed(last.into());
                argv.iter()
                    .take(end)
                    .skip(first as usize)
                    .step_by(step as usize)
                    .map(|arg| arg.to_vec())
                    .collect()
            }
            _ => self
                .ask(&[&[&b"COMMAND"[..], b"GETKEYS"], &argv[..]].concat())?
                .items()
                .iter()
                .map(|it| it.text().into())
                .collect(),
        };
        // Such as FLUSHALL, SWAPDB, or a command that the source does not describe.
        if names.is_empty() {
            return Ok(Effect::Gap(None, name));
        }
        let databases = [self.database].into_iter().chain(destination);
        Ok(Effect::Keys(
            databases.flat_map(|database| names.iter().map(move |name| (database, name.clone()))).collect(),
        ))
    }
}

/// Every snapshot for a replica is longer than this, and has the property `repl-stream-db` within this
/// prefix.
const SNAPSHOT_PREFIX_BYTES: u64 = 128;

/// `SYNC` does not reply with the offset, but the snapshot has it in a property that ends soon after `prefix`.
fn snapshot_offset(connection: &mut Connection, prefix: &mut Vec<u8>) -> io::Result<u64> {
    for _ in 0..SNAPSHOT_PREFIX_BYTES {
        if prefix.ends_with(b"repl-offset") {
            let text = Input::new(&mut connection.input, SNAPSHOT_PREFIX_BYTES).string();
            return text.ok().and_then(|text| number(&text)).ok_or_else(malformed);
        }
        connection.input.by_ref().take(1).read_to_end(prefix)?;
    }
    Err(malformed())
}

/// Returns the database in which the stream begins, from the snapshot's property `repl-stream-db`. A source
/// that is itself a replica begins its stream without `SELECT`.
fn stream_database(prefix: &[u8]) -> u64 {
    let found = (0..prefix.len()).find_map(|at| prefix[at..].strip_prefix(b"repl-stream-db\xc0")?.first());
    found.map_or(0, |database| u64::from(*database))
}
