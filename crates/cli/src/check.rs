//! `larder check FILE`: verifies an RDB file, a log, a manifest, a configuration or a backup, and with `--fix` cuts the torn tail
//! of a log. Opens the files; what is in them is for `persist`, `admin` and the server's configuration to know.

mod editing;

use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use larder_admin::backup::{Place, manifest};
use larder_admin::restore;
use larder_persist::check::{CheckError, Summary, check};
use larder_server::config::{Config, ProtectedMode, RawConfig, meant, text};
use larder_server::control::table::{catalog, registry};
use larder_server::server::{acl_file, validation};
use larder_server::startup::deletions::Finder;
use larder_server::startup::rehearsal;

use crate::cluster::console;

const BUFFER_BYTES: usize = 256 << 10;
const NOT_FIXED: &str = "nothing was changed: only the torn tail of a log can be cut";
const NO_BIND: &str = "Without 'bind', Larder listens only on loopback, unlike Redis and Valkey. If other machines connect, add 'bind * -::*'";
const SERVICE_FOLDER: &str = "/etc/larder";
/// What `ProtectSystem`, `ProtectHome` and `PrivateTmp` in packaging/larder.service cover.
const CLOSED_TO_SERVICE: [&str; 7] =
    ["/usr", "/boot", "/etc", "/home", "/root", "/tmp", "/var/tmp"];
/// The longest silence of a store.
const STORE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("copy").conflicts_with_all(["fix", "fix_checksums"]).requires("to"))]
pub struct Arguments {
    /// Cut off the incomplete tail of an append-only file
    #[arg(long)]
    fix: bool,
    /// Give an append-only file that you have edited by hand new checksums. That would also hide real damage
    #[arg(long, conflicts_with = "fix")]
    fix_checksums: bool,
    /// Let a server start from an append-only file that lacks its manifest or its end, with the writes that are left
    #[arg(long, conflicts_with_all = ["fix", "fix_checksums", "copy"])]
    accept_loss: bool,
    /// Copy an append-only file without the flush or mass deletion that the check lists at this offset; may be repeated
    #[arg(long, value_name = "OFFSET", group = "copy")]
    without: Vec<String>,
    /// Copy a damaged append-only file up to the damage. The copy lacks all later writes
    #[arg(long, group = "copy")]
    until_damage: bool,
    /// The new data folder for either copy
    #[arg(long, value_name = "FOLDER", requires = "copy")]
    to: Option<PathBuf>,
    /// The configuration is for another machine: do not look for its files, folders and addresses
    #[arg(long)]
    elsewhere: bool,
    /// The file to verify; or a backup, as a folder or s3://BUCKET/PATH
    file: PathBuf,
}

/// Verifies the file, and says where it breaks.
pub fn run(arguments: &Arguments) -> ExitCode {
    let path = &arguments.file;
    let is_other = backup_folder(path).is_some() || is_configuration(path);
    if is_other && (arguments.fix_checksums || arguments.accept_loss || arguments.to.is_some()) {
        return crate::finish(Err(format!(
            "{} is no append-only file. Name its manifest, such as appendonlydir/appendonly.aof.manifest.",
            path.display()
        )));
    }
    if let Some(folder) = backup_folder(path) {
        return verify_backup(folder, arguments.fix);
    }
    if is_other {
        return verify_configuration(path, arguments.elsewhere);
    }
    let say = |text: String| console::say(&text);
    if arguments.fix_checksums {
        return crate::finish(editing::fix_checksums(path).map(say));
    }
    if arguments.accept_loss {
        // A manifest cannot make up for a damaged or missing file, so the usual check follows.
        let accepted = editing::accept_loss(path);
        if accepted.is_err() || verify(path, &mut Finder::default()).is_ok() {
            return crate::finish(accepted.map(say));
        }
    }
    let mut finder = Finder::default();
    let (verified, deletions) = (verify(path, &mut finder), finder.found());
    // The copy of a running server's AOF may end in the middle of a command.
    let is_usable = verified
        .as_ref()
        .err()
        .is_none_or(|error| error.cut().is_some() || matches!(error, CheckError::Shortened(_)));
    let is_damaged = verified.as_ref().is_err_and(CheckError::is_damaged_log);
    match &arguments.to {
        Some(to) if arguments.until_damage && (is_usable || is_damaged) => {
            return crate::finish(editing::until_damage(path, to).map(say));
        }
        Some(to) if is_usable => {
            let copied = editing::without(path, &deletions, &arguments.without, to);
            return crate::finish(copied.map(say));
        }
        _ => {}
    }
    let listing = editing::listing(path, &deletions);
    match verified {
        Ok(summary) => {
            say(format!("{}: sound. {}{listing}", path.display(), words(&summary)));
            ExitCode::SUCCESS
        }
        Err(error) => {
            crate::complain(&format!(
                "{}: {error}{}",
                path.display(),
                if is_usable { &listing } else { "" }
            ));
            refused(path, &error, arguments.fix)
        }
    }
}

