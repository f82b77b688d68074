//! Clients over TLS, with and without a certificate of their own; and what they say where theirs is missing or of a foreign
//! authority, or the server's is. The certificates are those of `larder tls-init`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use larder_checks::servers;
use larder_testing::{Peer, Server, free_port};

use super::{REDIS_PY, last_line, python_command, redis_rs_program};
use crate::foreign;

/// Drives a server that wants certificates.
type Check = fn(&Encrypted) -> Result<String>;

/// The clients.
pub const CHECKS: &[(&str, Check)] = &[
    ("redis-cli-tls", redis_cli),
    ("redis-py-tls", redis_py),
    ("ioredis-tls", ioredis),
    ("redis-rs-tls", redis_rs),
];

/// A server with a port for TLS beside the plain one.
pub struct Encrypted {
    _server: Server,
    port: String,
    /// Certificates of its authority, and of another.
    own: PathBuf,
    foreign: PathBuf,
}

impl Drop for Encrypted {
    fn drop(&mut self) {
        for folder in [&self.own, &self.foreign] {
            let _ = std::fs::remove_dir_all(folder);
        }
    }
}

/// Runs a client against a fresh server.
pub fn run(subject: &str, check: Check) -> Result<String> {
    let port = free_port().to_string();
    let folder = |name| {
        let name = format!("larder-clients-{}-{port}-{name}", std::process::id());
        let folder = std::env::temp_dir().join(name);
        let made = Command::new(subject).arg("tls-init").arg(&folder).output()?;
        ensure!(made.status.success(), "tls-init: {}", String::from_utf8_lossy(&made.stderr));
        Ok(folder)
    };
    let (own, foreign) = (folder("own")?, folder("foreign")?);
    let file = |name| own.join(name).display().to_string();
    let options = [
        ("--tls-port", port.clone()),
        ("--tls-cert-file", file("server.crt")),
        ("--tls-key-file", file("server.key")),
        ("--tls-ca-cert-file", file("ca.crt")),
    ];
    let options: Vec<&str> =
        options.iter().flat_map(|(name, value)| [*name, value.as_str()]).collect();
    let server = servers::start(subject, &options)?;
    check(&Encrypted { _server: server, port, own, foreign })
}

impl Encrypted {
    /// The arguments that all scripts take.
    fn give(&self, command: &mut Command) -> Result<String> {
        last_line(command.arg(&self.port).arg(&self.own).arg(&self.foreign))
    }

    /// What redis-cli says, whatever comes of it.
    fn cli(&self, trusted: &Path, shown: Option<&Path>, words: &[&str]) -> Result<String> {
        let mut command = Command::new(Peer::Redis70.tool("redis-cli"));
        command.args(["--tls", "-p", &self.port, "--cacert"]).arg(trusted.join("ca.crt"));
        if let Some(shown) = shown {
            command.arg("--cert").arg(shown.join("client.crt"));
            command.arg("--key").arg(shown.join("client.key"));
        }
        let output = command.args(words).output().context("redis-cli does not start")?;
        let text = [output.stdout, output.stderr].concat();
        Ok(String::from_utf8_lossy(&text).trim_end().to_owned())
    }
}

fn redis_cli(server: &Encrypted) -> Result<String> {
    let (own, foreign) = (server.own.as_path(), server.foreign.as_path());
    // Of a server that refuses it after its own part of the handshake is over, as TLS 1.3 has it, it tells no more.
    let closed = "Error: Server closed the connection";
    let steps: &[(&Path, Option<&Path>, &[&str], &str)] = &[
        (own, Some(own), &["set", "key", "value"], "OK"),
        (own, Some(own), &["get", "key"], "value"),
        (own, None, &["ping"], closed),
        (own, Some(foreign), &["ping"], closed),
        (foreign, Some(own), &["ping"], "SSL_connect failed: certificate verify failed"),
        (own, Some(own), &["config", "set", "tls-auth-clients", "no"], "OK"),
        (own, None, &["get", "key"], "value"),
    ];
    for (trusted, shown, words, wanted) in steps {
        let said = server.cli(trusted, *shown, words)?;
        if !said.ends_with(*wanted) {
            bail!("redis-cli {words:?}, showing {shown:?}: {said:?} instead of {wanted:?}");
        }
    }
    Ok("with and without a certificate, three refusals".to_owned())
}

fn redis_py(server: &Encrypted) -> Result<String> {
    server.give(&mut python_command(REDIS_PY, "redis_py_tls.py")?)
}

fn ioredis(server: &Encrypted) -> Result<String> {
    let folder = foreign::node_clients()?;
    server.give(Command::new("node").arg(folder.join("ioredis_tls.mjs")))
}

fn redis_rs(server: &Encrypted) -> Result<String> {
    server.give(&mut redis_rs_program("tls")?)
}
