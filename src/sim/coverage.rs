//! Counts the situations that a sweep (a series of seeded runs) has reached. An invariant that always holds
//! proves nothing about a situation that never occurred, so a sweep must reach each of them. Antithesis and
//! FoundationDB call these "sometimes assertions".
//!
//! At simulator level 1 only the protocol and replica logic is real. At level 2, whole nodes run on simulated
//! I/O.

use super::network::Break;
use super::options::{Options, ProtocolName, SimLevel};

/// Makes the enum and its names from one list.
macro_rules! reached {
    ($($(#[doc = $text:literal])+ $variant:ident = $name:literal;)+) => {
        /// A situation that a sweep should reach.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Reached { $($(#[doc = $text])+ $variant),+ }

        impl Reached {
            /// All, in the order of the list.
            pub const ALL: &'static [Reached] = &[$(Reached::$variant),+];
            /// Returns the name that reports use for it.
            pub fn name(self) -> &'static str {
                match self { $(Reached::$variant => $name),+ }
            }
        }
    };
}

reached! {
    /// A node became the leader.
    Elected = "elected";
    /// A leader stepped down without crashing.
    Deposed = "deposed";
    /// A leader handed over.
    Transferred = "leadership handed over";
    /// Entries were truncated from a log.
    Cut = "entries cut";
    /// An entry was committed by a leader of a later term than its own.
    OlderTerm = "entry of an older term committed";
    /// A follower refused an append that did not match its log.
    Conflict = "append refused";
    /// A leader fetched old entries from its disk.
    Fetched = "old entries fetched";
    /// A leader's snapshot became a follower's state.
    Installed = "snapshot installed";
    /// A retried batch was logged twice and took effect once.
    Duplicate = "duplicate batch filtered";
    /// A batch was logged before an earlier batch of the same front end, and had no effect.
    Gap = "batch before its turn filtered";
    /// A write was answered.
    Written = "write answered";
    /// A client's write was refused without being appended.
    WriteRefused = "write refused";
    /// A client's write ended with an unknown outcome.
    WriteUnknown = "write with unknown outcome";
    /// A read was answered.
    Read = "read answered";
    /// A read was answered by a node that does not lead.
    FollowerRead = "read answered by a follower";
    /// A read was refused.
    ReadRefused = "read refused";
    /// Only some of the unfinished writes of a crashed node survived.
    Torn = "writes torn by a crash";
    /// A group entered a new epoch.
    Reconfigured = "members changed";
    /// A node joined an existing group.
    Joined = "newcomer joined";
    /// A node crashed again as soon as it was back.
    Storm = "restart storm";
    /// All nodes crashed at once.
    Blackout = "blackout";
    /// A node was paused.
    Paused = "pause";
    /// A replica took no input because its store was full.
    Stalled = "replica held up by its store";
    /// A node began a graceful shutdown.
    Drained = "orderly shutdown";
    /// A wall clock was set.
    Jumped = "wall clock set";
    /// The network split into two sides.
    Split = "split";
    /// One node was isolated.
    Alone = "node alone";
    /// One node reached both sides of a split.
    Bridge = "bridge";
    /// Each node reached only its neighbours.
    Ring = "ring";
    /// Links were cut in one direction only.
    Directions = "single directions cut";
    /// A link was cut and restored repeatedly.
    Flapped = "flapping cut";
    /// A link was full.
    Overflow = "link full";
    /// A message was held back on purpose.
    Held = "message held back";
    /// A corrupted node deviated from the protocol, by sending or withholding a message. This and the next
    /// two need a Byzantine-tolerant protocol.
    FaultyAction = "lie";
    /// A correct node accused a Byzantine node.
    Accused = "liar accused";
    /// A correct node has proof against a Byzantine node.
    ProvenFault = "liar convicted";
    /// In the healing phase at the end of a run, a side without a majority failed all its requests instead of
    /// leaving them open.
    RightToWait = "minority ends what it cannot do";
    /// In the healing phase, a side with a majority made progress without the rest.
    CoreProgress = "majority makes progress alone";
    /// A Paxos acceptor rejected a ballot.
    BallotRejected = "ballot rejected";
    /// A Paxos proposer took over the value of an earlier ballot.
    ValueAdopted = "value of an earlier ballot adopted";
    /// A write of a file failed once. This and the following ones need simulator level 2.
    WriteFailed = "failed write";
    /// A disk was full.
    DiskFull = "full disk";
    /// A disk was slow.
    DiskSlow = "slow disk";
    /// A bit flipped at rest.
    BitFlipped = "bit flipped at rest";
    /// A read met a sector that cannot be read.
    Unreadable = "unreadable sector";
    /// A write landed in another place of its file.
    Misdirected = "misdirected write";
    /// A read or write of a file moved fewer bytes at once than it was asked to.
    ShortTransfer = "short read or write of a file";
    /// A connection was reset.
    Reset = "connection reset";
    /// One side of a connection did not notice that it was closed.
    HalfOpen = "half-open connection";
    /// Traffic between nodes was modified in transit.
    Tampered = "tampered connection";
    /// A frame between nodes was replayed.
    Replayed = "repeated frame";
    /// A node crashed during the writes of its startup.
    CutStart = "start cut short";
    /// A node stopped because of an error of its own.
    Ended = "node ended by an error";
    /// A node whose disk had lost something did not start.
    Refused = "damaged node refused to start";
    /// A snapshot was made durable.
    Snapshotted = "snapshot made";
    /// Signatures were verified before the replica saw them. Needs a Byzantine-tolerant protocol.
    VerifiedAhead = "signature checked ahead";
    /// A node's disks went back to an older copy.
    RolledBack = "disks rolled back";
    /// A joint configuration was committed. This and the next six need `Options::members`.
    JointCommitted = "joint configuration committed";
    /// A leader refused a change of members.
    ChangeRefused = "change of members refused";
    /// A leader accepted a change after which it does not vote.
    LeaderRemoved = "leader removed";
    /// A member that reuses an earlier member's position granted a vote.
    GenerationVotes = "later holder of a position voted";
    /// A witness stored an entry.
    WitnessFed = "witness held entries";
    /// A witness reported that it cannot store more entries.
    WitnessFull = "witness at its limit";
    /// A witness led, and handed over.
    WitnessLed = "witness handed over";
    /// A group was created. This and all that follow need `Options::groups`.
    GroupCreated = "group created";
    /// A group was dropped.
    GroupDropped = "group dropped";
    /// A crash lost a catalog that the shard had begun to follow. This and all that follow are counted at
    /// simulator level 1.
    CatalogLost = "catalog lost in a crash";
    /// A node restarted with the records of a group that its catalog no longer lists.
    DropRepeated = "drop repeated after a crash";
    /// A request failed because its group was dropped.
    NoGroup = "request to a dropped group failed";
    /// A request woke a quiescent replica while faults were injected.
    Woken = "idle group used again";
    /// A group made progress while another had no quorum.
    BesideStalled = "progress beside a stalled group";
    /// An idle group served again after its leader had died.
    IdleFailover = "idle group replaced its leader";
}

impl Reached {
    /// The situations that a sweep at this simulator level should reach.
    pub(crate) fn of(level: SimLevel) -> &'static [Reached] {
        let first_of_two = Reached::WriteFailed as usize;
        match level {
            SimLevel::One => &Reached::ALL[..first_of_two],
            SimLevel::Two => OF_LEVEL_TWO,
        }
    }
    /// The situations that a sweep with these options reports.
    pub fn with(options: &Options) -> impl Iterator<Item = Reached> + use<> {
        (if options.has_operations() { OF_OPERATIONS } else { Reached::of(options.level) })
            .iter()
            .chain(Reached::of_members(options))
            .chain(Reached::of_groups(options))
            .copied()
    }
    /// Whether a protocol can reach this.
    fn occurs_in(self, protocol: ProtocolName) -> bool {
        let capabilities = protocol.capabilities();
        match self {
            Reached::BallotRejected | Reached::ValueAdopted => protocol.is_paxos(),
            Reached::Transferred => matches!(protocol, ProtocolName::Raft | ProtocolName::MultiPaxos),
            // An asynchronous core queues a batch whether or not it has a quorum.
            Reached::WriteRefused => !capabilities.is_asynchronous(),
            _ if OF_RAFT.contains(&self) => protocol == ProtocolName::Raft,
            _ if OF_BYZANTINE.contains(&self) => capabilities.is_byzantine(),
            Reached::Elected | Reached::Deposed | Reached::FollowerRead => !capabilities.is_leaderless(),
            _ => true,
        }
    }
    /// The situations that only a sweep with `Options::members` can reach.
    pub fn of_members(options: &Options) -> &'static [Reached] {
        let all = match options.protocol.capabilities().has_witnesses() {
            true => &Reached::ALL[Reached::JointCommitted as usize..=Reached::WitnessLed as usize],
            false => &[Reached::JointCommitted, Reached::ChangeRefused],
        };
        if options.members && options.level == SimLevel::One { all } else { &[] }
    }
    fn of_groups(options: &Options) -> &'static [Reached] {
        match options.level {
            _ if !options.groups => &[],
            SimLevel::One => &Reached::ALL[Reached::GroupCreated as usize..],
            SimLevel::Two => &[Reached::GroupCreated, Reached::GroupDropped, Reached::BesideStalled],
        }
    }
}

