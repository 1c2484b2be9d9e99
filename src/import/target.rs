//! [`Target`]: sends commands to the cluster in batches, and repeats them through failovers. Each must be idempotent.
//!
//! A queued command with the check of its reply is a `Step`. If one step must be repeated, all steps of its
//! key in the batch are.

use super::capacity::Capacity;
use super::report::{Report, show};
use super::resp_client::{Connection, Reply, Server, TIMEOUT, encode};
use quorate_control::members::{Failure, Kind};
use quorate_resp::rdb::Key;
use smallvec::SmallVec;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// The steps and replies of a larger batch no longer fit the processor's cache.
const BATCH_COMMANDS: usize = 4 << 10;
const BATCH_BYTES: usize = 4 << 20;
const REFUSALS_MAX: usize = 10_000;
const PAUSE: Duration = Duration::from_millis(100);
/// How far the clocks of the source, the cluster and this host may differ, in milliseconds.
pub(crate) const CLOCK_SKEW: u64 = 1000;

pub fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64)
}

/// The error in a reply, or in that of a transaction.
fn error_in(reply: &Reply) -> Option<&str> {
    match reply {
        Reply::Error(text) => {
            Some(text.strip_prefix("EXECABORT Transaction discarded because of: ").unwrap_or(text))
        }
        _ => reply.items().iter().find(|item| matches!(item, Reply::Error(_))).and_then(error_in),
    }
}

fn is_transient(error: &str) -> bool {
    ["CLUSTERDOWN", "OVERLOADED", "LOADING", "TRYAGAIN", "INDETERMINATE", "QUOTA"]
        .iter()
        .any(|code| error.starts_with(code))
}

