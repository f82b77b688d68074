//! Translates memcached's flags into the options of the server.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use larder_server::observe::memcached::log_level_of;
use larder_server::server::password_file::PasswordFile;

use super::{Arguments, Other};

/// The options of `-o` that tune what Larder does not have, by their beginnings and without `no_`.
const WITHOUT_EFFECT: &[&str] = &[
    "maxconns_fast",
    "hash",
    "tail_repair_time",
    "lru_",
    "hot_",
    "warm_",
    "temporary_ttl",
    "slab_",
    "read_buf_mem_limit",
    "resp_obj_mem_limit",
    "watcher_logbuf_size",
    "worker_logbuf_size",
    "track_sizes",
    "modern",
    "chunked_items",
    "inline_ascii_resp",
    "drop_privileges",
    "relaxed_privileges",
    "ssl_wbuf_size",
    "ssl_kernel_tls",
    // The storage tier derives its segments, threads and compaction from its size.
    "ext_page_size",
    "ext_wbuf_size",
    "ext_threads",
    "ext_io_depth",
    "ext_item_",
    "ext_low_ttl",
    "ext_drop_",
    "ext_recache_rate",
    "ext_compact_under",
    "ext_max_",
];

/// The server's options so far, the flags that have no effect, and what else the user should know.
#[derive(Default)]
struct Options {
    words: Vec<String>,
    unused: Vec<String>,
    notices: Vec<String>,
}

/// What memcached's flags mean to the server.
pub struct Translation {
    /// The server's arguments.
    pub words: Vec<String>,
    /// What to tell the user.
    pub notices: Vec<String>,
    /// The file that the users come from.
    pub password_file: Option<PasswordFile>,
}

/// Translates the flags, or says why they cannot be followed.
pub fn translate(arguments: &Arguments) -> Result<Translation, String> {
    if arguments.udp_port != 0 {
        return Err("-U: Larder has no UDP. A forged sender address turns such a port into an amplifier for attacks, and \
                    memcached has had it off by default since 1.5.6. Remove the flag, or give -U 0."
            .to_owned());
    }
    let mut options = Options::default();
    options.note_other(&arguments.other)?;
    options.add_cache(arguments);
    options.add_process(arguments)?;
    options.add_listeners(arguments)?;
    options.add_extended(arguments)?;
    let password_file = options.add_users(arguments)?;
    options.words.extend(arguments.server.iter().cloned());
    let notice = |flag: &String| format!("{flag} has no effect in Larder.");
    let notices = options.unused.iter().map(notice).chain(options.notices).collect();
    Ok(Translation { words: options.words, notices, password_file })
}

/// Whether the options after `--` have one whose name begins like this.
fn has_server_option(arguments: &Arguments, start: &str) -> bool {
    arguments.server.iter().any(|word| word.starts_with(start))
}

/// The server must have a working directory, but a container may have no temporary folder.
fn scratch_folder() -> PathBuf {
    let folders = [std::env::temp_dir(), std::env::current_dir().unwrap_or_default()];
    let may_enter = |folder: &PathBuf| folder.is_absolute() && folder.join(".").is_dir();
    folders.into_iter().find(may_enter).unwrap_or_else(|| "/".into())
}

impl Options {
    fn add(&mut self, name: &str, value: impl ToString) {
        self.words.extend([format!("--{name}"), value.to_string()]);
    }

    /// The server changes its directory, so the path is made absolute.
    fn add_path(&mut self, name: &str, path: &Path) -> Result<(), String> {
        let absolute =
            std::path::absolute(path).map_err(|error| format!("{}: {error}", path.display()))?;
        self.add(name, absolute.display());
        Ok(())
    }

