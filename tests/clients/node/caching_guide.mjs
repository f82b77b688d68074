// The JavaScript of docs/caching.md, as printed. The arguments are those of caching_guide.py.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";
import { createClient } from "redis";
import { createClient as createClient6 } from "redis-client-6";

const [page, port, mode, ...numbers] = process.argv.slice(2);
const [, source] = /```js\n(.*?)```/s.exec(readFileSync(page, "utf8"));
const compile = async (text) => (await import(`data:text/javascript,${encodeURIComponent(text)}`)).getOrLoad;
const getOrLoad = await compile(source);
const forNodeRedis = await compile(source.replaceAll(/client\.call\((.*)\);/g, "client.sendCommand([$1]);"));

async function tryFunction(getOrLoad, client, key) {
  const fail = () => Promise.reject(new RangeError());
  await assert.rejects(getOrLoad(client, key, fail), RangeError);
  assert.equal(await getOrLoad(client, key, () => undefined), null);
  assert.equal(await getOrLoad(client, key, fail), null);
  assert.equal(await client.del(key), 1);
  assert.equal(await getOrLoad(client, key, () => client.del(key).then(() => "old")), "old");
  let loads = 0;
  const load = () => sleep(30, { loads: ++loads });
  const values = await Promise.all(Array.from({ length: 20 }, () => getOrLoad(client, key, load, { wait: 600_000 })));
  assert.deepEqual(values, Array(20).fill({ loads: 1 }));
  assert.equal(await client.del(key), 1);
  assert.equal(await getOrLoad(client, key, () => "new"), "new");
}

async function tryLimits(client) {
  assert.ok((await getOrLoad(client, "js:slow", () => client.pttl("js:slow"), { lease: 600_000 })) > 60_000);
  await client.call("CACHE.GET", "js:stuck", "LEASE", 60_000);
  assert.equal(await getOrLoad(client, "js:stuck", () => "own", { wait: 50 }), "own");
  assert.equal((await client.call("CACHE.GET", "js:stuck"))[0], "busy");
}

/** The keys and tags of a Rust cache named `app:user`, as a client with the prefix `app:` reaches them. */
async function tryNames(plain, prefixed) {
  await getOrLoad(prefixed, "user:7", () => "shared");
  assert.equal(await getOrLoad(plain, "app:user:7", () => "other"), "shared");
  await plain.set("app:user\0tag:admins", "1");
  assert.equal(await prefixed.del("user\0tag:admins"), 1);
}

async function crowd(client, [ttl, stale, loads]) {
  const running = new Set();
  async function load() {
    const number = await client.incr("loads");
    await client.rpush("began", Date.now());
    return sleep(10, number);
  }
  const tracked = () => {
    const loading = load();
    running.add(loading);
    return loading;
  };
  await client.incr("ready");
  while ((await client.get("ready")) !== "4") await sleep(10);
  const call = async () => {
    while ((await getOrLoad(client, "crowd:key", tracked, { ttl, stale, wait: 600_000 })) < loads) await sleep(50);
  };
  await Promise.all(Array.from({ length: 50 }, call));
  // A refresh in the background must store its value before the connection closes.
  await Promise.all(running);
  await sleep(0);
}

const connect = (options) =>
  mode === "cluster" ? new Redis.Cluster([{ host: "127.0.0.1", port }], options) : new Redis({ port, ...options });
const client = connect({});
if (mode === "crowd") {
  await crowd(client, numbers.map(Number));
} else {
  const prefixed = connect({ keyPrefix: "app:" });
  const autoPipeliningIgnoredCommands = mode === "cluster" ? ["CACHE.GET", "CACHE.SET", "CACHE.RELEASE"] : [];
  const others = [connect({ keyPrefix: "piped:", enableAutoPipelining: true, autoPipeliningIgnoredCommands })];
  if (mode === "cluster") others.push(connect({ redisOptions: { keyPrefix: "nested:" } }));
  for (const each of [client, prefixed, ...others]) {
    const keys = ["ioredis:0", "ioredis:1", "ioredis:2", 7, Buffer.from([0xfe])];
    await Promise.all(keys.map((key) => tryFunction(getOrLoad, each, key)));
  }
  await tryNames(client, prefixed);
  await tryLimits(client);
  await Promise.all([prefixed, ...others].map((each) => each.quit()));
}
await client.quit();
if (mode === "alone") {
  const url = `redis://127.0.0.1:${port}`;
  const prefixed = ["app:", Buffer.from([0xff, 0x3a])].map((keyPrefix) => createClient6({ url, keyPrefix }));
  for (const other of [createClient({ url }), ...prefixed]) {
    await tryFunction(forNodeRedis, await other.connect(), "node-redis");
    await other.close();
  }
}
console.log("the guide's getOrLoad works");
