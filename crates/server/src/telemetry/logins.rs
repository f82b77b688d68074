//! Which passwords clients have lately logged in with, so that a rotation can tell whom it would cut off.

use std::collections::BTreeMap;
use std::net::IpAddr;

use larder_acl::PasswordMark;
use larder_base::time::Millis;
use parking_lot::Mutex;

/// A login is remembered for so long. An application without a pool of connections logs in more often than that.
const RECENT_MS: i64 = 20_000;
/// Beyond this, further addresses are not named. The earlier ones still hold a rotation up.
const SOURCES_MAX: usize = 4096;

/// The last login with each password from each address; `None` stands for a Unix socket.
#[derive(Default)]
pub struct RecentLogins(Mutex<BTreeMap<(PasswordMark, Option<IpAddr>), Millis>>);

impl RecentLogins {
    /// Notes a successful login.
    pub fn note(&self, password: PasswordMark, host: Option<IpAddr>, now: Millis) {
        let mut logins = self.0.lock();
        let is_known = |logins: &BTreeMap<_, _>| {
            logins.range((password, None)..).next().is_some_and(|((own, _), _)| *own == password)
        };
        if logins.len() < SOURCES_MAX
            || logins.contains_key(&(password, host))
            || !is_known(&logins)
        {
            logins.insert((password, host), now);
        }
    }

    /// Forgets the logins that are no longer recent.
    pub fn expire(&self, now: Millis) {
        self.0.lock().retain(|_, at| now.since(*at).abs() < RECENT_MS);
    }

    /// The addresses that have used one of these passwords, each with the milliseconds since then.
    pub fn with(&self, passwords: &[PasswordMark], now: Millis) -> Vec<(Option<IpAddr>, i64)> {
        let logins = self.0.lock();
        let own = logins.iter().filter(|((password, _), _)| passwords.contains(password));
        own.map(|((_, host), at)| (*host, now.since(*at))).collect()
    }
}
