//! The reference for JSON, Bloom filters and search: any Redis server with these modules. No package registry offers one, so
//! a variable names its program, and checks that cannot do without it belong to no tier.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result};
use larder_testing::Server;

use crate::servers;

const VARIABLE: &str = "LARDER_REFERENCE";

/// The program of the reference, if the environment names one. It takes the arguments of redis-server.
pub fn program() -> Option<String> {
    std::env::var(VARIABLE).ok().filter(|program| !program.is_empty())
}

/// Starts the reference with these options.
pub fn start(options: &[&str]) -> Result<Server> {
    let program = program().with_context(|| {
        format!("set {VARIABLE} to a redis-server that loads the JSON, Bloom and search modules")
    })?;
    let server = servers::setup(&program).option("logfile", "").args(options).try_start()?;
    // The program may change to an unprivileged user, who must still be able to save.
    fs::set_permissions(&server.home, Permissions::from_mode(0o777))?;
    Ok(server)
}
