# Cases for `promtool test rules`, run against the rules in docs/METRICS.md.
rule_files: [rules.yml]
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
