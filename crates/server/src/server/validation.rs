//! Decides whether a server starts with a configuration. The start, `larder check` and `larder cluster restart` all use it, and a
//! reload shares its checks of ports and certificates. It must never change a file, or open a configured port.

use std::fs::File;
use std::path::Path;

use larder_acl::{Catalog, Users};
use larder_engine::registry::Registry;
use larder_net::Listener;
use rustix::fs::{Access, access};

use super::{acl_file, renames};
use crate::cluster;
use crate::config::{Config, RawConfig};
use crate::node::{certificates, listening};

/// Parses the options, the renamed commands and the users.
///
/// # Errors
/// All bad lines.
pub fn parse(
    raw: &RawConfig,
    commands: &Registry,
    catalog: &Catalog,
) -> Result<(Config, Users), String> {
    raw.parse_with(renames::checker(commands), |config| acl_file::check_lines(catalog, raw, config))
        .map_err(|error| error.to_string())
}

/// Checks that the options fit together, whatever the machine.
///
/// # Errors
/// The first contradiction.
pub fn check_options(config: &Config) -> Result<(), String> {
    certificates::files(config, Path::new("")).map_err(|reason| without_tls(&reason))?;
    if !listening::has_socket(config) {
        return Err(listening::NOTHING_TO_LISTEN_ON.to_owned());
    }
    let bus = config.cluster_enabled.then(|| cluster::settings::port(config)).transpose()?;
    listening::check_ports(config, bus)
}

/// Checks the addresses, folders and certificates that a start in `dir` would open on this machine.
///
/// # Errors
/// The first one that cannot be used.
pub fn check_machine(config: &Config, dir: &Path) -> Result<(), String> {
    File::open(dir.join("."))
        .map_err(|error| format!("Can't chdir to '{}': {error}", config.dir))?;
    if let Some(name) = &config.aclfile {
        File::open(dir.join(name))
            .map_err(|error| format!("Can't read the aclfile {name}: {error}"))?;
    }
    let created = [
        ("logfile", config.logfile.as_ref()),
        ("unixsocket", config.unixsocket.as_ref()),
        ("memcached-unixsocket", config.memcached_unixsocket.as_ref()),
        ("cluster-config-file", config.cluster_enabled.then_some(&config.cluster_config_file)),
    ];
    for (option, name) in created {
        let Some(path) = name.map(|name| dir.join(name)) else { continue };
        let written = path.parent().filter(|_| !path.exists()).unwrap_or(&path);
        let result = if path.is_dir() {
            Err(rustix::io::Errno::ISDIR)
        } else {
            access(written, Access::WRITE_OK)
        };
        result.map_err(|error| format!("Can't write the {option} {}: {error}", path.display()))?;
    }
    for host in config.bind.iter().filter(|host| !host.starts_with('-')) {
        // The running server may hold the configured ports, so the system chooses one.
        if let Err(error) = Listener::tcp(host, 0, 1)
            && !larder_net::lacks_protocol(&error)
        {
            return Err(format!("Could not listen on {host} (bind): {error}"));
        }
    }
    certificates::read_in(config, dir).map(drop).map_err(|reason| without_tls(&reason))
}

/// The users of the ACL file, or the `declared` ones if there is no such file.
///
/// # Errors
/// The file cannot be read, or has bad lines.
pub fn users(
    catalog: &Catalog,
    config: &Config,
    dir: &Path,
    declared: Users,
) -> Result<Users, String> {
    let Some(name) = &config.aclfile else { return Ok(declared) };
    acl_file::read(catalog, config, &dir.join(name).to_string_lossy(), declared.default_user())
}

/// The error for unusable TLS options or files.
pub fn without_tls(reason: &str) -> String {
    format!("TLS cannot be offered: {reason}")
}
