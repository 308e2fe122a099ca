# Alerts for Prometheus (rule_files in prometheus.yml). Each says what to do.
# The metrics are described in docs/monitoring.md.
groups:
  - name: seshat
    rules:
      - alert: SeshatNodeDown
        expr: up{job="seshat"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: >-
            Start the node again; its log says why it ended. If its disk is lost, run `seshat leave ID` at another
            node, and then join a new node.

      - alert: SeshatNoLeader
        expr: max by (job) (seshat_has_leader) == 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: The cluster has no leader, so it accepts no writes
          description: >-
            Usually a majority of the nodes is down or cut off: /health of each node says which nodes it does not
            reach. Start them again, or repair the network.

      - alert: SeshatShardWithoutLeader
        expr: >-
          max by (job) (seshat_cluster_shards) - max by (job) (cluster_shards_healthy) > 0
          and max by (job) (seshat_cluster_shards) > 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} shards have no leader, so their keys are unavailable"
          description: >-
            `seshat shards` shows their replicas. Start these nodes again, or repair the network. If they are lost,
            see docs/recovery.md, "A shard has lost its majority".

      - alert: SeshatMemberUnreachable
        expr: max by (job) (seshat_cluster_nodes - cluster_nodes_healthy) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A node does not reach {{ $value }} members of the cluster
          description: >-
            `seshat members` shows which ones. Start them again, or remove them with `seshat leave ID`: until then,
            the cluster tolerates fewer failures.

      - alert: SeshatTwoHistories
        expr: max by (job) (seshat_history_conflicts) > 0
        labels: {severity: critical}
        annotations:
          summary: Nodes have committed different writes
          description: >-
            A node has probably started from an old copy of its disk. The nodes keep both histories, and serve neither
            until you choose one (docs/recovery.md, "Two histories").

      - alert: SeshatDataIsDamaged
        expr: seshat_damaged_reads_total > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} can't read some of its data"
          description: >-
            No other node has that data, so the node keeps serving the rest. Its log names the file
            (docs/recovery.md, "A node's files are damaged").

      - alert: SeshatDataDiffers
        expr: max by (job) (increase(seshat_state_differences_total[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: Nodes have different data
          description: >-
            If a majority agrees, the node that is wrong has stopped, and its log says what to do. Otherwise find out
            which node is wrong, and rebuild it from the others (docs/recovery.md, "Nodes have different data").

      - alert: SeshatLimitRefusesRequests
        expr: increase(seshat_limit_refusals_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has refused requests because of {{ $labels.setting }}"
          description: >-
            The program may repeat them for ever without reporting an error. The node's log names the client and the
            command. Raise the limit on every node (docs/guide.md, "Limits"), or send smaller requests.

      - alert: SeshatManyLeaderChanges
        expr: max by (job) (increase(seshat_leader_changes_seen_total[15m])) > 6
        labels: {severity: warning}
        annotations:
          summary: The leader has changed {{ $value | humanize }} times in 15 minutes
          description: >-
            Heartbeats arrive too late. Look for slow disks (the next alert), busy processors and a slow network. If
            the nodes are far apart, raise raft.election_timeout_min_ms and raft.election_timeout_max_ms.

      - alert: SeshatSlowFsync
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(seshat_wal_fsync_duration_seconds_bucket[5m])))
          > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} needs {{ $value | humanizeDuration }} for an fsync"
          description: >-
            Every write waits for an fsync on a majority. Look for other programs that write to this disk, or move
            node.data_dir to a faster one.

      - alert: SeshatQuotaIsFull
        expr: sum by (job, db) (increase(seshat_quota_refusals_total[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Database {{ $labels.db }} refuses writes, because its quota is full"
          description: >-
            If it holds a queue, check its workers. Otherwise delete keys, or raise the quota with SESHAT.BUDGET SET.

      - alert: SeshatEventsAreLost
        expr: max by (job, db) (increase(seshat_lost_events_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The event stream of database {{ $labels.db }} drops events that were not acknowledged"
          description: >-
            Check its readers with XINFO GROUPS, or make it longer with SESHAT.EVENTS SET.

      - alert: SeshatDiskFilling
        expr: seshat_disk_low == 1 or predict_linear(seshat_disk_free_bytes[1h], 4 * 3600) < 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, or will be within 4 hours"
          description: >-
            Delete keys, or enlarge the disk. When a majority of the nodes has less than limits.min_free_disk_mb,
            the cluster refuses writes that add data.

      - alert: SeshatBackupIsOld
        expr: time() - max by (job) (seshat_last_backup_timestamp_seconds) > 26 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The cluster has no complete backup from the last 26 hours
          description: >-
            `seshat status` shows the last one, and `journalctl -u seshat-backup` why the timer fails. If there never
            was one, set up regular backups (docs/backup.md). Adjust the 26 hours to your schedule.

      - alert: SeshatFeedArchiveIsBehind
        expr: time() - max by (job) (seshat_feed_archived_timestamp_seconds) > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The changes of keys are no longer archived
          description: >-
            The log of `seshat backup --feed` says why; see `journalctl -u seshat-archive`. It continues without a gap
            as long as the feed has the changes. If you have stopped it for good, run SESHAT.FEED DEL.

      - alert: SeshatFeedArchiveHasGap
        expr: time() - max by (job) (seshat_feed_archive_gap_timestamp_seconds > 0) < 3600
        labels: {severity: warning}
        annotations:
          summary: The archive of keys has a gap
          description: >-
            Keys can't be restored to the times between the gap and the next backup, which begins by itself.
            `seshat archive DIR` shows them. If the feed was too small, enlarge it with SESHAT.FEED SET.

      - alert: SeshatCertificateExpires
        expr: seshat_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} for {{ $labels.use }} expires in {{ $value | humanizeDuration }}"
          description: >-
            It is the node's own certificate, or an authority in its chain or its CA file; `seshat --check-config` names the file.
            Replace it, or remove an unused authority. The node uses the files within seconds, and its log says if they are invalid.

  # Without sql.enabled, these metrics have no series, so these alerts never fire.
  - name: seshat-sql
    rules:
      - alert: SeshatSqlNoPrimary
        expr: max by (job) (seshat_sql_serving) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: SQL has no primary, so it serves no clients
          description: >-
            `seshat sql status` shows the problem of each node. A primary needs a majority of the nodes: start those
            that are down.

      - alert: SeshatSqlCommitsWait
        expr: max by (job) (seshat_sql_commits_wait) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: SQL commits wait, because no majority of the nodes has a copy of the database
          description: >-
            `seshat sql status` shows which nodes have no copy, and why. Start nodes that are down, and let clones
            finish. Keep the data directory of the primary: it may have the only copy.

      - alert: SeshatSqlNoCopy
        expr: seshat_sql_has_copy == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no copy of the SQL database"
          description: >-
            `seshat sql status` shows whether the node is still cloning, or why it can't. Until it has a copy, SQL
            tolerates fewer failures, so do not restart other nodes.

      - alert: SeshatSqlReplicaLags
        expr: seshat_sql_replay_lag_bytes > 64 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The SQL replica of {{ $labels.instance }} is {{ $value | humanize1024 }}B behind"
          description: >-
            It serves old rows, and needs longer to take over. Look for a slow disk, and for long queries on
            sql.replica_addr; sql.max_replica_delay_ms limits them.

      - alert: SeshatSqlOutboxBacklog
        expr: >-
          seshat_sql_outbox_waiting > 1000
          or (seshat_sql_outbox_waiting > 0 and rate(seshat_sql_outbox_executed_total[5m]) == 0)
          or seshat_sql_outbox_fails == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The at_commit commands of {{ $value }} transactions have not run"
          description: >-
            The commands are kept, but their keys are out of date. Usually a shard takes no writes: `seshat status`
            shows whether it has a leader. Also look for full disks, and for a problem in `seshat sql status`.

      - alert: SeshatSqlOutboxFailed
        expr: sum by (job) (increase(seshat_sql_outbox_failed_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Commands of at_commit have ended with an error
          description: >-
            Their transactions are committed, so keys and tables may disagree. The log of the node with the primary
            has the errors. Correct the application, and repair the keys.

      - alert: SeshatSqlArchiveFails
        expr: seshat_sql_archive_fails == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't archive WAL"
          description: >-
            `seshat restore --until` needs this WAL. `seshat sql status` shows the reason. Check that sql.archive_dir
            is mounted, writable and not full, and that it does not hang.

      - alert: SeshatSqlArchiveGap
        expr: increase(seshat_sql_archive_gaps_total[1h]) > 0 or (seshat_sql_archive_gaps_total > 0 and time() - process_start_time_seconds < 3600)
        labels: {severity: warning}
        annotations:
          summary: "The archive of {{ $labels.instance }} lacks some WAL"
          description: >-
            `seshat archive DIR` shows whether the folders of other nodes have it. If not, make a new backup: older
            ones can't be restored beyond the gap.
