//! The processes of the nodes: starting them, receiving their reports, and stopping them. A node is never killed while it
//! has its folder, because that would lose the data that it has not saved.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use larder_cluster::nodes_conf::NodeLine;
use larder_server::startup::launcher::{self, Report};
use rustix::process::{Pid, Signal, kill_process};

use super::layout::Node;
use super::login::NodeLogin;
use super::members;
use super::options::Options;
use super::record::Claim;

/// The signal that stops a node: `shutdown-on-sigint` is set so that the node does not wait for the others.
const STOP: Signal = Signal::INT;
/// The time after which a node that still runs is asked again to stop.
const RETRY: Duration = Duration::from_secs(3);

/// The process of a node.
pub struct Process {
    pub address: SocketAddr,
    /// Its plain port and its TLS port.
    pub ports: [u16; 2],
    pub zone: String,
    /// Its latest report; `None` while it loads its data.
    pub report: Option<Report>,
    /// Its memory limit, once it has reported that; 0 stands for none.
    pub maxmemory: Option<u64>,
    /// The file that it logs to.
    pub log: PathBuf,
    /// Whether it was outside the cluster when it last started or exited.
    pub is_removed: bool,
    /// Whether it has last started without its cluster configuration.
    pub has_lost_files: bool,
    login: NodeLogin,
    launch: Launch,
    child: Child,
    has_exited: bool,
    reports: BufReader<UnixStream>,
    /// The received part of the next report.
    line: String,
}

/// What each start of a node needs.
struct Launch {
    /// Found once: after an upgrade has replaced the file, the system calls our own program deleted.
    program: PathBuf,
    /// Its configuration. CONFIG REWRITE changes this file, so such a change survives a restart of the node.
    config: PathBuf,
    /// The text that `config` began with.
    config_text: String,
    nodes_conf: PathBuf,
    /// The file with its standard output and error.
    output: PathBuf,
}

impl Process {
    pub fn start(index: u16, node: &Node, options: &Options) -> Result<Process, String> {
        let home = options.node_folder(node.ports);
        let failed = |error| format!("Can't start the node of {}: {error}", home.display());
        let launch = Launch {
            program: std::env::current_exe().map_err(failed)?,
            config: home.join("running.conf"),
            config_text: options.file_text(index, &node.zone)?,
            nodes_conf: options.nodes_conf(node.ports),
            output: home.join("log"),
        };
        let has_lost_files = !launch.nodes_conf.exists();
        let is_removed = members::is_removed(&launch.nodes_conf);
        let (child, socket) =
            launch.write_config().and_then(|()| launch.spawn()).map_err(failed)?;
        Ok(Process {
            address: SocketAddr::new(options.network.host, node.ports.name()),
            ports: [node.ports.plain, node.ports.tls],
            zone: node.zone.clone(),
            report: None,
            maxmemory: None,
            log: options.log(node.ports),
            is_removed,
            has_lost_files,
            login: options.login.clone(),
            launch,
            child,
            has_exited: false,
            reports: BufReader::new(socket),
            line: String::new(),
        })
    }

    /// Starts it again after it has exited.
    pub fn restart(&mut self) -> io::Result<()> {
        self.has_lost_files = !self.launch.nodes_conf.exists();
        if !self.launch.config.exists() {
            self.launch.write_config()?;
        }
        let (child, socket) = self.launch.spawn()?;
        (self.child, self.reports) = (child, BufReader::new(socket));
        (self.has_exited, self.report, self.line) = (false, None, String::new());
        Ok(())
    }

    /// The members that it knows and that are none of these `nodes`.
    pub fn other_members(&self, nodes: &[Process]) -> Vec<NodeLine> {
        members::others(
            &self.launch.nodes_conf,
            &nodes.iter().flat_map(|it| it.ports).collect::<Vec<_>>(),
        )
    }

    pub fn is_running(&self) -> bool {
        !self.has_exited
    }

    /// Receives its reports. Returns its exit status once, when it has exited.
    pub fn poll(&mut self) -> Option<ExitStatus> {
        if self.has_exited {
            return None;
        }
        while self.reports.read_line(&mut self.line).is_ok() && self.line.ends_with('\n') {
            let line = std::mem::take(&mut self.line);
            if let Some(bytes) = line.strip_prefix(launcher::MAXMEMORY) {
                self.maxmemory = bytes.trim_end().parse().ok();
            } else if let Some(login) = line.strip_prefix(launcher::LOGIN) {
                self.login.note(login);
            } else {
                self.report = Report::parse(&line);
            }
        }
        let status = self.child.try_wait().ok()??;
        self.has_exited = true;
        self.is_removed = members::is_removed(&self.launch.nodes_conf);
        Some(status)
    }

    /// The last line that it printed, which has the reason if it could not start.
    pub fn last_words(&self) -> String {
        tail(&self.launch.output).lines().next_back().unwrap_or_default().to_owned()
    }

    /// Why it has probably died, and what to do about that.
    pub fn likely_cause(&self, status: ExitStatus) -> String {
        let output = self.launch.output.display();
        match status.signal() {
            Some(signal) if signal == Signal::KILL.as_raw() => {
                let cure = if self.maxmemory == Some(0) { "Set" } else { "Lower" };
                format!(
                    "Unless you have killed it, the system has run out of memory. {cure} --maxmemory, or start fewer nodes."
                )
            }
            _ => format!("The last line of {output} is: {}", self.last_words()),
        }
    }

