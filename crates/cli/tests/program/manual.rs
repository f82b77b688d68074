//! What the program says of itself for shells, `man` and a first configuration: complete, and accepted by who reads it. Starts the
//! real program, and bash where it is there.

use std::process::Command;

use larder_testing::Folder;

use crate::harness::{PROGRAM, larder, refusal, run};

fn printed(args: &[&str]) -> String {
    let output = run(args);
    assert!(output.status.success() && output.stderr.is_empty(), "{args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// All options that CONFIG GET shows, from the page that lists them.
fn options() -> Vec<&'static str> {
    let rows = include_str!("../../../../docs/reference/options.md").lines();
    let cells = rows.filter(|row| row.starts_with("| `")).filter_map(|row| row.split(" |").next());
    let shown = cells.flat_map(|cell| cell.split("; ")).filter(|it| !it.ends_with(", hidden"));
    let names: Vec<&str> = shown.map(|it| it.split('`').nth(1).unwrap()).collect();
    assert!(names.len() > 150, "{}", names.len());
    names
}

#[test]
fn every_option_and_command_is_named() {
    let texts = [
        (printed(&["completions", "bash"]), "--", [" ", "\""]),
        (printed(&["completions", "zsh"]), "'--", ["=[", "=["]),
        (printed(&["completions", "fish"]), "-l ", [" ", " "]),
        (printed(&["man"]), "\\fB\\-\\-", ["\\fR", "\\fR"]),
    ];
    for (text, before, ends) in &texts {
        for option in options() {
            let name =
                if before.contains('\\') { option.replace('-', "\\-") } else { option.into() };
            let is_named = |end: &&str| text.contains(&format!("{before}{name}{end}"));
            assert!(ends.iter().any(is_named), "{before}{option}");
        }
        for command in ["server", "up", "top", "check", "completions"] {
            assert!(text.contains(command), "{command}");
        }
    }
}

#[test]
#[ignore = "needs bash"]
fn bash_completes_by_the_script() {
    let folder = Folder::new("completions");
    let script = folder.file("larder.bash", &printed(&["completions", "bash"]));
    let complete = |words: &str| {
        let ask = format!(
            "source {script}; COMP_WORDS=({words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1)); \
             _larder larder ${{COMP_WORDS[-1]}} ${{COMP_WORDS[-2]}}; echo ${{COMPREPLY[@]}}"
        );
        let output = Command::new("bash").args(["--norc", "-c", &ask]).output().unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    };
    assert_eq!(complete("larder serv"), "server");
    assert_eq!(complete("larder server --maxmemory-p"), "--maxmemory-policy");
    assert_eq!(complete("larder server --maxmemory-policy allkeys-l"), "allkeys-lru allkeys-lfu");
    assert_eq!(
        complete("larder up --sh"),
        "--shards --shared --shutdown-timeout --shutdown-on-sigint --shutdown-on-sigterm"
    );
    assert_eq!(complete("larder top --k"), "--key --key-pass");
    assert_eq!(complete("larder completions z"), "zsh");
}

#[test]
fn the_sample_configuration_is_accepted_with_every_line_in_force() {
    let folder = Folder::new("sample");
    let sample = printed(&["sample-config"]);
    assert!(sample.lines().all(|line| line.is_empty() || line.starts_with('#')));
    // Explanations have a blank behind the mark, options have none.
    let is_option =
        |line: &&str| line.starts_with('#') && !line.starts_with("# ") && !line.starts_with("##");
    let lines: Vec<&str> = sample.lines().filter(is_option).map(|line| &line[1..]).collect();
    assert!(lines.len() > 80 && lines.contains(&"port 6379"), "{lines:?}");
    let file = folder.file("larder.conf", &(lines.join("\n") + "\n"));
    let output = Command::new(PROGRAM).args(["check", &file]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_wrong_shell_is_answered_with_the_right_ones() {
    let output = run(&["completions", "tcsh"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8(output.stderr).unwrap().contains("bash, zsh, fish"));
}

#[test]
#[ignore = "needs several servers"]
fn help_and_wrong_arguments_have_their_exit_statuses() {
    for line in [
        "up help",
        "up -h",
        "up --shards 1 --help",
        "top help",
        "top --help",
        "tls-init help",
        "man -h",
    ] {
        let args: Vec<&str> = line.split(' ').collect();
        assert!(printed(&args).starts_with(&format!("Usage: larder {}", args[0])), "{line}");
    }
    for (line, status, part) in [
        ("up --shards 0", 1, "1..=1000"),
        ("up --port 70000", 1, "65535"),
        ("top nowhere", 1, "'nowhere'"),
        ("top -p", 1, "--port"),
        ("top -p 1 -p 0", 1, "'0'"),
        ("top -a -secret --cacertdir x", 1, "--cacert is for --tls"),
        ("tls-init", 2, "FOLDER"),
        ("man page", 2, "'page'"),
    ] {
        let output = run(&line.split(' ').collect::<Vec<_>>());
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(status) && said.contains(part), "{line}: {said}");
    }
}

fn printed_for(line: &str) -> String {
    printed(&line.split(' ').collect::<Vec<_>>())
}

#[test]
fn help_explains_commands_categories_and_options() {
    for (topic, start, part) in [
        ("getex", "GETEX key ", "@string"),
        ("GETEX", "GETEX key ", "TTL"),
        ("config get", "CONFIG GET ", "@admin"),
        ("config", "CONFIG\n", "\nCONFIG REWRITE\n"),
        ("@string", "APPEND key value\n", "\nSTRLEN key\n"),
        ("maxmemory", "maxmemory (option)\n", "Default: 0."),
        ("lua-time-limit", "busy-reply-threshold (option, also called lua-time-limit)", "BUSY"),
        ("databases", "databases (option)\n", "A change needs a restart."),
        ("save", "SAVE\n", "\nsave (option)\n"),
    ] {
        let text = printed_for(&format!("help {topic}"));
        assert!(text.starts_with(start) && text.contains(part), "{topic}: {text}");
        assert_eq!(printed_for(&format!("cli help {topic}")), text);
    }
    assert_eq!(printed_for("help --maxmemory"), printed_for("help maxmemory"));
    assert!(printed_for("help eviction").contains("the least recently used (lru)"));
}

#[test]
fn a_subcommand_goes_before_a_command_of_the_same_name() {
    for (topic, start) in [
        ("keys", "Usage: larder keys"),
        ("KEYS", "KEYS pattern\n"),
        ("cluster failover", "Usage: larder cluster failover"),
        ("CLUSTER FAILOVER", "CLUSTER FAILOVER "),
        ("cluster nodes", "CLUSTER NODES\n"),
    ] {
        let text = printed_for(&format!("help {topic}"));
        assert!(text.contains(start), "{topic}: {text}");
    }
}

#[test]
fn an_unknown_topic_is_answered_with_the_nearest() {
    for (topic, hint) in [
        ("hgetal", "'larder help hgetall'"),
        ("maxmemory-polcy", "'larder help maxmemory-policy'"),
        ("@strings", "'larder help @string'"),
        ("cluster aply", "'larder cluster apply --help'"),
        ("rebalance", "'larder cluster rebalance --help'"),
        ("xyzzy", "'larder --help' lists"),
        ("", "'larder --help' lists"),
    ] {
        let text = refusal(&[vec!["help"], topic.split(' ').collect()].concat());
        assert!(text.contains(hint), "{topic}: {text}");
    }
}

#[test]
fn help_sends_no_command() {
    let server = larder().start();
    server.ask("SET kept 1");
    let text = refusal(&["help", "cli", "-p", &server.port.to_string(), "del", "kept"]);
    assert!(text.contains("is no subcommand"), "{text}");
    assert_eq!(server.ask("EXISTS kept"), 1);
}

#[test]
fn the_general_help_has_one_usage_and_names_the_manual() {
    let text = printed(&["--help"]);
    assert_eq!(text.matches("Usage:").count(), 1, "{text}");
    assert!(text.contains("larder help [TOPIC]") && text.contains("site/index.html"), "{text}");
    assert_eq!(printed_for("help --help"), text);
}
