//! `cargo xtask package`: two Debian packages and an archive of the program with its manual, man page, completions and sample configuration,
//! their checksums, and the folders from which the container images are built.
//! All texts come from the program itself, `docs` and `packaging`; nothing is installed here.

mod debian;
mod images;
mod jobs;
mod licences;
pub mod release;
mod shells;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, anyhow, bail, ensure};

use crate::foreign::{root, run as run_program};
use crate::site;
use licences::third_party;
use shells::Origin;

const FOLDER: &str = "target/package";
const THIRD_PARTY: &str = "THIRD-PARTY-LICENSES";
/// Names a program that `long` packages in place of building one.
const PROGRAM_VARIABLE: &str = "LARDER_PACKAGED";
/// The files of packaging/monitoring.
const MONITORING: [&str; 2] = ["alerts.yml", "grafana-dashboard.json"];
/// Where the texts go that the program prints: its arguments, the place in the Debian package, the place in the archive.
const TEXTS: &[(&[&str], &str, &str)] = &[
    (
        &["completions", "bash"],
        "usr/share/bash-completion/completions/larder",
        "completions/larder.bash",
    ),
    (&["completions", "zsh"], "usr/share/zsh/vendor-completions/_larder", "completions/_larder"),
    (
        &["completions", "fish"],
        "usr/share/fish/vendor_completions.d/larder.fish",
        "completions/larder.fish",
    ),
    (&["man"], "usr/share/man/man1/larder.1", "larder.1"),
    (&["sample-config"], debian::SAMPLE, "larder.conf"),
];

/// A kind of machine.
struct Machine {
    /// Its number in the head of a program.
    number: u8,
    name: &'static str,
    debian: &'static str,
}

const MACHINES: &[Machine] = &[
    Machine { number: 62, name: "x86_64", debian: "amd64" },
    Machine { number: 183, name: "aarch64", debian: "arm64" },
];

/// What is packed.
struct Program {
    path: PathBuf,
    machine: &'static Machine,
    version: String,
}

/// Builds all: for this machine, for `--target TARGET`, or with `--program PATH`, which is there.
pub fn run(args: &[String]) -> Result<()> {
    // First, because a fault in the manual shows within a second and the program takes minutes to build.
    site::run()?;
    let (program, target) = (Program::choose(args)?, root().join(FOLDER));
    empty_folder(&target)?;
    let files = packages(&program, &target)?;
    write_checksums(&target, &files)?;
    print_sizes(&target, &files)?;
    if !program.is_static()? {
        println!("no container image: the program is not linked statically");
        return Ok(());
    }
    images::stage_production(&program, &target)?;
    if let Err(reason) = images::stage_compat(&program, Origin::Nearest, &target) {
        println!("no image with the tag compat: {reason:#}");
    }
    Ok(())
}

/// `cargo xtask images`: only the folders of the images, which need no mdBook. The Dockerfile runs this.
pub fn run_images(args: &[String]) -> Result<()> {
    let (program, target) = (Program::choose(args)?, root().join(FOLDER));
    ensure!(program.is_static()?, "an image needs a program that is linked statically");
    empty_folder(&target)?;
    images::stage_production(&program, &target)?;
    images::stage_compat(&program, Origin::Nearest, &target)
}

/// Builds the Debian packages and the archive in `target`, and returns the names of their files.
fn packages(program: &Program, target: &Path) -> Result<Vec<String>> {
    let [service, tools] = debian::build(program, target)?;
    Ok(vec![service, tools, archive(program, target)?])
}

/// The lines of `sha256sum` for these files of a folder.
fn checksums(folder: &Path, files: &[String]) -> Result<String> {
    output(Command::new("sha256sum").current_dir(folder).args(files))
}

fn write_checksums(folder: &Path, files: &[String]) -> Result<()> {
    Ok(fs::write(folder.join("SHA256SUMS"), checksums(folder, files)?)?)
}

fn print_sizes(folder: &Path, files: &[String]) -> Result<()> {
    for path in files.iter().map(|file| folder.join(file)) {
        println!("{}  {:.1} MB", path.display(), fs::metadata(&path)?.len() as f64 / 1e6);
    }
    Ok(())
}

fn empty_folder(folder: &Path) -> Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    Ok(fs::create_dir_all(folder)?)
}

