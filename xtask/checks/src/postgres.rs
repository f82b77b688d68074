//! A PostgreSQL of one's own with the database `shop`, a bare client for it, and the process of a follower.

use std::fs::{self, File};
use std::io::{BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use larder_base::bytes::Reader;
use larder_testing::{Folder, PATIENCE, free_port, signal};
use xtask::foreign;

use crate::servers::eventually;

/// The variable that lists folders with PostgreSQL's programs, as the `PATH` does.
pub const VARIABLE: &str = "LARDER_POSTGRES";
/// PostgreSQL refuses to run as root.
const UNPRIVILEGED: u32 = 65_534;

/// The folders of [`VARIABLE`], or else the one on the `PATH`, or else all that Debian's packages have.
pub fn installations() -> Result<Vec<PathBuf>> {
    if let Some(list) = std::env::var_os(VARIABLE) {
        return Ok(std::env::split_paths(&list).collect());
    }
    let has_programs = |folder: &PathBuf| folder.join("initdb").exists();
    let mut found = Vec::from_iter(std::env::split_paths(&foreign::path()).find(has_programs));
    if found.is_empty() {
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        found.extend(versions.map(|it| it.path().join("bin")).filter(has_programs));
    }
    ensure!(!found.is_empty(), "install PostgreSQL (Debian: postgresql), or set {VARIABLE}");
    Ok(found)
}

/// A running server that trusts every local user. It ends with this value.
pub struct Postgres {
    /// Its port.
    pub port: u16,
    /// Its files are in `data` there.
    pub folder: Folder,
    programs: PathBuf,
    is_root: bool,
    process: Option<Child>,
}

impl Postgres {
    /// Creates and starts it, with these lines in its configuration.
    pub fn start(programs: &Path, config: &str) -> Result<Postgres> {
        let folder = Folder::new("postgres");
        let is_root = fs::metadata(&folder.0)?.uid() == 0;
        let mut this = Postgres {
            port: free_port(),
            folder,
            programs: programs.to_owned(),
            is_root,
            process: None,
        };
        this.hand_over(&this.folder.0)?;
        foreign::run(
            this.program("initdb")
                .args("-N -A trust -U postgres -E UTF8 --no-locale data".split(' '))
                .stdout(Stdio::null()),
        )?;
        let own = format!(
            "port = {}\nlisten_addresses = '127.0.0.1'\nunix_socket_directories = ''\nfsync = off\n",
            this.port
        );
        File::options()
            .append(true)
            .open(this.folder.path("data/postgresql.conf"))?
            .write_all((own + config).as_bytes())?;
        this.launch()?;
        Sql::connect(this.port, "postgres")?.run("CREATE DATABASE shop")?;
        Ok(this)
    }

    /// Lets the server read a file.
    pub fn hand_over(&self, path: &Path) -> Result<()> {
        Ok(chown(path, self.is_root.then_some(UNPRIVILEGED), None)?)
    }

    /// One of its programs, to be run in its folder.
    pub fn program(&self, name: &str) -> Command {
        let mut command = Command::new(self.programs.join(name));
        command
            .current_dir(&self.folder.0)
            .env("PGHOST", "127.0.0.1")
            .env("PGPORT", self.port.to_string())
            .env("PGUSER", "postgres");
        if self.is_root {
            command.uid(UNPRIVILEGED).gid(UNPRIVILEGED);
        }
        command
    }

    /// Starts it on its files.
    pub fn launch(&mut self) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.folder.path("log"))?;
        self.process = Some(
            self.program("postgres")
                .args(["-D", "data"])
                .stdout(log.try_clone()?)
                .stderr(log)
                .spawn()?,
        );
        eventually(|| Sql::connect(self.port, "postgres").map(drop))
    }

    /// Ends it without a checkpoint.
    pub fn crash(&mut self) -> Result<()> {
        let Some(mut process) = self.process.take() else { return Ok(()) };
        signal(process.id(), "-QUIT")?;
        Ok(process.wait().map(drop)?)
    }

    /// A session of the superuser.
    pub fn connect(&self) -> Result<Sql> {
        Sql::connect(self.port, "shop")
    }

    /// Runs statements in a session of their own.
    pub fn run(&self, sql: &str) -> Result<Vec<String>> {
        self.connect()?.run(sql)
    }

    /// The follower's URL.
    pub fn url(&self) -> String {
        format!("postgres://larder@127.0.0.1:{}/shop", self.port)
    }

    /// Runs the output of `--print-setup`, as the manual does.
    pub fn set_up(&self, larder: &str) -> Result<()> {
        let script =
            Command::new(larder).args(["follow", &self.url(), "--print-setup"]).output()?.stdout;
        let script = self.folder.file("setup.sql", str::from_utf8(&script)?);
        foreign::run(
            self.program("psql")
                .args(["-qX", "-v", "ON_ERROR_STOP=1", "shop"])
                .stdin(File::open(script)?),
        )
    }

    /// The command of a follower into this address.
    pub fn follow(&self, larder: &str, address: &str) -> Command {
        let mut command = Command::new(larder);
        command.args(["follow", &self.url(), address]);
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let _ = self.crash();
    }
}