impl Break {
    /// The situation that this kind of network fault counts as.
    pub fn reached(self) -> Reached {
        match self {
            Break::Split => Reached::Split,
            Break::Alone => Reached::Alone,
            Break::Bridge => Reached::Bridge,
            Break::Ring => Reached::Ring,
            Break::Directions => Reached::Directions,
        }
    }
}

/// Simulator level 2 observes less of the nodes' internals, and injects more kinds of faults.
const OF_LEVEL_TWO: &[Reached] = {
    use Reached::*;
    &[
        Elected,
        Installed,
        Written,
        WriteRefused,
        WriteUnknown,
        Read,
        Torn,
        Blackout,
        Paused,
        Drained,
        Jumped,
        Split,
        Alone,
        Bridge,
        Ring,
        Directions,
        WriteFailed,
        DiskFull,
        DiskSlow,
        BitFlipped,
        Unreadable,
        Misdirected,
        RolledBack,
        ShortTransfer,
        Reset,
        HalfOpen,
        Tampered,
        Replayed,
        FaultyAction,
        Accused,
        ProvenFault,
        CutStart,
        Ended,
        Refused,
        Snapshotted,
        VerifiedAhead,
    ]
};
/// The situations of a sweep with `--operations`, in which members, protocols and keys change.
const OF_OPERATIONS: &[Reached] = {
    use Reached::*;
    &[
        Elected,
        Installed,
        Written,
        WriteUnknown,
        Read,
        Blackout,
        Drained,
        Split,
        Reconfigured,
        Joined,
        ChangeRefused,
    ]
};
/// The situations that only Raft can reach.
const OF_RAFT: &[Reached] = &[Reached::Cut, Reached::OlderTerm, Reached::Conflict];
/// The situations that only a Byzantine-tolerant protocol can reach.
const OF_BYZANTINE: &[Reached] = &[
    Reached::FaultyAction,
    Reached::Accused,
    Reached::ProvenFault,
    Reached::Reconfigured,
    Reached::Joined,
    Reached::VerifiedAhead,
];

