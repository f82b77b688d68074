//! Measures recall and CPU time of the index alone, before and after turnovers of all vectors.
//!
//! `cargo run --release -p larder-vector --example recall -- FILE COUNT TURNOVERS`
//!
//! FILE comes from tests/search/embed.py, and its last rows are the queries. It runs on Linux only.

use std::error::Error;

use larder_base::Rng;
use larder_vector::{
    Algorithm, DEFAULT_EF_CONSTRUCTION, DEFAULT_M, Element, Goal, Hit, Hnsw, Index, Metric, Search,
    Space, Step, Vector,
};

const QUERIES: usize = 500;
const K: usize = 10;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [file, count, turnovers] = args.as_slice() else {
        return Err("expected FILE COUNT TURNOVERS".into());
    };
    let (count, turnovers): (usize, usize) = (count.parse()?, turnovers.parse()?);
    let space = Space::new(Element::Float32, 384, Metric::Cosine)?;
    let bytes = std::fs::read(file)?;
    let mut rows: Vec<&[u8]> = bytes.chunks_exact(space.bytes()).collect();
    if count == 0 || rows.len() <= count + QUERIES {
        return Err(format!("{file} has {} rows; choose another COUNT", rows.len()).into());
    }
    let queries = rows.split_off(rows.len() - QUERIES);
    let mut absent = rows.split_off(count);

    let options = Hnsw::new(DEFAULT_M, DEFAULT_EF_CONSTRUCTION)?;
    let mut index = Index::new(space, Algorithm::Hnsw(options));
    let start = cpu_micros()?;
    for (id, row) in (0..).zip(&rows) {
        index.insert(id, &Vector::from_bytes(space, row)?);
    }
    let inserted = cpu_micros()?;
    while index.link_next() {}
    let (insert, link) = (inserted - start, cpu_micros()? - inserted);
    println!("insert {:.1} us, link {:.0} us", insert / count as f64, link / count as f64);
    report(&index, &rows, &queries)?;
    if turnovers == 0 {
        return Ok(());
    }

    let mut rng = Rng::new(1);
    let start = cpu_micros()?;
    for _ in 0..turnovers {
        for (id, row) in (0..).zip(&mut rows) {
            let next = rng.below_usize(absent.len());
            std::mem::swap(row, absent.get_mut(next).ok_or("no spare vector")?);
            index.remove(id);
            index.insert(id, &Vector::from_bytes(space, row)?);
            while index.link_next() {}
        }
    }
    let each = (cpu_micros()? - start) / (count * turnovers) as f64;
    println!("after {turnovers} turnovers, at {each:.0} us per replacement:");
    report(&index, &rows, &queries)
}

fn report(index: &Index, rows: &[&[u8]], queries: &[&[u8]]) -> Result<()> {
    println!("{} bytes per vector", index.memory() / index.len());
    let mut flat = Index::new(index.space(), Algorithm::Flat);
    for (id, row) in (0..).zip(rows) {
        flat.insert(id, &Vector::from_bytes(index.space(), row)?);
    }
    let mut exact = Vec::new();
    for (index, ef) in
        [(&flat, 0)].into_iter().chain([16, 24, 32, 48, 64, 96, 128].map(|ef| (index, ef)))
    {
        let (start, mut checked) = (cpu_micros()?, 0);
        let answers = queries.iter().map(|query| nearest(index, rows, query, ef, &mut checked));
        let answers = answers.collect::<Result<Vec<_>>>()?;
        let micros = (cpu_micros()? - start) / QUERIES as f64;
        if ef == 0 {
            exact.clone_from(&answers);
        }
        let found = answers
            .iter()
            .zip(&exact)
            .map(|(hits, best)| hits.iter().filter(|it| best.contains(it)).count());
        let recall = found.sum::<usize>() as f64 / (QUERIES * K) as f64;
        let name = if ef == 0 { "FLAT".to_owned() } else { format!("EF {ef}") };
        let checked = checked as f64 / QUERIES as f64;
        println!("{name:>6}: recall {recall:.4}, {micros:5.0} us, {checked:.1} originals read");
    }
    Ok(())
}

fn nearest(
    index: &Index,
    rows: &[&[u8]],
    query: &[u8],
    ef: usize,
    checked: &mut usize,
) -> Result<Vec<Hit>> {
    let space = index.space();
    let mut search = Search::new(Vector::from_bytes(space, query)?, Goal::Nearest { k: K, ef });
    loop {
        match search.step(index, None) {
            Step::Again => {}
            Step::Check(ids) => {
                *checked += ids.len();
                for id in ids {
                    let row = rows.get(id as usize).ok_or("an unknown id was returned")?;
                    search.check(id, &Vector::from_bytes(space, row)?);
                }
            }
            Step::Done => return Ok(search.into_hits()),
        }
    }
}

/// The CPU time of this thread, which other programs disturb less than the clock.
fn cpu_micros() -> Result<f64> {
    // The kernel brings the figure up to date when the thread yields.
    std::thread::yield_now();
    let figures = std::fs::read_to_string("/proc/thread-self/schedstat")?;
    Ok(figures.split(' ').next().unwrap_or_default().parse::<f64>()? / 1000.0)
}
