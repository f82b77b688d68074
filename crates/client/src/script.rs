//! Lua scripts, known to servers by their hash.

use std::time::Duration;

use sha1::{Digest, Sha1};

use crate::client::Client;
use crate::command::{Command, ToArg, cmd};
use crate::error::Result;
use crate::value::{FromValue, Value};

/// A Lua script. It is sent by its hash; a server that does not know it yet gets the text.
///
/// ```no_run
/// # async fn example(client: larder_client::Client) -> larder_client::Result<()> {
/// use larder_client::Script;
/// let script = Script::new("return redis.call('INCRBY', KEYS[1], ARGV[1])");
/// let sum: i64 = script.run(&client, &["counter"], &[5]).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Script {
    text: String,
    hash: String,
}

impl Script {
    /// A script from its text.
    #[must_use]
    pub fn new(text: &str) -> Self {
        let hash = hex::encode(Sha1::digest(text.as_bytes()));
        Self { text: text.to_owned(), hash }
    }

    /// Runs the script. The keys must share a slot.
    pub async fn run<T: FromValue>(
        &self,
        client: &Client,
        keys: &[impl ToArg],
        args: &[impl ToArg],
    ) -> Result<T> {
        self.run_within(client, keys, args, client.inner.config.timeout).await
    }

    /// As [`Script::run`], with a timeout of its own.
    pub(crate) async fn run_within<T: FromValue>(
        &self,
        client: &Client,
        keys: &[impl ToArg],
        args: &[impl ToArg],
        timeout: Duration,
    ) -> Result<T> {
        let command = |name: &str, script: &str| -> Command {
            let head = cmd(name).timeout(timeout).arg(script).arg(keys.len());
            keys.iter().fold(head, |command, key| command.key(key)).args(args)
        };
        let known: Result<Value> = client.query(command("EVALSHA", &self.hash)).await;
        match known {
            Err(error) if error.has_code("NOSCRIPT") => {
                client.query(command("EVAL", &self.text)).await
            }
            outcome => outcome?.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_those_of_the_server() {
        assert_eq!(Script::new("return 1").hash, "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
    }
}
