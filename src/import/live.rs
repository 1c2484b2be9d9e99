//! [`Live`]: reads a running server with `SCAN` and `DUMP`, which managed services allow too.

use super::link::{Link, Reply, Server, encode, malformed};
use super::target::{CLOCK_SKEW, Target};
use super::values::Pass;
use quorate_node::control::members::{self, Failure};
use quorate_resp::database;
use quorate_resp::rdb::{Input, Key};
use quorate_resp::read::{Item, Kind};
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::rc::Rc;

/// The source buffers the values of a batch, so their number follows the sizes seen.
const BATCH_BYTES: usize = 4 << 20;
const BATCH_KEYS: usize = 1024;

/// Takes the number of all keys, and the keys and bytes since its last call.
pub type Progress<'a> = &'a mut dyn FnMut(usize, usize, u64);

pub struct Live {
    pub server: Server,
    link: Link,
    /// Redis 6 lacks `PEXPIRETIME`.
    has_deadlines: bool,
    batch_keys: usize,
}

impl Live {
    pub fn connect(server: Server) -> Result<Live, Failure> {
        let link = server.connect().map_err(|error| server.failure(&error))?;
        let mut live = Live { server, link, has_deadlines: false, batch_keys: 1 };
        live.has_deadlines = live.ask(&[b"PEXPIRETIME", b""])?.ok().is_ok();
        Ok(live)
    }

    fn with<T>(&mut self, work: impl FnOnce(&mut Link) -> io::Result<T>) -> Result<T, Failure> {
        work(&mut self.link).map_err(|error| self.server.failure(&error))
    }

    /// In database 0.
    pub fn ask(&mut self, words: &[&[u8]]) -> Result<Reply, Failure> {
        self.with(|link| link.select(0).and_then(|()| link.ask(words)))
    }

    pub fn info(&mut self, section: &str) -> Result<BTreeMap<String, String>, Failure> {
        let reply = self.with(|link| link.call(&[b"INFO", section.as_bytes()]))?;
        let text = String::from_utf8_lossy(reply.text());
        Ok(text
            .lines()
            .filter_map(|line| line.split_once(':'))
            .map(|(name, value)| (name.into(), value.into()))
            .collect())
    }

    pub fn is_chosen(&self, database: u64) -> bool {
        self.server.database.is_none_or(|chosen| chosen == database)
    }

    pub fn comparison(&self) -> Pass {
        Pass::Compare(if self.has_deadlines { 0 } else { CLOCK_SKEW })
    }

    /// The number of keys of each database that has some.
    fn sizes(&mut self) -> Result<BTreeMap<u64, usize>, Failure> {
        let parse = |(name, value): (String, String)| {
            Some((name.strip_prefix("db")?.parse().ok()?, value.split(['=', ',']).nth(1)?.parse().ok()?))
        };
        Ok(self.info("keyspace")?.into_iter().filter_map(parse).filter(|it| self.is_chosen(it.0)).collect())
    }

    /// Visits all keys, and calls `between` after each page.
    pub fn scan(
        &mut self,
        pass: Pass,
        target: &mut Target,
        progress: Progress<'_>,
        between: &mut dyn FnMut(&mut Live, &mut Target) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let sizes = self.sizes()?;
        let total = sizes.values().sum();
        for database in sizes.into_keys() {
            let mut cursor = Some(b"0".to_vec());
            while let Some(at) = cursor {
                let page = self.with(|link| {
                    link.select(database).and_then(|()| link.call(&[b"SCAN", &at, b"COUNT", b"1000"]))
                })?;
                let (names, start) =
                    (Vec::from_iter(page.at(1).items().iter().map(Reply::text)), self.link.bytes_read());
                self.visit(pass, target, database, &names)?;
                progress(total, names.len(), self.link.bytes_read() - start);
                between(self, target)?;
                cursor = next_cursor(&page);
            }
        }
        target.flush()
    }

