//! The folders from which the two tags of the container image are built. The CA certificates and BusyBox come from the packages of
//! this machine; nothing is fetched.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::{Program, configure, libc_needed, licences, put};
use crate::foreign::root;

/// The names under which the program replaces another.
const LINKS: [&str; 6] =
    ["redis-server", "valkey-server", "keydb-server", "memcached", "redis-cli", "valkey-cli"];
/// Only the tag `compat` has these. As a Sentinel, the program says what to use instead.
const FURTHER_LINKS: [&str; 6] = [
    "redis-check-aof",
    "redis-check-rdb",
    "redis-sentinel",
    "valkey-check-aof",
    "valkey-check-rdb",
    "valkey-sentinel",
];
const CONFIG: &str = "etc/larder/larder.conf";
/// A container is reached from outside only. Protected mode still refuses clients until there is a password.
const OPTIONS: [&str; 2] = ["dir /data", "bind * -::*"];
/// The bundle in /etc/ssl would also hold the private CAs of this machine.
const PUBLIC_CAS: &str = "/usr/share/ca-certificates/mozilla";
/// Names a static BusyBox for the program's kind of machine.
const BUSYBOX_VARIABLE: &str = "LARDER_BUSYBOX";
/// Compose files name the users of the other images.
const USERS: [&str; 3] = ["larder", "redis", "valkey"];

/// Fills `image` and `image-compat` below `target`.
pub fn stage(program: &Program, target: &Path) -> Result<()> {
    let staged = target.join("image");
    stage_common(program, &staged, &OPTIONS)?;
    put_recipe(&staged, "packaging/Containerfile")?;
    match find_busybox(program) {
        Ok(busybox) => stage_compat(program, &busybox, &target.join("image-compat")),
        Err(reason) => {
            println!("no image with the tag compat: {reason:#}");
            Ok(())
        }
    }
}

fn stage_common(program: &Program, staged: &Path, options: &[&str]) -> Result<()> {
    program.put(staged, "usr/bin/larder")?;
    for name in LINKS {
        symlink("larder", staged.join("usr/bin").join(name))?;
    }
    configure(program, staged, CONFIG, options)?;
    licences(staged, "larder")?;
    fs::create_dir(staged.join("data"))?;
    let files = fs::read_dir(PUBLIC_CAS).with_context(|| {
        format!("{PUBLIC_CAS}: install the CA certificates (Debian: ca-certificates)")
    })?;
    let mut bundle = String::new();
    for path in files.map(|file| Ok(file?.path())).collect::<Result<BTreeSet<_>>>()? {
        bundle += fs::read_to_string(path)?.trim_end();
        bundle.push('\n');
    }
    put(staged, "etc/ssl/certs/ca-certificates.crt", bundle.as_bytes(), 0o644)?;
    put_copyright(staged, "ca-certificates")
}

fn stage_compat(program: &Program, busybox: &Path, staged: &Path) -> Result<()> {
    stage_common(program, staged, &[&OPTIONS[..], &["protected-mode private"]].concat())?;
    put(staged, "usr/bin/busybox", &fs::read(busybox)?, 0o755)?;
    put_copyright(staged, "busybox-static")?;
    for name in program.printed_by(busybox, &["--list"])?.lines().filter(|name| *name != "busybox")
    {
        symlink("busybox", staged.join("usr/bin").join(name))?;
    }
    symlink("usr/bin", staged.join("bin"))?;
    let entry_point = fs::read(root().join("packaging/compat/docker-entrypoint.sh"))?;
    put(staged, "usr/local/bin/docker-entrypoint.sh", &entry_point, 0o755)?;
    // The other images have their programs here, and some commands name the whole path.
    for name in LINKS.into_iter().chain(FURTHER_LINKS) {
        symlink("../../bin/larder", staged.join("usr/local/bin").join(name))?;
    }
    let users = USERS.map(|name| format!("{name}:x:999:999::/data:/bin/sh\n")).concat();
    put(staged, "etc/passwd", format!("root:x:0:0::/:/bin/sh\n{users}").as_bytes(), 0o644)?;
    let groups = USERS.map(|name| format!("{name}:x:999:\n")).concat();
    put(staged, "etc/group", format!("root:x:0:\n{groups}").as_bytes(), 0o644)?;
    // A new volume gets the mode of this folder, and the container may have any user.
    for name in ["data", "tmp"] {
        fs::create_dir_all(staged.join(name))?;
        fs::set_permissions(staged.join(name), fs::Permissions::from_mode(0o1777))?;
    }
    put(staged, ".dockerignore", b"Containerfile\n.dockerignore\n", 0o644)?;
    put_recipe(staged, "packaging/compat/Containerfile")
}

fn find_busybox(program: &Program) -> Result<PathBuf> {
    let path = std::env::var_os(BUSYBOX_VARIABLE).map_or("/bin/busybox".into(), PathBuf::from);
    let bytes = fs::read(&path).unwrap_or_default();
    ensure!(
        bytes.get(18) == Some(&program.machine.number) && libc_needed(&bytes).is_none(),
        "{} is no static BusyBox for {}. Install it (Debian: busybox-static), or set {BUSYBOX_VARIABLE} to its path",
        path.display(),
        program.machine.name
    );
    Ok(path)
}

/// Copies the licence of one of this machine's packages.
fn put_copyright(staged: &Path, package: &str) -> Result<()> {
    let place = format!("usr/share/doc/{package}/copyright");
    let text = fs::read(Path::new("/").join(&place)).with_context(|| {
        format!("/{place}: the image needs the licence of the package {package}")
    })?;
    put(staged, &place, &text, 0o644).map(drop)
}

fn put_recipe(staged: &Path, source: &str) -> Result<()> {
    let file = put(staged, "Containerfile", &fs::read(root().join(source))?, 0o644)?;
    println!("{}", file.display());
    Ok(())
}
