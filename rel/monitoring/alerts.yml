# Prometheus alert rules for rkv. Each cluster must be one job whose name starts with "rkv".
groups:
  # Requests fail or are about to. Page someone.
  - name: rkv-critical
    rules:
      - alert: RkvClusterDown
        expr: |
          max by (job) (up{job=~"rkv.*"}) == 0 or absent(up{job=~"rkv.*"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Prometheus can scrape no node of the cluster.
          remedy: Start the nodes. If they run, check the job's name, targets, token and TLS settings.
          runbook: "TROUBLESHOOTING.md#unreachable"

      - alert: RkvPartitionsWithoutQuorum
        expr: |
          max by (job) (rkv_partitions{health="no_quorum"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions have no quorum, as seen by at least one node."
          remedy: Start or reconnect the nodes that `rkv status` lists as unreachable.
          runbook: "TROUBLESHOOTING.md#unreachable"

      - alert: RkvKeyspaceWithoutLeader
        expr: |
          max by (job) (rkv_trouble{cause="no_leader"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: At least one node reaches no leader of a Raft keyspace.
          remedy: "`rkv status` names the keyspace and the nodes to start."
          runbook: "TROUBLESHOOTING.md#no_leader"

      - alert: RkvReplicasFailing
        expr: |
          rkv_trouble{cause=~"data_corrupt|disk_full|disk_failing|memory_full|replica_stopped|machine_missing|state_diverged"} == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Replicas on {{ $labels.instance }} are failing: {{ $labels.cause }}."
          remedy: Follow the remedy in `rkv status`, before the same cause reaches a second node.
          runbook: "TROUBLESHOOTING.md#{{ $labels.cause }}"

      - alert: RkvRequestsFailing
        expr: |
          sum by (job) (rate(rkv_requests_total{result=~"refused|no_replicas|timeout|quorum_not_met|busy"}[5m]))
            / sum by (job) (rate(rkv_requests_total[5m])) > 0.05
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests fail."
          remedy: Run `rkv status`. Without an alarm, look for overload or a keyspace at its maxmemory.
          runbook: "TROUBLESHOOTING.md#redis-errors"

      - alert: RkvCertificateExpiresToday
        expr: |
          rkv_tls_certificate_expiry_timestamp_seconds - time() < 86400
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The certificate of {{ $labels.instance }} has expired or expires within a day."
          remedy: Replace the certificate and key files. No restart is needed.
          runbook: "TROUBLESHOOTING.md#certificate"

  # The cluster serves requests, but needs attention. Open a ticket.
  - name: rkv-warning
    rules:
      - alert: RkvMemberUnreachable
        expr: |
          min by (job, node) (rkv_member_up) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "At least one node cannot reach {{ $labels.node }}."
          remedy: Start it or fix its network. If it is lost, run `rkv cluster remove`.
          runbook: "TROUBLESHOOTING.md#unreachable"

      - alert: RkvMemberNotScraped
        expr: |
          min by (job) (sum by (job, instance) (rkv_member_up)) > count by (job) (rkv_build_info)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A running member is not scraped, so its alerts cannot fire.
          remedy: Add it to the job's targets, or fix the error on Prometheus's page of targets.
          runbook: "monitoring/README.md#set-up-prometheus"

      - alert: RkvNodeRestarting
        expr: |
          changes(process_start_time_seconds{job=~"rkv.*"}[30m]) >= 3
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in 30 minutes."
          remedy: Read the end of its previous log, and check whether it ran out of memory.
          runbook: "TROUBLESHOOTING.md#other-symptoms"

      # All alarms that no other rule covers, including those of later versions.
      - alert: RkvNodeAlarm
        expr: |
          rkv_trouble{cause!~"changes_dropped|backup_lag|standby_lag|export_lag|tombstones_retained|no_leader|data_corrupt|disk_full|disk_failing|memory_full|replica_stopped|machine_missing|state_diverged"} == 1
          unless (
            rkv_trouble{cause="certificate"}
              and on (job, instance) rkv_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has the alarm {{ $labels.cause }}."
          remedy: Follow the remedy in `rkv status`.
          runbook: "TROUBLESHOOTING.md#{{ $labels.cause }}"

      - alert: RkvCertificateExpiresSoon
        expr: |
          rkv_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400 >= 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          remedy: Replace the certificate and key files. No restart is needed.
          runbook: "TROUBLESHOOTING.md#certificate"

      - alert: RkvDiskSpaceLow
        expr: |
          rkv_disk_free_bytes / rkv_disk_size_bytes < 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free."
          remedy: Enlarge the disk, delete keys or add nodes.
          runbook: "TROUBLESHOOTING.md#disk_full"

      # A repair may be too quick for RkvReplicasFailing, but the disk still needs a look.
      - alert: RkvCorruptionFound
        expr: |
          max by (job, instance) (
            increase(rkv_storage_damaged_total[6h]) > 0
              or increase(rkv_scrub_corruptions_total[6h]) > 0
              or max_over_time(rkv_trouble{cause=~"data_corrupt|state_diverged"}[6h]) > 0
          )
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has found corrupt data in the last 6 hours."
          remedy: Check its disk and memory, and run `rkv cluster scrub`. `rkv status` shows the repair.
          runbook: "TROUBLESHOOTING.md#data_corrupt"

      # These alarms move between nodes with the leader of a keyspace.
      - alert: RkvBackupOrStandbyLagging
        expr: |
          max by (job, cause) (max_over_time(rkv_trouble{cause=~"backup_lag|standby_lag|export_lag|tombstones_retained"}[1m])) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A change log, the continuous backup or a standby is behind: {{ $labels.cause }}."
          remedy: "`rkv status` names the keyspace and the last error. Check the members, the object store or the standby."
          runbook: "TROUBLESHOOTING.md#{{ $labels.cause }}"

      # This expects a daily backup, once there has been one. The ranges bridge a node's absence.
      - alert: RkvBackupFailedOrOverdue
        expr: |
          max by (job) (max_over_time(rkv_backup_failed_timestamp_seconds[7d]))
            > max by (job) (max_over_time(rkv_backup_completed_timestamp_seconds[7d]))
          or time() - (max by (job) (max_over_time(rkv_backup_completed_timestamp_seconds[7d])) > 0)
            > 26 * 3600
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The last snapshot backup has failed, or none has succeeded for 26 hours.
          remedy: Check the job that runs `rkv backup`. Its output names the cause.
          runbook: "BACKUP.md#monitoring"

      - alert: RkvChangesDropped
        expr: |
          max by (job) (max_over_time(rkv_trouble{cause="changes_dropped"}[1h])) == 1
        labels:
          severity: warning
        annotations:
          summary: In the last hour, a change log dropped changes that a watch, backup or standby may need.
          remedy: Repair the lagging consumer, raise limits.change_log_bytes or lower change_retention_s.
          runbook: "TROUBLESHOOTING.md#changes_dropped"

      - alert: RkvScrubOverdue
        expr: |
          rkv_scrub_overdue == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has completed no scrub for twice its interval."
          remedy: Run `rkv cluster scrub`. If a pass takes too long, raise storage.scrub_bytes_per_s.
          runbook: "OPERATING.md#scrub"

      - alert: RkvKeyspaceNearMaxmemory
        expr: |
          sum by (job, keyspace) (rkv_strong_used_bytes)
            / max by (job, keyspace) (rkv_strong_maxmemory_bytes) > 0.9
            and on (job, keyspace) rkv_strong_maxmemory_policy{policy="noeviction"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} is near its maxmemory, and does not evict."
          remedy: Delete keys, or change maxmemory or maxmemory_policy with `rkv keyspace set`.
          runbook: "KEYSPACES.md#limit-a-keyspace-or-use-it-as-a-cache"

      - alert: RkvCommitsSlow
        expr: |
          histogram_quantile(0.99, rate(rkv_raft_commit_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The p99 commit latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          remedy: Check the disks and the CPU of this leader and its followers, and the network between them.
          runbook: "TROUBLESHOOTING.md#disk_slow"

      # An unreachable follower is reported by RkvMemberUnreachable.
      - alert: RkvFollowerLagging
        expr: |
          max by (job, keyspace, node) (
            rkv_raft_follower_lag_entries and on (job, instance, node) rkv_member_up == 1
          ) > 1000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} is {{ $value }} log entries behind in keyspace {{ $labels.keyspace }}."
          remedy: Check its disk and network. If it receives one snapshot after another, raise the memory budget.
          runbook: "OPERATING.md#size-the-memory"

      # A rolling restart moves each leader a few times, so the threshold lies above that.
      - alert: RkvFrequentElections
        expr: |
          max by (job, keyspace) (changes(rkv_raft_term[15m])) >= 10
        labels:
          severity: warning
        annotations:
          summary: "A shard of keyspace {{ $labels.keyspace }} had at least {{ $value }} elections in 15 minutes."
          remedy: Look for packet loss and overloaded nodes, or raise the keyspace's min_election_timeout_ms.
          runbook: "KEYSPACES.md#tune-elections-and-replication"

      - alert: RkvTransfersStalled
        expr: |
          max by (job) (rkv_ring_moves) > 0
            and sum by (job) (rate(rkv_handoff_bytes_total{kind=~"ownership|fill"}[10m])) == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} ownership handoffs make no progress."
          remedy: "`rkv cluster transfers` shows what blocks them. If they are paused, run `rkv cluster handoff resume`."
          runbook: "TROUBLESHOOTING.md#other-symptoms"
