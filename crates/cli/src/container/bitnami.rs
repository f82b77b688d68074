//! Turns the documented variables, the volume and the mounted files of Bitnami's images for Redis and Valkey into arguments of the
//! server. The container's own arguments come later and override them, so Bitnami's chart, which passes everything, loses nothing.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use larder_server::config::RawConfig;

use super::environment::Environment;
use crate::{complain, password_file};

/// Each variable exists with both prefixes, and the later one wins.
const PREFIXES: [&str; 2] = ["REDIS_", "VALKEY_"];
const PRODUCTS: [&str; 2] = ["redis", "valkey"];
const DEFAULT_PORT: &str = "6379";

/// The variables whose value is that of an option.
const OPTIONS: [(&str, &str); 4] = [
    ("ACLFILE", "aclfile"),
    ("IO_THREADS", "io-threads"),
    ("IO_THREADS_DO_READS", "io-threads-do-reads"),
    ("PORT_NUMBER", "port"),
];
/// The same for a server with a replication mode.
const REPLICATION_OPTIONS: [(&str, &str); 2] =
    [("REPLICA_IP", "replica-announce-ip"), ("REPLICA_PORT", "replica-announce-port")];
/// The same for a server with TLS.
const TLS_OPTIONS: [(&str, &str); 6] = [
    ("TLS_CERT_FILE", "tls-cert-file"),
    ("TLS_KEY_FILE", "tls-key-file"),
    ("TLS_KEY_FILE_PASS", "tls-key-file-pass"),
    ("TLS_CA_FILE", "tls-ca-cert-file"),
    ("TLS_CA_DIR", "tls-ca-cert-dir"),
    ("TLS_DH_PARAMS_FILE", "tls-dh-params-file"),
];

/// The variables that have an effect and are in none of those tables, apart from `DATA_DIR` and the password.
const OTHER_SETTINGS: [&str; 19] = [
    "ALLOW_REMOTE_CONNECTIONS",
    "AOF_ENABLED",
    "DISABLE_COMMANDS",
    "MASTER_HOST",
    "MASTER_PASSWORD",
    "MASTER_PASSWORD_FILE",
    "MASTER_PORT_NUMBER",
    "OVERRIDES_FILE",
    "PRIMARY_HOST",
    "PRIMARY_PASSWORD",
    "PRIMARY_PASSWORD_FILE",
    "PRIMARY_PORT_NUMBER",
    "RDB_POLICY",
    "RDB_POLICY_DISABLED",
    "REPLICATION_MODE",
    "TLS_AUTH_CLIENTS",
    "TLS_ENABLED",
    "TLS_PORT",
    "TLS_PORT_NUMBER",
];

/// Only Bitnami's image has these variables. Applications share the others, and the values that mean "off", through `.env` files.
const MARKERS: [&str; 11] = [
    "ACLFILE",
    "AOF_ENABLED",
    "DATA_DIR",
    "DISABLE_COMMANDS",
    "IO_THREADS",
    "OVERRIDES_FILE",
    "PORT_NUMBER",
    "RDB_POLICY",
    "RDB_POLICY_DISABLED",
    "REPLICATION_MODE",
    "TLS_ENABLED",
];
/// The entry point sets this variable when it runs as Bitnami's `run.sh`.
const RUN_SCRIPT: &str = "LARDER_BITNAMI_COMMAND";

/// What a container's variables, volume and files stand for.
pub struct Translated {
    pub words: Vec<String>,
    /// The container was written for Bitnami's image, so the files that it mounts are readable by that image's user.
    pub is_bitnami: bool,
}

/// The arguments so far, and where they come from.
struct Translation<'e> {
    environment: &'e Environment,
    /// The container's root folder, which only tests replace.
    root: &'e Path,
    words: Vec<String>,
}

/// A variable that is set.
struct Variable<'e> {
    name: String,
    value: &'e str,
}

/// A line of `/proc/self/mountinfo`.
struct Mount {
    /// The path within the mounted file system.
    source: String,
    place: String,
}

impl Mount {
    /// Docker, podman and containerd name an anonymous volume with 64 hexadecimal digits.
    fn is_anonymous(&self) -> bool {
        let Some((_, rest)) = self.source.rsplit_once("/volumes/") else { return false };
        let name = rest.strip_suffix("/_data").unwrap_or(rest);
        name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
    }
}