    pub fn visit(
        &mut self,
        pass: Pass,
        target: &mut Target,
        database: u64,
        mut names: &[&[u8]],
    ) -> Result<(), Failure> {
        while let Some(batch) =
            names.split_off(..self.batch_keys.min(names.len())).filter(|it| !it.is_empty())
        {
            let (mut bytes, start) = (Vec::new(), self.link.bytes_read());
            for name in batch {
                encode(&mut bytes, &[if self.has_deadlines { b"PEXPIRETIME" } else { b"PTTL" }, name]);
                if !self.has_deadlines {
                    encode(&mut bytes, &[b"TIME"]);
                }
                encode(&mut bytes, &[b"DUMP", name]);
            }
            self.with(|link| link.select(database).and_then(|()| link.send(&bytes)))?;
            for name in batch {
                let deadline = self.read_deadline()?;
                self.read_value(pass, target, Key { database, name: name.to_vec(), deadline })?;
            }
            let fitting = BATCH_BYTES * batch.len() / (self.link.bytes_read() - start) as usize;
            self.batch_keys = fitting.clamp(1, BATCH_KEYS.min(2 * self.batch_keys));
        }
        Ok(())
    }

    fn read_deadline(&mut self) -> Result<Option<u64>, Failure> {
        let time = self.with(|link| link.reply()?.ok())?.number::<u64>();
        if self.has_deadlines {
            return Ok(time);
        }
        let now = self.with(|link| link.reply()?.ok())?;
        let [seconds, micros] = [0, 1].map(|at| now.at(at).number::<u32>().map_or(0, u64::from));
        Ok(time.map(|left| left.saturating_add(1000 * seconds + micros / 1000)))
    }

    fn read_value(&mut self, pass: Pass, target: &mut Target, key: Key) -> Result<(), Failure> {
        let line = self.with(Link::line)?;
        let (item, len) = self.with(|_| Item::header(&line).ok_or_else(malformed))?;
        if item.kind == Kind::Error {
            target.reject(
                &Rc::new(key),
                &format!("the source refuses DUMP: {}", String::from_utf8_lossy(item.bytes)),
            );
            return Ok(());
        }
        pass.visit(target, key, &mut |sink| {
            let Some(len) = len else { return Ok(()) };
            self.with(|link| {
                let mut payload = link.input.by_ref().take(len as u64 + 2);
                let outcome = Input::new(&mut payload, u64::MAX).payload(sink);
                io::copy(&mut payload, &mut io::sink())?;
                if let Err(damage) = outcome {
                    sink(quorate_resp::rdb::Piece::Omitted(format!("an encoding in which {}", damage.what)));
                }
                Ok(())
            })
        })
    }

    /// Passes on the keys that only the target has.
    pub fn extra_keys(
        &mut self,
        target: &mut Target,
        progress: Progress<'_>,
        found: &mut dyn FnMut(&mut Target, Rc<Key>),
    ) -> Result<(), Failure> {
        let (sizes, mut total) = (self.sizes()?, 0);
        // Below feature level 4, or for a user without SELECT, there is one database.
        let count = if target.ask(1, &[b"PING"]).is_ok() { database::COUNT as u64 } else { 1 };
        for database in Vec::from_iter((0..count).filter(|it| self.is_chosen(*it))) {
            let size = target.ask(database, &[b"DBSIZE"])?.number().unwrap_or(0);
            total += size;

            let mut cursor = (0 < size).then(|| b"0".to_vec());
            while let Some(at) = cursor {
                let page = target.ask(database, &[b"SCAN", &at, b"COUNT", b"10000"])?.ok();
                let page = page.map_err(|error| Failure {
                    kind: members::Kind::ServerError,
                    message: format!("cannot list the cluster's keys: {error}"),
                })?;
                let (names, mut bytes, is_used) =
                    (page.at(1).items(), Vec::new(), sizes.contains_key(&database));
                if is_used {
                    names.iter().for_each(|name| encode(&mut bytes, &[b"EXISTS", name.text()]));
                    self.with(|link| link.select(database).and_then(|()| link.send(&bytes)))?;
                }
                for name in names {
                    if !is_used || self.with(|link| link.reply()?.ok())?.is("0") {
                        found(target, Rc::new(Key { database, name: name.text().into(), deadline: None }));
                    }
                }
                progress(total, names.len(), 0);
                cursor = next_cursor(&page);
            }
        }
        target.flush()
    }
}

fn next_cursor(page: &Reply) -> Option<Vec<u8>> {
    Some(page.at(0).text().to_vec()).filter(|cursor| !matches!(&cursor[..], b"0" | b""))
}
