//! Decides whether a server has all the data that its applications wrote: its kind, its role, and what its user may read.

use super::commands::Statistics;
use super::info::Info;
use super::live::Live;
use super::resp_client::Reply;
use super::target::Target;
use quorate_catalog::SLOTS;
use quorate_control::members::{Failure, Kind};
use quorate_runtime::io::wait;
use std::time::{Duration, Instant};

/// An idle master pings its replicas every 10 s by default.
const MASTER_SILENCE_MAX: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A replica that applies no write for this long has worked off its backlog.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// The counters of a server that its clients' writes change.
pub struct Writes {
    /// `rdb_changes_since_last_save` and `rdb_last_save_time`.
    saved: [Option<u64>; 2],
    /// The number of calls of commands that may write.
    calls: u64,
}

impl Writes {
    /// Whether the data has changed since `earlier`. Both kinds of counter must differ, because a save alone
    /// resets the count of changes, and a write command may change nothing.
    pub fn happened_since(&self, earlier: &Writes) -> bool {
        self.saved != earlier.saved && self.calls != earlier.calls
    }
}

impl Live {
    /// Returns the failure that says why applications must not switch from this server to the cluster.
    pub(crate) fn unfit(&self, why: &str) -> Failure {
        Failure {
            kind: Kind::CheckFailed,
            message: format!("it is not safe to cut over from {}: {why}", self.server.address),
        }
    }

    /// Fails if the server may lack data now.
    pub fn check_health(&mut self) -> Result<Info, Failure> {
        let info = self.info(None)?;
        match info.defect() {
            Some(why) => Err(self.unfit(&why)),
            None if self.at_start.is_replica() && !info.is_replica() && !info.has("quorate_version") => Err(self.unfit(
                "it is no longer a replica; find out which server is the master now, and import from that one",
            )),
            None => Ok(info),
        }
    }

    /// Waits until a replica receives something from its master, because a link that has gone silent counts as up for a minute.
    pub fn await_master(&mut self, say: fn(&str)) -> Result<(), Failure> {
        let (start, first) = (Instant::now(), self.check_health()?);
        if !first.has("master_last_io_seconds_ago") {
            return Ok(());
        }
        say("The source is a replica. Waiting until it hears from its master.");
        let within = MASTER_SILENCE_MAX.saturating_sub(start.elapsed());
        let has_received = || self.check_health().map(|health| health.offset() != first.offset());
        if !wait::poll(within, POLL_INTERVAL, has_received, |answer| !matches!(answer, Ok(false)))? {
            return Err(self.unfit(&format!(
                    "it is a replica that has received nothing from its master for {MASTER_SILENCE_MAX:?}; repair the link, or import from the master"
                )));
        }
        Ok(())
    }

    /// Gives a replica that lags some time to apply its master's last writes.
    pub fn await_backlog(&mut self) -> Result<Writes, Failure> {
        let (start, mut writes) = (Instant::now(), self.writes()?);
        while self.check_health()?.is_replica() && start.elapsed() < MASTER_SILENCE_MAX {
            std::thread::sleep(QUIET_TIME);
            let earlier = std::mem::replace(&mut writes, self.writes()?);
            if !writes.happened_since(&earlier) {
                break;
            }
        }
        Ok(writes)
    }

    pub fn writes(&mut self) -> Result<Writes, Failure> {
        let info = self.info(None)?;
        let saved = ["rdb_changes_since_last_save", "rdb_last_save_time"].map(|name| info.number(name));
        Ok(Writes { saved, calls: self.statistics()?.writes(info.is_replica()) })
    }

    /// Returns the command statistics, which are empty if the server does not reveal them.
    pub fn statistics(&mut self) -> Result<Statistics, Failure> {
        Ok(Statistics::of(&Info::parse(&self.ask(&[b"INFO", b"commandstats"])?)))
    }

    /// Describes the rest of a Redis Cluster, unless this server has all slots.
    pub fn other_shards(&mut self) -> Result<Option<String>, Failure> {
        if self.at_start.text("cluster_enabled") != "1" {
            return Ok(None);
        }
        Ok(match self.ask(&[b"CLUSTER", b"NODES"])? {
            Reply::Error(text) => {
                Some(format!("any other shards of this Redis Cluster (CLUSTER NODES: {text})"))
            }
            nodes => other_shards(&String::from_utf8_lossy(nodes.text())),
        })
    }

    /// Reports each of the source's function libraries as unsupported, or that they cannot be listed.
    pub fn report_functions(&mut self, target: &mut Target) -> Result<(), Failure> {
        let libraries = self.ask(&[b"FUNCTION", b"LIST"])?;
        for library in libraries.items() {
            let name = library.field("library_name").text().escape_ascii();
            target.problem("not supported", format!("the library of functions \"{name}\""));
        }
        if let Reply::Error(text) = libraries {
            let is_denied = text.starts_with("NOPERM");
            if self.info(None)?.number("number_of_libraries").map_or(is_denied, |count| 0 < count) {
                target.problem("not supported", format!("libraries of functions (FUNCTION LIST: {text})"));
            }
        }
        Ok(())
    }
}

/// A line of `CLUSTER NODES` has an id, an address, flags, the master's id, four more words, and then ranges of slots.
fn other_shards(nodes: &str) -> Option<String> {
    let nodes =
        Vec::from_iter(nodes.lines().map(|line| Vec::from_iter(line.split(' '))).filter(|it| 8 <= it.len()));
    let own = nodes.iter().find(|node| node[2].contains("myself"));
    let master = own.map(|node| if node[3] == "-" { node[0] } else { node[3] });
    let (ours, theirs): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| Some(node[0]) == master);
    let count = |range: &&str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(usize::from(last.parse::<u16>().ok()?.checked_sub(first.parse().ok()?)?) + 1)
    };
    // A slot that is moving is listed once more, in brackets.
    let counts = Vec::from_iter(ours.iter().flat_map(|node| &node[8..]).map(count));
    let slots = counts
        .iter()
        .flatten()
        .sum::<usize>()
        .saturating_sub(counts.iter().filter(|it| it.is_none()).count());
    let masters = theirs.iter().filter(|node| 8 < node.len()).filter_map(|node| node[1].split('@').next());
    let masters = String::from_iter(masters.map(|address| format!(" {address}")));
    (slots < SLOTS as usize).then(|| {
        format!("the other shards of this Redis Cluster{masters} (this one has {slots} of {SLOTS} slots)")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shard_with_every_slot_is_the_whole_cluster() {
        let nodes = |own: &str, other: &str| {
            other_shards(&format!(
                "a h:1@9 master - 0 0 1 connected{own}\nb h:2@9 myself,slave a 0 0 1 connected\nc h:3@9,name master - 0 0 2 connected{other}\n"
            ))
        };
        assert_eq!(nodes(" 0-99 100 101-16383", ""), None);
        assert!(nodes(" 0-99 101", " 100 102-16383").unwrap().contains("h:3 (this one has 101 of 16384"));
        assert!(nodes("", " 0-16383").unwrap().contains("has 0 of"));
        assert!(nodes(" 0-16383 [7->-c]", "").unwrap().contains("has 16383 of"));
    }
}
