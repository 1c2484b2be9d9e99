//! Runs the commands before and after a load: the setup of a scripted workload, the measurement of its vector
//! searches' recall, and `--clean`.

use crate::connection::{auth_command, command};
use crate::error::{GenerateError, LoadError};
use crate::generator::Observer;
use crate::node_info::Session;
use crate::plan::Plan;
use crate::workload::script::{Script, Values};
use quorate_core::base::Prng;
use quorate_resp::read::{self, Kind};
use quorate_runtime::http::client::Access;
use std::io;
use std::time::{Duration, Instant};

const REPLY_WITHIN: Duration = Duration::from_secs(60);
/// An index that gains nothing for this long is not waited for.
const INDEX_STUCK_AFTER: Duration = Duration::from_secs(30);
/// The number of searches from which the recall is measured.
const QUERIES: usize = 100;
const RETRIES_MAX: usize = 50;
/// The error codes after which a command is retried.
const TRANSIENT: [&str; 5] = ["CLUSTERDOWN", "OVERLOADED", "LOADING", "TRYAGAIN", "INDETERMINATE"];

/// A blocking connection for the commands before and after a load.
pub(super) struct Upkeep<'a> {
    session: Session,
    plan: &'a Plan,
}

/// All strings of a reply, in order.
fn strings(mut reply: &[u8]) -> Vec<&[u8]> {
    std::iter::from_fn(|| read::item(&mut reply))
        .filter(|item| matches!(item.kind, Kind::Bulk | Kind::Status))
        .map(|item| item.bytes)
        .collect()
}

/// The number that follows `name` in a reply.
fn field(mut reply: &[u8], name: &str) -> Option<f64> {
    let mut items =
        std::iter::from_fn(|| read::item(&mut reply)).skip_while(|item| item.bytes != name.as_bytes());
    str::from_utf8(items.nth(1)?.bytes).ok()?.parse().ok()
}

fn failed(what: &str) -> impl Fn(io::Error) -> LoadError {
    move |error| LoadError::Child {
        what: format!("cannot {what}: {error}"),
        cure: "check the workload, the user's rules and the cluster".into(),
    }
}

