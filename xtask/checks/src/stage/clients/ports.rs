//! Clients of the reader port and of the Sentinel port. Both may get old answers during an event, but not after it.

use anyhow::{Context, Result, ensure};
use larder_testing::{Client, Reply};

use super::super::app::{App, is_refusal};
use super::super::ledger::Promise;
use super::super::shared::{HOME, Port, TAGS};
use super::Workload;

/// Writes values, and reads them on the reader port. A value begins with its key.
#[derive(Default)]
pub struct Reader {
    writes: u64,
    wire: Option<Client>,
}

fn key_of(tag: &str) -> String {
    format!("l:{tag}reader")
}

impl Reader {
    fn read_and_write(&mut self, app: &mut App<'_>, key: &str) -> Result<Vec<Reply>> {
        let node = app.entry(HOME);
        let mut wire = self.wire.take().map_or_else(|| app.connect_to(node, Port::Reader), Ok)?;
        let replies =
            wire.try_pipeline_any([format!("GET {key}"), format!("SET {key} forbidden")])?;
        self.wire = Some(wire).filter(|_| replies[0].as_error().is_none());
        Ok(replies)
    }
}

impl Workload for Reader {
    fn step(&mut self, app: &mut App<'_>) {
        let key = key_of(app.tag());
        self.writes += 1;
        // The audit compares the copies, whether or not this write arrives.
        let _ = app.run(HOME, &key, &format!("SET {key} {key}:{}", self.writes));
        let Ok(replies) = self.read_and_write(app, &key) else { return };
        let is_refused = |reply: &Reply| reply.as_error().is_some_and(is_refusal);
        let (read, write) = (&replies[0], &replies[1]);
        if !(is_refused(write) && (read.is_nil() || read.starts_with(&key) || is_refused(read))) {
            app.stage.report("reader-is-wrong", format!("GET and SET of {key}: {read}, {write}"));
        }
    }

    fn rest(&mut self, _: &mut App<'_>) {
        self.wire = None;
    }

    fn audit(&mut self, app: &mut App<'_>, _: &Promise) -> Result<()> {
        let nodes = app.stage.state().sites[HOME].entries.clone();
        let line = format!("MGET {}", TAGS.map(key_of).join(" "));
        nodes.into_iter().try_for_each(|node| {
            app.stage.eventually("reader-stays-stale", || {
                let current = app.connect_to(node, Port::Forwarding)?.try_ask(&line)?;
                let read = app.connect_to(node, Port::Reader)?.try_ask(&line)?;
                ensure!(read == current, "node {node} reads {read} in place of {current}");
                Ok(())
            })
        })
    }
}

/// Asks for the primary, and reads from it.
#[derive(Default)]
pub struct Sentinel;

/// The node whose forwarding port a node names.
fn named_by(app: &App<'_>, node: u16) -> Result<u16> {
    let mut wire = app.connect_to(node, Port::Sentinel)?;
    let address = wire.try_ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")?.texts();
    let port: u16 =
        address.get(1).with_context(|| format!("node {node} names no primary"))?.parse()?;
    Ok(port - Port::Forwarding.of(0))
}

impl Workload for Sentinel {
    fn step(&mut self, app: &mut App<'_>) {
        let (node, key) = (app.entry(HOME), key_of(app.tag()));
        let wire =
            named_by(app, node).and_then(|primary| app.connect_to(primary, Port::Forwarding));
        app.served += u64::from(wire.is_ok_and(|mut wire| wire.try_ask(["GET", &key]).is_ok()));
    }

    fn audit(&mut self, app: &mut App<'_>, _: &Promise) -> Result<()> {
        let nodes = app.stage.state().sites[HOME].entries.clone();
        nodes.into_iter().try_for_each(|node| {
            app.stage.eventually("sentinel-is-wrong", || {
                // The empty key is in slot 0, and any other node than its owner redirects.
                app.stage.admin(named_by(app, node)?)?.try_ask(["EXISTS", ""])?;
                Ok(())
            })
        })
    }
}
