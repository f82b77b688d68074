//! An application that also caches pages until its server is full. Pages have the shortest TTLs, so `volatile-ttl` evicts only them.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use larder_base::Rng;
use larder_testing::{ClusterClient, Server};

use crate::check::import_services::application::Application;

const PAGE_BYTES: usize = 6000;

pub struct Shop {
    app: Application,
    pages: u64,
    /// Each round adds an order that a worker takes, and a login code with a field TTL.
    rounds: i64,
}

fn page(number: u64) -> Vec<u8> {
    let mut rng = Rng::new(number);
    (0..PAGE_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect()
}

impl Shop {
    /// Starts on these servers, and fills them.
    pub fn open(nodes: &[Server]) -> Result<Shop> {
        let mut app = Application::new(ClusterClient::to(nodes[0].port), 1);
        app.client.try_ask("XGROUP CREATE orders packers 0 MKSTREAM")?;
        let mut shop = Shop { app, pages: 0, rounds: 0 };
        shop.fill(nodes).map(|()| shop)
    }

    pub fn work(&mut self) -> Result<()> {
        self.app.work(10)?;
        self.rounds += 1;
        let (client, round) = (&mut self.app.client, self.rounds);
        client.try_ask(format!("XADD orders {round} item 1"))?;
        client.try_ask("XREADGROUP GROUP packers ann STREAMS orders >")?;
        client.try_ask(format!("HSET codes {round} 1"))?;
        client.try_ask(format!("HEXPIRE codes 7200 FIELDS 1 {round}"))?;
        self.cache_page()
    }

    /// What goes on while the writes are stopped.
    pub fn idle(&mut self) -> Result<()> {
        for line in [
            "GEORADIUS shops 13 52 5 km",
            "BRPOP mail 0.01",
            "XREADGROUP GROUP packers ann STREAMS orders >",
        ] {
            self.app.client.try_ask(line)?;
        }
        Ok(())
    }

    /// Works until each node has evicted more keys.
    pub fn fill(&mut self, nodes: &[Server]) -> Result<()> {
        for node in nodes {
            let before = node.figure("evicted_keys");
            while node.figure("evicted_keys") < before + 500 {
                (0..200).try_for_each(|_| self.cache_page())?;
                self.work()?;
            }
        }
        Ok(())
    }

    fn cache_page(&mut self) -> Result<()> {
        let (key, value) = (format!("page:{}", self.pages), page(self.pages));
        self.app.client.try_ask([b"SET".as_slice(), key.as_bytes(), &value, b"EX", b"1800"])?;
        self.pages += 1;
        Ok(())
    }

    /// The pages that its server has, all of which must be right.
    pub fn cached_pages(&mut self) -> Result<BTreeSet<u64>> {
        let mut cached = BTreeSet::new();
        for number in 0..self.pages {
            if let Some(found) = self.app.client.try_ask(format!("GET page:{number}"))?.as_bytes() {
                ensure!(found == page(number), "page {number} is wrong");
                cached.insert(number);
            }
        }
        ensure!(cached.len() > 500, "only {} pages are cached", cached.len());
        Ok(cached)
    }

    pub fn connect(&mut self, server: &Server) {
        self.app.client = ClusterClient::to(server.port);
    }

    /// Switches to a server, which must have all its records. Returns the pages there.
    pub fn switch_to(&mut self, server: &Server) -> Result<BTreeSet<u64>> {
        self.connect(server);
        self.app.audit()?;
        let (client, rounds) = (&mut self.app.client, self.rounds);
        ensure!(client.try_ask("XLEN orders")? == rounds, "orders are missing");
        ensure!(client.try_ask("XPENDING orders packers")?[0] == rounds, "deliveries are missing");
        for round in 1..=rounds {
            let ttl = client.try_ask(format!("HTTL codes FIELDS 1 {round}"))?;
            ensure!(ttl[0].integer() > 0, "code {round} has the TTL {ttl}");
        }
        self.cached_pages()
    }
}
