//! The tuning options of a Raft group, with the cost of each.

use std::time::Duration;

/// The timeouts and limits of a group. They must satisfy `heartbeat < election_min < election_max` (thesis
/// 3.9).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The minimum time without a message from the leader after which a follower campaigns.
    pub election_min: Duration,
    /// The maximum of that time. Each timeout is drawn between the two, so that split votes are rare (thesis
    /// 3.4).
    pub election_max: Duration,
    /// The interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// The maximum number of entries (batches) in one append.
    pub max_log_entries_per_append: usize,
    /// The maximum size of the bodies in one append. A single entry may exceed it.
    pub append_bytes_max: usize,
    /// The maximum number of non-empty appends in flight to one follower.
    pub window_appends_max: usize,
    /// The maximum size of the bodies in flight to one follower. One append is always allowed.
    pub window_bytes_max: usize,
    /// How many applied entries stay in memory for slightly lagging followers. Costs that many entry headers.
    pub cache_entries_max: usize,
    /// The maximum size of those entries' bodies. Costs that much memory.
    pub cache_bytes_max: usize,
    /// How many unapplied entries stay in memory. Any others are read from disk when they are due. Costs that
    /// many entry headers.
    pub unapplied_entries_max: usize,
    /// The maximum size of those entries' bodies. Costs that much memory while the state machine is slow, or
    /// after a start.
    pub unapplied_bytes_max: usize,
    /// The maximum number of committed entries in one disk read. Twice as many may be on their way to the
    /// state machine.
    pub catch_up_entries_max: usize,
    /// The maximum size of the bodies in one such read. At least one entry is always read.
    pub catch_up_bytes_max: usize,
    /// How many entries below a snapshot stay in the log for slow followers. Costs that much disk. At least
    /// 1, so that recovery can check that the log matches the snapshot.
    pub trailing_entries: u64,
    /// The maximum size of a snapshot chunk.
    pub chunk_bytes_max: usize,
    /// The maximum size of the chunks in flight to one follower.
    pub chunk_window_bytes_max: u64,
    /// Once this many bytes of chunks are in flight to all followers together, a follower gets another chunk
    /// only if it has none in flight. So the total is at most this plus one chunk per follower.
    pub in_flight_chunk_bytes_max: u64,
    /// The maximum number of entries above the commit index. Further proposals are refused.
    pub uncommitted_entries_max: u64,
    /// The maximum number of reads that wait for a read index, including those of followers.
    pub reads_max: usize,
    /// The maximum number of read confirmation rounds in flight. Reads that arrive in the meantime share the
    /// next round.
    pub read_rounds_max: usize,
    /// Ask whether an election could be won before raising the term (thesis 9.6).
    pub pre_vote: bool,
    /// A leader that hears from no majority within `election_max` steps down (thesis 6.2), and a node that hears its leader
    /// ignores other candidates (thesis 4.2.3).
    pub check_quorum: bool,
    /// The size of stored entries at which a witness asks the leader to refuse writes. Costs that much disk,
    /// plus the entries then in flight.
    pub witness_bytes_max: u64,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            election_min: Duration::from_millis(150),
            election_max: Duration::from_millis(300),
            heartbeat: Duration::from_millis(50),
            max_log_entries_per_append: 100,
            append_bytes_max: 1 << 20,
            window_appends_max: 64,
            window_bytes_max: 8 << 20,
            cache_entries_max: 4096,
            cache_bytes_max: 16 << 20,
            unapplied_entries_max: 16 << 10,
            unapplied_bytes_max: 32 << 20,
            catch_up_entries_max: 1024,
            catch_up_bytes_max: 1 << 20,
            trailing_entries: 1024,
            chunk_bytes_max: 256 << 10,
            chunk_window_bytes_max: 1 << 20,
            in_flight_chunk_bytes_max: 2 << 20,
            uncommitted_entries_max: 64 << 10,
            reads_max: 16 << 10,
            read_rounds_max: 8,
            pre_vote: true,
            check_quorum: true,
            witness_bytes_max: 1 << 30,
        }
    }
}

impl Options {
    /// Draws election timeouts between `min` and twice that.
    pub(crate) fn set_election_timeout(&mut self, min: Duration) {
        (self.election_min, self.election_max) = (min, 2 * min);
    }
    /// Panics if the options contradict each other. `config` has already reported such errors with better
    /// messages.
    pub fn check(&self) {
        assert!(self.heartbeat < self.election_min, "a heartbeat must come before a follower times out");
        assert!(self.election_min < self.election_max, "time-outs are drawn between two different times");
        assert!(1 <= self.max_log_entries_per_append && 1 <= self.append_bytes_max);
        assert!(1 <= self.window_appends_max && 1 <= self.window_bytes_max);
        assert!(1 <= self.catch_up_entries_max && 1 <= self.catch_up_bytes_max);
        assert!(1 <= self.trailing_entries && 1 <= self.witness_bytes_max);
        assert!(
            1 <= self.chunk_bytes_max
                && 1 <= self.chunk_window_bytes_max
                && 1 <= self.in_flight_chunk_bytes_max
        );
        assert!(1 <= self.uncommitted_entries_max);
        assert!(1 <= self.reads_max && 1 <= self.read_rounds_max);
    }
}
