# Cases for `promtool test rules`, against alerts.yml. Every rule is silent first and fires later.
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  # Both nodes stop after one minute.
  - interval: 15s
    input_series:
      - { series: 'up{job="quorate",instance="a"}', values: 1x4 0x20 }
      - { series: 'up{job="quorate",instance="b"}', values: 1x4 0x20 }
      - { series: 'quorate_is_leader{job="quorate",node="1",group="1"}', values: 1x4 stale }
      - { series: 'quorate_is_leader{job="quorate",node="2",group="1"}', values: 0x4 stale }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 1m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="QuorateClusterDown"}', value: 1 }
          - { labels: '{alertname="QuorateNodeDown"}', value: 2 }
  # The leader is lost, and a peer violates the protocol once. Group 2 needs no leader.
  - interval: 15s
    input_series:
      - { series: 'quorate_is_leader{job="quorate",node="1",group="1"}', values: 1x4 0x20 }
      - { series: 'quorate_is_leader{job="quorate",node="1",group="2"}', values: 0x24 }
      - { series: 'quorate_leaderless{job="quorate",node="1",group="2"}', values: 1x24 }
      - { series: 'quorate_faults_total{job="quorate",node="1",peer="2",kind="Floods"}', values: 0x4 1x20 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 1m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="QuorateNoLeader"}', value: 1 }
          - { labels: '{alertname="QuorateProtocolViolation"}', value: 1 }
  # After five healthy minutes, each of the other rules gets its cause.
  - interval: 1m
    input_series:
      - { series: 'quorate_is_leader{node="1",group="1"}', values: 1x20 }
      - { series: 'quorate_elections_total{node="1"}', values: 0x4 1+1x15 }
      - { series: 'quorate_peer_up{node="1",peer="2"}', values: 1x4 0x15 }
      - { series: 'quorate_follower_behind{node="1",peer="2"}', values: 500x4 200000x15 }
      - { series: 'quorate_clock_skew_seconds{node="1"}', values: 0x4 -3x15 }
      - { series: 'quorate_log_disk_full{node="1"}', values: 0x4 1x15 }
      - { series: 'quorate_replicas_suspended{node="1"}', values: 0x4 1x15 }
      - { series: 'quorate_disk_free_bytes{node="1"}', values: 50x4 5x15 }
      - { series: 'quorate_disk_size_bytes{node="1"}', values: 100x20 }
      - { series: 'quorate_class_fullest_partition_ratio{node="1",class="chat"}', values: 0.5x4 0.9x15 }
      - { series: 'quorate_class_fullest_partition_ratio{node="1",class="cache"}', values: 1x20 }
      - { series: 'quorate_class_evicts{node="1",class="chat"}', values: 0x20 }
      - { series: 'quorate_class_evicts{node="1",class="cache"}', values: 1x20 }
      - { series: 'quorate_writes_failing{node="1",class="chat",cause="class_full"}', values: _x5 1x15 }
      - { series: 'quorate_backup_age_seconds{node="1"}', values: 2x4 400x15 }
      - { series: 'quorate_backup_gaps{node="1"}', values: 0x4 1x15 }
      - { series: 'quorate_log_buffered{node="1"}', values: 0x4 1x15 }
      - { series: 'quorate_log_stalls_total{node="1"}', values: 0x4 1+1x15 }
      - { series: 'quorate_stage_seconds_bucket{node="1",stage="sync",le="0.01"}', values: 0+10x4 40x15 }
      - { series: 'quorate_stage_seconds_bucket{node="1",stage="sync",le="0.1"}', values: 0+10x20 }
      - { series: 'quorate_stage_seconds_bucket{node="1",stage="sync",le="+Inf"}', values: 0+10x20 }
      - { series: 'quorate_turn_longest_seconds{node="1",agent="store"}', values: 0.001x4 0.2x15 }
      - { series: 'quorate_shard_states_diverged{node="1"}', values: 0x4 1x15 }
      - { series: 'quorate_shard_states_disputed{node="1"}', values: 0x20 }
      - { series: 'quorate_snapshots_failed_total{node="1"}', values: 0x4 1+1x15 }
      - { series: 'quorate_peer_frames_refused_total{node="1"}', values: 0x4 1+1x15 }
      - { series: 'quorate_commands_refused_overload_total{node="1"}', values: 0x4 1+1x15 }
      - { series: 'quorate_evidence_total{node="1",peer="2"}', values: 0x4 1x15 }
      - { series: 'quorate_consistency_violations_total{node="1",check="log"}', values: 0x4 1x15 }
      - { series: 'quorate_replicas_fenced{node="1"}', values: 0x4 1x15 }
      - { series: 'quorate_class_commands_total{node="1",class="chat"}', values: 0+1000x20 }
      - { series: 'quorate_class_commands_failed_total{node="1",class="chat"}', values: 0+1x4 54+50x15 }
      - { series: 'quorate_class_commit_seconds_bucket{node="1",class="chat",le="0.5"}', values: 0+10x4 40x15 }
      - { series: 'quorate_class_commit_seconds_bucket{node="1",class="chat",le="2"}', values: 0+10x20 }
      - { series: 'quorate_class_commit_seconds_bucket{node="1",class="chat",le="+Inf"}', values: 0+10x20 }
      - { series: 'quorate_suspect_score{node="1",peer="2"}', values: 0.2x4 0.9x15 }
      - { series: 'quorate_healing_escalated{node="1"}', values: 0x4 1x15 }
      - { series: 'quorate_class_failures_tolerated{node="1",class="chat"}', values: 1x4 0x15 }
      - { series: 'quorate_class_failures_suggested{node="1",class="chat"}', values: 1x20 }
      - { series: 'quorate_healing_unusable_spares{node="1"}', values: 0x4 1x15 }
      - { series: 'quorate_webhook_failures_total{node="1"}', values: 0x4 1+1x15 }
      # 14 days and 5 minutes after the test's start.
      - { series: 'quorate_tls_certificate_expiry_seconds{node="1"}', values: 1209900x20 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 4m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuorateFrequentElections"}', value: 1 }
          - { labels: '{alertname="QuoratePeerDown"}', value: 1 }
          - { labels: '{alertname="QuorateFollowerBehind"}', value: 1 }
          - { labels: '{alertname="QuorateClockWrong"}', value: 1 }
          - { labels: '{alertname="QuorateDiskFull"}', value: 1 }
          - { labels: '{alertname="QuorateDiskNearlyFull"}', value: 1 }
          - { labels: '{alertname="QuorateClassNearlyFull"}', value: 1 }
          - { labels: '{alertname="QuorateWritesFail"}', value: 1 }
          - { labels: '{alertname="QuorateClassRefusesWrites"}', value: 1 }
          - { labels: '{alertname="QuorateBackupOld"}', value: 1 }
          - { labels: '{alertname="QuorateBackupGap"}', value: 1 }
          - { labels: '{alertname="QuorateDiskDamaged"}', value: 1 }
          - { labels: '{alertname="QuorateNoDirectIO"}', value: 1 }
          - { labels: '{alertname="QuorateLogStalls"}', value: 1 }
          - { labels: '{alertname="QuorateSlowDisk"}', value: 1 }
          - { labels: '{alertname="QuorateCoreBlocked"}', value: 1 }
          - { labels: '{alertname="QuorateReplicasDiffer"}', value: 1 }
          - { labels: '{alertname="QuorateSnapshotsFail"}', value: 1 }
          - { labels: '{alertname="QuorateInvalidFrames"}', value: 1 }
          - { labels: '{alertname="QuorateOverloaded"}', value: 1 }
          - { labels: '{alertname="QuorateByzantineReplica"}', value: 1 }
          - { labels: '{alertname="QuorateConsistencyViolation"}', value: 1 }
          - { labels: '{alertname="QuorateReplicaFenced"}', value: 1 }
          - { labels: '{alertname="QuorateClassUnavailable"}', value: 1 }
          - { labels: '{alertname="QuorateSlowCommits"}', value: 1 }
          - { labels: '{alertname="QuorateSuspect"}', value: 1 }
          - { labels: '{alertname="QuorateHealingEscalated"}', value: 1 }
          - { labels: '{alertname="QuorateReducedTolerance"}', value: 1 }
          - { labels: '{alertname="QuorateUnusableSpare"}', value: 1 }
          - { labels: '{alertname="QuorateWebhookFails"}', value: 1 }
          - { labels: '{alertname="QuorateCertificateExpires"}', value: 1 }
