//! Which clients protected mode refuses while the default user needs no password. It must never know ports or protocols.

use larder_net::PeerAddr;

use crate::config::ProtectedMode;

/// The error for a client at this address; `None` if it is served.
pub fn refusal(mode: ProtectedMode, peer: &PeerAddr) -> Option<&'static str> {
    match mode {
        ProtectedMode::Yes if !peer.is_local() => Some(
            "DENIED Larder is running in protected mode: no password is set, so only connections \
             from this machine are accepted. Set requirepass, or protected-mode no.",
        ),
        ProtectedMode::Private if !peer.is_private() => Some(
            "DENIED Larder is running in protected mode: no password is set, so only connections \
             from private addresses are accepted. Set requirepass.",
        ),
        ProtectedMode::Yes | ProtectedMode::Private | ProtectedMode::No => None,
    }
}

/// What the log says of the mode at the start.
pub fn warning(mode: ProtectedMode, has_password: bool) -> Option<&'static str> {
    match mode {
        ProtectedMode::No => Some("WARNING: protected mode is off"),
        ProtectedMode::Private if !has_password => Some(
            "WARNING: clients with private addresses need no password (protected-mode private). Some container runtimes \
             give such an address to every outside client, so a published port needs a password",
        ),
        ProtectedMode::Yes | ProtectedMode::Private => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mode_serves_its_addresses() {
        let modes = [ProtectedMode::Yes, ProtectedMode::Private, ProtectedMode::No];
        for (addresses, served) in [
            ("127.0.0.1 ::1 ::ffff:127.0.0.1", [true, true, true]),
            (
                "10.1.2.3 172.16.0.1 172.31.255.255 192.168.0.1 169.254.0.1 100.64.0.1 100.127.0.1 ::ffff:10.0.0.1 fd00::1 fe80::1",
                [false, true, true],
            ),
            (
                "192.0.2.1 172.15.0.1 172.32.0.1 100.63.0.1 100.128.0.1 ::ffff:192.0.2.1 2001:db8::1 ::10.0.0.1",
                [false, false, true],
            ),
        ] {
            for address in addresses.split(' ') {
                let peer = PeerAddr::Tcp((address.parse::<std::net::IpAddr>().unwrap(), 1).into());
                assert_eq!(modes.map(|mode| refusal(mode, &peer).is_none()), served, "{address}");
            }
        }
    }
}
