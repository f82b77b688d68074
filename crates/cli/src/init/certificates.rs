//! The CA and the nodes' certificates of a profile, either issued here or supplied by the user.
//!
//! Go's clients check the certificates of all nodes against the host of their one URL. So each certificate lists every machine that
//! the profile has ever had, because an application may still have its URL.

use std::collections::BTreeSet;
use std::path::Path;

use larder_net::{KeyFile, TlsConfig, TlsFiles};
use larder_server::config::folder::PRIVATE;
use rcgen::{CertificateParams, Issuer, KeyPair};

use super::arguments::{Arguments, CaStep};
use super::changes::{Changes, PUBLIC, sha256};
use crate::profile::{CA_FILE, Machine, State};
use crate::tls_init::{authority_params, failed, server_certificate};

/// Gives a certificate to each machine that needs one, and the trusted CAs to every folder.
pub fn plan(
    changes: &mut Changes,
    arguments: &Arguments,
    old: Option<&State>,
) -> Result<(), String> {
    let state = changes.profile.state.clone();
    let new_ca = match old {
        None => state.issuing_ca,
        Some(_) => state.other_ca.filter(|_| arguments.rotate_ca == Some(CaStep::Trust)),
    };
    if let Some(number) = new_ca {
        let key = KeyPair::generate().map_err(failed)?;
        changes.put(
            &ca_file(number, "crt"),
            params_of(&key).self_signed(&key).map_err(failed)?.pem(),
            PUBLIC,
        );
        changes.put(&ca_file(number, "key"), key.serialize_pem(), PRIVATE);
    }
    let supplied = arguments.certificates.as_deref();
    // A further machine must fit the CAs that the others trust already.
    let trusted_file = supplied
        .filter(|_| old.is_none() || arguments.renew)
        .unwrap_or(&arguments.folder)
        .join(CA_FILE);
    let trusted = match state.issuing_ca {
        Some(number) => {
            let numbers = BTreeSet::from_iter(state.other_ca.into_iter().chain([number]));
            numbers
                .into_iter()
                .map(|it| changes.text(&ca_file(it, "crt")))
                .collect::<Result<String, _>>()?
        }
        None => read(&trusted_file)?,
    };
    if trusted.contains("PRIVATE KEY") {
        return Err(format!(
            "{} holds a private key, which must not reach the nodes. Remove the key from it.",
            trusted_file.display()
        ));
    }
    for folder in ["", "application/", "monitoring/", "proxy/"] {
        changes.generate(&format!("{folder}{CA_FILE}"), trusted.clone(), PUBLIC)?;
    }
    for Machine { host, .. } in &state.machines {
        changes.generate(&format!("nodes/{host}/{CA_FILE}"), trusted.clone(), PUBLIC)?;
    }
    plan_nodes(changes, arguments, old, &trusted_file)
}

fn plan_nodes(
    changes: &mut Changes,
    arguments: &Arguments,
    old: Option<&State>,
    trusted_file: &Path,
) -> Result<(), String> {
    let state = changes.profile.state.clone();
    let hosts = all_hosts(&state);
    let has_new_host = old.is_some_and(|old| all_hosts(old) != hosts);
    let mut gaps = Gaps::default();
    for host in state.machines.iter().map(|machine| machine.host.as_str()) {
        let files = ["crt", "key"].map(|kind| format!("nodes/{host}/node.{kind}"));
        let [certificate, key] = files.each_ref().map(|it| arguments.folder.join(it));
        let is_known = old.is_some_and(|old| old.machines.iter().any(|it| it.host == host));
        let is_outdated = arguments.renews() || has_new_host && state.issuing_ca.is_some();
        if is_known && !is_outdated && certificate.exists() && key.exists() {
            // A damaged file is the node's to report.
            let own = KeyFile { certificate, key, pass: String::new() };
            TlsConfig::read(&TlsFiles::new(own)).iter().for_each(|it| gaps.add(host, it, &hosts));
            continue;
        }
        let texts = match (state.issuing_ca, arguments.certificates.as_deref()) {
            (Some(number), _) => {
                let others = state.names.iter().map(String::as_str).chain(hosts.iter().copied());
                let names = std::iter::once(host).chain(others.filter(|it| *it != host));
                issue(changes, number, &names.collect::<Vec<_>>())?
            }
            (None, Some(folder)) => {
                let (tls, texts) = take(changes, folder, trusted_file, host)?;
                gaps.add(host, &tls, &hosts);
                texts
            }
            (None, None) => {
                return Err(format!(
                    "{host} needs a certificate from your CA. Add --certificates FOLDER."
                ));
            }
        };
        files.iter().zip(texts).for_each(|(name, text)| changes.put(name, text, PRIVATE));
    }
    changes.notes.extend(gaps.warning(&state));
    if has_new_host && state.issuing_ca.is_some() {
        changes.notes.push(
            "All certificates now list the new machines. Copy the changed folders before a client gets the URL of a new machine."
                .to_owned(),
        );
    }
    Ok(())
}

