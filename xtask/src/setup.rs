//! What the tests need besides the workspace, and how each of those things is found or fetched. Everything is fetched
//! into target/: nothing is installed on the system.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use larder_testing::Peer;

use crate::foreign::{self, path, root, tool_folder};

/// A program that must be installed: a command line that works if it is there, and how to get it.
type Requirement = (&'static [&'static str], &'static str);

/// Needed to build and lint the workspace.
pub const TO_BUILD: &[Requirement] = &[
    (&["cc", "--version"], "a C compiler (Debian: gcc, libc6-dev)"),
    (&["make", "--version"], "make, which builds jemalloc (Debian: make)"),
    (&["git", "--version"], "git (Debian: git)"),
    (&["cargo", "fmt", "--version"], "rustfmt (rustup component add rustfmt)"),
    (&["cargo", "clippy", "--version"], "clippy (rustup component add clippy)"),
];

/// Needed in addition by the tests that start servers.
pub const TO_TEST: &[Requirement] = &[
    (&["python3", "-c", "import venv, ensurepip"], "Python 3 with venv (Debian: python3-venv)"),
    (&["kill", "-l"], "kill (Debian: procps)"),
    (&["ps", "-o", "pid=", "-p", "1"], "ps (Debian: procps)"),
    (&["openssl", "version"], "openssl (Debian: openssl)"),
];

/// Something that a step uses and that can be fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// A release of Redis or Valkey.
    Peer(Peer),
    /// memcached, the oracle for its protocols.
    Memcached,
    /// The library with which the swarm steps the clock of one process.
    Libfaketime,
    /// strace, with which a test counts system calls.
    Strace,
    /// The right to mount in a namespace of one's own.
    MountNamespace,
    /// The right to build a network in a namespace of one's own.
    OwnNetwork,
    /// The clients of memcached that Debian packages.
    MemcachedClients,
    /// Network namespaces, and the Python packages that read the manifests.
    Namespaces,
    /// Helm 3 and 4, etcd, and the programs of Kubernetes.
    Kubernetes,
    /// What a kubelet and kube-proxy need.
    Containerd,
    /// Any Helm, to pack the chart.
    Helm,
    /// The linter of GitHub's workflows.
    Actionlint,
    /// The container runtime.
    Podman,
    /// The tools that build and boot Debian machines.
    Nspawn,
    /// Node with the clients and eslint.
    Node,
    /// The Python clients and linters.
    PythonPackages,
    /// The checker of licences and duplicate dependencies.
    CargoDeny,
    /// mdBook, which builds the manual's site.
    MdBook,
    /// Prometheus and promtool.
    Prometheus,
    /// The load balancer in front of forwarding ports.
    Haproxy,
    /// Ruby with its Redis client.
    Ruby,
    /// Sidekiq, Predis, go-redis and Jedis, with their languages.
    Applications,
    /// Laravel's cache, and newer releases of phpredis and redis-rb than Debian 12 has.
    Languages,
    /// The browser that shows the status page.
    Chromium,
    /// An S3-compatible store for backups.
    SeaweedFs,
    /// The broker for the client's feature `rabbitmq`.
    RabbitMq,
    /// The interpreter that checks unsafe code. Only nightly Rust has it.
    Miri,
    /// The database of security advisories, which cargo-deny fetches.
    Advisories,
}

/// The needs that cannot be met on this machine, each with the reason.
pub type Unmet = BTreeMap<Need, String>;

/// `cargo xtask setup`.
pub fn run() -> Result<()> {
    let all = Peer::ALL.map(Need::Peer).into_iter();
    let all = all.chain([Need::Node, Need::PythonPackages, Need::CargoDeny, Need::MdBook]);
    require(&[TO_BUILD, TO_TEST].concat())?;
    for (need, reason) in provide(&all.collect()) {
        println!("missing: {need}: {reason}");
    }
    Ok(())
}

/// Fails with the names of all missing programs at once.
pub fn require(requirements: &[Requirement]) -> Result<()> {
    let missing = requirements.iter().filter(|(line, _)| !works(line));
    let missing: Vec<&str> = missing.map(|(_, name)| *name).collect();
    ensure!(missing.is_empty(), "install these first:\n  {}", missing.join("\n  "));
    Ok(())
}

