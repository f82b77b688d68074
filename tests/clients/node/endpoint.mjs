// ioredis and node-redis in `cargo xtask check endpoint`, which describes the arguments and the output.

import { setTimeout as sleep } from "node:timers/promises";

const [name, route, pauseMs, ...ports] = process.argv.slice(2);
const nodes = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
// Both libraries report each lost connection as an event, and then connect again.
const ignore = () => {};

async function ioredis(job) {
  const { Redis } = await import("ioredis");
  const where = route === "sentinel" ? { sentinels: nodes, name: "mymaster" } : nodes[0];
  const client = new Redis({ ...where, connectionName: `${name}:${job}` }).on("error", ignore);
  return {
    count: (key, field) => client.hincrby(key, field, 1),
    pop: async (key) => (await client.blpop(key, 2))?.[1],
    subscribe: (hear) => client.on("message", (_, text) => hear(text)).subscribe(name),
    get: () => client.get(name),
  };
}

async function nodeRedis(job) {
  const { createClient, createSentinel } = await import("redis-client-6");
  const caching = job === "cache" ? { RESP: 3, clientSideCache: {} } : {};
  const named = { name: `${name}:${job}` };
  const client =
    route === "sentinel"
      ? createSentinel({ name: "mymaster", sentinelRootNodes: nodes, nodeClientOptions: named, ...caching })
      : createClient({ socket: nodes[0], ...named, ...caching });
  await client.on("error", ignore).connect();
  return {
    count: (key, field) => client.hIncrBy(key, field, 1),
    pop: async (key) => (await client.blPop(key, 2))?.element,
    subscribe: (hear) => client.subscribe(name, (text) => hear(text)),
    get: () => client.get(name),
  };
}

const connect = name.startsWith("ioredis") ? ioredis : nodeRedis;
const explain = (error) => error.message || error.constructor.name;

async function repeat(job, step) {
  const client = await connect(job);
  for (let round = 0; ; round++) {
    await step(client, String(round)).catch((error) => console.log("error", job, explain(error)));
    await sleep(Number(pauseMs));
  }
}

repeat("count", (client, round) => {
  const count = async (key) => console.log("count", key, round, await client.count(key, round).then(() => "ok", explain));
  return Promise.all([0, 1, 2, 3].map((at) => count(`${name}:${at}`)));
});
repeat("pop", async (client) => {
  for (let job; (job = await client.pop(`{${name}}jobs`)); ) console.log("pop", job);
});
repeat("cache", async (client) => console.log("cache", (await client.get()) ?? "0"));
await (await connect("subscribe")).subscribe((text) => console.log("subscribe", text));
