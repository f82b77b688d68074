// The Node counterpart of crates/client/examples/crowd.rs, with the same arguments.
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import { Cache } from "../../clients/node/src/index.js";

const Redis = createRequire(import.meta.url)("ioredis");
const [port, ttl, stale, loads] = process.argv.slice(2).map(Number);
const client = new Redis(port, "127.0.0.1", { socketTimeout: 600_000 });
const cache = new Cache(client, "crowd", { timeout: 600, maxWait: 600, requestTimeout: 600 });

async function load() {
  const number = await client.incr("loads");
  await client.rpush("began", Date.now());
  await sleep(10);
  return number;
}

async function call() {
  while ((await cache.getOrLoad("key", load, { ttl: ttl / 1000, stale: stale / 1000 })) < loads) await sleep(50);
}

await client.incr("ready");
while ((await client.get("ready")) !== "4") await sleep(10);
await Promise.all(Array.from({ length: 50 }, call));
await client.quit();
