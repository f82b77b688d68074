//! A server's side of TLS, with a client of rustls at the other end.

use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rcgen::{CertificateParams, DnType, KeyPair, SanType};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::*;
use crate::listener::Listener;
use crate::stream::{Stream, Until};

/// A folder with a certificate for localhost, which is its own authority; removed at the end.
struct Files(PathBuf);

impl Files {
    fn new(name: &str) -> Files {
        let folder = std::env::temp_dir().join(format!("larder-tls-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        let certificate = params.self_signed(&key).unwrap();
        std::fs::write(folder.join("cert"), certificate.pem()).unwrap();
        std::fs::write(folder.join("key"), key.serialize_pem()).unwrap();
        Files(folder)
    }

    fn identity(&self) -> KeyFile {
        let (certificate, key) = (self.0.join("cert"), self.0.join("key"));
        KeyFile { certificate, key, pass: String::new() }
    }

    fn options(&self) -> TlsFiles {
        TlsFiles::new(self.identity())
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Both ends of a connection on which the handshake is over.
fn pair(files: &Files) -> (Stream, StreamOwned<ClientConnection, TcpStream>) {
    let (server, mut client) = connect(files, &files.options());
    let client = std::thread::spawn(move || {
        client.write_all(b"first").unwrap();
        client
    });
    assert_eq!(read(&server, 5), b"first");
    (server, client.join().unwrap())
}

/// Both ends, of which neither has said anything. The client has no certificate.
fn connect(
    files: &Files,
    options: &TlsFiles,
) -> (Stream, StreamOwned<ClientConnection, TcpStream>) {
    let listener = Listener::tcp("127.0.0.1", 0, 16).unwrap();
    let port = rustix::net::getsockname(&listener).unwrap();
    let port = std::net::SocketAddr::try_from(port).unwrap().port();
    let socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let config = TlsConfig::read(options).unwrap();
    let server = listener.accept().unwrap().with_tls(&config).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(files.0.join("cert")).unwrap()).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(
        rustls::crypto::aws_lc_rs::default_provider(),
    ))
    .with_safe_default_protocol_versions()
    .unwrap()
    .with_root_certificates(roots)
    .with_no_client_auth();
    let client = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    (server, StreamOwned::new(client, socket))
}

/// So many bytes, whole.
fn read(stream: &Stream, count: usize) -> Vec<u8> {
    let (mut all, mut buffer) = (Vec::new(), [0; 1000]);
    while all.len() < count {
        match stream.read(&mut buffer) {
            ReadOutcome::Bytes(count) => all.extend_from_slice(&buffer[..count]),
            ReadOutcome::WouldBlock => stream.wait(Until::Readable, Duration::from_secs(10)),
            outcome => panic!("{outcome:?} after {} bytes", all.len()),
        }
    }
    all
}

#[test]
fn bytes_count_as_written_once_all_that_they_became_has_left() {
    let files = Files::new("full");
    let (server, mut client) = pair(&files);
    let value: Vec<u8> = (0..20_000_000u32).map(|at| (at % 251) as u8).collect();
    let mut written = 0;
    // Until the socket is full.
    loop {
        match server.write(&value[written..]) {
            WriteOutcome::Bytes(0) => break,
            WriteOutcome::Bytes(count) => written += count,
            WriteOutcome::Failed(error) => panic!("{error}"),
        }
    }
    assert!(written > 0 && written < value.len(), "{written}");
    assert!(matches!(server.write(&value[written..]), WriteOutcome::Bytes(0)), "still full");
    let expected = value.clone();
    let reader = std::thread::spawn(move || {
        let mut got = vec![0; expected.len()];
        client.read_exact(&mut got).unwrap();
        assert!(got == expected, "nothing is lost or sent twice");
        client
    });
    while written < value.len() {
        match server.write(&value[written..]) {
            WriteOutcome::Bytes(0) => server.wait(Until::Writable, Duration::from_secs(10)),
            WriteOutcome::Bytes(count) => written += count,
            WriteOutcome::Failed(error) => panic!("{error}"),
        }
    }
    let mut client = reader.join().unwrap();
    drop(server);
    assert_eq!(client.read(&mut [0; 8]).unwrap(), 0, "the end is told, not cut");
}

/// With TLS 1.3 its first requests are there before its certificate is judged.
#[test]
fn a_refused_client_reads_why_though_it_has_written_more() {
    let files = Files::new("refused");
    let authorities = Some(files.0.join("cert"));
    let clients = ClientCertificates::Required;
    let (server, mut client) =
        connect(&files, &TlsFiles { authorities, clients, ..files.options() });
    let client = std::thread::spawn(move || {
        for _ in 0..3 {
            client.write_all(b"a request").unwrap();
            std::thread::sleep(Duration::from_millis(20));
        }
        client.read(&mut [0; 8]).unwrap_err().to_string()
    });
    let next = || loop {
        match server.read(&mut [0; 100]) {
            ReadOutcome::WouldBlock => server.wait(Until::Readable, Duration::from_secs(10)),
            outcome => return outcome,
        }
    };
    let ReadOutcome::Failed(error) = next() else { panic!("it is served") };
    assert_eq!(error.to_string(), "it shows no certificate");
    assert!(server.refuse());
    assert!(matches!(next(), ReadOutcome::Closed), "what it has sent is thrown away");
    let said = client.join().unwrap();
    assert!(said.contains("CertificateRequired"), "{said}");
}

#[test]
fn what_is_decrypted_and_not_read_is_told_though_the_socket_is_empty() {
    let files = Files::new("held");
    let (server, mut client) = pair(&files);
    client.write_all(&[7; 3000]).unwrap();
    server.wait(Until::Readable, Duration::from_secs(10));
    let mut buffer = [0; 1000];
    for left in [true, true, false] {
        assert!(matches!(server.read(&mut buffer), ReadOutcome::Bytes(1000)));
        assert_eq!(server.holds_input(), left);
    }
    assert!(matches!(server.read(&mut buffer), ReadOutcome::WouldBlock));
    client.write_all(b"last").unwrap();
    client.conn.send_close_notify();
    client.flush().unwrap();
    drop(client);
    assert_eq!(read(&server, 4), b"last");
    server.wait(Until::Readable, Duration::from_secs(10));
    assert!(matches!(server.read(&mut buffer), ReadOutcome::Closed));
    assert!(server.holds_input(), "the end stays");
}

#[test]
fn bad_files_are_named_with_the_reason() {
    let (files, other) = (Files::new("bad"), Files::new("other"));
    let refusal = |options: &TlsFiles| TlsConfig::read(options).err().unwrap();
    let good = files.options();
    let with = |certificate: PathBuf, key: PathBuf| {
        let own = KeyFile { certificate, key, pass: String::new() };
        refusal(&TlsFiles { own, ..good.clone() })
    };
    let KeyFile { certificate, key, .. } = files.identity();
    let missing = with(files.0.join("none"), key.clone());
    assert!(missing.contains("none: "), "{missing}");
    assert!(with(key.clone(), key.clone()).ends_with("key: there is no certificate in it"));
    let no_key = with(certificate.clone(), certificate.clone());
    assert!(no_key.contains("cert: there is no private key in it"), "{no_key}");
    let foreign = with(certificate.clone(), other.0.join("key"));
    assert!(foreign.contains("with the key"), "{foreign}");
    let lost = TlsFiles { clients: ClientCertificates::Required, ..good.clone() };
    assert!(refusal(&lost).contains("tls-ca-cert-file"));
    let old = TlsFiles { protocols: "TLSv1.1".to_owned(), ..good.clone() };
    assert!(refusal(&old).contains("add TLSv1.2 or TLSv1.3"));
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(2020, 2, 3);
    let expired = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    std::fs::write(files.0.join("old"), expired.pem()).unwrap();
    let expired = with(files.0.join("old"), key);
    assert!(expired.contains("old: the certificate expired on 2020-02-03"), "{expired}");
}

#[test]
fn names_that_readers_might_see_differently_are_none() {
    let names = |subject: &[&str], field| {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        for name in subject {
            params.distinguished_name.push(DnType::CommonName, *name);
        }
        let uri = SanType::URI("larder:anna".try_into().unwrap());
        params.subject_alt_names.push(uri);
        let made = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        certificate::names(made.der(), field)
    };
    assert_eq!(names(&["anna"], CertificateField::CommonName), ["anna"]);
    assert_eq!(names(&["anna"], CertificateField::Uri), ["larder:anna"]);
    assert!(names(&["admin\0.example.org"], CertificateField::CommonName).is_empty());
    assert!(names(&[], CertificateField::CommonName).is_empty());
}

#[test]
fn servers_accept_each_other_by_their_authority_alone() {
    let (files, foreign) = (Files::new("links"), Files::new("stranger"));
    let options = |files: &Files, trusted: &Files| TlsFiles {
        links: true,
        authorities: Some(trusted.0.join("cert")),
        ..files.options()
    };
    let good = TlsConfig::read(&options(&files, &files)).unwrap();
    let stranger = TlsConfig::read(&options(&foreign, &files)).unwrap();
    let listener = Listener::tcp("127.0.0.1", 0, 16).unwrap();
    let port = rustix::net::getsockname(&listener).unwrap();
    let port = std::net::SocketAddr::try_from(port).unwrap().port();
    let connect = |own: &TlsConfig, theirs: TlsConfig| {
        let stream = Stream::connect("127.0.0.1", port, None, Duration::from_secs(9)).unwrap();
        let server = listener.accept().unwrap().accept_server(&theirs).unwrap();
        let server = std::thread::spawn(move || {
            while server.is_handshaking() {
                if let ReadOutcome::Failed(error) = server.shake() {
                    return error.to_string();
                }
                server.wait(Until::Readable, Duration::from_secs(9));
            }
            "accepted".to_owned()
        });
        let made = stream.connect_tls(own, Duration::from_secs(9));
        (made.map(drop).map_err(|error| error.to_string()), server.join().unwrap())
    };
    assert_eq!(connect(&good, good.clone()), (Ok(()), "accepted".to_owned()));
    let (_, refused) = connect(&stranger, good.clone());
    assert!(refused.contains("it was not issued by a trusted authority"), "{refused}");
    let (refused, _) = connect(&good, stranger);
    assert!(refused.unwrap_err().contains("it was not issued by a trusted authority"));
}
