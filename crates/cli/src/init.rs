//! `larder init`: writes the files of the recommended set-up for some machines. All checks come before the first write. It must never
//! contact a node.

mod arguments;
mod certificates;
mod changes;
mod haproxy;
mod regions;
mod render;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use larder_server::config::folder::PRIVATE;

pub use self::arguments::Arguments;
use self::arguments::CaStep;
use self::changes::Changes;
use self::render::Secrets;
use crate::profile::{self, DECLARATION_FILE, Machine, Profile, State};

/// Creates or updates a profile, and prints the next commands.
pub fn run(arguments: &Arguments) -> Result<(), String> {
    let unwritten = |reason| format!("{reason}\nNothing was written.");
    let old = Profile::open(&arguments.folder).map_err(unwritten)?.map(|it| it.state);
    let changes = plan(arguments, old.as_ref()).map_err(unwritten)?;
    let report = report(arguments, old.as_ref(), &changes);
    changes.commit()?;
    say(&report);
    Ok(())
}

/// Puts the profile's present passwords into the files that contain them.
pub fn refresh(profile: Profile) -> Result<(), String> {
    let mut changes = Changes::new(profile, false);
    let secrets = secrets(&mut changes, false)?;
    render::logins(&mut changes, &secrets)?;
    changes.notes.iter().for_each(|note| say(note));
    changes.commit()
}

fn plan(arguments: &Arguments, old: Option<&State>) -> Result<Changes, String> {
    let folder = arguments.folder.clone();
    if old.is_none() && folder.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(format!(
            "{} is not empty, and holds no profile. Name a new folder.",
            folder.display()
        ));
    }
    let state = State { port: render::port("port")?, ..arguments.next_state(old)? };
    let mut changes = Changes::new(Profile { folder, state }, arguments.overwrite);
    let secrets = secrets(&mut changes, old.is_none())?;
    certificates::plan(&mut changes, arguments, old)?;
    render::logins(&mut changes, &secrets)?;
    render::addresses(&mut changes)?;
    regions::advise(&mut changes, arguments)?;
    Ok(changes)
}

/// Only a new profile gets new secrets, because a running cluster would not know them.
fn secrets(changes: &mut Changes, is_new: bool) -> Result<Secrets, String> {
    let mut lacking = Vec::new();
    for user in render::LATER_USERS.into_iter().filter(|_| !is_new) {
        lacking.extend(changes.profile.password(user)?.is_none().then_some(user));
    }
    let mut secret = |name: &str| {
        if !is_new {
            return changes.profile.secret(name)?.ok_or_else(|| changes.missing(name));
        }
        profile::random_secret().inspect(|it| changes.put(name, format!("{it}\n"), PRIVATE))
    };
    let mut passwords = BTreeMap::new();
    for (user, _) in render::users().filter(|(user, _)| !lacking.contains(user)) {
        passwords.insert(user, secret(&profile::password_file(user))?);
    }
    Ok(Secrets { passwords, cluster: secret("cluster-secret")? })
}

fn report(arguments: &Arguments, old: Option<&State>, changes: &Changes) -> String {
    let (state, folder) = (&changes.profile.state, shell_word(&arguments.folder));
    let mut parts = vec![match changes.names().count() {
        0 => format!("No file in {folder} needs a change."),
        _ => format!(
            "Wrote {folder}. Keep it private, and keep a copy: it has all keys and passwords."
        ),
    }];
    parts.extend(changes.notes.iter().cloned());
    let (mut starts, mut copies) = (String::new(), String::new());
    for host in state.machines.iter().map(|machine| &machine.host) {
        let own = format!("nodes/{host}/");
        let copy = format!(
            "\n    tar -C {folder}/{own} -c . | ssh {host} sudo -u larder tar -C /etc/larder -x"
        );
        let is_new = old.is_none_or(|old| old.machines.iter().all(|it| it.host != *host));
        match (is_new, state.bind_own_address) {
            (true, true) => starts += &format!("\n    larder server {folder}/{own}larder.conf"),
            (true, false) => {
                starts += &format!("{copy}\n    ssh {host} sudo systemctl restart larder")
            }
            (false, false) if changes.names().any(|name| name.starts_with(&own)) => copies += &copy,
            (false, _) => {}
        }
    }
    if !copies.is_empty() {
        parts.push(format!(
            "Copy the changed folders. Nodes reload their certificates without a restart:{copies}"
        ));
    }
    let has_new_users =
        |it: &Machine| changes.names().any(|name| name == format!("nodes/{}/users.acl", it.host));
    if old.is_some_and(|old| old.machines.iter().any(has_new_users)) {
        parts.push(format!(
            "The nodes' users have changed. Once all nodes have the new file, load it:\n    larder cluster restart --profile {folder}"
        ));
    }
    if !starts.is_empty() {
        parts.push(match state.bind_own_address {
            true => format!("Start the new nodes:{starts}"),
            false => format!(
                "Install the package on each new machine, copy its folder, and start the service:{starts}\n\
                 Without the package, copy the folder anywhere, and run `larder server FOLDER/larder.conf`."
            ),
        });
    }
    if !starts.is_empty() || changes.names().any(|name| name == DECLARATION_FILE) {
        parts.push(format!(
            "Then bring the cluster into shape:\n    larder cluster apply --profile {folder}"
        ));
        parts.push(format!(
            "Each application's machine runs `larder proxy` with a copy of {folder}/proxy, and its URL is in {folder}/application/proxy-url. Prometheus gets {folder}/monitoring."
        ));
    }
    parts.extend(arguments.rotate_ca.map(|step| match step {
        CaStep::Trust => format!(
            "Running proxies learn the new CA by themselves. Once all nodes, other clients, backups and Prometheus use the new ca.crt, run:\n    larder init {folder} --rotate-ca issue"
        ),
        CaStep::Issue => format!("Once all nodes have their new certificates, run:\n    larder init {folder} --rotate-ca finish"),
        CaStep::Finish => "Give the clients the new ca.crt too. The old CA is no longer in it.".to_owned(),
    }));
    parts.join("\n\n")
}

fn say(text: &str) {
    // The files are written even if the reader has closed the pipe.
    let _ = writeln!(std::io::stdout(), "{text}");
}

pub fn shell_word(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = text.chars().all(|it| it.is_alphanumeric() || "/._-".contains(it));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
