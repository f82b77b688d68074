//! A server process that belongs to a test: Larder, a peer, a Sentinel or a whole `larder up`.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::{fs, io};

use crate::client::Client;
use crate::failure::{print_end_on_failure, remember_panics};
use crate::folder::Folder;
use crate::or_fail;
use crate::reply::Reply;
use crate::request::Request;
use crate::wait::holds_in_time;

/// A running server. It is killed when it is dropped.
pub struct Server {
    /// Its process.
    pub child: Child,
    /// Its port on loopback.
    pub port: u16,
    /// Its working directory, unless the command names another one.
    pub home: Folder,
    /// The arguments of AUTH with which [`Server::connect`] logs in, if there are any.
    pub login: Vec<String>,
    command: Command,
    /// Whether it has processes of its own, which a kill would leave running.
    supervises: bool,
}

impl Server {
    /// Runs a command that listens on `port`, and waits until it serves.
    pub fn start(command: Command, port: u16) -> io::Result<Server> {
        let mut server = Server::launch(command, port)?;
        server.wait_until_serving()?;
        Ok(server)
    }

    /// Runs a command that listens on `port`, and returns at once.
    pub fn launch(mut command: Command, port: u16) -> io::Result<Server> {
        remember_panics();
        let home = Folder(home_of(port));
        fs::create_dir_all(&home.0)?;
        if command.get_current_dir().is_none() {
            // A relative path names the program from the caller's directory, not from the server's.
            if command.get_program().as_encoded_bytes().contains(&b'/')
                && Path::new(command.get_program()).is_relative()
            {
                let path = command.get_program().display();
                return Err(io::Error::other(format!("{path}: give the program's absolute path")));
            }
            command.current_dir(&home.0);
        }
        let child = spawn(&mut command)?;
        Ok(Server { child, port, home, login: Vec::new(), command, supervises: false })
    }

    /// Runs `larder up`, whose first node listens on `port`, and returns at once. Dropping it stops the nodes as
    /// Ctrl-C does. Its further ports are off unless the command names them, because their defaults may belong to other tests.
    pub fn launch_cluster(mut command: Command, port: u16) -> io::Result<Server> {
        const FURTHER_PORTS: &[&str] = &[
            "--forward-port",
            "--forward-tls-port",
            "--http-port",
            "--memcached-port",
            "--reader-port",
            "--reader-tls-port",
            "--sentinel-port",
            "--sentinel-tls-port",
        ];
        for option in FURTHER_PORTS {
            if command.get_args().all(|given| given != *option) {
                command.args([option, "0"]);
            }
        }
        let mut server = Server::launch(command, port)?;
        server.supervises = true;
        Ok(server)
    }

    /// Waits until it has loaded its data and answers. Fails if the process exits first.
    pub fn wait_until_serving(&mut self) -> io::Result<()> {
        /// A load that takes seconds of CPU time may need more than the usual patience on a busy machine.
        const WAITS_WHILE_LOADING: usize = 5;
        let (mut exit, mut found) = (Ok(None), Probe::Silent);
        for _ in 0..WAITS_WHILE_LOADING {
            let is_over = holds_in_time(|| {
                // The process is looked at first: once it has exited, an answer on its port comes from another one.
                exit = self.child.try_wait();
                if !matches!(exit, Ok(None)) {
                    return true;
                }
                found = self.probe();
                found == Probe::Serving
            });
            if is_over || found != Probe::Loading {
                break;
            }
        }
        match exit? {
            Some(status) => Err(self.error(&format!("exited at its start: {status}"))),
            None if found == Probe::Serving => Ok(()),
            None if found == Probe::Loading => Err(self.error("is still loading")),
            None => Err(self.error("does not answer")),
        }
    }

    /// With a password, NOAUTH hides whether the server is still loading.
    fn probe(&self) -> Probe {
        let is_loading = || {
            let reply = self.try_connect().and_then(|mut client| client.try_ask_any("PING"));
            reply.is_ok_and(|reply| reply.is_error("LOADING"))
        };
        match probe(self.port) {
            Probe::Serving if !self.login.is_empty() && is_loading() => Probe::Loading,
            found => found,
        }
    }

