//! `cargo xtask measure search-costs`: the CPU time of 15 kinds of query, beside the reference on the same data in one run.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use larder_base::rng::Rng;
use larder_checks::{Subject, positive, reference, servers};
use larder_testing::Client;

const CREATE: &str = "FT.CREATE i SCHEMA id TAG tenant TAG SORTABLE price NUMERIC SORTABLE body TEXT place GEO \
                      v VECTOR FLAT 6 TYPE FLOAT32 DIM 64 DISTANCE_METRIC L2";
const VOCABULARY: usize = 20_000;
const WORDS_PER_TEXT: usize = 30;
/// The queries of each kind, which are sent in one pipeline.
const VARIANTS: usize = 16;
/// The servers take turns so many times, so that both meet the same noise.
const ROUNDS: u32 = 3;
const RATIO_MAX: f64 = 2.0;

type Command = Vec<Vec<u8>>;
type Query = fn(&mut Data) -> String;

/// Names, query strings and options. A pipeline begins with LOAD or GROUPBY.
const KINDS: [(&str, Query, &str); 15] = [
    ("One ID", |data| format!("@id:{{{}}}", data.id()), ""),
    ("A tag and a wide range", |data| format!("{} @price:[100 900]", data.tenant()), ""),
    (
        "A range, sorted",
        |data| format!("@price:[{} +inf]", 850 + data.rng.below(100)),
        "SORTBY price",
    ),
    (
        "A range minus 1,000 IDs",
        |data| {
            format!(
                "@price:[0 500] -@id:{{{}}}",
                (0..1000).map(|_| data.id()).collect::<Vec<_>>().join("|")
            )
        },
        "",
    ),
    ("A common word", |data| data.among(50), ""),
    ("Two words", |data| format!("{} {}", data.among(50), data.among(500)), ""),
    ("A phrase", Data::phrase, ""),
    ("A prefix", |data| format!("{}*", &data.among(VOCABULARY)[..3]), ""),
    ("An infix", |data| format!("*{}*", &data.among(VOCABULARY)[1..5]), ""),
    ("A fuzzy word", |data| format!("%{}%", data.among(VOCABULARY)), ""),
    ("A circle of 30 km", |data| format!("@place:[{} 30 km]", data.place().replace(',', " ")), ""),
    ("KNN 10, uncentred L2", |_| "*=>[KNN 10 @v $v AS d]".to_owned(), "SORTBY d RETURN 1 d"),
    (
        "KNN 10 within a tag",
        |data| format!("{}=>[KNN 10 @v $v AS d]", data.tenant()),
        "SORTBY d RETURN 1 d",
    ),
    (
        "Groups of all keys",
        |_| "*".to_owned(),
        "GROUPBY 1 @tenant REDUCE COUNT 0 REDUCE AVG 1 @price",
    ),
    ("A sorted page of a pipeline", Data::tenant, "LOAD 1 @id SORTBY 2 @price DESC LIMIT 20 20"),
];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The sizes of the index.
    #[arg(long, value_delimiter = ',', default_value = "10000,100000", value_parser = positive::<usize>())]
    keys: Vec<usize>,
    /// How long each server runs each kind of query.
    #[arg(long, default_value_t = 900)]
    milliseconds: u64,
}

/// Prints a table for each size. Fails if a kind takes more than twice the reference's time, or the geometric mean exceeds 1.
pub fn run(args: &Args) -> Result<()> {
    let (program, mut is_within) = (args.subject.measured()?, true);
    for &keys in &args.keys {
        let servers = [servers::start(&program, &[])?, reference::start(&[])?];
        let mut clients = [servers[0].try_connect()?, servers[1].try_connect()?];
        let mut data = Data::new(keys);
        clients.iter_mut().try_for_each(|client| client.try_ask(CREATE).map(drop))?;
        for first in (0..keys).step_by(500) {
            let writes: Vec<Command> =
                (first..keys.min(first + 500)).map(|id| data.write(id)).collect();
            clients.iter_mut().try_for_each(|client| client.try_pipeline(&writes).map(drop))?;
        }
        println!(
            "| Query on {keys} keys | Larder, µs | Reference, µs | Ratio |\n|---|--:|--:|--:|"
        );
        let mut product = 1.0;
        for (name, query, options) in KINDS {
            let commands: Vec<Command> =
                (0..VARIANTS).map(|_| data.query(query, options)).collect();
            let [ours, theirs] =
                compare(&mut clients, &commands, Duration::from_millis(args.milliseconds))?;
            println!("| {name} | {ours:.0} | {theirs:.0} | {:.2} |", ours / theirs);
            is_within &= ours / theirs <= RATIO_MAX;
            product *= ours / theirs;
        }
        let mean = product.powf(1.0 / KINDS.len() as f64);
        println!("| Geometric mean | | | {mean:.2} |\n");
        is_within &= mean <= 1.0;
    }
    ensure!(is_within, "a ratio is above {RATIO_MAX}, or a geometric mean above 1");
    Ok(())
}

