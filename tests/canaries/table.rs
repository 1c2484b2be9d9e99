//! Lists for each canary (deliberate bug) its *finder*, the test that must detect it. `Finder` in `mod.rs`
//! describes the kinds of finder.
//!
//! `property` names the check that must fail. `typical` says that about one seed in so many finds the bug.
//! These numbers were measured over 100 to 2,000 seeds, and over 16 to 60 for `Members` and `Ballots`.

use super::Finder::{self, Ballots, Byzantine, Directed, Epochs, Members, Nodes, Scenario, Scheduled, Seeds};
use super::{disk, modules, pool};
use crate::model::paxos::scenarios;
use crate::pbft::{bodies, cases, collectors, early, fast, members, primary, starts};
use crate::switching;
use quorate_consensus::bft::Attack;
use quorate_core::base::NodeId;
use quorate_core::base::canary::Canary;
use quorate_sim::ProtocolName::{MultiPaxos, Paxos};
use quorate_sim::asynchronous::Strategy;
use quorate_sim::full::{Swarm, World};
use quorate_sim::{absences, operations, organisations, reads, regions, restores};

/// A directed test of one module, with its name.
macro_rules! directed {
    ($module:ident::$name:ident) => {
        Directed(concat!(stringify!($module), "::", stringify!($name)), $module::$name)
    };
}

