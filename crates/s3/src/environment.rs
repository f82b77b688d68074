//! Reads the endpoint, the region and the keys from the variables that the AWS tools use. It must never ask a metadata service.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rusty_s3::{Credentials, UrlStyle};
use ureq::tls::{Certificate, RootCerts, TlsConfig};

const ATTEMPTS_DEFAULT: u32 = 10;
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// How a bucket is reached. It has no `Debug`, so that the keys cannot reach a log.
pub(crate) struct Settings {
    pub bucket: rusty_s3::Bucket,
    pub credentials: Credentials,
    pub agent: ureq::Agent,
    pub attempts: u32,
}

impl Settings {
    pub fn read(
        name: &str,
        variable: &dyn Fn(&str) -> Option<String>,
        timeout: Duration,
    ) -> Result<Settings, String> {
        // Values from files and Kubernetes secrets often end with a line break.
        let first = |names: &[&str]| {
            let mut values =
                names.iter().filter_map(|name| Some(variable(name)?.trim().to_owned()));
            values.find(|value| !value.is_empty())
        };
        let (Some(key), Some(secret)) =
            (first(&["AWS_ACCESS_KEY_ID"]), first(&["AWS_SECRET_ACCESS_KEY"]))
        else {
            return Err("The store needs keys: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Profiles, instance metadata \
                        and web identities are not supported; `aws configure export-credentials --format env` prints their keys"
                .to_owned());
        };
        let credentials = match first(&["AWS_SESSION_TOKEN"]) {
            Some(token) => Credentials::new_with_token(key, secret, token),
            None => Credentials::new(key, secret),
        };
        let region = first(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or("us-east-1".to_owned());
        if !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
            return Err("AWS_REGION must be the name of a region, such as eu-west-1".to_owned());
        }
        let endpoint = first(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]);
        let is_virtual = match first(&["AWS_VIRTUAL_HOSTED_STYLE_REQUEST"]).as_deref() {
            Some("true") => true,
            Some("false") => false,
            Some(_) => return Err("AWS_VIRTUAL_HOSTED_STYLE_REQUEST must be true or false".into()),
            // Amazon's certificates do not cover a name with dots.
            None => endpoint.is_none() && !name.contains('.'),
        };
        let style = if is_virtual { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.{domain}"));
        let bucket = endpoint
            .parse()
            .ok()
            .and_then(|url| rusty_s3::Bucket::new(url, style, name.to_owned(), region).ok())
            .ok_or("AWS_ENDPOINT_URL must be a URL such as https://HOST or http://HOST:PORT")?;
        let attempts = match first(&["AWS_MAX_ATTEMPTS"]).map(|text| text.parse()) {
            None => ATTEMPTS_DEFAULT,
            Some(Ok(count @ 1..)) => count,
            Some(_) => return Err("AWS_MAX_ATTEMPTS must be a number of 1 or more".to_owned()),
        };
        let authorities = match bucket.base_url().scheme() {
            "https" => authorities(first(&["AWS_CA_BUNDLE"]))?,
            _ => Vec::new(),
        };
        let host = bucket.base_url().host_str().unwrap_or_default();
        let is_local = ["localhost", "127.0.0.1", "[::1]"].contains(&host);
        Ok(Settings {
            agent: agent(&authorities, is_local, timeout),
            bucket,
            credentials,
            attempts,
        })
    }
}

/// The CAs in a file, or else those of the system.
fn authorities(bundle: Option<String>) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = match &bundle {
        Some(path) => CertificateDer::pem_file_iter(path)
            .and_then(Iterator::collect)
            .map_err(|error| format!("Can't read AWS_CA_BUNDLE ({path}): {error}"))?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    match bundle {
        _ if !found.is_empty() => Ok(found),
        Some(path) => Err(format!("AWS_CA_BUNDLE ({path}) holds no PEM certificate")),
        None => {
            Err("This system has no CA certificates: install them, or set AWS_CA_BUNDLE".into())
        }
    }
}

fn agent(authorities: &[CertificateDer<'_>], is_local: bool, timeout: Duration) -> ureq::Agent {
    let roots: Vec<_> = authorities.iter().map(|it| Certificate::from_der(it).to_owned()).collect();
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(&roots))
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .build();
    let timeout = timeout.max(Duration::from_secs(1));
    let config = ureq::Agent::config_builder()
        .tls_config(tls)
        .http_status_as_error(false)
        // A signature is valid for one host only.
        .max_redirects(0)
        .max_idle_connections_per_host(8)
        .user_agent(concat!("larder/", env!("CARGO_PKG_VERSION")))
        .timeout_resolve(Some(timeout))
        .timeout_connect(Some(timeout.min(CONNECT_TIMEOUT_MAX)))
        .timeout_per_read(Some(timeout))
        .timeout_per_write(Some(timeout));
    // Otherwise HTTPS_PROXY and NO_PROXY apply.
    if is_local { config.proxy(None) } else { config }.build().new_agent()
}
