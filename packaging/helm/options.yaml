# Made from the option table by `cargo test --test program chart::`.
bind: {"fileOnly":true}
port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
protected-mode: {"pattern":"yes|no|private"}
tcp-backlog: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","2147483647"]}
tcp-keepalive: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
timeout: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
unixsocket: {"fileOnly":true}
unixsocketperm: {"example":"700","fileOnly":true,"pattern":"0*[0-7]{1,3}"}
unixsocketgroup: {"fileOnly":true}
http-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
http-allowed-hosts: {}
maxclients: {"pattern":"-?[0-9]+","range":["1","4294967295"]}
bind-source-addr: {}
socket-mark-id: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","4294967295"]}
mptcp: {"fileOnly":true,"pattern":"yes|no"}
repl-mptcp: {"fileOnly":true,"pattern":"yes|no"}
rdma-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
rdma-bind: {}
rdma-rx-size: {"fileOnly":true,"pattern":"-?[0-9]+","range":["65536","16777216"]}
rdma-completion-vector: {"fileOnly":true,"pattern":"-?[0-9]+","range":["-1","1024"]}
max-new-connections-per-cycle: {"pattern":"-?[0-9]+","range":["1","1000"]}
max-new-tls-connections-per-cycle: {"pattern":"-?[0-9]+","range":["1","1000"]}
tls-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
tls-cluster: {"fileOnly":true,"pattern":"yes|no"}
tls-replication: {"pattern":"yes|no"}
tls-verify-hostname: {"pattern":"yes|no"}
tls-auth-clients: {"pattern":"no|yes|optional"}
tls-auth-clients-user: {"pattern":"off|cn|uri"}
tls-prefer-server-ciphers: {"pattern":"yes|no"}
tls-session-caching: {"pattern":"yes|no"}
tls-session-cache-size: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
tls-session-cache-timeout: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
tls-cert-file: {}
tls-auto-reload-interval: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
tls-key-file: {}
tls-key-file-pass: {"fileOnly":true}
tls-client-cert-file: {}
tls-client-key-file: {}
tls-client-key-file-pass: {"fileOnly":true}
tls-dh-params-file: {}
tls-ca-cert-file: {}
tls-ca-cert-dir: {}
tls-protocols: {}
tls-ciphers: {}
tls-ciphersuites: {}
cache-follow-bound: {"pattern":"-?[0-9]+","range":["100","3600000"]}
cache-tags: {"pattern":"yes|no"}
maxmemory: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?|[1-9][0-9]?%|100%"}
maxmemory-policy: {"pattern":"volatile-lru|volatile-lfu|volatile-random|volatile-ttl|allkeys-lru|allkeys-lfu|allkeys-random|noeviction|allkeys-adaptive|volatile-adaptive|allkeys-s3fifo|volatile-s3fifo"}
key-groups: {"example":"'jobs prefix=bull: db=0 keep', without quotes or a * within a prefix, and not with both keep and evict","pattern":" *([-_.a-z0-9]+(( +keep(=[1-9][0-9]?%)?)*( +(prefix=[*]?([^ *\"'%]|%[0-9a-f]{2})+|db=0*(25[0-5]|2[0-4][0-9]|1?[0-9]{1,2}))( +keep(=[1-9][0-9]?%)?)*)+|( +(prefix=[*]?([^ *\"'%]|%[0-9a-f]{2})+|db=0*(25[0-5]|2[0-4][0-9]|1?[0-9]{1,2})))+ +evict)( +|$))*"}
keep-sessions-and-jobs: {"pattern":"yes|no"}
key-history: {"pattern":"yes|no"}
maxmemory-samples: {"pattern":"-?[0-9]+","range":["1","2147483647"]}
maxmemory-eviction-tenacity: {"pattern":"-?[0-9]+","range":["0","100"]}
maxmemory-clients: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?|[0-9]{1,2}%|100%"}
memory-headroom: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?|[0-9]{1,2}%|100%"}
snapshot-memory-limit: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?|[0-9]{1,2}%|100%"}
lfu-log-factor: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
lfu-decay-time: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
active-expire-effort: {"pattern":"-?[0-9]+","range":["1","10"]}
lazyfree-lazy-eviction: {"pattern":"yes|no"}
lazyfree-lazy-expire: {"pattern":"yes|no"}
lazyfree-lazy-server-del: {"pattern":"yes|no"}
lazyfree-lazy-user-del: {"pattern":"yes|no"}
lazyfree-lazy-user-flush: {"pattern":"yes|no"}
hash-max-ziplist-entries: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
hash-max-listpack-entries: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
hash-max-ziplist-value: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["0","9223372036854775807"]}
hash-max-listpack-value: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["0","9223372036854775807"]}
list-max-ziplist-size: {"pattern":"-?[0-9]+","range":["-2147483648","2147483647"]}
list-max-listpack-size: {"pattern":"-?[0-9]+","range":["-2147483648","2147483647"]}
list-compress-depth: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
set-max-intset-entries: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
set-max-listpack-entries: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
set-max-listpack-value: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
zset-max-ziplist-entries: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
zset-max-listpack-entries: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
zset-max-ziplist-value: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["0","9223372036854775807"]}
zset-max-listpack-value: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["0","9223372036854775807"]}
hll-sparse-max-bytes: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["0","9223372036854775807"]}
stream-node-max-bytes: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["0","9223372036854775807"]}
stream-node-max-entries: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
activerehashing: {"pattern":"yes|no"}
value-compression: {"pattern":"no|zstd|lz4"}
value-compression-min-size: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["64","61440"]}
storage-provider: {"example":"'flash /tier'","fileOnly":true,"pattern":"none|flash .+"}
maxstorage: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["0","9223372036854775807"]}
storage-spill-all: {"pattern":"yes|no"}
activedefrag: {"pattern":"yes|no"}
active-defrag-ignore-bytes: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["1","9223372036854775807"]}
active-defrag-threshold-lower: {"pattern":"-?[0-9]+","range":["0","1000"]}
active-defrag-threshold-upper: {"pattern":"-?[0-9]+","range":["0","1000"]}
active-defrag-cycle-min: {"pattern":"-?[0-9]+","range":["1","99"]}
active-defrag-cycle-max: {"pattern":"-?[0-9]+","range":["1","99"]}
active-defrag-cycle-us: {"pattern":"-?[0-9]+","range":["0","100000"]}
active-defrag-max-scan-fields: {"pattern":"-?[0-9]+","range":["1","9223372036854775807"]}
jemalloc-bg-thread: {"pattern":"yes|no"}
client-query-buffer-limit: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["1048576","9223372036854775807"]}
proto-max-bulk-len: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["1048576","9223372036854775807"]}
client-output-buffer-limit: {"example":"'pubsub 32mb 8mb 60'","pattern":" *((normal|replica|slave|pubsub) [0-9]+[kmg]?b? [0-9]+[kmg]?b? [0-9]+( +|$))*"}
requirepass: {"fileOnly":true}
aclfile: {"fileOnly":true}
acl-pubsub-default: {"pattern":"allchannels|resetchannels"}
acl-filter-listings: {"pattern":"yes|no"}
stored-settings: {"fileOnly":true,"pattern":"compare|require|trust|ignore"}
profile-revision: {}
settings-file: {"fileOnly":true}
acllog-max-len: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
user-limits: {"example":"'shop max-rate=5000'","fileOnly":true,"pattern":" *([^ =]+( +max-(connections|rate)=[0-9]+)+( +|$))*"}
databases: {"fileOnly":true,"pattern":"-?[0-9]+","range":["1","256"]}
enable-protected-configs: {"fileOnly":true,"pattern":"no|yes|local"}
enable-debug-command: {"fileOnly":true,"pattern":"no|yes|local"}
enable-module-command: {"fileOnly":true,"pattern":"no|yes|local"}
notify-keyspace-events: {"example":"KEA or Ex","pattern":"(?-i)[Ag$lshzxeKEtmdn]*"}
tracking-table-max-keys: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
commandlog-execution-slower-than: {"pattern":"-?[0-9]+","range":["-1","9223372036854775807"]}
slowlog-log-slower-than: {"pattern":"-?[0-9]+","range":["-1","9223372036854775807"]}
commandlog-slow-execution-max-len: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
slowlog-max-len: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
commandlog-request-larger-than: {"pattern":"-?[0-9]+","range":["-1","9223372036854775807"]}
commandlog-large-request-max-len: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
commandlog-reply-larger-than: {"pattern":"-?[0-9]+","range":["-1","9223372036854775807"]}
commandlog-large-reply-max-len: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
latency-monitor-threshold: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
latency-tracking: {"pattern":"yes|no"}
latency-tracking-info-percentiles: {"example":"'50 99 99.9'","pattern":" *(([0-9]{0,2}([.][0-9]*)?|100([.]0*)?)( +|$))*"}
lua-time-limit: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
busy-reply-threshold: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
module-dialect: {"pattern":"auto|redis|valkey"}
search-default-dialect: {"pattern":"-?[0-9]+","range":["1","4"]}
search-timeout: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
script-time-limit: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
script-memory-limit: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["0","9223372036854775807"]}
lua-enable-insecure-api: {"fileOnly":true,"pattern":"yes|no"}
lua-enable-deprecated-api: {"fileOnly":true,"pattern":"yes|no"}
hello-redis-version: {"pattern":"7.4.0|8.0.0|8.2.0|8.4.0|7.4|8.0|8.2|8.4"}
info-redis-version: {"pattern":"7.4.0|8.0.0|8.2.0|8.4.0|7.4|8.0|8.2|8.4"}
extended-redis-compatibility: {"pattern":"yes|no"}
availability-zone: {}
hide-user-data-from-log: {"pattern":"yes|no"}
sanitize-dump-payload: {"pattern":"no|yes|clients"}
client-default-resp: {"fileOnly":true,"pattern":"-?[0-9]+","range":["2","3"]}
import-mode: {"pattern":"yes|no"}
debug-context: {}
req-res-logfile: {"fileOnly":true}
close-on-replica-write: {"pattern":"yes|no"}
prefetch-batch-max-size: {"pattern":"-?[0-9]+","range":["0","128"]}
events-per-io-thread: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
min-string-size-avoid-copy-reply: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
min-string-size-avoid-copy-reply-threaded: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
min-io-threads-avoid-copy-reply: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
loading-process-events-interval-bytes: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["1024","2147483647"]}
server-threads: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","1024"]}
workers: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","1024"]}
offload-long-requests: {"fileOnly":true,"pattern":"auto|yes|no|all"}
spread-connections: {"pattern":"yes|no"}
shuffle-connections: {"pattern":"yes|no"}
huge-pages: {"fileOnly":true,"pattern":"yes|no"}
io-uring: {"fileOnly":true,"pattern":"yes|no"}
io-threads: {"fileOnly":true,"pattern":"-?[0-9]+","range":["1","256"]}
io-threads-do-reads: {"fileOnly":true,"pattern":"yes|no"}
io-threads-always-active: {"pattern":"yes|no"}
hash-seed: {"fileOnly":true}
hz: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
dynamic-hz: {"pattern":"yes|no"}
loglevel: {"pattern":"debug|verbose|notice|warning|nothing"}
logfile: {"fileOnly":true}
log-format: {"pattern":"legacy|logfmt|json"}
log-timestamp-format: {"pattern":"legacy|iso8601|milliseconds"}
syslog-enabled: {"fileOnly":true,"pattern":"yes|no"}
syslog-ident: {"fileOnly":true}
syslog-facility: {"fileOnly":true,"pattern":"user|local0|local1|local2|local3|local4|local5|local6|local7"}
pidfile: {"fileOnly":true}
daemonize: {"fileOnly":true,"pattern":"yes|no"}
supervised: {"fileOnly":true,"pattern":"upstart|systemd|auto|no"}
shutdown-timeout: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
shutdown-on-sigint: {"pattern":"((default|save|nosave|now|force|safe|failover)( |$))+"}
shutdown-on-sigterm: {"pattern":"((default|save|nosave|now|force|safe|failover)( |$))+"}
always-show-logo: {"fileOnly":true,"pattern":"yes|no"}
set-proc-title: {"fileOnly":true,"pattern":"yes|no"}
proc-title-template: {}
locale-collate: {}
oom-score-adj: {"pattern":"no|yes|relative|absolute"}
oom-score-adj-values: {"example":"'0 200 800'","pattern":"(-?(1?[0-9]{1,3}|2000)( |$)){3}"}
disable-thp: {"fileOnly":true,"pattern":"yes|no"}
crash-log-enabled: {"pattern":"yes|no"}
crash-memcheck-enabled: {"pattern":"yes|no"}
use-exit-on-panic: {"pattern":"yes|no"}
enable-debug-assert: {"fileOnly":true,"pattern":"yes|no"}
propagation-error-behavior: {"pattern":"ignore|panic|panic-on-replicas"}
watchdog-period: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
ignore-warnings: {}
server-cpulist: {"fileOnly":true}
server_cpulist: {"fileOnly":true}
bio-cpulist: {"fileOnly":true}
bio_cpulist: {"fileOnly":true}
aof-rewrite-cpulist: {"fileOnly":true}
aof_rewrite_cpulist: {"fileOnly":true}
bgsave-cpulist: {"fileOnly":true}
bgsave_cpulist: {"fileOnly":true}
dir: {"fileOnly":true}
save: {"example":"'3600 1 300 100'","pattern":" *([1-9][0-9]* [0-9]+( +|$))*"}
appendonly: {"pattern":"yes|no"}
appendfsync: {"pattern":"everysec|always|no"}
appendfilename: {"example":"'name', without a folder","fileOnly":true,"pattern":"[^/]*"}
appenddirname: {"example":"'name', without a folder","fileOnly":true,"pattern":"[^/]*"}
dbfilename: {"example":"'name', without a folder","fileOnly":true,"pattern":"[^/]*"}
rdbchecksum: {"fileOnly":true,"pattern":"yes|no"}
rdbcompression: {"pattern":"yes|no|lzf"}
rdb-field-ttl-format: {"pattern":"auto|redis|valkey"}
rdb-version-check: {"pattern":"strict|relaxed"}
rdb-del-sync-files: {"pattern":"yes|no"}
rdb-save-incremental-fsync: {"pattern":"yes|no"}
rdb-key-save-delay: {"pattern":"-?[0-9]+","range":["-2147483648","2147483647"]}
key-load-delay: {"pattern":"-?[0-9]+","range":["-2147483648","2147483647"]}
stop-writes-on-bgsave-error: {"pattern":"yes|no"}
no-appendfsync-on-rewrite: {"pattern":"yes|no"}
auto-aof-rewrite-percentage: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
auto-aof-rewrite-min-size: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["0","9223372036854775807"]}
aof-rewrite-incremental-fsync: {"pattern":"yes|no"}
aof-load-truncated: {"pattern":"yes|no"}
aof-use-rdb-preamble: {"pattern":"yes|no"}
aof-timestamp-enabled: {"pattern":"yes|no"}
aof-checksum-enabled: {"fileOnly":true,"pattern":"yes|no"}
aof-rely-on-replicas: {"pattern":"yes|no"}
aof-disable-auto-gc: {"pattern":"yes|no"}
slaveof: {"fileOnly":true}
replicaof: {"fileOnly":true}
primaryauth: {"fileOnly":true}
masterauth: {"fileOnly":true}
primaryuser: {}
masteruser: {}
slave-serve-stale-data: {"pattern":"yes|no"}
replica-serve-stale-data: {"pattern":"yes|no"}
slave-read-only: {"pattern":"yes|no"}
replica-read-only: {"pattern":"yes|no"}
slave-lazy-flush: {"pattern":"yes|no"}
replica-lazy-flush: {"pattern":"yes|no"}
slave-ignore-maxmemory: {"pattern":"yes|no"}
replica-ignore-maxmemory: {"pattern":"yes|no"}
replica-ignore-disk-write-errors: {"pattern":"yes|no"}
replica-announced: {"pattern":"yes|no"}
slave-announce-ip: {"fileOnly":true}
replica-announce-ip: {"fileOnly":true}
slave-announce-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
replica-announce-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
slave-priority: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
replica-priority: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
repl-disable-tcp-nodelay: {"pattern":"yes|no"}
repl-diskless-sync: {"pattern":"yes|no"}
repl-diskless-sync-delay: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
repl-diskless-sync-max-replicas: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
repl-diskless-load: {"pattern":"disabled|on-empty-db|swapdb|flush-before-load|flushdb"}
repl-compression: {"pattern":"no|yes|lz4|zstd|0"}
dual-channel-replication-enabled: {"pattern":"yes|no"}
repl-timeout: {"pattern":"-?[0-9]+","range":["1","2147483647"]}
repl-ping-slave-period: {"pattern":"-?[0-9]+","range":["1","2147483647"]}
repl-ping-replica-period: {"pattern":"-?[0-9]+","range":["1","2147483647"]}
repl-backlog-size: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["1","9223372036854775807"]}
repl-changed-keys: {"pattern":"-?[0-9]+","range":["0","1073741824"]}
repl-pace-writes: {"pattern":"yes|no"}
repl-throttle-writes: {"pattern":"yes|no"}
repl-backlog-ttl: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
min-slaves-to-write: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
min-replicas-to-write: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
min-slaves-max-lag: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
min-replicas-max-lag: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
cluster-enabled: {"fileOnly":true,"pattern":"yes|no"}
cluster-databases: {"fileOnly":true,"pattern":"-?[0-9]+","range":["1","16"]}
cluster-config-file: {"fileOnly":true}
cluster-config-save-behavior: {"pattern":"sync|best-effort"}
cluster-message-gossip-perc: {"pattern":"-?[0-9]+","range":["1","100"]}
cluster-node-timeout: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
cluster-ping-interval: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
cluster-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
cluster-require-full-coverage: {"pattern":"yes|no"}
cluster-slave-no-failover: {"pattern":"yes|no"}
cluster-replica-no-failover: {"pattern":"yes|no"}
cluster-slave-validity-factor: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
cluster-replica-validity-factor: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
cluster-allow-replica-migration: {"pattern":"yes|no"}
cluster-migration-barrier: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
cluster-balance: {"pattern":"yes|no"}
cluster-balance-delay: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
cluster-witness: {"pattern":"yes|no"}
no-loss-copies: {"pattern":"-?[0-9]+","range":["1","2147483647"]}
cluster-seeds: {}
cluster-secret: {"fileOnly":true}
cluster-require-secret: {"pattern":"auto|yes|no"}
cluster-allow-reads-when-down: {"pattern":"yes|no"}
cluster-allow-pubsubshard-when-down: {"pattern":"yes|no"}
cluster-link-sendbuf-limit: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["0","18446744073709551615"]}
cluster-announce-ip: {"fileOnly":true}
cluster-announce-client-ipv4: {"fileOnly":true}
cluster-announce-client-ipv6: {"fileOnly":true}
cluster-announce-client-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
cluster-announce-client-tls-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
cluster-announce-hostname: {"fileOnly":true}
cluster-announce-human-nodename: {"fileOnly":true}
cluster-announce-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
cluster-announce-tls-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
cluster-announce-bus-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
cluster-preferred-endpoint-type: {"pattern":"ip|hostname|unknown-endpoint"}
cluster-blacklist-ttl: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
cluster-slot-stats-enabled: {"pattern":"yes|no|cpu|net|cpu net|net cpu"}
cluster-restart-wait: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
cluster-end-busy-scripts: {"pattern":"yes|no"}
cluster-manual-failover-timeout: {"pattern":"-?[0-9]+","range":["1","2147483647"]}
slot-migration-max-failover-repl-bytes: {"pattern":"-?[0-9]+","range":["-1","9223372036854775807"]}
cluster-slot-migration-log-max-len: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
forward-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
forward-tls-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
forward-timeout: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
forward-follow-primary: {"pattern":"yes|no"}
forward-check-interval: {"pattern":"-?[0-9]+","range":["500","60000"]}
forward-close-on-unknown: {"pattern":"yes|no"}
forward-split-transactions: {"pattern":"yes|no"}
forward-rename-across-slots: {"pattern":"yes|no"}
reader-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
reader-tls-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
sentinel-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
sentinel-tls-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
forward-announce-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
forward-announce-tls-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
reader-announce-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
reader-announce-tls-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
sentinel-announce-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
sentinel-announce-tls-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
sentinel-names: {}
sentinel-anonymous: {"pattern":"yes|no"}
memcached-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
memcached-tls-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
memcached-announce-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
memcached-announce-tls-port: {"fileOnly":true,"pattern":"-?[0-9]+","range":["0","65535"]}
memcached-unixsocket: {"fileOnly":true}
memcached-item-size-max: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["1024","1073741824"]}
memcached-evict-items: {"pattern":"yes|no"}
memcached-protocol: {"fileOnly":true,"pattern":"auto|ascii|binary"}
memcached-enable-shutdown: {"fileOnly":true,"pattern":"yes|no"}
region-config-file: {"fileOnly":true}
region-user: {}
region-auth: {"fileOnly":true}
tls-regions: {"pattern":"yes|no"}
tls-region-ca: {}
region-tombstone-margin: {"pattern":"-?[0-9]+","range":["1","86400"]}
bf.bloom-fp-rate: {"example":"0.01","pattern":"0*[.]0*[1-9][0-9]*|[0-9.]+e-[0-9]+"}
bf-error-rate: {"example":"0.01","pattern":"0*[.]0*[1-9][0-9]*|[0-9.]+e-[0-9]+"}
bf.bloom-capacity: {"pattern":"-?[0-9]+","range":["1","9223372036854775807"]}
bf-initial-size: {"pattern":"-?[0-9]+","range":["1","9223372036854775807"]}
bf.bloom-expansion: {"pattern":"-?[0-9]+","range":["0","32768"]}
bf-expansion-factor: {"pattern":"-?[0-9]+","range":["0","32768"]}
bf.bloom-memory-usage-limit: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["0","9223372036854775807"]}
aof-load-corrupt-tail-max-size: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["0","9223372036854775807"]}
array-slice-size: {"pattern":"-?[0-9]+","range":["256","65536"]}
array-sparse-kmax: {"pattern":"-?[0-9]+","range":["0","256"]}
array-sparse-kmin: {"pattern":"-?[0-9]+","range":["0","256"]}
backupdirname: {"fileOnly":true}
backup-sealed-ttl: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
cluster-bus-port-protected-mode: {"pattern":"yes|no"}
cluster-compatibility-sample-ratio: {"pattern":"-?[0-9]+","range":["0","100"]}
cluster-slot-migration-handoff-max-lag-bytes: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["0","9223372036854775807"]}
cluster-slot-migration-write-pause-timeout: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
cluster-slot-migration-sync-buffer-drain-timeout: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
cluster-slot-migration-max-archived-tasks: {"pattern":"-?[0-9]+","range":["1","2147483647"]}
hash-min-template-entries: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
hash-max-template-entries: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
hash-rdb-load-min-template-entries: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
hash-rdb-load-max-template-entries: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
hash-rdb-load-template-disassembly-threshold: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
key-memory-histograms: {"pattern":"yes|no"}
lazyexpire-nested-arbitrary-keys: {"pattern":"yes|no"}
lookahead: {"pattern":"-?[0-9]+","range":["1","2147483647"]}
off-cpu-tracking: {"pattern":"yes|no"}
preload-file: {"fileOnly":true}
repl-compression-max-latency: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
repl-rdb-channel: {"pattern":"yes|no"}
replica-full-sync-buffer-limit: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["0","9223372036854775807"]}
slowlog-entry-max-argc: {"pattern":"-?[0-9]+","range":["2","2147483647"]}
slowlog-entry-max-string-len: {"pattern":"-?[0-9]+","range":["1","9223372036854775807"]}
stream-idmp-duration: {"pattern":"-?[0-9]+","range":["1","86400"]}
stream-idmp-maxsize: {"pattern":"-?[0-9]+","range":["1","10000"]}
tls-expected-peer-name: {}
tls-groups: {}
vset-force-single-threaded-execution: {"pattern":"yes|no"}
forkless-infrastructure-enabled: {"pattern":"yes|no"}
forkless-policy: {}
bgsave-default-method: {"pattern":"fork|forkless"}
hotkeys-top-k: {"pattern":"-?[0-9]+","range":["0","1000"]}
hotkeys-sampling-percentage: {"pattern":"-?[0-9]+","range":["1","100"]}
hotkeys-window-seconds: {"pattern":"-?[0-9]+","range":["1","300"]}
repl-throttling-enabled: {"pattern":"yes|no"}
priority-preemptive-poll-interval-us: {"pattern":"-?[0-9]+","range":["0","2147483647"]}
priority-subnets: {}
cluster-replica-priority: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
maxmemory-scripts: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?|[0-9]{1,2}%|100%"}
tls-alt-cert-file: {}
tls-alt-key-file: {}
tls-alt-key-file-pass: {"fileOnly":true}
active-replica: {"pattern":"yes|no"}
multi-master: {"pattern":"yes|no"}
multi-master-no-forward: {"pattern":"yes|no"}
replica-quorum: {"pattern":"-?[0-9]+","range":["-1","2147483647"]}
allow-write-during-load: {"pattern":"yes|no"}
enable-keydb-fastsync: {"pattern":"yes|no"}
repl-backlog-disk-reserve: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["0","9223372036854775807"]}
force-backlog-disk-reserve: {"pattern":"yes|no"}
storage-provider-options: {}
storage-cache-mode: {"pattern":"writethrough|writeback"}
storage-flush-period: {"pattern":"-?[0-9]+","range":["1","10000"]}
flash-disable-key-cache: {"pattern":"yes|no"}
delete-on-evict: {"pattern":"yes|no"}
db-s3-object: {}
server-thread-affinity: {}
active-client-balancing: {"pattern":"yes|no"}
min-clients-per-thread: {"pattern":"-?[0-9]+","range":["0","400"]}
replica-weighting-factor: {"pattern":"-?[0-9]+","range":["1","2147483647"]}
maxclients-reserved: {"pattern":"-?[0-9]+","range":["0","100"]}
overload-protect-percent: {"pattern":"-?[0-9]+","range":["0","200"]}
force-eviction-percent: {"pattern":"-?[0-9]+","range":["0","100"]}
soft-shutdown: {"pattern":"yes|no"}
tls-rotation: {"pattern":"yes|no"}
max-rand-count: {"pattern":"-?[0-9]+","range":["0","9223372036854775807"]}
enable-motd: {"pattern":"yes|no"}
use-fork: {"pattern":"yes|no"}
time-thread-priority: {"pattern":"yes|no"}
prefetch-enabled: {"pattern":"yes|no"}
allow-rdb-resize-op: {"pattern":"yes|no"}
enable-async-commands: {"pattern":"yes|no"}
enable-async-rehash: {"pattern":"yes|no"}
multithread-load-enabled: {"pattern":"yes|no"}
max-snapshot-slip: {"pattern":"-?[0-9]+","range":["0","5000"]}
semi-ordered-set-bucket-size: {"pattern":"-?[0-9]+","range":["0","1024"]}
loading-process-events-interval-keys: {"example":"512mb or 1gb","pattern":"[0-9]+[kmg]?b?","range":["0","9223372036854775807"]}