    fn note_other(&mut self, other: &Other) -> Result<(), String> {
        if other.memory_file.is_some() {
            return Err("-e: Larder has no memory file. To keep items over a restart, add: -- --dir FOLDER --appendonly yes".to_owned());
        }
        let flags = [
            ("-f", other.slab_growth_factor.is_some()),
            ("-n", other.slab_min_size.is_some()),
            ("-R", other.max_reqs_per_event.is_some()),
            ("-D", other.delimiter.is_some()),
            ("-N", other.napi_ids.is_some()),
            ("-r", other.enable_coredumps),
            ("-k", other.lock_memory),
            ("-C", other.disable_cas),
            ("-W", other.disable_watch),
        ];
        self.unused.extend(
            flags.into_iter().filter(|(_, is_given)| *is_given).map(|(flag, _)| flag.to_owned()),
        );
        Ok(())
    }

    fn add_cache(&mut self, arguments: &Arguments) {
        self.add("port", 0);
        self.add("save", "");
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let threads =
            arguments.threads.filter(|count| *count > 0).map_or(cores.min(4) as u64, u64::from);
        self.add("workers", threads);
        // `maxmemory` also counts the server's own buffers, which could leave no room for any item.
        let (own_mib, mut limit_mib) = (2 + 2 * threads, arguments.memory_limit);
        if limit_mib < own_mib + 2 {
            limit_mib += own_mib;
            self.notices.push(format!(
                "-m is raised to {limit_mib}, because the server itself needs about {own_mib} MiB."
            ));
        }
        self.add("maxmemory", format!("{limit_mib}mb"));
        self.add(
            "maxmemory-policy",
            if arguments.disable_evictions { "noeviction" } else { "allkeys-lru" },
        );
        // memcached's k and m are powers of two, as the server's kb and mb are.
        let size = &arguments.max_item_size;
        let unit = if size.ends_with(['k', 'K', 'm', 'M']) { "b" } else { "" };
        self.add("memcached-item-size-max", format!("{size}{unit}"));
        self.add("memcached-protocol", &arguments.protocol);
        self.add("memcached-enable-shutdown", if arguments.enable_shutdown { "yes" } else { "no" });
        self.add("maxclients", arguments.conn_limit);
        self.add("tcp-backlog", arguments.listen_backlog);
        if arguments.enable_largepages {
            self.add("huge-pages", "yes");
        }
    }

    fn add_process(&mut self, arguments: &Arguments) -> Result<(), String> {
        let name = format!(
            "larder-memcached-{:016x}",
            getrandom::u64().map_err(|error| error.to_string())?
        );
        let folder = scratch_folder();
        // A pure cache starts empty, whatever snapshot lies in the folder.
        if !has_server_option(arguments, "--dir") {
            self.add("dir", folder.display());
            self.add("dbfilename", format!("{name}.rdb"));
            self.add("appenddirname", &name);
        }
        if arguments.daemon {
            self.add("daemonize", "yes");
            // Otherwise the server would write the file of a Redis on this machine.
            self.add_path("pidfile", &folder.join(format!("{name}.pid")))?;
        }
        for (option, path) in [("pidfile", &arguments.pidfile), ("logfile", &arguments.logfile)] {
            path.as_deref().map_or(Ok(()), |path| self.add_path(option, path))?;
        }
        self.add("loglevel", log_level_of(arguments.verbose.into()).name());
        Ok(())
    }

