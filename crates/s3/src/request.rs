//! Signs and sends one request, and repeats it while its failure is temporary. It must never know what a request is for.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use base64ct::{Base64, Encoding};
use md5::{Digest, Md5};
use rusty_s3::Method;
use ureq::Body;
use ureq::http::Response;

use crate::environment::Settings;
use crate::{Error, xml};

/// A signature is made for each attempt. This only has to cover the difference between two clocks.
const SIGNATURE_SECONDS: u64 = 900;
const DOCUMENT_BYTES_MAX: u64 = 16 << 20;
const PAUSE_FIRST: Duration = Duration::from_millis(if cfg!(test) { 0 } else { 200 });
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A store that has never answered probably has another address, and the operator should learn that soon.
const FIRST_CONTACT_ATTEMPTS: u32 = 4;

/// A request for an object, or with an empty key for the bucket.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    pub method: Method,
    pub key: &'a str,
    pub query: &'a [(&'a str, &'a str)],
    /// With names in lower case.
    pub headers: &'a [(&'a str, &'a str)],
    pub body: &'a [u8],
    /// S3 takes the headers for encryption on such a request, and refuses them on all others.
    pub creates_object: bool,
}

impl<'a> Request<'a> {
    pub fn new(method: Method, key: &'a str) -> Request<'a> {
        Request { method, key, query: &[], headers: &[], body: &[], creates_object: false }
    }
}

/// The connections to one bucket.
pub(crate) struct Client {
    settings: Settings,
    /// The bucket in its real region, once the store has corrected AWS_REGION. On EKS, that variable names the cluster's region.
    corrected: OnceLock<rusty_s3::Bucket>,
    has_answered: AtomicBool,
    pub retries: AtomicU64,
}

impl Client {
    pub fn new(settings: Settings) -> Client {
        Client {
            settings,
            corrected: OnceLock::new(),
            has_answered: AtomicBool::new(false),
            retries: AtomicU64::new(0),
        }
    }

    /// Runs `attempt` until it succeeds, fails for good, or has used up its attempts.
    pub fn retrying<T>(&self, mut attempt: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        let (mut made, mut pause) = (0, PAUSE_FIRST);
        loop {
            let result = attempt();
            made += 1;
            let allowed = match self.has_answered.load(Ordering::Relaxed) {
                true => self.settings.attempts,
                false => self.settings.attempts.min(FIRST_CONTACT_ATTEMPTS),
            };
            if made >= allowed || !result.as_ref().is_err_and(Error::is_temporary) {
                return result;
            }
            self.retries.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(pause);
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Sends a request, with retries, and returns the text of the reply.
    pub fn call(&self, request: Request<'_>) -> Result<String, Error> {
        self.retrying(|| {
            let text = self.text(self.send(request)?)?;
            // A store reports an error that comes after the status line in the body.
            xml::error(200, &text).map_or(Ok(text), Err)
        })
    }

    /// Makes one attempt. A status other than success is an error.
    pub fn send(&self, request: Request<'_>) -> Result<Response<Body>, Error> {
        let was_corrected = self.corrected.get().is_some();
        match self.sign_and_send(request) {
            Err(_) if !was_corrected && self.corrected.get().is_some() => self.send(request),
            Err(error) if error.has_code("ExpiredToken") && self.settings.keys.discard() => {
                self.sign_and_send(request)
            }
            result => result,
        }
    }

    fn sign_and_send(&self, request: Request<'_>) -> Result<Response<Body>, Error> {
        let Settings { keys, agent, encryption, .. } = &self.settings;
        let bucket = self.bucket();
        let credentials = keys.current()?;
        // The store checks this digest, and buckets with Object Lock demand it.
        let digest = Base64::encode_string(&Md5::digest(request.body));
        let (mut query, mut headers) = (request.query.to_vec(), request.headers.to_vec());
        headers.extend((request.method == Method::Put).then_some(("content-md5", digest.as_str())));
        if request.creates_object {
            headers.extend(encryption.iter().map(|(name, value)| (*name, value.as_str())));
        }
        query.sort_unstable();
        headers.sort_unstable();
        let url = rusty_s3::signing::sign(
            &jiff::Timestamp::now(),
            request.method,
            bucket.object_url(request.key),
            credentials.key(),
            credentials.secret(),
            credentials.token(),
            bucket.region(),
            SIGNATURE_SECONDS,
            query.iter().copied(),
            headers.iter().copied(),
        );
        let head = ureq::http::Request::builder().method(request.method.to_str()).uri(url.as_str());
        let head = headers.iter().fold(head, |head, (name, value)| head.header(*name, *value));
        let sent = match request.method {
            Method::Put | Method::Post => head.body(request.body).map(|it| agent.run(it)),
            _ => head.body(()).map(|it| agent.run(it)),
        };
        let response = sent.map_err(Into::into).flatten().map_err(|error| self.broken(error))?;
        self.has_answered.store(true, Ordering::Relaxed);
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let named = header(&response, "x-amz-bucket-region").map(str::to_owned);
        let text = self.text(response).unwrap_or_default();
        if matches!(status.as_u16(), 301 | 307 | 400)
            && let Some(region) = named.or_else(|| xml::region(&text))
            && region != bucket.region()
            && let Some(real) = self.settings.bucket_in(&region)
        {
            // Only the first correction counts, so that a store cannot send the client in circles.
            let _ = self.corrected.set(real);
        }
        Err(xml::error(status.as_u16(), &text).unwrap_or_else(|| Error::Refused {
            status: status.as_u16(),
            code: status.canonical_reason().unwrap_or("Error").to_owned(),
            message: "no explanation in the format of S3".to_owned(),
        }))
    }

    fn bucket(&self) -> &rusty_s3::Bucket {
        self.corrected.get().unwrap_or(&self.settings.bucket)
    }

    pub fn text(&self, response: Response<Body>) -> Result<String, Error> {
        let bytes = response.into_body().into_with_config().limit(DOCUMENT_BYTES_MAX).read_to_vec();
        Ok(String::from_utf8_lossy(&bytes.map_err(|error| self.broken(error))?).into_owned())
    }

    pub fn broken(&self, error: ureq::Error) -> Error {
        Error::of_transport(self.bucket().base_url().authority(), error)
    }
}

/// The value of a header, if it is text.
pub(crate) fn header<'r>(response: &'r Response<Body>, name: &str) -> Option<&'r str> {
    response.headers().get(name)?.to_str().ok()
}
