//! What the server does in the image's tag `compat`, which replaces the images of Redis and Valkey: it reads their variables, takes
//! over a volume that root owns, and stops being root. The program does this itself, because a shell command bypasses the entry
//! point. It must never let a server run as root.

use std::fs;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use larder_server::config::RawConfig;

use crate::memcached::user;
use crate::password_file;

/// Only that tag sets this variable.
const SWITCH: &str = "LARDER_COMPAT_IMAGE";
/// The user and the group of both tags, and the user of the other images' files.
const USER: u32 = 999;
/// `dir` holds files, and the folder of the AOF.
const DEPTH: usize = 2;

/// Variables with further arguments, which are separated by blanks.
const ARGUMENTS: [&str; 3] = ["REDIS_ARGS", "REDIS_EXTRA_FLAGS", "VALKEY_EXTRA_FLAGS"];
const PREFIXES: [&str; 2] = ["REDIS_", "VALKEY_"];
/// The variables that would change the server in another image, each with the cure. `*` stands for one of the prefixes.
const REFUSED: [(&str, &str); 18] = [
    (
        "SKIP_DROP_PRIVS",
        "The server never runs as root. To choose its user, set that of the container",
    ),
    ("REDISEARCH_ARGS", NO_MODULES),
    ("REDISJSON_ARGS", NO_MODULES),
    ("REDISBLOOM_ARGS", NO_MODULES),
    ("REDISTIMESERIES_ARGS", NO_MODULES),
    ("*ACLFILE", "Pass --aclfile"),
    ("*AOF_ENABLED", "Pass --appendonly yes"),
    ("*DATA_DIR", "Pass --dir"),
    ("*DISABLE_COMMANDS", "Pass --rename-command, or use ACL rules"),
    ("*IO_THREADS", "Pass --workers"),
    ("*OVERRIDES_FILE", "Pass --include"),
    ("*PORT_NUMBER", "Pass --port"),
    ("*RDB_POLICY", "Pass --save"),
    ("*RDB_POLICY_DISABLED", "Pass --save ''"),
    ("*REPLICATION_MODE", "Pass --replicaof to a replica"),
    ("*MASTER_PASSWORD", "Pass --masterauth"),
    ("*PRIMARY_PASSWORD", "Pass --masterauth"),
    ("*TLS_ENABLED", "Pass --tls-port, --tls-cert-file and --tls-key-file"),
];
const NO_MODULES: &str =
    "Larder loads no modules. Pass the options of its built-in types as arguments";

/// The arguments that the variables stand for.
#[derive(Default)]
pub struct Variables {
    /// The container's command overrides these.
    pub before: Vec<String>,
    /// These override the command.
    pub after: Vec<String>,
}

impl Variables {
    /// Reads the environment. Outside that tag, the variables mean nothing.
    ///
    /// # Errors
    /// A variable is refused, or the file of a password cannot be read.
    pub fn read() -> Result<Variables, String> {
        let mut found = Variables::default();
        if !is_on(SWITCH) {
            return Ok(found);
        }
        for (pattern, cure) in REFUSED {
            if let Some(name) =
                PREFIXES.map(|it| pattern.replace('*', it)).iter().find(|it| is_on(it))
            {
                return Err(format!("The variable {name} is not supported, so remove it. {cure}."));
            }
        }
        for prefix in PREFIXES {
            let name = format!("{prefix}PASSWORD_FILE");
            let password = match value(&name)? {
                Some(path) => password_file::read(Path::new(&path))?
                    .filter(|password| !password.is_empty())
                    .ok_or_else(|| format!("{name} names {path}, which is missing or empty."))
                    .map(Some)?,
                None => value(&format!("{prefix}PASSWORD"))?,
            };
            found
                .before
                .extend(password.into_iter().flat_map(|it| ["--requirepass".to_owned(), it]));
        }
        for name in ARGUMENTS {
            found
                .after
                .extend(value(name)?.unwrap_or_default().split_whitespace().map(str::to_owned));
        }
        Ok(found)
    }
}

/// In that tag, a process of root becomes the owner of `dir`. If root owns that folder, the image's user gets it first.
///
/// # Errors
/// The container lacks the right to change its user.
pub fn give_up_root(raw: &RawConfig) -> Result<(), String> {
    if !is_on(SWITCH) || !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let config = raw.parse().map_err(|error| error.to_string())?;
    let folder = fs::canonicalize(&config.dir).ok().filter(|folder| folder.parent().is_some());
    let owner = folder.as_ref().and_then(|it| it.metadata().ok()).filter(|it| it.uid() != 0);
    let (uid, gid) = owner.map_or((USER, USER), |it| (it.uid(), it.gid()));
    let gid = if gid == 0 { USER } else { gid };
    if let Some(folder) = folder.filter(|_| !is_on("SKIP_FIX_PERMS")) {
        take_from_root(&folder, uid, gid, DEPTH);
    }
    user::change(uid, gid).map_err(|error| {
        format!(
            "Can't change from root to the user {uid}: {error}. Start the container as that user (--user {uid}), or give it the \
             capabilities SETUID and SETGID."
        )
    })?;
    // The change has closed /proc/self to this process, which hides its passwords from `ps` through it.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::Dumpable);
    Ok(())
}

/// Follows no link. A failure is no error, because a file may be mounted read-only, and the server reports a folder that it
/// cannot write.
fn take_from_root(path: &Path, uid: u32, gid: u32, depth: usize) {
    let Ok(about) = path.symlink_metadata() else { return };
    if about.is_dir() && depth > 0 {
        for entry in path.read_dir().into_iter().flatten().flatten() {
            take_from_root(&entry.path(), uid, gid, depth - 1);
        }
    }
    if about.uid() == 0 && (about.is_dir() || about.is_file()) {
        let _ = lchown(path, Some(uid), Some(gid));
    }
}

/// `None` for an empty variable too. The error does not show the value, which may be a password.
fn value(name: &str) -> Result<Option<String>, String> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    value.map(|it| it.into_string().map_err(|_| format!("{name} is not valid UTF-8."))).transpose()
}

fn is_on(name: &str) -> bool {
    let is_off = |value: &std::ffi::OsStr| {
        ["", "no", "false", "0"].iter().any(|word| value.eq_ignore_ascii_case(word))
    };
    std::env::var_os(name).is_some_and(|value| !is_off(&value))
}
