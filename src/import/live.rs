//! [`Live`]: reads the source, a running Redis server, with `SCAN` and `DUMP`, which managed services allow too. A `Pass` says what to do with each key, such as copying it to the target cluster or comparing it.

use super::info::Info;
use super::resp_client::{Connection, Reply, Server, encode, malformed};
use super::target::next_cursor;
use super::target::{CLOCK_SKEW, Target, now_ms};
use super::values::Pass;
use quorate_control::members::Failure;
use quorate_resp::database;
use quorate_resp::rdb::{Input, Key};
use quorate_resp::read::{Item, Kind};
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::rc::Rc;

/// The intended size of a batch of `DUMP` replies, which the source has to buffer. The number of keys in a
/// batch adapts to the sizes seen so far.
const BATCH_BYTES: usize = 4 << 20;
const BATCH_KEYS: usize = 1024;

/// Takes the number of all keys, and the keys and bytes since its last call.
pub type Progress<'a> = &'a mut dyn FnMut(usize, usize, u64);

/// Receives each key that `extra_keys` finds, with the source's error if it refused to say whether the key
/// exists.
pub type Found<'a> = &'a mut dyn FnMut(&mut Target, Rc<Key>, Option<&str>);

pub struct Live {
    pub server: Server,
    /// The server's `INFO` when the import connected.
    pub at_start: Info,
    connection: Connection,
    /// Whether `DUMP` counts as a use of its key, as it does before Redis 7.2.
    touches_keys: bool,
    /// Whether the server has `PEXPIRETIME`, which Redis 6 lacks.
    has_deadlines: bool,
    /// The number of keys in the next batch.
    batch_keys: usize,
}

impl Live {
    /// Fails if the server is of a kind, or in a state, in which it may lack data.
    pub fn connect(server: Server) -> Result<Live, Failure> {
        let connection = server.connect().map_err(|error| server.failure(&error))?;
        let at_start = Info::default();
        let mut live =
            Live { server, at_start, connection, touches_keys: true, has_deadlines: false, batch_keys: 1 };
        live.at_start = live.check_health()?;
        if live.at_start.text("cluster_enabled") == "1" && live.at_start.is_replica() {
            live.with(|connection| connection.call(&[b"READONLY"]))?;
        }
        live.touches_keys = live.ask(&[b"CLIENT", b"NO-TOUCH", b"ON"])?.ok().is_err();
        live.has_deadlines = live.refusal(&[b"PEXPIRETIME", b""])?.is_none();
        Ok(live)
    }

    /// Runs a command as a test, and returns its error if the command would fail for every key.
    fn refusal(&mut self, argv: &[&[u8]]) -> Result<Option<String>, Failure> {
        Ok(match self.ask(argv)? {
            // The slot of this key need not have a master.
            Reply::Error(text) if !concerns_key(&text) && !text.contains("slot not served") => Some(text),
            _ => None,
        })
    }

    pub fn eviction_warning(&self) -> Option<String> {
        let policy = self.at_start.text("maxmemory_policy");
        let evicts_by_use =
            ["lru", "lfu"].iter().any(|it| policy.ends_with(it)) && !self.at_start.is_replica();
        (self.touches_keys && evicts_by_use).then(|| {
            format!("The source refuses CLIENT NO-TOUCH, so {policy} counts each read as a use; a replica or a file avoids that.")
        })
    }

    fn with<T>(&mut self, work: impl FnOnce(&mut Connection) -> io::Result<T>) -> Result<T, Failure> {
        work(&mut self.connection).map_err(|error| self.server.failure(&error))
    }

    /// Runs a command in database 0.
    pub(crate) fn ask(&mut self, argv: &[&[u8]]) -> Result<Reply, Failure> {
        self.ask_in(0, argv)
    }

    pub(crate) fn ask_in(&mut self, database: u64, argv: &[&[u8]]) -> Result<Reply, Failure> {
        self.with(|connection| connection.select(database).and_then(|()| connection.ask(argv)))
    }

    pub fn info(&mut self, section: Option<&str>) -> Result<Info, Failure> {
        let argv = Vec::from_iter(["INFO"].into_iter().chain(section).map(str::as_bytes));
        self.with(|connection| connection.call(&argv)).map(|reply| Info::parse(&reply))
    }

    /// Whether the import includes this database.
    pub(crate) fn is_chosen(&self, database: u64) -> bool {
        self.server.database.is_none_or(|chosen| chosen == database)
    }

    /// Returns the pass that compares both sides. Without `PEXPIRETIME`, expiry times are computed from
    /// `PTTL` and get a tolerance.
    pub fn comparison(&self) -> Pass {
        Pass::Compare(if self.has_deadlines { 0 } else { CLOCK_SKEW })
    }