    /// Its latest warning that contains this text.
    pub fn last_warning(&self, about: &str) -> Option<String> {
        let (log, own) = (tail(&self.log), format!("{}:", self.child.id()));
        let lines = log.lines().rev().filter(|line| line.starts_with(&own));
        let mut warnings = lines.filter_map(|line| Some(line.split_once(" # ")?.1));
        warnings.find(|text| text.contains(about)).map(str::to_owned)
    }

    fn ask_to_stop(&self) {
        // The process ID stays valid until `poll` has seen the exit. SIGCONT is for a node that was paused to try a failover.
        for signal in [STOP, Signal::CONT].into_iter().filter(|_| self.is_running()) {
            let _ = kill_process(Pid::from_child(&self.child), signal);
        }
    }
}

impl Launch {
    fn write_config(&self) -> io::Result<()> {
        // A file that an earlier run has left may have other permissions.
        let _ = fs::remove_file(&self.config);
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(&self.config)?;
        file.write_all(self.config_text.as_bytes())
    }

    fn spawn(&self) -> io::Result<(Child, UnixStream)> {
        let output = OpenOptions::new().create(true).append(true).open(&self.output)?;
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_nonblocking(true)?;
        let child = Command::new(&self.program)
            .arg("server")
            .arg(&self.config)
            .env(launcher::VARIABLE, "1")
            .stdin(OwnedFd::from(theirs))
            .stdout(output.try_clone()?)
            .stderr(output)
            // Ctrl-C is for this process, which stops the nodes.
            .process_group(0)
            .spawn()?;
        Ok((child, socket))
    }
}

/// Deletes the configuration files of stopped nodes, because they may hold passwords.
pub fn remove_configs(nodes: &[Process]) {
    let mut was_rewritten = false;
    for Launch { config, config_text, .. } in nodes.iter().map(|node| &node.launch) {
        was_rewritten |= fs::read_to_string(config).is_ok_and(|text| text != *config_text);
        let _ = fs::remove_file(config);
    }
    if was_rewritten {
        say(
            "The configuration was changed during this run. To keep a change, give it to the next larder up as an option.",
        );
    }
}

/// Asks all nodes to save and exit, and waits for as long as that takes. A node whose folder was deleted can never save, and is killed.
///
/// # Errors
/// A node did not exit in order.
pub fn stop_all(nodes: &mut [Process], claim: &Claim) -> Result<(), String> {
    let mut result = Ok(());
    let mut told = vec![None; nodes.len()];
    loop {
        nodes.iter().for_each(Process::ask_to_stop);
        let asked = Instant::now();
        while asked.elapsed() < RETRY {
            for node in nodes.iter_mut() {
                if claim.is_lost() && !node.launch.output.parent().is_some_and(Path::exists) {
                    let _ = node.child.kill();
                }
                // A node that has only just started has no handler for the signal yet, and no data.
                let is_orderly =
                    |it: &ExitStatus| it.success() || it.signal() == Some(STOP.as_raw());
                if let Some(status) = node.poll().filter(|status| !is_orderly(status)) {
                    let (address, log) = (node.address, node.log.display());
                    result = Err(format!("{address} failed to stop ({}); see {log}", way(status)));
                }
            }
            if !nodes.iter().any(Process::is_running) {
                return result;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        for (node, told) in nodes.iter().zip(&mut told).filter(|(node, _)| node.is_running()) {
            let reason = node.last_warning("can't exit");
            if told.replace(reason.is_some()) != Some(reason.is_some()) {
                say(&format!(
                    "{} is still running: {}. larder up waits and tries again; to give up its unsaved data: kill -9 {}",
                    node.address,
                    reason.as_deref().unwrap_or("it may be saving"),
                    node.child.id()
                ));
            }
        }
    }
}

/// Prints a line. The nodes still have to be stopped when the terminal has closed, so an error is ignored.
pub fn say(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// How a process has exited.
pub fn way(status: ExitStatus) -> String {
    match (status.signal(), status.code()) {
        (Some(signal), _) => format!("signal {signal}"),
        (None, Some(code)) => format!("exit status {code}"),
        (None, None) => "for an unknown reason".to_owned(),
    }
}

/// The end of a log; empty if it cannot be read.
fn tail(path: &Path) -> String {
    const BYTES: u64 = 16 * 1024;
    let mut bytes = Vec::new();
    // A log may be a terminal or a pipe, and reading that would block.
    if path.is_file() {
        let _ = File::open(path).and_then(|mut file| {
            file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(BYTES)))?;
            file.take(BYTES).read_to_end(&mut bytes)
        });
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Makes a node that `larder up` has started stop when `larder up` exits, even by `kill -9`.
pub fn end_with_parent() {
    if std::env::var_os(launcher::VARIABLE).is_some() {
        // It may have died already; the worst is a node that has to be stopped by hand.
        follow_parent();
    }
}

#[cfg(target_os = "linux")]
fn follow_parent() {
    let _ = rustix::process::set_parent_process_death_signal(Some(STOP));
}

/// Other systems send no signal, but an orphan gets another parent.
#[cfg(not(target_os = "linux"))]
fn follow_parent() {
    use rustix::process::{getpid, getppid};
    let parent = getppid();
    let watch = move || {
        while getppid() == parent {
            std::thread::sleep(Duration::from_secs(1));
        }
        let _ = kill_process(getpid(), STOP);
    };
    drop(std::thread::Builder::new().name("parent".to_owned()).spawn(watch));
}
