//! What a new user types first, and gets wrong: each is answered by what was meant. Starts the real program, and must never
//! touch a server that it did not start.

use std::fs;

use larder_testing::{Folder, free_port, until};

use crate::harness::{PROGRAM, in_log, refusal, run, start_exactly};

#[test]
fn help_and_version_are_found_wherever_they_are_looked_for() {
    for args in
        [&["server", "--help"][..], &["server", "-h"], &["-h"], &["help"], &["server", "help"]]
    {
        let output = run(args);
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{args:?}");
        assert!(
            text.starts_with("Usage: larder server") && text.contains("larder check"),
            "{text}"
        );
    }
    for args in [&["server", "--version"][..], &["version"], &["-V"]] {
        let output = run(args);
        assert!(
            String::from_utf8(output.stdout).unwrap().starts_with("Redis server v="),
            "{args:?}"
        );
    }
    for flag in ["--help", "-h"] {
        let output = run(&["check", flag]);
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success() && text.starts_with("Usage: larder check"), "{text}");
    }
}

#[test]
fn a_wrong_word_is_answered_by_what_was_meant() {
    for (args, meant) in [
        (&["servr"][..], "Did you mean 'larder server'?"),
        (&["sevrer", "--port", "21100"], "Did you mean 'larder server'?"),
        (&["start"], "Did you mean 'larder server'?"),
        (&["chekc", "dump.rdb"], "Did you mean 'larder check'?"),
        (&["-p", "21100"], "Did you mean 'larder server --port'?"),
        (&["server", "-p", "21100"], "Did you mean 'larder server --port'?"),
        (&["server", "-port", "21100"], "Did you mean 'larder server --port'?"),
        (&["server", "21100"], "Did you mean 'larder server --port 21100'?"),
        (&["server", "port", "21100"], "Did you mean 'larder server --port'?"),
        (&["-x", "21100"], "Options begin with two dashes"),
        (&["-c", "larder.conf"], "The configuration file is given without an option"),
        (&["--config", "larder.conf"], "The configuration file is given without an option"),
        (&["--prot", "21100"], "Did you mean '--port'?"),
        (&["--port=21100"], "Write '--port', a blank, and the value"),
        (&["--prot=21100"], "Write '--port', a blank, and the value"),
        (&["--loglevel", "verbose", "-p", "21100"], "Did you mean '--port' by '-p'?"),
        (&["--port", "21100", "--help"], "'larder --help' explains the options"),
    ] {
        let text = refusal(args);
        assert!(text.contains(meant), "{args:?}: {text}");
        assert!(!text.contains("at line 0") && !text.contains("''"), "{args:?}: {text}");
    }
    // Nothing is guessed where a path was typed, or nothing is near.
    for args in [&["/no/such/larder.conf"][..], &["xyzzy"], &["--no-such-option", "1"]] {
        let text = refusal(args);
        assert!(!text.contains("Did you mean"), "{args:?}: {text}");
    }
}

#[test]
fn a_file_that_cannot_be_meant_is_named_for_what_it_is() {
    let folder = Folder::new("first-files");
    for (text, reason) in [
        (&b"\xff\xfe\0\0p\0\0\0"[..], "UTF-32"),
        (b"port 1\nr\0e\0q\0 \0h\0i\0d\0d\0e\0n\0", "zero bytes"),
        (b"requirepass\xc2\xa0hidden\n", "U+00A0"),
        (b"REDIS0011\xfa\x09redis-ver", "RDB file with data"),
        (b"port=21100\n", "Write 'port', a blank, and the value"),
        (b"port = 21100\n", "Write 'port', a blank, and the value"),
        (b"port: 21100\n", "Write 'port', a blank, and the value"),
        (b"prot 21100\n", "Did you mean 'port'?"),
        (b"requirepass=hidden\n", "Write 'requirepass', a blank, and the value"),
        (b"requirepas hidden\n", "Did you mean 'requirepass'?"),
    ] {
        let path = folder.path("larder.conf");
        fs::write(&path, text).unwrap();
        let said = refusal(&[path.to_str().unwrap()]);
        assert!(said.contains(reason), "{said}");
        assert!(!said.contains("hidden"), "a secret: {said}");
    }
    assert!(refusal(&["server", folder.0.to_str().unwrap()]).contains("Is a directory"));
}