    /// The databases to read, with their numbers of keys. `INFO` alone is not enough: a proxy may list none, and a node of Quorate
    /// counts only its own replicas.
    pub(crate) fn sizes(&mut self) -> Result<BTreeMap<u64, usize>, Failure> {
        let parse = |(name, value): (String, String)| {
            Some((name.strip_prefix("db")?.parse().ok()?, value.split(['=', ',']).nth(1)?.parse().ok()?))
        };
        let mut sizes = BTreeMap::from_iter(self.info(Some("keyspace"))?.0.into_iter().filter_map(parse));
        if sizes.is_empty() || self.at_start.has("quorate_version") {
            for database in 0..database::COUNT as u64 {
                let size = self.with(|connection| match connection.select(database) {
                    Err(error) if error.kind() == io::ErrorKind::Other => Ok(Reply::Null),
                    selected => selected.and_then(|()| connection.ask(&[b"DBSIZE"])),
                })?;
                sizes.extend(size.number().filter(|size: &usize| 0 < *size).map(|size| (database, size)));
            }
        }
        sizes.entry(self.server.database.unwrap_or(0)).or_default();
        sizes.retain(|database, _| self.is_chosen(*database));
        Ok(sizes)
    }

    fn page(&mut self, database: u64, cursor: &[u8]) -> Result<Reply, Failure> {
        self.with(|connection| {
            connection.select(database).and_then(|()| connection.call(&[b"SCAN", cursor, b"COUNT", b"1000"]))
        })
    }

    /// Keys that have expired do not count, although `INFO` may still include them.
    pub fn has_keys(&mut self) -> Result<bool, Failure> {
        for database in self.sizes()?.into_keys() {
            let mut cursor = Some(b"0".to_vec());
            while let Some(at) = cursor {
                let page = self.page(database, &at)?;
                if !page.at(1).items().is_empty() {
                    return Ok(true);
                }
                cursor = next_cursor(&page);
            }
        }
        Ok(false)
    }

    /// Fails if the user lacks a command or a database that the import needs.
    pub fn check_access(&mut self) -> Result<(), Failure> {
        self.sizes()?.into_keys().try_for_each(|database| self.page(database, b"0").map(drop))?;
        if !self.has_keys()? {
            return Ok(());
        }
        let commands: [&[&[u8]]; 4] = [&[b"DUMP", b""], &[b"EXISTS", b""], &[b"PTTL", b""], &[b"TIME"]];
        for argv in &commands[..if self.has_deadlines { 2 } else { 4 }] {
            if let Some(text) = self.refusal(argv)? {
                let name = argv[0].escape_ascii();
                return Err(self
                    .server
                    .failure(&io::Error::other(format!("the import needs {name}: {text}"))));
            }
        }
        Ok(())
    }

    /// Visits all keys, or `only` those of one database, and calls `between` after each page.
    pub fn scan(
        &mut self,
        pass: Pass,
        only: Option<u64>,
        target: &mut Target,
        progress: Progress<'_>,
        between: &mut dyn FnMut(&mut Live, &mut Target) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut sizes = self.sizes()?;
        sizes.retain(|database, _| only.is_none_or(|only| only == *database));
        let total = sizes.values().sum();
        for database in sizes.into_keys() {
            let mut cursor = Some(b"0".to_vec());
            while let Some(at) = cursor {
                let page = self.page(database, &at)?;
                let (names, start) = (
                    Vec::from_iter(page.at(1).items().iter().map(Reply::text)),
                    self.connection.bytes_read(),
                );
                self.visit(pass, target, database, &names)?;
                progress(total, names.len(), self.connection.bytes_read() - start);
                between(self, target)?;
                cursor = next_cursor(&page);
            }
        }
        target.flush()
    }

    /// Reads these keys with their expiry times, in batches, and applies `pass` to each.
    pub(crate) fn visit(
        &mut self,
        pass: Pass,
        target: &mut Target,
        database: u64,
        mut names: &[&[u8]],
    ) -> Result<(), Failure> {
        while let Some(batch) =
            names.split_off(..self.batch_keys.min(names.len())).filter(|it| !it.is_empty())
        {
            let (mut bytes, start) = (Vec::new(), self.connection.bytes_read());
            for name in batch {
                encode(&mut bytes, &[if self.has_deadlines { b"PEXPIRETIME" } else { b"PTTL" }, name]);
                if !self.has_deadlines {
                    encode(&mut bytes, &[b"TIME"]);
                }
                encode(&mut bytes, &[b"DUMP", name]);
            }
            self.with(|connection| connection.select(database).and_then(|()| connection.send(&bytes)))?;
            for name in batch {
                let key = Key { database, name: name.to_vec(), deadline: None };
                match self.read_deadline()? {
                    Ok(deadline) => self.read_value(pass, target, Key { deadline, ..key })?,
                    Err(text) => {
                        self.with(Connection::reply)?;
                        target.reject(&Rc::new(key), &format!("the source refuses to read it: {text}"));
                    }
                }
            }
            let fitting = BATCH_BYTES * batch.len() / (self.connection.bytes_read() - start) as usize;
            self.batch_keys = fitting.clamp(1, BATCH_KEYS.min(2 * self.batch_keys));
        }
        Ok(())
    }

