//! The keys that sign requests: fixed ones, or the temporary ones of a role, which are renewed before they expire. It must never
//! contact a service that no variable asks for, and so never the metadata service of an instance.

use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use rusty_s3::Credentials;
use ureq::Agent;
use ureq::http::Uri;

use crate::variables::{self, Variables};
use crate::{Error, transport, xml};

/// Temporary keys are renewed when they have less time left.
const RENEWAL_SECONDS: i64 = 300;
const REPLY_BYTES_MAX: u64 = 1 << 20;
/// ECS gives a task only the path at this address.
const ECS_ORIGIN: &str = "http://169.254.170.2";
const FULL_URI: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
const RELATIVE_URI: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
/// Both services use these names.
const KEY: &str = "AccessKeyId";
const SECRET: &str = "SecretAccessKey";
const EXPIRY: &str = "Expiration";

/// Where the keys come from. It has no `Debug`, so that they cannot reach a log.
pub(crate) enum Keys {
    Fixed(Credentials),
    Role(Box<Role>),
}

pub(crate) struct Role {
    url: Uri,
    agent: Agent,
    proof: Proof,
    lease: Mutex<Option<Lease>>,
}

/// How the process proves that it may use the role. The platform replaces token files, so they are read for each request.
enum Proof {
    WebIdentity { token_file: String, role: String, session: String },
    Container { token_file: Option<String>, token: Option<String> },
}

struct Lease {
    credentials: Credentials,
    expiry: Timestamp,
}

impl Keys {
    /// Chooses in the order of the AWS tools, and sends nothing yet.
    pub fn choose(
        variables: Variables<'_>,
        region: &str,
        timeout: Duration,
    ) -> Result<Keys, String> {
        match (variables.one("AWS_ACCESS_KEY_ID"), variables.one("AWS_SECRET_ACCESS_KEY")) {
            (Some(key), Some(secret)) => {
                Ok(Keys::Fixed(match variables.one("AWS_SESSION_TOKEN") {
                    Some(token) => Credentials::new_with_token(key, secret, token),
                    None => Credentials::new(key, secret),
                }))
            }
            (None, None) => {
                let (url, proof) = match variables.one("AWS_WEB_IDENTITY_TOKEN_FILE") {
                    Some(token_file) => web_identity(variables, region, token_file)?,
                    None => container(variables)?,
                };
                let agent = transport::agent(&url, variables.one("AWS_CA_BUNDLE"), timeout)?;
                Ok(Keys::Role(Box::new(Role { url, agent, proof, lease: Mutex::new(None) })))
            }
            _ => Err("The store needs both keys: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
                .to_owned()),
        }
    }

    /// The keys for the next request.
    pub fn current(&self) -> Result<Credentials, Error> {
        let role = match self {
            Keys::Fixed(credentials) => return Ok(credentials.clone()),
            Keys::Role(role) => role,
        };
        let mut lease = role.lease.lock();
        let lasting = |seconds: i64| {
            let held = lease
                .as_ref()
                .filter(|it| it.expiry.as_second() - Timestamp::now().as_second() > seconds);
            held.map(|it| it.credentials.clone())
        };
        if let Some(credentials) = lasting(RENEWAL_SECONDS) {
            return Ok(credentials);
        }
        match role.fetch() {
            Ok(new) => Ok(lease.insert(new).credentials.clone()),
            Err(error) => lasting(0).ok_or(error),
        }
    }

    /// Discards keys that the store calls expired. Returns whether new ones can be fetched.
    pub fn discard(&self) -> bool {
        let Keys::Role(role) = self else { return false };
        *role.lease.lock() = None;
        true
    }
}

