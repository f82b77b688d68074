//! The servers of a check, started by `larder-testing`, and a client that reads typed replies.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use larder_protocol::encode::encode_command;
use larder_protocol::response::{Value, parse};
use larder_testing::PATIENCE;

use crate::foreign;

/// A running server that the threads of a check share.
pub struct Server {
    process: Mutex<larder_testing::Server>,
    /// Its port on loopback.
    pub port: u16,
}

impl Server {
    /// Starts a program as a server without persistence and waits until it serves.
    pub fn start(program: &str) -> Result<Server> {
        Server::start_with(program, &[])
    }

    /// The same with more options.
    pub fn start_with(program: &str, options: &[&str]) -> Result<Server> {
        let options = [&["--appendonly", "no", "--enable-debug-command", "yes"], options].concat();
        let process = larder_testing::Server::plain(&foreign::absolute(program)?, &options)?;
        Ok(Server { port: process.port, process: Mutex::new(process) })
    }

    /// Starts a program without persistence under a tool that keeps its process ID, such as Valgrind.
    pub fn start_under(tool: &[&str], program: &str, options: &[&str]) -> Result<Server> {
        let (name, tool_options) = tool.split_first().context("a tool has a name")?;
        let (mut command, port) = (Command::new(name), larder_testing::free_port());
        command.args(tool_options).arg(foreign::absolute(program)?).stdout(Stdio::null());
        command.args(["--port", &port.to_string(), "--save", ""]).args(options);
        Ok(Server { port, process: Mutex::new(larder_testing::Server::start(command, port)?) })
    }

    /// Ends it, and starts it anew with what it kept.
    pub fn restart(&mut self, ending: Shutdown) -> Result<()> {
        match ending {
            Shutdown::Kill => self.process().kill()?,
            Shutdown::Term => self.process().signal("-TERM")?,
        }
        self.start_again()
    }

    /// Starts one anew that has ended, or is about to.
    pub fn start_again(&self) -> Result<()> {
        Ok(self.process().start_again()?)
    }

    /// Waits until it has exited.
    pub fn wait(&self) -> Result<()> {
        Ok(self.process().wait().map(drop)?)
    }

    fn process(&self) -> MutexGuard<'_, larder_testing::Server> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Its process.
    pub fn pid(&self) -> u32 {
        self.process().child.id()
    }

    /// A connection to it.
    pub fn connect(&self) -> Result<Client> {
        Client::connect(self.port)
    }
}

/// How a server ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shutdown {
    /// By kill -9.
    Kill,
    /// By a signal that it obeys.
    Term,
}

/// Waits until a server has loaded its data: it answers before.
pub fn wait_until_loaded(client: &mut Client) -> Result<()> {
    let mut patience = Patience::of(PATIENCE);
    while matches!(client.call(&["DBSIZE"])?, Value::Error(_)) {
        ensure!(patience.nap(Duration::from_millis(5)), "it loads for ever");
    }
    Ok(())
}

/// A time to wait for something, told by naps and not by the clock: on a busy machine all of us may be stopped for a while.
pub struct Patience {
    left: Duration,
}

impl Patience {
    /// That long.
    pub fn of(left: Duration) -> Patience {
        Patience { left }
    }

    /// Waits a little; false if that was the last time.
    pub fn nap(&mut self, nap: Duration) -> bool {
        std::thread::sleep(nap);
        self.left = self.left.saturating_sub(nap);
        !self.left.is_zero()
    }
}

/// A blocking connection.
pub struct Client {
    stream: TcpStream,
    received: Vec<u8>,
    /// Bytes of `received` already returned.
    taken: usize,
}

impl Client {
    /// To a port of loopback.
    pub fn connect(port: u16) -> Result<Client> {
        Client::over(TcpStream::connect(("127.0.0.1", port))?)
    }

    /// To `IP:PORT`, which may not answer.
    pub fn connect_within(address: &str, limit: Duration) -> Result<Client> {
        Client::over(TcpStream::connect_timeout(&address.parse()?, limit)?)
    }

    fn over(stream: TcpStream) -> Result<Client> {
        stream.set_nodelay(true)?;
        Ok(Client { stream, received: Vec::new(), taken: 0 })
    }

    /// Sends a command without waiting.
    pub fn send(&mut self, args: &[impl AsRef<[u8]>]) -> Result<()> {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, args);
        Ok(self.stream.write_all(&bytes)?)
    }

    /// Sends many commands in one write.
    pub fn send_all(&mut self, commands: &[Vec<Vec<u8>>]) -> Result<()> {
        let mut bytes = Vec::new();
        for args in commands {
            encode_command(&mut bytes, args);
        }
        Ok(self.stream.write_all(&bytes)?)
    }

    /// The next reply or push; an error after `wait`.
    pub fn read(&mut self, wait: Duration) -> Result<Value> {
        loop {
            let rest = self.received.get(self.taken..).unwrap_or(&[]);
            if let Some((value, used)) = parse(rest).context("not RESP")? {
                self.taken += used;
                return Ok(value);
            }
            self.received.drain(..self.taken);
            self.taken = 0;
            self.stream.set_read_timeout(Some(wait))?;
            let mut buffer = [0; 16_384];
            let count = match self.stream.read(&mut buffer) {
                // Stopped and set going again.
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                read => read.context("no reply in time")?,
            };
            if count == 0 {
                bail!("the server closed the connection");
            }
            self.received.extend_from_slice(buffer.get(..count).unwrap_or(&[]));
        }
    }

    /// Sends a command that must succeed.
    pub fn expect(&mut self, args: &[impl AsRef<[u8]> + std::fmt::Debug]) -> Result<Value> {
        let reply = self.call(args)?;
        ensure!(!matches!(reply, Value::Error(_)), "{args:?}: {reply:?}");
        Ok(reply)
    }

    /// The same where the reply is a text.
    pub fn text(&mut self, args: &[impl AsRef<[u8]> + std::fmt::Debug]) -> Result<String> {
        self.expect(args).map(text_of)
    }

    /// Sends a command and reads its reply.
    pub fn call(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Value> {
        self.send(args)?;
        self.read(PATIENCE)
    }
}

/// A reply as a text.
pub fn text_of(value: Value) -> String {
    match value {
        Value::Bulk(text) | Value::Simple(text) | Value::Error(text) => {
            String::from_utf8_lossy(&text).into_owned()
        }
        other => format!("{other:?}"),
    }
}
