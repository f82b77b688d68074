//! Roles, encryption and certificates. Every service is a mock on the loopback interface, and the real environment is not read.

use super::*;

const LATE: &str = "2999-01-01T00:00:00Z";

/// A file that is removed at the end of its test.
struct Scratch(String);

impl Scratch {
    fn new(name: &str, text: &str) -> Scratch {
        let path = std::env::temp_dir().join(format!("larder-s3-{}-{name}", std::process::id()));
        std::fs::write(&path, text).unwrap();
        Scratch(path.display().to_string())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

fn assumed(key: &str, expiry: &str) -> String {
    format!(
        "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>{key}</AccessKeyId>\
         <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>{expiry}</Expiration></Credentials>\
         </AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
    )
}

fn with_identity(store: &str, sts: &str, token: &Scratch) -> Bucket {
    bucket(&[
        ("AWS_ENDPOINT_URL", store),
        ("AWS_ENDPOINT_URL_STS", sts),
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("AWS_ROLE_ARN", "backup"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", &token.0),
    ])
    .unwrap()
}

/// The access key of each request.
fn signers(seen: &Receiver<Seen>) -> Vec<String> {
    let key = |it: Seen| {
        it.head.split_once("X-Amz-Credential=").unwrap().1.split('%').next().unwrap().to_owned()
    };
    seen.try_iter().map(key).collect()
}

#[test]
fn the_keys_of_a_web_identity_are_renewed_with_the_newest_token() {
    let soon =
        jiff::Timestamp::from_second(jiff::Timestamp::now().as_second() + 290).unwrap().to_string();
    let busy = reply(503, "", "");
    let (sts, asked) = serve(vec![
        busy.clone(),
        reply(200, "", &assumed("old", &soon)),
        busy,
        reply(200, "", &assumed("new", LATE)),
    ]);
    let ((store, seen), token) = (serve(vec![stored("e"); 4]), Scratch::new("renewed", "one\n"));
    let bucket = with_identity(&store, &sts, &token);
    bucket.put("k", b"").unwrap();
    std::fs::write(&token.0, "two").unwrap();
    (0..3).for_each(|_| bucket.put("k", b"").unwrap());
    assert_eq!(signers(&seen), ["old", "old", "new", "new"]);
    let forms: Vec<_> = asked.try_iter().map(|it| String::from_utf8(it.body).unwrap()).collect();
    let start =
        "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn=backup&RoleSessionName=larder";
    assert_eq!(
        forms,
        ["one", "one", "two", "two"].map(|it| format!("{start}&WebIdentityToken={it}"))
    );
}

#[test]
fn a_refused_identity_is_reported_without_its_token() {
    let text = "<ErrorResponse><Error><Code>InvalidIdentityToken</Code><Message>secret-jwt</Message></Error></ErrorResponse>";
    let ((sts, _asked), token) =
        (serve(vec![reply(400, "", text)]), Scratch::new("refused", "secret-jwt"));
    let error = with_identity(&sts, &sts, &token).put("k", b"").unwrap_err();
    assert_eq!(
        error.to_string(),
        "the role's keys are not available: 127.0.0.1 replied with 400 InvalidIdentityToken"
    );
}

#[test]
fn the_keys_of_a_container_are_fetched_again_when_the_store_calls_them_expired() {
    let keys = |key| {
        reply(
            200,
            "",
            &format!(
                r#"{{"AccessKeyId":"{key}","SecretAccessKey":"s","Token":"t","Expiration":"{LATE}"}}"#
            ),
        )
    };
    let ((agent, asked), token) =
        (serve(vec![keys("old"), keys("new")]), Scratch::new("pod", "pod-token\n"));
    let (store, seen) = serve(vec![refusal(400, "ExpiredToken"), stored("e")]);
    let bucket = bucket(&[
        ("AWS_ENDPOINT_URL", &store),
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &agent),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &token.0),
    ]);
    bucket.unwrap().put("k", b"").unwrap();
    assert_eq!(signers(&seen), ["old", "new"]);
    assert!(asked.recv().unwrap().head.contains("authorization: pod-token\r\n"));
}

#[test]
fn only_new_objects_ask_for_encryption_and_only_a_result_completes_an_upload() {
    let done = reply(200, "", " <CompleteMultipartUploadResult/>");
    let (store, seen) = serve(vec![
        stored("e"),
        reply(200, "", BEGUN),
        stored("1"),
        stored("2"),
        reply(200, "", "  "),
        reply(200, "", "<?xml version=\"1.0\"?>"),
        done,
    ]);
    let own = [
        ("AWS_ENDPOINT_URL", store.as_str()),
        ("AWS_SERVER_SIDE_ENCRYPTION", "aws:kms"),
        ("AWS_SSE_KMS_KEY_ID", "k1"),
    ];
    let bucket = bucket(&[&KEYS[..], &own].concat()).unwrap();
    bucket.put("small", b"x").unwrap();
    let mut upload = bucket.upload("large", 0);
    upload.write_all(&[0; 1001]).unwrap();
    upload.finish().unwrap();
    let parts = [
        "encryption: aws:kms\r\n",
        "aws-kms-key-id: k1\r\n",
        "host%3Bx-amz-server-side-encryption",
    ];
    let found =
        seen.try_iter().map(|it| parts.iter().filter(|part| it.head.contains(**part)).count());
    assert_eq!(found.collect::<Vec<_>>(), [3, 3, 0, 0, 0, 0, 0]);
}

#[test]
fn a_self_signed_store_is_accepted_only_under_its_name() {
    let (key, mut parameters) = (
        rcgen::KeyPair::generate().unwrap(),
        rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap(),
    );
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let file = Scratch::new(
        "store",
        &(parameters.self_signed(&key).unwrap().pem() + &key.serialize_pem()),
    );
    let own = larder_net::KeyFile {
        certificate: (&file.0).into(),
        key: (&file.0).into(),
        pass: String::new(),
    };
    let config =
        larder_net::TlsConfig::read(&larder_net::TlsFiles::new(own)).unwrap().clients().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for socket in listener.incoming().take(2) {
            let mut stream = rustls::StreamOwned::new(
                rustls::ServerConnection::new(config.clone()).unwrap(),
                socket.unwrap(),
            );
            if BufReader::new(&mut stream).lines().map_while(Result::ok).any(|line| line.is_empty())
            {
                stream.write_all(stored("e").as_bytes()).unwrap();
            }
        }
    });
    let ask = |host| {
        let url = format!("https://{host}:{port}");
        bucket(&[&KEYS[..], &[("AWS_ENDPOINT_URL", &url), ("AWS_CA_BUNDLE", &file.0)]].concat())
            .unwrap()
            .has("k")
    };
    assert_eq!(ask("127.0.0.1"), Ok(true));
    assert!(ask("localhost").unwrap_err().to_string().contains("does not list the name localhost"));
}

proptest! {
    #[test]
    fn a_cut_reply_gives_no_keys(at: prop::sample::Index) {
        let whole = assumed("key", LATE);
        prop_assert_eq!(xml::role_credentials(&whole[..at.index(whole.len())], ["AccessKeyId"]), None);
    }
}
