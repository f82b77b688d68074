//! A blocking client for one bucket of an S3-compatible store: streaming uploads, downloads that resume, listings and deletions,
//! all with retries. It must never know what the objects hold.
//!
//! `rusty-s3` signs the requests, and `ureq` sends them.

mod credentials;
mod download;
mod environment;
mod error;
mod request;
#[cfg(test)]
mod tests;
mod transport;
mod upload;
mod variables;
pub mod xml;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rusty_s3::Method;

pub use download::Download;
use environment::Settings;
pub use error::Error;
use request::{Client, Request};
pub use transport::direct_agent;
pub use upload::Upload;

/// A listing has about a thousand entries on a page. This ends one that is too large for memory, or goes round in circles.
const PAGES_MAX: usize = 1000;

/// A bucket. Its clones share their connections.
#[derive(Clone)]
pub struct Bucket {
    client: Arc<Client>,
}

/// What lies directly below a prefix.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The objects.
    pub objects: Vec<String>,
    /// The longer prefixes, up to the next `/`.
    pub folders: Vec<String>,
}

/// A multipart upload that was neither completed nor aborted. Its parts take up room, but no listing of objects shows them.
#[derive(Debug, PartialEq, Eq)]
pub struct Unfinished {
    /// The object that it was to become.
    pub key: String,
    id: String,
}

impl Bucket {
    /// Prepares access to a bucket, and sends nothing yet. `variable` looks up a variable of the environment, and `timeout`
    /// bounds each silence of the store.
    ///
    /// # Errors
    /// A variable is missing or wrong. The text names it.
    pub fn new(
        name: &str,
        variable: &dyn Fn(&str) -> Option<String>,
        timeout: Duration,
    ) -> Result<Bucket, String> {
        Ok(Bucket { client: Arc::new(Client::new(Settings::read(name, variable, timeout)?)) })
    }

    /// How many requests have been repeated so far.
    #[must_use]
    pub fn retries(&self) -> u64 {
        self.client.retries.load(Ordering::Relaxed)
    }

    /// Writes a small object in one step.
    ///
    /// # Errors
    /// The store fails. The object may have been written all the same.
    pub fn put(&self, key: &str, body: &[u8]) -> Result<(), Error> {
        self.client
            .call(Request { body, creates_object: true, ..Request::new(Method::Put, key) })
            .map(drop)
    }

    /// Begins an object of about the expected size.
    #[must_use]
    pub fn upload(&self, key: &str, expected_bytes: u64) -> Upload {
        Upload::new(self.clone(), key.to_owned(), expected_bytes)
    }

    /// Reads an object. The first read sends the request.
    #[must_use]
    pub fn download(&self, key: &str) -> Download {
        Download::new(Arc::clone(&self.client), key.to_owned())
    }

    /// Deletes an object, if it exists.
    ///
    /// # Errors
    /// The store fails.
    pub fn delete(&self, key: &str) -> Result<(), Error> {
        match self.client.call(Request::new(Method::Delete, key)) {
            Err(error) if !error.has_code("NoSuchKey") => Err(error),
            _ => Ok(()),
        }
    }

    /// The sorted names below a prefix, without the prefix and without a final `/`.
    ///
    /// # Errors
    /// The store fails.
    pub fn list(&self, prefix: &str) -> Result<Listing, Error> {
        let query = [("list-type", "2"), ("delimiter", "/"), ("prefix", prefix)];
        let (mut objects, mut folders) = (Vec::new(), Vec::new());
        for page in self.pages(&query, xml::objects)? {
            objects.extend(page.objects);
            folders.extend(page.folders);
        }
        let names = |keys: Vec<String>| {
            let names = keys.iter().filter_map(|key| key.strip_prefix(prefix));
            let names = names.map(|name| name.trim_end_matches('/').to_owned());
            let mut names: Vec<String> = names.filter(|name| !name.is_empty()).collect();
            names.sort();
            names.dedup();
            names
        };
        Ok(Listing { objects: names(objects), folders: names(folders) })
    }

    /// Whether an object exists.
    ///
    /// # Errors
    /// The store fails.
    pub fn has(&self, key: &str) -> Result<bool, Error> {
        match self.client.call(Request::new(Method::Head, key)) {
            Err(Error::Refused { status: 404, .. }) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// The unfinished uploads whose keys begin with a prefix.
    ///
    /// # Errors
    /// The store fails.
    pub fn unfinished(&self, prefix: &str) -> Result<Vec<Unfinished>, Error> {
        let pages = self.pages(&[("uploads", ""), ("prefix", prefix)], xml::uploads)?;
        Ok(pages.into_iter().flatten().collect())
    }

    /// Deletes the parts of an unfinished upload.
    ///
    /// # Errors
    /// The store fails.
    pub fn abort(&self, upload: &Unfinished) -> Result<(), Error> {
        self.client.retrying(|| self.abort_once(upload))
    }

    fn abort_once(&self, upload: &Unfinished) -> Result<(), Error> {
        let query = [("uploadId", upload.id.as_str())];
        match self
            .client
            .send(Request { query: &query, ..Request::new(Method::Delete, &upload.key) })
        {
            Err(error) if !error.has_code("NoSuchUpload") => Err(error),
            _ => Ok(()),
        }
    }

    fn pages<T>(
        &self,
        query: &[(&str, &str)],
        parse: fn(&str) -> Result<xml::Page<T>, Error>,
    ) -> Result<Vec<T>, Error> {
        let (mut pages, mut next) = (Vec::new(), Vec::<(&str, String)>::new());
        while pages.len() < PAGES_MAX {
            let markers = next.iter().map(|(name, value)| (*name, value.as_str()));
            let query: Vec<_> = query.iter().copied().chain(markers).collect();
            let page = parse(
                &self.client.call(Request { query: &query, ..Request::new(Method::Get, "") })?,
            )?;
            pages.push(page.items);
            if page.next.is_empty() {
                return Ok(pages);
            }
            next = page.next;
        }
        Err(Error::Unexpected(format!("a listing has more than {PAGES_MAX} pages")))
    }
}
