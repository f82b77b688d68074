//! The two modes of `larder cli` for many keys: `--scan` lists them, and `--pipe` loads them. Neither holds more than one batch
//! in memory.

use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use larder_admin::{Address, Cause, Connection, Value};
use larder_commands::rules::Merge;
use larder_protocol::encode::encode_command;

use super::arguments::Arguments;
use super::cluster::Reach;
use super::session::Stop;
use super::{Console, REFUSED};

const BATCH_BYTES: usize = 64 << 10;

/// Prints the keys of the server or the cluster, and returns the exit status.
pub fn scan(console: &mut Console, arguments: &Arguments) -> Result<u8, Stop> {
    for shard in console.session.shards()? {
        scan_shard(console, &shard, arguments)?;
    }
    console.warn_of_one_shard(Reach::AllShards(Merge::Elements));
    Ok(0)
}

fn scan_shard(console: &mut Console, shard: &Address, arguments: &Arguments) -> Result<(), Stop> {
    let mut options = Vec::new();
    options.extend(
        arguments.pattern.iter().flat_map(|it| [b"MATCH".to_vec(), it.as_bytes().to_vec()]),
    );
    options
        .extend(arguments.count.iter().flat_map(|it| [b"COUNT".to_vec(), it.to_string().into()]));
    let mut cursor = b"0".to_vec();
    loop {
        let connection = console.session.connection_to(shard)?;
        let reply = connection.call(&[&[b"SCAN".to_vec(), cursor][..], &options].concat())?;
        let Some([Value::Bulk(next), Value::Array(keys)]) = reply.as_array() else {
            return Err(connection
                .error(Cause::Unexpected("it is no cursor with keys".into()))
                .into());
        };
        let text: Vec<u8> =
            keys.iter().flat_map(|key| console.printer.render(key, false)).collect();
        super::print(&text).map_err(Stop::Output)?;
        if next == b"0" {
            return Ok(());
        }
        cursor = next.clone();
        std::thread::sleep(arguments.interval.unwrap_or_default());
    }
}

/// Sends the standard input, and returns the exit status. The input is not parsed, so the number of its commands is not known: the
/// echo of a random word marks the last reply.
pub fn pipe(console: &mut Console, arguments: &Arguments) -> Result<u8, Stop> {
    // A closed output must neither stop a load nor hide its exit status.
    let say = |text: &str| drop(super::print(text.as_bytes()));
    // Scripts compare the output of redis-cli, which reports its progress.
    let progress = |text| say(if arguments.as_redis_cli { text } else { "" });
    let mark = crate::profile::random_secret().map_err(Stop::Input)?;
    let connection = console.session.own_connection()?;
    let limit = Some(arguments.pipe_timeout).filter(|it| !it.is_zero());
    connection.set_timeout(limit.unwrap_or(Duration::MAX));
    let mut tally = Tally::default();
    let result = send_input(connection, &mut tally).and_then(|()| {
        // The line break ends a last inline command that lacks one.
        let mut last = b"\r\n".to_vec();
        encode_command(&mut last, &["ECHO", &mark]);
        connection.write(&last)?;
        progress("All data transferred. Waiting for the last reply...\n");
        loop {
            match connection.receive()? {
                Value::Bulk(text) if text == mark.as_bytes() => break,
                reply => tally.count(&reply),
            }
        }
        progress("Last reply received from server.\n");
        Ok(())
    });
    say(&format!("errors: {}, replies: {}\n", tally.errors, tally.replies));
    result.map(|()| if tally.errors == 0 { 0 } else { REFUSED })
}

fn send_input(connection: &mut Connection, tally: &mut Tally) -> Result<(), Stop> {
    let mut batch = vec![0; BATCH_BYTES];
    loop {
        match io::stdin().read(&mut batch) {
            Ok(0) => return Ok(()),
            Ok(count) => connection.write(batch.get(..count).unwrap_or_default())?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => {
                return Err(Stop::Input(format!("Can't read the standard input: {error}")));
            }
        }
        while connection.has_input(Duration::ZERO)? {
            tally.count(&connection.receive()?);
        }
    }
}

#[derive(Default)]
struct Tally {
    replies: u64,
    errors: u64,
}

impl Tally {
    fn count(&mut self, reply: &Value) {
        self.replies += 1;
        if let Some(text) = reply.as_bytes().filter(|_| reply.is_error()) {
            self.errors += 1;
            let _ = io::stderr().write_all(&[text, b"\n"].concat());
        }
    }
}
