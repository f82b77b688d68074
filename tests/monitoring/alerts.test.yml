# Unit tests of the alert rules whose conditions have exceptions: `promtool test rules alerts.test.yml`.
rule_files:
  - ../../packaging/monitoring/alerts.yml
tests:
  - name: a cluster whose targets have all gone raises an alert
    interval: 1m
    input_series:
      - { series: 'up{job="larder", instance="a"}', values: 1x4 stale }
    alert_rule_test:
      - { eval_time: 4m, alertname: LarderAllNodesDown, exp_alerts: [] }
      - eval_time: 7m
        alertname: LarderAllNodesDown
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: Prometheus cannot scrape any node of Larder. }

  - name: only a full node that does not evict raises an alert
    interval: 1m
    input_series:
      - { series: 'redis_instance_info{job="larder", instance="store", maxmemory_policy="noeviction"}', values: 1+0x10 }
      - { series: 'redis_instance_info{job="larder", instance="cache", maxmemory_policy="allkeys-lru"}', values: 1+0x10 }
      - { series: 'redis_instance_info{job="larder", instance="unlimited", maxmemory_policy="noeviction"}', values: 1+0x10 }
      - { series: 'redis_memory_used_bytes{job="larder", instance="store"}', values: 95+0x10 }
      - { series: 'redis_memory_used_bytes{job="larder", instance="cache"}', values: 95+0x10 }
      - { series: 'redis_memory_used_bytes{job="larder", instance="unlimited"}', values: 95+0x10 }
      - { series: 'redis_mem_not_counted_for_eviction_bytes{job="larder", instance="store"}', values: 0+0x10 }
      - { series: 'redis_mem_not_counted_for_eviction_bytes{job="larder", instance="cache"}', values: 0+0x10 }
      - { series: 'redis_mem_not_counted_for_eviction_bytes{job="larder", instance="unlimited"}', values: 0+0x10 }
      - { series: 'redis_memory_max_bytes{job="larder", instance="store"}', values: 100+0x10 }
      - { series: 'redis_memory_max_bytes{job="larder", instance="cache"}', values: 100+0x10 }
      - { series: 'redis_memory_max_bytes{job="larder", instance="unlimited"}', values: 0+0x10 }
      - { series: 'redis_instance_info{job="larder", instance="tiered", maxmemory_policy="noeviction"}', values: 1+0x10 }
      - { series: 'redis_memory_used_bytes{job="larder", instance="tiered"}', values: 95+0x10 }
      - { series: 'redis_mem_not_counted_for_eviction_bytes{job="larder", instance="tiered"}', values: 0+0x10 }
      - { series: 'redis_memory_max_bytes{job="larder", instance="tiered"}', values: 100+0x10 }
      - { series: 'redis_storage_state_info{job="larder", instance="tiered", value="ok"}', values: 1+0x10 }
    alert_rule_test:
      - eval_time: 8m
        alertname: LarderMemoryAlmostFull
        exp_alerts:
          - exp_labels: { severity: warning, job: larder, instance: store }
            exp_annotations: { summary: store uses 95% of maxmemory and does not evict. }

  - name: a volatile policy raises the alert once no key has a TTL
    interval: 1m
    input_series:
      - { series: 'redis_instance_info{job="larder", instance="a", maxmemory_policy="volatile-lru"}', values: 1+0x20 }
      - { series: 'redis_memory_used_bytes{job="larder", instance="a"}', values: 95+0x20 }
      - { series: 'redis_mem_not_counted_for_eviction_bytes{job="larder", instance="a"}', values: 0+0x20 }
      - { series: 'redis_memory_max_bytes{job="larder", instance="a"}', values: 100+0x20 }
      - { series: 'redis_db_keys_expiring{job="larder", instance="a", db="db0"}', values: 7+0x9 0+0x10 }
    alert_rule_test:
      - eval_time: 8m
        alertname: LarderMemoryAlmostFull
      - eval_time: 18m
        alertname: LarderMemoryAlmostFull
        exp_alerts:
          - exp_labels: { severity: warning, job: larder, instance: a }
            exp_annotations: { summary: a uses 95% of maxmemory and does not evict. }

  - name: unevictable keys raise an alert on the primary before they fill it
    interval: 1m
    input_series:
      - { series: 'redis_instance_info{job="larder", instance="a", role="master"}', values: 1+0x20 }
      - { series: 'redis_instance_info{job="larder", instance="b", role="slave"}', values: 1+0x20 }
      - { series: 'redis_unevictable_ratio{job="larder", instance="a"}', values: 0.75+0x9 0.85+0x10 }
      - { series: 'redis_unevictable_ratio{job="larder", instance="b"}', values: 0.75+0x9 0.85+0x10 }
    alert_rule_test:
      - eval_time: 8m
        alertname: LarderMostlyUnevictable
      - eval_time: 12m
        alertname: LarderMostlyUnevictable
        exp_alerts:
          - exp_labels: { severity: warning, job: larder, instance: a }
            exp_annotations:
              summary: Keys that cannot be evicted take 85% of the room on a.
              description: Writes fail once these keys fill it. `larder cluster status` names their prefixes and the cure.

  - name: a replica is too small for its own primary's limit, or has outgrown its limit under a primary without one
    interval: 1m
    input_series:
      - { series: 'redis_instance_info{job="larder", instance="a", role="master"}', values: 1+0x10 }
      - { series: 'redis_data_room_bytes{job="larder", instance="a", replid="x"}', values: 400e6+0x10 }
      - { series: 'redis_memory_max_bytes{job="larder", instance="a"}', values: 400e6+0x10 }
      - { series: 'redis_memory_used_bytes{job="larder", instance="a"}', values: 10e6+0x10 }
      - { series: 'redis_mem_not_counted_for_eviction_bytes{job="larder", instance="a"}', values: 0+0x10 }
      - { series: 'redis_instance_info{job="larder", instance="b", role="slave"}', values: 1+0x10 }
      - { series: 'redis_data_room_bytes{job="larder", instance="b", replid="x"}', values: 200e6+0x10 }
      - { series: 'redis_memory_max_bytes{job="larder", instance="b"}', values: 200e6+0x10 }
      - { series: 'redis_memory_used_bytes{job="larder", instance="b"}', values: 10e6+0x10 }
      - { series: 'redis_mem_not_counted_for_eviction_bytes{job="larder", instance="b"}', values: 0+0x10 }
      - { series: 'redis_instance_info{job="larder", instance="c", role="slave"}', values: 1+0x10 }
      - { series: 'redis_data_room_bytes{job="larder", instance="c", replid="x"}', values: 390e6+0x10 }
      - { series: 'redis_memory_max_bytes{job="larder", instance="c"}', values: 390e6+0x10 }
      - { series: 'redis_memory_used_bytes{job="larder", instance="c"}', values: 400e6+0x10 }
      - { series: 'redis_mem_not_counted_for_eviction_bytes{job="larder", instance="c"}', values: 0+0x10 }
      - { series: 'redis_instance_info{job="larder", instance="d", role="master"}', values: 1+0x10 }
      - { series: 'redis_data_room_bytes{job="larder", instance="d", replid="y"}', values: 900e6+0x10 }
      - { series: 'redis_memory_max_bytes{job="larder", instance="d"}', values: 0+0x10 }
      - { series: 'redis_memory_used_bytes{job="larder", instance="d"}', values: 300e6+0x10 }
      - { series: 'redis_mem_not_counted_for_eviction_bytes{job="larder", instance="d"}', values: 0+0x10 }
      - { series: 'redis_instance_info{job="larder", instance="e", role="slave"}', values: 1+0x10 }
      - { series: 'redis_data_room_bytes{job="larder", instance="e", replid="y"}', values: 200e6+0x10 }
      - { series: 'redis_memory_max_bytes{job="larder", instance="e"}', values: 200e6+0x10 }
      - { series: 'redis_memory_used_bytes{job="larder", instance="e"}', values: 300e6+0x10 }
      - { series: 'redis_mem_not_counted_for_eviction_bytes{job="larder", instance="e"}', values: 0+0x10 }
      - { series: 'redis_instance_info{job="larder", instance="f", role="slave"}', values: 1+0x10 }
      - { series: 'redis_data_room_bytes{job="larder", instance="f", replid="y"}', values: 350e6+0x10 }
      - { series: 'redis_memory_max_bytes{job="larder", instance="f"}', values: 350e6+0x10 }
      - { series: 'redis_memory_used_bytes{job="larder", instance="f"}', values: 300e6+0x10 }
      - { series: 'redis_mem_not_counted_for_eviction_bytes{job="larder", instance="f"}', values: 0+0x10 }
    alert_rule_test:
      - eval_time: 6m
        alertname: LarderReplicaTooSmall
        exp_alerts:
          - exp_labels: { severity: warning, job: larder, instance: b }
            exp_annotations:
              summary: Replica b has outgrown its maxmemory, or will when its primary fills up.
              description: Replicas do not evict, so it can run out of memory. `larder cluster status` names the sizes and the cure.
          - exp_labels: { severity: warning, job: larder, instance: e }
            exp_annotations:
              summary: Replica e has outgrown its maxmemory, or will when its primary fills up.
              description: Replicas do not evict, so it can run out of memory. `larder cluster status` names the sizes and the cure.

  - name: a link to another region is either down or lagging
    interval: 1m
    input_series:
      - { series: 'redis_region_link_down{job="larder", instance="a", region="us"}', values: 0+0x4 1+0x5 }
      - { series: 'redis_region_lag_seconds{job="larder", instance="a", region="us"}', values: 20+0x10 }
    alert_rule_test:
      - eval_time: 4m
        alertname: LarderRegionLagging
        exp_alerts:
          - exp_labels: { severity: warning, job: larder, instance: a, region: us }
            exp_annotations:
              summary: The writes of region us take more than 10 seconds to reach a.
              description: Check the network between the regions, and `larder geo status`.
      - eval_time: 8m
        alertname: LarderRegionLagging
      - eval_time: 8m
        alertname: LarderRegionLinkDown
        exp_alerts:
          - exp_labels: { severity: critical, job: larder, instance: a, region: us }
            exp_annotations:
              summary: The link of a with region us is down.
              description: Writes and invalidations do not travel. `larder geo status` names the cause.

  - name: a follower lapses, and another keeps resetting
    interval: 1m
    input_series:
      - { series: 'redis_followed_lapsed{job="larder", instance="a", source="pg/shop", db="0"}', values: 0+0x4 1+0x5 }
      - { series: 'redis_followed_resets_total{job="larder", instance="a", source="pg/shop", db="0"}', values: 1+0x4 2+1x5 }
    alert_rule_test:
      - eval_time: 4m
        alertname: LarderFollowerLapsed
      - eval_time: 4m
        alertname: LarderFollowerResetting
      - eval_time: 9m
        alertname: LarderFollowerLapsed
        exp_alerts:
          - exp_labels: { severity: warning, job: larder, source: pg/shop, db: "0" }
            exp_annotations:
              summary: No follower confirms pg/shop in larder.
              description: Its entries live only for cache-follow-bound, so the database gets more loads. Read the log of `larder follow`.
      - eval_time: 9m
        alertname: LarderFollowerResetting
        exp_alerts:
          - exp_labels: { severity: warning, job: larder, source: pg/shop, db: "0" }
            exp_annotations:
              summary: The entries of pg/shop in larder are dropped again and again.
              description: A follower keeps restarting, or two with the same name follow different databases. Read their logs.

  - name: the newest backup that any node knows of counts, and a cluster without backups raises no alert
    interval: 1m
    input_series:
      - { series: 'redis_backup_last_time_seconds{job="larder", instance="a"}', values: 1+0x1800 }
      - { series: 'redis_backup_last_time_seconds{job="larder", instance="b"}', values: 7200+0x1800 }
      - { series: 'redis_backup_last_time_seconds{job="larder-none", instance="c"}', values: 0+0x1800 }
    alert_rule_test:
      - eval_time: 27h
        alertname: LarderBackupOld
      - eval_time: 29h
        alertname: LarderBackupOld
        exp_alerts:
          - exp_labels: { severity: warning, job: larder }
            exp_annotations:
              summary: The last backup of larder is more than 26 hours old.
              description: The log of the timer or the CronJob shows why.

  - name: a schedule of backups that has never succeeded raises an alert
    interval: 1m
    input_series:
      - { series: 'redis_backup_last_time_seconds{job="larder", instance="a", backups="scheduled"}', values: 0+0x1800 }
      - { series: 'redis_backup_last_time_seconds{job="larder-works", instance="b", backups="scheduled"}', values: 0+0x1800 }
      - { series: 'redis_backup_last_time_seconds{job="larder-works", instance="c", backups="scheduled"}', values: 0+0x600 36000+0x1200 }
      - { series: 'redis_backup_last_time_seconds{job="larder-none", instance="d"}', values: 0+0x1800 }
    alert_rule_test:
      - eval_time: 25h
        alertname: LarderBackupMissing
      - eval_time: 27h
        alertname: LarderBackupMissing
        exp_alerts:
          - exp_labels: { severity: warning, job: larder }
            exp_annotations:
              summary: The scheduled backup of larder has never succeeded.
              description: Check that the timer or the CronJob is enabled, and read its log.

  - name: a certificate's last week is critical
    interval: 1m
    input_series:
      - { series: 'redis_tls_cert_expires_in_seconds{job="larder", instance="a", certificate="server"}', values: 518400+0x20 }
      - { series: 'redis_tls_cert_expires_in_seconds{job="larder", instance="b", certificate="server"}', values: 864000+0x20 }
    alert_rule_test:
      - eval_time: 15m
        alertname: LarderCertificateAboutToExpire
        exp_alerts:
          - exp_labels: { severity: critical, job: larder, instance: a, certificate: server }
            exp_annotations:
              summary: The server certificate of a expires in 6d 0h 0m 0s.

  - name: one node that is cut off does not count as the cluster being down
    interval: 1m
    input_series:
      - { series: 'redis_cluster_state{job="larder", instance="a"}', values: 0+0x10 }
      - { series: 'redis_cluster_state{job="larder", instance="b"}', values: 1+0x4 0+0x5 }
      - { series: 'redis_cluster_state{job="larder", instance="c"}', values: 1+0x10 }
    alert_rule_test:
      - eval_time: 4m
        alertname: LarderClusterDown
      - eval_time: 8m
        alertname: LarderClusterDown
        exp_alerts:
          - exp_labels: { severity: critical, job: larder }
            exp_annotations:
              summary: At least half of the nodes of larder refuse requests.
              description: "`larder cluster status` names the slots that are not served."

  - name: a shard is down when most nodes say so
    interval: 1m
    input_series:
      - { series: 'redis_cluster_verdict{job="larder", instance="a"}', values: 2+0x10 }
      - { series: 'redis_cluster_verdict{job="larder", instance="b"}', values: 1+0x4 2+0x5 }
      - { series: 'redis_cluster_verdict{job="larder", instance="c"}', values: 1+0x10 }
    alert_rule_test:
      - eval_time: 4m
        alertname: LarderShardDown
      - eval_time: 6m
        alertname: LarderShardDown
        exp_alerts:
          - exp_labels: { severity: critical, job: larder }
            exp_annotations:
              summary: A shard of larder is down.
              description: "`larder cluster status` names the shard, and its replicas' logs say why none takes over."

  - name: only the node that differs from the majority is named
    interval: 1m
    input_series:
      - { series: 'redis_definitions_digest{job="larder", instance="a", kind="users"}', values: 281474976710655x10 }
      - { series: 'redis_definitions_digest{job="larder", instance="b", kind="users"}', values: 281474976710655x10 }
      - { series: 'redis_definitions_digest{job="larder", instance="c", kind="users"}', values: 281474976710655x10 }
      - { series: 'redis_definitions_digest{job="larder", instance="d", kind="users"}', values: 7x10 }
      - { series: 'redis_definitions_digest{job="larder", instance="a", kind="options"}', values: 5x10 }
      - { series: 'redis_definitions_digest{job="larder", instance="d", kind="options"}', values: 5x10 }
    alert_rule_test:
      - eval_time: 9m
        alertname: LarderNodeDiffers
        exp_alerts:
          - exp_labels: { severity: warning, job: larder, instance: d, kind: users }
            exp_annotations:
              summary: "The users of d differ from those of the other nodes."
              description: "`larder cluster status` names what differs."

  - name: a proxy that all nodes miss raises one alert, and a short silence raises none
    interval: 15s
    input_series:
      - { series: 'redis_silent_proxies{job="larder", instance="a"}', values: 0 1 1 0x4 1x8 }
      - { series: 'redis_silent_proxies{job="larder", instance="b"}', values: 0 1 1 0x4 1x8 }
    alert_rule_test:
      - { eval_time: 90s, alertname: LarderProxySilent, exp_alerts: [] }
      - eval_time: 4m
        alertname: LarderProxySilent
        exp_alerts:
          - exp_labels: { job: larder, severity: critical }
            exp_annotations:
              summary: "A proxy of larder has fallen silent, so its applications may be cut off."
              description: "`larder cluster status` names it."
