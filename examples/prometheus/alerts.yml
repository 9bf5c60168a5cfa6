# The thresholds are a start, not measured on your load.
groups:
  - name: kvstore
    rules:
      - alert: KvstoreDown
        expr: up{job="kvstore"} == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          description: "Check its log and exit code. After exit code 4 or 5, a restart is not enough."

      - alert: KvstoreRestarts
        expr: changes(process_start_time_seconds{job="kvstore"}[15m]) > 1
        annotations:
          summary: "{{ $labels.instance }} restarted repeatedly within 15 minutes"
          description: "Its log shows why it exited. Exit code 5 means that a disk write failed."

      - alert: KvstoreDiskFills
        # New data is rejected below the threshold.
        expr: kvstore_disk_free_bytes < 2 * kvstore_disk_threshold_bytes
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk left"
          description: "Free disk space, or move the data to a larger disk."

      - alert: KvstoreBackgroundJobFails
        expr: kvstore_failing_jobs > 0
        for: 5m
        annotations:
          summary: "A background job on {{ $labels.instance }} keeps failing"
          description: "The log and the health response show the job and its error."

      - alert: KvstoreWriteOutcomeUnknown
        # Only these reasons can leave a write unconfirmed. The counter also includes reads that failed for them.
        expr: increase(kvstore_refusals_total{reason=~"write_stalled|store_failed|database_unavailable|no_majority|leader_unreachable|unspecified"}[5m]) > 0
        annotations:
          summary: "{{ $labels.instance }} may have unconfirmed writes because of {{ $labels.reason }}"
          description: "Writes that failed with status 504 or the Redis error UNKNOWN may or may not have been applied. The log shows the cause."

      - alert: KvstoreRefusesRequests
        # A planned stop and a token's rate limit are not server problems.
        expr: increase(kvstore_refusals_total{reason!~"shutting_down|rate_limited"}[5m]) > 0
        annotations:
          summary: "{{ $labels.instance }} is rejecting requests because of {{ $labels.reason }}"
          description: "HTTP or Redis clients are receiving errors. docs/reference/errors.md lists the cause and the fix for each reason."

      - alert: KvstoreWritesStopped
        expr: kvstore_engine_write_stopped == 1
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} is not accepting writes"
          description: "Compaction is far behind, or the disk is full."

      - alert: KvstoreBackgroundErrors
        expr: kvstore_engine_background_errors > 0
        annotations:
          summary: "{{ $labels.instance }} could not write SST files"
          description: "Check the disk (dmesg) and `storage.problem` in the health response."

      - alert: KvstoreCompactionFallsBehind
        expr: deriv(kvstore_engine_pending_compaction_bytes[15m]) > 0
        for: 1h
        annotations:
          summary: "Compaction on {{ $labels.instance }} has been behind for an hour"
          description: "The write rate is higher than the disk can sustain."

      - alert: KvstoreNoBackup
        # Only where the server makes backups (--backup-dir).
        expr: time() - kvstore_backup_last_success_timestamp_seconds > 2 * kvstore_backup_interval_seconds
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} has no recent backup"
          description: "To find the cause, search its log for `scheduled backup failed`."

      - alert: KvstoreBackupsEnded
        # The series of a node end with it, and the alert above with them. This one lasts for a week.
        expr: max by (job) (max_over_time(kvstore_backup_interval_seconds[7d])) unless on (job) kvstore_backup_interval_seconds
        for: 15m
        annotations:
          summary: "No node of {{ $labels.job }} is creating backups"
          description: "Start the node that created them. In a cluster, set --backup-dir on all nodes."

      - alert: KvstoreArchiveBehind
        # Only where the server writes an archive (--archive). Keep it well above --archive-every.
        expr: kvstore_archive_behind_seconds > 5 * 60
        annotations:
          summary: "A restore of {{ $labels.instance }} would lose the last {{ $value | humanizeDuration }}"
          description: "`archive.problem` in the health response describes the cause. If it is empty, the write rate exceeds the upload bandwidth."

      - alert: KvstoreArchiveLostObjects
        # The server repairs the latest state quickly, so this rule remembers the problem for an hour.
        expr: max_over_time(kvstore_archive_problem{kind="objects_lost"}[1h]) == 1
        annotations:
          summary: "Objects were deleted from the archive of {{ $labels.instance }}"
          description: "Remove the lifecycle rule or job that deleted them. `kvstore archive status` shows what you can still restore."

      - alert: KvstoreArchiveHasMissingWrites
        expr: kvstore_archive_problem{kind="missing_writes"} == 1
        annotations:
          summary: "The archive contains acknowledged writes that {{ $labels.instance }} does not have"
          description: "The server runs on a stale volume, or another server uses the same archive. Follow docs/operations/backup.md."

      - alert: KvstoreArchiveProblem
        expr: kvstore_archive_problem{kind!~"objects_lost|missing_writes"} == 1
        for: 15m
        annotations:
          summary: "The archive of {{ $labels.instance }} has a problem of the kind {{ $labels.kind }}"
          description: "`archive.problem` in the health response describes the cause."

      - alert: KvstoreArchiveSnapshotOld
        # An idle store takes no snapshots, so this rule requires uploads that should have led to one.
        expr: >-
          time() - (kvstore_archive_last_snapshot_timestamp_seconds > 0) > 48 * 3600
          and on (job, instance) increase(kvstore_archive_requests_total{operation="put"}[6h] offset 12h) > 0
        annotations:
          summary: "The newest archive snapshot of {{ $labels.instance }} is more than two days old"
          description: "Restores take longer as the log grows. Run `kvstore archive snapshot` to take a snapshot or to see why it fails."

      - alert: KvstoreLeaderWithoutArchive
        # Only the leader archives, so the other nodes report no lag.
        expr: (kvstore_cluster_is_leader == 1 unless on (job, instance) kvstore_archive_behind_seconds) and on (job) kvstore_archive_behind_seconds
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} is the leader but has no --archive, so nothing is archived"
          description: "Set the same --archive on all nodes."

      - alert: KvstoreCertificateEnds
        # For certificates that live for less than a month, take a fifth of their life. An expired one ends the scrapes, so the last value counts.
        expr: last_over_time(kvstore_tls_certificate_expiry_timestamp_seconds[1d]) - time() < 7 * 24 * 3600
        for: 15m
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within a week or has expired"
          description: "Replace the certificate files, because clients and other nodes reject an expired certificate."

      - alert: KvstoreClockWrong
        expr: abs(kvstore_clock_ahead_seconds) > 60
        for: 5m
        annotations:
          summary: "The clock of {{ $labels.instance }} is or was wrong"
          description: "Entries expire late until the store clock and the system clock agree."

      - alert: KvstoreCacheOff
        # Of nodes over PostgreSQL with Redis, as is the next one.
        expr: kvstore_cache_state == 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} is running without its cache"
          description: "Redis is unreachable, so all reads go to the database."

      - alert: KvstoreCacheWrong
        expr: kvstore_cache_mismatches_total > 0
        annotations:
          summary: "The cache of {{ $labels.instance }} held an entry that differs from the database"
          description: "Restart without REDIS_URL, and report this as a bug with the log attached."

  # One job for each cluster, with all its nodes as targets.
  - name: kvstore-cluster
    rules:
      - alert: KvstoreNoLeader
        expr: kvstore_cluster_has_leader == 0
        for: 30s
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          description: "Restore a majority of the nodes. Until then, the node serves only reads with ?consistency=stale, and proxies that check /readyz do not route to it."

      - alert: KvstoreNoNodeToSpare
        # Longer than a restart. A cluster that begins with one node has none either.
        expr: max by (job) (kvstore_cluster_nodes_to_spare) < 1
        for: 5m
        annotations:
          summary: "One more node failure will stop writes to {{ $labels.job }}"
          description: "`kvstore cluster status` shows which node is missing and why."

      - alert: KvstoreNodeDiverged
        expr: kvstore_cluster_diverged == 1
        annotations:
          summary: "{{ $labels.instance }} has diverged from its cluster, and acknowledged writes may be missing"
          description: "Keep its data directory, and follow the procedure for the divergence alarm in docs/operations/cluster.md."

      - alert: KvstoreNodeUnreachable
        # By the leader's view, so that one lost node is one alert.
        expr: kvstore_cluster_node_reachable == 0 and on (job, instance) kvstore_cluster_is_leader == 1
        for: 2m
        annotations:
          summary: "The leader {{ $labels.instance }} cannot reach {{ $labels.node }}"
          description: "Check that node, its address, its certificate and the firewall."

      - alert: KvstoreNodeBehind
        expr: kvstore_cluster_lag_entries > 5000 and on (job, instance) kvstore_cluster_is_leader == 1
        for: 5m
        annotations:
          summary: "{{ $labels.node }} is {{ $value }} entries behind"
          description: "The node is receiving a Raft snapshot, or its disk is full or slow. See `kvstore cluster status`."

      - alert: KvstoreLeaderChanges
        # A rolling restart of five nodes may move the lead five times.
        expr: max by (job) (increase(kvstore_cluster_leader_changes_total[15m])) > 6
        annotations:
          summary: "The leader of {{ $labels.job }} keeps changing"
          description: "Look for a slow disk, lost packets, or a node without enough CPU time."

      - alert: KvstoreSlowSync
        expr: kvstore_cluster_sync_delay_seconds > 0.1
        for: 2m
        annotations:
          summary: "A log sync takes {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          description: "If another node fails, writes and elections will wait for this one. Check its disk."

      - alert: KvstoreEvenVoters
        expr: max by (job) (kvstore_cluster_voters) % 2 == 0
        for: 1h
        annotations:
          summary: "{{ $labels.job }} has an even number of voting nodes, which tolerates no more failures than one node fewer"
          description: "Remove the node that was replaced (`kvstore cluster remove`), or add one."
