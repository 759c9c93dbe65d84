# Run with scripts/alerts. Each test compares the complete set of firing alerts.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster, a full cache and other jobs raise nothing
    interval: 1m
    input_series:
      - {series: 'up{job="rkv",instance="a"}', values: 1x60}
      - {series: 'up{job="web",instance="w"}', values: 0x60}
      - {series: 'process_start_time_seconds{job="web",instance="w"}', values: 0+60x60}
      - {series: 'rkv_build_info{job="rkv",instance="a"}', values: 1x60}
      - {series: 'rkv_member_up{job="rkv",instance="a",node="node1"}', values: 1x60}
      - {series: 'rkv_requests_total{job="rkv",instance="a",result="ok"}', values: 0+100x60}
      - {series: 'rkv_requests_total{job="rkv",instance="a",result="usage"}', values: 0+100x60}
      - {series: 'rkv_requests_total{job="rkv",instance="a",result="busy"}', values: 0+1x60}
      - {series: 'rkv_strong_used_bytes{job="rkv",instance="a",keyspace="cache"}', values: 100x60}
      - {series: 'rkv_strong_maxmemory_bytes{job="rkv",instance="a",keyspace="cache"}', values: 100x60}
      - {series: 'rkv_strong_maxmemory_policy{job="rkv",instance="a",keyspace="cache",policy="allkeys-lru"}', values: 1x60}
      - {series: 'rkv_ring_moves{job="rkv",instance="a"}', values: 4x60}
      - {series: 'rkv_handoff_bytes_total{job="rkv",instance="a",kind="ownership"}', values: 0+1000x60}
      # A new replica jumps to the group's term.
      - {series: 'rkv_raft_term{job="rkv",instance="a",keyspace="cache"}', values: 0x50 80x9}
    promql_expr_test:
      - {expr: &firing 'count by (alertname, severity) (ALERTS{alertstate="firing"})', eval_time: 1h, exp_samples: []}

  - name: a short restart raises nothing, and a long outage one warning
    interval: 1m
    input_series:
      - {series: 'up{job="rkv",instance="a"}', values: 1x30}
      - {series: 'up{job="rkv",instance="b"}', values: 1 0 0 1x6 0x20}
      - {series: 'rkv_member_up{job="rkv",instance="a",node="node2"}', values: 1 0 0 1x6 0x20}
      - {series: 'rkv_raft_follower_lag_entries{job="rkv",instance="a",keyspace="k",node="node2"}', values: 0x9 0+5000x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 2m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RkvMemberUnreachable",severity="warning"}', value: 1}

  - name: a lost majority pages once per rule
    interval: 1m
    input_series:
      - {series: 'up{job="rkv",instance="a"}', values: 1x20}
      - {series: 'rkv_partitions{job="rkv",instance="a",health="no_quorum"}', values: 0 64x19}
      - {series: 'rkv_partitions{job="rkv",instance="b",health="no_quorum"}', values: 0 64x19}
      - {series: 'rkv_trouble{job="rkv",instance="a",cause="no_leader"}', values: 0 1x19}
      - {series: 'rkv_trouble{job="rkv",instance="b",cause="no_leader"}', values: 0 1x19}
      - {series: 'rkv_requests_total{job="rkv",instance="a",result="no_replicas"}', values: 0+100x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RkvPartitionsWithoutQuorum",severity="critical"}', value: 1}
          - {labels: '{alertname="RkvKeyspaceWithoutLeader",severity="critical"}', value: 1}
          - {labels: '{alertname="RkvRequestsFailing",severity="critical"}', value: 1}

  - name: a cluster is down if all its targets fail or disappear
    interval: 1m
    input_series:
      - {series: 'up{job="rkv-orders",instance="a"}', values: 0x9 stale}
      - {series: 'up{job="rkv-users",instance="b"}', values: 1x9 stale}
    promql_expr_test:
      - expr: &down 'count by (job) (ALERTS{alertname="RkvClusterDown",alertstate="firing"})'
        eval_time: 5m
        exp_samples: [{labels: '{job="rkv-orders"}', value: 1}]
      - {expr: *down, eval_time: 20m, exp_samples: [{labels: '{}', value: 1}]}

  - name: a certificate warns at five days, and pages on its last day
    interval: 2m
    input_series:
      - {series: 'up{job="rkv",instance="a"}', values: 1x60}
      - {series: 'rkv_tls_certificate_expiry_timestamp_seconds{job="rkv",instance="a"}', values: 435600x39 80000x20}
      - {series: 'rkv_trouble{job="rkv",instance="a",cause="certificate"}', values: 1x60}
    alert_rule_test:
      - alertname: RkvCertificateExpiresSoon
        eval_time: 1h
        exp_alerts:
          - exp_labels: {job: rkv, instance: a, severity: warning}
            exp_annotations:
              summary: The certificate of a expires in 5d 0h 0m 0s.
              remedy: Replace the certificate and key files. No restart is needed.
              runbook: "TROUBLESHOOTING.md#certificate"
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples:
          - {labels: '{alertname="RkvCertificateExpiresSoon",severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="RkvCertificateExpiresToday",severity="critical"}', value: 1}

  - name: each alarm raises one alert, including an unknown cause and an unusable renewal
    interval: 1m
    input_series:
      - {series: 'up{job="rkv",instance="a"}', values: 1x10}
      - {series: 'rkv_trouble{job="rkv",instance="a",cause="disk_full"}', values: 1x10}
      - {series: 'rkv_trouble{job="rkv",instance="a",cause="clock_off"}', values: 0x10}
      - {series: 'rkv_trouble{job="rkv",instance="a",cause="new_cause"}', values: 1x10}
      - {series: 'rkv_trouble{job="rkv",instance="a",cause="certificate"}', values: 1x10}
      - {series: 'rkv_tls_certificate_expiry_timestamp_seconds{job="rkv",instance="a"}', values: 9000000x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RkvReplicasFailing",severity="critical"}', value: 1}
          - {labels: '{alertname="RkvNodeAlarm",severity="warning"}', value: 2}

  - name: repaired corruption warns for some hours, and lasting corruption pages
    interval: 1m
    input_series:
      - {series: 'up{job="rkv",instance="a"}', values: 1x420}
      - {series: 'rkv_storage_damaged_total{job="rkv",instance="a"}', values: 0x4 1x415}
      - {series: 'rkv_scrub_corruptions_total{job="rkv",instance="a"}', values: 0x4 1x415}
      - {series: 'rkv_trouble{job="rkv",instance="a",cause="data_corrupt"}', values: 0x4 1 0x414}
      - {series: 'rkv_trouble{job="rkv",instance="b",cause="data_corrupt"}', values: 0x399 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RkvCorruptionFound",severity="warning"}', value: 1}
      - {expr: *firing, eval_time: 390m, exp_samples: []}
      - expr: *firing
        eval_time: 7h
        exp_samples:
          - {labels: '{alertname="RkvCorruptionFound",severity="warning"}', value: 1}
          - {labels: '{alertname="RkvReplicasFailing",severity="critical"}', value: 1}

  - name: an overdue scrub warns after an hour
    interval: 1m
    input_series:
      - {series: 'up{job="rkv",instance="a"}', values: 1x70}
      - {series: 'rkv_scrub_overdue{job="rkv",instance="a"}', values: 1x70}
      - {series: 'rkv_scrub_overdue{job="rkv",instance="b"}', values: 0x70}
    promql_expr_test:
      - {expr: *firing, eval_time: 50m, exp_samples: []}
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="RkvScrubOverdue",severity="warning"}', value: 1}

  - name: a failed backup warns until one succeeds through any node
    interval: 1m
    input_series:
      - {series: 'up{job="rkv",instance="a"}', values: 1x60}
      - {series: 'rkv_backup_failed_timestamp_seconds{job="rkv",instance="a"}', values: 0x19 1200x40}
      - {series: 'rkv_backup_completed_timestamp_seconds{job="rkv",instance="a"}', values: 0x60}
      - {series: 'rkv_backup_completed_timestamp_seconds{job="rkv",instance="b"}', values: 0x44 2700x15}
    promql_expr_test:
      - {expr: *firing, eval_time: 30m, exp_samples: []}
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="RkvBackupFailedOrOverdue",severity="warning"}', value: 1}
      - {expr: *firing, eval_time: 50m, exp_samples: []}

  - name: backups that stop warn after 26 hours, even if their node is gone
    interval: 5m
    input_series:
      - {series: 'up{job="rkv",instance="a"}', values: 1x330}
      - {series: 'rkv_backup_completed_timestamp_seconds{job="rkv",instance="a"}', values: 0x330}
      - {series: 'rkv_backup_completed_timestamp_seconds{job="rkv",instance="b"}', values: 1x5}
      - {series: 'rkv_backup_completed_timestamp_seconds{job="rkv-without-backups",instance="c"}', values: 0x330}
    promql_expr_test:
      - {expr: *firing, eval_time: 25h, exp_samples: []}
      - expr: *firing
        eval_time: 27h
        exp_samples:
          - {labels: '{alertname="RkvBackupFailedOrOverdue",severity="warning"}', value: 1}

  - name: a lag warns across a leader change, and dropped changes warn immediately
    interval: 1m
    input_series:
      - {series: 'up{job="rkv",instance="a"}', values: 1x10}
      - {series: 'rkv_trouble{job="rkv",instance="a",cause="backup_lag"}', values: 1x3 0x6}
      - {series: 'rkv_trouble{job="rkv",instance="b",cause="backup_lag"}', values: 0x3 1x6}
      - {series: 'rkv_trouble{job="rkv",instance="b",cause="changes_dropped"}', values: 0x4 1 0x4}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="RkvBackupOrStandbyLagging",severity="warning"}', value: 1}
          - {labels: '{alertname="RkvChangesDropped",severity="warning"}', value: 1}

  - name: sustained problems warn, but not in their first minutes
    interval: 1m
    input_series:
      - {series: 'up{job="rkv",instance="a"}', values: 1x30}
      - {series: 'rkv_build_info{job="rkv",instance="a"}', values: 1x30}
      - {series: 'rkv_member_up{job="rkv",instance="a",node="node1"}', values: 1x30}
      - {series: 'rkv_member_up{job="rkv",instance="a",node="node2"}', values: 1x30}
      - {series: 'process_start_time_seconds{job="rkv",instance="a"}', values: 0x9 600x4 900x4 1200x10}
      - {series: 'rkv_disk_free_bytes{job="rkv",instance="a"}', values: 10x30}
      - {series: 'rkv_disk_size_bytes{job="rkv",instance="a"}', values: 100x30}
      - {series: 'rkv_strong_used_bytes{job="rkv",instance="a",keyspace="k"}', values: 50x30}
      - {series: 'rkv_strong_used_bytes{job="rkv",instance="b",keyspace="k"}', values: 45x30}
      - {series: 'rkv_strong_maxmemory_bytes{job="rkv",instance="a",keyspace="k"}', values: 100x30}
      - {series: 'rkv_strong_maxmemory_bytes{job="rkv",instance="b",keyspace="k"}', values: 100x30}
      - {series: 'rkv_strong_maxmemory_policy{job="rkv",instance="a",keyspace="k",policy="noeviction"}', values: 1x30}
      - {series: 'rkv_raft_commit_duration_seconds_bucket{job="rkv",instance="a",le="0.5"}', values: 0+90x30}
      - {series: 'rkv_raft_commit_duration_seconds_bucket{job="rkv",instance="a",le="1"}', values: 0+100x30}
      - {series: 'rkv_raft_commit_duration_seconds_bucket{job="rkv",instance="a",le="+Inf"}', values: 0+100x30}
      - {series: 'rkv_raft_follower_lag_entries{job="rkv",instance="a",keyspace="k",node="node2"}', values: 5000x30}
      - {series: 'rkv_raft_term{job="rkv",instance="a",keyspace="k"}', values: 0+1x30}
      - {series: 'rkv_ring_moves{job="rkv",instance="a"}', values: 4x30}
      - {series: 'rkv_handoff_bytes_total{job="rkv",instance="a",kind="ownership"}', values: 7x30}
      - {series: 'rkv_handoff_bytes_total{job="rkv",instance="a",kind="repair"}', values: 0+7x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RkvMemberNotScraped",severity="warning"}', value: 1}
          - {labels: '{alertname="RkvNodeRestarting",severity="warning"}', value: 1}
          - {labels: '{alertname="RkvDiskSpaceLow",severity="warning"}', value: 1}
          - {labels: '{alertname="RkvKeyspaceNearMaxmemory",severity="warning"}', value: 1}
          - {labels: '{alertname="RkvCommitsSlow",severity="warning"}', value: 1}
          - {labels: '{alertname="RkvFollowerLagging",severity="warning"}', value: 1}
          - {labels: '{alertname="RkvFrequentElections",severity="warning"}', value: 1}
          - {labels: '{alertname="RkvTransfersStalled",severity="warning"}', value: 1}
