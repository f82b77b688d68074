//! `cargo xtask release`: every file of a release, in target/publish. It uploads nothing, and knows no address unless its arguments
//! name one.

mod records;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use super::images::{self, COMPAT, PRODUCTION, Tag};
use super::shells::{self, BASH, BUSYBOX, Origin};
use super::{MACHINES, Program, empty_folder, output, pack, put};
use crate::foreign::{self, root, run as run_program};
use crate::setup::{self, Need};
use crate::site;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const USAGE: &str = "\
cargo xtask release [OPTIONS]
  --target ARCH    build for amd64 or arm64; it can be repeated, and the default is both
  --program PATH   use a static program that is already built; it can be repeated
  --tag TAG        the Git tag, which must name this version and this commit
  --source URL     the repository's address, for the labels, the chart and the provenance
  --image NAME     the name under which the image will be pushed, as the chart's default";

/// The files that state the version, with the text before and after it.
const VERSIONED: [(&str, &str, &str); 5] = [
    ("packaging/helm/Chart.yaml", "\nversion: ", "\n"),
    ("packaging/helm/Chart.yaml", "\nappVersion: ", "\n"),
    ("clients/python/pyproject.toml", "\nversion = \"", "\""),
    ("clients/node/package.json", "\"version\": \"", "\""),
    ("Dockerfile", "image.version=\"", "\""),
];

#[derive(Default)]
struct Options {
    targets: Vec<String>,
    programs: Vec<PathBuf>,
    tag: Option<String>,
    source: Option<String>,
    image: Option<String>,
}

struct Release {
    options: Options,
    /// The commit, with `-dirty` if files differ from it.
    revision: String,
    /// The folder of the results.
    folder: PathBuf,
    /// The folder of everything else.
    work: PathBuf,
}

/// Builds a release, after all checks that take no time.
pub fn run(args: &[String]) -> Result<()> {
    if args.iter().any(|arg| arg == "--help" || arg == "-h") {
        println!("{USAGE}");
        return Ok(());
    }
    let release = Release::begin(Options::parse(args)?)?;
    let mut programs = Vec::new();
    for path in &release.options.programs {
        programs.push(Program::find(path)?);
    }
    for target in &release.options.targets {
        programs.push(Program::find(&super::build(target)?)?);
    }
    for program in &programs {
        release.add_packages(program)?;
    }
    for (tag, suffix) in [(PRODUCTION, ""), (COMPAT, "-compat")] {
        release.add_image(&tag, &format!("larder-{VERSION}{suffix}.oci.tar"), &programs)?;
    }
    release.add_shell_sources(&programs)?;
    release.add_chart()?;
    release.add_libraries()?;
    release.add_manual()?;
    release.add_records(&programs)?;
    super::print_sizes(&release.folder, &release.files()?)
}

/// Builds a release for this machine alone, from the program that `long` has packaged.
pub fn for_checks() -> Result<()> {
    super::for_checks()?;
    let program = root().join(super::FOLDER).join(PRODUCTION.folder).join("usr/bin/larder");
    run(&["--program".to_owned(), program.display().to_string()])
}

impl Options {
    fn parse(args: &[String]) -> Result<Options> {
        let mut options = Options::default();
        for pair in args.chunks(2) {
            let [flag, value] = pair else { bail!("an option lacks its value\n{USAGE}") };
            match flag.as_str() {
                "--target" => options.targets.push(value.clone()),
                "--program" => options.programs.push(value.into()),
                "--tag" => options.tag = Some(value.clone()),
                "--source" => options.source = Some(value.clone()),
                // Registries accept no capitals, which the name of a repository may have.
                "--image" => options.image = Some(value.to_lowercase()),
                _ => bail!("unknown option {flag}\n{USAGE}"),
            }
        }
        if options.targets.is_empty() && options.programs.is_empty() {
            options.targets = MACHINES.iter().map(|machine| machine.debian.to_owned()).collect();
        }
        Ok(options)
    }
}

