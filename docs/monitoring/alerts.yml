# Alerts for a Quorate cluster. docs/operations.md has a paragraph for each.
groups:
  - name: quorate
    rules:
      - alert: QuorateNodeDown
        expr: up{job="quorate"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          runbook: docs/operations.md#quoratenodedown
      - alert: QuorateRestartLoop
        expr: changes(quorate_health_boot[10m]) > 3
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has restarted more than three times within ten minutes"
          runbook: docs/operations.md#quoraterestartloop
      - alert: QuorateNoQuorum
        expr: >
          max by (job) (quorate_raft_is_leader * quorate_raft_has_quorum) == 0
          or max by (job) (up{job="quorate"}) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "no node leads with a majority, or none answers: nothing can be decided"
          runbook: docs/operations.md#quoratenoquorum
      - alert: QuorateTooFewVoters
        expr: max by (job) (quorate_raft_voters < 3 and quorate_topology_members_live >= 2 and quorate_raft_is_leader == 1)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "only {{ $value }} of three or more live nodes vote: the loss of one voter ends the quorum"
          runbook: docs/operations.md#quoratetoofewvoters
      - alert: QuorateMemberDead
        expr: max by (job) (quorate_topology_members{state="dead"}) > 0 or max by (job) (quorate_raft_voters_unknown) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} members are dead and not removed"
          runbook: docs/operations.md#quoratememberdead
      - alert: QuoratePartitioned
        expr: quorate_topology_members_unreachable > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $value }} live members"
          runbook: docs/operations.md#quoratepartitioned
      - alert: QuorateLinkBad
        expr: count by (job, peer) (quorate_health_link_quality_ratio < 0.4)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} nodes have a bad link to n{{ $labels.peer }}"
          runbook: docs/operations.md#quoratelinkbad
      - alert: QuorateLeaderUnstable
        expr: sum by (job) (increase(quorate_failover_leader_elections_total[10m])) > 4
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "more than four elections within ten minutes"
          runbook: docs/operations.md#quorateleaderunstable
      - alert: QuorateNodeWithoutLeader
        expr: quorate_raft_has_quorum == 0 and on (job) max by (job) (quorate_raft_has_quorum) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} follows no leader, although the cluster has one"
          runbook: docs/operations.md#quoratenodewithoutleader
      - alert: QuorateRoleWithoutHolder
        expr: max by (job, role) (quorate_failover_role_holder and on (job, instance) quorate_raft_has_quorum == 1) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "no live node holds the role {{ $labels.role }}"
          runbook: docs/operations.md#quoraterolewithoutholder
      - alert: QuorateRoleUnstable
        expr: max by (job, role) (changes(quorate_failover_role_holder[10m]) and on (job, instance) max_over_time(quorate_raft_is_leader[2m]) == 1) > 6
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "the holder of the role {{ $labels.role }} has changed {{ $value }} times within ten minutes"
          runbook: docs/operations.md#quorateroleunstable
      - alert: QuorateStateFailed
        expr: quorate_health_states_failed > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "a replicated state at {{ $labels.instance }} has halted, hangs, is missing or was not opened"
          runbook: docs/operations.md#quoratestatefailed
      - alert: QuorateApplyLag
        expr: quorate_raft_commit_index - quorate_raft_applied_index + quorate_health_states_backlog > 10000
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind"
          runbook: docs/operations.md#quorateapplylag
      - alert: QuorateDiskStalled
        expr: quorate_raft_is_disk_stalled == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the disk of {{ $labels.instance }} completes no write"
          runbook: docs/operations.md#quoratediskstalled
      - alert: QuorateQueueDelay
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(quorate_communication_queue_delay_seconds_bucket{priority="critical"}[5m]))) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "critical messages wait {{ $value }} s at {{ $labels.instance }}"
          runbook: docs/operations.md#quoratequeuedelay
      - alert: QuorateInDoubt
        expr: quorate_failover_oldest_in_doubt_seconds > 30
        labels: { severity: warning }
        annotations:
          summary: "a transaction at {{ $labels.instance }} has been in doubt for {{ $value }} s"
          runbook: docs/operations.md#quorateindoubt
      - alert: QuorateCertificateEnds
        expr: quorate_communication_certificate_left_seconds < 14 * 24 * 3600
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "the certificate of {{ $labels.instance }} ends soon"
          runbook: docs/operations.md#quoratecertificateends