fn web_identity(
    variables: Variables<'_>,
    region: &str,
    token_file: String,
) -> Result<(Uri, Proof), String> {
    let role =
        variables.one("AWS_ROLE_ARN").ok_or("AWS_WEB_IDENTITY_TOKEN_FILE needs AWS_ROLE_ARN")?;
    let session = variables.one("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "larder".to_owned());
    let endpoint = variables.first(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"]);
    let endpoint = endpoint.unwrap_or_else(|| variables::amazon("sts", region));
    Ok((
        variables::url("AWS_ENDPOINT_URL_STS", &endpoint)?,
        Proof::WebIdentity { token_file, role, session },
    ))
}

fn container(variables: Variables<'_>) -> Result<(Uri, Proof), String> {
    let url = match (variables.one(RELATIVE_URI), variables.one(FULL_URI)) {
        (Some(path), _) if path.starts_with('/') => {
            variables::url(RELATIVE_URI, &format!("{ECS_ORIGIN}{path}"))?
        }
        (Some(_), _) => return Err(format!("{RELATIVE_URI} must begin with a slash")),
        (None, Some(url)) => variables::url(FULL_URI, &url)?,
        (None, None) => {
            return Err("The store needs keys: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the container a role. \
                        Profiles and instance metadata are not supported; `aws configure export-credentials --format env` \
                        prints their keys"
                .to_owned());
        }
    };
    if url.scheme_str() != Some("https") && !transport::is_local(&url) {
        return Err(format!(
            "{FULL_URI} must begin with https://, unless it names this machine or the agent of ECS or EKS"
        ));
    }
    let token_file = variables.one("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
    Ok((
        url,
        Proof::Container { token_file, token: variables.one("AWS_CONTAINER_AUTHORIZATION_TOKEN") },
    ))
}

impl Role {
    fn fetch(&self) -> Result<Lease, Error> {
        let sent = match &self.proof {
            Proof::WebIdentity { token_file, role, session } => {
                self.agent.post(&self.url).send_form([
                    ("Action", "AssumeRoleWithWebIdentity"),
                    ("Version", "2011-06-15"),
                    ("RoleArn", role),
                    ("RoleSessionName", session),
                    ("WebIdentityToken", &read_token(token_file)?),
                ])
            }
            Proof::Container { token_file, token } => {
                let request = self.agent.get(&self.url);
                match token_file.as_deref().map(read_token).transpose()?.or_else(|| token.clone()) {
                    Some(token) => request.header("authorization", token).call(),
                    None => request.call(),
                }
            }
        };
        let broken = |error| match Error::of_transport("", error) {
            Error::Unreachable { reason, .. } => {
                self.failure(&format!("is unreachable: {reason}"), true)
            }
            Error::Tls(reason) => self.failure(&format!("fails in TLS: {reason}"), false),
            _ => self.failure("sent an unexpected reply", false),
        };
        let response = sent.map_err(broken)?;
        let status = response.status().as_u16();
        let text = response
            .into_body()
            .into_with_config()
            .limit(REPLY_BYTES_MAX)
            .read_to_string()
            .map_err(broken)?;
        if status != 200 {
            // Only the code is shown, because a message may quote the token.
            let code = xml::role_error_code(&text).unwrap_or_default();
            let is_temporary = matches!(status, 429 | 500..)
                || ["IDPCommunicationError", "Throttling"].contains(&code.as_str());
            return Err(
                self.failure(format!("replied with {status} {code}").trim_end(), is_temporary)
            );
        }
        self.lease_in(&text).ok_or_else(|| self.failure("sent a reply without keys", false))
    }

    fn lease_in(&self, text: &str) -> Option<Lease> {
        let [key, secret, token, expiry] = match self.proof {
            Proof::WebIdentity { .. } => {
                xml::role_credentials(text, [KEY, SECRET, "SessionToken", EXPIRY])?
            }
            Proof::Container { .. } => {
                let object: serde_json::Value = serde_json::from_str(text).ok()?;
                [KEY, SECRET, "Token", EXPIRY]
                    .map(|name| Some(object.get(name)?.as_str()?.to_owned()))
            }
        };
        Some(Lease {
            credentials: Credentials::new_with_token(key?, secret?, token?),
            expiry: expiry?.parse().ok()?,
        })
    }

    /// The path of a container's URL is a secret, so only the host is named.
    fn failure(&self, what: &str, is_temporary: bool) -> Error {
        Error::Role {
            reason: format!("{} {what}", self.url.host().unwrap_or_default()),
            is_temporary,
        }
    }
}

fn read_token(path: &str) -> Result<String, Error> {
    let unreadable = |error| Error::Role {
        reason: format!("the token file {path} cannot be read: {error}"),
        is_temporary: false,
    };
    Ok(std::fs::read_to_string(path).map_err(unreadable)?.trim().to_owned())
}