/// The hosts of all present and former machines. The profile remembers each file that was ever generated.
fn all_hosts(state: &State) -> BTreeSet<&str> {
    let folders = state.generated.keys().filter_map(|name| name.strip_prefix("nodes/"));
    let former = folders.filter_map(|name| Some(name.split_once('/')?.0));
    former.chain(state.machines.iter().map(|machine| machine.host.as_str())).collect()
}

/// The machines whose certificates lack some hosts, and those hosts.
#[derive(Default)]
struct Gaps<'s> {
    machines: Vec<&'s str>,
    hosts: BTreeSet<&'s str>,
}

impl<'s> Gaps<'s> {
    fn add(&mut self, machine: &'s str, tls: &TlsConfig, hosts: &BTreeSet<&'s str>) {
        let mut lacking = hosts.iter().filter(|host| !tls.is_issued_for(host)).peekable();
        self.machines.extend(lacking.peek().map(|_| machine));
        self.hosts.extend(lacking);
    }

    fn warning(self, state: &State) -> Option<String> {
        let cure = match state.issuing_ca {
            Some(_) => "Run `larder init` with --renew.",
            None => {
                "Put all hosts into each subjectAltName, and supply the files with --certificates and --renew."
            }
        };
        (!self.machines.is_empty()).then(|| {
            format!(
                "Warning: the certificates of {} do not list all of these hosts: {}. A Go client with the URL of such a host \
                 refuses those nodes. {cure}",
                self.machines.join(", "),
                Vec::from_iter(self.hosts).join(", ")
            )
        })
    }
}

fn ca_file(number: u32, kind: &str) -> String {
    format!("ca/ca-{number}.{kind}")
}

/// A CA's name follows from its key, so a later run needs only the key to issue certificates.
fn params_of(key: &KeyPair) -> CertificateParams {
    authority_params(&format!("Larder CA {:.16}", sha256(key.public_key_raw())))
}

/// Returns a new certificate and its key.
fn issue(changes: &Changes, ca: u32, names: &[&str]) -> Result<[String; 2], String> {
    let file = ca_file(ca, "key");
    let key = KeyPair::from_pem(&changes.text(&file)?)
        .map_err(|error| format!("{file} is damaged: {error}"))?;
    let (certificate, key) = server_certificate(&Issuer::new(params_of(&key), key), names)?;
    Ok([certificate, key.serialize_pem()])
}

/// Returns the user's certificate and key for a host, after trying them as its peers and clients will.
fn take(
    changes: &mut Changes,
    folder: &Path,
    trusted: &Path,
    host: &str,
) -> Result<(TlsConfig, [String; 2]), String> {
    let pairs =
        [host, "node"].map(|stem| ["crt", "key"].map(|kind| folder.join(format!("{stem}.{kind}"))));
    let found = pairs.into_iter().find(|[certificate, _]| certificate.exists());
    let [certificate, key] = found
        .ok_or_else(|| format!("{} has neither {host}.crt nor node.crt.", folder.display()))?;
    let own = KeyFile { certificate: certificate.clone(), key: key.clone(), pass: String::new() };
    let tls = TlsConfig::read(&TlsFiles {
        authorities: Some(trusted.to_owned()),
        links: true,
        ..TlsFiles::new(own)
    })?;
    tls.check_as_peer(true)?;
    let (state, path) = (&changes.profile.state, certificate.display());
    if let Some(name) =
        state.names.iter().map(String::as_str).chain([host]).find(|it| !tls.is_issued_for(it))
    {
        return Err(format!("{path} does not list {name}. Add that to its subjectAltName."));
    }
    if state.names.is_empty() && !state.plain_clients && !tls.is_issued_for("localhost") {
        changes.notes.push(format!(
            "Warning: the certificate of {host} does not list localhost, which the application's URL names. Give the load balancer's name with --name."
        ));
    }
    Ok((tls, [read(&certificate)?, read(&key)?]))
}

fn read(path: &Path) -> Result<String, String> {
    std::fs::read_to_string(path).map_err(|error| format!("Can't read {}: {error}", path.display()))
}
