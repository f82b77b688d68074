//! What further shards add behind the proxy. All servers share the first core, so a cluster's capacity is its number of shards divided
//! by their CPU time for a request.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use larder_base::rng::Rng;
use larder_checks::{servers, transport};
use larder_testing::{PATIENCE, Server};

use super::{Bench, Figures, Route, pin, row};

const CROWD: &str = "-c 200 -d 100 -r 10000";
const PACED_CONNECTIONS: usize = 100;
const PACED_RATE: u32 = 4000;
const PACED_SECONDS: u32 = 3;

impl Bench {
    /// Prints the table. `earlier` is a release to compare with where the proxy can gain nothing.
    pub(super) fn with_shards(
        &self,
        subject: &str,
        peer: &str,
        earlier: Option<&str>,
    ) -> Result<()> {
        // This process is the generator of the paced rows.
        crate::compare::pin(std::process::id(), "1")?;
        let nodes = [start(subject, 1)?, start(subject, 3)?];
        let [one, three] = [through(subject, &nodes[0])?, through(subject, &nodes[1])?];
        let mget = format!("{CROWD} MGET{}", " key:__rand_int__".repeat(10));
        let capacity = |title: &str, [one, three]: [Figures; 2], bar| {
            let title = format!("{title}: one shard, over a third of three");
            row(&title, [one.server, three.server / 3.0], format!("at least {bar}"));
        };
        capacity("200 connections", self.compare([&one, &three], CROWD, 100_000)?, 2.0);
        let pipelined = format!("{CROWD} -P 16");
        capacity("Pipelines of 16", self.compare([&one, &three], &pipelined, 640_000)?, 1.7);
        capacity("MGET of 10", self.compare([&one, &three], &mget, 100_000)?, 1.3);
        let paced = self.in_turns([&one, &three], paced_turn)?;
        capacity("4,000 a second", paced, 2.8);
        row("4,000 a second: p50 on three shards, over one", [paced[1].p50, paced[0].p50], 1.1);

        let valkeys = [(); 3].map(|()| servers::start(peer, &[]));
        let valkeys = valkeys.into_iter().collect::<Result<Vec<_>>>()?;
        valkeys.iter().try_for_each(|server| pin(server, 0))?;
        let both = self.compare([&three, &self.twemproxy(&valkeys)?], CROWD, 100_000)?;
        row("Together, over three Valkeys behind twemproxy", both.map(|it| it.together), 0.8);
        if let Some(earlier) = earlier {
            for (own, shards, title, options, requests) in [
                (&one, 1, "One shard, 200 connections", CROWD, 100_000),
                (&one, 1, "One shard, one connection", "-c 1 -d 100", 20_000),
                (&one, 1, "One shard, pipelines of 64", "-c 10 -d 100 -P 64", 1_280_000),
                (&one, 1, "One shard, values of 1 MiB", "-c 4 -d 1048576", 500),
                (&three, 3, "Three shards, new connections", "-c 50 -d 100 -k 0", 5000),
            ] {
                let nodes = start(earlier, shards)?;
                let both = self.compare([own, &through(earlier, &nodes)?], options, requests)?;
                let title = format!("{title}: together, over the earlier release");
                row(&title, both.map(|it| it.together), 1.05);
            }
        }
        let nodes = start(subject, 12)?;
        let both = self.in_turns([&through(subject, &nodes)?, &three], paced_turn)?;
        row("4,000 a second: twelve shards, over three", both.map(|it| it.server), 1.15);
        Ok(())
    }
}

/// GETs and SETs, one at a time on connections that stay, as web applications send them. valkey-benchmark would send bursts,
/// each of which wakes one shard only once.
fn paced_turn(route: &Route<'_>) -> Result<Figures> {
    let connect = |_| transport::connect(route.port, None, PATIENCE);
    let mut clients = (0..PACED_CONNECTIONS).map(connect).collect::<Result<Vec<_>, _>>()?;
    let (mut rng, value) = (Rng::new(1), "x".repeat(100));
    // Each connection has its lanes before the clock starts.
    for client in &mut clients {
        (0..100).try_for_each(|key| client.try_ask(format!("GET key:{key}")).map(drop))?;
    }
    let count = PACED_RATE * PACED_SECONDS;
    let (before, begun) = (route.spent()?, Instant::now());
    let mut times = Vec::new();
    for number in 0..count {
        sleep((Duration::from_secs(1) * number / PACED_RATE).saturating_sub(begun.elapsed()));
        let key = format!("key:{}", rng.below(10_000));
        let (client, sent) = (&mut clients[rng.below_usize(PACED_CONNECTIONS)], Instant::now());
        match number % 2 {
            0 => client.try_ask(["SET", &key, &value])?,
            _ => client.try_ask(["GET", &key])?,
        };
        times.push(sent.elapsed().as_secs_f64() * 1e6);
    }
    let after = route.spent()?;
    let [server, proxy] = [0, 1].map(|at| (after[at] - before[at]) / f64::from(count));
    times.sort_by(f64::total_cmp);
    let [p50, p99] = [50, 99].map(|share| times[times.len() * share / 100]);
    let mean = times.iter().sum::<f64>() / f64::from(count);
    Ok(Figures { server, together: server + proxy, mean, p50, p99 })
}

fn start(program: &str, shards: usize) -> Result<Vec<Server>> {
    let nodes = servers::setup(program).option("workers", 1).cluster(shards, 0).try_start()?.nodes;
    nodes.iter().try_for_each(|server| pin(server, 0))?;
    Ok(nodes)
}

fn through<'s>(program: &str, nodes: &'s [Server]) -> Result<Route<'s>> {
    Route::through(nodes, servers::start_proxy(program, &nodes[0].address(), &[])?)
}