impl Release {
    fn begin(options: Options) -> Result<Release> {
        check_versions()?;
        let commit = git(&["rev-parse", "HEAD"])?;
        let is_clean = git(&["status", "--porcelain"])?.is_empty();
        if let Some(tag) = &options.tag {
            ensure!(
                *tag == format!("v{VERSION}"),
                "this version needs the tag v{VERSION}, not {tag}"
            );
            let tagged = git(&["rev-parse", &format!("refs/tags/{tag}^{{commit}}")]).ok();
            ensure!(tagged.as_ref() == Some(&commit), "this commit lacks the tag {tag}");
            ensure!(is_clean, "some files differ from {tag}: commit or remove them");
        }
        setup::require(&[
            (&["podman", "--version"], "podman (Debian: podman)"),
            (&["npm", "--version"], "Node with npm (Debian: npm)"),
            (&["dpkg-deb", "--version"], "dpkg-deb (Debian: dpkg)"),
        ])?;
        for target in &options.targets {
            super::require_tools(&super::triple(target))?;
        }
        Need::Helm.provide()?;
        foreign::python(foreign::RELEASE)?;
        site::run()?;
        let (folder, work) = (root().join("target/publish"), root().join("target/publish-work"));
        empty_folder(&folder)?;
        empty_folder(&work)?;
        shells::forget_fetched()?;
        let revision = if is_clean { commit } else { format!("{commit}-dirty") };
        Ok(Release { options, revision, folder, work })
    }

    /// Also stages the files of this architecture's images.
    fn add_packages(&self, program: &Program) -> Result<()> {
        let (path, staged) = (program.path.display(), self.work.join(program.machine.debian));
        ensure!(program.is_static()?, "{path} is not linked statically");
        ensure!(program.version == VERSION, "{path} has the version {}", program.version);
        fs::create_dir(&staged)
            .with_context(|| format!("name only one program for {}", program.machine.debian))?;
        for file in super::packages(program, &staged)? {
            fs::rename(staged.join(&file), self.folder.join(file))?;
        }
        images::stage_production(program, &staged)?;
        images::stage_compat(program, Origin::Archive, &staged)
    }

    /// One archive holds the images of all architectures, under one index.
    fn add_image(&self, tag: &Tag, file: &str, programs: &[Program]) -> Result<()> {
        let list = format!("localhost/larder-release-{}:{}", std::process::id(), tag.stage);
        let podman = |words: &[&str]| {
            let mut podman = Command::new("podman");
            podman.args(words);
            podman
        };
        let mut labels =
            vec![format!("--label=org.opencontainers.image.revision={}", self.revision)];
        let source = self.options.source.iter();
        labels.extend(source.map(|url| format!("--label=org.opencontainers.image.source={url}")));
        output(&mut podman(&["manifest", "create", &list]))?;
        let mut names = Vec::new();
        let mut build = || {
            for architecture in programs.iter().map(|program| program.machine.debian) {
                let (name, platform) =
                    (format!("{list}-{architecture}"), format!("linux/{architecture}"));
                let mut build = podman(&["build", "--layers=false", "--platform", &platform]);
                build.args(["--tag", &name]).args(&labels);
                output(build.arg(self.work.join(architecture).join(tag.folder)))?;
                let image = format!("containers-storage:{name}");
                names.push(name);
                output(&mut podman(&["manifest", "add", &list, &image]))?;
            }
            let archive = format!("oci-archive:{}", self.folder.join(file).display());
            output(&mut podman(&["manifest", "push", "--all", &list, &archive]))
        };
        let result = build();
        output(&mut podman(&["manifest", "rm", &list]))?;
        names.iter().try_for_each(|name| output(&mut podman(&["rmi", name])).map(drop))?;
        result.map(drop)
    }

    /// The GPL demands that these accompany the tag `compat`.
    fn add_shell_sources(&self, programs: &[Program]) -> Result<()> {
        let name = format!("larder-{VERSION}-compat-shell-sources");
        let staged = self.work.join(&name);
        fs::create_dir(&staged)?;
        for program in programs {
            [BUSYBOX, BASH].iter().try_for_each(|it| it.fetch_source(program.machine, &staged))?;
        }
        pack(&self.work, &name, &self.folder).map(drop)
    }

