//! Feature levels: which commands and formats a group may use. The level is replicated state and only rises (`machine::level`).

/// The level of release 0.1.0.
pub const V1: u64 = 1;
/// Adds transactions and more string, hash and key commands. An unknown command gives an error and no longer ends its batch.
pub const V2: u64 = 2;
/// Adds the catalog of groups, quiescence, rewritten log segments and wide node ids.
pub const V3: u64 = 3;
/// Meters the work and memory of every command, and corrects what some scripts, JSON paths and searches do.
pub const V4: u64 = 4;
/// Adds the expiry of hash fields, and accepts the search and JSON syntax of level 3 again.
pub const V5: u64 = 5;
/// Undoes a transaction or script that a limit stops, and corrects what some commands answer or refuse.
pub const V6: u64 = 6;
/// The highest level that this build supports.
pub const NEWEST: u64 = V6;
/// The level of release 0.3.0, which every peer and native client must support. A group below it replays its log, elects a leader and votes
/// for a higher level, but takes no requests. So only decoding and replay need to know the older levels.
pub const MINIMUM: u64 = V5;

/// Whether a group at `level` takes requests. A store that has not published its level yet shows 0.
#[inline]
pub fn is_served(level: u64) -> bool {
    MINIMUM <= level
}

/// Fails with a message for the operator unless a group at `level` takes requests.
pub fn check_served(level: u64) -> Result<(), String> {
    match level {
        0 => Err("this node is recovering its log; try again in a moment".into()),
        MINIMUM.. => Ok(()),
        _ => Err(format!(
            "the data is at feature level {level}, and is served from level {MINIMUM} on; start all members, or excuse a dead one with \
             `quorate ctl feature-level --excuse`"
        )),
    }
}

/// The levels that the threads of a node share.
#[derive(Clone, Debug, Default)]
pub struct Levels {
    /// The level of the applied log. The store publishes it.
    pub in_force: super::SharedCounter,
    /// The level for which the node wants to vote. The replica publishes it.
    pub wanted: super::SharedCounter,
    /// The level that the superblock (the data directory's metadata file) records. An older release refuses
    /// to open a directory with a level that it does not support. A vote cannot be withdrawn, so the node
    /// votes for a level only after this counter has reached it.
    pub stored: super::SharedCounter,
}
