//! The program's commands in one table, and what is made from it and from the table of options: shell completions, the man page and
//! a sample configuration. It must never know how a command works.

use std::ffi::OsString;
use std::fmt::Write;
use std::process::ExitCode;

use larder_server::config::{Kind, Row, Support, options, reference};

/// A command of the program.
pub struct Command {
    /// Its first word.
    pub name: &'static str,
    /// What may follow.
    pub arguments: &'static str,
    /// One sentence.
    pub about: &'static str,
    /// Its own options: name, what it takes, one sentence.
    pub flags: &'static [(&'static str, &'static str, &'static str)],
    /// Whether the server's options may follow, too.
    pub takes_options: bool,
    /// Words that may follow.
    pub words: &'static [&'static str],
}

const NONE: Command =
    Command { name: "", arguments: "", about: "", flags: &[], takes_options: false, words: &[] };

/// All of them.
pub static COMMANDS: &[Command] = &[
    Command {
        name: "server",
        arguments: "[CONFIG-FILE | -] [--OPTION VALUE ...]",
        about: "Runs a server in the foreground.",
        takes_options: true,
        ..NONE
    },
    Command {
        name: "up",
        arguments: "[CONFIG-FILE] [--shards N] [--replicas N] [--zones N] [--port PORT] [--dir FOLDER] [--tls] [--OPTION VALUE ...]",
        about: "Runs a whole cluster on this machine.",
        flags: &[
            ("--shards", "N", "Number of shards (3)."),
            ("--replicas", "N", "Replicas of each shard (1)."),
            ("--zones", "N", "Zones that the nodes are spread over (3)."),
            ("--port", "PORT", "Port of the first node (7000)."),
            ("--dir", "FOLDER", "Where the data stays (larder-cluster)."),
            ("--tls", "", "Encrypts all connections, with certificates of its own."),
        ],
        takes_options: true,
        ..NONE
    },
    Command {
        name: "top",
        arguments: "[-h HOST] [-p PORT] [--user NAME] [--pass PASSWORD] [--tls --cacert FILE [--cert FILE [--key FILE] [--key-pass PHRASE]]]",
        about: "Shows what a server or a whole cluster is doing. The password is taken from the environment variable REDISCLI_AUTH.",
        flags: &[
            ("-h", "HOST", "Host of any server (127.0.0.1)."),
            ("-p", "PORT", "Its port (6379)."),
            ("--user", "NAME", "User to log in as."),
            ("--pass", "PASSWORD", "Its password, if not from the environment."),
            ("--tls", "", "Connects by TLS."),
            (
                "--cacert",
                "FILE",
                "Authority of the servers' certificates, or a folder with several.",
            ),
            ("--cert", "FILE", "Certificate to show."),
            ("--key", "FILE", "Its private key, unless that is in the same file."),
            ("--key-pass", "PHRASE", "Pass phrase of the key."),
        ],
        ..NONE
    },
    Command {
        name: "check",
        arguments: "[--fix] FILE",
        about: "Verifies an RDB file, an append-only file, its manifest or a configuration file.",
        flags: &[("--fix", "", "Cuts the torn tail of an append-only file.")],
        ..NONE
    },
    Command {
        name: "tls-init",
        arguments: "FOLDER [HOST ...]",
        about: "Makes an authority and certificates for servers and clients, to try TLS out.",
        ..NONE
    },
    Command {
        name: "completions",
        arguments: "bash|zsh|fish",
        about: "Prints completions for a shell.",
        words: &["bash", "zsh", "fish"],
        ..NONE
    },
    Command { name: "man", about: "Prints the man page, for man -l -.", ..NONE },
    Command {
        name: "sample-config",
        about: "Prints a configuration file that explains each option and shows its default.",
        ..NONE
    },
];

/// The head of `larder --help`.
pub fn usage() -> String {
    let mut text = String::new();
    for (number, command) in COMMANDS.iter().enumerate() {
        let start = if number == 0 { "Usage:" } else { "      " };
        text += format!("{start} larder {} {}", command.name, command.arguments).trim_end();
        text.push('\n');
        if number == 0 {
            text += "       larder CONFIG-FILE [--OPTION VALUE ...]\n";
        }
    }
    text + "       larder --version | --help"
}

