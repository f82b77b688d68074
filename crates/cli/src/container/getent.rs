//! `getent hosts NAME`, with which Bitnami's chart and many start scripts resolve a name. BusyBox lacks it, so the tag `compat`
//! has it as a link to this program. It knows no other database.

use std::ffi::OsString;
use std::fmt::Write;
use std::net::{IpAddr, ToSocketAddrs};
use std::process::ExitCode;

use crate::{complain, manual};

/// The exit status of getent(1) for a name that it does not find.
const NOT_FOUND: u8 = 2;

/// Prints a line with the address and the name for each address of each name.
pub fn run(args: &[OsString]) -> ExitCode {
    let names = match args {
        [database, names @ ..] if database == "hosts" && !names.is_empty() => names,
        _ => {
            complain(&"This image has only 'getent hosts NAME...'.");
            return ExitCode::from(1);
        }
    };
    let (mut lines, mut has_all) = (String::new(), true);
    for name in names.iter().map(|name| name.to_string_lossy()) {
        let found = (&*name, 0).to_socket_addrs().into_iter().flatten();
        let mut addresses: Vec<IpAddr> = found.map(|address| address.ip()).collect();
        addresses.dedup();
        has_all &= !addresses.is_empty();
        for address in addresses {
            let _ = writeln!(lines, "{address:<15} {name}");
        }
    }
    let status = manual::print(lines.as_bytes());
    if has_all { status } else { ExitCode::from(NOT_FOUND) }
}