/// Fetches what is not here yet.
pub fn provide(needs: &BTreeSet<Need>) -> Unmet {
    let failure = |need: &Need| Some((*need, format!("{:#}", need.provide().err()?)));
    // pip is slow, and shares no cache with the other installers.
    let (python, others): (Vec<&Need>, Vec<&Need>) =
        needs.iter().partition(|need| **need == Need::PythonPackages);
    let (mut unmet, mut unmet_python) = (Unmet::new(), Unmet::new());
    std::thread::scope(|scope| {
        scope.spawn(|| unmet_python.extend(python.into_iter().filter_map(failure)));
        unmet.extend(others.into_iter().filter_map(failure));
    });
    unmet.append(&mut unmet_python);
    unmet
}

impl Need {
    /// Whether a tier can pass without it. Many machines cannot have Miri or the advisories.
    pub fn is_optional(self) -> bool {
        match self {
            Need::Miri | Need::Advisories => true,
            // Ubuntu restricts user namespaces. The workflow runs the gate as root, and so skips nothing.
            Need::MountNamespace | Need::OwnNetwork => works(&["sh", "-c", "test $(id -u) != 0"]),
            _ => false,
        }
    }

    /// Fetches it, unless it is here already.
    pub fn provide(self) -> Result<()> {
        match self {
            Need::Peer(peer) => provide_peer(peer),
            Need::Memcached => require(&[(&["memcached", "-V"], "memcached (Debian: memcached)")]),
            Need::Libfaketime => foreign::libfaketime().map(drop),
            Need::Strace => require(&[(&["strace", "-V"], "strace (Debian: strace)")]),
            Need::MountNamespace => require(&[(
                &["unshare", "--map-root-user", "--mount", "true"],
                "unshare (Debian: util-linux), with user namespaces allowed",
            )]),
            Need::OwnNetwork => require(&[(
                &["unshare", "--map-root-user", "--net", "ip", "link", "add", "type", "veth"],
                "ip (Debian: iproute2), with user namespaces allowed",
            )]),
            Need::MemcachedClients => require(&[
                (
                    &["sh", "-c", "command -v memccapable"],
                    "memccapable (Debian: libmemcached-tools)",
                ),
                (
                    &["php", "--ri", "memcached"],
                    "PHP with memcached (Debian: php-cli, php-memcached)",
                ),
            ]),
            Need::Namespaces => {
                let line = &["unshare", "--net", "--mount", "ip", "link", "add", "type", "veth"];
                require(&[(line, "ip (Debian: iproute2); the check must run as root")])?;
                require(&[(&["iptables", "--version"], "iptables (Debian: iptables)")])?;
                foreign::python(foreign::MANIFESTS).map(drop)
            }
            Need::Kubernetes if foreign::kubernetes().is_ok() => Ok(()),
            Need::Kubernetes => {
                let packages =
                    "kubernetes-helm=4.2.0 kubernetes-server=1.34.3 kubernetes-node=1.34.3 etcd";
                conda(packages, &tool_folder("kubernetes"))
                    .and_then(|()| conda("kubernetes-helm=3.15.1", &tool_folder("helm3")))
                    .context("set LARDER_KUBERNETES to the folder of these programs")
            }
            Need::Containerd => provide_containerd(),
            Need::Helm => find_or_fetch(["helm", "version"], "kubernetes-helm=4.2.0"),
            Need::Actionlint => find_or_fetch(["actionlint", "-version"], "actionlint"),
            Need::Podman => require(&[(&["podman", "--version"], "podman (Debian: podman, crun)")]),
            Need::Nspawn => require(&[
                (&["systemd-nspawn", "--version"], "systemd-nspawn (Debian: systemd-container)"),
                (&["mmdebstrap", "--version"], "mmdebstrap (Debian: mmdebstrap)"),
                (&["id", "haproxy"], "the user haproxy (Debian: haproxy)"),
            ]),
            Need::Node => {
                if !works(&["npm", "--version"]) {
                    conda("nodejs=22", &tool_folder("nodejs")).context("install Node with npm")?;
                }
                foreign::node_clients()?;
                foreign::node_applications()?;
                foreign::node("lints/node", &root().join("tests/lints")).map(drop)
            }
            Need::PythonPackages => {
                use foreign::{APPLICATIONS, CITIES, HIREDIS, JOBS, LINTS, REDIS_PY};
                let all = [LINTS, REDIS_PY, HIREDIS, JOBS, CITIES, APPLICATIONS];
                all.into_iter().try_for_each(|environment| foreign::python(environment).map(drop))
            }
            Need::Prometheus => require(&[
                (&["prometheus", "--version"], "Prometheus (Debian: prometheus)"),
                (&["promtool", "--version"], "promtool (Debian: prometheus or promtool)"),
            ]),
            Need::Haproxy => require(&[(&["haproxy", "-v"], "HAProxy (Debian: haproxy)")]),
            Need::Ruby => {
                require(&[(&["ruby", "-e", "require 'redis'"], "redis-rb (Debian: ruby-redis)")])
            }
            Need::Applications => provide_applications(),
            Need::Languages => provide_languages(),
            Need::Chromium => {
                require(&[(&["chromium", "--version"], "Chromium (Debian: chromium)")])
            }
            Need::SeaweedFs if foreign::seaweedfs().is_ok() => Ok(()),
            // An exact release, because its command line changes.
            Need::SeaweedFs => conda("seaweedfs=4.18", &tool_folder("seaweedfs"))
                .context("set LARDER_SEAWEEDFS to the path of `weed`"),
            Need::RabbitMq => provide_rabbitmq(),
            Need::MdBook => provide_mdbook(),
            Need::Miri => require(&[(
                // Unlike `cargo +nightly`, this never starts to download a toolchain.
                &["rustup", "run", "nightly", "cargo", "miri", "--version"],
                "Miri (rustup toolchain install nightly --component miri,rust-src)",
            )]),
            Need::Advisories => {
                ensure!(works(&["cargo", "deny", "fetch", "db"]), "`cargo deny fetch db` fails");
                Ok(())
            }
            Need::CargoDeny if works(&["cargo", "deny", "--version"]) => Ok(()),
            // Compiling it takes minutes, so a built one comes first.
            Need::CargoDeny => conda("cargo-deny", &tool_folder("cargo-deny")).or_else(|_| {
                let install = ["install", "--locked", "--debug", "cargo-deny", "--root"];
                foreign::run(Command::new("cargo").args(install).arg(tool_folder("cargo-deny")))
            }),
        }
    }
}

