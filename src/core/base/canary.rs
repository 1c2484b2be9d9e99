//! Canaries: classic bugs that can be switched on. The tests must detect every one, or they prove nothing.
//!
//! A canary sits next to the correct code: `if canary::on(Canary::X) { wrong } else { right }`. Without the
//! cargo feature `canaries`, [`on`] is the constant `false` and the wrong code is compiled out. A switch
//! applies to one thread only. The simulator runs a whole cluster on one thread, so tests on other threads
//! are not affected. `quorate start --canary` switches one on in all threads of a node.
//!
//! Each entry of the list has a description of the bug, its name on the command line, and its source. Ids
//! such as R2, M1, B14 and H3, also at the start of a description, are those of the hazards in
//! `docs/internals/hazards.md`. "TOCS 2002" is Castro and Liskov's PBFT paper.

/// Generates the `Canary` enum with its names and descriptions from one list.
macro_rules! canaries {
    ($($(#[doc = $text:literal])+ $variant:ident = $name:literal, $source:literal;)+) => {
        /// A bug that can be switched on. The documentation of each variant says what goes wrong.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
        pub enum Canary { $($(#[doc = $text])+ $variant),+ }

        impl Canary {
            /// All canaries, in the order of declaration.
            pub const ALL: &'static [Canary] = &[$(Canary::$variant),+];
            /// Returns the canary's name on the command line.
            pub fn name(self) -> &'static str {
                match self { $(Canary::$variant => $name),+ }
            }
            /// Returns the paper, bug report or hazard id that describes the bug.
            pub fn source(self) -> &'static str {
                match self { $(Canary::$variant => $source),+ }
            }
            /// What goes wrong, in a sentence.
            pub fn description(self) -> &'static str {
                match self { $(Canary::$variant => concat!($($text),+).trim_ascii()),+ }
            }
        }
    };
}

canaries! {
    // Raft: elections.
    /// A vote is answered before it is durable.
    VoteBeforeDurable = "vote-before-durable", "hazard R2; Raft thesis 3.8";
    /// A restart forgets the vote of the current term.
    VoteForgotten = "vote-forgotten", "hazard R16; Raft thesis 3.8";
    /// A node votes for two candidates in one term.
    TwoVotes = "two-votes", "Raft thesis 3.4";
    /// A vote is granted without checking the candidate's log.
    VoteWithoutLogCheck = "vote-without-log-check", "Raft thesis 3.6.1";
    /// Logs are compared by their length only.
    UpToDateByLength = "up-to-date-by-length", "hazard R15; Raft thesis 3.6.1";
    /// A log that is equal does not count as up to date.
    UpToDateStrict = "up-to-date-strict", "hazard R15; Raft thesis 3.6.1";
    /// A candidate counts a late vote of an earlier term.
    VoteReplyAnyTerm = "vote-reply-any-term", "hazard R5; Xraft#33";
    /// A node raises its term without a pre-vote.
    NoPreVote = "no-pre-vote", "hazard R26; Raft thesis 9.6";
    /// A leader that has lost contact with a majority does not step down.
    NoCheckQuorum = "no-check-quorum", "hazard R26; Raft thesis 6.2";
    /// A quiescent follower stays quiescent after the link to its leader is lost.
    QuiescentWithoutLeader = "quiescent-without-leader", "Raft thesis 3.4: a follower must notice a failed leader";

    // Switching protocols.
    /// Entries after the stop slot of a log still take effect.
    AppliedAfterSeal = "applied-after-seal", "Lamport, Malkhi and Zhou, Reconfiguring a State Machine: the stop command";

    // Raft: the log.
    /// Entries are acknowledged before they are durable.
    AckBeforeDurable = "ack-before-durable", "hazard R3; NATS 2.12.1, lazy fsync";
    /// A leader counts its own copy of an entry before it is durable.
    CountOwnUndurable = "count-own-undurable", "Raft thesis 10.2.1";
    /// A single-node group commits entries before they are durable.
    SingleNodeUndurable = "single-node-undurable", "hazard R4; etcd#14370";
    /// An entry of an older term is committed by counting replicas.
    CommitOlderTerm = "commit-older-term", "hazard R1; Raft thesis 3.6.2, figure 3.7; PySyncObj#169";
    /// The leader's search for a commit index stops at the first entry of an older term.
    CommitScanStops = "commit-scan-stops", "hazard R14; RaftOS#30";
    /// A late message lowers the commit index.
    CommitFalls = "commit-falls", "hazard R7; PySyncObj#166";
    /// A follower commits entries that are not known to match the leader's.
    CommitUnverified = "commit-unverified", "hazard R11; WRaft#118";
    /// A late acknowledgement lowers a follower's match index.
    MatchFalls = "match-falls", "hazard R8; RaftOS#25, PySyncObj#167";
    /// An acknowledgement leaves the next index at or below the match index.
    NextBelowMatch = "next-below-match", "hazard R9; PySyncObj#167";
    /// A leader accepts an acknowledgement from an earlier term.
    AppendReplyAnyTerm = "append-reply-any-term", "hazard R6; CCF";
    /// A late, shorter append truncates the matching entries after it.
    CutMatchingSuffix = "cut-matching-suffix", "hazard R10; RaftOS#26, CCF";
    /// A leader's append replaces committed entries.
    ConflictCutsCommitted = "conflict-cuts-committed", "Raft thesis 3.5, figure 3.2";
    /// Writes of truncated entries count as writes of their replacements.
    CutKeepsWrites = "cut-keeps-writes", "Raft thesis 3.8, 10.2.1";
    /// Appends sent before a reconnection do not count towards the window.
    WindowOverrun = "window-overrun", "Raft thesis 10.2.1";

    // Raft: snapshots.
    /// A heartbeat, which has no consistency check, marks the follower's whole log as matching.
    HeartbeatVouches = "heartbeat-vouches", "hazard R12; WRaft#118";
    /// After a restart, entries are appended to a log that does not match the snapshot.
    ResetUnpaid = "reset-unpaid", "Raft thesis 5, figure 5.3";
    /// The term of a snapshot's last entry is taken as the current term.
    TermFromSnapshot = "term-from-snapshot", "hazard R13; WRaft#118";
    /// A follower that needs compacted entries is sent entries instead of a snapshot.
    CompactionForgetsFollower = "compaction-forgets-follower", "hazard R29; etcd#18055";
    /// The log after a snapshot is compacted while a follower is receiving that snapshot.
    FloorForgetsShipped = "floor-forgets-shipped", "Raft thesis 5.1.3; etcd, snapshot catch-up entries";
    /// A snapshot replaces a newer state.
    SnapshotOverNewer = "snapshot-over-newer", "Raft thesis 5, figure 5.3";

    // Raft: membership.
    /// A new leader changes one voter without a joint configuration, before it has committed in its term.
    ChangeBeforeOwnCommit = "change-before-own-commit", "hazard R17; Ongaro, raft-dev 2015";
    /// A leader starts a membership change while another is in progress.
    TwoPendingChanges = "two-pending-changes", "hazard R18; Raft thesis 4.1";
    /// A configuration is used from its commit instead of from its append.
    ConfigurationAtCommit = "configuration-at-commit", "hazard R18; Raft thesis 4.1";
    /// A joint configuration needs one majority of all its voters instead of a majority of each set.
    JointCountsUnion = "joint-counts-union", "hazard R19; CCF";
    /// A removed leader stops replicating before its removal is committed.
    RemovedLeaderStopsEarly = "removed-leader-stops-early", "hazard R20; Raft thesis 4.2.2";
    /// The messages of a removed member raise the term.
    RemovedMemberDisrupts = "removed-member-disrupts", "hazard R20; Raft thesis 4.2.3";
    /// Learners count towards quorums.
    LearnerInQuorum = "learner-in-quorum", "hazard R21; Raft thesis 4.2.1";
    /// A learner is promoted before it has caught up.
    PromotedBehind = "promoted-behind", "hazard R21; Raft thesis 4.2.1";
    /// A witness discards committed entries that only one voter with data holds.
    MarkerAtCommit = "marker-at-commit", "Raft thesis 3.6.3: a committed entry must survive on every quorum";

    // Raft: reads.
    /// A read index is taken before the leader has committed in its term.
    ReadBeforeOwnCommit = "read-before-own-commit", "hazard R22; Raft thesis 6.4";
    /// A read uses a heartbeat round that started before the read arrived.
    ReadJoinsRound = "read-joins-round", "hazard R23; etcd#20418";
    /// A leader answers reads without confirming its leadership.
    ReadWithoutRound = "read-without-round", "hazard R23; Raft thesis 6.4";
    /// A follower answers reads without a read index.
    ReadLocal = "read-local", "hazard R25; redis-raft";
    /// A lease or a staleness bound is not shortened by the drift of clocks.
    LeaseIgnoresDrift = "lease-ignores-drift", "hazard R24; Raft thesis 6.4.1";
    /// A lease is counted from the acknowledgement instead of the request.
    LeaseFromAcknowledgement = "lease-from-acknowledgement", "hazard R24; Raft thesis 6.4.1";
    /// A leader keeps its lease after it has told a follower to campaign.
    LeaseSurvivesTransfer = "lease-survives-transfer", "Raft thesis 6.4.1";
    /// A restart forgets the promise on which a lease rests.
    LeasePromiseForgotten = "lease-promise-forgotten", "Raft thesis 4.2.3, 6.4.1";
    /// A follower whose election timeout has grown promises for longer than a restart would honour.
    LeaseOutlastsRestart = "lease-outlasts-restart", "Raft thesis 6.4.1";
    /// Staleness is counted from the reply to a read-index request instead of the request.
    StalenessFromReply = "staleness-from-reply", "hazard R24";

    // Paxos and Multi-Paxos.
    /// A promise is answered before it is durable.
    PaxosPromiseBeforeDurable = "paxos-promise-before-durable", "hazard M1; Paxos Made Simple, 2.5";
    /// An acceptance is reported before it is durable.
    PaxosAcceptBeforeDurable = "paxos-accept-before-durable", "hazard M2; Paxos Made Simple, 2.5";
    /// Phase 2 proposes the first reported value instead of the one with the highest ballot.
    PaxosAnyAcceptedValue = "paxos-any-accepted-value", "hazard M3; Paxos Made Simple, 2.2";
    /// Different proposers use the same ballots.
    PaxosSharedBallots = "paxos-shared-ballots", "hazard M4; Paxos Made Simple, 2.5";
    /// A proposer uses its last ballot again, for other values.
    PaxosBallotReused = "paxos-ballot-reused", "hazard M5; Paxos Made Simple, 2.5";
    /// A proposer counts acceptances of another ballot.
    PaxosMixedBallots = "paxos-mixed-ballots", "hazard M6; Paxos Made Simple, 2.2";
    /// A repeated acceptance counts twice.
    PaxosCountedTwice = "paxos-counted-twice", "hazard M7; Paxos Made Simple, 2.2";
    /// A new leader does not fill the gaps between reported values with no-ops.
    PaxosGapsStayEmpty = "paxos-gaps-stay-empty", "hazard M8; Paxos Made Simple, 3";
    /// A leader commits a slot because a later one is chosen.
    PaxosSkipsGap = "paxos-skips-gap", "hazard M8; Paxos Made Simple, 3";
    /// An acceptor discards the values of other ballots above a slot that it accepts.
    PaxosTruncatesAccepted = "paxos-truncates-accepted", "hazard M9";
    /// New voters decide from the slot after the change, instead of alpha slots later.
    PaxosChangeAtOnce = "paxos-change-at-once", "hazard M11; Paxos Made Simple, 3";
    /// The answers of a node with an empty disk count as those of the earlier holder of its position.
    PaxosAmnesiacVotes = "paxos-amnesiac-votes", "hazard M12; Chandra et al., PODC 2007, 5.1";
    /// A read index is taken without asking a majority.
    PaxosReadWithoutQuorum = "paxos-read-without-quorum", "hazard R23";

    // Exactly once, and replicated state.
    /// A duplicate batch is applied again.
    DuplicateApplied = "duplicate-applied", "Raft thesis 6.3";
    /// A batch gets a new sequence number when it is forwarded to a new leader.
    ForwardRenumbered = "forward-renumbered", "Raft thesis 6.3";
    /// Each node expires keys by its own clock.
    ExpiryByLocalClock = "expiry-by-local-clock", "hazard R32; Tendermint, differing app hashes";
    /// A linearizable read decides expiry by the time of the last entry, however old that is.
    ReadIgnoresClock = "read-ignores-clock", "Redis, expired keys on replicas before 3.2";
    /// The iteration order of a hash table affects replicated state.
    UnorderedBucket = "unordered-bucket", "hazard R32; Tendermint, differing app hashes";
    /// A snapshot omits the session table.
    SnapshotWithoutSessions = "snapshot-without-sessions", "hazard R27; Raft thesis 6.3";
    /// A snapshot omits the reply cache, so a retransmitted request gets no reply.
    LastRepliesForgotten = "last-replies-forgotten", "hazard B15; Berger, Reiser and Bessani, SRDS 2021";
    /// A snapshot holds effects of entries above its slot.
    SaveAfterChange = "save-after-change", "hazard R28; etcd#13766";
    /// The digest of a checkpoint holds effects of entries above its slot.
    DigestAfterChange = "digest-after-change", "hazard R28; Castro and Liskov, TOCS 2002, 4.3 (a checkpoint is the state after its request)";

    // For the safety verifier of running nodes.
    /// A follower takes itself for the leader of its term.
    SecondLeader = "second-leader", "Raft thesis, figure 3.2: election safety";
    /// The commit index that a replica publishes wraps around.
    CommitWraps = "commit-wraps", "Raft thesis, figure 3.1: the commit index increases monotonically";

    // The log on disk.
    /// Batches are written without waiting for stable storage.
    SyncSkipped = "sync-skipped", "Raft thesis 3.8";
    /// A write that failed counts as durable.
    WriteErrorIgnored = "write-error-ignored", "hazard R31; Rebello et al., ATC 2020 (fsync failures)";
    /// Recovery accepts a torn write.
    TornTailValid = "torn-tail-valid", "Pillai et al., OSDI 2014";
    /// Corruption of durable data is truncated as if it were a torn write.
    DamageCutAsTorn = "damage-cut-as-torn", "hazard R30; Alagappan et al., FAST 2018 (PAR)";
    /// A short read is treated as the end of the file.
    ShortReadIsTheEnd = "short-read-is-the-end", "read(2): a smaller number is no error";

    // Between nodes.
    /// A replayed frame is accepted.
    FrameReplayed = "frame-replayed", "Aublin et al., EuroSys 2013; RFC 4303, 3.4.3";
    /// A node that runs from an older copy of its directory takes part as if it had lost nothing.
    RollbackUnnoticed = "rollback-unnoticed", "Chandra et al., PODC 2007, 5.1";

    // PBFT.
    /// B1: a duplicate vote counts twice.
    CountRepeatedVotes = "pbft-count-repeated-votes", "TOCS 2002, 4.3: certificates are of different replicas";
    /// B2: votes for different digests make one certificate.
    MixedCertificate = "pbft-mixed-certificate", "TOCS 2002, 4.3: matching view, number and digest";
    /// B2: votes of an earlier view count in a later one.
    VotesOutliveTheirView = "pbft-votes-outlive-their-view", "TOCS 2002, 4.3: matching view, number and digest";
    /// B3: a quorum is 2f + 1 whatever n is.
    QuorumOfThirds = "pbft-quorum-of-thirds", "TOCS 2002, 2.1; Malkhi and Reiter 1998";
    /// B4: a prepare of the primary counts besides its pre-prepare.
    PrimaryPreparesToo = "pbft-primary-prepares-too", "TOCS 2002, 4.3";
    /// An early pre-prepare counts as the primary's prepare.
    EarlyIsPrepare = "pbft-early-is-prepare", "TOCS 2002, 4.5.1: who is counted for a value has it in Q";
    /// A primary that may have forgotten early pre-prepares continues in its view.
    EarlyGoesOn = "pbft-early-goes-on", "TOCS 2002, 4.3: one request a view and number";
    /// B5: a view-change omits prepared values.
    OmitPrepared = "pbft-omit-prepared", "TOCS 2002, 4.5.1";
    /// B6: a new-view is accepted without validating its view-changes.
    NewViewUnchecked = "pbft-new-view-unchecked", "TOCS 2002, 4.5.2";
    /// B7: of two prepared values the one of the older view is chosen.
    OlderPreparedWins = "pbft-older-prepared-wins", "TOCS 2002, figure 4, condition A1";
    /// A claim that a value prepared is accepted without support from other replicas.
    FabricatedPrepared = "pbft-fabricated-prepared", "TOCS 2002, figure 4, condition A2";
    /// B9: slots outside the watermarks are accepted.
    NoWaterMarks = "pbft-no-water-marks", "TOCS 2002, 4.2";
    /// B10: f + 1 matching checkpoint messages make a checkpoint stable.
    WeakCheckpoint = "pbft-weak-checkpoint", "TOCS 2002, 4.3";
    /// B10: checkpoint messages with different digests make a checkpoint stable.
    UnequalCheckpoint = "pbft-unequal-checkpoint", "TOCS 2002, 4.3: a quorum of votes with the same digest";
    /// B10: a replica treats its own checkpoint as stable and discards the slots below it.
    CollectUnstable = "pbft-collect-unstable", "TOCS 2002, 4.3";
    /// B8: a new view does not fill gaps with null requests.
    HolesStayEmpty = "pbft-holes-stay-empty", "TOCS 2002, 4.4";
    /// B11: a primary orders batches that no other replica can authenticate.
    ProposeUnchecked = "pbft-propose-unchecked", "Aardvark, NSDI 2009, 3: the big-MAC attack";
    /// B18: messages for future views are buffered.
    KeepFutureViews = "pbft-keep-future-views", "Castro and Liskov 1999, 4.4; hazard B18";
    /// B14: each new request restarts the view-change timer.
    AnyProgressResetsTheWatch = "pbft-any-progress-resets-the-watch", "Aardvark, NSDI 2009, 3";
    /// B14: failed views do not increase the view-change timeout.
    PatienceNeverGrows = "pbft-patience-never-grows", "TOCS 2002, 4.5.2";
    /// B14: a replica does not join a view change of f + 1 others.
    NobodyJoins = "pbft-nobody-joins", "TOCS 2002, 4.5.2";
    /// B15: a request that took effect is ordered again.
    ReplayedRequest = "pbft-replayed-request", "TOCS 2002, 4.2";
    /// B16: a transferred state is installed without checking its digest.
    UncertifiedState = "pbft-uncertified-state", "TOCS 2002, 6.2.2";
    /// B17: a batch is accepted that its origin did not sign.
    UnauthenticatedBatch = "pbft-unauthenticated-batch", "Aardvark, NSDI 2009, 4.1";
    /// B17: a second pre-prepare for a slot replaces the first.
    AcceptSecondPrePrepare = "pbft-accept-second-pre-prepare", "TOCS 2002, 4.3";
    /// Votes relayed by the collector count without checking their MACs.
    UncheckedBallots = "pbft-unchecked-ballots", "TOCS 2002, 5.2: an authenticator has a MAC for each receiver";
    /// A collector takes the fast path with votes that it cannot relay.
    FastWithoutTags = "pbft-fast-without-tags", "TOCS 2002, 5.2: a link's MAC convinces no third party";
    /// The fast path needs only a quorum instead of all replicas.
    FastQuorum = "pbft-fast-quorum", "SBFT, DSN 2019, V: the fast path needs every replica's vote";
    /// A view change ignores values that were decided on the fast path.
    FastForgotten = "pbft-fast-forgotten", "SBFT, DSN 2019, V: the view change looks for what the fast path may have decided";
    /// A value accepted by `f + 1` replicas overrides one that prepared in the same view.
    FastOverPrepared = "pbft-fast-over-prepared", "Abraham and others 2017, Revisiting Fast Practical Byzantine Fault Tolerance";
    /// One replica's report is enough to treat a slot as decided.
    OneVoiceDecides = "pbft-one-voice-decides", "TOCS 2002, 6.2";
    /// B12: a native client accepts f + 1 matching replies although its reads are unordered.
    FastReadWeakQuorum = "client-fast-read-weak-quorum", "Berger, Reiser and Bessani, SRDS 2021; TOCS 2002, 5.1.3";
    /// B12: a fast read without a quorum is retried forever instead of being ordered.
    FastReadNeverOrdered = "client-fast-read-never-ordered", "Berger, Reiser and Bessani, SRDS 2021";
    /// B12: a restarted replica answers fast reads from an older state than it served before.
    FastReadAfterAmnesia = "client-fast-read-after-amnesia", "TOCS 2002, 5.1.3: any two quorums share a correct replica, which must remember";
    /// A native client counts replies of two epochs together.
    ClientCountsOtherEpochs = "client-counts-other-epochs", "Lamport, Malkhi and Zhou 2010, Reconfiguring a State Machine; SRDS 2021";
    /// B10: a view's starting checkpoint is stable at once, although only one correct replica may have reached it.
    StartIsStable = "pbft-start-is-stable", "TOCS 2002, 4.3 and figure 4: f + 1 attest a starting checkpoint, a quorum a stable one";
    /// A new epoch keeps the previous epoch's quorum size.
    EpochKeepsQuorum = "pbft-epoch-keeps-quorum", "Lamport, Malkhi and Zhou 2010, Reconfiguring a State Machine, 2";
    /// Removed members still count towards the `f + 1` reports of a decision.
    EpochKeepsVoices = "pbft-epoch-keeps-voices", "Lamport, Malkhi and Zhou 2010, Reconfiguring a State Machine, 2";
    /// Signatures by the previous epoch's keys are accepted.
    EpochKeepsKeys = "pbft-epoch-keeps-keys", "TOCS 2002, 3: keys are refreshed so that stolen ones expire";
    /// Compaction removes the only record of the current epoch.
    EpochLeavesTheLog = "pbft-epoch-leaves-the-log", "Bessani and others, USENIX ATC 2013";
    /// A snapshot interrupted by a crash is not retaken if its state was already signed.
    LostSnapshotStaysLost = "pbft-lost-snapshot-stays-lost", "TOCS 2002, 6.2: an announced checkpoint can be fetched";
    /// A reconfiguration request signed for one cluster is accepted by another.
    AmendmentOfAnyCluster = "pbft-amendment-of-any-cluster", "Abadi and Needham 1996, Prudent Engineering Practice, principle 1";
    /// The primary's signatures are not verified until it equivocates.
    SignaturesUnseen = "pbft-signatures-unseen", "Haeberlen and others, PeerReview, SOSP 2007";
    /// A replica quiesces as soon as one peer reports the same state.
    QuiescesOnOneReport = "pbft-quiesces-on-one-report", "TOCS 2002, 5.2: status messages repair what was lost";
    /// A restarted replica forgets the values that it accepted.
    ForgetWhatWasSaid = "pbft-forget-what-was-said", "Bessani and others, USENIX ATC 2013";

    // The eventual class.
    /// A backup or a forced cluster takes the state of one member of an eventual group.
    BackupOfOneReplica = "backup-of-one-replica", "a former bug in Quorate";
    /// A tombstone is collected before every replica has it.
    TombstoneCollectedEarly = "tombstone-collected-early", "Demers and others, PODC 1987: death certificates";
    /// A replica that was removed while it was away is deleted with the writes that only it has.
    FormerReplicaDeleted = "former-replica-deleted", "an earlier release of Quorate";
    /// A resize does not pass on the results of queued writes, so one whose result was lost runs again.
    ResizeForgetsResults = "resize-forgets-results", "Ongaro's thesis, 6.3: sessions are part of the state";
    /// An update is delivered before the updates of other replicas that it depends on.
    DeliveryNotCausal = "delivery-not-causal", "Birman, Schiper and Stephenson, TOCS 1991";
    /// A replica whose clock reaches a key's deadline deletes the key for everyone, although another may have renewed it.
    ExpiryReplicated = "expiry-replicated", "an earlier release of Quorate";

    // HoneyBadgerBFT.
    /// H1: binary agreement has no CONF step.
    NoConf = "hb-no-conf", "MacBrough, amiller/HoneyBadgerBFT#59";
    /// H2: the next estimate is the coin, also after a round with a single value.
    EstimateIsCoin = "hb-estimate-is-coin", "initc3/HoneyBadgerBFT-Python#8";
    /// H3: CONF carries all accepted values instead of those in the AUX votes.
    ConfOfAccepted = "hb-conf-of-accepted", "initc3/HoneyBadgerBFT-Python#57";
    /// H4: neither the combined result nor its shares are verified.
    SharesUnverified = "hb-shares-unverified", "Miller and others, CCS 2016";
    /// H5: a share of the coin is released before the CONF step is complete.
    CoinEarly = "hb-coin-early", "MacBrough, amiller/HoneyBadgerBFT#59";
    /// H6: the coin's nonce does not name the epoch.
    CoinReused = "hb-coin-reused", "Miller and others, CCS 2016";
    /// H7: a decoded value is not encoded again and compared with the root.
    EncodingUnchecked = "hb-encoding-unchecked", "Miller and others, CCS 2016";
    /// H8: an echo may carry the shard of any position.
    ShardOfAnyPosition = "hb-shard-of-any-position", "Miller and others, CCS 2016";
    /// H9: `f + 1` READY messages do not make a member send its own.
    ReadyNotAmplified = "hb-ready-not-amplified", "Bracha 1987";
    /// H9: `f + 1` READY messages deliver a value.
    DeliverOnWeakQuorum = "hb-deliver-on-weak-quorum", "Bracha 1987";
    /// H10: a member votes against the missing proposals once a single one is included.
    ExcludeEarly = "hb-exclude-early", "Miller and others, CCS 2016";
    /// H11: decryption shares are released before the subset is fixed.
    DecryptEarly = "hb-decrypt-early", "Miller and others, CCS 2016";
    /// H12: a batch that several members proposed is committed once for each of them.
    ProposalsNotDeduplicated = "hb-proposals-not-deduplicated", "Miller and others, CCS 2016";
    /// H13: a member stops voting as soon as it has decided.
    HaltAtDecision = "hb-halt-at-decision", "poanetwork/hbbft, the TERM message";
    /// H14: messages of future epochs are buffered without a limit.
    KeepFutureEpochs = "hb-keep-future-epochs", "hazard H14";

    // Hierarchical consensus.
    /// A message of the overlay leaves a region before the region has committed its records.
    RegionSendsBeforeCommit = "region-sends-before-commit", "hazard R3, with the regional log as the disk";
    /// A new regional leader recovers the overlay before its whole log is committed.
    RegionSpeaksBeforeReplay = "region-speaks-before-replay", "hazard R22; Raft thesis 6.4";
    /// A change of nodes takes its first step before the classes are checked.
    ChangeBeforeCheck = "change-before-check", "docs/operating/members.md: a refusal changes nothing";
    /// A resize with zero trust switches to the new groups without comparing what they have received.
    ResizeUnverified = "resize-unverified", "PBFT, 4.3: state from one replica needs a digest from f + 1";
    /// A proposal that has been carried out is accepted again.
    ProposalReplayed = "proposal-replayed", "EIP-155: a signed transaction is valid once";
    /// A proposal is accepted with one signature fewer than the threshold.
    ProposalOneSignatureShort = "proposal-one-signature-short", "CCF: a proposal needs a majority of members";

    // Transactions across partitions.
    /// A read does not wait for a transaction that has run only in other partitions.
    ReadIgnoresLocks = "read-ignores-locks", "Bailis et al., RAMP transactions: fractured reads";
    /// A listing or search returns what it has read while a transaction had committed in only some partitions.
    ListingIgnoresBalance = "listing-ignores-balance", "Bailis et al., RAMP transactions: fractured reads";
    /// A batch runs while an earlier one of its node waits for a lock.
    BatchOvertakesLocked = "batch-overtakes-locked", "docs/using/clients.md: commands take effect in the order sent";
    /// A PBFT primary leaves a body out of its pre-prepare, although the backup has not said that it holds it.
    OmitsUnheldBody = "omits-unheld-body", "Narwhal, 3.2: a digest is ordered only if its body is available";
    /// A partition's limit stays at the vote of a member that has failed.
    OldVoteBindsPool = "old-vote-binds-pool", "docs/operating/classes.md: the partitions share the quota";
    /// A group runs pipelines as their commits arrive, and not by their positions.
    PipelineIgnoresOrder = "pipeline-ignores-order", "docs/using/clients.md: commands take effect in the order sent";
    /// A late part gets its locks after recovery has aborted the transaction for lack of it.
    PreparedAfterAbort = "prepared-after-abort", "Taft et al., CockroachDB: parallel commits";
    /// A coordinator aborts although every group may have granted its locks.
    AbortOnTimeout = "abort-on-timeout", "Gray and Lamport, Consensus on Transaction Commit";
    /// A group grants its locks without checking that its part of the transaction stays within the limits.
    GrantWithoutRehearsal = "grant-without-rehearsal", "Gray and Lamport, Consensus on Transaction Commit: a prepared group must be able to commit";
    /// The writes of a transaction that a limit has stopped in one partition stay in the others.
    StopKeepsOtherWrites = "stop-keeps-other-writes", "Haerder and Reuter, Principles of Transaction-Oriented Database Recovery";
    /// A backup captures each partition at a moment of its own.
    BackupWithoutBarrier = "backup-without-barrier", "Chandy and Lamport, Distributed Snapshots";
    /// A restore believes what one member of a Byzantine-tolerant group has signed.
    BackupTrustsShipper = "backup-trusts-shipper", "PBFT, 4.3: state from one replica needs a digest from f + 1";
    /// The continuous backup treats a replica that gets no entries as proof that its group is idle.
    BackupTrustsSilence = "backup-trusts-silence", "Raft thesis 6.4: a deposed leader must not serve reads";
    /// A resize leaves out the keys that have changed just before the old groups froze.
    ResizeSkipsLastRound = "resize-skips-last-round", "Clark et al., Live Migration of Virtual Machines, NSDI 2005, 3.3";
    /// The new groups of a resize take over while the old ones still accept writes.
    ResizeWithoutFreeze = "resize-without-freeze", "Lamport, Malkhi and Zhou, Reconfiguring a State Machine, 3.1";
    /// The new groups of a restore take over before they have acknowledged the last chunks.
    RestoreSwitchesEarly = "restore-switches-early", "Pillai et al., All File Systems Are Not Created Equal, OSDI 2014";
    /// With zero trust, a node that forwards to a group passes for a native client.
    ForwardedWriteTrusted = "forwarded-write-trusted", "Hardy, The Confused Deputy";

    // The cache of long values.
    /// An entry that waits for space in the cache keeps marking its own values as used, so they are never evicted.
    EntryPinsCache = "entry-pins-cache", "an earlier release of Quorate";
}

impl Canary {
    /// Looks up a canary by its name on the command line.
    pub fn named(name: &str) -> Option<Canary> {
        Canary::ALL.iter().copied().find(|canary| canary.name() == name)
    }
}

#[cfg(feature = "canaries")]
static IN_NEW_THREADS: std::sync::OnceLock<Canary> = std::sync::OnceLock::new();

#[cfg(feature = "canaries")]
thread_local! {
    static ON: std::cell::Cell<Option<Canary>> = std::cell::Cell::new(IN_NEW_THREADS.get().copied());
}

/// Switches the bug on permanently in all threads that start from now on. Only the first call has an effect.
#[cfg(feature = "canaries")]
pub fn in_new_threads(canary: Canary) {
    IN_NEW_THREADS.get_or_init(|| canary);
}

/// Returns whether this canary is switched on in the calling thread.
#[cfg(feature = "canaries")]
#[inline]
pub fn on(canary: Canary) -> bool {
    ON.with(|on| on.get() == Some(canary))
}

/// Returns `false`, because this build lacks the cargo feature `canaries`.
#[cfg(not(feature = "canaries"))]
#[inline(always)]
pub const fn on(_: Canary) -> bool {
    false
}

/// Runs `body` with the canary switched on in this thread. The previous setting is restored afterwards, even
/// after a panic.
#[cfg(feature = "canaries")]
pub fn with<T>(canary: Canary, body: impl FnOnce() -> T) -> T {
    struct Restore(Option<Canary>);
    impl Drop for Restore {
        fn drop(&mut self) {
            ON.with(|on| on.set(self.0));
        }
    }
    let _restore = Restore(ON.with(|on| on.replace(Some(canary))));
    body()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_unique_and_round_trip() {
        let names: BTreeSet<_> = Canary::ALL.iter().map(|canary| canary.name()).collect();
        assert_eq!(names.len(), Canary::ALL.len());
        for canary in Canary::ALL {
            assert_eq!(Canary::named(canary.name()), Some(*canary));
            assert!(canary.description().ends_with('.') && !canary.source().is_empty());
        }
        assert_eq!(Canary::named("no-such-bug"), None);
    }

    #[cfg(feature = "canaries")]
    #[test]
    fn a_switch_is_off_after_a_panic_too() {
        let inside = std::panic::catch_unwind(|| {
            with(Canary::CommitOlderTerm, || {
                assert!(on(Canary::CommitOlderTerm));
                panic!("found")
            })
        });
        assert!(inside.is_err() && !on(Canary::CommitOlderTerm));
    }
}
