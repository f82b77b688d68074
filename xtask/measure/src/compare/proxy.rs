//! What `larder proxy` gains and costs, beside HAProxy and twemproxy. valkey-benchmark sends GETs and SETs. The servers have the
//! first core, and the proxy shares the second with the generator. Each figure is the median of alternating turns.

mod shards;

use std::fmt::Display;
use std::path::Path;
use std::process::{Command, Stdio};
use std::slice;

use anyhow::{Context, Result, ensure};
use larder_checks::{Subject, servers};
use larder_testing::{Folder, Peer, Server, free_port};

use super::cpu;
use crate::foreign;

const BUSY: &str = "-c 50 -d 100";

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The turns of each side in a row of the table.
    #[arg(long, default_value_t = 3)]
    turns: usize,
    /// Measures what further shards add instead.
    #[arg(long)]
    shards: bool,
    /// With --shards: also compares with this earlier build of Larder.
    #[arg(long, value_name = "PROGRAM", value_parser = foreign::absolute, requires = "shards")]
    earlier: Option<String>,
    /// Only the rows with lost packets. It changes the firewall, so the command runs itself with it in a network namespace.
    #[arg(long, hide = true)]
    lossy: bool,
}

/// A way from the generator to the servers.
struct Route<'s> {
    servers: &'s [Server],
    proxy: Option<Server>,
    port: u16,
    is_tls: bool,
}

/// Microseconds for a request.
#[derive(Clone, Copy)]
struct Figures {
    server: f64,
    together: f64,
    mean: f64,
    p50: f64,
    p99: f64,
}

struct Bench {
    generator: String,
    folder: Folder,
    turns: usize,
}

/// Prints the table.
pub fn run(args: &Args) -> Result<()> {
    let (subject, peer) = (args.subject.measured()?, foreign::peer(Peer::Valkey91)?);
    let generator = Path::new(&peer).with_file_name("valkey-benchmark").display().to_string();
    let bench = Bench { generator, folder: Folder::new("proxy"), turns: args.turns };
    if args.lossy {
        return bench.with_lost_packets(&subject);
    }
    println!("| Row | Proxy | Other | Ratio | Bar |\n|---|--:|--:|--:|--:|");
    if args.shards {
        return bench.with_shards(&subject, &peer, args.earlier.as_deref());
    }
    run_quietly(Command::new(&subject).arg("tls-init").arg(bench.folder.path("tls")))?;
    let [larder_tls, valkey_tls] = [free_port(), free_port()];
    let with_tls = |program, port: u16| {
        servers::setup(program)
            .option("tls-port", port)
            .option("tls-auth-clients", "no")
            .option("tls-cert-file", bench.file("tls/server.crt"))
            .option("tls-key-file", bench.file("tls/server.key"))
            .option("tls-ca-cert-file", bench.file("tls/ca.crt"))
    };
    let cluster = with_tls(&subject, larder_tls).option("workers", 1).cluster(1, 0).try_start()?;
    let (larder, valkey) = (&cluster.nodes[0], &with_tls(&peer, valkey_tls).try_start()?);
    [larder, valkey].iter().try_for_each(|server| pin(server, 0))?;

    let own =
        Route::through(&cluster.nodes, servers::start_proxy(&subject, &larder.address(), &[])?)?;
    let (url, ca) = (format!("rediss://127.0.0.1:{larder_tls}"), bench.file("tls/ca.crt"));
    let own_tls =
        Route::through(&cluster.nodes, servers::start_proxy(&subject, &url, &["--cacert", &ca])?)?;
    let direct =
        Route { servers: slice::from_ref(valkey), proxy: None, port: valkey.port, is_tls: false };
    let direct_tls =
        Route { servers: slice::from_ref(valkey), proxy: None, port: valkey_tls, is_tls: true };
    let balanced = bench.haproxy(valkey, valkey.port)?;
    let balanced_tls = Route { is_tls: true, ..bench.haproxy(valkey, valkey_tls)? };
    let floor = bench.haproxy(larder, servers::open_forwarding_port(larder)?)?;

    let both = bench.compare([&own, &direct], BUSY, 200_000)?;
    row("The server, over Valkey without a proxy", both.map(|it| it.server), 0.2);
    let both = bench.compare([&own_tls, &direct_tls], BUSY, 200_000)?;
    row("The same with TLS", both.map(|it| it.server), 0.2);
    let both = bench.compare([&own, &balanced], BUSY, 100_000)?;
    row("Together, over Valkey behind HAProxy", both.map(|it| it.together), 0.45);
    let both = bench.compare([&own, &bench.twemproxy(direct.servers)?], BUSY, 200_000)?;
    row("Together, over Valkey behind twemproxy", both.map(|it| it.together), 0.9);
    let both = bench.compare([&own_tls, &balanced_tls], &format!("{BUSY} -k 0"), 1500)?;
    row("The server with TLS and new connections, over HAProxy", both.map(|it| it.server), 0.05);
    let both = bench.compare([&floor, &balanced], "-c 1 -d 100", 20_000)?;
    row("Behind HAProxy, one connection: the server, over Valkey", both.map(|it| it.server), 1.0);
    row("Behind HAProxy, one connection: p50", both.map(|it| it.p50), 1.0);
    for (title, options, requests) in [
        ("One connection", "-c 1 -d 100", 20_000),
        ("8,000 a second", "-c 50 -d 100 --rps 8000", 8000),
        ("Pipelines of 64", "-c 10 -d 100 -P 64", 1_280_000),
        ("Values of 1 MiB", "-c 4 -d 1048576", 500),
    ] {
        let both = bench.compare([&own, &floor], options, requests)?;
        row(
            &format!("{title}: together, over Larder behind HAProxy"),
            both.map(|it| it.together),
            1.0,
        );
        row(&format!("{title}: p50"), both.map(|it| it.p50), 1.0);
    }
    let [one, other] = [&own, &floor].map(|route| bench.p99_beside_large_values(route));
    row("p99 beside values of 32 MiB", [one?, other?], 1.2);
    let mut lossy = Command::new("unshare");
    lossy.args(["--map-root-user", "--net"]).arg(std::env::current_exe()?);
    lossy.args(["proxy", "--lossy", "--subject", &subject, "--turns", &args.turns.to_string()]);
    ensure!(lossy.status()?.success(), "the rows with lost packets need unshare, ip and nft");
    Ok(())
}

