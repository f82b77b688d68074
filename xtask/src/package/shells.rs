//! The static BusyBox and bash of the tag `compat`. They come from this machine's packages or from Debian's archive, which also has
//! the sources that their licences oblige a publisher to offer. Nothing is installed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{Machine, libc_needed};
use crate::foreign::{fetch, run, tool_folder};

const ARCHIVES: [&str; 2] = [
    "http://deb.debian.org/debian bookworm main",
    "http://deb.debian.org/debian-security bookworm-security main",
];
const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// A program, and the Debian package that has it.
pub struct Shell {
    pub package: &'static str,
    pub licence: &'static str,
    /// Its place in the package.
    file: &'static str,
    /// Names a program to use instead.
    variable: &'static str,
}

pub const BUSYBOX: Shell = Shell {
    package: "busybox-static",
    licence: "GPL-2.0-only",
    file: "bin/busybox",
    variable: "LARDER_BUSYBOX",
};
pub const BASH: Shell = Shell {
    package: "bash-static",
    licence: "GPL-3.0-or-later",
    file: "bin/bash-static",
    variable: "LARDER_BASH",
};

/// Where the shells of an image come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The variable, this machine's package or the archive, whichever has one first.
    Nearest,
    /// The archive, so that the sources from there match.
    Archive,
}

/// The files of a shell for one architecture.
pub struct Found {
    pub program: PathBuf,
    pub copyright: PathBuf,
}

impl Shell {
    pub fn find(&self, machine: &Machine, origin: Origin) -> Result<Found> {
        let below = |root: &Path| Found {
            program: root.join(self.file),
            copyright: root.join(format!("usr/share/doc/{}/copyright", self.package)),
        };
        let named = std::env::var_os(self.variable).filter(|_| origin == Origin::Nearest);
        let mut installed = below(Path::new("/"));
        if let Some(path) = named.map(PathBuf::from) {
            ensure!(
                is_static(&path, machine),
                "{} names {}, which is no static program for {}",
                self.variable,
                path.display(),
                machine.name
            );
            if !installed.copyright.exists() {
                installed = below(&self.unpack(machine)?);
            }
            return Ok(Found { program: path, ..installed });
        }
        let is_installed = is_static(&installed.program, machine) && installed.copyright.exists();
        if origin == Origin::Nearest && is_installed {
            return Ok(installed);
        }
        Ok(below(&self.unpack(machine)?))
    }

    /// The version of the package that [`Origin::Archive`] stands for.
    pub fn version(&self, machine: &Machine) -> Result<String> {
        let control = fs::read_to_string(self.unpack(machine)?.join("DEBIAN/control"))?;
        let version = control.lines().find_map(|line| line.strip_prefix("Version: "));
        Ok(version.with_context(|| format!("{} has no version", self.package))?.to_owned())
    }

    /// Puts the source package into a folder.
    pub fn fetch_source(&self, machine: &Machine, folder: &Path) -> Result<()> {
        let mut apt = apt(machine)?;
        fetch(apt.current_dir(folder).args(["source", "--download-only", self.package]))
    }

    /// Fetches the package unless that has been done, and returns the folder of its files.
    fn unpack(&self, machine: &Machine) -> Result<PathBuf> {
        let folder = cache().join(machine.debian).join(self.package);
        let files = folder.join("files");
        if files.join(self.file).exists() {
            return Ok(files);
        }
        super::empty_folder(&folder)?;
        let download =
            || fetch(apt(machine)?.current_dir(&folder).args(["download", self.package]));
        download().with_context(|| {
            format!(
                "{} for {} cannot be fetched. That needs apt and the package debian-archive-keyring",
                self.package, machine.debian
            )
        })?;
        let package = fs::read_dir(&folder)?.next().context("apt has fetched nothing")??.path();
        run(Command::new("dpkg-deb").arg("--raw-extract").arg(package).arg(&files))?;
        Ok(files)
    }
}

/// Makes the next use of the archive fetch its current packages.
pub fn forget_fetched() -> Result<()> {
    super::empty_folder(&cache())
}

fn cache() -> PathBuf {
    tool_folder("shells")
}

/// An apt with sources and lists of its own, so that it needs no root and leaves this machine's architectures alone.
fn apt(machine: &Machine) -> Result<Command> {
    let folder = cache().join(machine.debian).join("apt");
    let command = || {
        let mut apt = Command::new("apt-get");
        apt.arg("-qq");
        for (option, value) in [
            ("Dir::Etc::SourceList", folder.join("sources.list")),
            ("Dir::Etc::SourceParts", "-".into()),
            ("Dir::State::Lists", folder.join("lists")),
            ("Dir::State::status", "/dev/null".into()),
            ("Dir::Cache", folder.clone()),
            ("APT::Architecture", machine.debian.into()),
            ("APT::Architectures", machine.debian.into()),
        ] {
            apt.arg("-o").arg(format!("{option}={}", value.display()));
        }
        apt
    };
    let marker = folder.join("updated");
    if !marker.exists() {
        fs::create_dir_all(folder.join("lists/partial"))?;
        let line =
            |kind| ARCHIVES.map(|it| format!("{kind} [signed-by={KEYRING}] {it}\n")).concat();
        fs::write(folder.join("sources.list"), line("deb") + &line("deb-src"))?;
        fetch(command().args(["update", "--error-on=any"]))?;
        fs::write(marker, "")?;
    }
    Ok(command())
}

fn is_static(path: &Path, machine: &Machine) -> bool {
    let bytes = fs::read(path).unwrap_or_default();
    bytes.get(18) == Some(&machine.number) && libc_needed(&bytes).is_none()
}