impl<'a> Upkeep<'a> {
    pub fn open(
        endpoints: &[String],
        user: Option<&str>,
        plan: &'a Plan,
        access: &Access,
    ) -> Result<Upkeep<'a>, LoadError> {
        let open = |endpoint: &String| {
            Session::open(endpoint, auth_command(user, plan.password.as_deref()), REPLY_WITHIN, access)
                .map_err(|source| match source.kind() {
                    io::ErrorKind::Other => {
                        GenerateError::Password { endpoint: endpoint.clone(), text: source.to_string() }
                    }
                    _ => GenerateError::Connect { endpoint: endpoint.clone(), source },
                })
        };
        Ok(Upkeep {
            session: endpoints[1..]
                .iter()
                .fold(open(&endpoints[0]), |found, next| found.or_else(|_| open(next)))?,
            plan,
        })
    }

    fn call(&mut self, command: &[u8]) -> io::Result<Vec<u8>> {
        for _ in 0..RETRIES_MAX {
            match self.session.call(command) {
                Err(error) if TRANSIENT.iter().any(|code| error.to_string().starts_with(code)) => {
                    std::thread::sleep(Duration::from_millis(200))
                }
                outcome => return outcome,
            }
        }
        self.session.call(command)
    }

    fn run(
        &mut self,
        script: &Script,
        template: &crate::workload::script::Template,
        random: u64,
    ) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        script.write(
            template,
            Values { prefix: &self.plan.key_prefix, key: 0, value: b"value", random },
            &mut bytes,
        );
        self.call(&bytes)
    }

    pub fn set_up(&mut self, script: &Script) -> Result<(), LoadError> {
        for (name, text) in &script.lua {
            self.call(&command(&[b"SCRIPT", b"LOAD", text.as_bytes()]))
                .map_err(failed(&format!("load the script {name}")))?;
        }
        for template in &script.setup {
            match self.run(script, template, 0) {
                Err(error) if !error.to_string().contains("already exists") => {
                    return Err(failed("set the workload up")(error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Waits until this server has built the workload's indexes. A load that began earlier would measure
    /// their construction, and slow it down.
    pub fn await_indexes(&mut self, observer: &mut dyn Observer) -> io::Result<()> {
        let (indexes, prefix) =
            (self.session.call(&command(&[b"FT._LIST"]))?, self.plan.key_prefix.as_bytes());
        for index in strings(&indexes).into_iter().filter(|name| name.starts_with(prefix)) {
            let (mut best, mut since) = (0.0, Instant::now());
            while best < 1.0 && since.elapsed() < INDEX_STUCK_AFTER && !observer.is_interrupted() {
                let info = self.session.call(&command(&[b"FT.INFO", index]))?;
                let pending = field(&info, "vectors_pending").unwrap_or(0.0);
                let keys = self.plan.keys as f64;
                let share = field(&info, "percent_indexed").unwrap_or(1.0) * keys / (keys + pending);
                if best < share {
                    (best, since) = (share, Instant::now());
                }
                observer.indexing(share);
                std::thread::sleep(Duration::from_millis(if share < 1.0 { 100 } else { 0 }));
            }
        }
        Ok(())
    }

    /// The share of the true nearest neighbours, by Euclidean distance, that the script's search returns, and their number.
    pub fn recall(&mut self, script: &Script) -> Result<Option<(f64, usize)>, LoadError> {
        let Some(search) = script.operations.iter().find(|it| 0 < it.recall) else { return Ok(None) };
        let mut random = Prng::from_seed(self.plan.seed);
        let mut queries = Vec::from_iter(
            (0..QUERIES)
                .map(|_| random.next_u64())
                .map(|seed| (seed, Vec::from_iter(script.vector(seed)), Vec::new())),
        );
        for key in 0..self.plan.keys {
            let vector = Vec::from_iter(script.vector(key));
            for (_, query, nearest) in &mut queries {
                let distance: f32 = vector.iter().zip(&*query).map(|(a, b)| (a - b) * (a - b)).sum();
                nearest.insert(nearest.partition_point(|(other, _)| *other <= distance), (distance, key));
                nearest.truncate(search.recall);
            }
        }
        let mut sum = 0.0;
        for (seed, _, nearest) in queries {
            let reply = self.run(script, &search.command, seed).map_err(failed("measure the recall"))?;
            let (found, prefix) = (strings(&reply), &self.plan.key_prefix);
            sum += nearest
                .iter()
                .filter(|(_, key)| found.contains(&format!("{prefix}{key:012}").as_bytes()))
                .count() as f64
                / nearest.len() as f64;
        }
        Ok(Some((sum / QUERIES as f64, search.recall)))
    }

    /// Deletes the indexes and the keys whose names begin with `prefix`. Returns the number of keys.
    pub fn clean(&mut self, prefix: &str, progress: &dyn Fn(usize)) -> Result<usize, LoadError> {
        let indexes = match self.call(&command(&[b"FT._LIST"])) {
            // A server without search has no indexes.
            Err(error) if error.kind() == io::ErrorKind::Other => Vec::new(),
            other => other.map_err(failed("list the indexes"))?,
        };
        for index in strings(&indexes).into_iter().filter(|name| name.starts_with(prefix.as_bytes())) {
            self.call(&command(&[b"FT.DROPINDEX", index])).map_err(failed("drop the workload's index"))?;
        }
        let escaped =
            prefix.chars().flat_map(|it| r"*?[]\".contains(it).then_some('\\').into_iter().chain([it]));
        let (pattern, mut cursor, mut deleted) = (String::from_iter(escaped) + "*", b"0".to_vec(), 0);
        loop {
            let page = self
                .call(&command(&[b"SCAN", &cursor, b"MATCH", pattern.as_bytes(), b"COUNT", b"2000"]))
                .map_err(failed("list the keys"))?;
            let [next, keys @ ..] = &strings(&page)[..] else { return Ok(deleted) };
            self.delete(keys).map_err(failed("delete the keys"))?;
            (cursor, deleted) = (next.to_vec(), deleted + keys.len());
            progress(deleted);
            if cursor == b"0" {
                return Ok(deleted);
            }
        }
    }

    fn delete(&mut self, keys: &[&[u8]]) -> io::Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        match self.call(&command(&[&[&b"UNLINK"[..]], keys].concat())) {
            // Some classes refuse a command that spans partitions, so split the keys in half. That is cheap,
            // because a `SCAN` page lists many keys of one partition in a row.
            Err(error) if 1 < keys.len() && error.to_string().starts_with("CROSS") => {
                keys.chunks(keys.len().div_ceil(2)).try_for_each(|half| self.delete(half))
            }
            outcome => outcome.map(drop),
        }
    }
}
