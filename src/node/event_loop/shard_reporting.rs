//! Reports the state of the shards after the first, and of the catalog, to operators. Shard 0 reports through
//! `reporting`, together with group 1.

use quorate_core::base::{NodeId, SortedSet};
use quorate_core::wire::hop::LinkEvent;
use quorate_replica::events::{Event, EventSink};
use quorate_replica::groups::Directory;
use quorate_replica::replica::group::LOG_SPACE_MIN;
use quorate_replica::status::{LogFacts, Status};
use quorate_runtime::log::LogStatus;

/// Publishes the state of one shard's log.
pub(crate) struct LogReporter {
    shard: u8,
    log: LogStatus,
    is_direct: bool,
    is_full: bool,
}

impl LogReporter {
    pub fn new(shard: u8, log: LogStatus, is_direct: bool) -> LogReporter {
        LogReporter { shard, log, is_direct, is_full: false }
    }

    /// Call it once a second.
    pub fn report(&mut self, status: &Status, events: &EventSink) {
        let LogReporter { shard, log, .. } = &*self;
        let error = disk_error(log).map(|why| format!("{why} (shard {shard})"));
        let (segments, bytes) = (log.segments.get(), log.bytes.get());
        let log = LogFacts { segments, bytes, first: log.first.get(), direct: self.is_direct };
        status.update_shard(*shard, |facts| (facts.log, facts.disk_error) = (log, error.clone()));
        if std::mem::replace(&mut self.is_full, error.is_some()) != self.is_full {
            events
                .emit(error.map_or(Event::DiskRoom, |why| Event::DiskError { operation: "log".into(), why }));
        }
    }
}

/// Why a log cannot be written, if it cannot.
pub(crate) fn disk_error(log: &LogStatus) -> Option<String> {
    let why =
        "full: writes that add data are refused; delete keys and run `quorate ctl compact`, or add space";
    (log.space.get() < LOG_SPACE_MIN).then(|| why.into())
}

/// Publishes one shard's links. When a peer fails, the links of all shards fail, so a shard logs only the
/// events that shard 0 does not log.
pub(crate) struct LinksReporter {
    shard: u8,
    /// The peers whose link this shard has logged as down.
    logged: SortedSet<NodeId>,
}

impl LinksReporter {
    pub fn new(shard: u8) -> LinksReporter {
        LinksReporter { shard, logged: SortedSet::new() }
    }

    pub fn publish(&mut self, status: &Status, events: &EventSink, event: LinkEvent) {
        let shard = self.shard;
        match event {
            LinkEvent::Up { peer, address } => {
                status.update_shard(shard, |facts| _ = facts.links.insert(peer.0, Ok(())));
                if self.logged.remove(&peer) {
                    events.emit(Event::PeerUp { peer: peer.0, address });
                }
            }
            LinkEvent::Down { peer, why } => {
                let why = format!("shard {shard}: {why}");
                let was_up = status.facts().peers.iter().any(|known| known.node == peer.0 && known.up);
                status.update_shard(shard, |facts| _ = facts.links.insert(peer.0, Err(why.clone())));
                if was_up && self.logged.insert(peer) {
                    events.emit(Event::PeerDown { peer: peer.0, why: why.into() });
                }
            }
            LinkEvent::Refused { who, why } if !why.starts_with("cannot connect") => {
                events.emit(Event::Refused { who, why: format!("shard {shard}: {why}").into() });
            }
            LinkEvent::Refused { .. } => {}
        }
    }
}

/// Logs each new version of the catalog.
pub(crate) struct CatalogReporter {
    directory: Directory,
    /// The number of changes of the directory seen so far.
    seen: u64,
}

impl CatalogReporter {
    /// The version with which the node starts is not logged.
    pub fn new(directory: Directory) -> CatalogReporter {
        let mut seen = 0;
        directory.news(&mut seen);
        CatalogReporter { directory, seen }
    }

    pub fn look(&mut self, events: &EventSink) {
        if let Some(groups) = self.directory.news(&mut self.seen) {
            let (version, classes) = (groups.catalog.version, groups.catalog.active().count() as u64);
            events.emit(Event::Catalog { version, classes, groups: groups.all.len() as u64 });
        }
    }
}
