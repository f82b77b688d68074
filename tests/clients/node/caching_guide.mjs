// The JavaScript of docs/caching.md, as printed. The arguments are those of caching_guide.py.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";
import { createClient } from "redis";

const [page, port, mode, ...numbers] = process.argv.slice(2);
const [, source] = /```js\n(.*?)```/s.exec(readFileSync(page, "utf8"));
const { getOrLoad } = await import(`data:text/javascript,${encodeURIComponent(source)}`);

async function tryFunction(client, key) {
  const fail = () => Promise.reject(new RangeError());
  await assert.rejects(getOrLoad(client, key, fail), RangeError);
  assert.equal(await getOrLoad(client, key, () => undefined), null);
  assert.equal(await getOrLoad(client, key, fail), null);
  await client.call("DEL", key);
  assert.equal(await getOrLoad(client, key, () => client.call("DEL", key).then(() => "old")), "old");
  let loads = 0;
  const load = () => sleep(30, { loads: ++loads });
  const values = await Promise.all(Array.from({ length: 20 }, () => getOrLoad(client, key, load)));
  assert.deepEqual(values, Array(20).fill({ loads: 1 }));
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
    while ((await getOrLoad(client, "crowd:key", tracked, { ttl, stale })) < loads) await sleep(50);
  };
  await Promise.all(Array.from({ length: 50 }, call));
  // A refresh in the background must store its value before the connection closes.
  await Promise.all(running);
  await sleep(0);
}

const client = mode === "cluster" ? new Redis.Cluster([{ host: "127.0.0.1", port }]) : new Redis({ port });
if (mode === "crowd") {
  await crowd(client, numbers.map(Number));
} else {
  for (let n = 0; n < 5; n++) await tryFunction(client, `ioredis:${n}`);
}
await client.quit();
if (mode === "alone") {
  const other = await createClient({ url: `redis://127.0.0.1:${port}` }).connect();
  await tryFunction({ call: (...words) => other.sendCommand(words) }, "node-redis");
  await other.close();
}
console.log("the guide's getOrLoad works");
