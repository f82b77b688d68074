//! A profile is the folder that `larder init` writes. The tools take the nodes' addresses, the CA and the passwords from it.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use larder_admin::{Access, Address, Pool};
use larder_net::TlsConfig;
use larder_server::config::folder::{Draft, PRIVATE};
use larder_server::config::text::decode_string;
use serde::{Deserialize, Serialize};

use crate::password_file;

pub const STATE_FILE: &str = "profile.json";
pub const DECLARATION_FILE: &str = "cluster.json";
pub const CA_FILE: &str = "ca.crt";
/// The user as which the tools log in.
pub const OPERATOR: &str = "larder";
/// A machine that starts from an old copy of its folder knows only one of these.
const RETIRED_FILE: &str = "retired-passwords";
const RETIRED_MAX: usize = 8;
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Profile {
    pub folder: PathBuf,
    pub state: State,
}

/// What `init` remembers between its runs.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct State {
    pub machines: Vec<Machine>,
    /// The cluster port of every node.
    pub port: u16,
    pub shards: u16,
    /// `None` leaves the cluster's list as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsharded_databases: Option<Vec<u8>>,
    /// The names of the load balancer.
    pub names: Vec<String>,
    pub plain_clients: bool,
    pub bind_own_address: bool,
    /// The number of the CA that issues certificates; `None` if the user supplies them.
    pub issuing_ca: Option<u32>,
    /// The CA that is also trusted during a rotation.
    pub other_ca: Option<u32>,
    /// The hosts that the last change has removed. One of them may be a primary until `apply` has run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaving: Vec<String>,
    /// The operator has said that no backups are scheduled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_no_backups: bool,
    /// The nodes write no data to their disks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_no_persistence: bool,
    /// The number of changes of the machines or the shape since the profile was created, with a digest of the result. The cluster
    /// records it, so that `apply` can refuse an older copy of the profile.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub revision: String,
    /// It was created by 0.9 or later. The nodes of an earlier one go on keeping all their sessions and memcached items.
    #[serde(default)]
    pub has_shares: bool,
    /// The SHA-256 of each file as `init` last generated it. A file that differs was edited.
    pub generated: BTreeMap<String, String>,
}

#[derive(Clone, Deserialize, Serialize)]
pub struct Machine {
    pub host: String,
    pub zone: String,
    /// It holds no data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_witness: bool,
}

impl State {
    /// The machines that are no witnesses.
    pub fn data_machines(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|machine| !machine.is_witness)
    }
}

impl Profile {
    /// The value of LARDER_PROFILE, unless it is empty.
    pub fn inherited() -> Option<std::ffi::OsString> {
        std::env::var_os("LARDER_PROFILE").filter(|it| !it.is_empty())
    }

    /// The profile that `--profile` names, or else LARDER_PROFILE.
    pub fn find(flag: Option<&Path>) -> Result<Option<Profile>, String> {
        let inherited = Profile::inherited();
        let Some(folder) = flag.or(inherited.as_deref().map(Path::new)) else { return Ok(None) };
        let missing = || {
            format!(
                "{} has no {STATE_FILE}. --profile and LARDER_PROFILE take the folder that `larder init` has written.",
                folder.display()
            )
        };
        Profile::open(folder)?.ok_or_else(missing).map(Some)
    }

    /// Returns `None` if the folder holds no profile.
    pub fn open(folder: &Path) -> Result<Option<Profile>, String> {
        let path = folder.join(STATE_FILE);
        let Some(text) = read_optional(&path)? else { return Ok(None) };
        let state = serde_json::from_str(&text).map_err(|error| {
            format!("{} is damaged: {error}. Restore it from a copy.", path.display())
        })?;
        Ok(Some(Profile { folder: folder.to_owned(), state }))
    }

    pub fn addresses(&self) -> impl Iterator<Item = Address> {
        self.state.machines.iter().map(|machine| Address::new(&machine.host, self.state.port))
    }

    /// A node that belongs to the cluster, or else the first one.
    pub fn member(&self) -> Result<Address, String> {
        let found = find_member(self.access()?, self.addresses());
        let found = found.or_else(|| self.addresses().next());
        found.ok_or_else(|| "The profile has no machines. Add them with `larder init`.".to_owned())
    }

