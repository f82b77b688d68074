// What test_writes.py checks for Python. test_values.py runs this with a server at PORT.
const { deepEqual, equal, ok, rejects, throws } = require("node:assert/strict");
const { after, test } = require("node:test");
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");
const { Cache, CacheError, CacheTimeout, WriteBehind } = require("../../clients/node");
const { insides } = require("../../clients/node/src/cache.js");
const { MemoryClient } = require("../../clients/node/src/testing.js");

const client = new Redis(Number(process.env.PORT), "127.0.0.1", { socketTimeout: 120_000 });
const [policy, patient] = [{ ttl: 600 }, { requestTimeout: 120, maxWait: 600, holdoff: 3600, onWarning() {} }];
const never = () => Promise.reject(new Error("the loader was called"));
let caches = 0;
/** Lets an invalidation give up soon, while reads stay patient. */
const hasty = (cache) => Object.assign(insides.get(cache).parts.store, { deletionTimeout: 0.05 }) && cache;
const open = (connection, options, name = `writes${caches++}`) => new Cache(connection, name, { ...patient, ...options });
after(() => client.quit());

async function until(condition) {
  while (!(await condition())) await sleep(10);
}

/** A client whose connection can be cut. */
function switchable() {
  const sendCommand = (words) => {
    connection.commands.push(words[0]);
    return connection.isDown ? Promise.reject(new Error("the connection is cut")) : client.callBuffer(...words);
  };
  const connection = { withTypeMapping() {}, sendCommand, commands: [], isDown: false };
  return connection;
}

test("the older of two overlapping writes never stays", async () => {
  for (const cache of [open(client), open(new MemoryClient())]) {
    for (const [inner, outer, version, cached] of [[1, 2], [2, 1], [1, 2, Number], [2, 1, BigInt, 2]]) {
      const write = (key) => cache.writeThrough(key, () => inner, { ...policy, version }).then(() => outer);
      deepEqual([await cache.writeThrough("k", write, { ...policy, version }), await cache.get("k")], [outer, cached]);
    }
    for (const write of [never, () => {}, () => new WeakMap()]) {
      deepEqual([await cache.writeThrough("k", () => 3, policy), await cache.get("k")], [3, 3]);
      await cache.writeThrough("k", write, policy).catch(() => {});
      equal(await cache.get("k"), undefined);
    }
  }
});

test("a refresh replaces a fresh value that is served meanwhile", async () => {
  for (const cache of [open(client), open(new MemoryClient())]) {
    await cache.setMany(Object.entries({ a: 1, b: null }), policy);
    equal(await cache.refresh("a", async (key) => (await cache.get(key)) + 1, policy), 2);
    await rejects(cache.refresh("a", never, policy), /loader/);
    deepEqual([...(await cache.getManyOrLoad(["a", "b"], never, policy)).values()], [2, null]);
  }
});

test("reads see pending writes, and bad rows stop no others", async () => {
  for (const cache of [open(client), open(new MemoryClient())]) {
    const [database, errors] = [new Map(), new Map([[3, new RangeError("no")], [5, new Error("down")]])];
    const save = (changes) => {
      for (const { key } of changes) if (errors.has(key)) throw errors.get(key);
      for (const { key, value } of changes) database.set(key, value);
    };
    const queue = new WriteBehind(cache, save, { ...policy, refused: (error) => error instanceof RangeError, batchSize: 4, interval: 0.01, maxPending: 10 });
    await rejects(cache.writeThrough(0, never, policy), /WriteBehind/);
    const rows = new Map([...[0, 1, 2, 3, 4, 5, 6, 7].map((it) => [it, it * 10]), ["é", "text"], ["gone", null]]);
    for (const [key, value] of [[0, -1], ...rows]) await queue.write(key, value);
    await rejects(queue.write("more", 1), /maxPending/);
    await cache.invalidateMatching("*");
    deepEqual([await cache.getOrLoad(0, never, policy), await cache.getManyOrLoad([...rows.keys()], never, policy)], [0, rows]);
    const running = queue.run();
    await until(async () => (await queue.stats()).pending === 1);
    deepEqual(database, new Map([...rows].filter(([key]) => !errors.has(key))));
    deepEqual([await cache.getOrLoad(3, () => "row", policy), await cache.getOrLoad(5, never, policy)], ["row", 50]);
    await rejects(queue.flush(0.01), CacheTimeout);
    queue.stop();
    await running;
    errors.delete(5);
    await queue.flush(120);
    const [letter] = await queue.deadLetters();
    deepEqual([database.get(5), letter.key, letter.value, letter.error], [50, 3, 30, "RangeError: no"]);
    await queue.discard(letter);
    deepEqual(await queue.stats(), { pending: 0, deadLetters: 0 });
  }
});