fn verify(path: &Path, finder: &mut Finder) -> Result<Summary, CheckError> {
    let open =
        |path: &Path| File::open(path).map(|file| BufReader::with_capacity(BUFFER_BYTES, file));
    let source = open(path)?;
    // A manifest may name an empty log; by itself such a file is what a full disk leaves.
    if source.get_ref().metadata()?.len() == 0 {
        return Err(io::Error::other("the file is empty: there are no data in it").into());
    }
    rehearsal::with(crate::memory_probe(), finder, |rehearsal| {
        check(source, &mut |name| open(&beside(path, name)), rehearsal)
    })
}

/// The folder or URL of the backup that a path stands for, if it does.
fn backup_folder(path: &Path) -> Option<&Path> {
    if path.is_dir() {
        Some(path)
    } else if path.ends_with(manifest::FILE_NAME) {
        path.parent().filter(|folder| !folder.as_os_str().is_empty()).or(Some(Path::new(".")))
    } else {
        Place::is_url(path).then_some(path)
    }
}

fn verify_backup(folder: &Path, fix: bool) -> ExitCode {
    let mut operator = console::operator(false);
    let verified = Place::parse(folder, STORE_TIMEOUT).and_then(|place| {
        restore::verify(&place, &mut |text| operator.progress(text)).map_err(|failure| {
            let failure = failure.or_advise("Name a sound backup, or a single file.");
            format!("{failure}\n{}", failure.advice())
        })
    });
    drop(operator);
    match verified {
        Ok(report) => {
            console::say(&report);
            ExitCode::SUCCESS
        }
        Err(reason) => {
            eprintln!("{}", console::printable(&reason));
            if fix {
                eprintln!("{NOT_FIXED}");
            }
            ExitCode::from(1)
        }
    }
}

/// Whether it is a redis.conf, by its name or by its first line that is no comment.
fn is_configuration(path: &Path) -> bool {
    const HEAD_BYTES: u64 = 64 << 10;
    let mut head = Vec::new();
    let read = File::open(path).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head));
    if read.is_err() {
        return false;
    }
    let is_text = |line: &&[u8]| !line.is_empty() && !line.starts_with(b"#");
    let text = text::decode(&head).unwrap_or_default();
    let first = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).find(is_text);
    let name = first.and_then(|line| line.split(u8::is_ascii_whitespace).next());
    let name = name.and_then(|name| std::str::from_utf8(name).ok());
    path.extension().is_some_and(|end| end == "conf") || name.is_some_and(meant::is_directive)
}

fn verify_configuration(path: &Path, is_elsewhere: bool) -> ExitCode {
    match notices_of(path, is_elsewhere) {
        Ok(notices) => {
            let sound =
                format!("{}: sound. A configuration that Larder starts with", path.display());
            // The reader may be `head`, which closes the pipe early.
            let _ = writeln!(io::stdout(), "{}", [vec![sound], notices].concat().join("\n"));
            ExitCode::SUCCESS
        }
        Err(reason) => {
            eprintln!("{reason}");
            ExitCode::from(1)
        }
    }
}