fn row(title: &str, [one, other]: [f64; 2], bar: impl Display) {
    println!("| {title} | {one:.1} us | {other:.1} us | {:.2} | {bar} |", one / other);
}

impl<'s> Route<'s> {
    fn through(servers: &'s [Server], proxy: Server) -> Result<Route<'s>> {
        pin(&proxy, 1)?;
        Ok(Route { servers, port: proxy.port, proxy: Some(proxy), is_tls: false })
    }

    /// The CPU time of the servers and of the proxy so far, in microseconds.
    fn spent(&self) -> Result<[f64; 2]> {
        let of = |it: &Server| cpu::total(it.child.id()).map(|time| time.as_secs_f64() * 1e6);
        Ok([
            self.servers.iter().map(of).sum::<Result<f64>>()?,
            self.proxy.as_ref().map_or(Ok(0.0), of)?,
        ])
    }
}

impl Bench {
    fn file(&self, name: &str) -> String {
        self.folder.path(name).display().to_string()
    }

    /// One packet in a hundred is lost between each proxy and the server. On a trunk, it delays all clients.
    fn with_lost_packets(&self, subject: &str) -> Result<()> {
        run_quietly(Command::new("ip").args(["link", "set", "lo", "up"]))?;
        let cluster = servers::setup(subject).option("workers", 1).cluster(1, 0).try_start()?;
        let larder = &cluster.nodes[0];
        pin(larder, 0)?;
        let forwarding = servers::open_forwarding_port(larder)?;
        let own =
            Route::through(&cluster.nodes, servers::start_proxy(subject, &larder.address(), &[])?)?;
        let floor = self.haproxy(larder, forwarding)?;
        let drops = ["sport", "dport"].map(|end| {
            format!("tcp {end} {{ {}, {forwarding} }} numgen random mod 100 0 drop;", larder.port)
        });
        let chain = format!("type filter hook input priority 0; {}", drops.join(" "));
        run_quietly(
            Command::new("nft").arg(format!("table loss {{ chain input {{ {chain} }}; }}")),
        )?;
        let both = self.compare([&own, &floor], BUSY, 10_000)?;
        row("1 % of the packets lost: p50, over Larder behind HAProxy", both.map(|it| it.p50), "");
        row("1 % of the packets lost: p99", both.map(|it| it.p99), "");
        row("1 % of the packets lost: mean", both.map(|it| it.mean), "");
        Ok(())
    }