    /// Sends a signal, written as an option of `kill`. With `-STOP` it returns when the process has stopped.
    pub fn signal(&self, name: &str) -> io::Result<()> {
        signal(self.child.id(), name)
    }

    /// Ends the process as `kill -9` does.
    pub fn kill(&mut self) -> io::Result<()> {
        self.child.kill()?;
        self.child.wait().map(drop)
    }

    /// Waits until the process exits.
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        holds_in_time(|| !matches!(self.child.try_wait(), Ok(None)));
        self.child.try_wait()?.ok_or_else(|| self.error("does not exit"))
    }

    /// Waits until the process exits, runs the same command with the same files again, and waits until it serves.
    pub fn start_again(&mut self) -> io::Result<()> {
        self.launch_again()?;
        self.wait_until_serving()
    }

    /// The same, but it returns as soon as the new process runs.
    pub fn launch_again(&mut self) -> io::Result<()> {
        self.wait()?;
        self.child = spawn(&mut self.command)?;
        Ok(())
    }

    /// Waits until the process exits, and returns its exit code. `None` means that a signal ended it.
    #[track_caller]
    pub fn ended(&mut self) -> Option<i32> {
        or_fail(self.wait()).code()
    }

    /// Kills the process, and starts it again with the files that it left.
    pub fn restart(&mut self) -> io::Result<()> {
        self.kill()?;
        self.start_again()
    }

    /// Its address, as `127.0.0.1:PORT`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// The path of a file in its working directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.command.get_current_dir().unwrap_or(&self.home.0).join(name)
    }

    /// The text of the file `log` in its working directory.
    #[track_caller]
    pub fn log(&self) -> String {
        await_log_thread(self.child.id());
        or_fail(fs::read_to_string(self.path("log")))
    }

    fn error(&self, what: &str) -> io::Error {
        let program = self.command.get_program().display();
        let log = fs::read_to_string(self.path("log")).unwrap_or_default();
        let last = log.lines().last().map(|line| format!("; its log ends with: {line}"));
        io::Error::other(format!(
            "{program} on port {} {what}{}",
            self.port,
            last.unwrap_or_default()
        ))
    }
}

/// Each of these opens a new connection. [`Client`] describes the commands.
impl Server {
    /// Connects, and logs in if the server has a [`Server::login`].
    #[track_caller]
    pub fn connect(&self) -> Client {
        or_fail(self.try_connect())
    }

    /// Connects, and logs in if the server has a [`Server::login`].
    pub fn try_connect(&self) -> io::Result<Client> {
        connect_as(self.port, &self.login)
    }

    /// Sends a command that must succeed, and returns its reply.
    #[track_caller]
    pub fn ask(&self, request: impl Request) -> Reply {
        self.connect().ask(request)
    }

    /// Sends a command that must succeed, and returns its reply.
    pub fn try_ask(&self, request: impl Request) -> io::Result<Reply> {
        self.try_connect()?.try_ask(request)
    }

    /// Sends a command that must be refused, and returns the error.
    #[track_caller]
    #[must_use = "check that it is the right error"]
    pub fn ask_error(&self, request: impl Request) -> String {
        self.connect().ask_error(request)
    }

    /// Sends a command, and returns its reply even if that is an error.
    #[track_caller]
    #[must_use = "the reply may be an error"]
    pub fn ask_any(&self, request: impl Request) -> Reply {
        self.connect().ask_any(request)
    }

    /// Sends a command after which the server must close the connection without a reply, as SHUTDOWN does.
    #[track_caller]
    pub fn ask_closing(&self, request: impl Request) {
        self.connect().ask_closing(request);
    }

    /// A field of INFO, which must exist.
    #[track_caller]
    pub fn field(&self, name: &str) -> String {
        self.connect().field(name)
    }

    /// A field of INFO, which must be a whole number.
    #[track_caller]
    pub fn figure(&self, name: &str) -> u64 {
        self.connect().figure(name)
    }