/// Runs one of the commands that print a text; `None` if it is another one.
pub fn run(args: &[OsString]) -> Option<ExitCode> {
    let words: Vec<&str> = args.iter().filter_map(|word| word.to_str()).collect();
    let text = match words.as_slice() {
        ["completions", "bash"] => bash(),
        ["completions", "zsh"] => zsh(),
        ["completions", "fish"] => fish(),
        ["man"] => man(),
        ["sample-config"] => sample_config(),
        ["completions" | "man" | "sample-config", "--help" | "-h"] => usage(),
        [name @ ("completions" | "man" | "sample-config"), ..] => {
            let command = COMMANDS.iter().find(|command| command.name == *name)?;
            let usage = format!("Usage: larder {name} {}", command.arguments);
            super::complain(&usage.trim_end());
            return Some(ExitCode::from(2));
        }
        _ => return None,
    };
    let written = std::io::Write::write_all(&mut std::io::stdout(), text.as_bytes());
    Some(if written.is_ok() { ExitCode::SUCCESS } else { ExitCode::from(1) })
}

/// Options that do something here: nobody is to be led to the others.
fn offered() -> impl Iterator<Item = &'static Row> {
    options::all().map(|(_, row)| row).filter(|row| !row.hidden)
}

fn choices(kind: Kind) -> &'static [&'static str] {
    match kind {
        Kind::Bool => &["yes", "no"],
        Kind::Choice(names) | Kind::Words(names) => names,
        _ => &[],
    }
}

fn is_path(row: &Row) -> bool {
    let ends = ["file", "dir", "path", "unixsocket"];
    matches!(row.kind, Kind::Text) && ends.iter().any(|end| row.name.ends_with(end))
}

fn names() -> String {
    COMMANDS.iter().map(|command| command.name).collect::<Vec<_>>().join(" ")
}

fn flag_names(command: &Command) -> String {
    command.flags.iter().map(|(name, _, _)| *name).collect::<Vec<_>>().join(" ")
}

/// Writing into a String cannot fail.
fn add(text: &mut String, arguments: std::fmt::Arguments<'_>) {
    let _ = text.write_fmt(arguments);
}

fn bash() -> String {
    let all: Vec<String> = offered().map(|row| format!("--{}", row.name)).collect();
    let mut text = format!(
        "# Completions of larder for bash.\n\n_larder() {{\n    \
         local word=${{COMP_WORDS[COMP_CWORD]}} before=${{COMP_WORDS[COMP_CWORD-1]}} flags= words=\n    \
         local options=\"{}\"\n    COMPREPLY=()\n    case $before in\n",
        all.join(" ")
    );
    for row in offered().filter(|row| !choices(row.kind).is_empty()) {
        let words = choices(row.kind).join(" ");
        add(&mut text, format_args!("        --{}) words=\"{words}\" ;;\n", row.name));
    }
    text += "    esac\n    if [[ -n $words ]]; then\n        \
             COMPREPLY=($(compgen -W \"$words\" -- \"$word\"))\n        return\n    fi\n    \
             if ((COMP_CWORD == 1)) && [[ $word != -* ]]; then\n";
    add(
        &mut text,
        format_args!(
            "        COMPREPLY=($(compgen -W \"{}\" -- \"$word\") $(compgen -f -- \"$word\"))\n        return\n    fi\n    \
             case ${{COMP_WORDS[1]}} in\n",
            names()
        ),
    );
    for command in COMMANDS {
        let (flags, words) = (flag_names(command), command.words.join(" "));
        let options = if command.takes_options { " $options" } else { "" };
        add(
            &mut text,
            format_args!(
                "        {}) flags=\"{flags}{options} --help\" words=\"{words}\" ;;\n",
                command.name
            ),
        );
    }
    text + "        *) flags=\"$options --help --version\" ;;\n    esac\n    \
            if [[ $word == -* ]]; then\n        COMPREPLY=($(compgen -W \"$flags\" -- \"$word\"))\n    \
            elif [[ -n $words ]]; then\n        COMPREPLY=($(compgen -W \"$words\" -- \"$word\"))\n    \
            else\n        COMPREPLY=($(compgen -f -- \"$word\"))\n    fi\n}\n\
            complete -o filenames -F _larder larder\n"
}

