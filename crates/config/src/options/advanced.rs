//! Rows: the process, its log, signals, threads and debugging. They must never know the process itself.

use super::super::values::{LogFormat, LogLevel, LogTime, OomScoreAdj, Supervision};
use super::{INT, Kind, Row};

const SYSLOG: &str = "the log goes only to standard output or 'logfile'";
const CPULIST: &str = "threads are not bound to cores";
const PANIC: &str = "a failure is reported in the log and the process ends";
const SIGNALS: &[&str] = &["default", "save", "nosave", "now", "force", "safe", "failover"];

pub(super) static ROWS: &[Row] = &[
    Row::new(
        "workers",
        Kind::Integer(0, 1024),
        "0",
        "Threads that serve clients; 0 = one for each core.",
    )
    .alias("server-threads")
    .immutable(),
    Row::new(
        "offload-long-requests",
        Kind::Choice(&["auto", "yes", "no", "all"]),
        "auto",
        "Runs long requests on other threads, so that short ones overtake them. auto = unless workers is 1; all treats every request as long, for tests.",
    )
    .immutable()
    .internal(),
    Row::new(
        "spread-connections",
        Kind::Bool,
        "no",
        "Spreads connections over all workers from the start, not only when a core is fully busy.",
    )
    .internal(),
    Row::new(
        "shuffle-connections",
        Kind::Bool,
        "no",
        "Keeps moving connections between the serving workers, for tests.",
    )
    .hidden()
    .internal(),
    Row::new(
        "huge-pages",
        Kind::Bool,
        "yes",
        "Keeps the data in huge pages, where the system has them. Values above 64 KiB, and caches with a maxmemory of up to 128mb, always get small pages.",
    )
    .immutable(),
    Row::new("io-uring", Kind::Bool, "yes", "Reads and writes many connections with one system call, where the system allows io_uring.").immutable(),
Row::new("io-threads",  Kind::Integer(1, 256), "1", "Threads for reading and writing.")
        .immutable()
        .harmless("'workers' says how many threads run"),
    Row::new("io-threads-do-reads", Kind::Bool, "no", "Whether I/O threads also read requests.")
        .immutable()
        .harmless("every worker reads and writes"),
    Row::new(
        "io-threads-always-active",
        Kind::Bool,
        "no",
        "Whether I/O threads also run without load.",
    )
    .hidden()
    .harmless("'spread-connections' says whether all workers serve from the start"),
    Row::new("hash-seed", Kind::Secret, "", "Makes cursors of SCAN valid on other servers.")
        .immutable()
        .later("each process draws its own seed"),
    Row::new(
        "hz",
        Kind::Integer(0, INT),
        "10",
        "Runs of background tasks per second, clamped to between 1 and 500.",
    ),
    Row::new("dynamic-hz", Kind::Bool, "yes", "Raises hz with the number of clients.")
        .harmless("background work is shared by the workers and follows the load"),
    Row::new("loglevel", Kind::Choice(LogLevel::NAMES), "notice", "Verbosity of the log."),
    Row::new("logfile", Kind::Text, "", "File for the log; empty = standard output.").immutable(),
    Row::new("log-format", Kind::Choice(LogFormat::NAMES), "legacy", "Form of a log line."),
    Row::new(
        "log-timestamp-format",
        Kind::Choice(LogTime::NAMES),
        "legacy",
        "Form of the time in a log line.",
    ),
    Row::new("syslog-enabled", Kind::Bool, "no", "Log to the system log.")
        .immutable()
        .harmless(SYSLOG),
    Row::new("syslog-ident", Kind::Text, "larder", "Name in the system log.")
        .immutable()
        .harmless(SYSLOG),
    Row::new(
        "syslog-facility",
        Kind::Choice(&[
            "user", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7",
        ]),
        "local0",
        "Facility in the system log.",
    )
    .immutable()
    .harmless(SYSLOG),
    Row::new(
        "pidfile",
        Kind::Text,
        "",
        "File for the process ID. With daemonize yes, empty means /var/run/redis.pid.",
    )
    .immutable(),
    Row::new("daemonize", Kind::Bool, "no", "Run in the background.").immutable(),
    Row::new(
        "supervised",
        Kind::Choice(Supervision::NAMES),
        "no",
        "Notifies systemd (Type=notify) when the server is ready and when it shuts down.",
    )
    .immutable(),
    Row::new(
        "shutdown-timeout",
        Kind::Integer(0, INT),
        "10",
        "Seconds a shutdown waits for replicas.",
    ),
    Row::new(
        "shutdown-on-sigint",
        Kind::Words(SIGNALS),
        "default",
        "The SHUTDOWN options that SIGINT uses.",
    ),
    Row::new(
        "shutdown-on-sigterm",
        Kind::Words(SIGNALS),
        "default",
        "The SHUTDOWN options that SIGTERM uses.",
    ),
    Row::new("always-show-logo", Kind::Bool, "no", "Prints the logo at start-up.")
        .immutable()
        .harmless("there is no logo"),
    Row::new("set-proc-title", Kind::Bool, "yes", "Shows the state in the title of the process.")
        .immutable()
        .harmless("the process title is never changed"),
    Row::new(
        "proc-title-template",
        Kind::Title,
        "{title} {listen-addr} {server-mode}",
        "Title of the process.",
    )
    .harmless("the process title is never changed"),
    Row::new("locale-collate", Kind::Text, "", "Locale for comparing strings in SORT ALPHA.")
        .later("strings are compared byte by byte")
        .inert(&["C", "POSIX"]),
    Row::new(
        "oom-score-adj",
        Kind::Choice(OomScoreAdj::NAMES),
        "no",
        "Whether the server sets its score for the kernel's OOM killer.",
    ),
    Row::new(
        "oom-score-adj-values",
        Kind::OomScores,
        "0 200 800",
        "OOM scores for a primary, a replica and a child process. The third is unused, because saves do not fork.",
    ),
    Row::new("disable-thp", Kind::Bool, "yes", "Turns huge pages off for this process.")
        .immutable()
        .harmless("without a forked child huge pages do no harm"),
    Row::new("crash-log-enabled", Kind::Bool, "yes", "Report after a crash.").harmless(PANIC),
    Row::new("crash-memcheck-enabled", Kind::Bool, "yes", "Memory test after a crash.")
        .harmless(PANIC),
    Row::new("use-exit-on-panic", Kind::Bool, "no", "Exit without a core file.")
        .hidden()
        .harmless(PANIC),
    Row::new("enable-debug-assert", Kind::Bool, "no", "More checks while running.")
        .immutable()
        .hidden()
        .harmless("checks are chosen when the program is built"),
    Row::new(
        "propagation-error-behavior",
        Kind::Choice(&["ignore", "panic", "panic-on-replicas"]),
        "ignore",
        "What a failed replicated command does.",
    )
    .harmless("a replica drops the link and takes a full sync"),
    Row::new(
        "watchdog-period",
        Kind::Integer(0, INT),
        "0",
        "Milliseconds after which a stuck server reports itself.",
    )
    .hidden()
    .harmless("there is no watchdog"),
    Row::new("ignore-warnings", Kind::Text, "", "Start-up warnings to suppress.")
        .harmless("Larder has none of the warnings that it suppresses"),
    Row::new("server_cpulist", Kind::Text, "", "Cores for the serving threads.")
        .alias("server-cpulist")
        .immutable()
        .harmless(CPULIST),
    Row::new("bio_cpulist", Kind::Text, "", "Cores for background threads.")
        .alias("bio-cpulist")
        .immutable()
        .harmless(CPULIST),
    Row::new("aof_rewrite_cpulist", Kind::Text, "", "Cores for rewriting the append-only file.")
        .alias("aof-rewrite-cpulist")
        .immutable()
        .harmless(CPULIST),
    Row::new("bgsave_cpulist", Kind::Text, "", "Cores for saving.")
        .alias("bgsave-cpulist")
        .immutable()
        .harmless(CPULIST),
    Row::new(
        "dir",
        Kind::Text,
        ".",
        "Directory of the data files. CONFIG GET shows it as it was given.",
    )
    .protected(),
];
