//! The options for user, password and TLS that all subcommands share which connect to running nodes.

use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;

use larder_admin::{Access, Cause, Error};
use larder_net::{KeyFile, TlsConfig, Trust};
use larder_server::system::arguments::blot_out;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::endpoint::Endpoint;
use crate::profile::{CA_FILE, OPERATOR, Profile};

/// The environment variables that may hold the password. The first one that is set counts.
const PASSWORD_VARIABLES: [&str; 3] = ["LARDER_PASSWORD", "REDISCLI_AUTH", "VALKEYCLI_AUTH"];

// No doc comment: clap would show it as the description of each subcommand that includes the group.
#[derive(clap::Args, Clone, Default)]
#[command(next_help_heading = "Login")]
pub struct Login {
    /// The folder of `larder init`, for the address, the login and TLS [default: the environment variable LARDER_PROFILE]
    #[arg(long, global = true, value_name = "FOLDER")]
    profile: Vec<PathBuf>,
    /// The user to log in as [default: the environment variable LARDER_USER]
    #[arg(long, global = true, value_name = "NAME", allow_hyphen_values = true)]
    user: Option<String>,
    /// The password; prefer the environment variable LARDER_PASSWORD or REDISCLI_AUTH
    #[arg(short = 'a', long, global = true, value_name = "PASSWORD", allow_hyphen_values = true)]
    pass: Option<String>,
    /// Ask for the password
    #[arg(long, global = true, conflicts_with = "pass")]
    askpass: bool,
    /// Connect with TLS
    #[arg(long, global = true)]
    tls: bool,
    /// The CA of the servers' certificates, or a folder of CAs [default: the system's CAs]
    #[arg(long, global = true, alias = "cacertdir", value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// With --cacert, also demand that a certificate lists the server's host name
    #[arg(long, global = true)]
    verify_hostname: bool,
    /// The server name to send and to check, in place of the host
    #[arg(long, global = true, value_name = "NAME")]
    sni: Option<String>,
    /// Accept any certificate
    #[arg(long, global = true)]
    insecure: bool,
    /// The client certificate
    #[arg(long, global = true, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// The private key of the client certificate, unless it is in the same file
    #[arg(long, global = true, value_name = "FILE")]
    key: Option<PathBuf>,
    /// The passphrase of an encrypted private key
    #[arg(long, global = true, value_name = "PHRASE", allow_hyphen_values = true)]
    key_pass: Option<String>,
    /// The URL among the addresses, which `address::normalize` passes on here
    #[arg(long, global = true, hide = true)]
    login_url: Option<Endpoint>,
}

impl Login {
    /// The profile in use. Its passwords must never travel unencrypted, so it does not apply to a `redis://` URL.
    ///
    /// # Errors
    /// The profile cannot be read, or was named beside such a URL.
    pub fn profile(&self) -> Result<Option<Profile>, String> {
        if self.profile.len() > 1 {
            return Err("Only `larder geo` takes several profiles, and then no other login option"
                .to_owned());
        }
        match (
            !self.tls && self.login_url.as_ref().is_some_and(|url| !url.is_tls),
            self.profile.first(),
        ) {
            (true, Some(_)) => {
                Err("--profile connects with TLS, so the URL must begin with rediss://".to_owned())
            }
            (true, None) => Ok(None),
            (false, flag) => Profile::find(flag.map(PathBuf::as_path)),
        }
    }

    /// All profiles in use; none if other options have a part in the login.
    ///
    /// # Errors
    /// A profile cannot be read.
    pub fn only_profiles(&self) -> Result<Vec<Profile>, String> {
        match () {
            () if self.has_part_of_login() => Ok(Vec::new()),
            () if self.profile.is_empty() => Ok(Vec::from_iter(Profile::find(None)?)),
            () => {
                self.profile.iter().filter_map(|it| Profile::find(Some(it)).transpose()).collect()
            }
        }
    }

    fn has_part_of_login(&self) -> bool {
        [&self.user, &self.pass, &self.sni, &self.key_pass].into_iter().any(Option::is_some)
            || [&self.cacert, &self.cert, &self.key].into_iter().any(Option::is_some)
            || [self.askpass, self.verify_hostname, self.insecure, self.login_url.is_some()]
                .contains(&true)
    }

    /// Whether any of the options was given.
    pub fn is_given(&self) -> bool {
        self.has_part_of_login() || self.tls || !self.profile.is_empty()
    }

    /// These options beside the URL of an argument that the subcommand reads itself.
    pub fn with_url(&self, login_url: Option<Endpoint>) -> Login {
        Login { login_url, ..self.clone() }
    }

    /// These options with a password from elsewhere, if there is one.
    pub fn with_password(self, password: Option<String>) -> Login {
        Login { pass: password.or(self.pass), ..self }
    }

