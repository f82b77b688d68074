//! Finds the server for tests outside the crate of the program, to which cargo does not give the program's path.

use std::env;
use std::path::PathBuf;

use crate::or_fail;
use crate::peer::Peer;
use crate::setup::Setup;

impl Setup {
    /// For the `larder` that cargo has built beside the running test. The variable `SERVER` chooses another server: by
    /// its absolute path, or a peer by a name such as `redis-7.0` or `valkey-9.1`.
    #[track_caller]
    pub fn subject() -> Setup {
        let Ok(server) = env::var("SERVER") else { return Setup::new(or_fail(built_program())) };
        let name = |peer: &Peer| peer.name().replace("server", peer.version());
        match Peer::ALL.into_iter().find(|peer| name(peer) == server) {
            Some(peer) => Setup::peer(peer),
            None => Setup::new(server),
        }
    }
}

fn built_program() -> Result<PathBuf, &'static str> {
    // A doc test runs from a temporary folder, but cargo names the build's folders in its library path.
    let variable =
        if cfg!(target_os = "macos") { "DYLD_FALLBACK_LIBRARY_PATH" } else { "LD_LIBRARY_PATH" };
    let libraries = env::var_os(variable).unwrap_or_default();
    let mut hints = env::current_exe().into_iter().chain(env::split_paths(&libraries));
    // Cargo keeps this lock file in the folder of each profile, such as target/debug.
    let program = hints.find_map(|hint| {
        Some(hint.ancestors().find(|folder| folder.join(".cargo-lock").exists())?.join("larder"))
    });
    program.filter(|program| program.is_file()).ok_or(
        "this test needs the larder program: run `cargo build` first (with the same profile), \
         or run `cargo test` for the whole workspace, or set SERVER to the path of a server",
    )
}