    fn add_listeners(&mut self, arguments: &Arguments) -> Result<(), String> {
        if let Some(path) = &arguments.unix_socket {
            self.add_path("memcached-unixsocket", path)?;
            self.add("unixsocketperm", &arguments.unix_mask);
            return Ok(());
        }
        let places = arguments
            .listen
            .iter()
            .flat_map(|list| list.split(','))
            .map(|word| place(word.trim(), arguments));
        let places: Vec<Place> = places.collect::<Result<_, _>>()?;
        let mut ports: BTreeSet<(bool, u16)> =
            places.iter().map(|place| (place.is_tls, place.port)).collect();
        let mut hosts: Vec<&str> = Vec::new();
        for place in &places {
            if !hosts.contains(&place.host.as_str()) {
                hosts.push(&place.host);
            }
        }
        let kinds: BTreeSet<bool> = ports.iter().map(|(is_tls, _)| *is_tls).collect();
        if kinds.len() != ports.len()
            || places.iter().collect::<BTreeSet<_>>().len() != hosts.len() * ports.len()
        {
            return Err("-l: Larder listens on the same ports at every address: one with TLS and one without at most".to_owned());
        }
        if hosts.is_empty() {
            ports.insert((arguments.enable_ssl, arguments.port));
        } else {
            self.words.push("--bind".to_owned());
            self.words.extend(hosts.into_iter().map(str::to_owned));
            // Naming an address is the decision to serve it, as with memcached.
            self.add("protected-mode", "no");
        }
        for (option, wants_tls) in [("memcached-port", false), ("memcached-tls-port", true)] {
            self.add(
                option,
                ports.iter().find(|(is_tls, _)| *is_tls == wants_tls).map_or(0, |(_, port)| *port),
            );
        }
        Ok(())
    }

    fn add_extended(&mut self, arguments: &Arguments) -> Result<(), String> {
        let given = arguments
            .extended
            .iter()
            .flat_map(|list| list.split(','))
            .filter(|option| !option.is_empty());
        let given: Vec<(&str, &str)> =
            given.map(|option| option.split_once('=').unwrap_or((option, ""))).collect();
        if arguments.enable_ssl {
            let chain = given.iter().rfind(|(name, _)| *name == "ssl_chain_cert");
            // The key may be in the file of the certificates.
            self.add_path(
                "tls-key-file",
                Path::new(chain.ok_or("-Z needs -o ssl_chain_cert=FILE")?.1),
            )?;
            self.add("tls-auth-clients", "no");
        }
        let has_ca = given.iter().any(|(name, _)| *name == "ssl_ca_cert")
            || has_server_option(arguments, "--tls-ca-cert-");
        if given.iter().filter(|(name, _)| *name == "ext_path").count() > 1 {
            return Err("-o ext_path: Larder uses one folder. Give it once, and join several disks into one file system.".to_owned());
        }
        for (name, value) in given {
            match (name, value) {
                ("ext_path", _) => self.add_storage(value)?,
                ("idle_timeout", _) => self.add("timeout", value),
                ("ssl_chain_cert", _) => self.add_path("tls-cert-file", Path::new(value))?,
                ("ssl_key", _) => self.add_path("tls-key-file", Path::new(value))?,
                ("ssl_ca_cert", _) => self.add_path("tls-ca-cert-file", Path::new(value))?,
                ("ssl_ciphers", _) => self.add("tls-ciphers", value),
                ("ssl_verify_mode", "0") => self.add("tls-auth-clients", "no"),
                ("ssl_verify_mode", "1") if has_ca => self.add("tls-auth-clients", "optional"),
                // Without a CA no certificate could be verified, so none is asked for.
                ("ssl_verify_mode", "1") => self.add("tls-auth-clients", "no"),
                ("ssl_verify_mode", "2" | "3") => self.add("tls-auth-clients", "yes"),
                ("ssl_min_version", "3" | "tlsv1.3") => self.add("tls-protocols", "TLSv1.3"),
                ("ssl_session_cache", _) => self.add("tls-session-caching", "yes"),
                ("ssl_min_version", "2" | "tlsv1.2") | ("ssl_keyformat", "1" | "PEM") => {}
                _ if WITHOUT_EFFECT
                    .iter()
                    .any(|start| name.trim_start_matches("no_").starts_with(start)) =>
                {
                    self.unused.push(format!("-o {name}"));
                }
                _ => {
                    return Err(format!(
                        "-o {name}: Larder does not have this option, or not with this value"
                    ));
                }
            }
        }
        Ok(())
    }

