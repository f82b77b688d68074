// The same as hot.py, for `ioredis` or `node-redis-6`.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Cache } from "../../clients/node/src/index.js";

const [kind, mode, ...urls] = process.argv.slice(2);
const [url] = urls;
const library = createRequire(import.meta.url)(kind === "ioredis" ? kind : "redis-client-6");
const { username, password } = new URL(url);
let client;
if (kind === "ioredis") client = mode === "cluster" ? new library.Cluster(urls, { redisOptions: { username, password, socketTimeout: 5000 } }) : new library(url, { socketTimeout: 5000 });
else client = mode === "cluster" ? library.createCluster({ rootNodes: urls.map((it) => ({ url: it })), defaults: { username, password } }) : library.createClient({ url });
client.on("error", () => {});
if (kind !== "ioredis") await client.connect();

let [reads, requests, last] = [0, 0];
const send = client.sendCommand.bind(client);
client.sendCommand = (...args) => {
  requests += args.some((it) => it?.name === "CACHE.GET" || it?.[0] === "CACHE.GET");
  return send(...args);
};
createInterface({ input: process.stdin }).on("line", () => console.log(`counts ${reads} ${requests}`));
const cache = new Cache(client, "hot", { localTtl: 600 });
for (; ; await sleep(1)) {
  const value = await cache.get("k");
  reads++;
  if (value !== last) console.log(`value ${(last = value)} ${Date.now() / 1000}`);
}
