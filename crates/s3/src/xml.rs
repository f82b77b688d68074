//! The XML documents of S3 that backups need. It must never know connections.

use roxmltree::{Document, Node};

use crate::{Error, Listing, Unfinished};

/// Real documents nest four levels deep. The parser recurses, so the stack bounds what it may be given.
const DEPTH_MAX: usize = 32;
const MESSAGE_CHARS_MAX: usize = 300;

/// One page of a listing.
#[derive(Debug, PartialEq, Eq)]
pub struct Page<T> {
    /// What the page lists.
    pub items: T,
    /// The query parameters that ask for the next page. The last page has none.
    pub next: Vec<(&'static str, String)>,
}

/// The error that a document reports, if it is an error document.
#[must_use]
pub fn error(status: u16, text: &str) -> Option<Error> {
    let document = parse(text, "Error").ok()?;
    let short = |name| {
        let text = field(document.root_element(), name).trim_end_matches('.');
        text.chars().filter(|it| !it.is_control()).take(MESSAGE_CHARS_MAX).collect()
    };
    Some(Error::Refused { status, code: short("Code"), message: short("Message") })
}

/// The bucket's region, if an error document names it.
pub(crate) fn region(text: &str) -> Option<String> {
    let document = parse(text, "Error").ok()?;
    Some(field(document.root_element(), "Region").to_owned()).filter(|name| !name.is_empty())
}

/// The reply to ListObjectsV2, with whole keys and prefixes.
///
/// # Errors
/// It is another document.
pub fn objects(text: &str) -> Result<Page<Listing>, Error> {
    let document = parse(text, "ListBucketResult")?;
    let root = document.root_element();
    let all = |list, name| children(root, list).map(|it| field(it, name).to_owned()).collect();
    Ok(Page {
        items: Listing {
            objects: all("Contents", "Key"),
            folders: all("CommonPrefixes", "Prefix"),
        },
        next: next(root, &[("continuation-token", "NextContinuationToken")])?,
    })
}

/// The reply to ListMultipartUploads.
///
/// # Errors
/// It is another document.
pub fn uploads(text: &str) -> Result<Page<Vec<Unfinished>>, Error> {
    let document = parse(text, "ListMultipartUploadsResult")?;
    let root = document.root_element();
    let upload =
        |it| Unfinished { key: field(it, "Key").to_owned(), id: field(it, "UploadId").to_owned() };
    let markers = [("key-marker", "NextKeyMarker"), ("upload-id-marker", "NextUploadIdMarker")];
    Ok(Page { items: children(root, "Upload").map(upload).collect(), next: next(root, &markers)? })
}

/// The ID in the reply to CreateMultipartUpload.
///
/// # Errors
/// It is another document.
pub fn upload_id(text: &str) -> Result<String, Error> {
    match field(parse(text, "InitiateMultipartUploadResult")?.root_element(), "UploadId") {
        "" => Err(Error::Unexpected("an upload has no ID".to_owned())),
        id => Ok(id.to_owned()),
    }
}

/// Checks the reply to CompleteMultipartUpload. A store sends the status 200 before it begins the work, so only the body counts.
///
/// # Errors
/// It is an error document, or holds no result.
pub fn completed(text: &str) -> Result<(), Error> {
    parse(text, "CompleteMultipartUploadResult")
        .map(drop)
        .map_err(|_| error(200, text).unwrap_or(Error::Unconfirmed))
}

/// These fields of the credentials in a reply to AssumeRoleWithWebIdentity.
#[must_use]
pub fn role_credentials<const N: usize>(
    text: &str,
    names: [&str; N],
) -> Option<[Option<String>; N]> {
    let document = parse(text, "AssumeRoleWithWebIdentityResponse").ok()?;
    let result = children(document.root_element(), "AssumeRoleWithWebIdentityResult").next()?;
    let credentials = children(result, "Credentials").next()?;
    Some(
        names.map(|name| {
            Some(field(credentials, name).trim().to_owned()).filter(|it| !it.is_empty())
        }),
    )
}

/// The code in an error document of STS.
#[must_use]
pub fn role_error_code(text: &str) -> Option<String> {
    let document = parse(text, "ErrorResponse").ok()?;
    let code = field(children(document.root_element(), "Error").next()?, "Code");
    Some(code.chars().filter(char::is_ascii_alphanumeric).take(MESSAGE_CHARS_MAX).collect())
}

/// The body of CompleteMultipartUpload.
pub(crate) fn completion(etags: &[String]) -> String {
    let part = |(number, etag): (u32, &String)| {
        let etag = etag.replace('&', "&amp;").replace('<', "&lt;");
        format!("<Part><ETag>{etag}</ETag><PartNumber>{number}</PartNumber></Part>")
    };
    let parts: String = (1..).zip(etags).map(part).collect();
    format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>")
}

fn parse<'t>(text: &'t str, root: &str) -> Result<Document<'t>, Error> {
    // A store sends blanks to keep the connection alive while it works.
    let document = is_shallow(text).then(|| Document::parse(text.trim_start()).ok()).flatten();
    document
        .filter(|document| document.root_element().tag_name().name() == root)
        .ok_or_else(|| Error::Unexpected(format!("it is not a {root} document")))
}

/// Whether the nesting is certainly within the limit. Comments, CDATA and a `/>` in an attribute could mislead the count.
fn is_shallow(text: &str) -> bool {
    let mut depth = 0_usize;
    text.split('<').skip(1).enumerate().all(|(index, rest)| {
        let tag = rest.split('>').next().unwrap_or_default();
        if tag.starts_with(['!', '?']) {
            return index == 0;
        } else if tag.starts_with('/') {
            depth = depth.saturating_sub(1);
        } else if !tag.ends_with('/') || tag.contains(['"', '\'']) {
            depth += 1;
        }
        depth <= DEPTH_MAX
    })
}

fn children<'a, 't>(node: Node<'a, 't>, name: &'a str) -> impl Iterator<Item = Node<'a, 't>> {
    node.children().filter(move |child| child.tag_name().name() == name)
}

fn field<'a>(node: Node<'a, '_>, name: &'a str) -> &'a str {
    children(node, name).next().and_then(|child| child.text()).unwrap_or_default()
}

fn next(
    root: Node<'_, '_>,
    markers: &[(&'static str, &'static str)],
) -> Result<Vec<(&'static str, String)>, Error> {
    if field(root, "IsTruncated") != "true" {
        return Ok(Vec::new());
    }
    let values = markers.iter().map(|(parameter, name)| (*parameter, field(root, name).to_owned()));
    let values: Vec<_> = values.filter(|(_, value)| !value.is_empty()).collect();
    match values.is_empty() {
        true => Err(Error::Unexpected("a listing does not say where it continues".to_owned())),
        false => Ok(values),
    }
}