    /// The operator's login.
    pub fn access(&self) -> Result<Access, String> {
        let tls = TlsConfig::to_connect(&self.folder.join(CA_FILE), None)?;
        Ok(Access {
            user: Some(OPERATOR.to_owned()),
            password: self.password(OPERATOR)?,
            tls: Some(tls),
        })
    }

    pub fn password(&self, user: &str) -> Result<Option<String>, String> {
        self.secret(&password_file(user))
    }

    /// The one line of a file.
    pub fn secret(&self, name: &str) -> Result<Option<String>, String> {
        Ok(password_file::read(&self.folder.join(name))?.filter(|text| !text.is_empty()))
    }

    /// The operator's earlier passwords, the newest first.
    pub fn retired_passwords(&self) -> Result<Vec<String>, String> {
        let text = self.read(RETIRED_FILE)?.unwrap_or_default();
        Ok(password_file::lines(&text).map(str::to_owned).collect())
    }

    /// The new password of a rotation that has not ended.
    pub fn pending_password(&self, user: &str) -> Result<Option<String>, String> {
        self.secret(&pending_file(user))
    }

    /// Saves a new password before any node gets it, so that an interrupted rotation cannot lose it.
    pub fn begin_rotation(&self, user: &str, password: &str) -> Result<(), String> {
        if !password_file::can_hold(password) {
            return Err("A profile cannot hold a password with line breaks, or with spaces before or after it.".to_owned());
        }
        self.write(&pending_file(user), &format!("{password}\n"), PRIVATE)
    }

    /// Records a password that all nodes accept. While the old one is kept, the new one stays pending for the second run.
    pub fn record_rotation(
        &self,
        user: &str,
        password: &str,
        keeps_old: bool,
    ) -> Result<(), String> {
        if let Some(old) = self.password(user)?.filter(|old| user == OPERATOR && old != password) {
            let all = std::iter::once(old).chain(self.retired_passwords()?).take(RETIRED_MAX);
            self.write(RETIRED_FILE, &all.map(|it| it + "\n").collect::<String>(), PRIVATE)?;
        }
        self.write(&password_file(user), &format!("{password}\n"), PRIVATE)?;
        let pending = self.folder.join(pending_file(user));
        let removed = if keeps_old { Ok(()) } else { fs::remove_file(&pending) };
        removed.map_err(|error| format!("Can't remove {}: {error}", pending.display()))
    }

    pub fn read(&self, name: &str) -> Result<Option<String>, String> {
        read_optional(&self.folder.join(name))
    }

    /// Replaces a file in one step, and creates its folders.
    pub fn write(&self, name: &str, text: &str, mode: u32) -> Result<(), String> {
        let (path, draft) = (self.folder.join(name), self.folder.join(format!("{name}.tmp")));
        let created = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path.parent().unwrap_or(&self.folder));
        created
            .and_then(|()| Draft::write(&draft, mode, text.as_bytes())?.commit(&path))
            .map_err(|error| format!("Can't write {}: {error}", path.display()))
    }
}

/// The first of these nodes that belongs to a cluster. A machine may be down, or may have come back empty.
pub fn find_member(access: Access, mut nodes: impl Iterator<Item = Address>) -> Option<Address> {
    let mut pool = Pool::new(access, PROBE_TIMEOUT);
    nodes.find(|address| {
        let info = pool.text(address, &["CLUSTER", "INFO"]);
        info.is_ok_and(|info| !info.contains("cluster_slots_assigned:0"))
    })
}

/// The name of the file with a user's password. A user's name may contain dots and slashes.
pub fn password_file(user: &str) -> String {
    format!("passwords/{}", user.replace('%', "%25").replace('/', "%2F").replace('.', "%2E"))
}

fn pending_file(user: &str) -> String {
    password_file(user) + ".next"
}

pub fn random_secret() -> Result<String, String> {
    let secret = larder_admin::operation::new_secret().map_err(|failure| failure.to_string())?;
    Ok(String::from_utf8_lossy(&secret).into_owned())
}

/// The text of a file; `None` if it does not exist.
pub fn read_optional(path: &Path) -> Result<Option<String>, String> {
    match fs::read(path).and_then(|file| decode_string(&file).map_err(std::io::Error::other)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => {
            result.map(Some).map_err(|error| format!("Can't read {}: {error}", path.display()))
        }
    }
}