/// What a server would log about a configuration, or why it would not start.
fn notices_of(path: &Path, is_elsewhere: bool) -> Result<Vec<String>, String> {
    let raw = RawConfig::from_file(path).map_err(|error| error.to_string())?;
    let (config, mut all) = validation::parse(&raw, &registry(&[]), catalog())?;
    validation::check_options(&config)?;
    let mut notices = [raw.notices(), config.notices()].concat();
    let is_for_other_machines = !config.requirepass.is_empty()
        || config.aclfile.is_some()
        || config.protected_mode != ProtectedMode::Yes;
    let is_bind = |line: &str| {
        line.split_whitespace().next().is_some_and(|it| it.eq_ignore_ascii_case("bind"))
    };
    // Valkey's CONFIG REWRITE drops the line if it names all addresses, which is the default there.
    if is_for_other_machines && !raw.text().lines().any(is_bind) {
        notices.push(NO_BIND.to_owned());
    }
    if is_elsewhere {
        notices.push("Its files, folders and addresses were not checked".to_owned());
    } else {
        let dir = Path::new(&config.dir);
        all = validation::check_machine(&config, dir)
            .and_then(|()| validation::users(catalog(), &config, dir, all))
            .map_err(|reason| {
                format!("{reason}\nIf the configuration is for another machine, add --elsewhere.")
            })?;
    }
    notices.extend(acl_file::overridden_password(&config, &all));
    if std::path::absolute(path).is_ok_and(|path| path.starts_with(SERVICE_FOLDER)) {
        notices.extend(closed_to_service(&config));
    }
    Ok(notices)
}

/// The files that the packaged unit would keep the server from writing, whatever their permissions.
fn closed_to_service(config: &Config) -> impl Iterator<Item = String> {
    let written = [
        ("dir", Some(&config.dir)),
        ("logfile", config.logfile.as_ref()),
        ("unixsocket", config.unixsocket.as_ref()),
    ];
    written.into_iter().filter_map(|(option, path)| {
        let path = path.filter(|path| !Path::new(path).starts_with(SERVICE_FOLDER))?;
        let folder = CLOSED_TO_SERVICE.iter().find(|folder| Path::new(path).starts_with(folder))?;
        Some(format!(
            "Warning: larder.service hides or protects {folder}, so '{option} {path}' does not work there. Choose a folder in /var, /srv or /run/larder"
        ))
    })
}

fn beside(path: &Path, name: &[u8]) -> PathBuf {
    path.with_file_name(std::ffi::OsStr::from_bytes(name))
}

/// Cuts a torn tail if that is wanted and is all that is wrong; else says so.
fn refused(path: &Path, error: &CheckError, fix: bool) -> ExitCode {
    let Some((name, len)) = error.cut() else {
        if fix {
            eprintln!("{NOT_FIXED}");
        }
        let has_no_manifest = !path.exists() && editing::manifest_of_parts(path).is_some();
        if has_no_manifest || matches!(error, CheckError::Shortened(_)) {
            eprintln!(
                "Copy the whole folder again, or restore a backup. To go on with what is there: `larder check {} --accept-loss`",
                path.display()
            );
        }
        if error.is_damaged_log() {
            eprintln!(
                "Restore a backup, or keep only the writes before the damage: `larder check {} --until-damage --to NEW_FOLDER`",
                path.display()
            );
        }
        return ExitCode::from(1);
    };
    let torn = name.map_or_else(|| path.to_path_buf(), |name| beside(path, name.as_bytes()));
    if !fix {
        eprintln!(
            "the tail of a log is torn: `larder check --fix` cuts {} to {len} bytes",
            torn.display()
        );
        return ExitCode::from(1);
    }
    match cut(&torn, len) {
        Ok(lost) => {
            println!("{}: cut to {len} bytes, {lost} bytes less", torn.display());
            // The manifest may record the length that the file had.
            crate::finish(name.map_or(Ok(()), |_| editing::accept_loss(path).map(drop)))
        }
        Err(error) => {
            eprintln!("{}: {error}", torn.display());
            ExitCode::from(1)
        }
    }
}

fn cut(path: &Path, len: u64) -> io::Result<u64> {
    let file = OpenOptions::new().write(true).open(path)?;
    let before = file.metadata()?.len();
    file.set_len(len)?;
    file.sync_all()?;
    Ok(before.saturating_sub(len))
}

fn words(summary: &Summary) -> String {
    let mut words = Vec::new();
    if let Some(version) = summary.version {
        let checksum = if summary.checksum { "right checksum" } else { "no checksum" };
        words.push(format!(
            "RDB version {} ({checksum}), {} keys, {} of them with deadlines",
            version.number(),
            summary.keys,
            summary.volatile
        ));
    }
    for (count, what) in [
        (summary.empty, "empty keys that loading drops"),
        (summary.functions, "libraries of functions"),
        (summary.commands, "logged commands"),
        (summary.verified, "right checksums in the log"),
        (summary.files, "files"),
    ] {
        if count > 0 {
            words.push(format!("{count} {what}"));
        }
    }
    words.push(format!("{} bytes", summary.bytes));
    words.join(", ")
}
