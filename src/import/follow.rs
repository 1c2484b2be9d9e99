//! [`Follower`]: learns from the source's replication stream which keys have changed.
//!
//! Those keys are copied again. Replaying the commands would fail on those that Quorate lacks, and could not be repeated after a failover.

use super::link::{Link, Reply, Server, malformed};
use super::live::Live;
use super::target::Target;
use super::values::Pass;
use quorate_node::control::members::Failure;
use quorate_resp::read::{Item, number};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Read};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

/// Beyond it the stream is not read, and waits in the source's buffer.
const BACKLOG_BYTES_MAX: usize = 128 << 20;

#[derive(Default)]
struct Changes {
    keys: BTreeMap<u64, BTreeSet<Vec<u8>>>,
    bytes: usize,
    /// The replication offset up to which `keys` is complete.
    offset: u64,
    /// Why later changes are unknown.
    end: Option<String>,
}

pub struct Follower(Arc<Mutex<Changes>>);

impl Follower {
    /// It sees every change after it has returned.
    pub fn start(server: &Server) -> Result<Follower, Failure> {
        let failure = |error| server.failure(&error);
        let mut link = server.connect().map_err(failure)?;
        link.ask(&[b"REPLCONF", b"capa", b"eof"]).map_err(failure)?;
        // Valkey sends a snapshot only to a release that can read it.
        link.ask(&[b"REPLCONF", b"version", b"99.0.0"]).map_err(failure)?;
        let refused = |error| {
            io::Error::other(format!(
                "--follow needs PSYNC, or else stop the writers and import without it: {error}"
            ))
        };
        let reply = link.call(&[b"PSYNC", b"?", b"-1"]).map_err(refused).map_err(failure)?;
        let offset = reply
            .text()
            .split(|byte| *byte == b' ')
            .nth(2)
            .and_then(number)
            .ok_or_else(malformed)
            .map_err(failure)?;
        let changes = Arc::new(Mutex::new(Changes { offset, ..Changes::default() }));
        let mut reader =
            Reader { link, server: server.clone(), second: None, layouts: BTreeMap::new(), database: 0 };
        let weak = Arc::downgrade(&changes);
        std::thread::spawn(move || {
            let error = reader.run(offset, &weak).err()?;
            Follower(weak.upgrade()?).changes().end.replace(error.to_string())
        });
        Ok(Follower(changes))
    }

