# Alerting rules for Slotwise. List this file under rule_files in prometheus.yml.
# The rules apply to scrape jobs with "slotwise" in their name.
groups:
  - name: slotwise
    rules:
      - alert: SlotwiseDown
        expr: up{job=~".*slotwise.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "Check that the process runs, and the http-port, http-bind and scrape credentials."

      - alert: SlotwiseClusterDown
        expr: redis_cluster_state{job=~".*slotwise.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reports that the cluster is down"
          description: "Run 'redis-cli --cluster check' and restart or replace the failed nodes."

      - alert: SlotwiseReplicationLinkDown
        expr: redis_master_link_up{job=~".*slotwise.*"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is disconnected from its primary"
          description: "Check the primary, the network and masterauth. The replica's log gives the reason."

      - alert: SlotwiseReplicaDiverged
        expr: slotwise_replica_diverged{job=~".*slotwise.*"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} failed to apply a write from its primary"
          description: "Do not promote this replica. Fix the cause in its log, then run CLIENT KILL TYPE master on it to force a full sync."

      - alert: SlotwisePrimaryLostData
        expr: slotwise_replica_safety_copy{job=~".*slotwise.*"} == 1 or slotwise_replica_safety_copy_failed{job=~".*slotwise.*"} == 1
        labels: { severity: critical }
        annotations:
          summary: "The primary of {{ $labels.instance }} has returned with less data"
          description: "The replica's log names its safety copy, or says why it has none. Restore that file as the runbook describes, or delete it."

      # No "for": the series ends when the primary drops the replica, after repl-timeout. SlotwiseReplicaLost then takes over.
      - alert: SlotwiseReplicaLagging
        expr: redis_connected_slave_lag_seconds{job=~".*slotwise.*", slave_state="online"} > 10
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a replica that stopped acknowledging writes"
          description: "Check the load and network of {{ $labels.slave_ip }}:{{ $labels.slave_port }}."

      - alert: SlotwiseReplicaLost
        expr: >-
          redis_connected_slaves{job=~".*slotwise.*"} < max_over_time(redis_connected_slaves[1h])
          and on (job, instance) redis_instance_info{role="master"}
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has lost a replica in the last hour"
          description: "Check the replica and its network, unless it was removed on purpose. The primary's log names it."

      - alert: SlotwiseSnapshotFailing
        expr: redis_rdb_last_bgsave_status{job=~".*slotwise.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot save a snapshot"
          description: "Writes may be refused. Check free space and permissions in the data directory."

      - alert: SlotwiseAofWriteFailing
        expr: redis_aof_last_write_status{job=~".*slotwise.*"} == 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot write the AOF"
          description: "Writes are refused. Free disk space or repair the disk."

      - alert: SlotwiseAofRewriteFailing
        expr: redis_aof_last_bgrewrite_status{job=~".*slotwise.*"} == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot rewrite the AOF"
          description: "The AOF keeps growing. Free disk space, then run BGREWRITEAOF."

      - alert: SlotwiseNearMaxmemory
        expr: >-
          redis_memory_used_bytes{job=~".*slotwise.*"} / (redis_memory_max_bytes > 0) > 0.9
          and on (job, instance) redis_instance_info{maxmemory_policy="noeviction"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses over 90% of maxmemory"
          description: "Writes fail at the limit. Raise maxmemory, delete data or set an eviction policy."

      - alert: SlotwiseNearMaxclients
        expr: redis_connected_clients{job=~".*slotwise.*"} / redis_max_clients > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses over 90% of maxclients"
          description: "Look for leaked connections with CLIENT LIST, or raise maxclients."

      - alert: SlotwiseRejectingConnections
        expr: increase(redis_rejected_connections_total{job=~".*slotwise.*"}[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is rejecting connections"
          description: "Look for leaked connections with CLIENT LIST, or raise maxclients."

      - alert: SlotwiseHighFragmentation
        expr: redis_allocator_frag_ratio{job=~".*slotwise.*"} > 1.5 and redis_allocator_frag_bytes > 256 * 1024 * 1024
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has fragmented memory"
          description: "Check that activedefrag is yes, and raise active-defrag-cycle-min and active-defrag-cycle-max."

      - alert: SlotwiseShardSaturated
        expr: rate(slotwise_shard_busy_seconds_total{job=~".*slotwise.*"}[5m]) > 0.9
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a shard that is over 90% busy"
          description: "If only shard {{ $labels.shard }} is busy, look for hot keys. Otherwise add cores."

      - alert: SlotwiseGroupDown
        expr: slotwise_group_state{job=~".*slotwise.*", state="ok"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reports that its group has not formed or has no working primary"
          description: "See group_reason in INFO group. Start the missing members and check the network, including the bus port."

      - alert: SlotwiseGroupMemberDown
        expr: slotwise_group_members_up{job=~".*slotwise.*"} < slotwise_group_members
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach all members of its group"
          description: "Failovers need most of them. INFO group names them. Start each with its files. Only if those are lost, start an empty server under its name."

      - alert: SlotwiseGroupSingleCopy
        expr: slotwise_group_members_in_sync{job=~".*slotwise.*"} < 2 and slotwise_group_is_primary == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has the only complete copy of its group's data"
          description: "The group cannot fail over. Start the other members, or read their logs."

      - alert: SlotwiseGroupMemberNotInSync
        expr: slotwise_group_in_sync{job=~".*slotwise.*"} == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not in sync with its group"
          description: "It cannot take over. Check INFO replication and its log."

      # The members differ on purpose during a rolling change, which takes a while.
      - alert: SlotwiseGroupMembersDiffer
        expr: max by (job, setting) (slotwise_group_difference{job=~".*slotwise.*"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The members of {{ $labels.job }} differ in {{ $labels.setting }}"
          description: "A failover would change the group's behavior. INFO group names the members. See 'Members differ' in the runbook."

      - alert: SlotwiseLosslessNotOn
        expr: slotwise_lossless_starting{job=~".*slotwise.*"} == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has cluster-lossless yes, but the mode is not on"
          description: "Writes are refused or unprotected. See cluster_lossless_reason in CLUSTER INFO."

      - alert: SlotwiseLosslessUnavailable
        expr: slotwise_lossless_unavailable{job=~".*slotwise.*"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot serve its slots"
          description: "See cluster_lossless_reason in CLUSTER INFO, and start the missing nodes."

      - alert: SlotwiseLosslessSingleCopy
        expr: max by (job) (slotwise_lossless_single_copy_groups{job=~".*slotwise.*"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has groups with a single copy of their data"
          description: "They cannot fail over. Find copies=1 in CLUSTER INFO, and start or add a replica."

      - alert: SlotwiseLosslessNotInSync
        expr: slotwise_lossless_in_sync{job=~".*slotwise.*"} == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not in its in-sync set"
          description: "It cannot take over. Check INFO replication and its log."

      - alert: SlotwiseLosslessKeeperUnreachable
        expr: >-
          slotwise_lossless_keepers_reachable{job=~".*slotwise.*"} < slotwise_lossless_keepers
          and slotwise_lossless_keepers_reachable * 2 > slotwise_lossless_keepers
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach all keepers"
          description: "Failovers need a majority of them. Start the missing nodes. If their files are lost for good, remove them with CLUSTER FORGET."

      - alert: SlotwiseLosslessNoMajority
        expr: slotwise_lossless_keepers_reachable{job=~".*slotwise.*"} * 2 <= slotwise_lossless_keepers
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot reach a majority of the keepers"
          description: "Failovers and slot changes are impossible. Start the missing nodes and check the network."

      - alert: SlotwiseLosslessDependsOnOneHost
        expr: min by (job) (slotwise_lossless_survives_host_loss{job=~".*slotwise.*"}) == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The loss of one host would stop requests to {{ $labels.job }}"
          description: "Run nodes on at least three hosts, and keep the copies of each group apart."

      - alert: SlotwiseLosslessDependsOnOneZone
        expr: min by (job) (slotwise_lossless_survives_zone_loss{job=~".*slotwise.*"}) == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The loss of one zone would stop requests to {{ $labels.job }}"
          description: "Run nodes in at least three zones, and keep the copies of each group apart."

      - alert: SlotwiseLosslessUnhealthy
        expr: slotwise_lossless_healthy{job=~".*slotwise.*"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a failing disk, or cannot reach most of its peers"
          description: "Its dashboard gives the cause, as does cluster_lossless_health in CLUSTER INFO on a cluster node."

      - alert: SlotwiseLosslessSlowCommits
        expr: rate(slotwise_lossless_commit_seconds_total{job=~".*slotwise.*"}[5m]) / rate(slotwise_lossless_commits_total[5m]) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} waits over 50 ms on average for its replicas"
          description: "Every write waits for the slowest in-sync replica. Check their load, disks and network."

      - alert: SlotwiseClusterNodeFailed
        expr: max by (job) (slotwise_cluster_nodes_failed{job=~".*slotwise.*"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has failed cluster nodes"
          description: "Find them in the dashboard or in CLUSTER NODES. Restart them, or remove them with CLUSTER FORGET."

      - alert: SlotwiseClusterNodeUnreachable
        expr: slotwise_cluster_nodes_unreachable{job=~".*slotwise.*"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach some cluster nodes"
          description: "No majority confirms a failure. Check the network, including the cluster bus port."

      # A cluster without any replica is taken to be intended. Lossless mode has SlotwiseLosslessSingleCopy.
      - alert: SlotwiseClusterGroupWithoutReplica
        expr: >-
          max by (job) (slotwise_cluster_groups_without_replica{job=~".*slotwise.*"}
          and slotwise_cluster_replicas > 0 unless slotwise_lossless_enabled == 1) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has primaries without a healthy replica"
          description: "Start or add a replica for each, so that it can fail over. The dashboard lists them first."

      - alert: SlotwiseClusterSlotOpen
        expr: max by (job) (slotwise_cluster_open_slots{job=~".*slotwise.*"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has slots that are open for key-by-key migration"
          description: "Unless a reshard is still running, run 'redis-cli --cluster fix'."

      - alert: SlotwiseRebalanceBlocked
        expr: max by (job) (slotwise_rebalance_state{job=~".*slotwise.*", state="blocked"}) > 0
        for: 35m # longer than the default pause after a manual migration
        labels: { severity: warning }
        annotations:
          summary: "The rebalancer of {{ $labels.job }} is blocked"
          description: "CLUSTER REBALANCE STATUS gives the reason."

      - alert: SlotwiseRebalanceJobsFailing
        expr: sum by (job) (increase(slotwise_rebalance_failed_jobs_total{job=~".*slotwise.*"}[1h])) > 2.5
        labels: { severity: warning }
        annotations:
          summary: "The rebalancer of {{ $labels.job }} has had three or more failed jobs in an hour"
          description: "See CLUSTER REBALANCE STATUS and the coordinator's log. Nodes with a password need masterauth."

      - alert: SlotwiseRebalanceHotSlot
        expr: max by (job) (slotwise_rebalance_has_hot_slot{job=~".*slotwise.*"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has a slot that is too hot for any core"
          description: "CLUSTER REBALANCE STATUS names it. Spread its requests over more keys or hash tags."

      - alert: SlotwiseRebalanceLargeSlot
        expr: max by (job) (slotwise_rebalance_has_large_slot{job=~".*slotwise.*"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has a slot that is larger than any node's share"
          description: "CLUSTER REBALANCE STATUS names it. Spread its data over more keys or hash tags."

      - alert: SlotwiseTierErrors
        expr: |
          increase(slotwise_tier_disk_read_errors_total{job=~".*slotwise.*"}[10m]) > 0
          or increase(slotwise_tier_disk_write_errors_total{job=~".*slotwise.*"}[10m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "The disk tier of {{ $labels.instance }} has I/O errors"
          description: "Check the disk of tier-dir. The log names the keys that cannot be read."