    /// Its node ID in a cluster.
    #[track_caller]
    pub fn id(&self) -> String {
        self.ask("CLUSTER MYID").text()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.supervises && matches!(self.child.try_wait(), Ok(None)) {
            let _ = self.signal("-INT").and_then(|()| self.wait());
        }
        let _ = self.kill();
        // A `Folder`, which lies directly in the temporary directory, prints its log itself.
        if self.command.get_current_dir().and_then(Path::parent) != Some(&std::env::temp_dir()) {
            print_end_on_failure(&self.path("log"));
        }
    }
}

/// Sends a signal such as `-TERM` to a process that the caller started, directly or through `larder up`. With `-STOP`
/// it returns when the process has stopped.
pub fn signal(process: u32, name: &str) -> io::Result<()> {
    // The shell has `kill` built in, whereas small systems lack the program of that name.
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", r#"kill "$0" "$1""#, name, &process.to_string()]);
    // One thread receives SIGSTOP and stops the others, which serve until then.
    if shell.status()?.success() && (name != "-STOP" || holds_in_time(|| is_stopped(process))) {
        return Ok(());
    }
    Err(io::Error::other(format!("process {process} did not take the signal {name}")))
}

fn is_stopped(process: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{process}/task")) else {
        // Systems without /proc always have `ps`.
        let state = Command::new("ps").args(["-o", "state=", "-p", &process.to_string()]).output();
        return state.is_ok_and(|state| state.stdout.trim_ascii().starts_with(b"T"));
    };
    threads.flatten().all(|thread| {
        fs::read_to_string(thread.path().join("status"))
            .is_ok_and(|status| status.contains("State:\tT"))
    })
}

/// The folder is named by the port, because CONFIG REWRITE records it for the next server on that port.
pub(crate) fn home_of(port: u16) -> PathBuf {
    std::env::temp_dir().join(format!("larder-server-{}-{port}", std::process::id()))
}

pub(crate) fn connect_as(port: u16, login: &[String]) -> io::Result<Client> {
    let mut client = Client::try_to(port)?;
    if !login.is_empty() {
        client.try_ask([&["AUTH".to_owned()], login].concat())?;
    }
    Ok(client)
}

fn spawn(command: &mut Command) -> io::Result<Child> {
    command.spawn().map_err(|error| {
        let program = command.get_program().display();
        io::Error::new(error.kind(), format!("{program} does not start: {error}"))
    })
}

/// What a PING finds on a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    /// The connection is refused, or closed without a reply.
    Silent,
    /// The server is loading its data.
    Loading,
    /// Any other reply, such as PONG or a request for the password.
    Serving,
}

/// Sends a PING to a loopback port.
pub fn probe(port: u16) -> Probe {
    match Client::try_to(port).and_then(|mut client| client.try_ask_any("PING")) {
        Ok(reply) if reply.is_error("LOADING") => Probe::Loading,
        Ok(Reply::Status(_) | Reply::Error(_)) => Probe::Serving,
        // A connection to a closed port can meet itself, and then reads its own PING.
        Ok(_) | Err(_) => Probe::Silent,
    }
}

/// The text of a server's log, with all lines that precede its replies so far. The last line names the process.
#[track_caller]
pub fn read_log(path: impl AsRef<std::path::Path>) -> String {
    let text = or_fail(fs::read_to_string(&path));
    let process = text.lines().rev().find_map(|line| line.split_once(':')?.0.parse().ok());
    process.into_iter().for_each(await_log_thread);
    or_fail(fs::read_to_string(path))
}

/// Larder writes its log on a thread of its own, which a line wakes before any reply that follows that line.
fn await_log_thread(process: u32) {
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten();
    for stat in threads.flatten().map(|thread| thread.path().join("stat")) {
        let is_busy = |text: String| text.contains("(log) R") || text.contains("(log) D");
        while fs::read_to_string(&stat).is_ok_and(is_busy) {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::free_port;

    #[test]
    fn a_program_that_exits_at_its_start_is_reported() {
        let error = Server::start(Command::new("false"), free_port()).err().unwrap();
        assert!(error.to_string().contains("exited at its start"), "{error}");
    }
}
