//! `larder import` from a scratch server into the home site, with a switch of clients. The round's own clients go on writing
//! keys that the import has not selected.

use std::process::Command;
use std::sync::Arc;

use anyhow::{Result, ensure};
use larder_testing::{Folder, Setup};

use super::super::app::App;
use super::super::features::{FULL, MAXMEMORY, REGIONS, TLS, USERS};
use super::super::shared::{ABROAD, HOME, PASSWORD, Port, TAGS};
use super::super::world::World;
use crate::check::import::tool::Tool;

/// So large that it is written in pieces.
const LARGE: &str = "s:{a}imported-large";
const LARGE_BYTES: i64 = 600_000;

pub fn switch_clients(world: &mut World) -> Result<()> {
    world.heal()?;
    // An import stops when its target is full, and advises more memory.
    let is_full = world.features.has_any(FULL);
    if is_full {
        world.set_maxmemory("0")?;
    }
    let mut keys: Vec<String> =
        TAGS.iter().flat_map(|tag| ["s", "l"].map(|it| format!("{it}:{tag}imported"))).collect();
    let (stage, result) = (Arc::clone(&world.stage), import(world, &keys));
    // An unplanned failover of the target ends an import, and may lose writes.
    if let Err(error) = result
        && !stage.state().has_stalled
    {
        stage.report("import-goes-wrong", format!("{error:#}"));
    }
    keys.push(LARGE.to_owned());
    let mut app = App::new(&stage, Port::Usual, 0);
    keys.iter().try_for_each(|key| app.insist(HOME, key, &format!("DEL {key}")).map(drop))?;
    if is_full { world.set_maxmemory(MAXMEMORY) } else { Ok(()) }
}

fn import(world: &mut World, keys: &[String]) -> Result<()> {
    let source = Setup::new(&world.recipe.subject).option("workers", 1).try_start()?;
    let set_all = |value| {
        source.try_connect()?.try_pipeline(keys.iter().map(|key| format!("SET {key} {value}")))
    };
    set_all("old")?;
    source.try_ask(format!("SETRANGE {LARGE} {} x", LARGE_BYTES - 1))?;

    let login =
        if world.features.has(USERS) { format!("larder:{PASSWORD}@") } else { String::new() };
    let scheme = match world.features.has(TLS) {
        true => "--cacert tls/ca.crt --cert tls/client.crt --key tls/client.key rediss",
        false => "redis",
    };
    let method = world.pick(&["replica", "scan"])?;
    let line = format!(
        "import --follow --replace --allow-crossslot --yes --match *imported* --method {method} {} {scheme}://{login}{}",
        source.address(),
        world.address(HOME)
    );
    world.log(&format!("larder {line}"));
    let (folder, mut command) = (
        Folder::new(&format!("swarm-import-{}", source.port)),
        Command::new(&world.recipe.subject),
    );
    command.args(line.split(' ')).current_dir(&world.recipe.folder);
    let mut tool = Tool::run(command, &folder)?;
    tool.wait_for("Safe to switch")?;

    let stage = Arc::clone(&world.stage);
    let (port, is_late, first) =
        (world.pick(&[Port::Usual, Port::Forwarding])?, world.toss(), &keys[0]);
    let is_abroad = world.features.has(REGIONS) && !world.features.has_any(FULL) && world.toss();
    if is_abroad {
        world.drain_links()?;
    }
    let mut app = App::new(&stage, port, 0);
    app.insist(if is_abroad { ABROAD } else { HOME }, first, &format!("SET {first} new"))?;
    if is_abroad {
        world.drain_links()?;
    }
    if is_late {
        set_all("late")?;
    }
    let (is_success, output) = tool.stop()?;
    ensure!(is_success != is_late, "wrong status, where a late write is {is_late}:\n{output}");
    for key in keys {
        let (found, wanted) = (
            app.insist(HOME, key, &format!("GET {key}"))?,
            if key == first { "new" } else { "old" },
        );
        ensure!(
            found.as_bytes() == Some(wanted.as_bytes()),
            "{key} is {found:?}, and not {wanted}:\n{output}"
        );
    }
    let len = app.insist(HOME, LARGE, &format!("STRLEN {LARGE}"))?.as_integer();
    ensure!(len == Some(LARGE_BYTES), "the large key has {len:?} bytes");
    Ok(())
}
