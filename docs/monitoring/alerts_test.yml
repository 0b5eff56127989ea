# `promtool test rules docs/monitoring/alerts_test.yml`: each alert fires, and a healthy cluster is quiet.
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - name: a healthy cluster is quiet
    interval: 30s
    input_series:
      - { series: 'up{job="quorate", instance="n1"}', values: "1x40" }
      - { series: 'quorate_raft_is_leader{job="quorate", instance="n1"}', values: "1x40" }
      - { series: 'quorate_raft_has_quorum{job="quorate", instance="n1"}', values: "1x40" }
      - { series: 'quorate_topology_members{job="quorate", instance="n1", state="dead"}', values: "0x40" }
      - { series: 'quorate_topology_members_unreachable{job="quorate", instance="n1"}', values: "0x40" }
      - { series: 'quorate_health_link_quality_ratio{job="quorate", instance="n1", peer="2"}', values: "0.98x40" }
      - { series: 'quorate_failover_leader_elections_total{job="quorate", instance="n1"}', values: "1x40" }
      - { series: 'quorate_communication_certificate_left_seconds{job="quorate", instance="n1"}', values: "9000000x40" }
    alert_rule_test:
      - { eval_time: 15m, alertname: QuorateNodeDown, exp_alerts: [] }
      - { eval_time: 15m, alertname: QuorateNoQuorum, exp_alerts: [] }
      - { eval_time: 15m, alertname: QuorateMemberDead, exp_alerts: [] }
      - { eval_time: 15m, alertname: QuoratePartitioned, exp_alerts: [] }
      - { eval_time: 15m, alertname: QuorateLinkBad, exp_alerts: [] }
      - { eval_time: 15m, alertname: QuorateLeaderUnstable, exp_alerts: [] }
      - { eval_time: 15m, alertname: QuorateNodeWithoutLeader, exp_alerts: [] }
      - { eval_time: 15m, alertname: QuorateApplyLag, exp_alerts: [] }
      - { eval_time: 15m, alertname: QuorateQueueDelay, exp_alerts: [] }
      - { eval_time: 15m, alertname: QuorateCertificateEnds, exp_alerts: [] }
  - name: each fault has its alert
    interval: 30s
    input_series:
      - { series: 'up{job="quorate", instance="n1"}', values: "0x40" }
      - { series: 'quorate_raft_is_leader{job="quorate", instance="n2"}', values: "1x40" }
      - { series: 'quorate_raft_has_quorum{job="quorate", instance="n2"}', values: "0x40" }
      - { series: 'quorate_topology_members{job="quorate", instance="n2", state="dead"}', values: "1x40" }
      - { series: 'quorate_topology_members_unreachable{job="quorate", instance="n2"}', values: "2x40" }
      - { series: 'quorate_health_link_quality_ratio{job="quorate", instance="n2", peer="3"}', values: "0.2x40" }
      - { series: 'quorate_health_link_quality_ratio{job="quorate", instance="n4", peer="3"}', values: "0x40" }
      - { series: 'quorate_failover_leader_elections_total{job="quorate", instance="n2"}', values: "0+1x40" }
      - { series: 'quorate_raft_commit_index{job="quorate", instance="n2"}', values: "50000x40" }
      - { series: 'quorate_raft_applied_index{job="quorate", instance="n2"}', values: "10x40" }
      - { series: 'quorate_health_states_backlog{job="quorate", instance="n2"}', values: "0x40" }
      - { series: 'quorate_raft_commit_index{job="quorate", instance="n3"}', values: "50000x40" }
      - { series: 'quorate_raft_applied_index{job="quorate", instance="n3"}', values: "50000x40" }
      - { series: 'quorate_health_states_backlog{job="quorate", instance="n3"}', values: "20000x40" }
      - { series: 'quorate_raft_is_disk_stalled{job="quorate", instance="n2"}', values: "1x40" }
      - { series: 'quorate_communication_queue_delay_seconds_bucket{job="quorate", instance="n2", priority="critical", le="0.262144"}', values: "0x40" }
      - { series: 'quorate_communication_queue_delay_seconds_bucket{job="quorate", instance="n2", priority="critical", le="1.048576"}', values: "0+100x40" }
      - { series: 'quorate_communication_queue_delay_seconds_bucket{job="quorate", instance="n2", priority="critical", le="+Inf"}', values: "0+100x40" }
      - { series: 'quorate_failover_oldest_in_doubt_seconds{job="quorate", instance="n2"}', values: "31x40" }
      - { series: 'quorate_communication_certificate_left_seconds{job="quorate", instance="n2"}', values: "3600x40" }
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="QuorateNodeDown", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{ value: 1, labels: "{}" }]
      - expr: 'count(ALERTS{alertname="QuorateNoQuorum", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{ value: 1, labels: "{}" }]
      - expr: 'count(ALERTS{alertname="QuorateMemberDead", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{ value: 1, labels: "{}" }]
      - expr: 'count(ALERTS{alertname="QuoratePartitioned", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{ value: 1, labels: "{}" }]
      - expr: 'count(ALERTS{alertname="QuorateLinkBad", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{ value: 1, labels: "{}" }]
      - expr: 'count(ALERTS{alertname="QuorateLeaderUnstable", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{ value: 1, labels: "{}" }]
      - expr: 'count(ALERTS{alertname="QuorateApplyLag", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{ value: 2, labels: "{}" }]
      - expr: 'count(ALERTS{alertname="QuorateDiskStalled", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{ value: 1, labels: "{}" }]
      - expr: 'count(ALERTS{alertname="QuorateQueueDelay", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{ value: 1, labels: "{}" }]
      - expr: 'count(ALERTS{alertname="QuorateInDoubt", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{ value: 1, labels: "{}" }]
      - expr: 'count(ALERTS{alertname="QuorateCertificateEnds", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{ value: 1, labels: "{}" }]
  - name: a voter does not return after all nodes have restarted
    interval: 30s
    input_series:
      - { series: 'quorate_topology_members{job="quorate", instance="n1", state="dead"}', values: "0x40" }
      - { series: 'quorate_raft_voters_unknown{job="quorate", instance="n1"}', values: "1x40" }
      - { series: 'quorate_raft_voters_unknown{job="healthy", instance="n2"}', values: "0x40" }
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="QuorateMemberDead", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{ value: 1, labels: "{}" }]
  - name: one node follows no leader
    interval: 30s
    input_series:
      - { series: 'quorate_raft_has_quorum{job="quorate", instance="n1"}', values: "1x40" }
      - { series: 'quorate_raft_has_quorum{job="quorate", instance="n2"}', values: "0x40" }
      - { series: 'quorate_raft_has_quorum{job="without-quorum", instance="n3"}', values: "0x40" }
    promql_expr_test:
      - expr: 'count by (instance) (ALERTS{alertname="QuorateNodeWithoutLeader", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{ value: 1, labels: '{instance="n2"}' }]
  - name: one role has no holder, and one moves often
    interval: 30s
    input_series:
      - { series: 'quorate_raft_is_leader{job="quorate", instance="n1"}', values: "1x40" }
      - { series: 'quorate_raft_has_quorum{job="quorate", instance="n1"}', values: "1x40" }
      - { series: 'quorate_failover_role_holder{job="quorate", instance="n1", role="free"}', values: "2x20 0x20" }
      - { series: 'quorate_failover_role_holder{job="quorate", instance="n1", role="moving"}', values: "1x15 2 3 1 2 3 1 2 3x20" }
      - { series: 'quorate_failover_role_holder{job="quorate", instance="n1", role="failed-over"}', values: "2x28 0 0 3x10" }
      # n2 is cut off, so its view does not count.
      - { series: 'quorate_raft_is_leader{job="quorate", instance="n2"}', values: "0x40" }
      - { series: 'quorate_raft_has_quorum{job="quorate", instance="n2"}', values: "0x40" }
      - { series: 'quorate_failover_role_holder{job="quorate", instance="n2", role="free"}', values: "2x40" }
      - { series: 'quorate_failover_role_holder{job="quorate", instance="n2", role="failed-over"}', values: "2x15 0 2 0 2 0 2 0x20" }
    promql_expr_test:
      - expr: 'count by (role) (ALERTS{alertname="QuorateRoleWithoutHolder", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{ value: 1, labels: '{role="free"}' }]
      - expr: 'count by (role) (ALERTS{alertname="QuorateRoleUnstable", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{ value: 1, labels: '{role="moving"}' }]
  - name: the leader crashes again and again, and n2 restarts once
    interval: 1m
    input_series:
      - { series: 'quorate_raft_is_leader{job="quorate", instance="n1"}', values: "1 0 1 0 1 0 1 0 1 0 1" }
      - { series: 'quorate_failover_role_holder{job="quorate", instance="n1", role="primary"}', values: "1 0 1 0 1 0 1 0 1 0 1" }
      - { series: 'quorate_health_boot{job="quorate", instance="n1"}', values: "1 2 2 3 3 4 4 5 5 6 6" }
      - { series: 'quorate_health_boot{job="quorate", instance="n2"}', values: "1x5 2x5" }
    promql_expr_test:
      - expr: 'count by (role) (ALERTS{alertname="QuorateRoleUnstable", alertstate="firing"})'
        eval_time: 10m
        exp_samples: [{ value: 1, labels: '{role="primary"}' }]
      - expr: 'count by (instance) (ALERTS{alertname="QuorateRestartLoop", alertstate="firing"})'
        eval_time: 10m
        exp_samples: [{ value: 1, labels: '{instance="n1"}' }]
  - name: a state has halted, and a vote is missing
    interval: 1m
    input_series:
      - { series: 'quorate_health_states_failed{job="quorate", instance="n1"}', values: "0x10" }
      - { series: 'quorate_health_states_failed{job="quorate", instance="n2"}', values: "1x10" }
      - { series: 'quorate_raft_is_leader{job="quorate", instance="n1"}', values: "1x10" }
      - { series: 'quorate_raft_voters{job="quorate", instance="n1"}', values: "2x7 1x3" }
      - { series: 'quorate_topology_members_live{job="quorate", instance="n1"}', values: "2x10" }
    promql_expr_test:
      - expr: 'count by (instance) (ALERTS{alertname="QuorateStateFailed", alertstate="firing"})'
        eval_time: 10m
        exp_samples: [{ value: 1, labels: '{instance="n2"}' }]
      - expr: 'count by (job) (ALERTS{alertname="QuorateTooFewVoters", alertstate="firing"})'
        eval_time: 10m
        exp_samples: [{ value: 1, labels: '{job="quorate"}' }]
