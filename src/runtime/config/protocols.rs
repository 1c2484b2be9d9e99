//! Translates the configuration into the plain settings from which each protocol derives its options.

use super::process::{ClientAuth, Durability, Resolved};
use quorate_consensus::bft::Quorum;
use quorate_consensus::registry::Settings;
use quorate_consensus::{pbft, raft};
use quorate_core::limits::NEW_VIEW_BYTES_MAX;

impl Resolved {
    /// Like `protocol_settings`, adjusted for the default class's protocol and the cluster's initial feature
    /// level.
    pub fn default_class_settings(&self) -> Settings {
        self.protocol_settings().of_class(self.group.protocol, self.cluster.initial_level)
    }

    /// The settings from which a group's consensus protocol derives its options.
    pub fn protocol_settings(&self) -> Settings {
        let group = &self.group;
        Settings {
            quorum: Quorum::new(self.cluster.members.len(), group.faulty).expect("group.f was checked"),
            is_durable: self.log.durability == Durability::QuorumSync,
            memory_mib_max: self.store.mib_max(),
            clock_skew_max: group.clock_skew_max,
            snapshot_chunk_bytes: self.raft.snapshot_piece_bytes,
            verify: group.verify,
            fast_reads: group.fast_reads,
            client_macs: group.client_auth == ClientAuth::Mac,
            regions: Vec::new(),
            paxos_alpha: None,
            leader_offset: None,
            raft: self.raft_options(),
            pbft: pbft::Settings {
                sign_pre_prepares: group.sign_pre_prepares,
                collect_from: group.collect_from,
                fast_path: group.fast_path,
                request_timeout: group.request_timeout,
                new_view_bytes_max: NEW_VIEW_BYTES_MAX,
                post_quantum: self.cluster.operator.is_some_and(|key| key.is_post_quantum()),
                sizes: None,
            },
        }
    }

    fn raft_options(&self) -> raft::Options {
        let raft = &self.raft;
        let chunk_window = (raft.window_bytes as u64).max(raft::Options::default().chunk_window_bytes_max);
        raft::Options {
            election_min: raft.election_min,
            election_max: raft.election_max,
            heartbeat: raft.heartbeat,
            max_log_entries_per_append: raft.max_log_entries_per_append,
            append_bytes_max: raft.append_bytes_max,
            window_appends_max: raft.window_appends,
            window_bytes_max: raft.window_bytes,
            cache_bytes_max: raft.tail_bytes,
            unapplied_bytes_max: raft.tail_bytes.max(raft::Options::default().unapplied_bytes_max),
            trailing_entries: raft.snapshot_keep.max(1),
            chunk_bytes_max: raft.snapshot_piece_bytes,
            // If snapshot chunks had a smaller window than log entries, the log could outrun the snapshot,
            // and a follower on a WAN would need one snapshot after another.
            chunk_window_bytes_max: chunk_window,
            in_flight_chunk_bytes_max: 2 * chunk_window,
            ..raft::Options::default()
        }
    }
}