/// What `larder check` says of a file with these bytes, and whether it is content.
fn checked(folder: &Folder, name: &str, bytes: &[u8]) -> (bool, String) {
    let path = folder.path(name);
    fs::write(&path, bytes).unwrap();
    let output = run(&["check", path.to_str().unwrap()]);
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8(text).unwrap())
}

#[test]
fn a_check_says_what_a_file_is_and_which_key_breaks() {
    let folder = Folder::new("first-checks");
    let (sound, text) = checked(&folder, "dump.rdb", b"");
    assert!(!sound && text.contains("the file is empty"), "{text}");
    // A stream called "orders" in database 3, and a hash called "twice" that has a field twice.
    let stream = b"REDIS0010\xfe\x03\x0f\x06orders\x01";
    let (sound, text) = checked(&folder, "dump.rdb", stream);
    assert!(!sound && text.contains("key 'orders' of database 3: "), "{text}");
    let hash = b"REDIS0010\xfe\x00\x04\x05twice\x02\x01a\x011\x01a\x012\xff";
    let (sound, text) = checked(&folder, "dump.rdb", hash);
    assert!(!sound && text.contains("key 'twice' of database 0: a field twice"), "{text}");

    for (name, text) in [("redis.conf", "# Mine.\n\nport 21100\n"), ("mine", "#\nmaxmemory 1gb\n")]
    {
        let (sound, said) = checked(&folder, name, text.as_bytes());
        assert!(sound && said.contains("sound. A configuration"), "{said}");
    }
    for (text, warns) in [
        ("port 21100\n", false),
        ("requirepass p\n", true),
        ("protected-mode no\n", true),
        ("requirepass p\nBIND 127.0.0.1\n", false),
    ] {
        let (sound, said) = checked(&folder, "redis.conf", text.as_bytes());
        assert!(sound && said.contains("only on loopback") == warns, "{text}: {said}");
    }
    let (sound, said) = checked(&folder, "redis.conf", b"port 1\nmaxmemry 1gb\n");
    assert!(!sound && said.contains("at line 2") && said.contains("'maxmemory'"), "{said}");
    let (sound, said) = checked(&folder, "redis.conf", b"\xef\xbb\xbfport 1\n");
    assert!(sound, "{said}");
    // An append-only file begins with notes that look like comments.
    let log = b"#TS:1700000000\r\n*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n";
    let (sound, said) = checked(&folder, "appendonly.aof", log);
    assert!(sound && said.contains("1 logged commands"), "{said}");
    for args in [&["check"][..], &["check", "a", "b"], &["check", "-x", "a"]] {
        let output = run(args);
        assert_eq!(output.status.code(), Some(2), "{args:?}");
        assert!(String::from_utf8(output.stderr).unwrap().contains("Usage: larder check"));
    }
}

#[test]
fn a_folder_that_takes_no_file_is_told_at_the_start_and_by_save() {
    let folder = Folder::new("first-folder");
    let log = folder.path("log").display().to_string();
    let port = free_port();
    // No user can make a file there, not even root.
    let args = ["--port", &port.to_string(), "--dir", "/proc", "--logfile", &log, "--save", ""];
    let args = [&args[..], &["--enable-protected-configs", "yes"]].concat();
    let server = start_exactly(PROGRAM, &args, port);
    until("it is logged", || in_log(&folder, "no file can be written in /proc: "));
    assert!(
        server.ask_error("SAVE").starts_with("ERR The data can't be saved to /proc/dump.rdb: ")
    );
    let there = folder.0.display().to_string();
    assert_eq!(server.ask(format!("CONFIG SET dir {there}")), "OK");
    assert!(!in_log(&folder, &format!("written in {there}")));
    assert_eq!(server.ask("SAVE"), "OK");
    assert!(folder.path("dump.rdb").exists());
}

#[test]
fn help_explains_its_topic() {
    for (line, start) in [
        ("help cluster apply", "Usage: larder cluster apply"),
        ("cluster help user set", "Usage: larder cluster user set"),
        ("geo help", "Usage: larder geo"),
        ("help up", "Usage: larder up"),
        ("help cli", "Usage: larder cli"),
        ("help server", "Usage: larder server"),
        ("cli help config get", "CONFIG GET "),
    ] {
        let output = run(&line.split(' ').collect::<Vec<_>>());
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success() && text.contains(start), "{line}: {text}");
    }
    for (line, hint) in [("help clustr", "larder cluster"), ("cli help nothing", "help getex")] {
        let output = run(&line.split(' ').collect::<Vec<_>>());
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && text.contains(hint), "{line}: {text}");
    }
}
