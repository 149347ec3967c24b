# Prometheus alert rules for Thane. Add this file to rule_files in prometheus.yml.
#
# The rules assume that every voter is scraped, and ThaneAgentDown assumes that the job is named "thane". If one job covers several
# clusters or cells, give their targets a "cluster" label.

groups:
  - name: thane-raft
    rules:
      - alert: ThaneNoQuorum
        expr: max by (job, cluster, group) (thane_raft_is_leader) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Raft group {{ $labels.group }} has no leader with a quorum."
          description: "Locks, consistent keys and ordered topics are unavailable. Run 'thane voters status', and start the missing voters."

      - alert: ThaneVotersDown
        expr: max by (job, cluster) (thane_raft_voters_alive / (thane_raft_voters > 0)) <= 0.5
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No agent sees a majority of the voters alive."
          description: "Start the missing voters with their data directories. If they are lost, see 'thane voters recover -h'."

      - alert: ThaneVotersNotFormed
        expr: thane_raft_voters == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is configured with voters that have not formed a cluster."
          description: "Run 'thane doctor' on that agent to see which voters are missing."

      - alert: ThaneQuorumAtRisk
        expr: thane_raft_failure_tolerance == 0 and ignoring (group) thane_raft_voters > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Raft group {{ $labels.group }} loses its quorum if one more voter fails."
          description: "Run 'thane voters status', and restart or replace the missing voter."

      - alert: ThaneVoterWithoutLeader
        expr: thane_raft_has_leader == 0 and on (job, cluster, group) thane_raft_is_leader == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Voter {{ $labels.instance }} has no contact with the leader of group {{ $labels.group }}."
          description: "The other voters have a quorum. Check this voter's log, its disk and its network."

      - alert: ThaneVoterStopped
        expr: thane_raft_participating == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Voter {{ $labels.instance }} does not take part in group {{ $labels.group }}."
          description: "'thane voters status' shows the reason, such as a full disk."

      - alert: ThaneVoterLagging
        expr: thane_raft_replication_lag_entries > 1000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Voter {{ $labels.voter }} is more than 1,000 log entries behind the leader."
          description: "Check the voter's disk, and its network path to the leader."

      - alert: ThaneFrequentElections
        expr: max by (job, cluster, group) (changes(thane_raft_term[15m])) > 3
        labels:
          severity: warning
        annotations:
          summary: "Raft group {{ $labels.group }} had more than three elections in 15 minutes."
          description: "Check the voters for CPU starvation, slow disks and packet loss."

      - alert: ThaneVoterDiskSlow
        expr: thane_raft_disk_write_median_seconds > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Writes to the Raft log on {{ $labels.instance }} take more than 50 ms."
          description: "Every write waits for the disks of a majority. Move the data directory to a faster or less busy disk."

      - alert: ThaneVoterDiskNearlyFull
        expr: thane_raft_disk_free_bytes < 2 ^ 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Voter {{ $labels.instance }} has less than 1 GiB of free disk space."
          description: "Free some space. A voter stops taking part when its disk is full."

  - name: thane-data
    rules:
      - alert: ThaneConsistentKeysStale
        expr: thane_view_stale_age_seconds{view="consistent"} > 30
        labels:
          severity: critical
        annotations:
          summary: "The consistent keys on {{ $labels.instance }} have been stale for more than 30 seconds."
          description: "Locks and consistent reads fail on this agent. Check the quorum, and the network between the agent and the voters."

      - alert: ThaneStoreStale
        expr: thane_view_stale_age_seconds{view!="consistent"} > 300
        labels:
          severity: warning
        annotations:
          summary: "The view '{{ $labels.view }}' on {{ $labels.instance }} has been stale for more than 5 minutes."
          description: "The agent keeps serving its replica, but may be missing changes. Look for a network partition."

      - alert: ThaneViewLoading
        expr: thane_view_freshness{state="loading"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The view '{{ $labels.view }}' on {{ $labels.instance }} has been loading for 5 minutes."
          description: "Reads fail until it has loaded. Run 'thane doctor' on that agent."

      - alert: ThaneConsistentKeysNearlyFull
        expr: max by (job, cluster) (thane_consistent_bytes / thane_consistent_max_bytes) >= 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The consistent keys use 80% or more of their capacity."
          description: "Delete unused keys. At the limit, the voters reject new keys and new locks."

      - alert: ThaneConsistentKeysFull
        expr: max by (job, cluster) (thane_consistent_bytes / thane_consistent_max_bytes) >= 0.99
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The consistent keys are full."
          description: "The voters are rejecting writes, or soon will. Delete unused keys."

      - alert: ThaneSessionsNearlyFull
        expr: max by (job, cluster) (thane_consistent_sessions / thane_consistent_max_sessions) >= 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "80% or more of the available sessions are open."
          description: "Run 'thane voters status', and look for a client that opens sessions and never ends them."

      - alert: ThaneStoreNearlyFull
        expr: |
          max by (job, cluster, view) (thane_kv_bytes / thane_kv_max_bytes) >= 0.8
          or max by (job, cluster, view) (thane_kv_keys / thane_kv_max_keys) >= 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The view '{{ $labels.view }}' uses 80% or more of its capacity."
          description: "Delete unused keys. At the limit, the store rejects writes."

      - alert: ThaneDiskWritesFailing
        expr: |
          increase(thane_kv_disk_failures_total[10m]) > 0
          or increase(thane_topic_writes_failed_total[10m]) > 0
          or increase(thane_services_disk_failures_total[10m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write to its data directory."
          description: "Changes may not survive a restart. Check the disk and the agent's log."

      - alert: ThaneTopicMessagesUntrusted
        expr: increase(thane_topic_posts_doubted_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is dropping topic messages that have an untrusted signature."
          description: "Run 'thane doctor' to find the member whose signing key changed."

  - name: thane-agents
    rules:
      - alert: ThaneAgentDown
        expr: up{job="thane"} == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          description: "Check whether the agent is running. If other agents report it as failed, 'thane explain' shows why."

      - alert: ThaneMembersFailed
        expr: max by (job, cluster) (thane_members{status="failed"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "At least one member has failed."
          description: "Run 'thane doctor'. If the member is gone permanently, remove it with 'thane force-leave'."

      - alert: ThaneMembersFlapping
        expr: max by (job, cluster) (increase(thane_member_flaps_total[10m])) > 2
        labels:
          severity: warning
        annotations:
          summary: "Members are repeatedly failing and returning."
          description: "Look for packet loss, overloaded hosts and agents in a restart loop."

      # A single mark needs no alert: within seconds, it is lifted or the member fails.
      - alert: ThaneMembersOftenUnreachable
        expr: max by (job, cluster) (increase(thane_members_marked_unreachable_total[10m])) > 5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Members are repeatedly marked as unreachable."
          description: "Search the log for EventMemberUnreachable, and check those hosts for link outages and paused virtual machines."

      - alert: ThaneAgentOverloaded
        expr: thane_health_score > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps missing responses to its probes."
          description: "Check the host for CPU starvation and packet loss."

      - alert: ThaneAgentPaused
        expr: increase(thane_pauses_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} was paused."
          description: "Check the host for swapping, CPU limits and live migrations."

      - alert: ThaneGossipUnencrypted
        expr: thane_encrypted == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} runs without a gossip key."
          description: "Any host that can reach the agent can join the cluster. Configure a key."

      - alert: ThaneTokenExpiring
        expr: max by (job, cluster) (thane_operator_tokens_expiring) > 0
        labels:
          severity: warning
        annotations:
          summary: "A long-lived ACL token expires soon."
          description: "'thane doctor' names it. Renew it with 'thane acl token rotate'."

      - alert: ThaneCertificateExpiring
        expr: thane_http_certificate_expiring == 1
        labels:
          severity: warning
        annotations:
          summary: "The HTTPS certificate of {{ $labels.instance }} has expired or expires soon."
          description: "Renew it, and run 'thane reload'."

      - alert: ThaneGossipKeyMismatch
        expr: increase(thane_packets_undecryptable_total[10m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} receives packets that it cannot decrypt."
          description: "A peer uses a different gossip key. Run 'thane doctor' to find it, and compare the keyring files on both hosts."

      - alert: ThaneGossipQueueOverflow
        expr: increase(thane_broadcasts_pruned_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} dropped broadcasts because a gossip queue was full."
          description: "Reduce the rate of user events and queries."

      - alert: ThaneNameConflict
        expr: increase(thane_name_conflicts_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} saw two hosts claim the same node name."
          description: "The agent's log has both addresses. Give each agent a unique -node."

      - alert: ThaneServiceDown
        expr: |
          max by (job, cluster, name) (thane_services_unhealthy_info)
          or on (job, cluster) max by (job, cluster) (thane_services_unhealthy) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: '{{ or $labels.name "A service" }} has no healthy instance.'
          description: "Run 'thane services' to find it, and 'thane checks' to see why."

      - alert: ThaneHealthChecksCritical
        expr: thane_health_checks{state="critical"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has critical health checks."
          description: "Run 'thane checks' on that agent to see their output."

      - alert: ThaneHttpErrors
        expr: |
          sum without (route, method, code) (rate(thane_http_requests_total{code=~"5..",code!="501"}[5m]))
          / sum without (route, method, code) (rate(thane_http_requests_total[5m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "More than 5% of the HTTP requests to {{ $labels.instance }} fail with a server error."
          description: "Check the quorum and the freshness of the agent's replicas with 'thane doctor'."

      - alert: ThaneDnsErrors
        expr: |
          sum without (transport, code) (rate(thane_dns_requests_total{code=~"servfail|dropped"}[5m]))
          / sum without (transport, code) (rate(thane_dns_requests_total[5m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "More than 5% of the DNS requests to {{ $labels.instance }} fail."
          description: "Check that the agent can reach its recursors and the other cells."
