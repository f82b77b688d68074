//! What `larder memcached` asks of the process besides its options: giving up root, and memcached's signals.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use larder_net::TlsConfig;
use signal_hook::consts::{SIGHUP, SIGTERM, SIGUSR1};

use crate::config::Config;
use crate::node::certificates;
use crate::server::Server;
use crate::server::password_file::PasswordFile;
use crate::system::descriptors::clients_possible;

/// Makes the whole process another user's, for good.
pub type ChangeUser = Box<dyn FnOnce() -> Result<(), String>>;

/// The parts of memcached's flags that no option of the server expresses.
#[derive(Default)]
pub struct AsMemcached {
    change_user: Option<ChangeUser>,
    password_file: Option<PasswordFile>,
    is_pure_cache: bool,
    /// The certificates that were read as root.
    tls: Option<TlsConfig>,
    hung_up: Arc<AtomicBool>,
}

impl AsMemcached {
    /// A pure cache never writes into its folder.
    pub fn new(
        change_user: Option<ChangeUser>,
        password_file: Option<PasswordFile>,
        is_pure_cache: bool,
    ) -> AsMemcached {
        AsMemcached { change_user, password_file, is_pure_cache, ..AsMemcached::default() }
    }

    pub(super) fn is_pure_cache(&self) -> bool {
        self.is_pure_cache
    }

    /// Does what needs root, and then changes the user. As in memcached, that is reading the key and raising the limit on open
    /// files. The log, the sockets and the pid file are opened by the new user.
    pub(super) fn give_up_root(&mut self, config: &Config) -> Result<(), String> {
        let Some(change_user) = self.change_user.take() else { return Ok(()) };
        clients_possible(config.maxclients, super::worker_count(config));
        self.tls = certificates::read(config).map_err(|reason| super::without_tls(&reason))?;
        change_user()
    }

    pub(super) fn take_certificates(&mut self) -> Option<TlsConfig> {
        self.tls.take()
    }

    /// SIGUSR1 is memcached's graceful stop, so it is noted in `signalled` as SIGTERM.
    pub(super) fn watch_signals(&self, signalled: &Arc<AtomicUsize>) -> Result<(), String> {
        let stop = usize::try_from(SIGTERM).unwrap_or(0);
        signal_hook::flag::register_usize(SIGUSR1, Arc::clone(signalled), stop)
            .and_then(|_| signal_hook::flag::register(SIGHUP, Arc::clone(&self.hung_up)))
            .map(drop)
            .map_err(|error| format!("Cannot watch for signals: {error}"))
    }

    /// Reloads the password file if SIGHUP has come.
    pub(super) fn tick(&mut self, server: &Server) {
        if self.hung_up.swap(false, Ordering::AcqRel)
            && let Some(file) = &mut self.password_file
        {
            file.reload(server);
        }
    }
}