/// Each row is a canary and its finder. `Epochs` and `Scheduled` are for HoneyBadger, and take the message
/// schedule, the attacks and the violated property.
pub const FINDERS: &[(Canary, Finder)] = &[
    (Canary::VoteBeforeDurable, Seeds { typical: 1, property: "promises" }),
    (Canary::VoteForgotten, Scenario("vote_outlives_a_restart")),
    (Canary::TwoVotes, Seeds { typical: 3, property: "promises" }),
    (Canary::VoteWithoutLogCheck, Seeds { typical: 3, property: "leader-completeness" }),
    (Canary::UpToDateByLength, Scenario("longer_log_of_an_older_term_loses")),
    (Canary::UpToDateStrict, Seeds { typical: 1, property: "progress" }),
    (Canary::VoteReplyAnyTerm, Scenario("late_vote_of_an_earlier_term")),
    (Canary::NoPreVote, Scenario("pre_vote_rejoiner_does_not_disturb")),
    (Canary::NoCheckQuorum, Scenario("leader_that_hears_nobody_steps_down")),
    (Canary::AppliedAfterSeal, directed!(switching::calm_switches)),
    (Canary::AckBeforeDurable, Seeds { typical: 1, property: "promises" }),
    (Canary::CountOwnUndurable, Seeds { typical: 2, property: "durability" }),
    (Canary::SingleNodeUndurable, Seeds { typical: 9, property: "durability" }),
    (Canary::CommitOlderTerm, Scenario("figure_8")),
    (Canary::CommitScanStops, Seeds { typical: 2, property: "progress" }),
    (Canary::CommitFalls, Seeds { typical: 20, property: "monotonic-commit" }),
    (Canary::CommitUnverified, Seeds { typical: 8, property: "state-machine-safety" }),
    (Canary::MatchFalls, Seeds { typical: 3, property: "monotonic" }),
    (Canary::NextBelowMatch, Seeds { typical: 3, property: "assertion" }),
    (Canary::AppendReplyAnyTerm, Scenario("late_acknowledgement_of_an_earlier_term")),
    (Canary::CutMatchingSuffix, Seeds { typical: 5, property: "monotonic or progress" }),
    (Canary::ConflictCutsCommitted, directed!(modules::committed_entries_stay)),
    (Canary::CutKeepsWrites, Scenario("writes_of_cut_entries_do_not_count")),
    (Canary::WindowOverrun, Scenario("window_holds_after_a_reconnection")),
    (Canary::HeartbeatVouches, directed!(modules::a_heartbeat_confirms_no_entries)),
    (Canary::ResetUnpaid, Scenario("snapshot_voids_the_log_after_a_crash")),
    (Canary::TermFromSnapshot, Seeds { typical: 9, property: "monotonic" }),
    (Canary::CompactionForgetsFollower, Seeds { typical: 8, property: "assertion" }),
    (Canary::FloorForgetsShipped, Scenario("log_waits_for_a_snapshot_on_its_way")),
    (Canary::SnapshotOverNewer, directed!(modules::an_older_snapshot_changes_nothing)),
    (Canary::ChangeBeforeOwnCommit, Scenario("change_waits_for_a_commit_of_the_term")),
    (Canary::TwoPendingChanges, Members { typical: 6, property: "durability" }),
    (Canary::ConfigurationAtCommit, Members { typical: 2, property: "durability" }),
    (Canary::JointCountsUnion, Members { typical: 2, property: "durability" }),
    (Canary::RemovedLeaderStopsEarly, Scenario("removed_leader_hands_over")),
    (Canary::RemovedMemberDisrupts, Scenario("removed_member_does_not_disrupt")),
    (Canary::LearnerInQuorum, Members { typical: 4, property: "durability" }),
    (Canary::PromotedBehind, Scenario("joint_consensus_replaces_a_voter")),
    (Canary::MarkerAtCommit, Scenario("witness_holds_what_a_data_voter_lacks")),
    (Canary::ReadBeforeOwnCommit, Seeds { typical: 6, property: "linearizability" }),
    (Canary::ReadJoinsRound, Scenario("read_takes_no_earlier_round")),
    (Canary::ReadWithoutRound, Scenario("stale_leader_answers_no_read")),
    (Canary::ReadLocal, Seeds { typical: 2, property: "linearizability" }),
    (Canary::LeaseIgnoresDrift, directed!(reads::a_slow_leader_is_cut_off)),
    (Canary::LeaseFromAcknowledgement, directed!(reads::promises_arrive_late)),
    (Canary::LeaseSurvivesTransfer, directed!(reads::a_transfer_takes_effect_late)),
    (Canary::LeasePromiseForgotten, directed!(reads::a_voter_restarts)),
    (Canary::LeaseOutlastsRestart, directed!(reads::a_voter_with_a_longer_timeout_restarts)),
    (Canary::StalenessFromReply, directed!(reads::a_follower_is_far_behind)),
    (Canary::DuplicateApplied, Seeds { typical: 2, property: "exactly-once" }),
    (Canary::ForwardRenumbered, Seeds { typical: 2, property: "exactly-once" }),
    (Canary::ExpiryByLocalClock, Seeds { typical: 1, property: "state-machine-safety" }),
    // It violates "no read returns a key after its deadline".
    (Canary::ReadIgnoresClock, directed!(reads::a_deadline_passes_in_an_idle_group)),
    (Canary::UnorderedBucket, directed!(modules::equal_states_have_equal_digests)),
    (Canary::SnapshotWithoutSessions, directed!(modules::a_repeated_batch_has_no_effect_after_a_snapshot)),
    (Canary::LastRepliesForgotten, directed!(modules::the_last_replies_outlive_a_snapshot)),
    (Canary::SaveAfterChange, directed!(modules::a_snapshot_holds_its_slot_and_nothing_above)),
    (Canary::DigestAfterChange, directed!(modules::a_digest_is_of_its_slot_and_nothing_above)),
    (Canary::SyncSkipped, directed!(disk::what_is_called_durable_outlives_the_power)),
    (Canary::WriteErrorIgnored, directed!(disk::a_write_that_failed_is_not_durable)),
    (Canary::TornTailValid, directed!(disk::a_torn_write_is_cut)),
    (Canary::DamageCutAsTorn, directed!(disk::damage_below_the_end_refuses_the_start)),
    (Canary::ShortReadIsTheEnd, Nodes { typical: 1, property: "sound nodes start", harsher: stutters }),
    (Canary::FrameReplayed, directed!(modules::a_frame_opens_once)),
    (
        Canary::OmitsUnheldBody,
        directed!(bodies::an_origin_that_withholds_or_varies_bodies_delays_only_itself),
    ),
    (Canary::OldVoteBindsPool, directed!(pool::every_partition_gets_the_free_space)),
    (Canary::FastReadWeakQuorum, directed!(modules::fast_reads_are_never_stale)),
    (Canary::FastReadNeverOrdered, directed!(modules::a_read_on_which_no_quorum_agrees_is_answered)),
    (Canary::ClientCountsOtherEpochs, directed!(modules::a_client_counts_replies_of_one_epoch_only)),
    (Canary::PaxosPromiseBeforeDurable, multi_paxos(1, "paxos-durable-before-announced")),
    (Canary::PaxosAcceptBeforeDurable, multi_paxos(1, "paxos-durable-before-announced")),
    (Canary::PaxosAnyAcceptedValue, directed!(scenarios::the_highest_reported_ballot_wins)),
    (Canary::PaxosSharedBallots, directed!(scenarios::two_proposers_have_different_ballots)),
    (Canary::PaxosBallotReused, directed!(scenarios::a_restarted_proposer_takes_a_new_ballot)),
    (Canary::PaxosMixedBallots, directed!(scenarios::a_late_acceptance_counts_for_no_later_ballot)),
    (Canary::PaxosCountedTwice, multi_paxos(2, CHOSEN)),
    (Canary::PaxosGapsStayEmpty, directed!(scenarios::a_new_leader_fills_a_gap)),
    (Canary::PaxosSkipsGap, multi_paxos(14, CHOSEN)),
    (Canary::PaxosTruncatesAccepted, multi_paxos(2, "paxos-acceptor-remembers")),
    (
        Canary::PaxosChangeAtOnce,
        Ballots { protocol: MultiPaxos, members: true, typical: 3, property: CHOSEN },
    ),
    (Canary::PaxosAmnesiacVotes, directed!(scenarios::an_acceptor_without_its_disk_does_not_count)),
    (
        Canary::PaxosReadWithoutQuorum,
        Ballots { protocol: Paxos, members: false, typical: 8, property: "linearizability" },
    ),
    (Canary::CountRepeatedVotes, Byzantine { typical: 2, property: "pbft-certificates" }),
    (Canary::MixedCertificate, Byzantine { typical: 20, property: "no-correct-node-is-accused" }),
    (Canary::VotesOutliveTheirView, Byzantine { typical: 2, property: "pbft-certificates" }),
    (Canary::QuorumOfThirds, Byzantine { typical: 2, property: "pbft-certificates" }),
    (Canary::PrimaryPreparesToo, Byzantine { typical: 1, property: "pbft-certificates" }),
    (Canary::EarlyIsPrepare, directed!(early::an_early_pre_prepare_is_no_vote)),
    (Canary::EarlyGoesOn, directed!(early::a_primary_that_has_forgotten_what_it_sent_resigns)),
    (Canary::OmitPrepared, Byzantine { typical: 2, property: "no-correct-node-is-accused" }),
    (Canary::WeakCheckpoint, Byzantine { typical: 2, property: "pbft-certificates" }),
    (Canary::UnequalCheckpoint, directed!(cases::votes_for_different_states_make_no_checkpoint_stable)),
    (Canary::CollectUnstable, Byzantine { typical: 2, property: "pbft-certificates" }),
    (Canary::ProposeUnchecked, Byzantine { typical: 20, property: "no-correct-node-is-accused" }),
    (Canary::UncheckedBallots, directed!(collectors::a_collector_cannot_make_votes_up)),
    (Canary::FastWithoutTags, directed!(collectors::a_vote_without_macs_ends_the_fast_path)),
    (Canary::FastQuorum, Byzantine { typical: 30, property: "pbft-certificates" }),
    (Canary::FastForgotten, directed!(fast::what_was_decided_on_the_fast_path_outlives_the_view)),
    (Canary::OneVoiceDecides, Byzantine { typical: 30, property: "pbft-certificates" }),
    (Canary::NewViewUnchecked, directed!(cases::a_new_view_of_forged_view_changes_does_not_begin)),
    (Canary::HolesStayEmpty, directed!(cases::holes_of_a_new_view_are_filled)),
    (Canary::NoWaterMarks, directed!(cases::slots_beyond_the_window_leave_no_trace)),
    (Canary::AnyProgressResetsTheWatch, directed!(cases::new_requests_do_not_excuse_that_an_old_one_waits)),
    (
        Canary::SignaturesUnseen,
        directed!(primary::a_primary_that_signs_garbage_loses_its_view_although_it_orders_everything),
    ),
    (Canary::PatienceNeverGrows, directed!(cases::the_timeout_doubles_while_views_commit_nothing)),
    (Canary::NobodyJoins, directed!(cases::whoever_hears_that_f_plus_one_have_left_leaves_too)),
    (Canary::ReplayedRequest, directed!(cases::an_executed_request_is_not_ordered_again)),
    (Canary::UncertifiedState, directed!(modules::a_state_that_nobody_certified_is_not_taken_in)),
    (Canary::UnauthenticatedBatch, directed!(cases::a_batch_that_its_origin_did_not_sign_is_not_accepted)),
    (Canary::AcceptSecondPrePrepare, directed!(cases::of_two_pre_prepares_for_a_slot_the_first_counts)),
    (Canary::KeepFutureViews, directed!(cases::votes_of_later_views_leave_no_trace)),
    (Canary::EpochKeepsQuorum, directed!(members::a_quorum_of_an_earlier_epoch_decides_nothing)),
    (Canary::EpochKeepsVoices, directed!(members::what_was_said_in_an_earlier_epoch_decides_nothing)),
    (Canary::EpochKeepsKeys, directed!(members::a_key_of_an_earlier_epoch_signs_nothing)),
    (Canary::StartIsStable, directed!(starts::what_a_view_begins_above_is_not_stable_for_that)),
    (Canary::EpochLeavesTheLog, directed!(members::a_crash_at_a_later_boundary_forgets_no_epoch)),
    (Canary::LostSnapshotStaysLost, directed!(members::a_crash_ends_the_snapshot_that_newcomers_begin_with)),
    (Canary::AmendmentOfAnyCluster, directed!(members::a_forged_or_repeated_reconfiguration_changes_nothing)),
    (Canary::ForgetWhatWasSaid, Byzantine { typical: 2, property: "pbft-one-value-a-slot" }),
    (
        Canary::RollbackUnnoticed,
        Nodes { typical: 8, property: "rolled-back nodes take no part", harsher: rolls_back },
    ),
    (Canary::NoConf, Epochs(Strategy::Split, &[], "hb-termination")),
    (Canary::EstimateIsCoin, Epochs(Strategy::Random, &[Attack::Silent], "hb-termination")),
    (Canary::ConfOfAccepted, Epochs(Strategy::Split, &[], "hb-justified-votes")),
    (Canary::SharesUnverified, Epochs(Strategy::Split, &[], "hb-justified-votes")),
    (Canary::CoinEarly, Epochs(Strategy::Split, &[], "hb-termination")),
    (Canary::CoinReused, Epochs(Strategy::Split, &[], "hb-fresh-coin")),
    (Canary::EncodingUnchecked, Epochs(Strategy::Random, &[Attack::BadShards], "hb-same-subset")),
    (Canary::ShardOfAnyPosition, Epochs(Strategy::Random, &[Attack::BadShards], "hb-same-subset")),
    (Canary::ReadyNotAmplified, Epochs(Strategy::Starve, &[Attack::Omitting], "hb-termination")),
    (Canary::DeliverOnWeakQuorum, Epochs(Strategy::Starve, &[Attack::Omitting], "hb-termination")),
    (Canary::ExcludeEarly, Epochs(Strategy::Starve, &[], "hb-subset-validity")),
    (Canary::DecryptEarly, Epochs(Strategy::Random, &[], "hb-proposal-secrecy")),
    (Canary::ProposalsNotDeduplicated, Scheduled(Strategy::Censor(NodeId(2)), &[], "hb-once-per-epoch")),
    (Canary::HaltAtDecision, Epochs(Strategy::LoneDecision, &[], "hb-termination")),
    (Canary::KeepFutureEpochs, Scheduled(Strategy::Random, &[Attack::Flooding], "hb-bounded-epochs")),
    (Canary::RegionSendsBeforeCommit, directed!(regions::leaders_change)),
    (Canary::RegionSpeaksBeforeReplay, directed!(regions::leaders_change)),
    (Canary::TombstoneCollectedEarly, Directed("eventual::runs", quorate_sim::eventual::runs)),
    (Canary::DeliveryNotCausal, Directed("eventual::runs", quorate_sim::eventual::runs)),
    (Canary::ExpiryReplicated, directed!(operations::renewals_during_outages)),
    (Canary::FormerReplicaDeleted, directed!(absences::removals)),
    (Canary::BackupOfOneReplica, directed!(operations::backups_during_a_split)),
    (Canary::ChangeBeforeCheck, directed!(operations::unfit_removals)),
    (Canary::ResizeUnverified, directed!(operations::zero_trust)),
    (Canary::ProposalReplayed, directed!(organisations::unapproved_changes)),
    (Canary::ProposalOneSignatureShort, directed!(organisations::unapproved_changes)),
    (Canary::BackupWithoutBarrier, directed!(operations::backups_during_transfers)),
    (Canary::BackupTrustsShipper, directed!(World::backup_from_a_lying_node)),
    (Canary::BackupTrustsSilence, directed!(World::backup_from_an_isolated_node)),
    (Canary::ForwardedWriteTrusted, directed!(operations::zero_trust)),
    (Canary::ResizeSkipsLastRound, directed!(operations::resizes_during_transfers)),
    (Canary::ResizeWithoutFreeze, directed!(operations::resizes_during_transfers)),
    (Canary::RestoreSwitchesEarly, directed!(restores::calm_restore)),
];