/// A command's name, and its arguments after the key.
pub(crate) type Command = (&'static str, Vec<Vec<u8>>);

/// The unexpected replies that a check accepts.
pub(crate) enum Tolerance {
    None,
    /// An error, because the user's rules may not allow the command.
    Refusal,
    /// A wrong reply, for up to `CLOCK_SKEW` after the first one, because the source may have expired a field
    /// earlier than the cluster. The command is retried meanwhile.
    Lag(OnceCell<Instant>),
}

impl Tolerance {
    fn allows_retry(&self) -> bool {
        let is_recent = |first: &Instant| first.elapsed() < Duration::from_millis(CLOCK_SKEW);
        matches!(self, Tolerance::Lag(first) if is_recent(first.get_or_init(Instant::now)))
    }
}

/// A queued command, and the check of its reply.
struct Step {
    tolerance: Tolerance,
    key: Rc<Key>,
    /// The command's position in `Target::bytes`.
    bytes: Range<usize>,
    accepts: Box<dyn Fn(&Reply) -> bool>,
}

#[derive(Default)]
pub struct Target {
    /// The cluster's nodes. The first is in use.
    servers: Vec<Server>,
    connection: Option<Connection>,
    bytes: Vec<u8>,
    steps: Vec<Step>,
    /// The size of the replies that the steps expect.
    pub reply_bytes: usize,
    /// After a failure, nothing more is sent.
    failure: Option<Failure>,
    /// The error of each key whose write was refused. The comparison reports it as the cause of a difference.
    refusals: BTreeMap<String, String>,
    /// The key that was rejected last, so that it is reported only once.
    last_reported: Option<Rc<Key>>,
    /// How often the commands of a key have failed.
    pub refused_keys: usize,
    /// Whether the user may run `MULTI` and `EXEC`, once that is known.
    has_transactions: Option<bool>,
    is_comparing: bool,
    warn: Option<fn(&str)>,
    pub report: Report,
    /// The estimate of the partitions' sizes. Only a dry run has one.
    pub capacity: Option<Capacity>,
}

impl Target {
    pub fn connect(servers: Vec<Server>, warn: fn(&str)) -> Result<Target, Failure> {
        let mut target = Target { servers, warn: Some(warn), ..Target::default() };
        for left in (0..target.servers.len()).rev() {
            match target.connection(0).map(drop) {
                Err(error) if error.kind() != ErrorKind::Other && 0 < left => target.servers.rotate_left(1),
                Err(error) if !is_transient(&error.to_string()) => {
                    return Err(target.servers[0].failure(&error));
                }
                _ => break,
            }
        }
        Ok(target)
    }

    fn connection(&mut self, database: u64) -> io::Result<&mut Connection> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let mut connection = self.servers[0].connect()?;
                match connection.ask(&[b"CLIENT", b"ORDER", b"RELAXED"])? {
                    Reply::Error(text) if text.starts_with("NOAUTH") => return Err(io::Error::other(text)),
                    // Other errors are ignored, because the default strict order is only slower.
                    _ => connection,
                }
            }
        };
        let connection = self.connection.insert(connection);
        connection.select(database).map(|()| connection)
    }

    /// Prepares a retry after `error`: pauses, and may switch to the next node. Fails if the error is
    /// permanent, or if nothing has succeeded for too long since `progress_at`.
    fn recover(&mut self, error: &io::Error, progress_at: Instant) -> Result<(), Failure> {
        if error.kind() == ErrorKind::Other && !is_transient(&error.to_string())
            || 2 * TIMEOUT < progress_at.elapsed()
        {
            return Err(self.servers[0].failure(error));
        }
        // Stay with a node that is only busy, because an eventually consistent class has the latest writes
        // only on the node that took them.
        if error.kind() != ErrorKind::Other || 30 * PAUSE < progress_at.elapsed() {
            self.connection = None;
            self.servers.rotate_left(1);
        }
        std::thread::sleep(PAUSE);
        Ok(())
    }

    /// Runs one command after all earlier ones.
    pub fn ask(&mut self, database: u64, argv: &[&[u8]]) -> Result<Reply, Failure> {
        self.flush()?;
        let start = Instant::now();
        loop {
            match self.connection(database).and_then(|connection| connection.ask(argv)) {
                Ok(Reply::Error(text)) if is_transient(&text) => {
                    self.recover(&io::Error::other(text), start)?
                }
                Err(error) => self.recover(&error, start)?,
                Ok(reply) => return Ok(reply),
            }
        }
    }

    /// Passes on the names that match a pattern, in pages and with their database.
    pub fn scan<E: From<Failure>>(
        &mut self,
        pattern: &[u8],
        visit: &mut impl FnMut(&mut Target, u64, &[Reply]) -> Result<(), E>,
    ) -> Result<(), E> {
        // For a user without SELECT, there is one database.
        let count = if self.ask(1, &[b"PING"]).is_ok() { quorate_resp::database::COUNT as u64 } else { 1 };
        for database in 0..count {
            let mut cursor = (self.ask(database, &[b"DBSIZE"])?.number() != Some(0)).then(|| b"0".to_vec());
            while let Some(at) = cursor {
                let page = self.ask(database, &[b"SCAN", &at, b"MATCH", pattern, b"COUNT", b"10000"])?.ok();
                let page = page.map_err(|error| Failure {
                    kind: Kind::ServerError,
                    message: format!("cannot list the cluster's keys: {error}"),
                })?;
                visit(self, database, page.at(1).items())?;
                cursor = next_cursor(&page);
            }
        }
        Ok(self.flush()?)
    }

    pub fn write(&mut self, key: &Rc<Key>, command: &str, args: &[&[u8]]) {
        self.expect(key, command, args, |_| true);
    }

    /// Like `write`, for a key that is stored under the temporary `name`.
    pub(crate) fn write_as(&mut self, key: &Rc<Key>, name: &[u8], command: &str, args: &[&[u8]]) {
        self.push(Tolerance::None, key, &[&[command.as_bytes(), name], args].concat(), Box::new(|_| true));
        self.flush_if_full();
    }

    pub(crate) fn has_transactions(&mut self) -> Result<bool, Failure> {
        if self.has_transactions.is_none() {
            let works = self.ask(0, &[b"MULTI"])?.ok().is_ok() && self.ask(0, &[b"EXEC"])?.ok().is_ok();
            self.connection = self.connection.take().filter(|_| works);
            self.has_transactions = Some(works);
        }
        Ok(self.has_transactions == Some(true))
    }

    /// Queues a transaction that deletes the key and runs these commands on it.
    pub(crate) fn replace(&mut self, key: &Rc<Key>, commands: &[Command]) {
        let mut push = |argv: &[&[u8]]| self.push(Tolerance::None, key, argv, Box::new(|_| true));
        push(&[b"MULTI"]);
        push(&[b"UNLINK", &key.name]);
        for (command, args) in commands {
            push(&Vec::from_iter(
                [command.as_bytes(), &key.name].into_iter().chain(args.iter().map(Vec::as_slice)),
            ));
        }
        push(&[b"EXEC"]);
        self.flush_if_full();
    }

    /// Tries once to delete a key, also after a failure.
    pub(crate) fn discard(&mut self, database: u64, name: &[u8]) {
        // Replies may be left unread.
        self.connection = None;
        if self.connection(database).and_then(|connection| connection.ask(&[b"UNLINK", name])).is_err() {
            self.connection = None;
        }
    }

    /// Queues `command key args...`. The key is reported unless `accepts` holds for the reply.
    pub(crate) fn expect(
        &mut self,
        key: &Rc<Key>,
        command: &str,
        args: &[&[u8]],
        accepts: impl Fn(&Reply) -> bool + 'static,
    ) {
        self.expect_with(Tolerance::None, key, command, args, accepts);
    }

    pub(crate) fn expect_with(
        &mut self,
        tolerance: Tolerance,
        key: &Rc<Key>,
        command: &str,
        args: &[&[u8]],
        accepts: impl Fn(&Reply) -> bool + 'static,
    ) {
        let argv = command.split(' ').map(str::as_bytes).chain([&key.name[..]]).chain(args.iter().copied());
        self.push(tolerance, key, &SmallVec::<[_; 8]>::from_iter(argv), Box::new(accepts));
        self.flush_if_full();
    }

    fn push(
        &mut self,
        tolerance: Tolerance,
        key: &Rc<Key>,
        argv: &[&[u8]],
        accepts: Box<dyn Fn(&Reply) -> bool>,
    ) {
        if self.failure.is_none() {
            let start = self.bytes.len();
            encode(&mut self.bytes, argv);
            self.steps.push(Step { tolerance, key: key.clone(), bytes: start..self.bytes.len(), accepts });
        }
    }

    fn flush_if_full(&mut self) {
        if BATCH_COMMANDS <= self.steps.len() || BATCH_BYTES <= self.bytes.len() + self.reply_bytes {
            self.failure = self.flush().err();
        }
    }

    /// Returns the failure of an earlier automatic flush, if there was one.
    pub(crate) fn check(&mut self) -> Result<(), Failure> {
        self.failure.take().map_or(Ok(()), Err)
    }

    /// Sends all queued commands and checks their replies, retrying after transient errors.
    pub fn flush(&mut self) -> Result<(), Failure> {
        self.check()?;
        let mut steps = std::mem::take(&mut self.steps);
        steps.sort_by_key(|step| step.key.database);
        for steps in steps.chunk_by(|a, b| a.key.database == b.key.database) {
            let mut keys = Vec::from_iter(steps.chunk_by(|a, b| Rc::ptr_eq(&a.key, &b.key)));
            let (mut left, mut progress_at) = (keys.len(), Instant::now());
            while let Err(error) = self.attempt(&mut keys) {
                if keys.len() < left {
                    (left, progress_at) = (keys.len(), Instant::now());
                }
                self.recover(&error, progress_at)?;
            }
        }
        self.bytes.clear();
        self.reply_bytes = 0;
        Ok(())
    }

    /// Sends the steps of some keys, and keeps the keys that have to be repeated.
    fn attempt(&mut self, keys: &mut Vec<&[Step]>) -> io::Result<()> {
        let commands =
            Vec::from_iter(keys.iter().copied().flatten().map(|step| &self.bytes[step.bytes.clone()]));
        let (count, bytes) = (commands.len(), commands.concat());
        let connection = self.connection(keys[0][0].key.database)?;
        connection.send(&bytes)?;
        // These errors fail the whole attempt. After a protocol error the node closes the connection, and
        // would do so again on a retry.
        let read = |_| {
            let reply = connection.reply()?;
            match error_in(&reply)
                .filter(|text| ["OOM", "ERR Protocol"].iter().any(|code| text.starts_with(code)))
            {
                Some(text) => Err(io::Error::other(text)),
                None => Ok(reply),
            }
        };
        let replies = (0..count).map(read).collect::<io::Result<Vec<_>>>()?;
        let (mut replies, mut transient) = (replies.iter(), None);
        keys.retain(|steps| {
            let (mut repeats, mut problem) = (false, None);
            for (step, reply) in steps.iter().zip(&mut replies) {
                match error_in(reply) {
                    Some(text) if is_transient(text) => (repeats, transient) = (true, Some(text)),
                    Some(_) if matches!(step.tolerance, Tolerance::Refusal) => {}
                    Some(text) => problem = problem.or(Some(text)),
                    _ if (step.accepts)(reply) => {}
                    _ if step.tolerance.allows_retry() => {
                        (repeats, transient) = (true, Some("TRYAGAIN fields are expiring"))
                    }
                    _ => problem = problem.or(Some("differs; if the source takes writes, use --follow")),
                }
            }
            if let Some(reason) = problem.filter(|_| !repeats) {
                self.refused_keys += 1;
                self.reject(&steps[0].key, reason);
            }
            repeats
        });
        transient.map_or(Ok(()), |text| Err(io::Error::other(text)))
    }

    /// Reports a key, unless it has expired meanwhile.
    pub fn reject(&mut self, key: &Rc<Key>, reason: &str) {
        let is_repeated = self.last_reported.replace(key.clone()).is_some_and(|last| Rc::ptr_eq(&last, key));
        if is_repeated || key.deadline.is_some_and(|deadline| deadline <= now_ms() + CLOCK_SKEW) {
            return;
        }
        let name = show(key);
        if !self.is_comparing && self.refusals.len() < REFUSALS_MAX {
            self.refusals.insert(name.clone(), reason.into());
        }
        let reason = self.refusals.get(&name).map_or(reason, String::as_str).to_owned();
        self.problem(&reason, name);
    }

    pub fn problem(&mut self, reason: &str, name: String) {
        if self.report.add(reason, name.clone())
            && let Some(warn) = self.warn.filter(|_| !self.is_comparing)
        {
            warn(&format!("warning: {name}: {reason}"));
        }
    }

    /// Starts the comparison with an empty report, because it finds every remaining problem again.
    pub fn begin_comparison(&mut self) {
        (self.is_comparing, self.report) = (true, Report::default());
    }
}

pub(crate) fn next_cursor(page: &Reply) -> Option<Vec<u8>> {
    Some(page.at(0).text().to_vec()).filter(|cursor| !matches!(&cursor[..], b"0" | b""))
}
