// The Node part of long_figures.py, which stores the keys. The argument is a port.
import { fail } from "node:assert";
import { createRequire } from "node:module";
import { Cache } from "../../clients/node/src/index.js";

const require = createRequire(import.meta.url);
const url = `redis://127.0.0.1:${process.argv[2]}`;
const clients = { ioredis: new (require("ioredis"))(url), "node-redis": await require("redis").createClient({ url }).connect() };

async function cpu(read) {
  const began = process.cpuUsage();
  for (let count = 0; count < 1000; count++) await read();
  const { user, system } = process.cpuUsage(began);
  return user + system;
}

for (const [kind, client] of Object.entries(clients)) {
  const cache = new Cache(client, "cost");
  const ratios = [];
  while (ratios.length < 31) {
    ratios.push((await cpu(() => cache.getOrLoad("k", fail, { ttl: 600 }))) / (await cpu(async () => JSON.parse(await client.get("plain")))));
  }
  console.log(`${kind}: a hit takes ${ratios.sort((a, b) => a - b)[15].toFixed(2)} times the CPU of GET`);
  await client.quit();
}
