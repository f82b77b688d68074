//! Reads an object as a stream, and resumes where a connection broke. It must never join two versions of an object.

use std::io::{self, Read};
use std::sync::Arc;

use rusty_s3::Method;
use ureq::BodyReader;

use crate::Error;
use crate::request::{Client, Request, header};

/// An object that is being read. Its errors wrap an [`Error`].
pub struct Download {
    client: Arc<Client>,
    key: String,
    offset: u64,
    /// The length and the ETag are those of the first reply.
    length: Option<u64>,
    etag: Option<String>,
    body: Option<BodyReader<'static>>,
}

impl Download {
    pub(crate) fn new(client: Arc<Client>, key: String) -> Download {
        Download { client, key, offset: 0, length: None, etag: None, body: None }
    }

    fn open(&mut self) -> Result<BodyReader<'static>, Error> {
        let range = format!("bytes={}-", self.offset);
        let mut headers = Vec::new();
        if self.offset > 0 {
            headers.push(("range", range.as_str()));
            headers.extend(self.etag.as_deref().map(|etag| ("if-match", etag)));
        }
        let request = Request { headers: &headers, ..Request::new(Method::Get, &self.key) };
        let response = self.client.send(request)?;
        if self.offset == 0 {
            self.length = response.body().content_length();
            self.etag = header(&response, "etag").map(str::to_owned);
        } else if !header(&response, "content-range")
            .is_some_and(|range| range.starts_with(&format!("bytes {}-", self.offset)))
        {
            return Err(Error::Unexpected("it does not resume a download".to_owned()));
        }
        Ok(response.into_body().into_reader())
    }

    fn attempt(&mut self, buffer: &mut [u8]) -> Result<usize, Error> {
        let mut body = self.body.take().map_or_else(|| self.open(), Ok)?;
        let count = match body.read(buffer) {
            Ok(0) if self.length.is_some_and(|length| self.offset < length) => {
                Err(io::ErrorKind::UnexpectedEof.into())
            }
            result => result,
        };
        let count = count.map_err(|error| self.client.broken(error.into()))?;
        self.offset += count as u64;
        self.body = Some(body);
        Ok(count)
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() || self.length == Some(self.offset) {
            return Ok(0);
        }
        Ok(Arc::clone(&self.client).retrying(|| self.attempt(buffer))?)
    }
}
