//! What is generated from the tree of subcommands and the table of options: help, shell completions, the man page and a sample
//! configuration. It must never know how a command works.

use std::io::{self, Write};
use std::process::ExitCode;

use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, Command, ValueHint};
use clap_mangen::Man;
use larder_server::config::{Kind, Row, Support, options, reference};

use crate::topics;

const USAGE: &str = "\
larder server [CONFIG-FILE | -] [--OPTION VALUE ...]
       larder CONFIG-FILE [--OPTION VALUE ...]
       larder COMMAND [ARGUMENT ...]
       larder help [TOPIC]
       larder --version";

/// The end of `larder --help`.
const GUIDE: &str = "\
The server reads the file, then the standard input if '-' is given, then the options. Later ones win.
Options have the names of redis.conf. Without any, the server listens on port 6379 of this host only.

Examples:
  larder up                                  A cluster on this machine, for trying things out
  larder server --port 7000 --maxmemory 1gb  A single server
  larder larder.conf --loglevel verbose      A server with a file, and an option that overrides it
  larder check larder.conf                   A check of that file, without starting a server

Topics of help:
  larder help cluster apply  A subcommand, like larder cluster apply --help
  larder help GETEX          A Redis command
  larder help @string        The Redis commands of an ACL category
  larder help maxmemory      An option

The manual is in the folder docs, and with search at site/index.html. Both are in the archive, and in
/usr/share/doc/larder if you have installed a Debian package.
";

/// The shells that have completions.
#[derive(Clone, Copy, clap::ValueEnum)]
pub enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// Writes a text to the standard output.
pub fn print(text: &[u8]) -> ExitCode {
    if io::stdout().write_all(text).is_ok() { ExitCode::SUCCESS } else { ExitCode::from(1) }
}

/// What `larder --help` prints.
pub fn help(tree: Command) -> String {
    let template = "{usage-heading} {usage}\n\nCommands:\n{subcommands}";
    let commands = tree.override_usage(USAGE).help_template(template).render_help();
    format!("{commands}\n{GUIDE}")
}

/// The script that completes the program's arguments in a shell.
pub fn completions(shell: Shell, tree: Command) -> Vec<u8> {
    let shell = match shell {
        Shell::Bash => clap_complete::Shell::Bash,
        Shell::Zsh => clap_complete::Shell::Zsh,
        Shell::Fish => clap_complete::Shell::Fish,
    };
    let mut tree = with_server_options(tree).args(server_options());
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut tree, "larder", &mut script);
    script
}

/// Adds the server's options to the subcommands that take them.
pub fn with_server_options(tree: Command) -> Command {
    let add = |command: Command| {
        let is_new =
            |option: &Arg| command.get_arguments().all(|own| own.get_long() != option.get_long());
        let options: Vec<Arg> = server_options().filter(is_new).collect();
        command.args(options).arg(Arg::new("CONFIG-FILE").value_hint(ValueHint::FilePath))
    };
    tree.version(env!("CARGO_PKG_VERSION")).mut_subcommand("server", add).mut_subcommand("up", add)
}

/// The options that are not hidden, described for clap. They are never parsed by it.
fn server_options() -> impl Iterator<Item = Arg> {
    let rows =
        options::THEMES.iter().flat_map(|(theme, rows)| rows.iter().map(move |row| (*theme, row)));
    rows.filter(|(_, row)| !row.hidden).map(|(theme, row)| {
        let option = Arg::new(row.name)
            .long(row.name)
            .value_name("VALUE")
            .action(ArgAction::Set)
            .help_heading(theme)
            .help(row.about)
            .long_help(topics::about_option(row))
            .hide_possible_values(true);
        match choices(row.kind) {
            [] if is_path(row) => option.value_hint(ValueHint::AnyPath),
            [] => option,
            words => option.value_parser(PossibleValuesParser::new(words)),
        }
    })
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

/// One page with all subcommands, followed by the server's options.
pub fn man(tree: Command) -> Vec<u8> {
    let mut page = Vec::new();
    // Writing to memory cannot fail.
    let _ = write_man(tree, &mut page);
    page
}

fn write_man(mut tree: Command, page: &mut Vec<u8>) -> io::Result<()> {
    let version = concat!("Larder ", env!("CARGO_PKG_VERSION"));
    writeln!(page, ".TH LARDER 1 \"\" \"{version}\" \"User Commands\"")?;
    tree.build();
    Man::new(tree.clone()).render_name_section(page)?;
    writeln!(page, ".SH SYNOPSIS\n.nf\n{}\n.fi", USAGE.replace("       ", "").replace('-', "\\-"))?;
    for command in tree.get_subcommands() {
        write_subcommand(command, page)?;
    }
    writeln!(
        page,
        ".SH OPTIONS OF THE SERVER\nIn a file, each line has a name and a value. As an argument, the name follows two hyphens. \
         Later options override earlier ones. CONFIG GET and CONFIG SET show and change them while the server runs."
    )?;
    let mut options = Vec::new();
    let server = Command::new("server").disable_help_flag(true).args(server_options());
    Man::new(server).render_options_section(&mut options)?;
    write!(page, "{}", String::from_utf8_lossy(&options).replace(".SH ", ".SS "))?;
    writeln!(
        page,
        ".SH FILES\n.TP\n.I /etc/larder/larder.conf\nThe configuration of the service.\n.TP\n.I /var/lib/larder\nIts data."
    )
}

fn write_subcommand(command: &Command, page: &mut Vec<u8>) -> io::Result<()> {
    let name = command.get_bin_name().unwrap_or(command.get_name());
    let (man, mut parts) = (Man::new(command.clone()), Vec::new());
    man.render_description_section(&mut parts)?;
    man.render_synopsis_section(&mut parts)?;
    man.render_options_section(&mut parts)?;
    if command.get_after_help().is_some() {
        man.render_extra_section(&mut parts)?;
    }
    writeln!(page, ".SH \"{}\"", name.to_uppercase())?;
    for line in String::from_utf8_lossy(&parts).lines() {
        writeln!(page, "{}", if line.starts_with(".SH ") { ".PP" } else { line })?;
    }
    let mut below = command.get_subcommands().filter(|it| it.get_name() != "help");
    below.try_for_each(|command| write_subcommand(command, page))
}

/// A configuration file in which each option is explained and commented out.
pub fn sample_config() -> String {
    let mut text = String::from(
        "# Configuration of Larder. Each line that is commented out shows an option with its default;\n\
         # to change it, remove the '#' before it. 'larder check FILE' verifies this file.\n",
    );
    for (theme, rows) in options::THEMES {
        // The reader wants to change something: options without effect would only be in the way.
        let mut rows = rows
            .iter()
            .filter(|row| !row.hidden && !row.is_internal && row.support == Support::Supported);
        let Some(first) = rows.next() else { continue };
        text += &format!("\n######## {theme}\n");
        for row in std::iter::once(first).chain(rows) {
            text += &format!("\n# {}\n# Takes: {}.\n", row.about, reference::takes(row.kind));
            let value = if row.default.is_empty() { "\"\"" } else { row.default };
            text += &format!("#{} {value}\n", row.name);
        }
    }
    text
}