/// The microseconds of CPU time that each server takes per query.
fn compare(clients: &mut [Client; 2], commands: &[Command], time: Duration) -> Result<[f64; 2]> {
    let total = |client: &mut Client| {
        anyhow::Ok(
            client.try_pipeline(commands)?.iter().map(|reply| reply[0].integer()).sum::<i64>(),
        )
    };
    let (ours, theirs) = (total(&mut clients[0])?, total(&mut clients[1])?);
    // The reference's fuzzy words and circles are not exact.
    ensure!(
        ours > 0 && (ours - theirs).abs() <= theirs / 20,
        "the servers find {ours} and {theirs} keys, so their work differs"
    );
    let mut micros = [0.0; 2];
    for _ in 0..ROUNDS {
        for (client, micros) in clients.iter_mut().zip(&mut micros) {
            let (before, began, mut count) = (cpu_seconds(client)?, Instant::now(), 0);
            while count == 0 || began.elapsed() < time / ROUNDS {
                count += client.try_pipeline(commands)?.len();
            }
            *micros += (cpu_seconds(client)? - before) * 1e6 / count as f64 / f64::from(ROUNDS);
        }
    }
    ensure!(!micros.contains(&0.0), "a server reports no CPU time; raise --milliseconds");
    Ok(micros)
}

fn cpu_seconds(client: &mut Client) -> Result<f64> {
    let info = client.try_info("cpu")?;
    Ok(info.parse::<f64>("used_cpu_sys")? + info.parse::<f64>("used_cpu_user")?)
}

/// Makes the documents and the queries.
struct Data {
    rng: Rng,
    keys: usize,
    /// The most common comes first.
    words: Vec<String>,
}

impl Data {
    fn new(keys: usize) -> Data {
        let mut rng = Rng::new(1);
        let mut word =
            || (0..6 + rng.below(4)).map(|_| char::from(b'a' + rng.below(26) as u8)).collect();
        Data { words: (0..VOCABULARY).map(|_| word()).collect(), rng, keys }
    }

    fn id(&mut self) -> String {
        format!("id{}", self.rng.below_usize(self.keys))
    }

    fn tenant(&mut self) -> String {
        format!("@tenant:{{t{}}}", self.rng.below(100))
    }

    /// One of the `count` most common words.
    fn among(&mut self, count: usize) -> String {
        self.words[self.rng.below_usize(count)].clone()
    }

    /// Two different common words. The reference finds `"a a"` wherever that word occurs once.
    fn phrase(&mut self) -> String {
        let first = self.rng.below_usize(25);
        format!("\"{} {}\"", self.words[first], self.words[first + 1 + self.rng.below_usize(25)])
    }

    fn place(&mut self) -> String {
        format!("{:.5},{:.5}", 6.0 + 9.0 * self.rng.unit_f64(), 47.0 + 8.0 * self.rng.unit_f64())
    }

    /// Each dimension varies by 1 around a mean of its own, as raw measurements do.
    fn vector(&mut self) -> Vec<u8> {
        (0..64)
            .flat_map(|at| ((f64::from(50 + at) + self.rng.unit_f64()) as f32).to_le_bytes())
            .collect()
    }

    fn write(&mut self, id: usize) -> Command {
        let (tenant, price) = (self.rng.below(100), self.rng.below(100_000) as f64 / 100.0);
        let line = format!(
            "HSET k:{id} id id{id} tenant t{tenant} price {price} place {} body",
            self.place()
        );
        // The frequencies of the words follow Zipf's law.
        let ranks =
            (0..WORDS_PER_TEXT).map(|_| (VOCABULARY as f64).powf(self.rng.unit_f64()) as usize - 1);
        let body = ranks.map(|rank| self.words[rank].as_str()).collect::<Vec<_>>().join(" ");
        line.split(' ').map(Vec::from).chain([body.into(), "v".into(), self.vector()]).collect()
    }

    fn query(&mut self, query: Query, options: &str) -> Command {
        let is_pipeline = options.starts_with("LOAD") || options.starts_with("GROUPBY");
        let head = [if is_pipeline { "FT.AGGREGATE" } else { "FT.SEARCH" }, "i", &query(self)]
            .map(Vec::from);
        let options = format!("{options} TIMEOUT 0 DIALECT 2 PARAMS 2 v");
        head.into_iter()
            .chain(options.split_whitespace().map(Vec::from))
            .chain([self.vector()])
            .collect()
    }
}
