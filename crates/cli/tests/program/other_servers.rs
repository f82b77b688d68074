//! Configuration files, ACL files and command lines that were written for Redis, Valkey or KeyDB, in the forms in which people save
//! them.

use std::fs;
use std::process::Command;

use larder_testing::{Client, Folder, Peer, Server, free_port, until};

use crate::harness::{PROGRAM, in_log, larder, refusal, run, start_exactly};

/// The same text with other line ends and encodings.
fn forms(text: &str) -> Vec<Vec<u8>> {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = |bytes: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(bytes).collect();
    let (little, big) = (utf16(u16::to_le_bytes), utf16(u16::to_be_bytes));
    vec![text.replace('\n', "\r").into_bytes(), little, big, windows.into_bytes()]
}

fn assert_needs(client: &mut Client, password: &str) {
    assert!(client.ask_error("GET a").starts_with("NOAUTH"));
    assert_eq!(client.ask(format!("AUTH {password}")), "OK");
}

/// Starts the program with these words, and a free port after them.
fn start(program: &str, words: &[&str]) -> Server {
    let port = free_port();
    start_exactly(program, &[words, &["--port", &port.to_string()]].concat(), port)
}

#[test]
fn a_password_holds_in_every_form_of_the_file_and_after_a_rewrite() {
    let folder = Folder::new("forms-config");
    for bytes in forms("# Café\nrequirepass first\nsave ''\n") {
        let file = folder.file("settings", "");
        fs::write(&file, bytes).unwrap();
        assert!(run(&["check", &file]).status.success());
        let server = start(PROGRAM, &[&file]);
        let mut client = server.connect();
        assert_needs(&mut client, "first");
        assert_eq!(client.ask("CONFIG SET requirepass second"), "OK");
        assert_eq!(client.ask("CONFIG REWRITE"), "OK");
        let text = fs::read_to_string(&file).unwrap();
        assert!(text.starts_with("# Café\nrequirepass \"second\"\nsave \"\"\n"), "{text}");
    }
}

#[test]
fn users_hold_in_every_form_of_the_acl_file() {
    let folder = Folder::new("forms-acl");
    for bytes in forms("# Users\nuser default on >secret ~* +@all\nuser app off\n") {
        fs::write(folder.path("users.acl"), bytes).unwrap();
        let server = larder().dir(&folder).option("aclfile", "users.acl").start();
        let mut client = server.connect();
        assert_needs(&mut client, "secret");
        assert_eq!(client.ask("ACL LOAD"), "OK");
        assert_eq!(client.ask("ACL USERS"), ["app", "default"]);
    }
}

#[test]
fn an_include_finds_the_password_or_says_that_it_found_nothing() {
    let folder = Folder::new("forms-include");
    fs::create_dir(folder.path("one")).unwrap();
    folder.file("one/secret.conf", "requirepass deep\n");
    let place = folder.0.display();
    let file = folder.file("main", &format!("include {place}/*/*.conf\ninclude {place}/no/*\n"));
    assert_needs(&mut start(PROGRAM, &[&file]).connect(), "deep");
    let said = String::from_utf8(run(&["check", &file]).stdout).unwrap();
    assert!(said.contains("/no/*' matches no file"), "{said}");
    // A loop of links cannot be read, not even by root.
    std::os::unix::fs::symlink("no", folder.path("no")).unwrap();
    assert!(refusal(&[&file]).contains("Can't read the folder"));
}

#[test]
fn a_password_that_a_user_line_overrides_is_reported() {
    let folder = Folder::new("overridden");
    let users = folder.file("users.acl", "user default on nopass ~* +@all\n");
    let _server =
        larder().dir(&folder).args(&["--requirepass", "secret", "--aclfile", &users]).start();
    until("it is logged", || in_log(&folder, "clients need NO password"));
    let file = folder.file("a.conf", "requirepass secret\nuser default on >other\n");
    let said = String::from_utf8(run(&["check", &file]).stdout).unwrap();
    assert!(said.contains("'requirepass' is overridden"), "{said}");
    let file = folder.file("b.conf", "user app on +gett\n");
    assert!(refusal(&["check", &file]).contains("Unknown command"));
}

