//! Writes an object of unknown length in parts, with one part in memory. It must never leave an object that is incomplete.

use std::io::{self, Write};

use rusty_s3::Method;

use crate::request::{Request, header};
use crate::{Bucket, Error, Unfinished, xml};

/// S3 demands at least 5 MiB of each part but the last.
const PART_BYTES_MIN: usize = if cfg!(test) { 1000 } else { 8 << 20 };
const PART_BYTES_MAX: usize = 512 << 20;
const PARTS_MAX: usize = 10_000;
/// An object may be this many times larger than expected. Parts cannot grow on the way, because some stores demand equal sizes.
const HEADROOM: usize = 8;

/// An object that is being written. It exists only after [`Upload::finish`]; dropping it before that aborts the upload.
pub struct Upload {
    bucket: Bucket,
    key: String,
    part_bytes: usize,
    part: Vec<u8>,
    /// Set from the first full part until the end. A smaller object is sent in one request.
    id: Option<String>,
    etags: Vec<String>,
}

impl Upload {
    pub(crate) fn new(bucket: Bucket, key: String, expected_bytes: u64) -> Upload {
        let share = usize::try_from(expected_bytes).unwrap_or(usize::MAX) / (PARTS_MAX / HEADROOM);
        let part_bytes = share.clamp(PART_BYTES_MIN, PART_BYTES_MAX);
        Upload { bucket, key, part_bytes, part: Vec::new(), id: None, etags: Vec::new() }
    }

    /// Sends the rest, and makes the object visible.
    ///
    /// # Errors
    /// The store fails.
    pub fn finish(mut self) -> Result<(), Error> {
        let Some(id) = self.id.clone() else { return self.bucket.put(&self.key, &self.part) };
        self.send_part()?;
        let (body, query) = (xml::completion(&self.etags), [("uploadId", id.as_str())]);
        let request = Request {
            query: &query,
            headers: &[("content-type", "application/xml")],
            body: body.as_bytes(),
            ..Request::new(Method::Post, &self.key)
        };
        let client = &self.bucket.client;
        match client.retrying(|| xml::completed(&client.text(client.send(request)?)?)) {
            // An earlier attempt has succeeded, and its reply was lost.
            Err(error) if error.has_code("NoSuchUpload") && self.bucket.has(&self.key)? => {}
            result => result?,
        }
        self.id = None;
        Ok(())
    }

    fn send_part(&mut self) -> Result<(), Error> {
        if self.etags.len() == PARTS_MAX {
            return Err(Error::TooLarge);
        }
        let client = &self.bucket.client;
        let id = match &self.id {
            Some(id) => id,
            None => {
                let begin = Request {
                    query: &[("uploads", "")],
                    creates_object: true,
                    ..Request::new(Method::Post, &self.key)
                };
                self.id.insert(xml::upload_id(&client.call(begin)?)?)
            }
        };
        let number = (self.etags.len() + 1).to_string();
        let query = [("partNumber", number.as_str()), ("uploadId", id.as_str())];
        let request =
            Request { query: &query, body: &self.part, ..Request::new(Method::Put, &self.key) };
        let etag = client.retrying(|| {
            let response = client.send(request)?;
            let etag = header(&response, "etag").map(str::to_owned);
            client.text(response)?;
            etag.ok_or_else(|| Error::Unexpected("a part has no ETag".to_owned()))
        })?;
        self.etags.push(etag);
        self.part.clear();
        Ok(())
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A full part waits for the next byte, so that the last part is never empty.
        if self.part.len() == self.part_bytes && !bytes.is_empty() {
            self.send_part()?;
        }
        let room = self.part_bytes - self.part.len();
        let taken = bytes.get(..room).unwrap_or(bytes);
        self.part.reserve_exact(room);
        self.part.extend_from_slice(taken);
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(id) = self.id.take() {
            // One attempt is enough: the store may be down, and the listing of unfinished uploads still has this one.
            let _ = self.bucket.abort_once(&Unfinished { key: self.key.clone(), id });
        }
    }
}