    /// Finds the password, reads the certificates, and hides the secrets from `ps`. Options override a URL, a URL overrides
    /// a profile, and a profile overrides the environment.
    ///
    /// # Errors
    /// The options contradict each other, or a file cannot be used.
    pub fn access(&self) -> Result<Access, String> {
        let url = self.login_url.as_ref();
        for secret in self.pass.iter().chain(&self.key_pass) {
            hide_argument(secret);
        }
        let given = if self.askpass { Some(ask_secret("Password: ")?) } else { self.pass.clone() };
        let mut variables = PASSWORD_VARIABLES.iter().filter_map(|it| std::env::var(it).ok());
        let inherited = variables.find(|value| !value.is_empty());
        let has_password = given.is_some() || inherited.is_some();
        let in_url = url.map(|url| url.credentials(has_password)).unwrap_or_default();
        // A URL with a password is a whole login, even if it leaves out the name `default`.
        let inherited_user = std::env::var("LARDER_USER")
            .ok()
            .filter(|name| !name.is_empty() && in_url.password.is_none());
        let user = self.user.clone().or(in_url.user);
        let source = if user.is_some() { "--user" } else { "LARDER_USER" };
        let profile = self.profile()?.filter(|_| in_url.password.is_none());
        let user = user.or(profile.as_ref().map(|_| OPERATOR.to_owned())).or(inherited_user);
        // A password that is given also gets its user past a damaged file in the profile.
        let profile = profile.filter(|_| given.is_none());
        let stored =
            profile.zip(user.as_ref()).map(|(profile, user)| profile.password(user)).transpose()?;
        let password = given.or(in_url.password).or(stored.flatten()).or(inherited);
        if user.is_some() && password.is_none() {
            return Err(format!(
                "{source} needs a password: set LARDER_PASSWORD, or give --askpass"
            ));
        }
        Ok(Access { user, password, tls: self.read_tls()? })
    }

    /// Reads the certificates as they are now.
    ///
    /// # Errors
    /// The options contradict each other, or a file cannot be used.
    pub fn read_tls(&self) -> Result<Option<TlsConfig>, String> {
        let of_profile = self.profile()?.map(|profile| profile.folder.join(CA_FILE));
        let is_wanted = self.tls
            || of_profile.is_some()
            || self.login_url.as_ref().is_some_and(|url| url.is_tls);
        if !is_wanted {
            let given = [
                ("--cacert", self.cacert.is_some()),
                ("--verify-hostname", self.verify_hostname),
                ("--sni", self.sni.is_some()),
                ("--insecure", self.insecure),
                ("--cert", self.cert.is_some()),
                ("--key", self.key.is_some()),
                ("--key-pass", self.key_pass.is_some()),
            ];
            return match given.iter().find(|(_, is_given)| *is_given) {
                Some((name, _)) => Err(format!("{name} is for --tls, which is missing")),
                None => Ok(None),
            };
        }
        let trust = trust(
            self.cacert.as_ref().or(of_profile.as_ref()),
            self.verify_hostname,
            self.insecure,
        )?;
        let shown = match (&self.cert, &self.key) {
            (None, None) if self.key_pass.is_none() => None,
            (Some(certificate), key) => Some(KeyFile {
                certificate: certificate.clone(),
                key: key.as_ref().unwrap_or(certificate).clone(),
                pass: self.key_pass.clone().unwrap_or_default(),
            }),
            (None, _) => return Err("--key and --key-pass need --cert".to_owned()),
        };
        TlsConfig::for_tool(&trust, shown.as_ref(), self.sni.as_deref()).map(Some)
    }
}

/// The servers that the options `--cacert`, `--verify-hostname` and `--insecure` accept.
///
/// # Errors
/// The options contradict each other.
pub fn trust(
    cacert: Option<&PathBuf>,
    verifies_name: bool,
    is_insecure: bool,
) -> Result<Trust, String> {
    match cacert.cloned() {
        _ if is_insecure && verifies_name => {
            Err("--insecure and --verify-hostname contradict each other; leave out one of them"
                .to_owned())
        }
        _ if is_insecure => Ok(Trust::Anyone),
        Some(path) if verifies_name => Ok(Trust::NamedBy(path)),
        Some(path) => Ok(Trust::IssuedBy(path)),
        None => Ok(Trust::System),
    }
}

/// The login option that may cure an error, as the end of its message; empty if there is none.
pub fn hint(error: &Error, access: &Access) -> &'static str {
    match &error.cause {
        _ if error.has_code("NOAUTH") => "; set LARDER_PASSWORD to the password, or give --askpass",
        Cause::Io(error) if error.to_string().contains("wants a certificate") => {
            "; see --cert and --key"
        }
        Cause::Closed if access.tls.is_none() => "; is it a port for TLS? Then add --tls",
        _ => "",
    }
}

/// Overwrites a secret in the arguments that `ps` shows, also where it is joined to its option.
pub fn hide_argument(secret: &str) {
    let arguments: Vec<String> =
        std::env::args_os().filter_map(|it| it.into_string().ok()).collect();
    let holds_it = |argument: &&str| {
        argument.strip_suffix(secret).is_some_and(|option| {
            matches!(option, "" | "-a" | "-u" | "-h")
                || (option.starts_with('-') && option.ends_with('='))
        })
    };
    // If the system refuses, others on this machine can see the secret, as with redis-cli.
    let _ = blot_out(&arguments.iter().map(String::as_str).filter(holds_it).collect::<Vec<_>>());
}

/// Reads a line from the standard input, without echo if that is a terminal.
///
/// # Errors
/// The input cannot be read.
pub fn ask_secret(prompt: &str) -> Result<String, String> {
    let read = || -> io::Result<String> {
        let (stdin, mut line) = (io::stdin(), String::new());
        if stdin.is_terminal() {
            let before = tcgetattr(&stdin)?;
            let mut silent = before.clone();
            silent.local_modes = (silent.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
            tcsetattr(&stdin, OptionalActions::Flush, &silent)?;
            let read = write!(io::stderr(), "{prompt}").and_then(|()| stdin.read_line(&mut line));
            tcsetattr(&stdin, OptionalActions::Now, &before)?;
            read?;
        } else {
            stdin.read_line(&mut line)?;
        }
        Ok(line.trim_end_matches(['\r', '\n']).to_owned())
    };
    read().map_err(|error| format!("Can't read the password: {error}"))
}