/// What a command prints if it succeeds.
fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    if !output.status.success() {
        bail!("{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Builds all for the steps of `long`, once in a run.
pub fn for_checks() -> Result<()> {
    static RESULT: OnceLock<Result<(), String>> = OnceLock::new();
    let args = std::env::var(PROGRAM_VARIABLE).map(|path| vec!["--program".to_owned(), path]);
    let build = || run(&args.unwrap_or_default()).map_err(|error| format!("{error:#}"));
    RESULT.get_or_init(build).clone().map_err(|reason| anyhow!(reason))
}

/// Linked statically, so that it runs on any Linux: else it would want a glibc as new as the one of the machine that built it.
/// `target` is a triple, or an architecture by the name that Debian and Docker use.
fn build(target: &str) -> Result<PathBuf> {
    let target = &triple(target);
    require_tools(target)?;
    let folder = root().join("target/static");
    let flags = std::env::var("RUSTFLAGS").unwrap_or_default();
    let mut cargo = Command::new("cargo");
    cargo.current_dir(root()).args(["build", "--locked", "--release", "--package", "larder-cli"]);
    cargo.args(jobs::arguments());
    cargo.args(["--target", target, "--target-dir"]).arg(&folder);
    let machine = target.split('-').next().unwrap_or(target);
    if machine != std::env::consts::ARCH {
        // Cargo would link with this machine's `cc`, and fail at the end of the build.
        let variable = format!("CARGO_TARGET_{}_LINKER", target.to_uppercase().replace('-', "_"));
        if std::env::var_os(&variable).is_none() {
            cargo.env(variable, format!("{machine}-linux-gnu-gcc"));
        }
    }
    // By default getrandom looks its system call up with dlsym. That fails in a static program, which would then need /dev/urandom.
    let own = r#"-C target-feature=+crt-static --cfg getrandom_backend="linux_getrandom""#;
    run_program(cargo.env("RUSTFLAGS", format!("{flags} {own}")))?;
    Ok(folder.join(target).join("release/larder"))
}

fn triple(target: &str) -> String {
    let known = MACHINES.iter().find(|machine| machine.debian == target);
    known.map_or(target.to_owned(), |machine| format!("{}-unknown-linux-gnu", machine.name))
}

/// Fails before the long build if a tool is missing that links, strips or runs programs of another machine.
fn require_tools(triple: &str) -> Result<()> {
    let machine = triple.split('-').next().unwrap_or(triple);
    ensure!(
        MACHINES.iter().any(|known| known.name == machine),
        "Larder is not packaged for {triple}. Choose amd64 or arm64."
    );
    if machine == std::env::consts::ARCH {
        return Ok(());
    }
    let tools = [
        format!("{machine}-linux-gnu-gcc"),
        format!("{machine}-linux-gnu-strip"),
        format!("qemu-{machine}-static"),
    ];
    let mut missing = Vec::from(tools);
    missing.retain(|tool| Command::new(tool).arg("--version").output().is_err());
    if !missing.is_empty() {
        bail!(
            "Not found in PATH: {}. On Debian or Ubuntu, `packaging/install-build-tools.sh amd64 arm64` installs them.",
            missing.join(", ")
        );
    }
    Ok(())
}

impl Program {
    /// The program that the arguments name, which is built unless they give its path.
    fn choose(args: &[String]) -> Result<Program> {
        Program::find(&match args {
            [] => build(&format!("{}-unknown-linux-gnu", std::env::consts::ARCH))?,
            [flag, target] if flag == "--target" => build(target)?,
            [flag, path] if flag == "--program" => PathBuf::from(path),
            _ => bail!("the arguments are [--target amd64|arm64|TRIPLE | --program PATH]"),
        })
    }

    fn find(path: &Path) -> Result<Program> {
        let path = path.canonicalize().with_context(|| path.display().to_string())?;
        let number = fs::read(&path)?.get(18).copied();
        let machine = MACHINES.iter().find(|machine| Some(machine.number) == number);
        let machine = machine.with_context(|| format!("{}: for what machine?", path.display()))?;
        let mut program = Program { path, machine, version: String::new() };
        let text = program.printed(&["--version"])?;
        let version = text.split_once("Larder ").and_then(|(_, rest)| rest.split(')').next());
        program.version = version.with_context(|| format!("no version in {text}"))?.to_owned();
        Ok(program)
    }

    fn is_static(&self) -> Result<bool> {
        Ok(libc_needed(&fs::read(&self.path)?).is_none())
    }

    fn is_foreign(&self) -> bool {
        self.machine.name != std::env::consts::ARCH
    }

    /// What it prints.
    fn printed(&self, args: &[&str]) -> Result<String> {
        self.printed_by(&self.path, args)
    }

    /// What another program for the same machine prints.
    fn printed_by(&self, path: &Path, args: &[&str]) -> Result<String> {
        let mut command = Command::new(path);
        if self.is_foreign() {
            command = Command::new(format!("qemu-{}-static", self.machine.name));
            command.arg(path);
        }
        output(command.args(args))
    }

    /// Copies it without debug information, but with the names of functions, which a report of a crash needs.
    fn put(&self, folder: &Path, place: &str) -> Result<()> {
        let path = put(folder, place, &fs::read(&self.path)?, 0o755)?;
        let prefix = match self.is_foreign() {
            true => format!("{}-linux-gnu-", self.machine.name),
            false => String::new(),
        };
        run_program(Command::new(prefix + "strip").arg("--strip-debug").arg(path))
    }
}

/// Puts a file below a folder that may not be there yet.
fn put(folder: &Path, place: &str, contents: &[u8], mode: u32) -> Result<PathBuf> {
    let path = folder.join(place);
    fs::create_dir_all(path.parent().context("a file without a folder")?)?;
    fs::write(&path, contents)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(mode))?;
    Ok(path)
}

/// Writes the sample configuration with these lines in force.
fn configure(program: &Program, staged: &Path, place: &str, lines: &[&str]) -> Result<()> {
    let sample = program.printed(&["sample-config"])?;
    let mut all: Vec<&str> = sample.lines().collect();
    for line in lines {
        let head = format!("#{} ", line.split(' ').next().unwrap_or_default());
        let comment = all.iter_mut().find(|known| known.starts_with(&head));
        *comment.with_context(|| format!("the sample configuration has no line {head}"))? = line;
    }
    put(staged, place, (all.join("\n") + "\n").as_bytes(), 0o644).map(drop)
}

fn licences(staged: &Path, package: &str) -> Result<()> {
    let mut text = b"Larder is under either of these licences, as you like.\n\n".to_vec();
    for name in ["LICENSE-MIT", "LICENSE-APACHE"] {
        text.extend(fs::read(root().join(name))?);
        text.push(b'\n');
    }
    put(staged, &format!("usr/share/doc/{package}/copyright"), &text, 0o644)?;
    put(staged, &format!("usr/share/doc/{package}/{THIRD_PARTY}"), third_party()?.as_bytes(), 0o644)
        .map(drop)
}

fn put_monitoring(folder: &Path) -> Result<()> {
    for name in MONITORING {
        let place = format!("monitoring/{name}");
        put(folder, &place, &fs::read(root().join("packaging").join(&place))?, 0o644)?;
    }
    Ok(())
}

/// Adds the site, and its sources too, because the README and the program's messages name those.
fn put_manual(folder: &Path) -> Result<()> {
    for (from, to) in [(site::SOURCES, "docs"), (site::BUILT, "site")] {
        for (name, contents) in site::files(&root().join(from))? {
            put(&folder.join(to), &name, &contents, 0o644)?;
        }
    }
    Ok(())
}

/// The newest glibc, as the number behind `2.`, of which the program uses a symbol.
fn libc_needed(program: &[u8]) -> Option<u32> {
    const MARK: &[u8] = b"GLIBC_2.";
    let at = program.windows(MARK.len()).enumerate().filter(|(_, part)| *part == MARK);
    let number = |(at, _)| {
        let digits =
            program.get(at + MARK.len()..)?.iter().take_while(|byte| byte.is_ascii_digit());
        digits.map(|digit| char::from(*digit)).collect::<String>().parse().ok()
    };
    at.filter_map(number).max()
}

fn archive(program: &Program, target: &Path) -> Result<String> {
    let name = format!("larder-{}-{}-linux", program.version, program.machine.name);
    let staged = target.join(&name);
    program.put(&staged, "larder")?;
    for (args, _, place) in TEXTS {
        put(&staged, place, program.printed(args)?.as_bytes(), 0o644)?;
    }
    for file in ["README.md", "CHANGELOG.md", "LICENSE-MIT", "LICENSE-APACHE"] {
        put(&staged, file, &fs::read(root().join(file))?, 0o644)?;
    }
    put_monitoring(&staged)?;
    put_manual(&staged)?;
    put(&staged, THIRD_PARTY, third_party()?.as_bytes(), 0o644)?;
    pack(target, &name, target)
}

/// Packs the folder `name` of `parent` into a file in `target`, and returns that file's name.
fn pack(parent: &Path, name: &str, target: &Path) -> Result<String> {
    let file = format!("{name}.tar.gz");
    let mut tar = Command::new("tar");
    tar.current_dir(parent).args(["--owner=0", "--group=0", "--sort=name", "-czf"]);
    run_program(tar.arg(target.join(&file)).arg(name))?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_glibc_counts() {
        assert_eq!(libc_needed(b"\0GLIBC_2.4\0GLIBC_2.34\0GLIBC_2.2.5\0"), Some(34));
        assert_eq!(libc_needed(b"GLIBC_PRIVATE\0GLIBC_TUNABLES"), None);
    }
}
