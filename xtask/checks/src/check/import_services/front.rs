//! A proxy on loopback that makes a Valkey answer as a service does.

use std::io::{BufRead, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use larder_net::{Listener, ReadOutcome, Stream, TlsConfig, Until};
use larder_protocol::response;
use larder_testing::{Client, PATIENCE};

use super::services::Service;

const NAP: Duration = Duration::from_millis(10);
/// After these the server sends without being asked, so the proxy only passes bytes on.
const STREAMING: [&str; 3] = ["PSYNC", "PSUBSCRIBE", "CLIENT TRACKING"];

/// The port of a Valkey, and that of its proxy.
#[derive(Clone, Copy)]
pub struct Ports {
    pub back: u16,
    pub front: u16,
}

/// The proxies of all nodes. They stop accepting when this is dropped.
pub struct Fronts(Arc<AtomicBool>);

#[derive(Clone)]
struct Front {
    service: &'static Service,
    own: Ports,
    all: Vec<Ports>,
}

impl Fronts {
    pub fn start(
        service: &'static Service,
        all: &[Ports],
        tls: Option<&TlsConfig>,
    ) -> Result<Fronts> {
        let fronts = Fronts(Arc::default());
        for own in all {
            let mut listener = Listener::tcp("127.0.0.1", own.front, 128)?;
            tls.into_iter().for_each(|tls| listener.set_tls(tls.clone()));
            let (front, has_ended) =
                (Front { service, own: *own, all: all.to_vec() }, Arc::clone(&fronts.0));
            std::thread::spawn(move || {
                while !has_ended.load(Ordering::Relaxed) {
                    match (listener.accept(), front.clone()) {
                        (Ok(stream), front) => {
                            drop(std::thread::spawn(move || front.serve(&stream)))
                        }
                        (Err(_), _) => std::thread::sleep(NAP),
                    }
                }
            });
        }
        Ok(fronts)
    }
}

impl Drop for Fronts {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Front {
    fn serve(&self, near: &Stream) -> Result<()> {
        let (mut far, mut input) = (Client::try_to(self.own.back)?, Vec::new());
        loop {
            let Some((request, len)) = response::parse(&input)? else {
                receive(near, &mut input)?;
                continue;
            };
            let words =
                request.as_array().context("no command")?.iter().filter_map(|word| word.as_bytes());
            let line = String::from_utf8_lossy(&words.collect::<Vec<_>>().join(&b' '))
                .to_uppercase()
                + " ";
            let is = |start: &str| line.starts_with(&format!("{start} "));
            let refusals =
                self.service.refused.split(',').map(|start| (start, self.service.refusal));
            let mut frame = Vec::new();
            if let Some((_, error)) =
                refusals.chain(self.service.errors.iter().copied()).find(|(start, _)| is(start))
            {
                write!(frame, "-{error}\r\n")?;
            } else if STREAMING.into_iter().any(is) {
                return relay(near, far, input);
            } else {
                far.try_send_bytes(&input[..len])?;
                let reply = far.try_read_frame(&mut frame)?;
                let changed = match reply.as_bytes().filter(|_| frame.starts_with(b"$")) {
                    Some(_) if is("INFO") => Some(self.info(&reply.text()).into_bytes()),
                    Some(_) if is("CLUSTER NODES") => Some(self.nodes(reply.text()).into_bytes()),
                    Some([_, rest @ ..]) if is("DUMP") && self.service.has_own_dumps => {
                        Some([&[31], rest].concat())
                    }
                    _ => None,
                };
                if let Some(bytes) = changed {
                    frame = [format!("${}\r\n", bytes.len()).as_bytes(), &bytes, b"\r\n"].concat();
                }
            }
            input.drain(..len);
            near.write_all(&frame, PATIENCE)?;
        }
    }

    fn info(&self, text: &str) -> String {
        let Service { sections, fields, .. } = self.service;
        let (mut lines, mut is_shown) = (Vec::new(), true);
        for line in text.lines() {
            if let Some(section) = line.strip_prefix("# ") {
                is_shown = sections.is_empty() || sections.contains(&section);
            }
            let is_replaced = fields
                .iter()
                .chain(&["valkey_version:"])
                .any(|field| field.split(':').next() == line.split(':').next());
            lines.extend((is_shown && !is_replaced).then_some(line));
            lines.extend(fields.iter().filter(|field| line == "# Server" && !field.ends_with(':')));
        }
        lines.join("\r\n").replace("PORT", &self.own.front.to_string())
    }

    fn nodes(&self, text: String) -> String {
        self.all.iter().fold(text, |text, Ports { back, front }| {
            text.replace(&format!(" 127.0.0.1:{back}@"), &format!(" :{back}@"))
                .replace(&format!(" :{back}@"), &format!(" {}:{front}@", self.service.host))
        })
    }
}

fn receive(near: &Stream, input: &mut Vec<u8>) -> Result<()> {
    let mut buffer = [0; 4096];
    match near.read(&mut buffer) {
        ReadOutcome::Bytes(count) => input.extend(&buffer[..count]),
        ReadOutcome::WouldBlock => near.wait(Until::Readable, PATIENCE),
        ReadOutcome::Closed | ReadOutcome::Failed(_) => bail!("the tool has left"),
    }
    Ok(())
}

fn relay(near: &Stream, mut far: Client, mut input: Vec<u8>) -> Result<()> {
    let mut socket = far.socket().try_clone()?;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while let Ok(bytes @ [_, ..]) = far.fill_buf()
                && near.write_all(bytes, PATIENCE).is_ok()
            {
                let len = bytes.len();
                far.consume(len);
            }
            near.shutdown();
        });
        while socket.write_all(&std::mem::take(&mut input)).is_ok()
            && receive(near, &mut input).is_ok()
        {}
        Ok(socket.shutdown(std::net::Shutdown::Both)?)
    })
}
