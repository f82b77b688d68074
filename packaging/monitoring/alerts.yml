# Alert rules for Prometheus. They expect the nodes in a scrape job whose name starts with "larder", with one job for each
# cluster. docs/operate/monitoring.md has the configuration, and docs/operate/troubleshooting.md says what to do about each alert.
groups:
  - name: larder
    rules:
      - alert: LarderNodeDown
        expr: up{job=~"larder.*"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          description: "The node is down or unreachable, or it refuses the login."

      - alert: LarderAllNodesDown
        # On Kubernetes, a pod that waits for a machine or a volume is no target, so its series ends.
        expr: max by (job) (up{job=~"larder.*"}) == 0 or absent(up{job=~"larder.*"})
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Prometheus cannot scrape any node of {{ or $labels.job `Larder` }}."

      - alert: LarderClusterDown
        expr: avg by (job) (redis_cluster_state{job=~"larder.*"}) <= 0.5
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "At least half of the nodes of {{ $labels.job }} refuse requests."
          description: "`larder cluster status` names the slots that are not served."

      - alert: LarderShardDown
        # One node that is cut off reports this too, so at least half of them must.
        expr: avg by (job) (redis_cluster_verdict{job=~"larder.*"} == bool 2) >= 0.5
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "A shard of {{ $labels.job }} is down."
          description: "`larder cluster status` names the shard, and its replicas' logs say why none takes over."

      - alert: LarderClusterAtRisk
        expr: max by (job, kind) (redis_cluster_findings{job=~"larder.*", verdict="at risk"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} is at risk: {{ $labels.kind }}."
          description: "`larder cluster status` and the status page explain the finding."

      - alert: LarderNodeDiffers
        # The median is the digest of the majority. Without a majority, all nodes may be named.
        expr: >-
          redis_definitions_digest{job=~"larder.*"}
          != on (job, kind) group_left () quantile by (job, kind) (0.5, redis_definitions_digest{job=~"larder.*"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.kind }} of {{ $labels.instance }} differ from those of the other nodes."
          description: "`larder cluster status` names what differs."

      - alert: LarderSettingNotInForce
        expr: redis_settings_conflicts{job=~"larder.*"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not apply all of the cluster's settings."
          description: "SETTINGS CONFLICTS on that node gives the names and the reasons."

      - alert: LarderReplicaNeverSynced
        expr: redis_replica_never_synced{job=~"larder.*"} == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Replica {{ $labels.instance }} has never synced with its primary."
          description: "Its log gives the reason, such as a wrong masterauth."

      - alert: LarderNodeNotReady
        expr: redis_ready{job=~"larder.*"} == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not ready."
          description: "The node's /readyz gives the reason."

      - alert: LarderReplicaLagging
        expr: redis_connected_slave_lag_seconds{job=~"larder.*", slave_state="online"} > 10
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Replica {{ $labels.slave_ip }}:{{ $labels.slave_port }} has acknowledged nothing for {{ $value }} seconds."

      - alert: LarderReplicaNotInSync
        expr: redis_replicas_lagging{job=~"larder.*"} > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Replicas of {{ $labels.instance }} are more than a second behind."
          description: "A failover to one of them would lose writes. `larder cluster status` names them."

      - alert: LarderDiskSlow
        expr: redis_aof_slow_fsync_seconds{job=~"larder.*"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "An fsync takes {{ $value }} seconds on {{ $labels.instance }}."

      - alert: LarderRepeatedFullSyncs
        expr: increase(redis_replica_resyncs_full{job=~"larder.*"}[30m]) > 5
        labels:
          severity: warning
        annotations:
          summary: "The replicas of {{ $labels.instance }} keep needing full syncs."
          description: "The primary's log says why the links end. Check the network and its free disk space."

      - alert: LarderMemoryAlmostFull
        # A cache that evicts is full by design. A volatile policy evicts nothing while no key has a TTL.
        # A node with a storage tier stays near 90 % while its disk takes values.
        expr: >-
          (redis_memory_used_bytes - redis_mem_not_counted_for_eviction_bytes) / (redis_memory_max_bytes > 0) > 0.9
          and on (job, instance) (
            redis_instance_info{job=~"larder.*", maxmemory_policy="noeviction"}
            or (redis_instance_info{job=~"larder.*", maxmemory_policy=~"volatile-.*"}
              unless on (job, instance) redis_db_keys_expiring > 0)
          )
          unless on (job, instance) redis_storage_state_info{value="ok"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of maxmemory and does not evict."

      - alert: LarderReplicaTooSmall
        # The finding small_replica has the same thresholds. The nodes of a shard have the same replid.
        expr: >-
          max by (job, instance) (
            redis_data_room_bytes{job=~"larder.*"} < on (job, replid) group_left () 0.95 * max by (job, replid) (
              redis_data_room_bytes
              and on (job, instance) redis_instance_info{role="master"}
              and on (job, instance) redis_memory_max_bytes > 0
            )
            or on (job, instance)
            (redis_memory_used_bytes{job=~"larder.*"} - redis_mem_not_counted_for_eviction_bytes)
              > 1.1 * (redis_memory_max_bytes > 0) > redis_memory_max_bytes + 4 * 2^20
          )
          and on (job, instance) redis_instance_info{role="slave"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Replica {{ $labels.instance }} has outgrown its maxmemory, or will when its primary fills up."
          description: "Replicas do not evict, so it can run out of memory. `larder cluster status` names the sizes and the cure."

      - alert: LarderMostlyUnevictable
        # The finding mostly_kept has the same figure and the same threshold.
        expr: >-
          redis_unevictable_ratio{job=~"larder.*"} > 0.8
          and on (job, instance) redis_instance_info{role="master"}
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Keys that cannot be evicted take {{ $value | humanizePercentage }} of the room on {{ $labels.instance }}."
          description: "Writes fail once these keys fill it. `larder cluster status` names their prefixes and the cure."

      - alert: LarderKeyGroupOverShare
        expr: >-
          redis_key_groups_over_share{job=~"larder.*"} > 0
          and on (job, instance) redis_instance_info{role="master"}
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A key group, such as the sessions, has exceeded its share of the memory on {{ $labels.instance }}."
          description: "A full cache evicts its least used keys. `larder cluster status` names the group and the cure."

      - alert: LarderStorageFailing
        expr: redis_storage_state_info{job=~"larder.*", value="failing"}
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The storage disk of {{ $labels.instance }} is failing."

      - alert: LarderValuesDamaged
        expr: increase(redis_storage_damaged_values_total{job=~"larder.*"}[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has found damaged values on its storage disk."

      - alert: LarderWritesRefusedForMemory
        expr: rate(redis_errors_total{job=~"larder.*", err="OOM"}[2m]) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses writes for lack of memory."

      - alert: LarderPersistenceFailing
        expr: >-
          redis_rdb_last_bgsave_status{job=~"larder.*"} == 0
          or redis_aof_last_write_status{job=~"larder.*"} == 0
          or redis_aof_disk_hangs{job=~"larder.*"} == 1
          or redis_aof_last_bgrewrite_status{job=~"larder.*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write to its disk."
          description: "The node may refuse writes until a save succeeds. Its log gives the reason."

      - alert: LarderProxySilent
        expr: max by (job) (redis_silent_proxies{job=~"larder.*"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A proxy of {{ $labels.job }} has fallen silent, so its applications may be cut off."
          description: "`larder cluster status` names it."

      - alert: LarderLoginsRefused
        expr: max by (job) (redis_refused_applications{job=~"larder.*"}) > 0 or max by (job) (redis_stranded_proxies{job=~"larder.*"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "An application or a proxy of {{ $labels.job }} cannot log in."
          description: "`larder cluster status` names its user and its address."

      - alert: LarderApplicationErrors
        expr: max by (job) (redis_failing_applications{job=~"larder.*"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "An application of {{ $labels.job }} keeps getting errors."
          description: "`larder cluster status` names its user and its address."

      - alert: LarderClientsNearLimit
        expr: redis_connected_clients{job=~"larder.*"} / redis_max_clients > 0.9
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of maxclients."

      - alert: LarderConnectionsRejected
        expr: increase(redis_rejected_connections_total{job=~"larder.*"}[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} rejects connections."

      - alert: LarderSlowCommands
        # The second condition keeps a few slow administrative commands on an idle node from raising the alert.
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(redis_commands_latencies_usec_bucket{job=~"larder.*"}[5m]))) > 10000
          and on (job, instance) rate(redis_commands_processed_total[5m]) > 10
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than 1 % of the commands on {{ $labels.instance }} run longer than 10 ms."
          description: "SLOWLOG GET and the status page show which."

      - alert: LarderRegionLinkDown
        expr: redis_region_link_down{job=~"larder.*"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The link of {{ $labels.instance }} with region {{ $labels.region }} is down."
          description: "Writes and invalidations do not travel. `larder geo status` names the cause."

      - alert: LarderRegionLagging
        expr: redis_region_lag_seconds{job=~"larder.*"} > 10 unless redis_region_link_down{job=~"larder.*"} == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The writes of region {{ $labels.region }} take more than 10 seconds to reach {{ $labels.instance }}."
          description: "Check the network between the regions, and `larder geo status`."

      - alert: LarderFollowerLapsed
        expr: max by (job, source, db) (redis_followed_lapsed{job=~"larder.*"}) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "No follower confirms {{ $labels.source }} in {{ $labels.job }}."
          description: "Its entries live only for cache-follow-bound, so the database gets more loads. Read the log of `larder follow`."

      - alert: LarderFollowerResetting
        expr: max by (job, source, db) (increase(redis_followed_resets_total{job=~"larder.*"}[15m])) > 3
        labels:
          severity: warning
        annotations:
          summary: "The entries of {{ $labels.source }} in {{ $labels.job }} are dropped again and again."
          description: "A follower keeps restarting, or two with the same name follow different databases. Read their logs."

      - alert: LarderBackupOld
        # For daily backups. A node that has missed a backup reports an older one, or 0, so the newest time counts.
        expr: time() - max by (job) (redis_backup_last_time_seconds{job=~"larder.*"} > 0) > 26 * 3600
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The last backup of {{ $labels.job }} is more than 26 hours old."
          description: "The log of the timer or the CronJob shows why."

      - alert: LarderBackupMissing
        # A job that never logs in leaves no trace on the nodes, so the scrape job says that backups are expected.
        expr: max by (job) (redis_backup_last_time_seconds{job=~"larder.*", backups="scheduled"}) == 0
        for: 26h
        labels:
          severity: warning
        annotations:
          summary: "The scheduled backup of {{ $labels.job }} has never succeeded."
          description: "Check that the timer or the CronJob is enabled, and read its log."

      - alert: LarderCertificateAboutToExpire
        # Certificates that were issued together expire together, and the whole cluster then stops.
        expr: redis_tls_cert_expires_in_seconds{job=~"larder.*"} < 7 * 86400
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."

      - alert: LarderCertificateExpiring
        expr: redis_tls_cert_expires_in_seconds{job=~"larder.*"} < 30 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
