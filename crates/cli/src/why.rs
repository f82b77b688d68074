//! `larder why`: its arguments and its output. The crate `admin` asks the nodes and joins their answers.

use std::ffi::OsString;

use larder_admin::why::{self, Explanation};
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
    /// The key's database
    #[arg(short = 'n', long, value_name = "NUMBER", default_value_t = 0)]
    db: u8,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    login: Login,
}

/// Asks and prints.
pub fn run(arguments: &Arguments) -> Result<(), String> {
    let explanation = ask(arguments).inspect_err(|reason| {
        if arguments.json {
            say(&format!("{:#}", serde_json::json!({ "error": reason })));
        }
    })?;
    say(&match arguments.json {
        true => format!("{:#}", serde_json::json!(explanation)),
        false => explanation.sentences.join("\n"),
    });
    Ok(())
}

fn ask(arguments: &Arguments) -> Result<Explanation, String> {
    let mut pool = Pool::new(arguments.login.access()?, why::NODE_TIME);
    let nodes = why::nodes(&mut pool, &arguments.address);
    let key = arguments.name.as_encoded_bytes();
    let found = nodes.and_then(|nodes| why::explain(&mut pool, &nodes, arguments.db, key));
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