test("a replica serves fresh values, but not to a loader or after the process's own change", async (context) => {
  // The client in memory stands for a replica that lags.
  const replica = new MemoryClient();
  await replica.sendCommand(["CACHE.SET", "replicated:a", '"old"', "TTL", "600000"]);
  const cache = open(client, { readClient: replica }, "replicated");
  equal(await cache.getOrLoad("b", async () => (await cache.get("a")) ?? "primary", policy), "primary");
  deepEqual([await cache.get("a"), ...(await cache.getManyOrLoad(["a", "b"], never, policy)).values()], ["old", "old", "primary"]);
  const frozen = performance.now();
  context.mock.method(performance, "now", () => frozen);
  await cache.invalidate("a");
  equal(await cache.get("a"), undefined);
  throws(() => open(client, { readClient: replica, localTtl: 1 }), /localTtl/);
});

test("one limit covers a cold cache", async () => {
  const [cache, gates] = [open(client, { maxLoads: 2 }), []];
  const load = (key) => new Promise((resolve) => gates.push(resolve)).then(() => cache.getOrLoad(`part${key}`, () => key, policy));
  await cache.set("stale", "old", { ttl: 0.001, stale: 600 });
  const values = Promise.all([0, 1, 2, 3].map((key) => cache.getOrLoad(key, load, policy)));
  await until(async () => gates.length >= 2 && (await cache.get("stale")) === undefined);
  deepEqual([await cache.getOrLoad("stale", () => "new", { ...policy, stale: 600 }), gates.length, cache.stats().staleHits], ["old", 2, 1]);
  for (const at of [0, 1, 2, 3]) await until(() => gates[at]).then(() => gates[at]());
  deepEqual(await values, [0, 1, 2, 3]);
  ok(cache.stats().loadSeconds > 0);
});

test("in an outage, a process serves its last values, but not what it has invalidated", async () => {
  const connection = switchable();
  const [cache, other] = [0, 1].map(() => hasty(open(connection, { outageTtl: 600 }, "riding")));
  await cache.set("read", 1, policy).then(() => cache.get("read"));
  for (const key of ["loaded", "deleted", "tagged"]) await cache.getOrLoad(key, () => 1, { ...policy, tags: [key] });
  await cache.getOrLoad("expired", () => 1, { ttl: 0.001 });
  await sleep(5);
  connection.isDown = true;
  await other.invalidate("deleted");
  await cache.invalidateTags("tagged");
  deepEqual([cache.stats().queuedInvalidations, cache.stats().failedInvalidations], [2, 1]);
  equal(await cache.getOrLoad("expired", never, { ...policy, stale: 600 }), 1);
  const keys = ["read", "loaded", "deleted", "tagged", "expired", "new"];
  connection.commands.length = 0;
  deepEqual(await Promise.all(keys.map((key) => cache.getOrLoad(key, () => 2, policy))), [1, 1, 2, 2, 2, 2]);
  deepEqual([...(await cache.getManyOrLoad(keys, never, policy)).values()], [1, 1, 2, 2, 2, 2]);
  ok(!connection.commands.includes("CACHE.GET"));
  await client.del("riding:read");
  connection.isDown = false;
  await until(async () => !cache.stats().queuedInvalidations && (await cache.get("read")) === undefined);
  deepEqual(await Promise.all(keys.map((key) => cache.get(key))), [undefined, 1, undefined, undefined, undefined, undefined]);
});

test("an invalidation in a known outage rejects without a request", async () => {
  const connection = Object.assign(switchable(), { isDown: true });
  const cache = hasty(open(connection));
  await rejects(cache.invalidate("a"), CacheError);
  connection.commands.length = 0;
  for (const key of "bc") await rejects(cache.invalidate(key), CacheError);
  deepEqual(connection.commands, []);
  connection.isDown = false;
  await cache.close();
});

test("objects of different classes cannot share the key of a method", async () => {
  class Person {
    id = 7;
  }
  const role = open(new MemoryClient()).cached(function () { return this.constructor.name; }, function () { return { key: this.id, ...policy }; });
  equal(await role.call(new Person()), "Person");
  await rejects(role.call(new (class Admin extends Person {})()), /different classes/);
});
