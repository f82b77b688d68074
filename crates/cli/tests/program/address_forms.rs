//! Every subcommand takes the same forms of an address, and no error shows the password of a URL.

use crate::harness::{larder, refusal, run};
use crate::tls::Encrypted;

/// Whether the command succeeds, and all that it prints.
fn outcome(line: &str) -> (bool, String) {
    let output = run(&line.split(' ').collect::<Vec<_>>());
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn each_form_reaches_the_server_with_its_login_and_database() {
    let server = larder().start();
    let (port, mut client) = (server.port, server.connect());
    client.ask("ACL SETUSER o:p on >s@/% ~* +@all");
    client.ask("ACL SETUSER default off");
    let url = format!("redis://o%3Ap:s%40%2F%25@127.0.0.1:{port}");
    assert!(outcome(&format!("cli {url}/2 set item:1 v")).0);
    client.ask("SELECT 2");
    assert_eq!(client.ask("GET item:1"), "v");

    let login = "--user o:p -a s@/%";
    for address in [
        url.clone(),
        format!("127.0.0.1:{port} {login}"),
        format!("{login} -h 127.0.0.1 -p {port}"),
        format!("redis://o%3Ap@127.0.0.1:{port} -a s@/%"),
    ] {
        for (line, phrase) in [
            (format!("cli {address} ping"), "PONG"),
            (format!("keys {address}"), "item:*"),
            (format!("cluster status {address}"), "standalone server"),
            (format!("cluster config set {address} hz 11 --dry-run --no-save"), "dry run"),
        ] {
            let text = outcome(&line).1;
            assert!(text.contains(phrase), "{line}: {text}");
        }
    }
    assert!(outcome(&format!("keys {url}/1")).1.contains("no keys"));
    assert!(outcome(&format!("top {url}")).0);
}

#[test]
fn a_rediss_url_turns_tls_on() {
    let encrypted = Encrypted::start("address-tls", &["--tls-auth-clients", "no"]);
    let line = format!("cli rediss://127.0.0.1:{}", encrypted.port);
    let (is_trusted, text) = outcome(&format!("{line} ping"));
    assert!(!is_trusted && text.contains("certificate"), "{text}");
    let authority = encrypted.folder.path("ca.crt");
    assert_eq!(outcome(&format!("{line} --cacert {} ping", authority.display())).1, "PONG\n");
}

#[test]
#[ignore = "needs several servers"]
fn no_error_shows_the_password_of_a_url() {
    let server = larder().option("requirepass", "other").start();
    let url = format!("redis://:hidden@127.0.0.1:{}", server.port);
    for line in [
        "URL",
        "server URL",
        "check URL",
        "cli URL ping",
        "cli URL/x ping",
        "keys URL --json",
        "keys URL URL",
        "keys --db URL URL",
        "keys --uri=URL",
        "top -h URL",
        "cluster URL",
        "cluster status URL?timeout=1",
        "cluster remove URL URL",
        "geo create URL URL",
        "geo create a=URL b=URL,x --shared s",
    ] {
        let (has_succeeded, text) = outcome(&line.replace("URL", &url));
        assert!(!has_succeeded && !text.is_empty() && !text.contains("hidden"), "{line}: {text}");
    }
}

#[test]
fn a_mistyped_subcommand_is_no_missing_file() {
    for (word, hint) in [
        ("clustr", "'larder cluster'"),
        ("key", "'larder keys'"),
        ("status", "'larder cluster status'"),
        ("xyzzy", "'larder --help' lists"),
    ] {
        let text = refusal(&[word]);
        assert!(text.contains(hint) && !text.to_lowercase().contains("config"), "{text}");
    }
}
