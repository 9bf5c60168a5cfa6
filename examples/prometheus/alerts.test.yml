# promtool test rules alerts.test.yml
# A check without exp_alerts says that the alert is silent.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: a planned stop is silent, a refused write is not
    interval: 1m
    input_series:
      - series: 'kvstore_refusals_total{job="kvstore", instance="n1", reason="shutting_down"}'
        values: 0+5x10
      - series: 'kvstore_refusals_total{job="kvstore", instance="n1", reason="rate_limited"}'
        values: 0+1x10
      - series: 'kvstore_refusals_total{job="kvstore", instance="n1", reason="disk_full"}'
        values: 0x5 1x4
      - series: 'kvstore_refusals_total{job="kvstore", instance="n1", reason="no_majority"}'
        values: 0x8 1x1
    alert_rule_test:
      - { eval_time: 4m, alertname: KvstoreRefusesRequests }
      - eval_time: 7m
        alertname: KvstoreRefusesRequests
        exp_alerts:
          - exp_labels: { job: kvstore, instance: n1, reason: disk_full }
            exp_annotations:
              summary: "n1 is rejecting requests because of disk_full"
              description: "HTTP or Redis clients are receiving errors. docs/reference/errors.md lists the cause and the fix for each reason."
      - { eval_time: 7m, alertname: KvstoreWriteOutcomeUnknown }
      - eval_time: 10m
        alertname: KvstoreWriteOutcomeUnknown
        exp_alerts:
          - exp_labels: { job: kvstore, instance: n1, reason: no_majority }
            exp_annotations:
              summary: "n1 may have unconfirmed writes because of no_majority"
              description: "Writes that failed with status 504 or the Redis error UNKNOWN may or may not have been applied. The log shows the cause."

  - name: a short outage of the archive's storage is silent, a long one is not
    interval: 1m
    input_series:
      - series: 'kvstore_archive_behind_seconds{job="kvstore", instance="n1"}'
        values: 8 60+60x3 3 60+60x9 0
    alert_rule_test:
      - { eval_time: 4m, alertname: KvstoreArchiveBehind }
      - eval_time: 11m
        alertname: KvstoreArchiveBehind
        exp_alerts:
          - exp_labels: { job: kvstore, instance: n1 }
            exp_annotations:
              summary: "A restore of n1 would lose the last 6m 0s"
              description: "`archive.problem` in the health response describes the cause. If it is empty, the write rate exceeds the upload bandwidth."
      - { eval_time: 16m, alertname: KvstoreArchiveBehind }

  - name: lost objects and missing writes fire at once, and other archive problems fire if they last
    interval: 1m
    input_series:
      - series: 'kvstore_archive_problem{job="kvstore", instance="n1", kind="objects_lost"}'
        values: 0 1 0x90
      - series: 'kvstore_archive_problem{job="kvstore", instance="n1", kind="missing_writes"}'
        values: 0 1x90
      - series: 'kvstore_archive_problem{job="kvstore", instance="n1", kind="retention"}'
        values: 0 1x90
      - series: 'kvstore_archive_problem{job="kvstore", instance="n1", kind="upload"}'
        values: 0 1x5 0x85
    alert_rule_test:
      - eval_time: 30m
        alertname: KvstoreArchiveLostObjects
        exp_alerts:
          - exp_labels: { job: kvstore, instance: n1, kind: objects_lost }
            exp_annotations:
              summary: "Objects were deleted from the archive of n1"
              description: "Remove the lifecycle rule or job that deleted them. `kvstore archive status` shows what you can still restore."
      - { eval_time: 70m, alertname: KvstoreArchiveLostObjects }
      - eval_time: 2m
        alertname: KvstoreArchiveHasMissingWrites
        exp_alerts:
          - exp_labels: { job: kvstore, instance: n1, kind: missing_writes }
            exp_annotations:
              summary: "The archive contains acknowledged writes that n1 does not have"
              description: "The server runs on a stale volume, or another server uses the same archive. Follow docs/operations/backup.md."
      - { eval_time: 5m, alertname: KvstoreArchiveProblem }
      - eval_time: 20m
        alertname: KvstoreArchiveProblem
        exp_alerts:
          - exp_labels: { job: kvstore, instance: n1, kind: retention }
            exp_annotations:
              summary: "The archive of n1 has a problem of the kind retention"
              description: "`archive.problem` in the health response describes the cause."

  - name: an old archive snapshot fires only for a store with writes
    interval: 1h
    input_series:
      - series: 'kvstore_archive_last_snapshot_timestamp_seconds{job="kvstore", instance="busy"}'
        values: 1x50
      - series: 'kvstore_archive_requests_total{job="kvstore", instance="busy", operation="put"}'
        values: 0+400x50
      - series: 'kvstore_archive_last_snapshot_timestamp_seconds{job="kvstore", instance="idle"}'
        values: 1x50
      - series: 'kvstore_archive_requests_total{job="kvstore", instance="idle", operation="put"}'
        values: 9x50
    alert_rule_test:
      - { eval_time: 47h, alertname: KvstoreArchiveSnapshotOld }
      - eval_time: 49h
        alertname: KvstoreArchiveSnapshotOld
        exp_alerts:
          - exp_labels: { job: kvstore, instance: busy }
            exp_annotations:
              summary: "The newest archive snapshot of busy is more than two days old"
              description: "Restores take longer as the log grows. Run `kvstore archive snapshot` to take a snapshot or to see why it fails."

  - name: the lead goes to the one node without an archive
    interval: 1m
    input_series:
      - series: 'kvstore_archive_behind_seconds{job="kvstore", instance="n1"}'
        values: 0x20
      - series: 'kvstore_cluster_is_leader{job="kvstore", instance="n1"}'
        values: 1x9 0x10
      - series: 'kvstore_cluster_is_leader{job="kvstore", instance="n2"}'
        values: 0x9 1x10
      - series: 'kvstore_cluster_is_leader{job="without", instance="m1"}'
        values: 1x20
    alert_rule_test:
      - { eval_time: 9m, alertname: KvstoreLeaderWithoutArchive }
      - eval_time: 16m
        alertname: KvstoreLeaderWithoutArchive
        exp_alerts:
          - exp_labels: { job: kvstore, instance: n2 }
            exp_annotations:
              summary: "n2 is the leader but has no --archive, so nothing is archived"
              description: "Set the same --archive on all nodes."

  - name: the only node that makes backups is gone
    interval: 1m
    input_series:
      - series: 'kvstore_backup_interval_seconds{job="kvstore", instance="n1"}'
        values: 86400x10 stale
    alert_rule_test:
      - { eval_time: 20m, alertname: KvstoreBackupsEnded }
      - eval_time: 30m
        alertname: KvstoreBackupsEnded
        exp_alerts:
          - exp_labels: { job: kvstore }
            exp_annotations:
              summary: "No node of kvstore is creating backups"
              description: "Start the node that created them. In a cluster, set --backup-dir on all nodes."

  - name: one of two nodes that make backups is gone
    interval: 1m
    input_series:
      - series: 'kvstore_backup_interval_seconds{job="kvstore", instance="n1"}'
        values: 86400x10 stale
      - series: 'kvstore_backup_interval_seconds{job="kvstore", instance="n2"}'
        values: 86400x30
    alert_rule_test:
      - { eval_time: 30m, alertname: KvstoreBackupsEnded }

  - name: a certificate has expired and ended the scrapes; another one was renewed
    interval: 1m
    input_series:
      - series: 'kvstore_tls_certificate_expiry_timestamp_seconds{job="kvstore", instance="n1"}'
        values: 600x10 stale
      - series: 'kvstore_tls_certificate_expiry_timestamp_seconds{job="kvstore", instance="n2"}'
        values: 86400x20 7776000x20
    alert_rule_test:
      - eval_time: 30m
        alertname: KvstoreCertificateEnds
        exp_alerts:
          - exp_labels: { job: kvstore, instance: n1 }
            exp_annotations:
              summary: "The certificate of n1 expires within a week or has expired"
              description: "Replace the certificate files, because clients and other nodes reject an expired certificate."

  - name: an election is silent, a lost majority is not
    interval: 1m
    input_series:
      - series: 'kvstore_cluster_has_leader{job="kvstore", instance="n1"}'
        values: 1 0 1 1 0 0 0
    alert_rule_test:
      - { eval_time: 1m, alertname: KvstoreNoLeader }
      - eval_time: 5m
        alertname: KvstoreNoLeader
        exp_alerts:
          - exp_labels: { job: kvstore, instance: n1 }
            exp_annotations:
              summary: "n1 has no leader"
              description: "Restore a majority of the nodes. Until then, the node serves only reads with ?consistency=stale, and proxies that check /readyz do not route to it."

  - name: a restart is silent, a lost node is one alert
    interval: 1m
    input_series:
      - series: 'kvstore_cluster_is_leader{job="kvstore", instance="n1"}'
        values: 1x15
      - series: 'kvstore_cluster_is_leader{job="kvstore", instance="n2"}'
        values: 0x15
      - series: 'kvstore_cluster_nodes_to_spare{job="kvstore", instance="n1"}'
        values: 1 0 0 1 0x11
      - series: 'kvstore_cluster_nodes_to_spare{job="kvstore", instance="n2"}'
        values: 1 0 0 1 0x11
      - series: 'kvstore_cluster_node_reachable{job="kvstore", instance="n1", node="n3"}'
        values: 1 0 0 1 0x11
      - series: 'kvstore_cluster_node_reachable{job="kvstore", instance="n2", node="n3"}'
        values: 1 0 0 1 0x11
    alert_rule_test:
      - { eval_time: 2m, alertname: KvstoreNoNodeToSpare }
      - { eval_time: 2m, alertname: KvstoreNodeUnreachable }
      - eval_time: 10m
        alertname: KvstoreNoNodeToSpare
        exp_alerts:
          - exp_labels: { job: kvstore }
            exp_annotations:
              summary: "One more node failure will stop writes to kvstore"
              description: "`kvstore cluster status` shows which node is missing and why."
      - eval_time: 10m
        alertname: KvstoreNodeUnreachable
        exp_alerts:
          - exp_labels: { job: kvstore, instance: n1, node: n3 }
            exp_annotations:
              summary: "The leader n1 cannot reach n3"
              description: "Check that node, its address, its certificate and the firewall."

  - name: a node stays behind
    interval: 1m
    input_series:
      - series: 'kvstore_cluster_is_leader{job="kvstore", instance="n1"}'
        values: 1x15
      - series: 'kvstore_cluster_lag_entries{job="kvstore", instance="n1", node="n2"}'
        values: 60x15
      - series: 'kvstore_cluster_lag_entries{job="kvstore", instance="n1", node="n3"}'
        values: 0+2000x15
    alert_rule_test:
      - { eval_time: 5m, alertname: KvstoreNodeBehind }
      - eval_time: 10m
        alertname: KvstoreNodeBehind
        exp_alerts:
          - exp_labels: { job: kvstore, instance: n1, node: n3 }
            exp_annotations:
              summary: "n3 is 20000 entries behind"
              description: "The node is receiving a Raft snapshot, or its disk is full or slow. See `kvstore cluster status`."

  - name: a rolling restart is silent, a restless lead is not
    interval: 1m
    input_series:
      - series: 'kvstore_cluster_leader_changes_total{job="kvstore", instance="n1"}'
        values: 1x5 2 3 4 5 6x20 7+1x15
    alert_rule_test:
      - { eval_time: 15m, alertname: KvstoreLeaderChanges }
      - eval_time: 45m
        alertname: KvstoreLeaderChanges
        exp_alerts:
          - exp_labels: { job: kvstore }
            exp_annotations:
              summary: "The leader of kvstore keeps changing"
              description: "Look for a slow disk, lost packets, or a node without enough CPU time."

  - name: a diverged node alerts at once
    interval: 1m
    input_series:
      - series: 'kvstore_cluster_diverged{job="kvstore", instance="n1"}'
        values: 0 0 1
    alert_rule_test:
      - { eval_time: 1m, alertname: KvstoreNodeDiverged }
      - eval_time: 2m
        alertname: KvstoreNodeDiverged
        exp_alerts:
          - exp_labels: { job: kvstore, instance: n1 }
            exp_annotations:
              summary: "n1 has diverged from its cluster, and acknowledged writes may be missing"
              description: "Keep its data directory, and follow the procedure for the divergence alarm in docs/operations/cluster.md."

  - name: one slow sync is silent, a slow disk is not
    interval: 1m
    input_series:
      - series: 'kvstore_cluster_sync_delay_seconds{job="kvstore", instance="n1"}'
        values: 0.002 0.4 0.002 0.4x5
    alert_rule_test:
      - { eval_time: 1m, alertname: KvstoreSlowSync }
      - eval_time: 6m
        alertname: KvstoreSlowSync
        exp_alerts:
          - exp_labels: { job: kvstore, instance: n1 }
            exp_annotations:
              summary: "A log sync takes 400ms on n1"
              description: "If another node fails, writes and elections will wait for this one. Check its disk."

  - name: a node was added in place of a replacement
    interval: 1m
    input_series:
      - series: 'kvstore_cluster_voters{job="kvstore", instance="n1"}'
        values: 3x70 4x70
    alert_rule_test:
      - { eval_time: 70m, alertname: KvstoreEvenVoters }
      - eval_time: 135m
        alertname: KvstoreEvenVoters
        exp_alerts:
          - exp_labels: { job: kvstore }
            exp_annotations:
              summary: "kvstore has an even number of voting nodes, which tolerates no more failures than one node fewer"
              description: "Remove the node that was replaced (`kvstore cluster remove`), or add one."