    /// Reads a reply. The outer error ends the import, and the inner one concerns only the command's key.
    fn key_reply(&mut self) -> Result<Result<Reply, String>, Failure> {
        self.with(|connection| match connection.reply()? {
            Reply::Error(text) if concerns_key(&text) => Ok(Err(text)),
            reply => reply.ok().map(Ok),
        })
    }

    /// Reads the replies that give a key's expiry time, and returns that time in Unix milliseconds.
    fn read_deadline(&mut self) -> Result<Result<Option<u64>, String>, Failure> {
        let time = self.key_reply()?.map(|reply| reply.number::<u64>());
        if self.has_deadlines {
            return Ok(time);
        }
        let now = self.with(|connection| connection.reply()?.ok())?;
        let [seconds, micros] = [0, 1].map(|at| now.at(at).number::<u32>().map_or(0, u64::from));
        Ok(time.map(|time| time.map(|left| left.saturating_add(1000 * seconds + micros / 1000))))
    }

    /// Reads a reply to `DUMP`, and applies `pass` to the value. A copy deletes the target's key if the
    /// source no longer has it.
    fn read_value(&mut self, pass: Pass, target: &mut Target, key: Key) -> Result<(), Failure> {
        let line = self.with(Connection::line)?;
        let (item, len) = self.with(|_| Item::header(&line).ok_or_else(malformed))?;
        if item.kind == Kind::Error {
            target.reject(
                &Rc::new(key),
                &format!("the source refuses DUMP: {}", String::from_utf8_lossy(item.bytes)),
            );
            return Ok(());
        }
        let absent = Rc::new(Key { database: key.database, name: key.name.clone(), deadline: None });
        let exists = pass.visit(target, key, &mut |sink| {
            let Some(len) = len else { return Ok(()) };
            self.with(|connection| {
                let mut payload = connection.input.by_ref().take(len as u64 + 2);
                let mut input = Input::new(&mut payload, u64::MAX);
                input.now = Some(now_ms());
                let outcome = input.payload(sink);
                io::copy(&mut payload, &mut io::sink())?;
                if let Err(damage) = outcome {
                    sink(quorate_resp::rdb::Piece::Omitted(format!("an encoding in which {}", damage.what)));
                }
                Ok(())
            })
        })?;
        if !exists && matches!(pass, Pass::Copy) {
            target.write(&absent, "UNLINK", &[]);
        }
        target.check()
    }

    /// Calls `found` for each key that only the target has. If the source's access rules refuse `EXISTS` for
    /// a key, `found` gets that key too, with the error.
    pub fn extra_keys(
        &mut self,
        target: &mut Target,
        progress: Progress<'_>,
        found: Found<'_>,
    ) -> Result<(), Failure> {
        let (sizes, mut total, mut counted) = (self.sizes()?, 0, None);
        target.scan(b"*", &mut |target, database, names| {
            if !self.is_chosen(database) {
                return Ok(());
            }
            if counted.replace(database) != Some(database) {
                total += target.ask(database, &[b"DBSIZE"])?.number().unwrap_or(0);
            }
            let (mut bytes, is_used) = (Vec::new(), sizes.contains_key(&database));
            if is_used {
                names.iter().for_each(|name| encode(&mut bytes, &[b"EXISTS", name.text()]));
                self.with(|connection| connection.select(database).and_then(|()| connection.send(&bytes)))?;
            }
            for name in names {
                let key = || Rc::new(Key { database, name: name.text().into(), deadline: None });
                match is_used.then(|| self.key_reply()).transpose()? {
                    Some(Err(text)) => found(target, key(), Some(&text)),
                    Some(Ok(reply)) if !reply.is("0") => {}
                    _ => found(target, key(), None),
                }
            }
            progress(total, names.len(), 0);
            Ok(())
        })
    }
}

/// Whether an error concerns one key, and neither the command nor the state of the server.
fn concerns_key(error: &str) -> bool {
    error.starts_with("NOPERM") && !error.contains("to run")
        || error.starts_with("MOVED")
        || error.starts_with("ASK")
}
