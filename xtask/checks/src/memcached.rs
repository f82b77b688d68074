//! What the checks and measurements of the memcached port share: the two servers.

use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_testing::{PATIENCE, Patience, Server, free_port};

/// Starts memcached itself with one thread and these further flags.
pub fn start_peer(flags: &[&str]) -> Result<Server> {
    let mut command = Command::new("memcached");
    // The user counts only if root runs this.
    command.args(["-u", "nobody", "-l", "127.0.0.1"]);
    start(command, flags).context("memcached (Debian: memcached)")
}

/// Starts `larder memcached` in the same way.
pub fn start_subject(program: &str, flags: &[&str]) -> Result<Server> {
    let mut command = Command::new(program);
    command.arg("memcached");
    start(command, flags)
}

fn start(mut command: Command, flags: &[&str]) -> Result<Server> {
    let port = free_port();
    command.args(["-p", &port.to_string(), "-t", "1"]).args(flags).stdout(Stdio::null());
    let mut server = Server::launch(command, port)?;
    let mut patience = Patience::of(PATIENCE);
    while TcpStream::connect(("127.0.0.1", port)).is_err() {
        ensure!(server.child.try_wait()?.is_none(), "it exited at its start");
        ensure!(patience.nap(Duration::from_millis(10)), "it does not listen");
    }
    Ok(server)
}

/// A connection whose reads fail when nothing comes.
pub fn connect(server: &Server) -> Result<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", server.port))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    Ok(stream)
}
