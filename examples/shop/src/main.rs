//! A small web shop: products in SQLite or PostgreSQL, cached through larder-client. `shop.rs` shows each caching
//! pattern.
//!
//! `cargo run --release` starts a cluster for it and serves it on port 8080; `cargo run --release -- load` in another
//! terminal visits it. `-- [redis://HOST:PORT] [--database postgres://USER@HOST/NAME]` takes servers that are there.

mod database;
mod load;
mod plot;
mod shop;

use std::error::Error;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path as At, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::{get, post};
use larder_client::{Client, Config};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

use database::Database;
use shop::Shop;

const ADDRESS: &str = "127.0.0.1:8080";
const CLUSTER_PORT: &str = "7100";

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1).peekable();
    let folder = Path::new("data");
    std::fs::create_dir_all(folder)?;
    if arguments.next_if_eq("load").is_some() {
        let seconds = arguments.next().map_or(Ok(10), |text| text.parse())?;
        return load::run(ADDRESS, seconds, &folder.join("load.svg")).await;
    }
    let (mut server, mut tables) = (None, "sqlite:data/shop.db?mode=rwc".to_owned());
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--database" => tables = arguments.next().ok_or("--database needs a URL")?,
            url if url.contains("://") && server.is_none() => server = Some(argument),
            _ => return Err(format!("what is {argument}? [redis://...] [--database URL]").into()),
        }
    }
    let database =
        Database::open(&tables).await.map_err(|error| format!("the database: {error}"))?;
    // Without a server's address the shop brings its own cluster, which ends with it.
    let (_cluster, url) = match server {
        Some(url) => (None, url),
        None => (Some(start_cluster(folder)?), format!("redis://127.0.0.1:{CLUSTER_PORT}")),
    };
    let client = Client::connect(Config::new(&url)?.name("shop")).await?;
    let shop = Arc::new(Shop::open(client, database, folder).await?);
    shop.warm().await;

    let routes = Router::new()
        .route("/", get(front_page))
        .route("/product/{id}", get(product))
        .route("/plain/product/{id}", get(plain_product))
        .route("/plain/category/{name}", get(plain_category))
        .route("/category/{name}", get(category))
        .route("/product/{id}/price", post(set_price))
        .route("/product/{id}/stock", post(set_stock))
        .route("/category/{name}/sale", post(sale))
        .route("/metrics", get(metrics))
        .with_state(shop);
    let listener = tokio::net::TcpListener::bind(ADDRESS).await?;
    println!("http://{ADDRESS}/ is open; products are at /product/1, figures at /metrics");
    axum::serve(listener, routes).with_graceful_shutdown(asked_to_end()).await?;
    Ok(())
}

/// `larder up`, ended with this value; its nodes end with it.
struct Cluster(Child);

impl Drop for Cluster {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts three primaries with a replica each, and returns once they serve.
fn start_cluster(folder: &Path) -> Result<Cluster, Box<dyn Error>> {
    let mut command = Command::new("larder");
    command
        .args(["up", "--shards", "3", "--port", CLUSTER_PORT, "--dir"])
        .arg(folder.join("cluster"));
    let mut child = command.stdout(Stdio::piped()).spawn().map_err(|error| {
        format!(
            "cannot run `larder up` ({error}): install larder, or name a server: redis://host:port"
        )
    })?;
    let output = child.stdout.take().ok_or("no output")?;
    let cluster = Cluster(child);
    let (ready, wait) = std::sync::mpsc::channel();
    // Ends with the process, and `ready` with it.
    std::thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            println!("{line}");
            if line.starts_with("Ready") {
                let _ = ready.send(());
            }
        }
    });
    wait.recv().map_err(|_| "`larder up` has ended")?;
    Ok(cluster)
}

/// Returns when somebody wants the shop to close.
async fn asked_to_end() {
    let mut terminated = signal(SignalKind::terminate()).expect("signals can be had");
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminated.recv() => {}
    }
}

type Shared = State<Arc<Shop>>;

/// A number given as `?to=5`.
#[derive(Deserialize)]
struct To {
    to: i64,
}

async fn front_page(State(shop): Shared) -> Response {
    answer(shop.front_page().await)
}

async fn product(State(shop): Shared, At(id): At<u64>) -> Response {
    match shop.visit(id).await {
        Ok(None) => StatusCode::NOT_FOUND.into_response(),
        found => answer(found),
    }
}

async fn plain_product(State(shop): Shared, At(id): At<u64>) -> Response {
    match shop.visit_plain(id).await {
        Ok(None) => StatusCode::NOT_FOUND.into_response(),
        found => answer(found),
    }
}

async fn category(State(shop): Shared, At(name): At<String>) -> Response {
    answer(shop.category(&name).await)
}

async fn plain_category(State(shop): Shared, At(name): At<String>) -> Response {
    answer(shop.category_plain(&name).await)
}

async fn set_price(State(shop): Shared, At(id): At<u64>, Query(query): Query<To>) -> Response {
    answer(shop.set_price(id, query.to).await)
}

async fn set_stock(State(shop): Shared, At(id): At<u64>, Query(query): Query<To>) -> Response {
    answer(shop.set_stock(id, query.to).await)
}

async fn sale(State(shop): Shared, At(name): At<String>, Query(query): Query<To>) -> Response {
    answer(shop.sale(&name, query.to).await)
}

async fn metrics(State(shop): Shared) -> String {
    shop.metrics()
}

fn answer<T: Serialize, E: std::fmt::Display>(outcome: Result<T, E>) -> Response {
    match outcome {
        Ok(value) => Json(value).into_response(),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()).into_response(),
    }
}
