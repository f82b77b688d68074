//! `larder reset-password`: gives a user a new password without a login, through the files of one node.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use larder_server::config::RawConfig;
use larder_server::control::table::{catalog, registry};
use larder_server::server::held_settings::reset::reset_password;
use larder_server::server::validation;

use crate::cluster::console;
use crate::profile::random_secret;

#[derive(clap::Args)]
#[command(
    after_help = "Run it on the machine of one node, as the user that the server runs as, and then restart that node. Outside a \
    cluster, choose the primary. The new password is the only output on standard output."
)]
pub struct Arguments {
    /// The node's configuration file
    config: PathBuf,
    /// The user whose password is lost
    #[arg(default_value = "default")]
    user: String,
    /// The node's data folder, if the configuration file does not name it
    #[arg(long, value_name = "FOLDER")]
    dir: Option<PathBuf>,
}

/// Stores a random password, and prints it.
pub fn run(arguments: &Arguments) -> Result<(), String> {
    let raw = RawConfig::from_file(&arguments.config).map_err(|error| error.to_string())?;
    let (mut config, declared) = validation::parse(&raw, &registry(&[]), catalog())?;
    match &arguments.dir {
        Some(dir) => config.dir = dir.display().to_string(),
        None if Path::new(&config.dir).is_relative() => {
            return Err("The configuration names no absolute dir, so the node's data folder is unknown. Add --dir.".to_owned());
        }
        None => {}
    }
    let dir = Path::new(&config.dir);
    let owner =
        dir.metadata().map_err(|error| format!("Can't use {}: {error}", dir.display()))?.uid();
    if owner != 0 && owner != rustix::process::geteuid().as_raw() {
        return Err(format!(
            "The server could not read a file of this user. Run the command as the owner of {}.",
            dir.display()
        ));
    }
    let users = validation::users(catalog(), &config, dir, declared)?;
    let (user, password) = (&arguments.user, random_secret()?);
    let reset = reset_password(&config, (users, catalog()), user, &password)?;
    console::say(&password);
    eprintln!(
        "The new password of {user} is stored in {}. Restart this node now, and all nodes get it.",
        reset.path.display()
    );
    if reset.keeps_old {
        eprintln!(
            "The former password stays, because the nodes log in with it. `larder cluster rotate-password` then replaces both."
        );
    }
    Ok(())
}