    fn haproxy<'s>(&self, server: &'s Server, target: u16) -> Result<Route<'s>> {
        let port = free_port();
        let text = format!(
            "global\n nbthread 1\n maxconn 400\nlisten cache\n mode tcp\n timeout connect 5s\n timeout client 1h\n timeout server 1h\n \
             bind 127.0.0.1:{port}\n server node 127.0.0.1:{target}\n"
        );
        let file = self.folder.file(&format!("{port}.cfg"), &text);
        listening(
            slice::from_ref(server),
            Command::new("haproxy"),
            &["-db", "-q", "-f", &file],
            port,
        )
    }

    fn twemproxy<'s>(&self, servers: &'s [Server]) -> Result<Route<'s>> {
        let port = free_port();
        let nodes: Vec<_> = servers.iter().map(|it| format!("   - {}:1\n", it.address())).collect();
        let text = format!(
            "cache:\n  listen: 127.0.0.1:{port}\n  redis: true\n  hash: murmur\n  servers:\n{}",
            nodes.concat()
        );
        let (file, stats) = (self.folder.file("twemproxy.yml", &text), free_port().to_string());
        let words = ["-c", &file, "-a", "127.0.0.1", "-s", &stats, "-v", "0"];
        listening(servers, Command::new("nutcracker"), &words, port)
    }

    fn generator(&self, route: &Route<'_>, options: &str) -> Command {
        let mut command = Command::new("taskset");
        command.args(["-c", "1", &self.generator, "--csv", "-p", &route.port.to_string()]);
        if route.is_tls {
            command.args(["--tls", "--cacert", &self.file("tls/ca.crt")]);
        }
        command.args(options.split(' ')).stderr(Stdio::null());
        command
    }

    /// So many SETs, and as many GETs, unless the options end with a command.
    fn turn(&self, route: &Route<'_>, options: &str, requests: u32) -> Result<Figures> {
        let before = route.spent()?;
        let table = run_quietly(
            &mut self.generator(route, &format!("-t set,get -r 100 -n {requests} {options}")),
        )?;
        let (after, commands) = (route.spent()?, table.lines().skip(1).count());
        let count = commands as f64 * f64::from(requests);
        let [server, proxy] = [0, 1].map(|at| (after[at] - before[at]) / count);
        // The last line is that of GET, in milliseconds.
        let cells: Vec<&str> = table.lines().last().unwrap_or_default().split(',').collect();
        let micros = |at: usize| -> Result<f64> {
            Ok(1000.0 * cells.get(at).context("a column")?.trim_matches('"').parse::<f64>()?)
        };
        Ok(Figures {
            server,
            together: server + proxy,
            mean: micros(2)?,
            p50: micros(4)?,
            p99: micros(6)?,
        })
    }

    fn compare(
        &self,
        routes: [&Route<'_>; 2],
        options: &str,
        requests: u32,
    ) -> Result<[Figures; 2]> {
        self.in_turns(routes, |route| self.turn(route, options, requests))
    }

    fn in_turns(
        &self,
        routes: [&Route<'_>; 2],
        turn: impl Fn(&Route<'_>) -> Result<Figures>,
    ) -> Result<[Figures; 2]> {
        let mut turns = [Vec::new(), Vec::new()];
        for _ in 0..self.turns {
            for (route, own) in routes.iter().zip(&mut turns) {
                own.push(turn(route)?);
            }
        }
        Ok(turns.map(|own| Figures {
            server: median(&own, |it| it.server),
            together: median(&own, |it| it.together),
            mean: median(&own, |it| it.mean),
            p50: median(&own, |it| it.p50),
            p99: median(&own, |it| it.p99),
        }))
    }

    fn p99_beside_large_values(&self, route: &Route<'_>) -> Result<f64> {
        let mut command = self.generator(route, "-c 1 -d 33554432 -t set,get -n 4 -l");
        let mut mover = command.stdout(Stdio::null()).spawn()?;
        let turns: Result<Vec<Figures>> =
            (0..self.turns).map(|_| self.turn(route, "-c 1 -d 100", 2000)).collect();
        mover.kill()?;
        mover.wait()?;
        Ok(median(&turns?, |it| it.p99))
    }
}

fn median(turns: &[Figures], figure: fn(&Figures) -> f64) -> f64 {
    let mut values: Vec<f64> = turns.iter().map(figure).collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

fn listening<'s>(
    servers: &'s [Server],
    mut command: Command,
    words: &[&str],
    port: u16,
) -> Result<Route<'s>> {
    let name = command.get_program().display().to_string();
    command.args(words);
    let proxy = Server::launch(command, port).with_context(|| format!("install {name}"))?;
    servers::eventually(|| Ok(std::net::TcpStream::connect(("127.0.0.1", port)).map(drop)?))?;
    Route::through(servers, proxy)
}

fn pin(process: &Server, core: u32) -> Result<()> {
    let numbers = [core, process.child.id()].map(|it| it.to_string());
    run_quietly(Command::new("taskset").args(["-a", "-c", "-p"]).args(numbers)).map(drop)
}

fn run_quietly(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    ensure!(output.status.success(), "{command:?}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}