/// A session that sends simple queries.
pub struct Sql(BufReader<TcpStream>);

impl Sql {
    /// Logs in as the superuser.
    pub fn connect(port: u16, database: &str) -> Result<Sql> {
        let socket = TcpStream::connect(("127.0.0.1", port))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(10 * PATIENCE))?;
        let mut this = Sql(BufReader::new(socket));
        this.exchange(b"", &format!("\0\x03\0\0user\0postgres\0database\0{database}\0\0"))?;
        Ok(this)
    }

    /// Runs statements, and returns the first field of each row. After an error, the session must be dropped.
    pub fn run(&mut self, sql: &str) -> Result<Vec<String>> {
        self.exchange(b"Q", &format!("{sql}\0")).with_context(|| format!("{sql:.200}"))
    }

    fn exchange(&mut self, kind: &[u8], body: &str) -> Result<Vec<String>> {
        let len = u32::try_from(body.len() + 4)?.to_be_bytes();
        self.0.get_mut().write_all(&[kind, &len, body.as_bytes()].concat())?;
        let mut rows = Vec::new();
        loop {
            let mut head = [0; 5];
            self.0.read_exact(&mut head)?;
            let [kind, len @ ..] = head;
            let mut body = vec![0; (u32::from_be_bytes(len) as usize).saturating_sub(4)];
            self.0.read_exact(&mut body)?;
            match kind {
                b'Z' => return Ok(rows),
                b'E' => bail!("{}", String::from_utf8_lossy(&body).replace('\0', " ")),
                b'D' => {
                    let mut row = Reader(&body);
                    let (_fields, len) = (row.u16_be()?, row.u32_be()?);
                    // NULL has the length -1.
                    rows.push(
                        String::from_utf8_lossy(row.take(len).unwrap_or_default()).into_owned(),
                    );
                }
                _ => {}
            }
        }
    }
}

/// The process of `larder follow`, which is killed with this value.
pub struct Follower {
    process: Child,
    folder: Folder,
}

impl Follower {
    /// Starts it, and waits until it follows.
    pub fn start(command: &mut Command) -> Result<Follower> {
        let folder = Folder::new("follower");
        let process =
            command.stdin(Stdio::null()).stderr(File::create(folder.path("log"))?).spawn()?;
        let this = Follower { process, folder };
        this.await_line("Following").map(|()| this)
    }

    /// The ID of its process.
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// What it has logged.
    pub fn log(&self) -> String {
        fs::read_to_string(self.folder.path("log")).unwrap_or_default()
    }

    /// Waits until its last line contains some words.
    pub fn await_line(&self, words: &str) -> Result<()> {
        eventually(|| {
            let log = self.log();
            ensure!(
                log.lines().last().is_some_and(|it| it.contains(words)),
                "the follower does not say '{words}':\n{log}"
            );
            Ok(())
        })
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}
