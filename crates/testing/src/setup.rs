//! The builder of servers.

use std::path::{self, Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

use crate::or_fail;
use crate::peer::Peer;
use crate::ports::free_port;
use crate::server::{Server, home_of};
use crate::settle::try_settled;

/// How to start a server. One value can start many.
///
/// Unless its options say otherwise, the server listens on a free loopback port, takes no snapshots, begins a full
/// sync without delay, and logs to the file `log` in a new folder. A failing test prints the end of that log.
#[derive(Clone, Debug)]
#[must_use]
pub struct Setup {
    program: PathBuf,
    tool: Vec<String>,
    environment: Vec<(String, String)>,
    /// The kit's own options, which both the lines and the arguments override.
    defaults: Vec<(&'static str, String)>,
    lines: Option<String>,
    arguments: Vec<String>,
    login: Vec<String>,
    port: Option<u16>,
    dir: Option<PathBuf>,
}

impl Setup {
    /// For a program that takes the options of Redis, given by its path or its name on the `PATH`.
    pub fn new(program: impl AsRef<Path>) -> Setup {
        let defaults = [("bind", "127.0.0.1"), ("save", ""), ("repl-diskless-sync-delay", "0")];
        Setup {
            program: program.as_ref().to_owned(),
            tool: Vec::new(),
            environment: Vec::new(),
            defaults: defaults.map(|(name, value)| (name, value.to_owned())).into(),
            lines: None,
            arguments: Vec::new(),
            login: Vec::new(),
            port: None,
            dir: None,
        }
    }

    /// For a release of Redis or Valkey, which must be installed.
    #[track_caller]
    pub fn peer(peer: Peer) -> Setup {
        Setup::new(peer.server())
    }

    /// Replaces the program, and keeps everything else.
    pub fn program(mut self, program: impl AsRef<Path>) -> Setup {
        self.program = program.as_ref().to_owned();
        self
    }

    /// Adds `--name value` to the command line.
    pub fn option(self, name: &str, value: impl ToString) -> Setup {
        self.args(&[&format!("--{name}"), &value.to_string()])
    }

    /// Adds arguments to the command line.
    pub fn args(mut self, arguments: &[&str]) -> Setup {
        self.arguments.extend(arguments.iter().map(ToString::to_string));
        self
    }

    /// Adds lines to the configuration file, `server.conf` in the server's folder. The kit's own options then go
    /// into that file too. Without this call the server has no such file.
    pub fn config(mut self, lines: &str) -> Setup {
        self.lines.get_or_insert_default().extend([lines, "\n"]);
        self
    }

    /// Sets `requirepass` and `masterauth`, and makes [`Server::connect`] log in.
    pub fn password(mut self, password: &str) -> Setup {
        self.login = vec![password.to_owned()];
        self.default("requirepass", password).default("masterauth", password)
    }

    /// Makes [`Server::connect`] log in as a user that the options define.
    pub fn login(mut self, user: &str, password: &str) -> Setup {
        self.login = vec![user.to_owned(), password.to_owned()];
        self
    }

    /// Uses a port that the caller has from [`free_port`].
    pub fn port(mut self, port: u16) -> Setup {
        self.port = Some(port);
        self
    }

    /// Keeps data and log in a folder that outlives the server. The folder is created if need be.
    pub fn dir(mut self, dir: impl AsRef<Path>) -> Setup {
        self.dir = Some(dir.as_ref().to_owned());
        self
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: &str, value: impl ToString) -> Setup {
        self.environment.push((name.to_owned(), value.to_string()));
        self
    }

    /// Runs the server under a tool that keeps its process ID, such as Valgrind, with the tool's own arguments.
    pub fn under(mut self, tool: &[&str]) -> Setup {
        self.tool = tool.iter().map(ToString::to_string).collect();
        self
    }

    /// Turns cluster mode on, with a node timeout so long that a busy machine causes no failover. A test of
    /// failover sets its own `cluster-node-timeout`.
    pub fn cluster_enabled(self) -> Setup {
        self.default("cluster-enabled", "yes").default("cluster-node-timeout", "60000")
    }

    /// Starts a server, and waits until it serves.
    #[track_caller]
    pub fn start(&self) -> Server {
        or_fail(self.try_start())
    }

    /// Starts a server, and waits until it serves.
    pub fn try_start(&self) -> io::Result<Server> {
        let mut server = self.try_launch()?;
        server.wait_until_serving()?;
        Ok(server)
    }

    /// Starts a replica outside a cluster, and waits until it and its primary have [settled](crate::settled).
    #[track_caller]
    pub fn start_replica_of(&self, primary: &Server) -> Server {
        or_fail(self.try_start_replica_of(primary))
    }

    /// Starts a replica outside a cluster, and waits until it and its primary have [settled](crate::settled).
    pub fn try_start_replica_of(&self, primary: &Server) -> io::Result<Server> {
        let port = primary.port.to_string();
        let setup = match self.lines {
            Some(_) => self.clone().config(&format!("replicaof 127.0.0.1 {port}")),
            None => self.clone().args(&["--replicaof", "127.0.0.1", &port]),
        };
        let replica = setup.try_start()?;
        try_settled([primary, &replica])?;
        Ok(replica)
    }

    /// Starts a server, and returns at once.
    pub fn try_launch(&self) -> io::Result<Server> {
        let port = self.port.unwrap_or_else(free_port);
        let dir = path::absolute(self.dir.clone().unwrap_or_else(|| home_of(port)))?;
        fs::create_dir_all(&dir)?;
        let mut defaults = vec![
            ("port", port.to_string()),
            ("dir", dir.display().to_string()),
            ("logfile", dir.join("log").display().to_string()),
        ];
        defaults.extend_from_slice(&self.defaults);

        let mut command = self.command()?;
        if let Some(lines) = &self.lines {
            let own: String =
                defaults.iter().map(|(name, value)| format!("{name} {value:?}\n")).collect();
            let file = dir.join("server.conf");
            fs::write(&file, own + lines)?;
            command.arg(file);
        } else {
            let defaults = defaults.into_iter().map(|(name, value)| [format!("--{name}"), value]);
            command.args(defaults.filter(|[name, _]| !self.arguments.contains(name)).flatten());
        }
        command.args(&self.arguments).current_dir(dir);
        let mut server = Server::launch(command, port)?;
        server.login.clone_from(&self.login);
        Ok(server)
    }

    /// Gives one of several servers its own part of the caller's folder, and its own port after the caller's.
    pub(crate) fn numbered(mut self, number: u16) -> Setup {
        self.dir = self.dir.map(|dir| dir.join(number.to_string()));
        self.port = self.port.map(|first| first + number);
        self
    }

    fn default(mut self, name: &'static str, value: &str) -> Setup {
        self.defaults.retain(|(other, _)| *other != name);
        self.defaults.push((name, value.to_owned()));
        self
    }

    fn command(&self) -> io::Result<Command> {
        // A relative path starts at the caller's working directory, not at the server's.
        let is_path = self.program.components().count() > 1;
        let program = if is_path { path::absolute(&self.program)? } else { self.program.clone() };
        let mut command = Command::new(&program);
        if let Some((tool, arguments)) = self.tool.split_first() {
            command = Command::new(tool);
            command.args(arguments).arg(program);
        }
        command.envs(self.environment.iter().cloned()).stdin(Stdio::null()).stdout(Stdio::null());
        Ok(command)
    }
}