/// How often each situation was reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Coverage([u64; Reached::ALL.len()]);

impl Default for Coverage {
    fn default() -> Coverage {
        Coverage([0; Reached::ALL.len()])
    }
}

impl Coverage {
    /// Builds the coverage from counts in the order of [`Reached::ALL`]. `None` if their number differs.
    pub fn of(counts: &[u64]) -> Option<Coverage> {
        counts.try_into().ok().map(Coverage)
    }
    /// Counts one occurrence of `what`.
    #[inline]
    pub(crate) fn saw(&mut self, what: Reached) {
        self.0[what as usize] += 1;
    }
    /// Counts `times` occurrences of `what`.
    pub(crate) fn saw_times(&mut self, what: Reached, times: u64) {
        self.0[what as usize] += times;
    }
    pub fn count(&self, what: Reached) -> u64 {
        self.0[what as usize]
    }
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Coverage) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, count)| *sum += count);
    }
    /// The situations that were never reached, although a sweep of this simulator level and protocol should
    /// reach them.
    pub fn missing(&self, level: SimLevel, protocol: ProtocolName) -> Vec<Reached> {
        let is_missing = |what: &Reached| self.count(*what) == 0 && what.occurs_in(protocol);
        Reached::of(level).iter().copied().filter(is_missing).collect()
    }
    /// Like `missing`, for a sweep that may have several groups. Those never change their members.
    pub fn missing_with(&self, options: &Options) -> Vec<Reached> {
        if options.has_operations() {
            return Reached::with(options).filter(|what| self.count(*what) == 0).collect();
        }
        let mut missing = self.missing(options.level, options.protocol);
        missing.retain(|what| !options.groups || !matches!(what, Reached::Reconfigured | Reached::Joined));
        let more = Reached::of_members(options).iter().chain(Reached::of_groups(options));
        missing.extend(more.filter(|what| self.count(**what) == 0));
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_situation_that_was_never_reached_is_reported_as_missing() {
        let (mut all, mut one) = (Coverage::default(), Coverage::default());
        one.saw(Reached::Torn);
        one.saw(Reached::Torn);
        all.add(&one);
        assert_eq!(all.count(Reached::Torn), 2);
        for level in [SimLevel::One, SimLevel::Two] {
            let missing = all.missing(level, ProtocolName::Raft);
            let of_raft = Reached::of(level).iter().filter(|what| what.occurs_in(ProtocolName::Raft)).count();
            assert_eq!(missing.len(), of_raft - 1);
            assert!(!missing.contains(&Reached::Torn));
        }
        let with_groups =
            |level| Reached::with(&Options { level, groups: true, members: true, ..Options::of(1) });
        let reported: Vec<Reached> = with_groups(SimLevel::One).chain(with_groups(SimLevel::Two)).collect();
        let of_any = Reached::ALL.iter().filter(|what| reported.contains(what));
        assert_eq!(of_any.count(), Reached::ALL.len(), "what no level should meet with is never missed");
    }
}
