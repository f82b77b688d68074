//! Lends the stage to tests in other languages; tests/libraries/clusters.py is the other end. Each line of the input is a request, and
//! gets one line that begins with `ok` or `error`. The cluster ends with the input, so it never outlives its test.

use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use larder_checks::Subject;

use crate::stage::features::{Features, INIT_FILES, THREE_SHARDS};
use crate::stage::recipe::{Recipe, Route};
use crate::stage::shared::{HOME, Port};
use crate::stage::world::World;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The number of shards.
    #[arg(long, default_value_t = 3)]
    shards: usize,
    /// The number of replicas in each shard.
    #[arg(long, default_value_t = 1)]
    replicas: usize,
    /// A feature of the stage, such as `no-loss`. With `init-files`, the cluster has its proxy.
    #[arg(long = "with", value_name = "FEATURE")]
    features: Vec<String>,
    /// A line for the configuration of every node.
    #[arg(long = "option", value_name = "LINE")]
    options: Vec<String>,
    /// The program of the nodes, in place of the subject.
    #[arg(long, value_name = "PROGRAM")]
    server: Option<String>,
}

/// Forms the cluster, and serves requests until the input ends.
pub fn run(args: &Args) -> Result<()> {
    let names: Vec<&str> = args.features.iter().map(String::as_str).chain([THREE_SHARDS]).collect();
    let features = Features::named(&names);
    ensure!(names.iter().all(|name| features.has(name)), "one of {names:?} is no feature");
    let subject = args.subject.tested();
    let recipe = Recipe {
        route: if features.has(INIT_FILES) { Route::Proxy } else { Route::Direct },
        features,
        shape: Some((args.shards, args.replicas)),
        options: args.options.join("\n"),
        servers: vec![args.server.as_ref().unwrap_or(&subject).clone()],
        ..Recipe::deployed(&subject, "serve")
    };
    crate::stage::play(recipe, |world| {
        for request in std::io::stdin().lines() {
            match answer(world, &request?) {
                Ok(reply) => println!("ok {reply}"),
                Err(error) => println!("error {}", format!("{error:#}").escape_debug()),
            }
        }
        Ok(())
    })
}

/// Tells a test which programs to start for its clusters.
pub fn offer_to(test: &mut Command, subject: &str) -> Result<()> {
    test.env("LARDER", subject).env("LARDER_CHECKS", std::env::current_exe()?);
    Ok(())
}

fn answer(world: &mut World, request: &str) -> Result<String> {
    let (verb, rest) = request.split_once(' ').unwrap_or((request, ""));
    let node = || rest.parse::<u16>().context("a node is named by its port");
    let listed = |ports: &[u16]| ports.iter().map(u16::to_string).collect::<Vec<_>>().join(" ");
    match verb {
        "nodes" => return Ok(listed(&world.nodes_in_order()?)),
        "ports" => return Ok(listed(&[Port::Forwarding.of(node()?), Port::Sentinel.of(node()?)])),
        "proxy" => return Ok(world.stage.entrance.to_string()),
        "password" if rest == world.stage.operator => return Ok(world.stage.operator_password()),
        "password" => return Ok(world.stage.state().app_password.clone()),
        "owner" => return Ok(owner(world, rest)?.to_string()),
        "tool" => drop(world.tool(rest)?),
        "heal" => drop(world.heal()?),
        "kill" => world.kill(&[node()?])?,
        "shut-down" => world.shut_down(node()?)?,
        "start" => world.start(&[node()?])?,
        "pause" => world.pause(&[node()?])?,
        "resume" => world.resume(&[node()?])?,
        _ => bail!("the stage has no request {verb}"),
    }
    Ok(String::new())
}

/// Waits until a node that is neither killed nor paused serves this key.
fn owner(world: &mut World, key: &str) -> Result<u16> {
    world.eventually("not-served", |world| {
        let absent = world.stage.state().absent.clone();
        let mut nodes = world.ports(HOME).into_iter().filter(|port| !absent.contains(port));
        let serves = |port: &u16| world.ask(*port, &format!("EXISTS {key}")).is_ok();
        nodes.find(serves).with_context(|| format!("no node serves {key}"))
    })
}
