//! `larder tls-init`: an authority of one's own, with certificates for servers and clients, to try TLS out. It overwrites nothing.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// What some programs allow at most.
const CERTIFICATE_DAYS: u32 = 800;
const AUTHORITY_DAYS: u32 = 3650;

/// What is made: the names of the files, certificate and key.
const FILES: [[&str; 2]; 3] =
    [["ca.crt", "ca.key"], ["server.crt", "server.key"], ["client.crt", "client.key"]];

#[derive(clap::Args)]
#[command(
    after_help = "It creates a CA (ca.crt, ca.key), a server certificate (server.crt, server.key) and a client \
    certificate (client.crt, client.key).\nExisting files are never overwritten."
)]
pub struct Arguments {
    /// The folder for the files
    folder: PathBuf,
    /// Names and addresses that the server certificate is valid for, besides localhost
    #[arg(value_name = "HOST")]
    hosts: Vec<String>,
}

/// Makes the files, and says how to use them.
pub fn run(Arguments { folder, hosts }: &Arguments) -> Result<(), String> {
    make(folder, &hosts.iter().map(String::as_str).collect::<Vec<_>>())?;
    let place = folder.display();
    println!(
        "Made an authority and certificates in {place}; they hold for {CERTIFICATE_DAYS} days.\n\n    \
         larder server --tls-port 6380 --tls-cert-file {place}/server.crt --tls-key-file {place}/server.key --tls-ca-cert-file {place}/ca.crt\n    \
         larder cli -p 6380 {}\n\n\
         Whoever has {place}/ca.key can make more of them: keep it to yourself.",
        client_options(folder)
    );
    Ok(())
}

/// What `larder cli` and redis-cli need to connect.
fn client_options(folder: &Path) -> String {
    let (certificate, key) = client_files(folder);
    format!("--tls --cacert {}/ca.crt --cert {certificate} --key {key}", folder.display())
}

/// The paths of the clients' certificate and of its key.
pub fn client_files(folder: &Path) -> (String, String) {
    let place = folder.display();
    (format!("{place}/client.crt"), format!("{place}/client.key"))
}

/// Makes the files.
///
/// # Errors
/// What is in the way; nothing that was there has changed.
pub fn make(folder: &Path, hosts: &[&str]) -> Result<(), String> {
    let unusable = |error| format!("Can't use the folder {}: {error}", folder.display());
    let create = fs::DirBuilder::new().recursive(true).mode(0o755).create(folder);
    create.map_err(unusable)?;
    if let Some(there) = FILES.iter().flatten().find(|name| folder.join(name).exists()) {
        let path = folder.join(there);
        return Err(format!("{} is there already: nothing was changed", path.display()));
    }
    // Of two authorities with one name nobody could say which one is meant: a certificate would have a bad signature, instead
    // of a foreign authority.
    let number =
        getrandom::u32().map_err(|error| format!("The system gives no randomness: {error}"))?;
    let name = format!("Larder test authority {number:08x}");
    let (params, key) = (authority_params(&name), KeyPair::generate().map_err(failed)?);
    let own = params.self_signed(&key).map_err(failed)?;
    let [authority, server, client] = FILES;
    write(folder, authority, &own.pem(), &key)?;
    let authority = Issuer::new(params, key);

    let (certificate, key) = server_certificate(&authority, hosts)?;
    write(folder, server, &certificate, &key)?;

    let mut params = CertificateParams::default();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    set(&mut params, "client", CERTIFICATE_DAYS);
    let key = KeyPair::generate().map_err(failed)?;
    let made = params.signed_by(&key, &authority).map_err(failed)?;
    write(folder, client, &made.pem(), &key)
}

/// The description of a CA with this name.
pub fn authority_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set(&mut params, name, AUTHORITY_DAYS);
    params
}

/// Issues a certificate for localhost and these hosts, and returns it with its new key.
pub fn server_certificate(
    authority: &Issuer<'_, KeyPair>,
    hosts: &[&str],
) -> Result<(String, KeyPair), String> {
    let local = ["localhost", "127.0.0.1", "::1"];
    let names = local.iter().chain(hosts).map(|host| (*host).to_owned());
    let mut params = CertificateParams::new(names.collect::<Vec<_>>()).map_err(failed)?;
    // Servers are clients of each other.
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    set(&mut params, "server", CERTIFICATE_DAYS);
    let key = KeyPair::generate().map_err(failed)?;
    Ok((params.signed_by(&key, authority).map_err(failed)?.pem(), key))
}

pub fn failed(error: rcgen::Error) -> String {
    format!("Can't make a certificate: {error}")
}

/// Gives a certificate its name and its time.
fn set(params: &mut CertificateParams, name: &str, days: u32) {
    let now = SystemTime::now();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    // Clocks differ.
    params.not_before = (now - DAY).into();
    params.not_after = (now + DAY * days).into();
    params.use_authority_key_identifier_extension = true;
}

fn write(
    folder: &Path,
    [certificate, key]: [&str; 2],
    text: &str,
    pair: &KeyPair,
) -> Result<(), String> {
    for (name, text, mode) in [(certificate, text, 0o644), (key, &*pair.serialize_pem(), 0o600)] {
        let path = folder.join(name);
        let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&path);
        file.and_then(|mut file| file.write_all(text.as_bytes()))
            .map_err(|error| format!("Can't write {}: {error}", path.display()))?;
    }
    Ok(())
}
