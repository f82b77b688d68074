//! The Debian packages: `larder-tools` has the program, and `larder` has the service too. No repository resolves dependencies for
//! these files, so each is complete by itself and replaces the other.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::{Program, TEXTS, configure, libc_needed, licences, put, put_manual, put_monitoring};
use crate::foreign::{root, run as run_program};

/// The sample configuration, which the first installation of the service copies to /etc/larder.
pub const SAMPLE: &str = "usr/share/larder/larder.conf";
const NEEDRESTART: &str = "etc/needrestart/conf.d/larder.conf";
const DEPENDS: [&str; 2] = ["adduser", "init-system-helpers"];
const MAINTAINER: &str = "The Larder developers";

struct Package {
    name: &'static str,
    /// The end of its control file.
    fields: &'static str,
}

const SERVICE: Package = Package {
    name: "larder",
    fields: "Provides: larder-tools\nConflicts: larder-tools\nReplaces: larder-tools\nSuggests: redis-tools\n\
             Description: distributed cache that speaks Redis\n \
             A cache server for existing Redis clients, with persistence, replication and\n \
             clusters. The service listens on port 6379 of this host only.\n",
};

const TOOLS: Package = Package {
    name: "larder-tools",
    fields: "Conflicts: larder\nReplaces: larder\n\
             Description: tools for Larder, a distributed cache that speaks Redis\n \
             The program larder, to operate clusters, to import data, and to run the\n proxy beside applications. It starts no service by itself.\n",
};

/// Builds both in `target`, and returns the names of their files.
pub fn build(program: &Program, target: &Path) -> Result<[String; 2]> {
    let (staged, own) = (target.join(SERVICE.name), root().join("packaging"));
    for name in ["larder.service", "larder-backup.service", "larder-backup.timer"] {
        put(&staged, &format!("usr/lib/systemd/system/{name}"), &fs::read(own.join(name))?, 0o644)?;
    }
    let script = |name: &str| fs::read(own.join("debian").join(name));
    for name in ["prerm", "postrm"] {
        put(&staged, &format!("DEBIAN/{name}"), &script(name)?, 0o755)?;
    }
    let for_proxy = script("proxy.postinst")?;
    put(&staged, "DEBIAN/postinst", &[for_proxy.clone(), script("postinst")?].concat(), 0o755)?;
    put(&target.join(TOOLS.name), "DEBIAN/postinst", &for_proxy, 0o755)?;
    put(&staged, NEEDRESTART, &fs::read(own.join("debian/needrestart.conf"))?, 0o644)?;
    put(&staged, "DEBIAN/conffiles", format!("/{NEEDRESTART}\n").as_bytes(), 0o644)?;
    fs::create_dir_all(staged.join("etc/larder"))?;
    Ok([SERVICE.complete(program, target)?, TOOLS.complete(program, target)?])
}

impl Package {
    /// Adds what both packages have to its folder, and packs that.
    fn complete(&self, program: &Program, target: &Path) -> Result<String> {
        let staged = target.join(self.name);
        program.put(&staged, "usr/bin/larder")?;
        for (args, place, _) in TEXTS {
            put(&staged, place, program.printed(args)?.as_bytes(), 0o644)?;
        }
        run_program(
            Command::new("gzip").arg("-9n").arg(staged.join("usr/share/man/man1/larder.1")),
        )?;
        configure(program, &staged, SAMPLE, &["dir /var/lib/larder"])?;
        for name in ["larder-follow.service", "larder-proxy.service"] {
            let unit = fs::read(root().join("packaging").join(name))?;
            put(&staged, &format!("usr/lib/systemd/system/{name}"), &unit, 0o644)?;
        }
        put_monitoring(&staged.join("usr/share/larder"))?;
        // The packages replace each other, so both can use the one folder that `larder --help` names.
        put_manual(&staged.join("usr/share/doc/larder"))?;
        licences(&staged, self.name)?;
        put(&staged, "DEBIAN/control", self.control(program)?.as_bytes(), 0o644)?;
        let file = format!("{}_{}_{}.deb", self.name, program.version, program.machine.debian);
        let mut dpkg = Command::new("dpkg-deb");
        dpkg.args(["--root-owner-group", "--build"]).arg(&staged).arg(target.join(&file));
        run_program(&mut dpkg)?;
        Ok(file)
    }

    fn control(&self, program: &Program) -> Result<String> {
        // Nothing if it is linked statically.
        let libraries = libc_needed(&fs::read(&program.path)?)
            .map(|libc| format!("libc6 (>= 2.{libc}), libgcc-s1"));
        let all: Vec<&str> = libraries.as_deref().into_iter().chain(DEPENDS).collect();
        let depends = format!("Depends: {}\n", all.join(", "));
        Ok(format!(
            "Package: {}\nVersion: {}\nArchitecture: {}\nMaintainer: {MAINTAINER}\nSection: database\nPriority: optional\n{depends}{}",
            self.name, program.version, program.machine.debian, self.fields
        ))
    }
}
