//! The folders from which the two tags of the container image are built. The Dockerfile defines the images, and each folder gets
//! its stage of that file as a Containerfile. The CA certificates come from this machine's package.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use anyhow::{Context, Result};

use super::shells::{BASH, BUSYBOX, Origin};
use super::{Program, configure, licences, put};
use crate::foreign::root;

/// The names under which the program replaces another.
const LINKS: [&str; 6] =
    ["redis-server", "valkey-server", "keydb-server", "memcached", "redis-cli", "valkey-cli"];
/// Only the tag `compat` has these. As a Sentinel, the program says what to use instead.
const FURTHER_LINKS: [&str; 7] = [
    "getent",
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
/// Compose files name the users of the other images.
const USERS: [&str; 3] = ["larder", "redis", "valkey"];
/// Bitnami's images of these servers name their folders after them.
const BITNAMI_PRODUCTS: [&str; 2] = ["redis", "valkey"];

/// One of the two tags.
pub struct Tag {
    /// Its stage in the Dockerfile.
    pub stage: &'static str,
    /// Its folder below target/package.
    pub folder: &'static str,
}

pub const PRODUCTION: Tag = Tag { stage: "production", folder: "image" };
pub const COMPAT: Tag = Tag { stage: "compat", folder: "image-compat" };

/// Fills the folder of the tag for production below `target`.
pub fn stage_production(program: &Program, target: &Path) -> Result<()> {
    let staged = target.join(PRODUCTION.folder);
    stage_common(program, &staged, &OPTIONS)?;
    PRODUCTION.put_recipe(&staged)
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
    put_copyright(staged, "ca-certificates", Path::new("/usr/share/doc/ca-certificates/copyright"))
}

/// Fills the folder of the tag `compat` below `target`.
pub fn stage_compat(program: &Program, origin: Origin, target: &Path) -> Result<()> {
    let (busybox, bash) =
        (BUSYBOX.find(program.machine, origin)?, BASH.find(program.machine, origin)?);
    let staged = &target.join(COMPAT.folder);
    stage_common(program, staged, &[&OPTIONS[..], &["protected-mode private"]].concat())?;
    for (name, shell, found) in [("busybox", &BUSYBOX, &busybox), ("bash", &BASH, &bash)] {
        put(staged, &format!("usr/bin/{name}"), &fs::read(&found.program)?, 0o755)?;
        put_copyright(staged, shell.package, &found.copyright)?;
    }
    // Those files refer to the full texts at this place.
    for name in ["usr/share/common-licenses/GPL-2", "usr/share/common-licenses/GPL-3"] {
        let text = fs::read(Path::new("/").join(name)).with_context(|| format!("/{name}"))?;
        put(staged, name, &text, 0o644)?;
    }
    let tools = program.printed_by(&busybox.program, &["--list"])?;
    for name in tools.lines().filter(|name| !["busybox", "bash"].contains(name)) {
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
    for name in ["data", "tmp"] {
        open_folder(&staged.join(name))?;
    }
    stage_bitnami(staged)?;
    COMPAT.put_recipe(staged)
}

/// The paths that Compose files and charts for Bitnami's images name.
fn stage_bitnami(staged: &Path) -> Result<()> {
    let put_scripts = |folder: &Path| -> Result<()> {
        fs::create_dir_all(folder)?;
        for name in ["entrypoint.sh", "run.sh"] {
            symlink("/usr/local/bin/docker-entrypoint.sh", folder.join(name))?;
        }
        Ok(())
    };
    put_scripts(staged)?;
    for product in BITNAMI_PRODUCTS {
        let home = staged.join("opt/bitnami").join(product);
        put_scripts(&staged.join("opt/bitnami/scripts").join(product))?;
        for name in ["etc", "logs", "tmp"] {
            open_folder(&home.join(name))?;
        }
        symlink("/usr/local/bin", home.join("bin"))?;
        open_folder(&staged.join("bitnami").join(product).join("data"))?;
    }
    Ok(())
}

/// A new volume gets the mode of the image's folder, and the container may have any user.
fn open_folder(path: &Path) -> Result<()> {
    fs::create_dir_all(path)?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o1777))?)
}

/// Copies the licence of a Debian package.
fn put_copyright(staged: &Path, package: &str, source: &Path) -> Result<()> {
    let text = fs::read(source).with_context(|| {
        format!("{}: the image needs the licence of the package {package}", source.display())
    })?;
    put(staged, &format!("usr/share/doc/{package}/copyright"), &text, 0o644).map(drop)
}

impl Tag {
    fn put_recipe(&self, staged: &Path) -> Result<()> {
        put(staged, ".dockerignore", b"Containerfile\n.dockerignore\n", 0o644)?;
        let file = put(staged, "Containerfile", self.recipe()?.as_bytes(), 0o644)?;
        println!("{}", file.display());
        Ok(())
    }

    /// Its stage of the Dockerfile, which ends at a blank line, with its folder in place of the stage that compiles.
    fn recipe(&self) -> Result<String> {
        let text = fs::read_to_string(root().join("Dockerfile"))?;
        let head = format!("FROM scratch AS {}\n", self.stage);
        let (_, rest) =
            text.split_once(&head).with_context(|| format!("Dockerfile lacks {head}"))?;
        let stage = rest.split("\n\n").next().unwrap_or(rest).trim_end();
        let stage = stage.replace(&format!("--from=build /images/{}/", self.folder), "./");
        Ok(format!("# Generated from the Dockerfile of the repository.\nFROM scratch\n{stage}\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_recipe_is_a_whole_stage_with_this_version() {
        for tag in [PRODUCTION, COMPAT] {
            let recipe = tag.recipe().unwrap();
            assert!(recipe.contains("\nENTRYPOINT ") && !recipe.contains("--from"), "{recipe}");
            assert!(recipe.contains(concat!("version=\"", env!("CARGO_PKG_VERSION"), "\"")));
        }
    }

    #[test]
    fn the_dockerfile_has_the_pinned_compiler() {
        let read = |name| fs::read_to_string(root().join(name)).unwrap();
        let toolchain = read("rust-toolchain.toml");
        let image = format!("rust:{}-", toolchain.split('"').nth(1).unwrap());
        for name in ["Dockerfile", ".github/workflows/gate.yml"] {
            assert!(read(name).contains(&image), "{name} lacks {image}");
        }
    }
}