    /// The tier needs a folder. It lies beside memcached's file, which stays as it is for a way back.
    fn add_storage(&mut self, value: &str) -> Result<(), String> {
        let wrong = |reason: &str| format!("-o ext_path={value}: {reason}");
        let (file, bytes) = value
            .split_once(':')
            .and_then(|(file, size)| Some((file, storage_bytes(size)?)))
            .filter(|(file, _)| !file.is_empty())
            .ok_or_else(|| {
                wrong("give FILE:SIZE with the unit m, g, t or p, such as /mnt/ssd/items:64g")
            })?;
        let file = std::path::absolute(file).map_err(|error| wrong(&error.to_string()))?;
        let folder = match file.metadata() {
            Ok(found) if found.is_dir() => file.display().to_string(),
            Ok(found) if !found.is_file() => {
                return Err(wrong(
                    "Larder cannot use a raw device. Mount a file system on it, and name a file there.",
                ));
            }
            found => {
                let folder = format!("{}.d", file.display());
                self.notices.extend(found.is_ok().then(|| {
                    format!(
                        "Larder keeps cold items in {folder}. Delete {} to free its space.",
                        file.display()
                    )
                }));
                folder
            }
        };
        self.words.extend(["--storage-provider".to_owned(), "flash".to_owned(), folder]);
        self.add("maxstorage", bytes);
        Ok(())
    }

    fn add_users(&mut self, arguments: &Arguments) -> Result<Option<PasswordFile>, String> {
        let mut rights = vec!["~*", "&*", "+@all"];
        rights.extend(arguments.disable_flush_all.then_some("-flushdb"));
        rights.extend(arguments.disable_dumping.then_some("-scan"));
        let mut add = |start: &[&str]| {
            self.words
                .extend([&["--user"], start, &rights].concat().into_iter().map(str::to_owned));
        };
        let for_sasl = || {
            std::env::var_os("MEMCACHED_SASL_PWDB")
                .filter(|_| arguments.enable_sasl)
                .map(PathBuf::from)
        };
        let Some(path) = arguments.auth_file.clone().or_else(for_sasl) else {
            if arguments.enable_sasl {
                return Err("-S: Larder cannot read a SASL database. Give -Y FILE with a line user:password for each user.".to_owned());
            }
            if arguments.disable_flush_all || arguments.disable_dumping {
                add(&["default", "on", "nopass"]);
            }
            return Ok(None);
        };
        let file = PasswordFile::open(&path, rights.clone())?;
        for (name, rules) in file.users() {
            add(&[name].into_iter().chain(rules.iter().map(String::as_str)).collect::<Vec<_>>());
        }
        if file.users().all(|(name, _)| name != "default") {
            add(&["default", "off"]);
        }
        Ok(Some(file))
    }
}

/// The size in `ext_path`, whose units are powers of two.
fn storage_bytes(size: &str) -> Option<u64> {
    let size = size.to_ascii_lowercase();
    let units = [('m', 20), ('g', 30), ('t', 40), ('p', 50)];
    let (digits, shift) =
        units.into_iter().find_map(|(unit, shift)| Some((size.strip_suffix(unit)?, shift)))?;
    digits.parse::<u64>().ok().filter(|count| *count > 0)?.checked_mul(1 << shift)
}

/// One address of `-l`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    host: String,
    port: u16,
    is_tls: bool,
}

fn place(word: &str, arguments: &Arguments) -> Result<Place, String> {
    let (is_tls, address) =
        word.strip_prefix("notls:").map_or((arguments.enable_ssl, word), |rest| (false, rest));
    let is_host = address.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let (host, port) = match address.rsplit_once(':').filter(|_| !is_host) {
        Some((host, port)) => {
            (host, port.parse().map_err(|_| format!("-l {word}: {port} is not a port"))?)
        }
        None => (address, arguments.port),
    };
    let host = if host == "localhost" { "127.0.0.1" } else { host.trim_matches(['[', ']']) };
    Ok(Place { host: host.to_owned(), port, is_tls })
}
