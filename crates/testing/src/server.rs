//! A server process that belongs to a test: Larder, a peer, a Sentinel or a whole `larder up`.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Child, Command, ExitStatus, Stdio};

use crate::folder::Folder;
use crate::ports::free_port;
use crate::wait::{PATIENCE, holds_in_time};

/// A running server. It is killed when it is dropped.
pub struct Server {
    /// Its process.
    pub child: Child,
    /// Its port on loopback.
    pub port: u16,
    /// Its working directory, unless the command names another one.
    pub home: Folder,
    command: Command,
    /// Whether it has processes of its own, which a kill would leave running.
    supervises: bool,
}

impl Server {
    /// Starts a server without persistence on a free port, and waits until it serves.
    pub fn plain(program: &str, options: &[&str]) -> io::Result<Server> {
        let port = free_port();
        let mut command = Command::new(program);
        command.args(["--port", &port.to_string(), "--save", ""]).args(options);
        command.stdout(Stdio::null());
        Server::start(command, port)
    }

    /// Runs a command that listens on `port`, and waits until it serves.
    pub fn start(command: Command, port: u16) -> io::Result<Server> {
        let mut server = Server::launch(command, port)?;
        server.wait_until_serving()?;
        Ok(server)
    }

    /// Runs a command that listens on `port`, and returns at once.
    pub fn launch(mut command: Command, port: u16) -> io::Result<Server> {
        // Named by the port, because CONFIG REWRITE records it for the next server on that port.
        let home = Folder(
            std::env::temp_dir().join(format!("larder-server-{}-{port}", std::process::id())),
        );
        std::fs::create_dir_all(&home.0)?;
        if command.get_current_dir().is_none() {
            // A relative path names the program from the caller's directory, not from the server's.
            if command.get_program().as_encoded_bytes().contains(&b'/')
                && std::path::Path::new(command.get_program()).is_relative()
            {
                let path = command.get_program().display();
                return Err(io::Error::other(format!("{path}: give the program's absolute path")));
            }
            command.current_dir(&home.0);
        }
        let child = spawn(&mut command)?;
        Ok(Server { child, port, home, command, supervises: false })
    }

    /// Runs `larder up`, whose first node listens on `port`, and returns at once. Dropping it stops the nodes as
    /// Ctrl-C does. Its further ports are off unless the command names them, because their defaults may belong to other tests.
    pub fn launch_cluster(mut command: Command, port: u16) -> io::Result<Server> {
        const FURTHER_PORTS: &[&str] =
            &["--forward-port", "--forward-tls-port", "--http-port", "--memcached-port"];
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
        let mut exit = Ok(None);
        let settled = holds_in_time(|| {
            // The process is looked at first: once it has exited, an answer on its port comes from another one.
            exit = self.child.try_wait();
            !matches!(exit, Ok(None)) || probe(self.port) == Probe::Serving
        });
        match exit? {
            Some(status) => Err(self.error(&format!("exited at its start: {status}"))),
            None if settled => Ok(()),
            None => Err(self.error("does not answer")),
        }
    }

    /// Sends a signal, written as an option of `kill`. With `-STOP` it returns when the process has stopped.
    pub fn signal(&self, signal: &str) -> io::Result<()> {
        let id = self.child.id().to_string();
        if !Command::new("kill").args([signal, &id]).status()?.success() {
            return Err(self.error(&format!("did not take the signal {signal}")));
        }
        // One thread receives the signal and stops the others, which serve until then.
        let is_stopped = || {
            let state = Command::new("ps").args(["-o", "state=", "-p", &id]).output();
            state.is_ok_and(|state| state.stdout.trim_ascii().starts_with(b"T"))
        };
        if signal == "-STOP" && !holds_in_time(is_stopped) {
            return Err(self.error("does not stop"));
        }
        Ok(())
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
        self.wait()?;
        self.child = spawn(&mut self.command)?;
        self.wait_until_serving()
    }

    fn error(&self, what: &str) -> io::Error {
        let program = self.command.get_program().display();
        io::Error::other(format!("{program} on port {} {what}", self.port))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.supervises && matches!(self.child.try_wait(), Ok(None)) {
            let _ = self.signal("-INT").and_then(|()| self.wait());
        }
        let _ = self.kill();
    }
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
    let reply = || -> io::Result<Vec<u8>> {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(b"PING\r\n")?;
        let mut line = Vec::new();
        BufReader::new(stream).read_until(b'\n', &mut line)?;
        Ok(line)
    };
    match reply() {
        Ok(line) if line.starts_with(b"-LOADING") => Probe::Loading,
        // A connection to a closed port can meet itself, and then reads its own PING.
        Ok(line) if line.starts_with(b"+") || line.starts_with(b"-") => Probe::Serving,
        Ok(_) | Err(_) => Probe::Silent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_exits_at_its_start_is_reported() {
        let error = Server::start(Command::new("false"), free_port()).err().unwrap();
        assert!(error.to_string().contains("exited at its start"), "{error}");
    }
}