/// Removes the configuration file that Bitnami's image generates from the start of a command, unless the user has mounted one.
/// Returns whether the command asks for Bitnami's configuration, by that file or by `run.sh`.
fn take_generated_file(environment: &Environment, root: &Path, command: &mut Vec<String>) -> bool {
    let files = PRODUCTS.map(|product| format!("opt/bitnami/{product}/etc/{product}.conf"));
    let file = command.first().and_then(|word| word.strip_prefix('/'));
    let is_missing =
        file.is_some_and(|file| files.iter().any(|it| it == file) && !root.join(file).exists());
    if is_missing {
        command.remove(0);
    }
    is_missing || environment.is_on(RUN_SCRIPT)
}

/// The arguments that come before the container's own, which are those of its `command` and the `flags` from variables.
/// They replace the file that Bitnami's image generates, so `command` loses that file's name.
///
/// # Errors
/// The variables are incomplete or ask for something that Larder lacks, or a file cannot be used.
pub fn arguments(
    environment: &Environment,
    root: &Path,
    command: &mut Vec<String>,
    flags: &[String],
) -> Result<Translated, String> {
    let wants_defaults = take_generated_file(environment, root, command);
    let given = [command.as_slice(), flags].concat();
    let mut translation = Translation { environment, root, words: Vec::new() };
    let is_given = |option| given.iter().any(|word| word.split(' ').next() == Some(option));
    // The chart mounts its files at the same place, and includes copies of them itself.
    let has_files = is_given("--include") || given.first().is_some_and(|it| !it.starts_with('-'));
    // Bitnami's image takes a file in `mounted-etc` as it is, and writes the variables into one in `etc`.
    let final_file = translation.mounted(&["mounted-etc/redis.conf", "mounted-etc/valkey.conf"]);
    let whole_file =
        final_file.clone().or_else(|| translation.mounted(&["etc/redis.conf", "etc/valkey.conf"]));
    let overrides = match translation.find(&["OVERRIDES_FILE"])? {
        Some(file) => Some(PathBuf::from(file.value)),
        None => translation.mounted(&["mounted-etc/overrides.conf"]).filter(|_| !has_files),
    };
    let folder = translation.find(&["DATA_DIR"])?;
    let names_folder = is_given("--dir") || folder.is_some();
    if let Some(Variable { name, value }) = folder.filter(|_| !is_given("--dir")) {
        create_folder(&translation.inside(Path::new(value)))
            .map_err(|error| format!("Can't create {value}, which {name} names: {error}"))?;
        translation.add("dir", &[value]);
    }
    let volume = translation.volume();
    if let Some(volume) = &volume {
        translation.refuse_cluster()?;
        if !names_folder {
            translation.use_volume(volume)?;
        }
    }
    let has_markers = translation.has_markers(command.is_empty())?;
    let has_paths = volume.is_some() || wants_defaults || overrides.is_some();
    // The official images ignore Bitnami's variables, so a set-up for them can have some by mistake.
    let may_be_official = !has_paths && !names_folder && translation.uses_official_folder();
    let is_bitnami = has_paths || whole_file.is_some() || (has_markers && !may_be_official);
    if (has_paths || has_markers) && whole_file.is_none() && !has_files {
        translation.add("appendonly", &["yes"]);
        // A command with `redis-server` bypasses Bitnami's configuration, and may rely on the server's own save points.
        if wants_defaults || (command.is_empty() && !may_be_official) {
            translation.add("save", &[""]);
        }
    }
    let final_file = final_file.filter(|_| !is_given("--include"));
    // Bitnami's image ignores the password too, but a server that has had one must not lose it. The file can override it.
    if final_file.is_some()
        && let Some(password) = translation.password(&["PASSWORD"])?
    {
        translation.add("requirepass", &[&password]);
    }
    if let Some(file) = whole_file.as_ref().filter(|_| !has_files) {
        translation.add("include", &[&file.to_string_lossy()]);
        // Bitnami's scripts keep the server in the foreground, whatever the file says.
        translation.add("daemonize", &["no"]);
    }
    if let Some(file) = final_file {
        let ignored = ignored_variables(environment).join(", ");
        if !ignored.is_empty() {
            complain(&format!(
                "{} is mounted, so these variables are ignored, as in Bitnami's image: {ignored}",
                file.display()
            ));
        }
        return Ok(Translated { words: translation.words, is_bitnami });
    }
    translation.add_options(&OPTIONS)?;
    translation.add_persistence()?;
    translation.add_access(given.is_empty() && whole_file.is_none() && overrides.is_none())?;
    translation.add_replication(is_given("--replicaof"))?;
    translation.add_tls()?;
    if let Some(file) = overrides.filter(|_| whole_file.is_none()) {
        translation.add("include", &[&file.to_string_lossy()]);
    }
    Ok(Translated { words: translation.words, is_bitnami })
}

