//! The supervisor that started this process and wants to hear of it (`supervised`): systemd, through the socket that it names in the
//! environment. It must never know what the server does.

use std::ffi::OsStr;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;
use std::{env, io};

use super::log::warning;
use crate::config::Supervision;

/// A supervisor, or none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Supervisor {
    /// No supervisor listens.
    Nobody,
    /// systemd, with a service of type `notify`.
    Systemd,
}

impl Supervisor {
    /// Finds the supervisor that the configuration asks for.
    pub fn find(wanted: Supervision) -> Supervisor {
        let there = env::var_os("NOTIFY_SOCKET").is_some_and(|name| !name.is_empty());
        match wanted {
            Supervision::Systemd | Supervision::Auto if there => Supervisor::Systemd,
            Supervision::Upstart | Supervision::Systemd | Supervision::Auto | Supervision::No => {
                Supervisor::Nobody
            }
        }
    }

    /// The name that INFO shows.
    pub fn name(self) -> &'static str {
        match self {
            Supervisor::Nobody => "no",
            Supervisor::Systemd => "systemd",
        }
    }

    /// Tells that clients are served now.
    pub fn ready(self) {
        self.tell("READY=1\nSTATUS=Ready to accept connections\n");
    }

    /// Makes this process the service's main one, so that its predecessor may end.
    pub fn succeed(self) {
        self.tell(&format!("MAINPID={}\n", std::process::id()));
    }

    /// Sets the line that `systemctl status` shows.
    pub fn show(self, status: &dyn std::fmt::Display) {
        self.tell(&format!("STATUS={status}\n"));
    }

    /// How often to call [`Supervisor::feed_watchdog`], if the service has `WatchdogSec`.
    pub fn watchdog_period(self) -> Option<Duration> {
        let limit = env::var("WATCHDOG_USEC").ok()?.parse().ok()?;
        (self == Supervisor::Systemd).then(|| Duration::from_micros(limit) / 4)
    }

    /// Tells that a restart is not needed.
    pub fn feed_watchdog(self) {
        self.tell("WATCHDOG=1\n");
    }

    /// Tells that the end has begun.
    pub fn stopping(self) {
        self.tell("STOPPING=1\nSTATUS=Shutting down\n");
    }

    fn tell(self, message: &str) {
        if self == Supervisor::Systemd
            && let Some(name) = env::var_os("NOTIFY_SOCKET")
            && let Err(error) = send(&name, message)
        {
            warning(&format!("Can't send to the supervisor: {error}"));
        }
    }
}

fn send(name: &OsStr, message: &str) -> io::Result<()> {
    let address = match name.as_bytes().split_first() {
        // A name that is no file, which Linux alone has: systemd writes its zero byte as '@'.
        #[cfg(target_os = "linux")]
        Some((b'@', rest)) => SocketAddr::from_abstract_name(rest)?,
        _ => SocketAddr::from_pathname(name)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_for_an_old_supervisor_are_taken() {
        assert_eq!(Supervisor::find(Supervision::Upstart), Supervisor::Nobody);
    }
}