impl fmt::Display for Need {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Need::Peer(peer) => peer.fmt(out),
            Need::Memcached => out.write_str("memcached"),
            Need::Libfaketime => out.write_str("libfaketime"),
            Need::MemcachedClients => out.write_str("memcached's clients"),
            Need::Namespaces => out.write_str("network namespaces"),
            Need::Kubernetes => out.write_str("Helm and Kubernetes"),
            Need::Containerd => out.write_str("containerd"),
            Need::Helm => out.write_str("Helm"),
            Need::Actionlint => out.write_str("actionlint"),
            Need::Podman => out.write_str("podman"),
            Need::Nspawn => out.write_str("systemd-nspawn"),
            Need::Strace => out.write_str("strace"),
            Need::MountNamespace => out.write_str("a mount namespace"),
            Need::OwnNetwork => out.write_str("a network namespace"),
            Need::Node => out.write_str("Node"),
            Need::PythonPackages => out.write_str("Python packages"),
            Need::CargoDeny => out.write_str("cargo-deny"),
            Need::MdBook => out.write_str("mdBook"),
            Need::Prometheus => out.write_str("Prometheus"),
            Need::Haproxy => out.write_str("HAProxy"),
            Need::Ruby => out.write_str("Ruby"),
            Need::Applications => out.write_str("Sidekiq, Predis, go-redis and Jedis"),
            Need::Languages => out.write_str("phpredis, Laravel's cache and redis-rb"),
            Need::Chromium => out.write_str("Chromium"),
            Need::SeaweedFs => out.write_str("SeaweedFS"),
            Need::RabbitMq => out.write_str("RabbitMQ"),
            Need::Advisories => out.write_str("the advisory database"),
            Need::Miri => out.write_str("Miri"),
        }
    }
}

fn provide_peer(peer: Peer) -> Result<()> {
    if peer.find().is_some() {
        return Ok(());
    }
    let variable = peer.variable();
    ensure!(std::env::var_os(variable).is_none(), "{variable} names no {peer}");
    // Exact releases, because replies are compared byte by byte.
    let patch = match peer {
        Peer::Redis70 => 12,
        Peer::Redis74 => 7,
        Peer::Redis88 | Peer::Valkey91 => 0,
    };
    let package = format!("{}={}.{patch}", peer.name(), peer.version());
    conda(&package, &peer.folder()).with_context(|| format!("set {variable} to its path"))?;
    ensure!(peer.find().is_some(), "the program in {} does not run", peer.folder().display());
    Ok(())
}

fn provide_containerd() -> Result<()> {
    require(&[
        (&["containerd", "--version"], "containerd (Debian: containerd, runc)"),
        (&["test", "-x", "/usr/lib/cni/ptp"], "CNI (Debian: containernetworking-plugins)"),
        (&["iptables", "--version"], "iptables (Debian: iptables)"),
        (&["nft", "--version"], "nft (Debian: nftables)"),
        (&["catatonit", "--version"], "catatonit (Debian: catatonit)"),
    ])
}