impl<'e> Translation<'e> {
    fn add(&mut self, option: &str, values: &[&str]) {
        self.words.push(format!("--{option}"));
        self.words.extend(values.iter().map(|&value| value.to_owned()));
    }

    /// Adds an option with values from the variable `source`. The server's own error would name only the option.
    fn add_from(&mut self, source: &str, option: &str, values: &[&str]) -> Result<(), String> {
        let start = self.words.len();
        self.add(option, values);
        let added = self.words.get(start..).unwrap_or_default();
        let checked = RawConfig::from_arguments(added).and_then(|raw| raw.parse());
        checked.map(drop).map_err(|error| format!("{source} is not valid: {}", error.reason))
    }

    /// The variable with one of these names after its prefix.
    fn find(&self, names: &[&str]) -> Result<Option<Variable<'e>>, String> {
        let all = PREFIXES
            .iter()
            .rev()
            .flat_map(|it| names.iter().map(move |name| format!("{it}{name}")));
        for name in all {
            let value = self.environment.value(&name)?;
            if let Some(value) = value.filter(|value| !is_service_link(&name, value)) {
                return Ok(Some(Variable { name, value }));
            }
        }
        Ok(None)
    }

    fn switch(&self, name: &str) -> Result<Option<bool>, String> {
        Ok(self.find(&[name])?.and_then(|variable| self.environment.switch(&variable.name)))
    }

    /// A variable such as `PASSWORD`, or the contents of the file that `PASSWORD_FILE` names.
    fn password(&self, names: &[&str]) -> Result<Option<String>, String> {
        for name in names {
            if let Some(Variable { name, value: path }) = self.find(&[&format!("{name}_FILE")])? {
                let password = password_file::read(Path::new(path))?.filter(|it| !it.is_empty());
                let missing = || format!("{name} names {path}, which is missing or empty.");
                return password.ok_or_else(missing).map(Some);
            }
        }
        Ok(match self.find(names)? {
            // Laravel's .env says so for "no password", and Compose files pass that file to all services.
            Some(Variable { name, value: "null" }) => {
                complain(&format!("{name} is \"null\", which stands for no password."));
                None
            }
            variable => variable.map(|it| it.value.to_owned()),
        })
    }

    fn add_options(&mut self, table: &[(&str, &str)]) -> Result<(), String> {
        for (name, option) in table {
            if let Some(variable) = self.find(&[name])? {
                self.add_from(&variable.name, option, &[variable.value])?;
            }
        }
        Ok(())
    }

    fn inside(&self, path: &Path) -> PathBuf {
        path.strip_prefix("/").map_or_else(|_| path.to_owned(), |rest| self.root.join(rest))
    }

    /// The first of these files that exists in the folder of either server.
    fn mounted(&self, files: &[&str]) -> Option<PathBuf> {
        let folders = PRODUCTS.map(|product| self.root.join("opt/bitnami").join(product));
        let mut paths = folders.iter().flat_map(|it| files.iter().map(move |file| it.join(file)));
        paths.find(|path| path.is_file())
    }

    fn mounts(&self) -> Vec<Mount> {
        let text = fs::read_to_string(self.root.join("proc/self/mountinfo")).unwrap_or_default();
        let mount = |line: &str| {
            let mut fields = line.split(' ').skip(3).map(str::to_owned);
            Some(Mount { source: fields.next()?, place: fields.next()? })
        };
        text.lines().filter_map(mount).collect()
    }

    /// Whether the user has mounted something at `/data`. The image's `VOLUME` makes it a mount in any case.
    fn user_mounts_data(&self) -> bool {
        self.mounts().iter().any(|it| it.place == "/data" && !it.is_anonymous())
    }

    /// Whether the data lies where the official images keep it. Bitnami's image never uses `/data` by itself.
    fn uses_official_folder(&self) -> bool {
        self.user_mounts_data() || self.root.join("data/dump.rdb").exists()
    }

    /// The data folder that has files, or else the one that lies on a volume.
    fn volume(&self) -> Option<PathBuf> {
        let folders = PRODUCTS.map(|product| Path::new("/bitnami").join(product).join("data"));
        let inside = |folder: &PathBuf| self.inside(folder);
        let mounts = self.mounts();
        let is_mounted = |folder: &&PathBuf| {
            mounts.iter().any(|it| it.place != "/" && folder.starts_with(&it.place))
        };
        let filled = folders.iter().find(|folder| has_data(&inside(folder)));
        filled.or_else(|| folders.iter().find(is_mounted)).map(inside)
    }

    fn use_volume(&mut self, volume: &Path) -> Result<(), String> {
        let name = volume.to_string_lossy();
        let other = self.root.join("data");
        if has_data(&other) {
            // /data is the working directory, so `redis-cli --rdb` leaves its file there. Only a server writes an AOF.
            let is_stray = !self.user_mounts_data() && !has_file(&other, is_aof);
            // The volume of a pure cache stays empty.
            let is_in_use = has_data(volume) || self.switch("AOF_ENABLED")? == Some(false);
            if !(is_stray && is_in_use) {
                return Err(format!(
                    "/data has data, and Bitnami's folder {name} is in use too. Choose one of them with REDIS_DATA_DIR."
                ));
            }
            complain(&format!(
                "The data folder is {name}, so the RDB file in /data is not loaded. To load it instead, set REDIS_DATA_DIR=/data."
            ));
        }
        create_folder(volume).map_err(|error| format!("Can't create {name}: {error}"))?;
        self.add("dir", &[&name]);
        Ok(())
    }

    /// Whether the variables show that the container was written for Bitnami's image.
    fn has_markers(&self, is_default_command: bool) -> Result<bool, String> {
        for name in MARKERS {
            if self.switch(name)? == Some(true) {
                return Ok(true);
            }
        }
        // These two are often copied into set-ups for the official images, which ignore them. Such a set-up keeps its data in
        // /data, or has options in its command.
        let is_hinted = self.environment.switch("ALLOW_EMPTY_PASSWORD").is_some()
            || self.switch("AOF_ENABLED")?.is_some();
        Ok(is_hinted && is_default_command && !self.user_mounts_data())
    }

    /// Applications have variables of this name too, so it counts only beside Bitnami's volume.
    fn refuse_cluster(&self) -> Result<(), String> {
        self.find(&["NODES"])?.map_or(Ok(()), |Variable { name, .. }| {
            Err(format!(
                "The variable {name} is not supported, so remove it. Pass --cluster-enabled yes, and form a new cluster with \
                 redis-cli --cluster create."
            ))
        })
    }

    fn add_persistence(&mut self) -> Result<(), String> {
        if let Some(is_on) = self.switch("AOF_ENABLED")? {
            self.add("appendonly", &[if is_on { "yes" } else { "no" }]);
        }
        if let Some(policy) = self.find(&["RDB_POLICY"])? {
            // Compose's list form keeps the quotes of `NAME="900#1 300#10"`.
            let numbers = policy.value.split([' ', '#', '"']).filter(|it| !it.is_empty());
            self.add_from(&policy.name, "save", &numbers.collect::<Vec<_>>())?;
        } else if self.switch("RDB_POLICY_DISABLED")? == Some(true) {
            self.add("save", &[""]);
        }
        Ok(())
    }

    /// `is_alone` says that no argument or file could set a password.
    fn add_access(&mut self, is_alone: bool) -> Result<(), String> {
        let has_users = self.find(&["ACLFILE"])?.is_some();
        // A misspelt value must not open the server.
        let allowed = self.environment.value("ALLOW_EMPTY_PASSWORD")?.unwrap_or_default();
        let is_open = ["yes", "true", "1"].iter().any(|word| allowed.eq_ignore_ascii_case(word));
        match self.password(&["PASSWORD"])? {
            Some(password) => self.add("requirepass", &[&password]),
            None if is_open => self.add("protected-mode", &["no"]),
            None if is_alone
                && !has_users
                && self.environment.switch("ALLOW_EMPTY_PASSWORD") == Some(false) =>
            {
                return Err(
                    "ALLOW_EMPTY_PASSWORD demands a password. Set REDIS_PASSWORD.".to_owned()
                );
            }
            None => {}
        }
        if self.switch("ALLOW_REMOTE_CONNECTIONS")? == Some(false) {
            self.add("bind", &["127.0.0.1", "-::1"]);
        }
        let disabled = self.find(&["DISABLE_COMMANDS"])?.map_or("", |it| it.value);
        for command in disabled.split([',', ' ', '"']).filter(|it| !it.is_empty()) {
            self.add("rename-command", &[command, ""]);
        }
        Ok(())
    }

    fn add_replication(&mut self, names_primary: bool) -> Result<(), String> {
        let Some(Variable { name, value }) = self.find(&["REPLICATION_MODE"])? else {
            return Ok(());
        };
        self.add_options(&REPLICATION_OPTIONS)?;
        if let Some(password) = self.password(&["MASTER_PASSWORD", "PRIMARY_PASSWORD"])? {
            self.add("masterauth", &[&password]);
        }
        match value.to_ascii_lowercase().as_str() {
            "master" | "primary" | "no" | "false" | "0" => return Ok(()),
            "slave" | "replica" if names_primary => return Ok(()),
            "slave" | "replica" => {}
            _ => return Err(format!("{name} must be master, primary, slave or replica.")),
        }
        if let Some(Variable { name, .. }) = self.find(&["SENTINEL_HOST"])? {
            return Err(format!(
                "The variable {name} is not supported, so remove it. Name the primary with REDIS_MASTER_HOST, or use a cluster \
                 of Larder, which fails over by itself."
            ));
        }
        let host = self.find(&["MASTER_HOST", "PRIMARY_HOST"])?;
        let host =
            host.ok_or_else(|| format!("{name} asks for a replica. Set REDIS_MASTER_HOST."))?;
        match self.find(&["MASTER_PORT_NUMBER", "PRIMARY_PORT_NUMBER"])? {
            Some(port) => {
                let source = format!("{} or {}", host.name, port.name);
                self.add_from(&source, "replicaof", &[host.value, port.value])
            }
            None => self.add_from(&host.name, "replicaof", &[host.value, DEFAULT_PORT]),
        }
    }

    fn add_tls(&mut self) -> Result<(), String> {
        if self.switch("TLS_ENABLED")? != Some(true) {
            return Ok(());
        }
        let variable = self.find(&["TLS_PORT_NUMBER", "TLS_PORT"])?;
        let port = variable.as_ref().map_or(DEFAULT_PORT, |it| it.value);
        match variable {
            Some(variable) => self.add_from(&variable.name, "tls-port", &[port])?,
            None => self.add("tls-port", &[port]),
        }
        // The plain port stays open if TLS has another number.
        if self.find(&["PORT_NUMBER"])?.map_or(DEFAULT_PORT, |it| it.value) == port {
            self.add("port", &["0"]);
        }
        if self.switch("TLS_AUTH_CLIENTS")? == Some(false) {
            self.add("tls-auth-clients", &["no"]);
        }
        if self.find(&["REPLICATION_MODE"])?.is_some() {
            self.add("tls-replication", &["yes"]);
        }
        self.add_options(&TLS_OPTIONS)
    }
}

