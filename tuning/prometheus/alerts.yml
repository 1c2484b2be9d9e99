# Alert rules for one cluster that is scraped as the job `quorate`. A node that is down exports nothing, so only the first two rules can
# fire when all nodes are down. Test changes with `promtool test rules alerts.test.yml`.
groups:
  - name: quorate
    rules:
      - alert: QuorateClusterDown
        expr: absent(quorate_is_leader)
        for: 30s
        annotations:
          summary: "No node reports metrics. All nodes are down or unreachable."
          runbook: docs/operating/runbooks.md#a-node-is-down
      - alert: QuorateNodeDown
        expr: up{job="quorate"} == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} is down or unreachable."
          runbook: docs/operating/runbooks.md#a-node-is-down
      - alert: QuorateWritesFail
        expr: max by (job, class, cause) (quorate_writes_failing) == 1
        for: 15s
        annotations:
          summary: "Writes fail ({{ $labels.cause }}) in class {{ or $labels.class \"any\" }}. The first line of quorate ctl status has the cure."
          runbook: docs/operating/runbooks.md#writes-fail
      - alert: QuorateNoLeader
        expr: sum by (group) (quorate_is_leader) < 1 unless on (group) quorate_leaderless
        for: 15s
        annotations:
          summary: "Group {{ $labels.group }} has no leader. Writes wait and then fail with -CLUSTERDOWN."
          runbook: docs/operating/runbooks.md#there-is-no-quorum
      - alert: QuorateFrequentElections
        expr: increase(quorate_elections_total[10m]) > 3
        annotations:
          summary: "The leader changes often. Check disks, network and CPU."
          runbook: docs/operating/runbooks.md#writes-are-slow
      - alert: QuoratePeerDown
        expr: min by (node) (quorate_peer_up) == 0
        for: 1m
        annotations:
          summary: "Node {{ $labels.node }} cannot reach a peer."
          runbook: docs/operating/runbooks.md#a-node-is-down
      - alert: QuorateFollowerBehind
        expr: quorate_follower_behind > 100000
        for: 5m
        annotations:
          summary: "Node {{ $labels.peer }} is not catching up."
          runbook: docs/operating/runbooks.md#a-follower-is-slow
      - alert: QuorateClockWrong
        expr: quorate_clock_skew_seconds != 0 or quorate_clock_behind_log_seconds > 0
        for: 1m
        annotations:
          summary: "The clock of node {{ $labels.node }} disagrees with its peers or with the log."
          runbook: docs/operating/runbooks.md#a-clock-is-wrong
      - alert: QuorateDiskFull
        expr: quorate_log_disk_full == 1
        annotations:
          summary: "Node {{ $labels.node }} has no space for more data."
          runbook: docs/operating/disks.md#a-disk-is-full
      - alert: QuorateDiskNearlyFull
        expr: quorate_disk_free_bytes / quorate_disk_size_bytes < 0.1
        for: 5m
        annotations:
          summary: "The disk of node {{ $labels.node }} is more than 90 % full."
          runbook: docs/operating/disks.md#a-disk-is-full
      - alert: QuorateClassNearlyFull
        expr: max by (job, class) (quorate_class_fullest_partition_ratio unless quorate_class_evicts == 1) > 0.8
        for: 5m
        annotations:
          summary: "Class {{ $labels.class }} has used more than 80 % of its quota."
          runbook: docs/operating/runbooks.md#a-class-is-full
      - alert: QuorateClassRefusesWrites
        expr: max by (job, class) (quorate_writes_failing{cause=~"class_full|out_of_memory"}) == 1
        annotations:
          summary: "Class {{ $labels.class }} is full, and refuses writes with -OOM."
          runbook: docs/operating/runbooks.md#a-class-is-full
      - alert: QuorateBackupOld
        expr: min by (job) (quorate_backup_age_seconds) > 300
        annotations:
          summary: "The continuous backup lacks the writes of more than five minutes."
          runbook: docs/operating/runbooks.md#the-backup-is-old-or-has-a-gap
      - alert: QuorateBackupGap
        expr: max by (job) (delta(quorate_backup_gaps[1h])) > 0
        annotations:
          summary: "The continuous backup has got a gap in the last hour."
          runbook: docs/operating/runbooks.md#the-backup-is-old-or-has-a-gap
      - alert: QuorateDiskDamaged
        expr: quorate_replicas_suspended > 0 or quorate_disk_damage_recent > 0 or increase(quorate_disk_damage_total[1h]) > 0
        annotations:
          summary: "Node {{ $labels.node }} has found damaged files."
          runbook: docs/operating/disks.md#a-file-is-damaged
      - alert: QuorateNoDirectIO
        expr: quorate_log_buffered == 1
        annotations:
          summary: "The file system does not support direct I/O, so writes are slower."
          runbook: docs/operating/tuning.md#disk
      - alert: QuorateLogStalls
        expr: rate(quorate_log_stalls_total[5m]) > 0
        annotations:
          summary: "The disk cannot preallocate log segments fast enough."
          runbook: docs/operating/runbooks.md#writes-are-slow
      - alert: QuorateSlowDisk
        expr: histogram_quantile(0.99, rate(quorate_stage_seconds_bucket{stage="sync"}[5m])) > 0.05
        annotations:
          summary: "The p99 of log writes is above 50 ms."
          runbook: docs/operating/runbooks.md#writes-are-slow
      - alert: QuorateCoreBlocked
        expr: quorate_turn_longest_seconds > 0.05
        annotations:
          summary: "The task {{ $labels.agent }} held its core for more than 50 ms."
          runbook: docs/operating/runbooks.md#writes-are-slow
      - alert: QuorateReplicasDiffer
        expr: quorate_shard_states_diverged + quorate_shard_states_disputed > 0 or increase(quorate_shard_state_repairs_total[1h]) > 0
        annotations:
          summary: "A replica's state differs, or differed, from that of the others."
          runbook: docs/operating/monitoring.md#comparing-replicas
      - alert: QuorateSnapshotsFail
        expr: increase(quorate_snapshots_failed_total[1h]) > 0
        annotations:
          summary: "Snapshots fail, so the log grows and restarts take longer."
          runbook: docs/operating/disks.md#a-write-or-sync-fails
      - alert: QuorateInvalidFrames
        expr: rate(quorate_peer_frames_refused_total[5m]) > 0
        annotations:
          summary: "Frames from a peer are corrupt, forged or out of order."
          runbook: docs/operating/runbooks.md#a-node-misbehaves
      - alert: QuorateOverloaded
        expr: rate(quorate_commands_refused_overload_total[5m]) > 0
        annotations:
          summary: "Node {{ $labels.node }} refuses commands with -OVERLOADED."
          runbook: docs/operating/runbooks.md#writes-are-slow
      - alert: QuorateProtocolViolation
        expr: increase(quorate_faults_total[1h]) > 0
        annotations:
          summary: "Node {{ $labels.peer }} violated the protocol ({{ $labels.kind }})."
          runbook: docs/operating/runbooks.md#a-node-misbehaves
      - alert: QuorateByzantineReplica
        expr: quorate_evidence_total > 0
        annotations:
          summary: "There is evidence against node {{ $labels.peer }}. Run quorate ctl evidence."
          runbook: docs/operating/runbooks.md#a-node-misbehaves
      - alert: QuorateConsistencyViolation
        expr: sum by (node, check) (quorate_consistency_violations_total) > 0
        annotations:
          summary: "Node {{ $labels.node }} has found a violation of the {{ $labels.check }} check. See consistency_violation in its log."
          runbook: docs/operating/monitoring.md#the-safety-verifier
      - alert: QuorateReplicaFenced
        expr: sum by (node) (quorate_replicas_fenced) > 0
        annotations:
          summary: "Node {{ $labels.node }} has failed a safety check and serves no reads of some groups."
          runbook: docs/operating/monitoring.md#the-fence
      - alert: QuorateClassUnavailable
        expr: sum by (class) (rate(quorate_class_commands_failed_total[5m])) / sum by (class) (rate(quorate_class_commands_failed_total[5m]) + rate(quorate_class_commands_total[5m])) > 0.01
        for: 1m
        annotations:
          summary: "More than 1 % of the commands of class {{ $labels.class }} fail."
          runbook: docs/operating/runbooks.md#there-is-no-quorum
      - alert: QuorateSlowCommits
        expr: histogram_quantile(0.99, sum by (class, le) (rate(quorate_class_commit_seconds_bucket[5m]))) > 1
        for: 5m
        annotations:
          summary: "The p99 of commits in class {{ $labels.class }} is above 1 s. Run quorate ctl latency."
          runbook: docs/operating/runbooks.md#writes-are-slow
      - alert: QuorateSuspect
        expr: quantile by (peer) (0.5, quorate_suspect_score) >= 0.5
        for: 1m
        annotations:
          summary: "Node {{ $labels.peer }} is suspected. Run quorate ctl suspects."
          runbook: docs/operating/runbooks.md#a-node-misbehaves
      - alert: QuorateHealingEscalated
        expr: quorate_healing_escalated > 0
        annotations:
          summary: "The cluster cannot heal a fault by itself. Run quorate ctl audit list."
          runbook: docs/operating/healing.md#alerts
      - alert: QuorateReducedTolerance
        expr: max by (job, class) (quorate_class_failures_tolerated - quorate_class_failures_suggested) < 0
        for: 5m
        annotations:
          summary: "Class {{ $labels.class }} tolerates fewer failures than the cluster's size suggests. Run quorate ctl status."
          runbook: docs/operating/healing.md#how-many-nodes-may-fail
      - alert: QuorateUnusableSpare
        expr: quorate_healing_unusable_spares > 0
        annotations:
          summary: "A spare could not replace a member. Run quorate ctl healing."
          runbook: docs/operating/healing.md#spares
      - alert: QuorateWebhookFails
        expr: increase(quorate_webhook_failures_total[1h]) > 0
        annotations:
          summary: "Node {{ $labels.node }} cannot post alerts to its webhook."
          runbook: docs/operating/healing.md#alerts
      - alert: QuorateCertificateExpires
        expr: quorate_tls_certificate_expiry_seconds - time() < 14 * 86400
        annotations:
          summary: "The TLS certificate of node {{ $labels.node }} has expired, or will within 14 days. Renew it."
          runbook: docs/operating/tls.md#reloading-renewing-and-revoking