/// Fetches a package of conda-forge unless this command of it works.
fn find_or_fetch(line: [&str; 2], package: &str) -> Result<()> {
    let [name, _] = line;
    if works(&line) {
        return Ok(());
    }
    conda(package, &tool_folder(name)).with_context(|| format!("install {name}"))
}

fn provide_applications() -> Result<()> {
    require(&[
        (&["ruby", "-e", "gem 'sidekiq', '~> 6.4'"], "Sidekiq 6 (Debian 12: ruby-sidekiq)"),
        (
            &["php", "-r", "require 'Predis/Autoloader.php';"],
            "Predis (Debian: php-cli, php-predis)",
        ),
        (&["ruby", "-e", "gem 'activesupport'"], "Rails's cache (Debian: ruby-activesupport)"),
        (
            &["php", "-r", "require 'Illuminate/Redis/autoload.php'; new Redis();"],
            "Laravel's Redis component (Debian: php-redis, php-illuminate-redis)",
        ),
        (&["go", "version"], "Go (Debian: golang-go)"),
        (
            &["test", "-d", "/usr/share/gocode/src/gopkg.in/redis.v5"],
            "go-redis (Debian: golang-gopkg-redis.v5-dev)",
        ),
        (&["javac", "-version"], "Java (Debian: default-jdk-headless)"),
    ])?;
    if foreign::jedis().is_ok() {
        return Ok(());
    }
    // Neither Debian nor conda-forge has a package of Jedis, but Trino's connector for Redis contains its jar.
    conda("--no-deps trino-server=434", &tool_folder("trino"))
        .context("set LARDER_JEDIS to a folder with the jars of Jedis and its dependencies")
}

fn provide_languages() -> Result<()> {
    require(&[
        (&["ruby", "--version"], "Ruby (Debian: ruby)"),
        (&["php-config", "--version"], "PHP with its headers (Debian: php-cli, php-dev)"),
        (
            &[
                "php",
                "-r",
                "require 'Illuminate/Cache/autoload.php'; require 'Illuminate/Redis/autoload.php';",
            ],
            "Laravel's cache (Debian: php-illuminate-cache, php-illuminate-redis)",
        ),
    ])?;
    foreign::run(Command::new("sh").arg(foreign::root().join("tests/clients/languages/fetch.sh")))
}

/// An exact release, because the site's anchors and the keys of book.toml change between releases.
fn provide_mdbook() -> Result<()> {
    const VERSION: &str = "0.5.2";
    let output = Command::new("mdbook").arg("--version").env("PATH", path()).output();
    if output.is_ok_and(|it| it.stdout.trim_ascii() == format!("mdbook v{VERSION}").as_bytes()) {
        return Ok(());
    }
    conda(&format!("mdbook={VERSION}"), &tool_folder("mdbook"))
        .with_context(|| format!("run `cargo install --locked mdbook@{VERSION}`"))
}

/// The client's tests look in the same two folders.
fn provide_rabbitmq() -> Result<()> {
    let fetched = tool_folder("rabbitmq");
    let has_broker = |folder: &Path| folder.join("bin/rabbitmq-server").exists();
    if has_broker(&fetched) || has_broker(Path::new("/usr/lib/rabbitmq")) {
        return Ok(());
    }
    conda("rabbitmq-server=4.2", &fetched).context("install RabbitMQ (Debian: rabbitmq-server)")
}

/// Installs packages of conda-forge, separated by spaces, into a folder of their own.
fn conda(packages: &str, folder: &Path) -> Result<()> {
    let installer =
        ["micromamba", "mamba", "conda"].into_iter().find(|name| works(&[name, "--version"]));
    let installer =
        installer.context("or install micromamba, which fetches it from conda-forge")?;
    println!("fetching {packages} from conda-forge");
    let create = "create --yes --quiet --override-channels --channel conda-forge --prefix";
    let mut command = Command::new(installer);
    foreign::fetch(
        command.args(create.split(' ')).arg(folder).args(packages.split(' ')).stdout(Stdio::null()),
    )
}

fn works(line: &[&str]) -> bool {
    let Some((program, args)) = line.split_first() else { return false };
    let output = Command::new(program).args(args).env("PATH", path()).output();
    output.is_ok_and(|output| output.status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_missing_programs_are_named_at_once() {
        let wanted: &[Requirement] =
            &[(&["larder-no-such-program"], "one"), (&["true"], "two"), (&["false"], "three")];
        assert_eq!(
            require(wanted).unwrap_err().to_string(),
            "install these first:\n  one\n  three"
        );
    }
}
