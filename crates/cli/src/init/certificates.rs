//! The CA and the nodes' certificates of a profile, either issued here or supplied by the user.

use std::path::Path;

use larder_net::{KeyFile, TlsConfig, TlsFiles};
use larder_server::config::folder::PRIVATE;
use rcgen::{CertificateParams, Issuer, KeyPair};

use super::arguments::{Arguments, CaStep};
use super::changes::{Changes, PUBLIC, sha256};
use crate::profile::{CA_FILE, State};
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
            let numbers =
                std::collections::BTreeSet::from_iter(state.other_ca.into_iter().chain([number]));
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
    for host in state.machines.iter().map(|machine| machine.host.as_str()) {
        changes.generate(&format!("nodes/{host}/{CA_FILE}"), trusted.clone(), PUBLIC)?;
        let files = ["crt", "key"].map(|kind| format!("nodes/{host}/node.{kind}"));
        let is_known = old.is_some_and(|old| old.machines.iter().any(|it| it.host == host));
        if is_known
            && !arguments.renews()
            && files.iter().all(|it| arguments.folder.join(it).exists())
        {
            continue;
        }
        let names: Vec<&str> =
            std::iter::once(host).chain(state.names.iter().map(String::as_str)).collect();
        let texts = match (state.issuing_ca, supplied) {
            (Some(number), _) => issue(changes, number, &names)?,
            (None, Some(folder)) => take(changes, folder, &trusted_file, host)?,
            (None, None) => {
                return Err(format!(
                    "{host} needs a certificate from your CA. Add --certificates FOLDER."
                ));
            }
        };
        files.iter().zip(texts).for_each(|(name, text)| changes.put(name, text, PRIVATE));
    }
    Ok(())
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
) -> Result<[String; 2], String> {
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
    Ok([read(&certificate)?, read(&key)?])
}

fn read(path: &Path) -> Result<String, String> {
    std::fs::read_to_string(path).map_err(|error| format!("Can't read {}: {error}", path.display()))
}
