//! The items of a real memcached keep their values, flags and TTLs. They are read back on Larder's memcached port.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use larder_checks::memcached::start_peer;
use larder_checks::servers;
use larder_testing::{Folder, free_port};

use super::Setup;
use super::tool::Tool;

struct Item {
    key: String,
    value: Vec<u8>,
    flags: u32,
    /// 0: none.
    ttl: i64,
}

/// The first item is larger than a piece.
fn item(number: usize) -> Item {
    let len = if number == 1 { 900_000 } else { number % 200 };
    Item {
        key: format!("item:%{number}/é"),
        value: (number..number + len).map(|byte| byte as u8).collect(),
        flags: [0, u32::MAX, number as u32][number % 3],
        ttl: [0, 50_000 + number as i64 % 1000][number % 2],
    }
}

pub fn run(setup: &Setup) -> Result<String> {
    let (folder, port) = (Folder::new("import-memcached"), free_port());
    let source = start_peer(&["-m", "1024"])?;
    let target = servers::start(&setup.server, &["--memcached-port", &port.to_string()])?;
    let (numbers, begun): (Vec<usize>, _) = ((0..setup.keys).collect(), Instant::now());
    let mut link = BufReader::new(TcpStream::connect(("127.0.0.1", source.port))?);
    for batch in numbers.chunks(1000) {
        let request = |Item { key, value, flags, ttl }| {
            [format!("set {key} {flags} {ttl} {}\r\n", value.len()).as_bytes(), &value, b"\r\n"]
                .concat()
        };
        link.get_mut().write_all(
            &batch.iter().flat_map(|number| request(item(*number))).collect::<Vec<_>>(),
        )?;
        for _ in batch {
            ensure!(line(&mut link)? == "STORED", "memcached stores no item");
        }
    }
    for command in ["import", "compare"] {
        let line = format!(
            "{command} memcached://127.0.0.1:{} redis://127.0.0.1:{}",
            source.port, target.port
        );
        Tool::start(&setup.tool, &line, &folder)?.succeed()?;
    }
    let mut link = BufReader::new(TcpStream::connect(("127.0.0.1", port))?);
    for batch in numbers.chunks(1000) {
        let requests: String =
            batch.iter().map(|number| format!("mg {} v f t\r\n", item(*number).key)).collect();
        link.get_mut().write_all(requests.as_bytes())?;
        for Item { key, value, flags, ttl } in batch.iter().map(|number| item(*number)) {
            let head = line(&mut link)?;
            let left = head.strip_prefix(&format!("VA {} f{flags} t", value.len()));
            let left: i64 = left.with_context(|| format!("{key}: {head}"))?.parse()?;
            let range = if ttl == 0 {
                -1..=-1
            } else {
                ttl - begun.elapsed().as_secs() as i64 - 3..=ttl + 2
            };
            let mut found = vec![0; value.len() + 2];
            link.read_exact(&mut found)?;
            ensure!(
                range.contains(&left) && found.starts_with(&value),
                "{key} has another value or TTL: {head}"
            );
        }
    }
    Ok(format!("{} items have their values, flags and TTLs", setup.keys))
}

fn line(link: &mut impl BufRead) -> Result<String> {
    let mut line = String::new();
    link.read_line(&mut line)?;
    Ok(line.trim_end().to_owned())
}
