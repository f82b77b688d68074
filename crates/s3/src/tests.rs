//! The client against a scripted store on the loopback interface. `cargo xtask long object-store` uses a real one.

mod clouds;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};

use proptest::prelude::*;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);
const KEYS: [(&str, &str); 4] = [
    ("AWS_ACCESS_KEY_ID", "key"),
    ("AWS_SECRET_ACCESS_KEY", "secret-key"),
    ("AWS_SESSION_TOKEN", "secret-token"),
    ("AWS_MAX_ATTEMPTS", "3"),
];
const BEGUN: &str =
    "<InitiateMultipartUploadResult><UploadId>u1</UploadId></InitiateMultipartUploadResult>";
const PAGE: &str = "<?xml version=\"1.0\"?><ListBucketResult xmlns=\"x\"><IsTruncated>true</IsTruncated>\
    <NextContinuationToken>t+1</NextContinuationToken><Contents><Key>p/</Key></Contents>\
    <Contents><Key>p/a&amp;b</Key></Contents><CommonPrefixes><Prefix>p/f/</Prefix></CommonPrefixes></ListBucketResult>";

/// A request as the store saw it.
struct Seen {
    /// The method, the path, and the query without the signature.
    line: String,
    head: String,
    body: Vec<u8>,
}

fn bucket(variables: &[(&str, &str)]) -> Result<Bucket, String> {
    let variable = |name: &str| Some(variables.iter().find(|it| it.0 == name)?.1.to_owned());
    Bucket::new("b", &variable, TIMEOUT)
}

/// A store that sends these replies in turn, each on a connection of its own. An empty one only closes the connection.
fn store(replies: Vec<String>) -> (Bucket, Receiver<Seen>) {
    let (endpoint, seen) = serve(replies);
    (bucket(&[&KEYS[..], &[("AWS_ENDPOINT_URL", &endpoint)]].concat()).unwrap(), seen)
}

/// The URL of such a server.
fn serve(replies: Vec<String>) -> (String, Receiver<Seen>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let (sender, seen) = channel();
    std::thread::spawn(move || {
        for reply in replies {
            let (mut stream, mut head) =
                (BufReader::new(listener.accept().unwrap().0), String::new());
            while stream.read_line(&mut head).unwrap() > 2 {}
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            let mut body = vec![0; length.map_or(0, |text| text.parse().unwrap())];
            stream.read_exact(&mut body).unwrap();
            let words = head.split(" HTTP/").next().unwrap().split(['?', '&']);
            let line = words.filter(|it| !it.starts_with("X-Amz-")).collect::<Vec<_>>().join(" ");
            let _ = sender.send(Seen { line, head, body });
            stream.get_mut().write_all(reply.as_bytes()).unwrap();
        }
    });
    (endpoint, seen)
}

fn reply(status: u16, headers: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\n{headers}content-length: {length}\r\n\r\n{body}"
    )
}

fn refusal(status: u16, code: &str) -> String {
    reply(status, "", &format!("<Error><Code>{code}</Code><Message>No.</Message></Error>"))
}

fn stored(etag: &str) -> String {
    reply(200, &format!("etag: {etag}\r\n"), "")
}

fn cut(mut reply: String, bytes: usize) -> String {
    reply.truncate(reply.len() - bytes);
    reply
}

#[test]
fn an_upload_repeats_only_the_failed_steps() {
    let (bucket, seen) = store(vec![
        reply(200, "", BEGUN),
        refusal(503, "SlowDown"),
        String::new(),
        stored("one"),
        stored("two"),
        refusal(200, "InternalError"),
        String::new(),
        refusal(404, "NoSuchUpload"),
        stored("all"),
    ]);
    let data: Vec<u8> = (0..=250).cycle().take(2000).collect();
    let mut upload = bucket.upload("a b", 0);
    data.chunks(300).for_each(|piece| upload.write_all(piece).unwrap());
    upload.finish().unwrap();
    let seen: Vec<Seen> = seen.try_iter().collect();
    let (first, last) = ("PUT /b/a%20b partNumber=1 uploadId=u1", "POST /b/a%20b uploadId=u1");
    let second = first.replace("=1", "=2");
    assert_eq!(
        seen.iter().map(|it| it.line.as_str()).collect::<Vec<_>>(),
        ["POST /b/a%20b uploads=", first, first, first, &second, last, last, last, "HEAD /b/a%20b"]
    );
    assert_eq!([&seen[3].body[..], &seen[4].body].concat(), data);
    assert_eq!(seen[7].body, xml::completion(&["one".into(), "two".into()]).as_bytes());
    assert_eq!(bucket.retries(), 4);
}

#[test]
fn an_upload_that_fails_is_aborted_and_never_completed() {
    let mut replies = vec![reply(200, "", BEGUN)];
    replies.extend(vec![refusal(500, "InternalError"); 3]);
    replies.push(reply(204, "", ""));
    let (bucket, seen) = store(replies);
    let error = bucket.upload("k", 0).write_all(&[0; 1001]).unwrap_err();
    assert!(error.downcast::<Error>().unwrap().has_code("InternalError"));
    assert_eq!(seen.try_iter().last().unwrap().line, "DELETE /b/k uploadId=u1");
}

