//! Adds a profile's addresses to the recommended file of HAProxy, and what HAProxy needs on an application's machine. Its rules for
//! balancing belong in packaging/recommended.

use std::net::{IpAddr, Ipv6Addr};

use crate::profile::State;

const TEMPLATE: &str = include_str!("../../../../packaging/recommended/haproxy.cfg");

/// HAProxy refuses to start with `user` unless it may change its user.
const USER: &str = r#"    # Give up root. HAProxy's packages and its image have this user.
    .if !defined(USER) || streq("$USER",root)
        user haproxy
        group haproxy
    .endif"#;

/// Most profiles use no HAProxy, so this stands in its files, and `init` does not print it.
const LEAVING: &str = "    # A removed machine may be a primary until `apply` has run. After that, run `larder init` on the profile again,
    # without machines, and reload HAProxy.";

const RESOLVERS: &str = "\
# Each host name has two servers. One follows the name in DNS. The other keeps the address from HAProxy's start, because only
# that lookup reads /etc/hosts and tries search domains.
resolvers dns
    parse-resolv-conf
    # Keep the known addresses while DNS is down.
    hold timeout 24d
    hold refused 24d
    hold other 24d
";

/// The file for applications in `own_zone`, whose reads prefer that zone's machines.
pub fn render(state: &State, own_zone: Option<&str>) -> String {
    let mut hosts = state.data_machines().map(|it| &it.host).chain(&state.leaving);
    let has_names = hosts.any(|host| host.parse::<IpAddr>().is_err());
    let mut lines = Vec::new();
    for line in TEMPLATE.lines() {
        match line.split_whitespace().collect::<Vec<_>>().as_slice() {
            ["global"] => lines.extend([line, USER].map(str::to_owned)),
            ["defaults"] if has_names => lines.extend([RESOLVERS, line].map(str::to_owned)),
            ["server", "n1", _, flags @ ..] => {
                for (machine, number) in state.data_machines().zip(1..) {
                    let is_near = own_zone == Some(machine.zone.as_str());
                    let line = if is_near { line.trim_end_matches(" backup") } else { line };
                    lines.extend(servers(line, &format!("n{number}"), &machine.host));
                }
                // Only the section for writes has no flags.
                for (host, number) in state.leaving.iter().zip(1..).filter(|_| flags.is_empty()) {
                    lines.extend((number == 1).then(|| LEAVING.to_owned()));
                    lines.extend(servers(line, &format!("leaving{number}"), host));
                }
            }
            ["server", ..] => {}
            ["bind", _] => lines.extend(binds(state, line)),
            _ => lines.push(line.to_owned()),
        }
    }
    lines.join("\n") + "\n"
}

/// A warning if the new files shut out machines that could connect before. `earlier` is the text of a file that they replace.
pub fn warning(state: &State, earlier: Option<&str>) -> Option<String> {
    (is_local(state) && earlier.is_some_and(|text| text.contains("bind :"))).then(|| {
        "Warning: HAProxy's new files listen only on 127.0.0.1. If other machines connect to it, add --name HOST --renew."
            .to_owned()
    })
}

/// Without a name, applications reach HAProxy as localhost. Nodes on the same machine have its port on their own addresses.
fn is_local(state: &State) -> bool {
    state.names.is_empty() || state.bind_own_address
}

/// The template's line listens on all addresses of IPv4. IPv6 is added only where the profile shows that it is in use, because
/// HAProxy would not start on a machine without it.
fn binds(state: &State, line: &str) -> Vec<String> {
    let on = |address: &str| line.replace(" :", &format!(" {address}:"));
    let mut hosts = state.names.iter().chain(state.machines.iter().map(|it| &it.host));
    if is_local(state) {
        let names_loopback = state.names.iter().any(|name| name.parse() == Ok(Ipv6Addr::LOCALHOST));
        [on("127.0.0.1")].into_iter().chain(names_loopback.then(|| on("[::1]"))).collect()
    } else if hosts.any(|host| host.parse::<Ipv6Addr>().is_ok()) {
        vec![line.to_owned(), on("[::]") + " v6only"]
    } else {
        vec![line.to_owned()]
    }
}

/// The template's line for its first server, for another one.
fn servers(line: &str, name: &str, host: &str) -> Vec<String> {
    let named = |name: &str, host: &str| line.replace("n1", name).replace("10.0.0.1", host);
    match host.parse() {
        Ok(IpAddr::V4(_)) => vec![named(name, host)],
        Ok(IpAddr::V6(_)) => vec![named(name, &format!("[{host}]"))],
        Err(_) => vec![
            named(name, host)
                + " resolvers dns resolve-prefer ipv4 resolve-opts allow-dup-ip init-addr none",
            named(&format!("{name}-start"), host) + " init-addr libc,none",
        ],
    }
}