    fn changes(&self) -> MutexGuard<'_, Changes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn is_half_full(&self) -> bool {
        BACKLOG_BYTES_MAX / 2 < self.changes().bytes
    }

    pub fn end(&self) -> Option<String> {
        self.changes().end.clone()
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

struct Reader {
    link: Link,
    server: Server,
    /// For questions about commands.
    second: Option<Link>,
    /// The source's `COMMAND INFO` of each command.
    layouts: BTreeMap<Vec<u8>, Reply>,
    database: u64,
}

impl Reader {
    fn run(&mut self, offset: u64, changes: &Weak<Mutex<Changes>>) -> io::Result<()> {
        self.skip_snapshot()?;
        // Offset 0, so that `WAIT` on the source does not count this connection as a copy.
        self.link.start_heartbeat(&[b"REPLCONF", b"ACK", b"0"]);
        let start = self.link.bytes_read();
        while let Some(follower) = changes.upgrade().map(Follower) {
            if BACKLOG_BYTES_MAX < follower.changes().bytes {
                std::thread::sleep(Duration::from_millis(10));
                continue;
            }
            let command = self.link.reply()?;
            let keys = self.changed_keys(&command)?;
            let mut changes = follower.changes();
            for (database, name) in
                keys.into_iter().filter(|it| self.server.database.is_none_or(|chosen| chosen == it.0))
            {
                let bytes = name.len() + 64;
                if changes.keys.entry(database).or_default().insert(name) {
                    changes.bytes += bytes;
                }
            }
            changes.offset = offset.saturating_add(self.link.bytes_read() - start);
        }
        Ok(())
    }

    /// Importing it instead would make the source buffer all changes until the whole copy is done.
    fn skip_snapshot(&mut self) -> io::Result<()> {
        let line = self.link.line()?;
        let mut head = Vec::new();
        self.link.input.by_ref().take(SNAPSHOT_HEAD_BYTES).read_to_end(&mut head)?;
        self.database = stream_database(&head);
        let Some(mark) = line.trim_ascii_end().strip_prefix(b"$EOF:") else {
            let len =
                Item::header(&line).and_then(|it| it.1?.checked_sub(head.len())).ok_or_else(malformed)?;
            return io::copy(&mut self.link.input.by_ref().take(len as u64), &mut io::sink()).map(drop);
        };
        // Nothing follows the mark before the first acknowledgement.
        let mut tail = head;
        while !tail.ends_with(mark) {
            tail.drain(..tail.len().saturating_sub(mark.len()));
            tail.extend(self.link.input.fill_buf()?);
            self.link.input.consume(self.link.input.buffer().len());
        }
        Ok(())
    }

    /// The source may have closed the connection while it was idle.
    fn ask(&mut self, words: &[&[u8]]) -> io::Result<Reply> {
        match self.second.as_mut().map(|link| link.ask(words)) {
            Some(Ok(reply)) => Ok(reply),
            _ => self.second.insert(self.server.connect()?).ask(words),
        }
    }

    fn changed_keys(&mut self, command: &Reply) -> io::Result<Vec<(u64, Vec<u8>)>> {
        let (name, words) = (
            command.at(0).text().to_ascii_uppercase(),
            Vec::from_iter(command.items().iter().map(Reply::text)),
        );
        let destination = match &name[..] {
            b"SELECT" => {
                self.database = command.at(1).number().ok_or_else(malformed)?;
                return Ok(Vec::new());
            }
            b"PING" | b"MULTI" | b"EXEC" | b"PUBLISH" | b"SPUBLISH" | b"REPLCONF" => return Ok(Vec::new()),
            b"FLUSHDB" if self.server.database.is_some_and(|chosen| chosen != self.database) => {
                return Ok(Vec::new());
            }
            b"FLUSHALL" | b"FLUSHDB" | b"SWAPDB" => {
                return Err(io::Error::other(format!("it ran {}", name.escape_ascii())));
            }
            b"MOVE" => command.at(2).number(),
            b"COPY" => words.iter().skip(3).rev().find_map(|word| number(word)),
            _ => None,
        };
        if !self.layouts.contains_key(&name) {
            let layout = self.ask(&[b"COMMAND", b"INFO", &name])?.ok()?;
            self.layouts.insert(name.clone(), layout);
        }
        let layout = self.layouts[&name].at(0);
        let names: Vec<Vec<u8>> = match [3, 4, 5].map(|at| layout.at(at).number::<i16>().unwrap_or(0)) {
            [first @ (1..), last, step @ (1..)]
                if !layout.at(2).items().iter().any(|flag| flag.is("movablekeys")) =>
            {
                let end = (if last < 0 { words.len() + 1 } else { 1 }).saturating_add_signed(last.into());
                words
                    .iter()
                    .take(end)
                    .skip(first as usize)
                    .step_by(step as usize)
                    .map(|word| word.to_vec())
                    .collect()
            }
            _ => self
                .ask(&[&[&b"COMMAND"[..], b"GETKEYS"], &words[..]].concat())?
                .items()
                .iter()
                .map(|it| it.text().into())
                .collect(),
        };
        let databases = [self.database].into_iter().chain(destination);
        Ok(databases.flat_map(|database| names.iter().map(move |name| (database, name.clone()))).collect())
    }
}

/// Every snapshot for a replica is longer, and has the property below within it.
const SNAPSHOT_HEAD_BYTES: u64 = 128;

/// A source that is itself a replica begins its stream without `SELECT`.
fn stream_database(head: &[u8]) -> u64 {
    let found = (0..head.len()).find_map(|at| head[at..].strip_prefix(b"repl-stream-db\xc0")?.first());
    found.map_or(0, |database| u64::from(*database))
}
