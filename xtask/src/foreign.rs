//! Tools that come from package registries, put into folders below target/: Python environments, packages of npm,
//! cargo projects outside the workspace. It knows no test.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use larder_testing::Peer;

/// The environment variable that stands for `--subject` in checks and measurements.
pub const SUBJECT_VARIABLE: &str = "LARDER_SUBJECT";

/// A Python environment: its folder below target/, and the file that lists its packages.
#[derive(Clone, Copy)]
pub struct Environment {
    folder: &'static str,
    requirements: &'static str,
}

/// redis-py.
pub const REDIS_PY: Environment =
    Environment { folder: "clients/python", requirements: "tests/clients/python/requirements.txt" };
/// redis-py with its parser in C.
pub const HIREDIS: Environment = Environment {
    folder: "clients/hiredis",
    requirements: "tests/clients/python/with_hiredis.txt",
};
/// Celery and RQ.
pub const JOBS: Environment =
    Environment { folder: "clients/jobs", requirements: "tests/clients/python/jobs.txt" };
/// Django with django-redis, and Celery.
pub const APPLICATIONS: Environment =
    Environment { folder: "applications", requirements: "tests/applications/requirements.txt" };
/// Those, and further programs that need one shard.
pub const GROWTH: Environment =
    Environment { folder: "growth", requirements: "tests/applications/growth-requirements.txt" };
/// pymemcache, pylibmc and Django.
pub const MEMCACHED_CLIENTS: Environment = Environment {
    folder: "clients/memcached",
    requirements: "tests/clients/memcached/requirements.txt",
};
/// Django. Only the long tier uses it, and installs it then.
pub const DJANGO: Environment =
    Environment { folder: "clients/django", requirements: "tests/clients/python/django.txt" };
/// RedisVL, LangGraph, LangChain and Redis OM. Only the long tier uses them, and installs them then.
pub const SEARCH_FRAMEWORKS: Environment =
    Environment { folder: "clients/search", requirements: "tests/clients/python/search.txt" };
/// GLIDE, Haystack, mem0 and ONNX Runtime. Only the long tier uses them, and installs them then.
pub const VALKEY_SEARCH: Environment = Environment {
    folder: "clients/valkey-search",
    requirements: "tests/clients/valkey_search/requirements.txt",
};
/// What examples/cities imports.
pub const CITIES: Environment =
    Environment { folder: "cities", requirements: "examples/cities/requirements.txt" };
/// What examples/semantic-cache imports.
pub const SEMANTIC_CACHE: Environment = Environment {
    folder: "semantic-cache",
    requirements: "examples/semantic-cache/requirements.txt",
};
/// ONNX Runtime and faiss, for the measurements of vector search.
pub const VECTORS: Environment =
    Environment { folder: "vectors", requirements: "tests/search/requirements.txt" };
/// A YAML parser and redis-py.
pub const MANIFESTS: Environment =
    Environment { folder: "clients/manifests", requirements: "tests/containers/requirements.txt" };
/// What builds the Python library.
pub const RELEASE: Environment =
    Environment { folder: "tools/python-build", requirements: "packaging/requirements.txt" };
/// ruff and mypy.
pub const LINTS: Environment =
    Environment { folder: "lints", requirements: "tests/lints/requirements.txt" };

/// The repository's folder: tasks may be started from anywhere below it.
pub fn root() -> PathBuf {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    own.parent().unwrap_or(own).to_path_buf()
}

/// The `PATH` with the fetched tools in front.
pub fn path() -> OsString {
    let tools = ["nodejs", "cargo-deny", "mdbook", "helm", "actionlint"]
        .map(|name| tool_folder(name).join("bin"));
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    // Debian has HAProxy there, and only root has that folder in its PATH.
    let all =
        tools.into_iter().chain(std::env::split_paths(&inherited)).chain(["/usr/sbin".into()]);
    std::env::join_paths(all).unwrap_or(inherited)
}

/// The folder of a program that `cargo xtask setup` fetches.
pub fn tool_folder(name: &str) -> PathBuf {
    root().join("target/tools").join(name)
}

/// Runs a command and fails with its name if it fails.
pub fn run(command: &mut Command) -> Result<()> {
    let name = command.get_program().to_string_lossy().into_owned();
    let status =
        command.env("PATH", path()).status().with_context(|| format!("{name} does not start"))?;
    if !status.success() {
        bail!("{name} failed: {status}");
    }
    Ok(())
}

/// Runs a command that fetches something; thrice, since a registry may not answer for a moment.
pub fn fetch(command: &mut Command) -> Result<()> {
    for _ in 0..2 {
        if run(command).is_ok() {
            return Ok(());
        }
        std::thread::sleep(std::time::Duration::from_secs(5));
    }
    run(command)
}

/// Python with the packages of a requirements file; made anew when that file changes.
pub fn python(environment: Environment) -> Result<PathBuf> {
    let folder = root().join("target").join(environment.folder).join("venv");
    let requirements = &root().join(environment.requirements);
    let (python, marker) = (folder.join("bin/python"), folder.join("installed.txt"));
    let wanted = std::fs::read_to_string(requirements)?;
    if std::fs::read_to_string(&marker).is_ok_and(|found| found == wanted) {
        return Ok(python);
    }
    run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&folder))?;
    fetch(
        Command::new(&python)
            .args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check"])
            // Python compiles the few modules that the checks import on first use.
            .args(["--no-compile", "-r"])
            .arg(requirements),
    )?;
    std::fs::write(marker, wanted)?;
    Ok(python)
}

/// The server program of a peer that a check cannot do without.
pub fn peer(peer: Peer) -> Result<String> {
    let program =
        peer.find().with_context(|| format!("{peer} is missing: run `cargo xtask setup`"))?;
    Ok(program.display().to_string())
}

