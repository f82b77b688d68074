//! `larder why`: its arguments and its output. The crate `admin` asks the nodes and joins their answers.

use std::ffi::OsString;

use larder_admin::keys::readings;
use larder_admin::why::{self, Finding, Question};
use larder_admin::{Address, Error, Pool};

use crate::cluster::console::say;
use crate::login::{self, Login};

#[derive(clap::Args)]
#[command(
    after_help = "It asks all nodes. Users are named only with the right to ACL USERS, and clients only with the right to CLIENT LIST.\n\
    Exit status: 0 with an answer, even if a part of it is unknown, 1 if the question fails, 2 for wrong arguments."
)]
pub struct Arguments {
    /// The key's full name, with any prefix that the application adds
    #[arg(value_name = "KEY")]
    name: OsString,
    /// The server, or any node of a cluster, as HOST:PORT or a redis:// URL; a running larder up replaces the default
    #[arg(default_value = "127.0.0.1:6379")]
    address: Address,
    /// The key's database [default: all that the user may read]
    #[arg(short = 'n', long, value_name = "NUMBER")]
    db: Option<u8>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    login: Login,
}

/// Asks and prints.
pub fn run(arguments: &Arguments) -> Result<(), String> {
    let finding = ask(arguments).inspect_err(|reason| {
        if arguments.json {
            say(&format!("{:#}", serde_json::json!({ "error": reason })));
        }
    })?;
    say(&match arguments.json {
        true => format!("{:#}", serde_json::json!(finding)),
        false => finding.lines.join("\n"),
    });
    Ok(())
}

fn ask(arguments: &Arguments) -> Result<Finding, String> {
    let mut pool = Pool::new(arguments.login.access()?, why::NODE_TIME);
    pool.observe();
    let nodes = why::nodes(&mut pool, &arguments.address);
    let names = &readings(arguments.name.as_encoded_bytes());
    let databases: &Vec<u8> = &arguments.db.map_or_else(|| (0..=u8::MAX).collect(), |db| vec![db]);
    let found = nodes.and_then(|nodes| why::ask(&mut pool, &nodes, &Question { names, databases }));
    found.map_err(|error: Error| {
        let hint = match error.has_code("NOPERM") {
            true => {
                "; the user needs +keyhistory, and the right to read the key or +keyhistory|any"
            }
            false => login::hint(&error, pool.access()),
        };
        format!("Can't ask about the key at {error}{hint}").replace(char::is_control, "?")
    })
}
