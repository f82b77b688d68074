//! What the server does in the image's tag `compat`, which replaces the images of Redis, Valkey and Bitnami: it reads their
//! variables, takes over their volumes, and stops being root. The program does this itself, because a shell command bypasses the
//! entry point. It must never let a server run as root.

use std::fs;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use larder_server::config::RawConfig;
use larder_server::durability::data_folder;
use larder_server::server::held_settings;

use super::bitnami;
use super::environment::Environment;
use crate::memcached::user;

/// Only that tag sets this variable.
const SWITCH: &str = "LARDER_COMPAT_IMAGE";
/// The user and the group of both tags, and the user of the other images' files.
const USER: u32 = 999;
/// The user of Bitnami's images, whose group is root's.
const BITNAMI_USER: u32 = 1001;
/// `dir` holds files, and the folder of the AOF.
const DEPTH: usize = 2;

/// Variables with further arguments, which are separated by blanks.
const ARGUMENTS: [&str; 3] = ["REDIS_ARGS", "REDIS_EXTRA_FLAGS", "VALKEY_EXTRA_FLAGS"];
/// The variables that would change the server in another image, each with the cure.
const REFUSED: [(&str, &str); 5] = [
    (
        "SKIP_DROP_PRIVS",
        "The server never runs as root. To choose its user, set that of the container",
    ),
    ("REDISEARCH_ARGS", NO_MODULES),
    ("REDISJSON_ARGS", NO_MODULES),
    ("REDISBLOOM_ARGS", NO_MODULES),
    ("REDISTIMESERIES_ARGS", NO_MODULES),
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
    /// The container was written for Bitnami's image.
    is_bitnami: bool,
}

impl Variables {
    /// Reads the environment of a server with these arguments. Outside that tag, the variables mean nothing. The
    /// arguments lose the name of a configuration file that only Bitnami's image has.
    ///
    /// # Errors
    /// A variable is refused, or the file of a password cannot be read.
    pub fn read(args: &mut Vec<String>) -> Result<Variables, String> {
        let environment = Environment::of_process();
        if !environment.is_on(SWITCH) {
            return Ok(Variables::default());
        }
        if let Some((name, cure)) = REFUSED.iter().find(|(name, _)| environment.is_on(name)) {
            return Err(format!("The variable {name} is not supported, so remove it. {cure}."));
        }
        let mut after = Vec::new();
        for name in ARGUMENTS {
            let value = environment.value(name)?.unwrap_or_default();
            after.extend(value.split_whitespace().map(str::to_owned));
        }
        let translated = bitnami::arguments(&environment, Path::new("/"), args, &after)?;
        Ok(Variables { before: translated.words, after, is_bitnami: translated.is_bitnami })
    }
}

/// In that tag, refuses to start empty beside an AOF only because nothing sets `appendonly`. Mounting a file without that option
/// is enough for that, because the file replaces Bitnami's default.
///
/// # Errors
/// The AOF is the only copy of the data, and would not be loaded.
pub fn require_choice_of_aof(raw: &RawConfig) -> Result<(), String> {
    if !Environment::of_process().is_on(SWITCH) || raw.sets("appendonly") {
        return Ok(());
    }
    // The server reports a wrong configuration, and stored settings may set the option.
    let Ok(config) = raw.parse() else { return Ok(()) };
    match Path::new(&config.dir).join(held_settings::start::file_of(&config)).exists() {
        true => Ok(()),
        false => data_folder::require_choice_of_aof(&config),
    }
}

/// In that tag, a process of root becomes the owner of `dir`, and that user gets the files in it. If root owns the folder, the
/// user of the replaced image gets that too.
///
/// # Errors
/// The container lacks the right to change its user.
pub fn give_up_root(raw: &RawConfig, variables: &Variables) -> Result<(), String> {
    let environment = Environment::of_process();
    if !environment.is_on(SWITCH) || !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let config = raw.parse().map_err(|error| error.to_string())?;
    let folder = fs::canonicalize(&config.dir).ok().filter(|folder| folder.parent().is_some());
    let (uid, gid) = folder.as_deref().map_or((USER, USER), |it| user_of(it, variables.is_bitnami));
    if let Some(folder) = folder.filter(|_| !environment.is_on("SKIP_FIX_PERMS")) {
        take_over(&folder, uid, gid, DEPTH);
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

/// The user and group for a data folder. The replaced image must still be able to use the folder afterwards, and Bitnami's never
/// runs as root, so it cannot take the files back.
fn user_of(folder: &Path, is_bitnami: bool) -> (u32, u32) {
    let owner = folder.metadata().map_or((0, 0), |it| (it.uid(), it.gid()));
    let entries = folder.read_dir().into_iter().flatten().flatten();
    let owners_of_files: Vec<u32> =
        entries.filter_map(|entry| Some(entry.metadata().ok()?.uid())).collect();
    // A container without a volume gets an empty folder of root, which says nothing about the replaced image.
    let is_unused = is_bitnami && owners_of_files.is_empty();
    let was_bitnami = folder.starts_with("/bitnami") || owners_of_files.contains(&BITNAMI_USER);
    choose_user(owner, is_unused || was_bitnami)
}

fn choose_user(owner: (u32, u32), is_bitnami: bool) -> (u32, u32) {
    match owner {
        (0, _) if is_bitnami => (BITNAMI_USER, 0),
        (0, _) => (USER, USER),
        (uid, 0) if uid != BITNAMI_USER => (uid, USER),
        _ => owner,
    }
}

/// Follows no link. A failure is no error, because a file may be mounted read-only, and the server reports a folder that it
/// cannot write.
fn take_over(path: &Path, uid: u32, gid: u32, depth: usize) {
    let Ok(about) = path.symlink_metadata() else { return };
    if about.is_dir() && depth > 0 {
        for entry in path.read_dir().into_iter().flatten().flatten() {
            take_over(&entry.path(), uid, gid, depth - 1);
        }
    }
    if about.uid() != uid && (about.is_dir() || about.is_file()) {
        let _ = lchown(path, Some(uid), Some(gid));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_keeps_a_user_that_the_replaced_image_has() {
        assert_eq!(choose_user((0, 0), false), (999, 999));
        assert_eq!(choose_user((0, 0), true), (1001, 0));
        // The second start must choose as the first did.
        assert_eq!(choose_user((1001, 0), true), (1001, 0));
        assert_eq!(choose_user((1000, 0), true), (1000, 999));
        assert_eq!(choose_user((1000, 100), false), (1000, 100));
    }
}
