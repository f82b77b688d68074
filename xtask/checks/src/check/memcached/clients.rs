//! `cargo xtask check memcached-clients`: unmodified clients and memcached's own tests drive `larder memcached`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use larder_checks::Subject;
use larder_checks::memcached::start_subject;
use larder_testing::{Folder, Server};

use crate::foreign::{self, MEMCACHED_CLIENTS, root};

/// The files of memcached 1.6.18's folder `t` that test the protocols, and not its slabs, queues or start options.
const SUITE: &str = "binary-get bogus-commands cas flags getandtouch getset incrdecr issue_3 issue_68 issue_70 issue_104 \
                     issue_108 issue_152 malicious-commands metaget multiversioning noreply quit touch";

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// Run memcached's own tests from this folder instead.
    #[arg(long)]
    suite: Option<PathBuf>,
}

/// Runs each client against a server of its own, and with `--suite` memcached's tests instead.
pub fn run(args: &Args) -> Result<()> {
    let subject = args.subject.tested();
    if let Some(folder) = &args.suite {
        return suite(&subject, folder);
    }
    let scripts = root().join("tests/clients/memcached");
    let folder = Folder::new("memcached-users");
    std::fs::write(folder.path("users"), "app:secret\n")?;
    let (open, closed) = (
        start_subject(&subject, &[])?,
        start_subject(&subject, &["-Y", &folder.path("users").display().to_string()])?,
    );
    let ports = [open.port, closed.port].map(|port| port.to_string());
    let said =
        output(Command::new("memccapable").args(["-h", "127.0.0.1", "-t", "60", "-p", &ports[0]]))?;
    let passed = said.matches("[pass]").count();
    ensure!(passed == 54, "memccapable passed {passed} of 54 tests:\n{said}");
    println!("memccapable: {passed} tests");
    let node = foreign::node("clients/memcached-node", &scripts)?;
    for (program, script) in [
        (foreign::python(MEMCACHED_CLIENTS)?, scripts.join("python_clients.py")),
        ("node".into(), node.join("memjs.mjs")),
        ("php".into(), scripts.join("sessions.php")),
    ] {
        print!("{}", output(Command::new(program).arg(script).args(&ports))?);
    }
    Ok(())
}

fn suite(subject: &str, tests: &Path) -> Result<()> {
    // The tests ask the program in their working directory for its features.
    let folder = Folder::new("memcached-suite");
    let program = folder.path("memcached-debug");
    std::fs::write(&program, format!("#!/bin/sh\nexec '{subject}' memcached \"$@\"\n"))?;
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755))?;
    for name in SUITE.split_whitespace() {
        let server: Server = start_subject(subject, &["-m", "512"])?;
        let mut perl = Command::new("perl");
        perl.arg(std::path::absolute(tests)?.join(format!("{name}.t"))).current_dir(&folder.0);
        let said = output(perl.env("T_MEMD_USE_DAEMON", format!("127.0.0.1:{}", server.port)))?;
        println!("{name}: {} checks", said.lines().filter(|line| line.starts_with("ok ")).count());
    }
    Ok(())
}

fn output(command: &mut Command) -> Result<String> {
    let output = command
        .env("PATH", foreign::path())
        .output()
        .with_context(|| format!("{command:?} does not start"))?;
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    let failures: Vec<&str> = said.lines().filter(|line| !line.starts_with("ok ")).collect();
    ensure!(
        output.status.success(),
        "{command:?}: {}\n{}",
        failures.join("\n"),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(said)
}
