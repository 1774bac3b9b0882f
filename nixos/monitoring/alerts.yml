# Prometheus alerts for Aspen. Scrape each cluster in a job of its own, with "aspen" in the job's name.
# "critical" means that clients are affected or soon will be; "warning" can wait for working hours.
# Each description says what to do. Its paths are those of the manual, which packages install in share/doc/aspen.
# The alerts on Raft and disks do not apply to the Hiqlite backend, which lacks their metrics.
groups:
  - name: aspen-cluster
    rules:
      - alert: AspenClusterDown
        expr: max by (job) (up{job=~".*aspen.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Prometheus cannot scrape any node of {{ $labels.job }}.
          description: >-
            Run `aspen status`. If the cluster is serving, read the error on the Targets page of Prometheus: its token
            may have been revoked. Otherwise start the nodes, and read `journalctl -u aspen`.
      - alert: AspenNoLeader
        expr: max by (job) (aspen_raft_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster {{ $labels.job }} has no leader and cannot accept writes.
          description: >-
            A majority of the voters must be running and reach each other (UDP port 4601 by default). Run `aspen status`
            to see which are missing. If a majority is permanently lost, follow
            docs/operating/recovery.md#recover-from-a-lost-quorum.
      - alert: AspenNodeDown
        expr: up{job=~".*aspen.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape node {{ $labels.instance }}.
          description: >-
            Read `journalctl -u aspen` on its machine, and restart the node before another one fails. If the machine
            is lost, follow docs/operating/membership.md#replace-a-dead-node.
      - alert: AspenNodeNotServing
        expr: aspen_is_serving == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} is running but not serving requests.
          description: Run `aspen status` against this node. It prints the reason and what to do.
      - alert: AspenReloadRefused
        expr: aspen_reload_is_refused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} has refused its new settings, and may not survive a restart.
          description: >-
            Read the reason with `journalctl -u aspen` on its machine, correct it, and run `systemctl reload aspen`.
            Restart no member before that.
      - alert: AspenNotFaultTolerant
        # A node that is cut off sees a worse cluster than there is, so the best view counts. A single node is taken to be
        # alone on purpose. `for` waits out a rolling restart.
        expr: max by (job) (aspen_cluster_is_fault_tolerant) == 0 and count by (job) (up{job=~".*aspen.*"}) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The cluster {{ $labels.job }} does not survive the loss of some single member or relay, or has a critical finding.
          description: >-
            Run `aspen doctor`. It names that member or relay, and says what to change. See
            docs/operating/troubleshooting.md#check-which-failures-the-cluster-survives.
      - alert: AspenHashesDiffer
        expr: max by (job) (aspen_cluster_findings{code="hashes_differ"}) > 0
        labels: {severity: critical}
        annotations:
          summary: Members of {{ $labels.job }} hold different keys or values.
          description: >-
            Run `aspen doctor`. It names the member that differs, which stops serving and heals if a majority
            agrees. See docs/operating/troubleshooting.md#members-that-hold-different-data.
      - alert: AspenMemberDiverged
        expr: max by (job) (aspen_cluster_findings{code=~"member_diverged|node_diverged|members_differ|too_many_rolled_back"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A machine holds committed writes that the cluster {{ $labels.job }} lacks.
          description: >-
            Erase no data directory. Run `aspen doctor`, which names the machine, and says how to read those writes.
            Then follow docs/operating/copies.md#a-node-holds-writes-that-the-cluster-lacks.
      - alert: AspenClusterSplit
        expr: max by (job) (aspen_cluster_findings{code=~"cluster_replaced|recovered_node_runs|old_member_runs|other_cluster"}) > 0
        labels: {severity: critical}
        annotations:
          summary: In {{ $labels.job }}, the machines of one cluster run as two clusters.
          description: >-
            Erase no data directory. Run `aspen doctor` on both sides, and decide which one to keep. After a recovery,
            follow docs/operating/recovery.md#if-the-old-members-return, and otherwise
            docs/operating/second-cluster.md.
      - alert: AspenHealsRepeatedly
        expr: max by (job) (aspen_cluster_findings{code="repeated_healing"}) > 0
        labels: {severity: warning}
        annotations:
          summary: A member of {{ $labels.job }} keeps losing its data.
          description: >-
            Run `aspen doctor` to see which member. Check its disk and its memory, and that its data directory survives
            a reboot.
      - alert: AspenMembershipWaits
        expr: max by (job) (aspen_cluster_findings{code="membership_waits"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The leader of {{ $labels.job }} cannot complete a change of the members.
          description: >-
            Run `aspen doctor`. It says what the leader waits for, and what to do.
      - alert: AspenLeaderChangesOften
        # A rolling restart changes the leader a few times within minutes, which `for` waits out.
        expr: max by (job) (increase(aspen_raft_leader_changes_total[10m])) > 3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The cluster {{ $labels.job }} keeps electing new leaders.
          description: >-
            Look for packet loss, overloaded CPUs and slow disks. If round trips exceed 300 ms
            (see `aspen doctor`), set network_profile = "wan" on all members.
      - alert: AspenNodeLags
        # Nodes are scraped at different moments, so each is compared with the cluster as it was earlier.
        expr: aspen_raft_applied_index < on (job) group_left max by (job) (aspen_raft_committed_index offset 2m)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} is more than two minutes behind its cluster.
          description: >-
            If the node is new, wait until it has loaded its snapshot. Otherwise run `aspen status`, which shows its
            disk and its network path, and check its CPU load.

  - name: aspen-clients
    rules:
      - alert: AspenWritesFail
        expr: sum by (job) (rate(aspen_puts_failed_total[5m])) / sum by (job) (rate(aspen_puts_total[5m])) > 0.05
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the writes to {{ $labels.job }} fail."
          description: >-
            Run `aspen status`, and look for nodes without a leader and for full or stalled disks. If all are healthy,
            reduce the load or give the clients longer timeouts.
      - alert: AspenReadsFail
        expr: sum by (job) (rate(aspen_gets_failed_total[5m])) / sum by (job) (rate(aspen_gets_total[5m])) > 0.05
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the reads from {{ $labels.job }} fail."
          description: >-
            Run `aspen status`, and look for nodes without a leader and for stalled disks. If all are healthy, make the
            clients read large ranges in pages, or give them longer timeouts.
      - alert: AspenRequestsFail
        # A request that the API refuses for overload is not counted as a write or a read. Probes are left out.
        expr: >-
          1 - sum by (job) (rate(aspen_http_requests_total{route!~"/(health|livez|readyz|.*metrics)", status!~"429|503"}[5m]))
          / sum by (job) (rate(aspen_http_requests_total{route!~"/(health|livez|readyz|.*metrics)"}[5m])) > 0.05
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.job }} are refused."
          description: >-
            Run `aspen status`. If all nodes are serving, they are overloaded: reduce the clients' concurrency, or
            spread them over the nodes. etcd clients also get status 429 if a request or its response is too large.
      - alert: AspenWritesSlow
        expr: histogram_quantile(0.99, rate(aspen_put_seconds_bucket[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 1% of the writes at {{ $labels.instance }} take over a second.
          description: >-
            A write waits for the disks of a majority and for the network. Compare the panel "Log fsync" with the
            round-trip times in `aspen status`, and transfer leadership away from a slow node with
            `aspen member transfer-leader`.
      - alert: AspenCapacityRunsOut
        expr: max by (job, code) (aspen_cluster_findings{code=~"leases_run_out|connections_run_out|watches_run_out"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Clients use at least 80% of a limit in {{ $labels.job }} ({{ $labels.code }}).
          description: >-
            At the limit, new leases, connections or watches are refused. Run `aspen doctor`, which names the limit.
            Stop the client that uses it up, or give the members more memory. See
            docs/operating/monitoring.md#find-the-client-that-fills-a-node.

  - name: aspen-disk
    rules:
      - alert: AspenDiskFull
        expr: aspen_disk_is_refusing == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The disk of {{ $labels.instance }} is full, so the node refuses writes that add data.
          description: >-
            Enlarge the disk, or delete keys and run `aspen compact REVISION` with the revision from `aspen status`.
            The node resumes by itself. See docs/operating/recovery.md#full-disk.
      - alert: AspenDiskFillsUp
        expr: predict_linear(aspen_disk_free_bytes[6h], 24 * 3600) < aspen_disk_reserve_bytes
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} will be full within a day at this rate.
          description: >-
            If the panel "State file" grows, run `aspen du`, and delete the keys or compact the history that take the
            space. Otherwise find out what else fills the disk, or enlarge it.
      - alert: AspenDiskStalled
        expr: aspen_disk_is_stalled == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The disk of {{ $labels.instance }} takes over three seconds for a write, or hangs.
          description: >-
            Read `journalctl -k` and the disk's SMART data, and stop other programs that load the disk. If the disk is
            failing, follow docs/operating/membership.md#replace-a-machine-as-planned.
      - alert: AspenDiskSlow
        expr: histogram_quantile(0.99, rate(aspen_storage_fsync_seconds_bucket{file="log"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 1% of the log's fsyncs on {{ $labels.instance }} take over half a second.
          description: Move other I/O-heavy processes off this disk, or move the data directory to a faster one.
      - alert: AspenDataDamaged
        expr: increase(aspen_storage_damage_total[1d]) > 0 or increase(aspen_snapshot_damaged_total[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} found corrupt data on its disk.
          description: >-
            Check the machine's disk and RAM. The node rebuilds a corrupt snapshot by itself, but stops serving if its
            log or state is corrupt. If `aspen status` does not show it serving again, follow
            docs/operating/recovery.md#corruption.
      - alert: AspenScrubOverdue
        # Until the first scrub has ended, the time counts from the start of the node.
        expr: >-
          time() - (aspen_scrub_last_pass_timestamp_seconds or (process_start_time_seconds and aspen_raft_term))
          > 2 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} has not completed a scrub (a check for corruption) for two days.
          description: >-
            Set storage_options.scrub_interval_s to a day or less. If it already is, read `journalctl -u aspen` on the
            node's machine.
      - alert: AspenBackupOverdue
        # Until the first backup is stored, the time counts from the start of the node that has run longest.
        expr: >-
          time() - (
            max by (job) (aspen_backup_last_success_timestamp_seconds > 0)
            or min by (job) (process_start_time_seconds and aspen_backup_last_success_timestamp_seconds)
          ) > 2 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: No backup of {{ $labels.job }} has been stored for two days.
          description: >-
            Read `journalctl -u aspen-backup` on the machine that takes the backups. If none does, see
            docs/operating/backup.md#schedule-backups.
      - alert: AspenBackupChainBehind
        # A chain reports to one node at a time, and a restart resets the gauge. After four weeks the chain counts as abandoned.
        # The alert ends earlier only if the nodes restart, and Prometheus keeps less than four weeks of history.
        expr: time() - max by (job) (max_over_time(aspen_backup_chain_timestamp_seconds[4w]) > 0) > 120 < 28 * 86400
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: The backup chain of {{ $labels.job }} is {{ $value | humanizeDuration }} behind.
          description: >-
            Read `journalctl -u aspen-backup-follow` on the machine that writes the chain. If you have ended the chain
            on purpose, silence this alert for four weeks (docs/operating/monitoring.md#alerts).

  - name: aspen-access
    rules:
      # The warning time is later for short-lived certificates.
      - alert: AspenCertificateExpiresSoon
        expr: >-
          aspen_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400 >= 86400
          unless aspen_tls_certificate_warning_timestamp_seconds > time()
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A TLS certificate or CA of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          description: Run `aspen doctor`, which names it, and renew it in tls_cert or client_ca. The node needs no restart.
      - alert: AspenCertificateExpires
        expr: >-
          aspen_tls_certificate_expiry_timestamp_seconds - time() < 86400
          unless aspen_tls_certificate_warning_timestamp_seconds > time()
        labels: {severity: critical}
        annotations:
          summary: A TLS certificate or CA of {{ $labels.instance }} expires within a day, or has expired.
          description: >-
            Run `aspen doctor`, which names it, and renew it in tls_cert or client_ca now. Remove a CA that no client
            needs. If the files are already renewed, the node's log says why it cannot load them.
      # It does not wait, because a client that connects briefly has its series for only a minute.
      - alert: AspenClientCertificateExpires
        expr: (aspen_tls_client_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: >-
            The certificate of {{ or $labels.client "a client" }}, which connects to {{ $labels.instance }}, expires in
            {{ $value | humanizeDuration }}.
          description: Renew it, and have the client connect again. `aspen doctor` names the certificate of its chain.
      - alert: AspenOpenFilesRunOut
        expr: process_open_fds / process_max_fds > 0.8 and aspen_uptime_seconds
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its open file limit.
          description: Raise LimitNOFILE in its systemd unit, and use `ss -tn` to find a client that leaks connections.
      - alert: AspenStrangersFlood
        expr: increase(aspen_transport_strangers_refused_total[10m]) > 1000
        labels: {severity: warning}
        annotations:
          summary: Unauthenticated peers are flooding the UDP port of {{ $labels.instance }}.
          description: >-
            The node rate-limits them. Use a firewall to restrict the port to members and clients; see
            docs/operating/network.md#unauthenticated-peers.