/// Text between single quotes of a shell.
fn quoted(text: &str) -> String {
    text.replace('\'', "'\\''")
}

fn zsh() -> String {
    let mut text = String::from(
        "#compdef larder\n# Completions of larder for zsh.\n\n_larder() {\n    local -a options commands\n    options=(\n",
    );
    // In a specification brackets and colons part its fields.
    let plain = |text: &str| {
        let text = text.replace('\\', "\\\\").replace('[', "\\[").replace(']', "\\]");
        quoted(&text.replace(':', "\\:"))
    };
    for row in offered() {
        let action = match choices(row.kind) {
            [] if is_path(row) => "_files".to_owned(),
            [] => " ".to_owned(),
            words => format!("({})", words.join(" ")),
        };
        let (name, about) = (row.name, plain(row.about));
        add(&mut text, format_args!("        '--{name}[{about}]:value:{action}'\n"));
    }
    text += "    )\n    commands=(\n";
    for command in COMMANDS {
        add(&mut text, format_args!("        '{}:{}'\n", command.name, plain(command.about)));
    }
    text += "    )\n    if ((CURRENT == 2)) && [[ $PREFIX != -* ]]; then\n        \
             _describe command commands\n        _files\n        return\n    fi\n    case $words[2] in\n";
    for command in COMMANDS {
        add(&mut text, format_args!("        {}) _arguments '--help[Explains it]'", command.name));
        for (name, value, about) in command.flags {
            let value = if value.is_empty() { String::new() } else { format!(":{value}: ") };
            add(&mut text, format_args!(" '{name}[{}]{value}'", plain(about)));
        }
        if command.takes_options {
            text += " $options";
        }
        if command.words.is_empty() {
            text += " '*:file:_files' ;;\n";
        } else {
            add(&mut text, format_args!(" '2:word:({})' ;;\n", command.words.join(" ")));
        }
    }
    text + "        *) _arguments $options '*:file:_files' ;;\n    esac\n}\n\n\
            if [[ $funcstack[1] == _larder ]]; then\n    _larder \"$@\"\nelse\n    compdef _larder larder\nfi\n"
}

fn fish() -> String {
    let mut text = String::from("# Completions of larder for fish.\n\n");
    let all = names();
    for command in COMMANDS {
        let (name, about) = (command.name, quoted(command.about));
        add(
            &mut text,
            format_args!("complete -c larder -n __fish_use_subcommand -a {name} -d '{about}'\n"),
        );
        let condition = format!("complete -c larder -n '__fish_seen_subcommand_from {name}'");
        for (flag, value, about) in command.flags {
            let kind = if flag.starts_with("--") { "-l" } else { "-s" };
            let value = if value.is_empty() { "" } else { " -x" };
            let (flag, about) = (flag.trim_start_matches('-'), quoted(about));
            add(&mut text, format_args!("{condition} {kind} {flag}{value} -d '{about}'\n"));
        }
        if !command.words.is_empty() {
            add(&mut text, format_args!("{condition} -f -a '{}'\n", command.words.join(" ")));
        }
    }
    let others: Vec<&str> = COMMANDS
        .iter()
        .filter(|command| !command.takes_options)
        .map(|command| command.name)
        .collect();
    add(&mut text, format_args!("\n# Options of the server; the commands are: {all}.\n"));
    for row in offered() {
        let value = match choices(row.kind) {
            [] if is_path(row) => "-r".to_owned(),
            [] => "-x".to_owned(),
            words => format!("-x -a '{}'", words.join(" ")),
        };
        let (name, about, others) = (row.name, quoted(row.about), others.join(" "));
        add(
            &mut text,
            format_args!(
                "complete -c larder -n 'not __fish_seen_subcommand_from {others}' -l {name} {value} -d '{about}'\n"
            ),
        );
    }
    text
}

