# Run with: promtool test rules thane.rules.test.yml
#
# In each rule's first test, the cluster is healthy for 10 minutes and has a problem afterward.

rule_files:
  - thane.rules.yml

tests:
  - interval: 1m
    input_series:
      - { series: 'thane_raft_is_leader{job="thane",instance="a",group="0"}', values: 1+0x10 0+0x40 }
      - { series: 'thane_raft_is_leader{job="thane",instance="b",group="0"}', values: 0+0x50 }
    alert_rule_test:
      - { alertname: ThaneNoQuorum, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneNoQuorum
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: critical, job: thane, group: "0" }
            exp_annotations:
              summary: "Raft group 0 has no leader with a quorum."
              description: "Locks, consistent keys and ordered topics are unavailable. Run 'thane voters status', and start the missing voters."

  - interval: 1m
    input_series:
      - { series: 'thane_raft_voters_alive{job="thane",instance="a"}', values: 2+0x10 0+0x40 }
      - { series: 'thane_raft_voters{job="thane",instance="a"}', values: 3+0x50 }
    alert_rule_test:
      - { alertname: ThaneVotersDown, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneVotersDown
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: critical, job: thane }
            exp_annotations:
              summary: "No agent sees a majority of the voters alive."
              description: "Start the missing voters with their data directories. If they are lost, see 'thane voters recover -h'."

  - interval: 1m
    input_series:
      - { series: 'thane_raft_voters{job="thane",instance="a"}', values: 3+0x10 0+0x40 }
    alert_rule_test:
      - { alertname: ThaneVotersNotFormed, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneVotersNotFormed
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: critical, job: thane, instance: a }
            exp_annotations:
              summary: "a is configured with voters that have not formed a cluster."
              description: "Run 'thane doctor' on that agent to see which voters are missing."

  - interval: 1m
    input_series:
      - { series: 'thane_raft_failure_tolerance{job="thane",instance="a",group="0"}', values: 1+0x10 0+0x40 }
      - { series: 'thane_raft_voters{job="thane",instance="a"}', values: 3+0x50 }
      - { series: 'thane_raft_failure_tolerance{job="thane",instance="single",group="0"}', values: 0+0x50 }
      - { series: 'thane_raft_voters{job="thane",instance="single"}', values: 1+0x50 }
    alert_rule_test:
      - { alertname: ThaneQuorumAtRisk, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneQuorumAtRisk
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a, group: "0" }
            exp_annotations:
              summary: "Raft group 0 loses its quorum if one more voter fails."
              description: "Run 'thane voters status', and restart or replace the missing voter."

  - interval: 1m
    input_series:
      - { series: 'thane_raft_has_leader{job="thane",instance="a",group="0"}', values: 1+0x10 0+0x40 }
      - { series: 'thane_raft_is_leader{job="thane",instance="b",group="0"}', values: 1+0x50 }
    alert_rule_test:
      - { alertname: ThaneVoterWithoutLeader, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneVoterWithoutLeader
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a, group: "0" }
            exp_annotations:
              summary: "Voter a has no contact with the leader of group 0."
              description: "The other voters have a quorum. Check this voter's log, its disk and its network."

  - interval: 1m
    input_series:
      - { series: 'thane_raft_participating{job="thane",instance="a",group="0"}', values: 1+0x10 0+0x40 }
    alert_rule_test:
      - { alertname: ThaneVoterStopped, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneVoterStopped
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a, group: "0" }
            exp_annotations:
              summary: "Voter a does not take part in group 0."
              description: "'thane voters status' shows the reason, such as a full disk."

  - interval: 1m
    input_series:
      - { series: 'thane_raft_replication_lag_entries{job="thane",instance="a",group="0",voter="b"}', values: 40+0x10 5000+0x40 }
    alert_rule_test:
      - { alertname: ThaneVoterLagging, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneVoterLagging
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a, group: "0", voter: b }
            exp_annotations:
              summary: "Voter b is more than 1,000 log entries behind the leader."
              description: "Check the voter's disk, and its network path to the leader."

  - interval: 1m
    input_series:
      - { series: 'thane_raft_term{job="thane",instance="a",group="0"}', values: 1+0x5 2+0x4 3+1x40 }
    alert_rule_test:
      - { alertname: ThaneFrequentElections, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneFrequentElections
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, group: "0" }
            exp_annotations:
              summary: "Raft group 0 had more than three elections in 15 minutes."
              description: "Check the voters for CPU starvation, slow disks and packet loss."

  - interval: 1m
    input_series:
      - { series: 'thane_raft_disk_write_median_seconds{job="thane",instance="a"}', values: 0.002+0x10 0.08+0x40 }
    alert_rule_test:
      - { alertname: ThaneVoterDiskSlow, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneVoterDiskSlow
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a }
            exp_annotations:
              summary: "Writes to the Raft log on a take more than 50 ms."
              description: "Every write waits for the disks of a majority. Move the data directory to a faster or less busy disk."

  - interval: 1m
    input_series:
      - { series: 'thane_raft_disk_free_bytes{job="thane",instance="a"}', values: 5000000000+0x10 500000000+0x40 }
    alert_rule_test:
      - { alertname: ThaneVoterDiskNearlyFull, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneVoterDiskNearlyFull
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a }
            exp_annotations:
              summary: "Voter a has less than 1 GiB of free disk space."
              description: "Free some space. A voter stops taking part when its disk is full."

  - interval: 1m
    input_series:
      - { series: 'thane_view_stale_age_seconds{job="thane",instance="a",view="consistent"}', values: 0+0x8 2 0 60+60x40 }
      - { series: 'thane_view_stale_age_seconds{job="thane",instance="a",view="store"}', values: 900+0x50 }
    alert_rule_test:
      - { alertname: ThaneConsistentKeysStale, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneConsistentKeysStale
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: critical, job: thane, instance: a, view: consistent }
            exp_annotations:
              summary: "The consistent keys on a have been stale for more than 30 seconds."
              description: "Locks and consistent reads fail on this agent. Check the quorum, and the network between the agent and the voters."

  - interval: 1m
    input_series:
      - { series: 'thane_view_stale_age_seconds{job="thane",instance="a",view="store"}', values: 0+0x8 60+60x40 }
      - { series: 'thane_view_stale_age_seconds{job="thane",instance="a",view="consistent"}', values: 900+0x50 }
    alert_rule_test:
      - { alertname: ThaneStoreStale, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneStoreStale
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a, view: store }
            exp_annotations:
              summary: "The view 'store' on a has been stale for more than 5 minutes."
              description: "The agent keeps serving its replica, but may be missing changes. Look for a network partition."

  - interval: 1m
    input_series:
      - { series: 'thane_view_freshness{job="thane",instance="a",view="consistent",state="loading"}', values: 1+0x2 0+0x7 1+0x40 }
      - { series: 'thane_view_freshness{job="thane",instance="a",view="store",state="current"}', values: 1+0x50 }
    alert_rule_test:
      - { alertname: ThaneViewLoading, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneViewLoading
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a, view: consistent, state: loading }
            exp_annotations:
              summary: "The view 'consistent' on a has been loading for 5 minutes."
              description: "Reads fail until it has loaded. Run 'thane doctor' on that agent."

  - interval: 1m
    input_series:
      - { series: 'thane_consistent_bytes{job="thane",instance="a"}', values: 79+0x10 80+0x40 }
      - { series: 'thane_consistent_max_bytes{job="thane",instance="a"}', values: 100+0x50 }
    alert_rule_test:
      - { alertname: ThaneConsistentKeysNearlyFull, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneConsistentKeysNearlyFull
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane }
            exp_annotations:
              summary: "The consistent keys use 80% or more of their capacity."
              description: "Delete unused keys. At the limit, the voters reject new keys and new locks."

  - interval: 1m
    input_series:
      - { series: 'thane_consistent_bytes{job="thane",instance="a"}', values: 98+0x10 99+0x40 }
      - { series: 'thane_consistent_max_bytes{job="thane",instance="a"}', values: 100+0x50 }
    alert_rule_test:
      - { alertname: ThaneConsistentKeysFull, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneConsistentKeysFull
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: critical, job: thane }
            exp_annotations:
              summary: "The consistent keys are full."
              description: "The voters are rejecting writes, or soon will. Delete unused keys."

  - interval: 1m
    input_series:
      - { series: 'thane_consistent_sessions{job="thane",instance="a"}', values: 10+0x10 15000+0x40 }
      - { series: 'thane_consistent_max_sessions{job="thane",instance="a"}', values: 16384+0x50 }
    alert_rule_test:
      - { alertname: ThaneSessionsNearlyFull, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneSessionsNearlyFull
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane }
            exp_annotations:
              summary: "80% or more of the available sessions are open."
              description: "Run 'thane voters status', and look for a client that opens sessions and never ends them."

  - interval: 1m
    input_series:
      - { series: 'thane_kv_bytes{job="thane",instance="a",view="store"}', values: 1+0x50 }
      - { series: 'thane_kv_max_bytes{job="thane",instance="a",view="store"}', values: 100+0x50 }
      - { series: 'thane_kv_keys{job="thane",instance="a",view="store"}', values: 1+0x10 90+0x40 }
      - { series: 'thane_kv_max_keys{job="thane",instance="a",view="store"}', values: 100+0x50 }
    alert_rule_test:
      - { alertname: ThaneStoreNearlyFull, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneStoreNearlyFull
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, view: store }
            exp_annotations:
              summary: "The view 'store' uses 80% or more of its capacity."
              description: "Delete unused keys. At the limit, the store rejects writes."

  - interval: 1m
    input_series:
      - { series: 'thane_kv_disk_failures_total{job="thane",instance="a"}', values: 4+0x50 }
      - { series: 'thane_topic_writes_failed_total{job="thane",instance="a"}', values: 0+0x10 1+1x40 }
    alert_rule_test:
      - { alertname: ThaneDiskWritesFailing, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneDiskWritesFailing
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: critical, job: thane, instance: a }
            exp_annotations:
              summary: "a cannot write to its data directory."
              description: "Changes may not survive a restart. Check the disk and the agent's log."

  - interval: 1m
    input_series:
      - { series: 'thane_topic_posts_doubted_total{job="thane",instance="a"}', values: 0+0x10 1+1x40 }
    alert_rule_test:
      - { alertname: ThaneTopicMessagesUntrusted, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneTopicMessagesUntrusted
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a }
            exp_annotations:
              summary: "a is dropping topic messages that have an untrusted signature."
              description: "Run 'thane doctor' to find the member whose signing key changed."

  - interval: 1m
    input_series:
      - { series: 'up{job="thane",instance="a"}', values: 1+0x10 0+0x40 }
      - { series: 'up{job="other",instance="a"}', values: 0+0x50 }
    alert_rule_test:
      - { alertname: ThaneAgentDown, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneAgentDown
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: critical, job: thane, instance: a }
            exp_annotations:
              summary: "Prometheus cannot scrape a."
              description: "Check whether the agent is running. If other agents report it as failed, 'thane explain' shows why."

  - interval: 1m
    input_series:
      - { series: 'thane_members{job="thane",instance="a",status="failed"}', values: 0+0x10 1+0x40 }
      - { series: 'thane_members{job="thane",instance="a",status="alive"}', values: 5+0x50 }
    alert_rule_test:
      - { alertname: ThaneMembersFailed, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneMembersFailed
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane }
            exp_annotations:
              summary: "At least one member has failed."
              description: "Run 'thane doctor'. If the member is gone permanently, remove it with 'thane force-leave'."

  - interval: 1m
    input_series:
      - { series: 'thane_member_flaps_total{job="thane",instance="a"}', values: 0+0x5 1+0x4 2+1x40 }
    alert_rule_test:
      - { alertname: ThaneMembersFlapping, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneMembersFlapping
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane }
            exp_annotations:
              summary: "Members are repeatedly failing and returning."
              description: "Look for packet loss, overloaded hosts and agents in a restart loop."

  - interval: 1m
    input_series:
      - { series: 'thane_members_marked_unreachable_total{job="thane",instance="a"}', values: 0+0x10 1+1x40 }
      - { series: 'thane_members_marked_unreachable_total{job="thane",cluster="one-outage",instance="b"}', values: 0+0x10 50+0x40 }
    alert_rule_test:
      - { alertname: ThaneMembersOftenUnreachable, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneMembersOftenUnreachable
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane }
            exp_annotations:
              summary: "Members are repeatedly marked as unreachable."
              description: "Search the log for EventMemberUnreachable, and check those hosts for link outages and paused virtual machines."

  - interval: 1m
    input_series:
      - { series: 'thane_health_score{job="thane",instance="a"}', values: 0+0x5 3+0x2 0+0x1 2+0x40 }
    alert_rule_test:
      - { alertname: ThaneAgentOverloaded, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneAgentOverloaded
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a }
            exp_annotations:
              summary: "a keeps missing responses to its probes."
              description: "Check the host for CPU starvation and packet loss."

  - interval: 1m
    input_series:
      - { series: 'thane_pauses_total{job="thane",instance="a"}', values: 0+0x10 1+1x40 }
    alert_rule_test:
      - { alertname: ThaneAgentPaused, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneAgentPaused
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a }
            exp_annotations:
              summary: "a was paused."
              description: "Check the host for swapping, CPU limits and live migrations."

  - interval: 1m
    input_series:
      - { series: 'thane_encrypted{job="thane",instance="a"}', values: 1+0x10 0+0x40 }
    alert_rule_test:
      - { alertname: ThaneGossipUnencrypted, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneGossipUnencrypted
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a }
            exp_annotations:
              summary: "a runs without a gossip key."
              description: "Any host that can reach the agent can join the cluster. Configure a key."

  - interval: 1m
    input_series:
      - { series: 'thane_operator_tokens_expiring{job="thane",instance="a"}', values: 0+0x10 1+0x40 }
      - { series: 'thane_http_certificate_expiring{job="thane",instance="a"}', values: 0+0x10 1+0x40 }
    alert_rule_test:
      - { alertname: ThaneTokenExpiring, eval_time: 10m, exp_alerts: [] }
      - { alertname: ThaneCertificateExpiring, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneTokenExpiring
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane }
            exp_annotations:
              summary: "A long-lived ACL token expires soon."
              description: "'thane doctor' names it. Renew it with 'thane acl token rotate'."
      - alertname: ThaneCertificateExpiring
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a }
            exp_annotations:
              summary: "The HTTPS certificate of a has expired or expires soon."
              description: "Renew it, and run 'thane reload'."

  - interval: 1m
    input_series:
      - { series: 'thane_packets_undecryptable_total{job="thane",instance="a"}', values: 0+0x10 1+1x40 }
    alert_rule_test:
      - { alertname: ThaneGossipKeyMismatch, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneGossipKeyMismatch
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a }
            exp_annotations:
              summary: "a receives packets that it cannot decrypt."
              description: "A peer uses a different gossip key. Run 'thane doctor' to find it, and compare the keyring files on both hosts."

  - interval: 1m
    input_series:
      - { series: 'thane_broadcasts_pruned_total{job="thane",instance="a"}', values: 0+0x10 1+1x40 }
    alert_rule_test:
      - { alertname: ThaneGossipQueueOverflow, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneGossipQueueOverflow
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a }
            exp_annotations:
              summary: "a dropped broadcasts because a gossip queue was full."
              description: "Reduce the rate of user events and queries."

  - interval: 1m
    input_series:
      - { series: 'thane_name_conflicts_total{job="thane",instance="a"}', values: 0+0x10 1+1x40 }
    alert_rule_test:
      - { alertname: ThaneNameConflict, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneNameConflict
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a }
            exp_annotations:
              summary: "a saw two hosts claim the same node name."
              description: "The agent's log has both addresses. Give each agent a unique -node."

  - interval: 1m
    input_series:
      - { series: 'thane_health_checks{job="thane",instance="a",state="critical"}', values: 0+0x10 2+0x40 }
      - { series: 'thane_health_checks{job="thane",instance="a",state="passing"}', values: 3+0x50 }
    alert_rule_test:
      - { alertname: ThaneHealthChecksCritical, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneHealthChecksCritical
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a, state: critical }
            exp_annotations:
              summary: "a has critical health checks."
              description: "Run 'thane checks' on that agent to see their output."

  - interval: 1m
    input_series:
      - { series: 'thane_http_requests_total{job="thane",instance="a",route="/v1/kv",method="GET",code="200"}', values: 0+100x50 }
      - { series: 'thane_http_requests_total{job="thane",instance="a",route="/v1/kv",method="GET",code="404"}', values: 0+50x50 }
      - { series: 'thane_http_requests_total{job="thane",instance="a",route="/v1/kv",method="PUT",code="500"}', values: 0+0x10 50+50x40 }
    alert_rule_test:
      - { alertname: ThaneHttpErrors, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneHttpErrors
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a }
            exp_annotations:
              summary: "More than 5% of the HTTP requests to a fail with a server error."
              description: "Check the quorum and the freshness of the agent's replicas with 'thane doctor'."

  - interval: 1m
    input_series:
      - { series: 'thane_dns_requests_total{job="thane",instance="a",transport="udp",code="nxdomain"}', values: 0+100x50 }
      - { series: 'thane_dns_requests_total{job="thane",instance="a",transport="udp",code="servfail"}', values: 0+0x10 50+50x40 }
    alert_rule_test:
      - { alertname: ThaneDnsErrors, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneDnsErrors
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thane, instance: a }
            exp_annotations:
              summary: "More than 5% of the DNS requests to a fail."
              description: "Check that the agent can reach its recursors and the other cells."

  - interval: 1m
    input_series:
      - { series: 'thane_services_unhealthy{job="thane",cluster="eu",instance="a"}', values: 0+0x10 1+0x40 }
      - { series: 'thane_services_unhealthy{job="thane",cluster="us",instance="b"}', values: 0+0x10 1+0x40 }
      - { series: 'thane_services_unhealthy_info{job="thane",cluster="us",instance="b",name="web"}', values: _x11 1+0x40 }
    alert_rule_test:
      - { alertname: ThaneServiceDown, eval_time: 10m, exp_alerts: [] }
      - alertname: ThaneServiceDown
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: critical, job: thane, cluster: eu }
            exp_annotations:
              summary: "A service has no healthy instance."
              description: "Run 'thane services' to find it, and 'thane checks' to see why."
          - exp_labels: { severity: critical, job: thane, cluster: us, name: web }
            exp_annotations:
              summary: "web has no healthy instance."
              description: "Run 'thane services' to find it, and 'thane checks' to see why."

  # An election that completes within a minute is not an outage.
  - interval: 15s
    input_series:
      - { series: 'thane_raft_is_leader{job="thane",instance="a",group="0"}', values: 1+0x7 0+0x12 }
      - { series: 'thane_raft_is_leader{job="thane",instance="b",group="0"}', values: 0+0x9 1+0x10 }
    alert_rule_test:
      - { alertname: ThaneNoQuorum, eval_time: 2m, exp_alerts: [] }
      - { alertname: ThaneNoQuorum, eval_time: 3m, exp_alerts: [] }

  # A healthy cluster does not hide the outage of another cluster in the same job.
  - interval: 1m
    input_series:
      - { series: 'thane_raft_is_leader{job="thane",cluster="eu",instance="a",group="0"}', values: 1+0x5 }
      - { series: 'thane_raft_is_leader{job="thane",cluster="us",instance="b",group="0"}', values: 0+0x5 }
    alert_rule_test:
      - alertname: ThaneNoQuorum
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: critical, job: thane, cluster: us, group: "0" }
            exp_annotations:
              summary: "Raft group 0 has no leader with a quorum."
              description: "Locks, consistent keys and ordered topics are unavailable. Run 'thane voters status', and start the missing voters."