/// The library that gives one process another time of day, from `LIBFAKETIME` or from the system's folders.
pub fn libfaketime() -> Result<PathBuf> {
    let multiarch = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let folders = [multiarch.as_str(), "/usr/lib64", "/usr/lib", "/usr/local/lib"];
    let usual = folders.map(|folder| Path::new(folder).join("faketime/libfaketimeMT.so.1"));
    let named = std::env::var_os("LIBFAKETIME").map(PathBuf::from);
    named
        .or_else(|| usual.into_iter().find(|path| path.exists()))
        .context("install libfaketime (Debian: libfaketime), or set LIBFAKETIME to its path")
}

/// The program of SeaweedFS, from `LARDER_SEAWEEDFS` or as the long tier has fetched it.
pub fn seaweedfs() -> Result<PathBuf> {
    let named = std::env::var_os("LARDER_SEAWEEDFS").map(PathBuf::from);
    named
        .or_else(|| Some(tool_folder("seaweedfs").join("bin/weed")).filter(|path| path.exists()))
        .context("SeaweedFS is missing: `cargo xtask long object-store` fetches it")
}

/// The folder with Helm 4, etcd and the control plane of Kubernetes, and the program of Helm 3. They are the fetched tools, unless
/// `LARDER_KUBERNETES` names a folder that also has `helm3`.
pub fn kubernetes() -> Result<[PathBuf; 2]> {
    let named = std::env::var_os("LARDER_KUBERNETES").map(PathBuf::from);
    let fetched = [tool_folder("kubernetes").join("bin"), tool_folder("helm3").join("bin/helm")];
    named
        .map(|folder| [folder.clone(), folder.join("helm3")])
        .or_else(|| Some(fetched).filter(|paths| paths.iter().all(|path| path.exists())))
        .context("Helm and Kubernetes are missing: `cargo xtask long helm` fetches them")
}

/// The folder with the Node clients and their scripts.
pub fn node_clients() -> Result<PathBuf> {
    node("clients/node", &root().join("tests/clients/node"))
}

/// The folder with the Node programs of tests/applications.
pub fn node_applications() -> Result<PathBuf> {
    node("applications/node", &root().join("tests/applications"))
}

/// The folder with the jars of Jedis and its dependencies, from `LARDER_JEDIS` or from the fetched tools.
pub fn jedis() -> Result<PathBuf> {
    let named = std::env::var_os("LARDER_JEDIS").map(std::path::absolute).transpose()?;
    named
        .or_else(|| {
            Some(tool_folder("trino").join("opt/trino-server/plugin/redis"))
                .filter(|path| path.exists())
        })
        .context("Jedis is missing: `cargo xtask long applications` fetches it")
}

/// Builds the programs that use redis-rs, and returns their folder.
pub fn redis_rs() -> Result<PathBuf> {
    let target = root().join("target/clients/redis_rs");
    let mut cargo = Command::new("cargo");
    cargo.current_dir(root()).args(["build", "--quiet", "--locked", "--target-dir"]).arg(&target);
    run(cargo.args(["--manifest-path", "tests/clients/redis_rs/Cargo.toml"]))?;
    Ok(target.join("debug"))
}

/// A folder below target/ with the scripts of `source` and the packages that its package.json names.
pub fn node(folder: &str, source: &Path) -> Result<PathBuf> {
    let folder = root().join("target").join(folder);
    std::fs::create_dir_all(&folder)?;
    // Steps that run at the same time may share the folder.
    let lock = std::fs::File::create(folder.join("install.lock"))?;
    lock.lock()?;
    let (wanted, marker) = (source.join("package.json"), folder.join("installed.json"));
    let wanted = std::fs::read_to_string(wanted)?;
    for entry in std::fs::read_dir(source)? {
        let entry = entry?;
        let copy = folder.join(entry.file_name());
        if entry.file_type()?.is_file()
            && std::fs::read(&copy).ok() != Some(std::fs::read(entry.path())?)
        {
            std::fs::copy(entry.path(), copy)?;
        }
    }
    if std::fs::read_to_string(&marker).is_ok_and(|found| found == wanted) {
        return Ok(folder);
    }
    let npm = ["install", "--no-audit", "--no-fund", "--no-package-lock", "--silent"];
    fetch(Command::new("npm").args(npm).current_dir(&folder))?;
    std::fs::write(marker, wanted)?;
    Ok(folder)
}

/// Builds `larder-measure`, which the gate leaves out.
pub fn build_measurements() -> Result<()> {
    let mut cargo = Command::new("cargo");
    // With the whole workspace and its examples, cargo chooses the features that the tests have compiled.
    cargo.current_dir(root()).args([
        "build",
        "--workspace",
        "--bin",
        "larder-measure",
        "--examples",
    ]);
    // The client's own time is part of every latency.
    run(cargo.args(["--config", "profile.dev.package.larder-testing.opt-level=2"]))
}

/// The compiler's name for this kind of machine.
pub fn host() -> Result<String> {
    let host = Command::new("rustc").args(["--print", "host-tuple"]).current_dir(root()).output();
    Ok(String::from_utf8(host.context("rustc does not start")?.stdout)?.trim().to_owned())
}

/// The absolute path of a file that cargo has built.
pub fn built(file: &str) -> String {
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    root().join(target).join(file).display().to_string()
}

/// A program as it can be started from any directory: a path is made absolute, and a bare name stays.
pub fn absolute(program: &str) -> Result<String> {
    if !program.contains('/') {
        return Ok(program.to_owned());
    }
    Ok(std::path::absolute(program)?.display().to_string())
}
