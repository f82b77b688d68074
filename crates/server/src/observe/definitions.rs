//! Digests of the users, options and functions that are in force, by which tools and alerts find a node that differs.
//! A reader of INFO must not be able to test guessed passwords, so secrets count only if the cluster's secret keys them.

use sha2::{Digest, Sha256};

use crate::config::{Kind, options};
use crate::observe::metric::Unit::Number;
use crate::observe::metric::{Column, Layout, Table, Value};
use crate::observe::snapshot::Snapshot;

/// The digest of one kind of definitions.
pub struct Definitions {
    kind: &'static str,
    digest: u64,
}

/// One digest each for users, options and functions.
pub const DEFINITIONS: Table<Definitions> = Table {
    items: |snapshot| {
        let state = snapshot.server.held_settings().state();
        let configured = snapshot.options.cluster_secret.reveal().as_bytes();
        let stored = state.stored.secret.as_ref().map(|secret| secret.reveal());
        let key = Some(configured).filter(|key| !key.is_empty()).or(stored);
        vec![
            Definitions { kind: "users", digest: of_users(snapshot, Hasher::new(key)) },
            Definitions { kind: "options", digest: of_options(snapshot, Hasher::new(key)) },
            Definitions { kind: "functions", digest: of_functions(snapshot, Hasher::new(key)) },
        ]
    },
    labels: |definitions| vec![("kind", definitions.kind.to_owned())],
    line: |definitions| definitions.kind.to_owned(),
    layout: Layout::Lines,
    columns: &[(
        "_digest",
        Column::gauge(
            "definitions_digest",
            Number,
            "A number that is equal on nodes with the same users, options or functions.",
            |definitions| Value::Count(definitions.digest),
        ),
    )],
};

struct Hasher<'k> {
    state: Sha256,
    key: Option<&'k [u8]>,
}

impl<'k> Hasher<'k> {
    fn new(key: Option<&'k [u8]>) -> Hasher<'k> {
        Hasher { state: Sha256::new(), key }
    }

    fn add(&mut self, bytes: &[u8]) {
        self.state.update((bytes.len() as u64).to_le_bytes());
        self.state.update(bytes);
    }

    /// Without a key, only the presence of a secret counts.
    fn add_secret(&mut self, secret: &[u8]) {
        self.add(self.key.unwrap_or_default());
        self.add(self.key.map_or(&[], |_| secret));
    }

    /// 48 bits, which a sample of Prometheus holds exactly.
    fn finish(self) -> u64 {
        self.state.finalize().iter().take(6).fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    }
}

fn of_users(snapshot: &Snapshot<'_>, mut hasher: Hasher<'_>) -> u64 {
    let accounts = &snapshot.server.users;
    for user in accounts.all().iter() {
        hasher.add(user.name());
        let rules = user.describe(accounts.catalog);
        // The flag about payloads has no effect, and depends on whether a file or a command made the user.
        let rules =
            rules.split(|byte| *byte == b' ').filter(|it| !it.ends_with(b"sanitize-payload"));
        let (mut passwords, rights): (Vec<_>, Vec<_>) = rules.partition(|it| it.starts_with(b"#"));
        passwords.sort_unstable();
        passwords.into_iter().for_each(|password| hasher.add_secret(password));
        hasher.add(&rights.join(&b' '));
    }
    hasher.finish()
}

/// Defaults are left out, so that a version with more options has the same digest.
fn of_options(snapshot: &Snapshot<'_>, mut hasher: Hasher<'_>) -> u64 {
    let config = &snapshot.options;
    for (id, row) in options::all().filter(|(_, it)| options::is_shared(it, config.cluster_enabled))
    {
        let (lines, false) = config.file_lines(id, row) else { continue };
        hasher.add(row.name.as_bytes());
        match row.kind {
            Kind::Secret => hasher.add_secret(lines.concat().as_bytes()),
            _ => hasher.add(lines.join("\n").as_bytes()),
        }
    }
    hasher.finish()
}

fn of_functions(snapshot: &Snapshot<'_>, mut hasher: Hasher<'_>) -> u64 {
    let mut libraries: Vec<_> =
        snapshot.server.node.functions.read(|all| all.libraries().cloned().collect());
    libraries.sort_by(|a, b| a.name().cmp(b.name()));
    libraries.iter().for_each(|library| hasher.add(library.source()));
    hasher.finish()
}