/// The variables that are set, and that a file in `mounted-etc` replaces.
fn ignored_variables(environment: &Environment) -> Vec<String> {
    let tables = OPTIONS.iter().chain(&REPLICATION_OPTIONS).chain(&TLS_OPTIONS);
    let names = tables.map(|(name, _)| name).chain(&OTHER_SETTINGS);
    let names = names.flat_map(|name| PREFIXES.map(|prefix| format!("{prefix}{name}")));
    let is_set = |name: &String| {
        environment.value(name).is_ok_and(|it| it.is_some_and(|it| !is_service_link(name, it)))
    };
    names.filter(is_set).collect()
}

/// Kubernetes gives each pod a variable for each Service, such as `REDIS_REPLICA_PORT=tcp://10.0.0.1:6379` for `redis-replica`.
fn is_service_link(name: &str, value: &str) -> bool {
    name.ends_with("_PORT")
        && ["tcp://", "udp://", "sctp://"].iter().any(|it| value.starts_with(it))
}

/// Each new folder gets the owner of its parent. The server then runs as the volume's owner, who may be the only user to enter it.
fn create_folder(folder: &Path) -> io::Result<()> {
    let folder = std::path::absolute(folder)?;
    let Some(parent) = folder.parent().filter(|_| !folder.is_dir()) else { return Ok(()) };
    create_folder(parent)?;
    fs::create_dir_all(&folder)?;
    let owner = parent.metadata()?;
    // Only root may give a folder away, and any other user runs the server itself.
    let _ = chown(&folder, Some(owner.uid()), Some(owner.gid()));
    Ok(())
}

fn has_data(folder: &Path) -> bool {
    has_file(folder, |name| name.ends_with(".rdb") || is_aof(name))
}

fn is_aof(name: &str) -> bool {
    name.starts_with("appendonly")
}

fn has_file(folder: &Path, is_wanted: fn(&str) -> bool) -> bool {
    let mut entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.any(|entry| is_wanted(&entry.file_name().to_string_lossy()))
}

#[cfg(test)]
mod tests;
