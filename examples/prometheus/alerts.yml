# The thresholds are a start, not measured on your load.
groups:
  - name: kvstore
    rules:
      - alert: KvstoreDown
        expr: up{job="kvstore"} == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Look at its log and exit code: with 4 and 5 a restart alone does not help."

      - alert: KvstoreRestarts
        expr: changes(process_start_time_seconds{job="kvstore"}[15m]) > 1
        annotations:
          summary: "{{ $labels.instance }} was started more than once in 15 minutes"
          description: "Its log says why it ended, with exit code 5 after a failed write."

      - alert: KvstoreDiskFills
        # Twice the default of --free-space-floor-mb, below which puts get 507.
        expr: kvstore_disk_free_bytes < 2 * 256 * 1024 * 1024
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk left"
          description: "Make room, or move the data to a larger disk."

      - alert: KvstoreWriteOutcomeUnknown
        expr: increase(kvstore_requests_total{status="504"}[5m]) > 0
        annotations:
          summary: "{{ $labels.instance }} answered {{ $labels.operation }} too late"
          description: "The writes may have been applied or not. The log names the cause."

      - alert: KvstoreRefusesRequests
        # Probes are left out: a node answers them with 503 before each planned stop.
        expr: increase(kvstore_requests_total{status=~"503|507", operation!~"readyz|health|leads|metrics"}[5m]) > 0
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $labels.operation }} with {{ $labels.status }}"
          description: "507: the disk has no room. 503: too much is under way, or what keeps the data can't be reached."

      - alert: KvstoreWritesStopped
        expr: kvstore_engine_write_stopped == 1
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} takes no writes"
          description: "Compaction is far behind, or the disk is full."

      - alert: KvstoreBackgroundErrors
        expr: kvstore_engine_background_errors > 0
        annotations:
          summary: "{{ $labels.instance }} could not write tables"
          description: "Look at the disk (dmesg) and at `storage.problem` in the health."

      - alert: KvstoreCompactionFallsBehind
        expr: deriv(kvstore_engine_pending_compaction_bytes[15m]) > 0
        for: 1h
        annotations:
          summary: "Compaction of {{ $labels.instance }} has fallen behind for an hour"
          description: "More is written than the disk can take in the long run."

      - alert: KvstoreNoBackup
        # Only where the server makes backups (--backup-dir).
        expr: time() - kvstore_backup_last_success_timestamp_seconds > 2 * kvstore_backup_interval_seconds
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} has no recent backup"
          description: "Its log says why: look for `a scheduled backup failed`."

      - alert: KvstoreBackupsEnded
        # The series of a node end with it, and the alert above with them. This one lasts for a week.
        expr: max by (job) (max_over_time(kvstore_backup_interval_seconds[7d])) unless on (job) kvstore_backup_interval_seconds
        for: 15m
        annotations:
          summary: "No node of {{ $labels.job }} makes backups any more"
          description: "Start the node that made them. In a cluster, give --backup-dir to all nodes."

      - alert: KvstoreArchiveBehind
        # Only where the server writes an archive (--archive). Keep it well above --archive-every.
        expr: kvstore_archive_behind_seconds > 5 * 60
        annotations:
          summary: "A restore of {{ $labels.instance }} would lack the last {{ $value | humanizeDuration }}"
          description: "`archive.problem` in its health says why. Without one, more is written than the line to the storage carries."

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
          summary: "{{ $labels.instance }} leads without --archive, so nothing is archived"
          description: "Give the same --archive to all nodes."

      - alert: KvstoreCertificateEnds
        # For certificates that live for less than a month, take a fifth of their life. An expired one ends the scrapes, so the last value counts.
        expr: last_over_time(kvstore_tls_certificate_expiry_timestamp_seconds[1d]) - time() < 7 * 24 * 3600
        for: 15m
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends within a week, or has ended"
          description: "Replace its files: clients and other nodes refuse an expired certificate."

      - alert: KvstoreClockWrong
        expr: abs(kvstore_clock_ahead_seconds) > 60
        for: 5m
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong, or was"
          description: "Entries expire late until store time and the clock agree."

      - alert: KvstoreCacheOff
        # Of nodes over PostgreSQL with Redis, as is the next one.
        expr: kvstore_cache_state == 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} serves without its cache"
          description: "Redis can't be reached; all reads go to the database."

      - alert: KvstoreCacheWrong
        expr: kvstore_cache_mismatches_total > 0
        annotations:
          summary: "The cache of {{ $labels.instance }} held another entry than the database"
          description: "Serve without REDIS_URL, and report it with the log."

  # One job for each cluster, with all its nodes as targets.
  - name: kvstore-cluster
    rules:
      - alert: KvstoreNoLeader
        expr: kvstore_cluster_has_leader == 0
        for: 30s
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          description: "Bring a majority of the nodes back. Until then it serves ?consistency=stale alone, and not through a proxy that asks /readyz."

      - alert: KvstoreNoNodeToSpare
        # Longer than a restart. A cluster that begins with one node has none either.
        expr: max by (job) (kvstore_cluster_nodes_to_spare) < 1
        for: 5m
        annotations:
          summary: "The next failure of a node stops the writes of {{ $labels.job }}"
          description: "`kvstore cluster status` names the node that is missing, and why."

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
          summary: "The leader {{ $labels.instance }} does not reach {{ $labels.node }}"
          description: "Look at that node, its address, its certificate and the firewall."

      - alert: KvstoreNodeBehind
        expr: kvstore_cluster_lag_entries > 5000 and on (job, instance) kvstore_cluster_is_leader == 1
        for: 5m
        annotations:
          summary: "{{ $labels.node }} is {{ $value }} entries behind"
          description: "It gets a copy of the data, or its disk is full or slow: see `kvstore cluster status`."

      - alert: KvstoreLeaderChanges
        # A rolling restart of five nodes may move the lead five times.
        expr: max by (job) (increase(kvstore_cluster_leader_changes_total[15m])) > 6
        annotations:
          summary: "The leader of {{ $labels.job }} changes again and again"
          description: "Look for a slow disk, lost packets, or a node without enough processor time."

      - alert: KvstoreSlowSync
        expr: kvstore_cluster_sync_delay_seconds > 0.1
        for: 2m
        annotations:
          summary: "A sync of the log takes {{ $value | humanizeDuration }} at {{ $labels.instance }}"
          description: "Writes and elections wait for it once another node is gone. Look at its disk."

      - alert: KvstoreEvenVoters
        expr: max by (job) (kvstore_cluster_voters) % 2 == 0
        for: 1h
        annotations:
          summary: "{{ $labels.job }} has an even number of voting nodes, and is no safer than with one less"
          description: "Remove the node that was replaced (`kvstore cluster remove`), or add one."
