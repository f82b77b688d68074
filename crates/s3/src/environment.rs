//! Reads the endpoint, the region and the encryption from the variables that the AWS tools use. It must never send a request.

use std::time::Duration;

use rusty_s3::UrlStyle;

use crate::credentials::Keys;
use crate::transport;
use crate::variables::{self, Variables};

const ATTEMPTS_DEFAULT: u32 = 10;

/// How a bucket is reached. It has no `Debug`, so that the keys cannot reach a log.
pub(crate) struct Settings {
    pub bucket: rusty_s3::Bucket,
    style: UrlStyle,
    /// The endpoint that a variable names. Without one, each region has its own at Amazon.
    own_endpoint: Option<String>,
    pub keys: Keys,
    /// The headers that ask the store to encrypt a new object.
    pub encryption: Vec<(&'static str, String)>,
    pub agent: ureq::Agent,
    pub attempts: u32,
}

impl Settings {
    pub fn read(
        name: &str,
        variable: &dyn Fn(&str) -> Option<String>,
        timeout: Duration,
    ) -> Result<Settings, String> {
        let variables = Variables(variable);
        let region = variables
            .first(&["AWS_REGION", "AWS_DEFAULT_REGION"])
            .unwrap_or("us-east-1".to_owned());
        if !is_region(&region) {
            return Err("AWS_REGION must be the name of a region, such as eu-west-1".to_owned());
        }
        let endpoint =
            variables.first(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]);
        // Amazon's certificates do not cover a name with dots.
        let is_virtual = variables
            .flag("AWS_VIRTUAL_HOSTED_STYLE_REQUEST")?
            .unwrap_or(endpoint.is_none() && !name.contains('.'));
        let style = if is_virtual { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let own_endpoint = endpoint.clone();
        let endpoint = endpoint.unwrap_or_else(|| variables::amazon("s3", &region));
        let keys = Keys::choose(variables, &region, timeout)?;
        let bucket = bucket_at(&endpoint, style, name, &region)
            .ok_or("AWS_ENDPOINT_URL must be a URL such as https://HOST or http://HOST:PORT")?;
        let attempts = match variables.first(&["AWS_MAX_ATTEMPTS"]).map(|text| text.parse()) {
            None => ATTEMPTS_DEFAULT,
            Some(Ok(count @ 1..)) => count,
            Some(_) => return Err("AWS_MAX_ATTEMPTS must be a number of 1 or more".to_owned()),
        };
        let url = variables::url("AWS_ENDPOINT_URL", bucket.base_url().as_str())?;
        let agent = transport::agent(&url, variables.one("AWS_CA_BUNDLE"), timeout)?;
        let encryption = encryption(variables)?;
        Ok(Settings { agent, bucket, style, own_endpoint, keys, encryption, attempts })
    }

    /// The same bucket in the region that the store has named. `None` if that is no region's name.
    pub fn bucket_in(&self, region: &str) -> Option<rusty_s3::Bucket> {
        // The name becomes a part of Amazon's host name.
        let region = Some(region).filter(|region| is_region(region))?;
        let endpoint = self.own_endpoint.clone().unwrap_or_else(|| variables::amazon("s3", region));
        bucket_at(&endpoint, self.style, self.bucket.name(), region)
    }
}

fn is_region(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
}

fn bucket_at(
    endpoint: &str,
    style: UrlStyle,
    name: &str,
    region: &str,
) -> Option<rusty_s3::Bucket> {
    rusty_s3::Bucket::new(endpoint.parse().ok()?, style, name.to_owned(), region.to_owned()).ok()
}

fn encryption(variables: Variables<'_>) -> Result<Vec<(&'static str, String)>, String> {
    let (method, key) =
        (variables.one("AWS_SERVER_SIDE_ENCRYPTION"), variables.one("AWS_SSE_KMS_KEY_ID"));
    let uses_bucket_key = variables.flag("AWS_SSE_BUCKET_KEY_ENABLED")?;
    match method.as_deref() {
        Some("aws:kms" | "aws:kms:dsse") => {}
        None | Some("AES256") if key.is_none() && uses_bucket_key.is_none() => {}
        None | Some("AES256") => return Err("AWS_SSE_KMS_KEY_ID and AWS_SSE_BUCKET_KEY_ENABLED need AWS_SERVER_SIDE_ENCRYPTION=aws:kms".to_owned()),
        Some(_) => return Err("AWS_SERVER_SIDE_ENCRYPTION must be AES256, aws:kms or aws:kms:dsse".to_owned()),
    }
    let headers = [
        ("x-amz-server-side-encryption", method),
        ("x-amz-server-side-encryption-aws-kms-key-id", key),
        (
            "x-amz-server-side-encryption-bucket-key-enabled",
            uses_bucket_key.map(|it| it.to_string()),
        ),
    ];
    Ok(headers.into_iter().filter_map(|(name, value)| Some((name, value?))).collect())
}
