# Unit tests of alerts.yml, for `promtool test rules`. Each case lists all the alerts that fire at a moment.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy, busy cluster stays quiet, also through a rolling restart and beside a broken job
    interval: 1m
    input_series:
      - {series: 'up{job="aspen", instance="a"}', values: 1x120}
      - {series: 'up{job="aspen", instance="b"}', values: 1x30 0 0 1x88}
      - {series: 'aspen_raft_has_leader{job="aspen", instance="a"}', values: 1x30 0 1x89}
      - {series: 'aspen_is_serving{job="aspen", instance="a"}', values: 1x30 0 1x89}
      - {series: 'aspen_raft_leader_changes_total{job="aspen", instance="a"}', values: 1x30 2 3 4 5 6x86}
      - {series: 'aspen_cluster_is_fault_tolerant{job="aspen", instance="a"}', values: 1x30 0x5 1x84}
      - {series: 'aspen_reload_is_refused{job="aspen", instance="a"}', values: 0x30 1x2 0x86}
      - {series: 'aspen_raft_term{job="aspen", instance="a"}', values: 6x120}
      - {series: 'aspen_raft_committed_index{job="aspen", instance="a"}', values: 600000+600000x120}
      - {series: 'aspen_raft_applied_index{job="aspen", instance="b"}', values: 0+600000x120}
      - {series: 'aspen_puts_total{job="aspen", instance="a"}', values: 0+1000x120}
      - {series: 'aspen_puts_failed_total{job="aspen", instance="a"}', values: 0x30 1000x90}
      - {series: 'aspen_http_requests_total{job="aspen", instance="a", route="/write", status="200"}', values: 0+1000x120}
      - {series: 'aspen_http_requests_total{job="aspen", instance="a", route="/write", status="503"}', values: 0+10x120}
      - {series: 'aspen_http_requests_total{job="aspen", instance="a", route="/readyz", status="503"}', values: 0+100x120}
      - {series: 'aspen_gets_total{job="aspen", instance="a"}', values: 0+1000x120}
      - {series: 'aspen_gets_failed_total{job="aspen", instance="a"}', values: 0+10x120}
      - {series: 'aspen_put_seconds_bucket{job="aspen", instance="a", le="0.25"}', values: 0+995x120}
      - {series: 'aspen_put_seconds_bucket{job="aspen", instance="a", le="1"}', values: 0+995x120}
      - {series: 'aspen_put_seconds_bucket{job="aspen", instance="a", le="2.5"}', values: 0+1000x120}
      - {series: 'aspen_put_seconds_bucket{job="aspen", instance="a", le="+Inf"}', values: 0+1000x120}
      - {series: 'aspen_storage_fsync_seconds_bucket{job="aspen", instance="a", file="log", le="0.25"}', values: 0+995x120}
      - {series: 'aspen_storage_fsync_seconds_bucket{job="aspen", instance="a", file="log", le="1"}', values: 0+995x120}
      - {series: 'aspen_storage_fsync_seconds_bucket{job="aspen", instance="a", file="log", le="2.5"}', values: 0+1000x120}
      - {series: 'aspen_storage_fsync_seconds_bucket{job="aspen", instance="a", file="log", le="+Inf"}', values: 0+1000x120}
      - {series: 'aspen_storage_fsync_seconds_bucket{job="aspen", instance="a", file="state", le="0.25"}', values: 0+0x120}
      - {series: 'aspen_storage_fsync_seconds_bucket{job="aspen", instance="a", file="state", le="1"}', values: 0+0x120}
      - {series: 'aspen_storage_fsync_seconds_bucket{job="aspen", instance="a", file="state", le="2.5"}', values: 0+1000x120}
      - {series: 'aspen_storage_fsync_seconds_bucket{job="aspen", instance="a", file="state", le="+Inf"}', values: 0+1000x120}
      - {series: 'aspen_disk_is_refusing{job="aspen", instance="a"}', values: 0x120}
      - {series: 'aspen_disk_is_stalled{job="aspen", instance="a"}', values: 0x120}
      - {series: 'aspen_disk_free_bytes{job="aspen", instance="a"}', values: 100000-10x120}
      - {series: 'aspen_disk_reserve_bytes{job="aspen", instance="a"}', values: 1000x120}
      - {series: 'aspen_storage_damage_total{job="aspen", instance="a"}', values: 0x120}
      - {series: 'aspen_snapshot_damaged_total{job="aspen", instance="a"}', values: 0x120}
      - {series: 'aspen_scrub_last_pass_timestamp_seconds{job="aspen", instance="a"}', values: 0x120}
      - {series: 'process_start_time_seconds{job="aspen", instance="a"}', values: -999999x120}
      - {series: 'aspen_tls_certificate_expiry_timestamp_seconds{job="aspen", instance="a"}', values: 2592000x120}
      - {series: 'aspen_tls_client_certificate_expiry_timestamp_seconds{job="aspen", instance="a"}', values: 0x120}
      - {series: 'process_open_fds{job="aspen", instance="a"}', values: 100x120}
      - {series: 'process_max_fds{job="aspen", instance="a"}', values: 1024x120}
      - {series: 'aspen_uptime_seconds{job="aspen", instance="a"}', values: 0+60x120}
      - {series: 'aspen_transport_strangers_refused_total{job="aspen", instance="a"}', values: 0+10x120}
      - {series: 'up{job="other", instance="x"}', values: 0x120}
      - {series: 'process_open_fds{job="other", instance="x"}', values: 1000x120}
      - {series: 'process_max_fds{job="other", instance="x"}', values: 1024x120}
      - {series: 'process_start_time_seconds{job="other", instance="x"}', values: -999999x120}
    promql_expr_test:
      - expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[2h]))
        eval_time: 2h
        exp_samples: []

  - name: one node stops, then the other
    interval: 1m
    input_series:
      - {series: 'up{job="aspen", instance="a"}', values: 0x20}
      - {series: 'up{job="aspen", instance="b"}', values: 1x9 0x10}
    promql_expr_test:
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="AspenNodeDown"}', value: 1}
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="AspenNodeDown"}', value: 1}
          - {labels: '{alertname="AspenClusterDown"}', value: 1}

  - name: one node is cut off, then the quorum is lost
    interval: 1m
    input_series:
      - {series: 'aspen_is_serving{job="aspen", instance="a"}', values: 0x20}
      - {series: 'aspen_raft_has_leader{job="aspen", instance="a"}', values: 0x20}
      - {series: 'aspen_raft_has_leader{job="aspen", instance="b"}', values: 1x9 0x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="AspenNodeNotServing"}', value: 1}
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="AspenNodeNotServing"}', value: 1}
          - {labels: '{alertname="AspenNoLeader"}', value: 1}

  - name: one node sees a single point of failure, then all do, beside a job with a single node
    interval: 1m
    input_series:
      - {series: 'up{job="aspen", instance="a"}', values: 1x40}
      - {series: 'up{job="aspen", instance="b"}', values: 1x40}
      - {series: 'aspen_cluster_is_fault_tolerant{job="aspen", instance="a"}', values: 0x40}
      - {series: 'aspen_cluster_is_fault_tolerant{job="aspen", instance="b"}', values: 1x19 0x20}
      - {series: 'up{job="aspen-single", instance="x"}', values: 1x40}
      - {series: 'aspen_cluster_is_fault_tolerant{job="aspen-single", instance="x"}', values: 0x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
      - expr: *firing
        eval_time: 36m
        exp_samples:
          - {labels: '{alertname="AspenNotFaultTolerant"}', value: 1}

  - name: a leader is elected every minute
    interval: 1m
    input_series:
      - {series: 'aspen_raft_leader_changes_total{job="aspen", instance="a"}', values: 0+1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="AspenLeaderChangesOften"}', value: 1}

  - name: a follower receives nothing
    interval: 1m
    input_series:
      - {series: 'aspen_raft_committed_index{job="aspen", instance="a"}', values: 5+10x20}
      - {series: 'aspen_raft_applied_index{job="aspen", instance="a"}', values: 5+10x20}
      - {series: 'aspen_raft_committed_index{job="aspen", instance="b"}', values: 5x20}
      - {series: 'aspen_raft_applied_index{job="aspen", instance="b"}', values: 5x20}
      - {series: 'aspen_raft_applied_index{job="aspen-idle", instance="c"}', values: 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="AspenNodeLags"}', value: 1}

  - name: a tenth of the writes fail
    interval: 1m
    input_series:
      - {series: 'aspen_puts_total{job="aspen", instance="a"}', values: 0+100x20}
      - {series: 'aspen_puts_failed_total{job="aspen", instance="a"}', values: 0+10x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="AspenWritesFail"}', value: 1}

  - name: a tenth of the reads fail
    interval: 1m
    input_series:
      - {series: 'aspen_gets_total{job="aspen", instance="a"}', values: 0+100x20}
      - {series: 'aspen_gets_failed_total{job="aspen", instance="a"}', values: 0+10x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="AspenReadsFail"}', value: 1}

  - name: HTTP and gRPC requests are refused for overload, 4% of all requests each
    interval: 1m
    input_series:
      - {series: 'aspen_http_requests_total{job="aspen", instance="a", route="/write", status="200"}', values: 0+90x20}
      - {series: 'aspen_http_requests_total{job="aspen", instance="a", route="/write", status="503"}', values: 0+4x20}
      - {series: 'aspen_http_requests_total{job="aspen", instance="a", route="/etcdserverpb.KV/Put", status="429"}', values: 0+4x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="AspenRequestsFail"}', value: 1}

  - name: writes are slow
    interval: 1m
    input_series:
      - {series: 'aspen_put_seconds_bucket{job="aspen", instance="a", le="0.25"}', values: 0+950x20}
      - {series: 'aspen_put_seconds_bucket{job="aspen", instance="a", le="1"}', values: 0+950x20}
      - {series: 'aspen_put_seconds_bucket{job="aspen", instance="a", le="2.5"}', values: 0+1000x20}
      - {series: 'aspen_put_seconds_bucket{job="aspen", instance="a", le="+Inf"}', values: 0+1000x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="AspenWritesSlow"}', value: 1}

  - name: the log syncs slowly
    interval: 1m
    input_series:
      - {series: 'aspen_storage_fsync_seconds_bucket{job="aspen", instance="a", file="log", le="0.25"}', values: 0+950x20}
      - {series: 'aspen_storage_fsync_seconds_bucket{job="aspen", instance="a", file="log", le="1"}', values: 0+950x20}
      - {series: 'aspen_storage_fsync_seconds_bucket{job="aspen", instance="a", file="log", le="2.5"}', values: 0+1000x20}
      - {series: 'aspen_storage_fsync_seconds_bucket{job="aspen", instance="a", file="log", le="+Inf"}', values: 0+1000x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="AspenDiskSlow"}', value: 1}

  - name: the disk fills up
    interval: 1m
    input_series:
      - {series: 'aspen_disk_free_bytes{job="aspen", instance="a"}', values: 10000-100x90 1000x10}
      - {series: 'aspen_disk_reserve_bytes{job="aspen", instance="a"}', values: 1000x100}
      - {series: 'aspen_disk_is_refusing{job="aspen", instance="a"}', values: 0x90 1x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="AspenDiskFillsUp"}', value: 1}
      - expr: *firing
        eval_time: 95m
        exp_samples:
          - {labels: '{alertname="AspenDiskFillsUp"}', value: 1}
          - {labels: '{alertname="AspenDiskFull"}', value: 1}

  - name: the disk hangs
    interval: 1m
    input_series:
      - {series: 'aspen_disk_is_stalled{job="aspen", instance="a"}', values: 1x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="AspenDiskStalled"}', value: 1}

  - name: the state of one node and the snapshot of another are damaged
    interval: 1m
    input_series:
      - {series: 'aspen_storage_damage_total{job="aspen", instance="a"}', values: 0 0 1}
      - {series: 'aspen_snapshot_damaged_total{job="aspen", instance="b"}', values: 0 0 1}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="AspenDataDamaged"}', value: 2}

  - name: one node scrubbed long ago and another never did
    interval: 1m
    input_series:
      - {series: 'aspen_scrub_last_pass_timestamp_seconds{job="aspen", instance="a"}', values: -172800x20}
      - {series: 'process_start_time_seconds{job="aspen", instance="b"}', values: -172800x20}
      - {series: 'aspen_raft_term{job="aspen", instance="b"}', values: 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="AspenScrubOverdue"}', value: 2}

  - name: one cluster was never backed up, and another is new
    interval: 1m
    input_series:
      - {series: 'aspen_backup_last_success_timestamp_seconds{job="aspen", instance="a"}', values: 0x20}
      - {series: 'process_start_time_seconds{job="aspen", instance="a"}', values: -172800x20}
      - {series: 'aspen_backup_last_success_timestamp_seconds{job="aspen-new", instance="b"}', values: 0x20}
      - {series: 'process_start_time_seconds{job="aspen-new", instance="b"}', values: -3600x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="AspenBackupOverdue"}', value: 1}

  - name: backups stop for two days and resume, while one member has not learned of any
    interval: 5m
    input_series:
      - {series: 'aspen_backup_last_success_timestamp_seconds{job="aspen", instance="a"}', values: 1x581 174600x3}
      - {series: 'aspen_backup_last_success_timestamp_seconds{job="aspen", instance="b"}', values: 0x585}
      - {series: 'process_start_time_seconds{job="aspen", instance="b"}', values: -172800x585}
    promql_expr_test:
      - {expr: *firing, eval_time: 47h, exp_samples: []}
      - expr: *firing
        eval_time: 48h20m
        exp_samples:
          - {labels: '{alertname="AspenBackupOverdue"}', value: 1}
      - {expr: *firing, eval_time: 48h40m, exp_samples: []}

  - name: a backup chain moves to another node, stops while that node restarts, and resumes
    interval: 1m
    input_series:
      - {series: 'aspen_backup_chain_timestamp_seconds{job="aspen", instance="a"}', values: 0+60x10 600x30}
      - {series: 'aspen_backup_chain_timestamp_seconds{job="aspen", instance="b"}', values: 0x10 660+60x9 0x9 1860+60x9}
      - {series: 'aspen_backup_chain_timestamp_seconds{job="aspen-without-chain", instance="c"}', values: 0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 27m
        exp_samples:
          - {labels: '{alertname="AspenBackupChainBehind"}', value: 1}
      - {expr: *firing, eval_time: 32m, exp_samples: []}

  - name: a certificate runs out and is renewed
    interval: 1m
    input_series:
      - {series: 'aspen_tls_certificate_expiry_timestamp_seconds{job="aspen", instance="a"}', values: 88200x40 7776000x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="AspenCertificateExpiresSoon"}', value: 1}
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="AspenCertificateExpires"}', value: 1}
      - {expr: *firing, eval_time: 45m, exp_samples: []}
    alert_rule_test:
      - alertname: AspenCertificateExpiresSoon
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: aspen, instance: a, severity: warning}
            exp_annotations:
              summary: A TLS certificate or CA of a expires in 1d 0h 10m 0s.
              description: Run `aspen doctor`, which names it, and renew it in tls_cert or client_ca. The node needs no restart.

  - name: short-lived certificates alert only from their warning time on
    interval: 1m
    input_series:
      - {series: 'aspen_tls_certificate_expiry_timestamp_seconds{job="aspen", instance="a"}', values: 217800x50}
      - {series: 'aspen_tls_certificate_warning_timestamp_seconds{job="aspen", instance="a"}', values: 1800x50}
      - {series: 'aspen_tls_certificate_expiry_timestamp_seconds{job="aspen", instance="b"}', values: 9000x50}
      - {series: 'aspen_tls_certificate_warning_timestamp_seconds{job="aspen", instance="b"}', values: 1800x50}
    promql_expr_test:
      - {expr: *firing, eval_time: 25m, exp_samples: []}
      - expr: *firing
        eval_time: 45m
        exp_samples:
          - {labels: '{alertname="AspenCertificateExpiresSoon"}', value: 1}
          - {labels: '{alertname="AspenCertificateExpires"}', value: 1}

  - name: the certificates of clients run out and are renewed
    interval: 1m
    input_series:
      - series: 'aspen_tls_client_certificate_expiry_timestamp_seconds{job="aspen", instance="a", client="scheduler"}'
        values: 3600x10 0x20
      - {series: 'aspen_tls_client_certificate_expiry_timestamp_seconds{job="aspen", instance="a"}', values: 0x10 3600x5 0x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="AspenClientCertificateExpires"}', value: 1}
      - {expr: *firing, eval_time: 20m, exp_samples: []}
    alert_rule_test:
      - alertname: AspenClientCertificateExpires
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: aspen, instance: a, client: scheduler, severity: warning}
            exp_annotations:
              summary: The certificate of scheduler, which connects to a, expires in 55m 0s.
              description: Renew it, and have the client connect again. `aspen doctor` names the certificate of its chain.
      - alertname: AspenClientCertificateExpires
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: aspen, instance: a, severity: warning}
            exp_annotations:
              summary: The certificate of a client, which connects to a, expires in 45m 0s.
              description: Renew it, and have the client connect again. `aspen doctor` names the certificate of its chain.

  - name: a recovered node meets its old members
    interval: 1m
    input_series:
      - {series: 'aspen_cluster_findings{job="aspen-0", instance="a", code="cluster_replaced"}', values: 1x5}
      - {series: 'aspen_cluster_findings{job="aspen-1", instance="a", code="recovered_node_runs"}', values: 1x5}
      - {series: 'aspen_cluster_findings{job="aspen-2", instance="a", code="old_member_runs"}', values: 1x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="AspenClusterSplit"}', value: 3}

  - name: a reload is refused, and a later one succeeds
    interval: 1m
    input_series:
      - {series: 'aspen_reload_is_refused{job="aspen", instance="a"}', values: 0 1x9 0x5}
      - {series: 'aspen_reload_is_refused{job="aspen", instance="b"}', values: 0x16}
    promql_expr_test:
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="AspenReloadRefused"}', value: 1}
      - {expr: *firing, eval_time: 12m, exp_samples: []}

  - name: connections leak
    interval: 1m
    input_series:
      - {series: 'process_open_fds{job="aspen", instance="a"}', values: 900x20}
      - {series: 'process_max_fds{job="aspen", instance="a"}', values: 1024x20}
      - {series: 'aspen_uptime_seconds{job="aspen", instance="a"}', values: 0+60x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="AspenOpenFilesRunOut"}', value: 1}

  - name: each limit that is nearly used up raises an alert, unless that passes at once
    interval: 1m
    input_series:
      - {series: 'aspen_cluster_findings{job="aspen", instance="a", code="leases_run_out"}', values: 0 1 0x3 1x9 0x5}
      - {series: 'aspen_cluster_findings{job="aspen", instance="a", code="connections_run_out"}', values: 0x9 1x4 0x5}
      - {series: 'aspen_cluster_findings{job="aspen", instance="a", code="watches_run_out"}', values: 0x9 2x4 0x5}
      - {series: 'aspen_cluster_findings{job="aspen", instance="b", code="watches_run_out"}', values: 0x9 2x4 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="AspenCapacityRunsOut"}', value: 1}
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="AspenCapacityRunsOut"}', value: 3}
      - {expr: *firing, eval_time: 18m, exp_samples: []}

  - name: unauthenticated peers flood the port
    interval: 1m
    input_series:
      - {series: 'aspen_transport_strangers_refused_total{job="aspen", instance="a"}', values: 0+500x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="AspenStrangersFlood"}', value: 1}

  - name: a finding on any node raises its alert until it ends, and a wait only if it lasts
    interval: 1m
    input_series:
      - {series: 'aspen_cluster_findings{job="aspen", instance="b", code="hashes_differ"}', values: 0x20}
      - {series: 'aspen_cluster_findings{job="aspen", instance="a", code="hashes_differ"}', values: 1x10 0x9}
      - {series: 'aspen_cluster_findings{job="aspen", instance="a", code="member_diverged"}', values: 1x10 0x9}
      - {series: 'aspen_cluster_findings{job="aspen", instance="a", code="repeated_healing"}', values: 1x10 0x9}
      - {series: 'aspen_cluster_findings{job="aspen", instance="a", code="membership_waits"}', values: 2x20}
      - {series: 'aspen_cluster_findings{job="aspen", instance="a", code="kept_copies"}', values: 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="AspenHashesDiffer"}', value: 1}
          - {labels: '{alertname="AspenMemberDiverged"}', value: 1}
          - {labels: '{alertname="AspenHealsRepeatedly"}', value: 1}
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="AspenMembershipWaits"}', value: 1}