#[test]
fn denials_of_commands_that_larder_lacks_are_saved_and_loaded() {
    const RULES: &str = "-@all +@write -vadd -@array -json.set -cluster|migration";
    let folder = Folder::new("absent-rules");
    let users = folder.file("users.acl", &format!("user app on {RULES}\n"));
    let options = ["--aclfile", &users, "--rename-command", "HOTKEYS", ""];
    let server = larder().dir(&folder).args(&options).start();
    assert_eq!([server.ask("ACL SAVE"), server.ask("ACL LOAD")], [["OK"], ["OK"]]);
    assert!(server.ask("ACL LIST")[0].text().ends_with(RULES));
    assert!(fs::read_to_string(&users).unwrap().contains(RULES));
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn the_options_and_commands_of_other_servers_are_known() {
    for peer in [Peer::Redis88, Peer::Valkey91] {
        let program = peer.server();
        let folder = Folder::new("peer-options");
        let (own, users) = (folder.file("peer.conf", ""), folder.file("users.acl", ""));
        let other = start(&program, &[&own, "--bind", "127.0.0.1", "--aclfile", &users]);
        let mut client = other.connect();
        let mut rules: Vec<String> = client.ask("COMMAND LIST").texts();
        rules.extend(client.ask("ACL CAT").texts().iter().map(|name| format!("@{name}")));
        for (number, rule) in rules.iter().enumerate() {
            assert_eq!(client.ask(format!("ACL SETUSER u{number:04} +@all -{rule}")), "OK");
        }
        assert_eq!([client.ask("ACL SAVE"), client.ask("CONFIG REWRITE")], [["OK"], ["OK"]]);
        let all = client.ask("CONFIG GET *");
        let all: String =
            all.texts().chunks(2).map(|pair| format!("{} '{}'\n", pair[0], pair[1])).collect();

        for file in [own, folder.file("all.conf", &all)] {
            let larder = start(PROGRAM, &[&file]);
            let listed = larder.ask("ACL LIST").texts();
            assert_eq!(listed.len(), 1 + rules.len());
            for (line, rule) in listed[1..].iter().zip(&rules) {
                assert!(line.ends_with(&format!("+@all -{}", rule.to_lowercase())), "{line}");
            }
        }
    }
}

/// The entry point of the container image, with a file in the folder as its configuration.
fn entry_point(folder: &Folder) -> Vec<String> {
    let file = include_str!("../../../../Dockerfile");
    // The last stage is the tag for production.
    let line = file.lines().rev().find_map(|line| line.strip_prefix("ENTRYPOINT ")).unwrap();
    let base = folder.file("larder.conf", &format!("dir {}\nhz 11\n", folder.0.display()));
    let words = line.split('"').skip(3).step_by(2);
    words.map(|word| word.replace("/etc/larder/larder.conf", &base)).collect()
}

#[test]
fn the_image_takes_the_commands_of_other_images() {
    let folder = Folder::new("image");
    let entry = entry_point(&folder);
    let entry: Vec<&str> = entry.iter().map(String::as_str).collect();
    let own = folder.file("redis.conf", "appendonly yes\n");
    for command in [
        &["--appendonly", "yes"][..],
        &["redis-server", "--appendonly", "yes"],
        &["/usr/local/bin/valkey-server", "--appendonly yes"],
        &["keydb-server", "--server-threads", "2", "--appendonly", "yes"],
        &["redis-server", &own],
        &[&own],
    ] {
        let server = start(PROGRAM, &[&entry, command].concat());
        assert_eq!(server.ask("CONFIG GET appendonly hz"), ["appendonly", "yes", "hz", "11"]);
        let main = if command.contains(&own.as_str()) { &own } else { entry[1] };
        assert!(server.ask("INFO server").contains(format!("config_file:{main}")));
    }
    let version = run(&[&entry[..], &["redis-server", "--version"]].concat()).stdout;
    assert!(version.starts_with(b"Redis server v="));
}

#[test]
fn a_link_in_the_image_reads_its_configuration_first() {
    let folder = Folder::new("image-link");
    let link = folder.path("redis-server");
    std::os::unix::fs::symlink(PROGRAM, &link).unwrap();
    let base = folder.file("larder.conf", "no-such-option 1\n");
    let output = Command::new(link).args(["--port", "x"]).env("LARDER_BASE_CONFIG", base).output();
    assert!(String::from_utf8(output.unwrap().stderr).unwrap().contains("'no-such-option 1'"));
}