    fn add_chart(&self) -> Result<()> {
        let staged = self.work.join("chart");
        for (name, contents) in site::files(&root().join("packaging/helm"))? {
            let text = self.options.publish_chart_file(&name, String::from_utf8(contents)?)?;
            put(&staged, &name, text.as_bytes(), 0o644)?;
        }
        run_program(Command::new("helm").arg("package").arg(staged).arg("-d").arg(&self.folder))
    }

    fn add_libraries(&self) -> Result<()> {
        let mut python = Command::new(foreign::python(foreign::RELEASE)?);
        python.args(["-m", "build", "--no-isolation", "--outdir"]).arg(&self.folder);
        run_program(python.arg(root().join("clients/python")))?;
        let mut npm = Command::new("npm");
        npm.current_dir(root().join("clients/node"));
        run_program(npm.args(["pack", "--silent", "--pack-destination"]).arg(&self.folder))
    }

    fn add_manual(&self) -> Result<()> {
        let name = format!("larder-{VERSION}-manual");
        for (file, contents) in site::files(&root().join(site::BUILT))? {
            put(&self.work.join(&name), &file, &contents, 0o644)?;
        }
        pack(&self.work, &name, &self.folder).map(drop)
    }

    /// Each record covers the files before it.
    fn add_records(&self, programs: &[Program]) -> Result<()> {
        let write = |ending: &str, text: String| {
            fs::write(self.folder.join(format!("larder-{VERSION}.{ending}")), text)
        };
        write("cdx.json", records::bill_of_materials(programs)?)?;
        let checksums = super::checksums(&self.folder, &self.files()?)?;
        write("provenance.json", records::provenance(self, &checksums)?)?;
        super::write_checksums(&self.folder, &self.files()?)
    }

    fn files(&self) -> Result<Vec<String>> {
        let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        let entries = fs::read_dir(&self.folder)?.map(|entry| entry.map(name));
        let mut names = entries.collect::<Result<Vec<_>, _>>()?;
        names.sort();
        Ok(names)
    }
}

impl Options {
    /// Adds the addresses that only the publisher knows.
    fn publish_chart_file(&self, name: &str, text: String) -> Result<String> {
        const REPOSITORY: &str = "\n  repository: larder\n";
        Ok(match (name, &self.source, &self.image) {
            ("Chart.yaml", Some(url), _) => format!("{text}home: {url:?}\nsources: [{url:?}]\n"),
            ("values.yaml", _, Some(image)) => {
                ensure!(text.contains(REPOSITORY), "values.yaml lacks the image's repository");
                text.replace(REPOSITORY, &format!("\n  repository: {image:?}\n"))
            }
            _ => text,
        })
    }
}

fn check_versions() -> Result<()> {
    for (name, before, after) in VERSIONED {
        let text = fs::read_to_string(root().join(name))?;
        let mut found = text.split(before).skip(1).map(|rest| rest.split(after).next()).peekable();
        let is_current = found.peek().is_some() && found.all(|it| it == Some(VERSION));
        ensure!(is_current, "{name} must have the version {VERSION}, as Cargo.toml has");
    }
    Ok(())
}

fn git(words: &[&str]) -> Result<String> {
    in_root("git", words)
}

/// What a program prints in the repository, whose toolchain and history count.
fn in_root(program: &str, words: &[&str]) -> Result<String> {
    Ok(output(Command::new(program).current_dir(root()).args(words))?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_parts_have_one_version() {
        check_versions().unwrap();
    }

    #[test]
    fn the_chart_gets_only_the_addresses_that_are_given() {
        let values = fs::read_to_string(root().join("packaging/helm/values.yaml")).unwrap();
        let published = |args: &[&str]| {
            let args: Vec<String> = args.iter().map(|&arg| arg.to_owned()).collect();
            Options::parse(&args)
                .unwrap()
                .publish_chart_file("values.yaml", values.clone())
                .unwrap()
        };
        assert_eq!(published(&[]), values);
        assert!(published(&["--image", "host/Team/x"]).contains("repository: \"host/team/x\"\n"));
    }
}
