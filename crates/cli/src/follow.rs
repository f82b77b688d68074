//! `larder follow`: its arguments, and the loop that begins again whenever the database is lost. The crate `follow` has the rules.

mod cache;
pub mod embedded;
mod fault;
mod postgres;
mod report;
mod session;
mod setup;
mod url;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use larder_admin::{Access, Address};
use larder_follow::names;
use larder_marks::request::SOURCE_BYTES_MAX;
use signal_hook::consts::{SIGINT, SIGTERM};

use self::cache::Cache;
use self::fault::{Fault, Log};
use self::url::DatabaseUrl;
use crate::cluster::console::say;
use crate::login::{self, Login};

const DEFAULT_PUBLICATION: &str = "larder";

#[derive(clap::Args)]
#[command(
    after_help = "The database's password comes from --password-file, the URL or the environment variable PGPASSWORD. The options under Login are for Larder.\n\
    The URL takes the parameters sslmode, sslrootcert, sslcert, sslkey, host and port. Unless the database is on this machine, sslmode is verify-full by default.\n\
    It waits for a server that is down. Exit status: 1 if a login, a right or a setting is wrong at its start, 2 for wrong arguments."
)]
pub struct Arguments {
    /// The database's primary, as postgres://USER@HOST:PORT/DATABASE
    #[arg(value_name = "URL")]
    database: String,
    /// The server, or any node of a cluster, as HOST:PORT or a redis:// URL; a running larder up replaces the default
    #[arg(default_value = "127.0.0.1:6379")]
    address: Address,
    /// The publication that lists the tables to follow
    #[arg(long, value_name = "NAME", default_value = DEFAULT_PUBLICATION)]
    publication: String,
    /// The name of the database in tags, after pg/ [default: its name in PostgreSQL]
    #[arg(long)]
    name: Option<String>,
    /// The Larder database that holds the entries
    #[arg(short = 'n', long, value_name = "NUMBER", default_value_t = 0)]
    db: u8,
    /// A file with the database's password, which is read for each connection
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Keep trying if a login, a right or a setting is wrong at the start, as it does later
    #[arg(long)]
    keep_trying: bool,
    /// Print the SQL that prepares the database, and connect to nothing
    #[arg(long)]
    print_setup: bool,
    /// Show which tables and columns have cost most entries, with the cure for each, and exit
    #[arg(long, conflicts_with = "print_setup")]
    report: bool,
    #[command(flatten)]
    login: Login,
}

/// What is followed.
struct Subject {
    url: DatabaseUrl,
    publication: String,
    /// Such as `pg/shop`.
    source: String,
}

impl Subject {
    fn new(url_text: &str, name: Option<&str>, publication: &str) -> Result<Subject, String> {
        let url = DatabaseUrl::parse(url_text)?;
        if url.has_password() {
            login::hide_argument(url_text);
        }
        let source = names::source(name.unwrap_or(&url.database));
        if source.len() > SOURCE_BYTES_MAX || name == Some("") {
            return Err(
                "The name in tags must have 1 to 125 bytes. Choose one with --name".to_owned()
            );
        }
        Ok(Subject { url, publication: publication.to_owned(), source })
    }
}

/// Follows the database until a signal ends the process, or prints the setup or the report.
pub fn run(arguments: &Arguments) -> Result<(), String> {
    let mut subject =
        Subject::new(&arguments.database, arguments.name.as_deref(), &arguments.publication)?;
    subject.url.password_file.clone_from(&arguments.password_file);
    if arguments.print_setup {
        say(&setup::script(&subject));
        return Ok(());
    }
    let (access, login) = (arguments.login.access()?, arguments.login.clone());
    let access = Box::new(move || Ok(Access { tls: login.read_tls()?, ..access.clone() }));
    let mut cache =
        Cache::new(vec![arguments.address.clone()], access, arguments.db, &subject.source);
    if arguments.report {
        return report::make(&subject, &mut cache).map(|it| say(&it)).map_err(|it| it.text);
    }
    // The first process of a container ignores signals without a handler. The database drops the slot with the connection.
    for signal in [SIGINT, SIGTERM] {
        let always = Arc::new(AtomicBool::new(true));
        signal_hook::flag::register_conditional_shutdown(signal, 0, always)
            .map_err(|it| it.to_string())?;
    }
    Err(follow(&subject, &mut cache, &mut Log::new(arguments.keep_trying)).text)
}

/// Returns only if a fault is fatal. A follower that has once worked keeps trying, whatever fails.
fn follow(subject: &Subject, cache: &mut Cache, log: &mut Log) -> Fault {
    loop {
        let Err(fault) = session::run(subject, cache, log);
        if log.is_fatal(&fault) {
            return fault;
        }
        log.trouble(&fault);
        std::thread::sleep(fault.pause());
    }
}