/// Canaries that the simulation of whole nodes (level 2) finds too. Measured over 100 to 250 seeds.
pub const BY_WHOLE_NODES: &[(Canary, Finder)] = &[
    (Canary::SyncSkipped, Nodes { typical: 2, property: "sound nodes start", harsher: |_| () }),
    (Canary::WriteErrorIgnored, Nodes { typical: 12, property: "sound nodes start", harsher: |_| () }),
    (Canary::TornTailValid, Nodes { typical: 10, property: TORN, harsher: loses_power }),
    (Canary::FrameReplayed, Nodes { typical: 24, property: "tampered connections end", harsher: |_| () }),
];

const CHOSEN: &str = "paxos-committed-is-chosen";

/// A search over simulated Multi-Paxos runs, of which about one in `typical` violates `property`.
const fn multi_paxos(typical: u64, property: &'static str) -> Finder {
    Ballots { protocol: MultiPaxos, members: false, typical, property }
}

/// Nodes crash often, and their disks are often rolled back to an earlier state.
fn rolls_back(swarm: &mut Swarm) {
    (swarm.rollback, swarm.crash) = (1000, 200);
}

/// The properties that are violated if a torn batch is accepted as complete.
const TORN: &str = "state machine safety or linearizability or sound nodes start";

/// Nodes restart often, and their file reads return short counts.
fn stutters(swarm: &mut Swarm) {
    (swarm.crash, swarm.driver_options.short_transfers) = (200, 300);
}

/// Power is lost repeatedly during long writes.
fn loses_power(swarm: &mut Swarm) {
    (swarm.crash, swarm.power_of_ten, swarm.ballast, swarm.write_us) = (800, 10, 1000, 20_000);
}

/// Canaries without a finder here. Unit tests beside their code find them, or the safety verifier of running
/// nodes does.
pub const FOUND_ELSEWHERE: &[Canary] = &[
    Canary::OlderPreparedWins,
    Canary::FabricatedPrepared,
    Canary::FastOverPrepared,
    Canary::FastReadAfterAmnesia,
    Canary::QuiescentWithoutLeader,
    Canary::QuiescesOnOneReport,
    Canary::SecondLeader,
    Canary::CommitWraps,
    Canary::EntryPinsCache,
    Canary::ReadIgnoresLocks,
    Canary::ListingIgnoresBalance,
    Canary::BatchOvertakesLocked,
    Canary::PipelineIgnoresOrder,
    Canary::PreparedAfterAbort,
    Canary::AbortOnTimeout,
    Canary::ResizeForgetsResults,
    Canary::GrantWithoutRehearsal,
    Canary::StopKeepsOtherWrites,
];