/// Text for roff: a backslash and a hyphen have other meanings there, and so has a dot or a quote that begins a line.
fn roff(text: &str) -> String {
    let text = text.replace('\\', "\\e").replace('-', "\\-");
    if text.starts_with(['.', '\'']) { format!("\\&{text}") } else { text }
}

fn man() -> String {
    let version = env!("CARGO_PKG_VERSION");
    let mut text = format!(
        ".TH LARDER 1 \"\" \"Larder {version}\" \"User Commands\"\n.SH NAME\nlarder \\- distributed cache that speaks Redis\n.SH SYNOPSIS\n"
    );
    for command in COMMANDS {
        let (name, arguments) = (roff(command.name), roff(command.arguments));
        let gap = if arguments.is_empty() { "" } else { "\n" };
        add(&mut text, format_args!(".B larder {name}{gap}{arguments}\n.br\n"));
    }
    text += ".B larder\nCONFIG\\-FILE [\\-\\-OPTION VALUE ...]\n.SH COMMANDS\n";
    for command in COMMANDS {
        let (name, about) = (roff(command.name), roff(command.about));
        add(&mut text, format_args!(".TP\n.B {name}\n{about}\n"));
        for (flag, value, about) in command.flags {
            let (flag, about) = (roff(flag), roff(about));
            add(&mut text, format_args!(".RS\n.TP\n.B {flag} {value}\n{about}\n.RE\n"));
        }
    }
    text += ".SH OPTIONS OF THE SERVER\nIn a file, one a line: the name and the value. As arguments: with two hyphens before the name. \
             Later ones win. CONFIG GET and CONFIG SET show and change them while the server runs.\n";
    for (theme, rows) in options::THEMES {
        add(&mut text, format_args!(".SS {}\n", roff(theme)));
        for row in rows.iter().filter(|row| !row.hidden) {
            let (name, takes) = (roff(row.name), roff(&reference::takes(row.kind)));
            let default = if row.default.is_empty() { "empty" } else { row.default };
            let (about, default) = (roff(row.about), roff(default));
            add(
                &mut text,
                format_args!(
                    ".TP\n.B \\-\\-{name}\n{about}{}\nTakes: {takes}. Default: {default}.\n",
                    roff(&limits(row))
                ),
            );
        }
    }
    text + ".SH FILES\n.TP\n.I /etc/larder/larder.conf\nConfiguration of the service.\n.TP\n.I /var/lib/larder\nIts data.\n\
            .SH SEE ALSO\n.BR redis\\-cli (1)\n"
}

/// What an option does not do here, as a sentence after a blank.
fn limits(row: &Row) -> String {
    match row.support {
        Support::Supported => String::new(),
        Support::Harmless(reason) => format!(" Has no effect: {reason}."),
        Support::Later(reason) => format!(" Only the default is accepted: {reason}."),
    }
}

fn sample_config() -> String {
    let mut text = String::from(
        "# Configuration of Larder. Each line that is commented out shows an option with its default;\n\
         # to change it, remove the '#' before it. 'larder check FILE' verifies this file.\n",
    );
    for (theme, rows) in options::THEMES {
        // The reader wants to change something: options without effect would only be in the way.
        let mut rows = rows.iter().filter(|row| !row.hidden && row.support == Support::Supported);
        let Some(first) = rows.next() else { continue };
        add(&mut text, format_args!("\n######## {theme}\n"));
        for row in std::iter::once(first).chain(rows) {
            add(
                &mut text,
                format_args!("\n# {}\n# Takes: {}.\n", row.about, reference::takes(row.kind)),
            );
            let value = if row.default.is_empty() { "\"\"" } else { row.default };
            add(&mut text, format_args!("#{} {value}\n", row.name));
        }
    }
    text
}