#[test]
fn a_download_resumes_as_long_as_it_makes_progress() {
    let data = "0123456789";
    let rest =
        |from: usize| reply(206, &format!("content-range: bytes {from}-9/10\r\n"), &data[from..]);
    let first = cut(reply(200, "etag: v1\r\n", data), 8);
    let (bucket, seen) = store(vec![
        first.clone(),
        refusal(503, "SlowDown"),
        cut(rest(2), 6),
        cut(rest(4), 4),
        rest(6),
        first.clone(),
        refusal(412, "PreconditionFailed"),
        first,
        reply(200, "", data),
    ]);
    let read = || std::io::read_to_string(bucket.download("k")).map_err(|it| it.to_string());
    assert_eq!(read().unwrap(), data);
    let head = seen.try_iter().last().unwrap().head;
    assert!(head.contains("range: bytes=6-\r\n") && head.contains("if-match: v1\r\n"), "{head}");
    assert!(read().unwrap_err().contains("412"), "the object has changed");
    assert!(read().unwrap_err().contains("does not resume"), "the store ignores the range");
}

#[test]
fn a_listing_follows_its_pages() {
    let last = "<ListBucketResult><Contents><Key>p/z</Key></Contents></ListBucketResult>";
    let (bucket, seen) = store(vec![reply(200, "", PAGE), reply(200, "", last)]);
    let Listing { objects, folders } = bucket.list("p/").unwrap();
    assert_eq!((objects, folders), (vec!["a&b".into(), "z".into()], vec!["f".into()]));
    assert!(seen.try_iter().last().unwrap().line.contains("continuation-token=t%2B1"));
}

#[test]
fn a_lasting_error_is_not_repeated_and_names_its_cure_but_no_secret() {
    for (replies, cure) in [
        (vec![refusal(403, "SignatureDoesNotMatch")], "AWS_SECRET_ACCESS_KEY"),
        (vec![refusal(404, "NoSuchBucket")], "Create the bucket"),
        (vec![refusal(301, "PermanentRedirect")], "AWS_REGION"),
        (vec![reply(200, "", "<html>Welcome</html>")], "S3 port"),
        (vec![reply(200, "", &"<a>".repeat(5000))], "S3 port"),
        (vec![String::new(); 3], "that the store runs"),
    ] {
        let retries = replies.len() as u64 - 1;
        let (bucket, _) = store(replies);
        let error = bucket.list("").unwrap_err();
        assert!(error.advice().contains(cure), "{error}");
        assert!(!error.to_string().contains("secret-"), "{error}");
        assert_eq!(bucket.retries(), retries, "{error}");
    }
}

#[test]
fn the_region_that_a_refusal_names_is_used_from_then_on() {
    let moved = |region| reply(301, &format!("x-amz-bucket-region: {region}\r\n"), "");
    let in_body = reply(400, "", "<Error><Code>Wrong</Code><Region>eu-north-1</Region></Error>");
    for first in [moved("eu-north-1"), in_body] {
        let (bucket, seen) = store(vec![first, reply(200, "", ""), moved("eu-west-1")]);
        bucket.put("a", b"1").unwrap();
        assert!(bucket.put("b", b"2").unwrap_err().advice().contains("AWS_REGION"));
        let signed: Vec<bool> = seen.try_iter().map(|it| it.head.contains("eu-north-1")).collect();
        assert_eq!(signed, [false, true, true]);
    }
}

#[test]
fn a_corrected_region_changes_only_the_host_at_amazon() {
    let variable = |name: &str| Some(KEYS.iter().find(|it| it.0 == name)?.1.to_owned());
    let settings = Settings::read("b", &variable, TIMEOUT).unwrap();
    let url = |region| Some(settings.bucket_in(region)?.base_url().to_string());
    assert_eq!(url("eu-north-1").unwrap(), "https://b.s3.eu-north-1.amazonaws.com/");
    assert_eq!((url("example.com/"), url("")), (None, None));
}

#[test]
fn a_wrong_variable_is_named() {
    let endpoint = ("AWS_ENDPOINT_URL", "https://127.0.0.1:1");
    for wrong in [
        ("AWS_SECRET_ACCESS_KEY", ""),
        ("AWS_ENDPOINT_URL", "127.0.0.1:1"),
        ("AWS_ENDPOINT_URL", "ftp://127.0.0.1:1"),
        ("AWS_REGION", "a/b"),
        ("AWS_SERVER_SIDE_ENCRYPTION", "sse-c"),
        ("AWS_SSE_KMS_KEY_ID", "without-kms"),
        ("AWS_MAX_ATTEMPTS", "0"),
        ("AWS_CA_BUNDLE", "/dev/null"),
    ] {
        let error = bucket(&[&[wrong, endpoint], &KEYS[..]].concat()).err().unwrap();
        assert!(error.contains(wrong.0), "{error}");
    }
}

proptest! {
    #[test]
    fn a_cut_or_changed_page_is_never_taken_for_the_last(at: prop::sample::Index, letter: char) {
        let (before, after) = PAGE.split_at(at.index(PAGE.len()));
        prop_assert!(xml::objects(before).is_err());
        let changed = format!("{before}{letter}{}", &after[1..]);
        if let Ok(page) = xml::objects(&changed) {
            prop_assert!(!page.next.is_empty() || !changed.contains("<IsTruncated>true<"));
        }
    }
}
