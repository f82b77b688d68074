// What only the Node package has, loaded as CommonJS. test_values.py runs this in an empty folder, with a server at PORT,
// and one at OWN_PORT whose options it may change.
const { deepEqual, equal, ok, rejects, throws } = require("node:assert/strict");
const { AsyncLocalStorage } = require("node:async_hooks");
const { spawnSync } = require("node:child_process");
const { mkdirSync, writeFileSync } = require("node:fs");
const { createServer } = require("node:http");
const { dirname } = require("node:path");
const { after, test } = require("node:test");
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");
const { Cache, typedJson } = require("../../clients/node");
const { compress, decompress } = require("../../clients/node/src/lz4.js");
const { MemoryClient } = require("../../clients/node/src/testing.js");
const { createHandler } = require("../../clients/node/src/next");

const client = new Redis(Number(process.env.PORT), "127.0.0.1", { socketTimeout: 120_000 });
const [policy, patient] = [{ ttl: 600 }, { requestTimeout: 120, holdoff: 3600, onWarning() {} }];
after(() => client.quit());

async function until(condition) {
  while (!(await condition())) await sleep(10);
}

/** A client that fails each of these commands once. CACHE.GET reaches the server first. @param {string[]} commands */
function flaky(...commands) {
  const errors = new Set(commands);
  const sendCommand = async (words) => {
    if (!errors.delete(words[0])) return client.callBuffer(...words);
    if (words[0] === "CACHE.GET") await client.call(...words);
    throw new Error("connection lost");
  };
  return { withTypeMapping() {}, sendCommand, errors };
}

/** A client that fails the commands which match its property `refuses`. */
function switchable() {
  const failure = new Error("NOPERM this user has no such right");
  const connection = { withTypeMapping() {}, sendCommand: (words) => (connection.refuses?.test(words[0]) ? Promise.reject(failure) : client.callBuffer(...words)) };
  return connection;
}

test("typed values come back unchanged, and others are refused with the cure", async () => {
  const codec = typedJson({ URL: { type: URL, encode: String, decode: (text) => new URL(text) } });
  const values = [new Date(7), new Set([1]), new Map([[1, new Date(0)]]), Buffer.from([255]), NaN, [undefined], new URL("a:b")];
  const all = [values, 2n ** 70n, { $larder: "Date", value: 1 }, JSON.parse('{"__proto__": 1}')];
  deepEqual(codec.decode(Buffer.from(codec.encode(all))), all);
  throws(() => codec.encode(/a/), /RegExp/);
  const cache = new Cache(client, "typed", patient);
  for (const [at, value] of [{ a: [1, null], b: undefined }, -0, Object.create(null), ...values].entries()) {
    for (const loader of [() => ({ value }), String]) deepEqual(await cache.getOrLoad(at, loader, policy), { value });
  }
  await rejects(cache.getOrLoad("k", () => new (class Row {})(), policy), /typedJson\(/);
  for (const value of [{ toJSON() {} }, Object.create({ a: 1 })]) await rejects(cache.getOrLoad("k", () => value, policy), /such as a plain object$/);
  for (const value of [Array(1), { [Symbol()]: 1 }]) await rejects(cache.getOrLoad("k", () => value, policy), /copy the items/);
});

test("a number that JSON would write with other digits is typed", () => {
  const codec = typedJson();
  deepEqual([2 ** 53, 1e20, 2 ** 60].map((it) => codec.encode(it).startsWith("\0typed")), [false, false, true]);
  equal(codec.decode(Buffer.from(codec.encode(2 ** 60))), 2 ** 60);
});

test("seeded typed values come back unchanged", () => {
  let seed = 1;
  const draw = (count) => (seed = (seed * 48271) % 2147483647) % count;
  const leaves = [null, undefined, NaN, 0.1, "$larder", 7n, new Date(7), new Uint8Array([255]), new URL("a:b")];
  const shapes = [(it) => it, (it) => new Set(it), (it) => new Map(it.entries()), (it) => ({ ...it }), (it) => ({ $larder: it })];
  const value = (depth) => (depth ? shapes[draw(shapes.length)](Array.from({ length: draw(4) }, () => value(draw(depth)))) : leaves[draw(leaves.length)]);
  const codec = typedJson();
  for (const original of Array.from({ length: 300 }, () => value(4))) deepEqual(codec.decode(Buffer.from(codec.encode(original))), original);
});

test("the library and the server restore seeded values that were compressed", async () => {
  let seed = 1;
  const draw = (count) => (seed = (seed * 48271) % 2147483647) % count;
  const cache = new Cache(client, "lz4", { ...patient, compressAbove: 0, codec: { encode: (it) => it, decode: (it) => Buffer.from(it) } });
  let compressed = 0;
  for (let round = 0; round < 100; round++) {
    // The lengths lie around those at which the format needs a further byte, and around its greatest distance.
    const piece = () => Buffer.from(Array.from({ length: [1, 4, 15, 19, 270, 274, 65_535][draw(round ? 6 : 7)] + draw(3) }, () => draw(256)));
    const pieces = Array.from({ length: 1 + draw(8) }, piece);
    const value = Buffer.concat(Array.from({ length: 1 + draw(40) }, () => pieces[draw(pieces.length)]));
    await cache.getOrLoad(round, () => value, policy);
    deepEqual([await cache.get(round), (await client.callBuffer("CACHE.GET", `lz4:${round}`))[1]], [value, value]);
    compressed += (await client.strlen(`lz4:${round}`)) < value.length;
  }
  ok(compressed > 50);
});

test("a damaged block is refused, or has the length that it claims", () => {
  let seed = 1;
  const draw = (count) => (seed = (seed * 48271) % 2147483647) % count;
  for (let round = 0; round < 5000; round++) {
    const whole = compress(Buffer.from(Array.from({ length: draw(300) }, () => draw(3))));
    whole[draw(whole.length)] = draw(256);
    const block = draw(4) ? whole : whole.subarray(0, draw(whole.length));
    try {
      equal(decompress(block).length, block.readUInt32LE(0));
    } catch (error) {
      equal(error.message, "the compressed value is damaged");
    }
  }
});

test("a cached function is refused if its calls would share a key", async () => {
  const memory = new MemoryClient();
  const cache = new Cache(memory, "c");
  const orders = (user, page = 1) => `${user} ${page}`;
  await rejects(cache.cached(orders, (_, page) => ({ key: `a${page}`, ...policy }))("ann", 1), /omits argument 0.*ignore: \[0\]/);
  await rejects(cache.cached(orders, (user) => ({ key: `b${user}`, ...policy }))("ann", 2), /omits argument 1/);
  await rejects(cache.cached(function () { return this.id; }, () => ({ key: "c", ...policy })).call({ id: 1 }), /omits 'this'/);
  equal(await cache.cached(orders, (_, page) => ({ key: `d${Math.min(page, 9)}`, ...policy }), { ignore: [0] })("ann", 50), "ann 50");
  const [title, price] = [(id) => `title ${id}`, (id) => id * 2].map((fn) => cache.cached(fn, (id) => ({ key: id, ...policy })));
  deepEqual(await Promise.all([7, 8].map(title)), ["title 7", "title 8"]);
  await rejects(price(7), /same key as another/);
  const twin = new Cache(memory, "c").cached((id) => `twin ${id}`, (id) => ({ key: id, ...policy }));
  await rejects(twin(7), /same key as another/);
  await rejects(cache.cached(String, (query) => ({ key: `e${query}`, ...policy }))({ page: 1 }), /object Object/);
});

test("arguments cannot run into each other, or reach the key of another function", async () => {
  for (const [keyOf, first, second, isCached] of [
    [(a, b) => `${a}:${b}`, ["x", "y:z"], ["x:y", "z"], true],
    [(a, b) => `${a}${b}`, [1, 23], [12, 3], false],
    [({ a, b }) => `${a.toLowerCase()}:${b}`, [{ a: "x", b: "y:z" }], [{ a: "x:y", b: "z" }], true],
    [(a, b) => `${a}:${b}`.toLowerCase(), ["X", "y:z"], ["X:y", "z"], true],
    [(a, b) => [...a, ...b].join(), [["x"], ["y", "z"]], [["x", "y"], ["z"]], false],
    [(a) => `k${a}`, [1], ["1"], true],
    [({ id }) => `k${id}`, [{ id: 1 }], [{ id: "1" }], true],
    [(a) => `k${a}`, [null], ["null"], true],
    [(a) => `k${a}`, [["x", "y"]], [["x,y"]], true],
    [(a) => encodeURIComponent(a), [["x", "y"]], [["x,y"]], true],
    [(a) => `k${a}`, [new Date(0)], [new Date(1)], true],
  ]) {
    const cache = new Cache(new MemoryClient(), "c", patient);
    const read = cache.cached((...args) => args, (...args) => ({ key: keyOf(...args), ...policy }));
    deepEqual([await read(...first), await read(...second), await read(...first), cache.stats().hits > 0], [first, second, first, isCached]);
  }
  for (const keyOf of [(...args) => JSON.stringify(args), (a, b) => `${encodeURIComponent(a)}:${encodeURIComponent(JSON.stringify(b))}`]) {
    const cache = new Cache(new MemoryClient(), "c", patient);
    await cache.cached((a, b) => [a, b], (a, b) => ({ key: keyOf(a, b), ...policy }))('x:","y', ["y,z"]);
    equal(cache.stats().loads, 1);
  }
  const users = new Cache(new MemoryClient(), "user", patient);
  const profile = users.cached(() => "profile", (name) => ({ key: name, ...policy }));
  const phone = users.cached(() => "phone", (name) => ({ key: `${name}:phone`, ...policy }));
  deepEqual([await profile("ada:phone"), await phone("ada"), await profile("ada:phone"), await profile("bob:x")], ["profile", "phone", "profile", "profile"]);
  deepEqual([await users.get("ada:phone"), await users.get("bob:x")], ["phone", "profile"]);
});

test("an outer value inherits the tags of its parts, in its local copy and while their invalidation is queued", async () => {
  const connection = switchable();
  const [parts, pages, local] = [new Cache(connection, "parts", patient), new Cache(connection, "pages", patient), new Cache(client, "pages", { ...patient, localTtl: 600 })];
  let row = 1;
  const part = () => parts.getOrLoad("k", (_, { addTags }) => addTags("t") ?? row, policy);
  const loaders = [part, part, () => parts.get("k"), async () => (await parts.getManyOrLoad(["k"], String, policy)).get("k"), () => pages.getOrLoad(0, String, policy)];
  for (const refuses of [undefined, /DEL/, undefined]) {
    for (const [key, loader] of loaders.entries()) equal(await pages.getOrLoad(key, loader, policy), row);
    await until(async () => {
      const reads = await client.info("commandstats");
      return (await local.get(1)) === row && reads.match(/cache.get:calls=\d+/)[0] === (await client.info("commandstats")).match(/cache.get:calls=\d+/)[0];
    });
    [connection.refuses, row] = [refuses, row + 1];
    await parts.invalidateTags("t").catch(() => {});
    for (const key of loaders.keys()) equal(await pages.get(key), undefined);
    if (!refuses) equal(await local.get(1), undefined);
    connection.refuses = undefined;
    await until(async () => !(await client.exists("pages:1", "parts:k")) && (await pages.set("idle", 1, { ...policy, tags: [] }), await parts.set("idle", 1, policy), await parts.get("idle")));
  }
  await local.close();
});

test("an outer value inherits the tags of a part that has failed", async () => {
  const [parts, pages] = ["failed", "catching"].map((name) => new Cache(client, name, { ...patient, maxWait: 600 }));
  for (const tag of ["named", "added"]) {
    const { waits } = parts.stats();
    async function missing(_, { addTags }) {
      addTags("added");
      await until(() => parts.stats().waits > waits);
      throw new Error("no row");
    }
    // One page runs the loader, and the other gets its error.
    const page = () => parts.getOrLoad("k", missing, { ...policy, tags: ["named"] }).catch(() => "not found");
    await Promise.all(["a", "b"].map((key) => pages.getOrLoad(key, page, policy)));
    deepEqual([await pages.get("a"), await pages.get("b")], ["not found", "not found"]);
    await parts.invalidateTags(tag);
    deepEqual([await pages.get("a"), await pages.get("b")], [undefined, undefined]);
  }
});

test("a hook surrounds each refresh in the background", async () => {
  const [memory, request] = [new MemoryClient(), new AsyncLocalStorage()];
  const cache = new Cache(memory, "c", { maxWait: 600, backgroundRefresh: true, aroundRefresh: (refresh) => request.run("own", refresh) });
  const read = () => request.run("caller's", () => cache.getOrLoad("k", () => request.getStore(), { ttl: 60, stale: 600 }));
  equal(await read(), "caller's");
  memory.advance(60);
  equal(await read(), "caller's");
  await until(async () => (await cache.get("k")) === "own");
});

test("a queued deletion spares a value that was set since", async () => {
  const connection = switchable();
  const cache = new Cache(connection, "spared", patient);
  connection.refuses = /DEL|CHANGED/;
  await rejects(cache.invalidate("k"));
  await cache.set("k", 2, policy);
  await cache.close();
  equal(await new Cache(client, "spared", patient).get("k"), 2);
});

test("a cached function invalidates its result, and the client in memory lets time pass", async () => {
  const memory = new MemoryClient();
  const cache = new Cache(memory, "c");
  let loads = 0;
  const read = cache.cached(() => ++loads, (id) => ({ key: id, ttl: 600, stale: 0 }));
  const method = cache.cached(() => ++loads, function () { return { key: this.id, ...policy }; });
  for (const end of [() => read.invalidate(7), () => method.invalidate.call({ id: 7 }), () => memory.advance(600), () => memory.clear(), () => {}]) {
    equal(await read(7), await read(7));
    await end();
  }
  equal(loads, 5);
  await rejects(method.invalidate(), TypeError);
  await rejects(cache.getOrLoad(1, () => 1, { ttl: () => undefined }), /the function 'ttl'/);
});

test("the caches of a client share a bounded backlog", async () => {
  const connection = switchable();
  const [one, two] = ["one", "two"].map((name) => new Cache(connection, `backlog:${name}`, { ...patient, tagScope: "backlog" }));
  for (const tags of [["t"], [...Array.from({ length: 60_000 }, (_, at) => `${at}`.padEnd(200)), "t"]]) {
    await two.set("k", 1, { ...policy, tags: ["t"] });
    connection.refuses = /DEL|INVALIDATE/;
    await rejects(one.invalidateTags(...tags), { name: "CacheError" });
    equal(await two.get("k"), undefined);
    connection.refuses = undefined;
    await until(async () => !(await client.exists("backlog:two:k")));
  }
});

test("close reports only the cache's own invalidations", async () => {
  const [connection, warnings] = [switchable(), []];
  const [one, two, idle, last] = [1, 2, 3, 4].map(() => new Cache(connection, "own", { ...patient, onWarning: (it) => warnings.push(it) }));
  connection.refuses = /DEL|CHANGED/;
  for (const cache of [one, two]) await rejects(cache.invalidate("k"));
  await idle.close();
  for (const cache of [one, two]) await rejects(cache.close(), /while another cache of its client is open/);
  await last.close();
  deepEqual(warnings, ["Failed invalidations are lost, so their entries stay until their TTLs end: keys of the cache 'own' (1)"]);
});

test("close waits for an invalidation that is running", async () => {
  const cache = new Cache({ withTypeMapping() {}, sendCommand: () => sleep(20).then(() => Promise.reject(new Error("NOPERM"))) }, "running", patient);
  await Promise.all([rejects(cache.invalidate("k")), rejects(cache.close(), /have not succeeded/)]);
});

test("an invalidation does not wait for a client that is reconnecting, and close gets it through", async () => {
  const sleepy = new Redis(Number(process.env.PORT), "127.0.0.1", { retryStrategy: () => 600_000 });
  const cache = new Cache(sleepy, "sleepy", { timeout: 600, requestTimeout: 0.05, onWarning() {} });
  await client.set("sleepy:k", 1);
  await client.client("KILL", "ID", await sleepy.client("ID"));
  await until(() => sleepy.status === "reconnecting");
  await rejects(cache.invalidate("k"), /has no connection/);
  await cache.close().finally(() => sleepy.disconnect());
  equal(await client.exists("sleepy:k"), 0);
});

test("a process that ends tries its failed invalidations again, or logs their loss", async () => {
  for (const [end, isLost] of [["", false], ["process.exit()", true], ["setInterval(() => {}, 99); process.kill(process.pid)", false]]) {
    await client.set("ending:k", 1);
    const program = `
      const client = new (require("ioredis"))(${process.env.PORT}, "127.0.0.1");
      const cache = new (require(${JSON.stringify(require.resolve("../../clients/node"))}).Cache)(client, "ending");
      client.once("end", () => cache.invalidate("k").catch(() => { ${end} })).quit();`;
    const { status, signal, stderr } = spawnSync(process.execPath, ["-e", program], { encoding: "utf8" });
    deepEqual([status ?? signal, await client.exists("ending:k"), stderr.includes("keys of the cache 'ending' (1)")], [end.includes("kill") ? "SIGTERM" : 0, Number(isLost), isLost]);
  }
});

test("a loader of several keys must return a Map", async () => {
  const cache = new Cache(new MemoryClient(), "c");
  for (const result of [{ 1: 1 }, [{ id: 1 }], undefined]) await rejects(cache.warm([1], () => result, policy), /must return a Map/);
});

test("a paused cache sends nothing until its client has reconnected", async () => {
  let sent = 0;
  const silent = { isReady: false, withTypeMapping() {}, sendCommand: () => new Promise(() => void sent++) };
  const cache = new Cache(silent, "silent", { ...patient, requestTimeout: 0.01 });
  for (const key of "abc") await cache.getOrLoad(key, () => 1, policy);
  await sleep(1100);
  for (const [isReady, expected] of [[false, 3], [true, 4]]) {
    silent.isReady = isReady;
    await cache.getOrLoad("d", () => 1, policy);
    equal(sent, expected);
  }
});

test("cached keeps this, and counts", async () => {
  const events = [];
  const cache = new Cache(client, "this", { ...patient, onEvent: (name) => events.push(name) });
  const shop = { id: 7, read: cache.cached(function () { return this.id; }, function () { return { key: this.id, ...policy }; }) };
  deepEqual([await shop.read(), await shop.read(), events, cache.stats().hits], [7, 7, ["misses", "loads", "hits"], 1]);
});

test("a lease is released after a lost connection", async () => {
  const open = (...commands) => new Cache(flaky(...commands), "lost", { ...patient, lease: 600, maxWait: 600 });
  equal(await open("CACHE.SET", "CACHE.RELEASE").getOrLoad("k", String, policy), "k");
  while (await client.exists("lost:k")) await sleep(10);
  // The repeated read finds the lease of its first try.
  equal(await open("CACHE.GET").getOrLoad("k", String, policy), await open().get("k"));
});

test("a load is aborted when its last caller has left, unless it is a refresh", async () => {
  const cache = new Cache(client, "abort", { ...patient, maxWait: 120, lease: 600 });
  const [loads, controllers] = [[], [new AbortController(), new AbortController(), new AbortController()]];
  const hang = (_, { signal }) => new Promise((resolve, reject) => loads.push({ signal, resolve }) && (signal.onabort = () => reject(signal.reason)));
  const call = (key, at) => rejects(cache.getOrLoad(key, hang, { ...policy, stale: 600, signal: controllers[at].signal }), { name: "AbortError" });
  const calls = [call("k", 0), call("k", 1)];
  await until(() => loads.length && cache.stats().waits);
  controllers[0].abort();
  await Promise.all([calls[0], sleep(20)]);
  equal(loads[0].signal.aborted, false);
  controllers[1].abort();
  await calls[1];
  await until(async () => loads[0].signal.aborted && !(await client.exists("abort:k")));

  await cache.getOrLoad("stale", () => "old", { ttl: 0.001, stale: 600 });
  await sleep(5);
  const refresh = call("stale", 2);
  await until(() => loads[1]);
  controllers[2].abort();
  await Promise.all([refresh, sleep(20)]);
  loads[1].resolve("new");
  await until(async () => (await cache.getOrLoad("stale", String, { ...policy, stale: 600 })) === "new");
  equal(loads[1].signal.aborted, false);
});

test("a deadline aborts a load, and maxLoadTime a refresh", async () => {
  const cache = new Cache(client, "deadline", { ...patient, timeout: 0.05, maxLoadTime: 0.1 });
  await client.call("CACHE.SET", "deadline:stale", "1", "TTL", 1, "STALE", 600_000);
  await sleep(5);
  for (const key of ["stale", "missing"]) {
    let seen;
    await cache.getOrLoad(key, (_, { signal }) => new Promise(() => (seen = signal)), { ...policy, stale: 600 }).catch((error) => equal(error.name, "CacheTimeout"));
    await until(() => seen?.aborted);
  }
});

test("a frozen server holds no call for long, and a client without a timeout is reported once", async (context) => {
  const frozen = require("node:net").createServer().unref();
  await new Promise((resolve) => frozen.listen(0, "127.0.0.1", resolve));
  const [warnings, careless] = [[], new Redis(frozen.address().port, "127.0.0.1", { enableReadyCheck: false, disableClientInfo: true, protocol: 2 })];
  context.after(() => careless.disconnect());
  await until(() => careless.status === "ready");
  const cache = new Cache(careless, "frozen", { timeout: 600, requestTimeout: 0.01, onWarning: (text) => warnings.push(text) });
  for (const key of "ab") equal(await cache.getOrLoad(key, String, policy), key);
  equal(warnings.filter((text) => text.includes("socketTimeout")).length, 1);
  for (const method of ["invalidate", "invalidateTags", "invalidateMatching"]) await rejects(cache[method]("k"), /repeated in the background/);
  // The end of this process need not wait for them.
  careless.sendCommand = (command) => command.resolve(0);
  await cache.close();
});

test("a read gets more time after a stall of the event loop, in which the client has lost its connection", async () => {
  const reconnecting = { withTypeMapping() {}, sendCommand: (words) => client.callBuffer(...words) };
  const cache = new Cache(reconnecting, "stalled", { ...policy, onWarning() {} });
  await cache.set("k", "stored");
  const reply = Promise.resolve(await client.callBuffer("CACHE.GET", "stalled:k"));
  // The reply comes after the deadline of 2 s, as it does once the client has connected again.
  reconnecting.sendCommand = () => sleep(2100).then(() => sleep(20, reply));
  const read = cache.getOrLoad("k", () => "loaded");
  await sleep(10);
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2200);
  equal(await read, "stored");
});

/** Returns an instance of Next.js, and a function that starts a request to it. @param {string} name */
function instance(name, build = "one", connection = client, options = {}) {
  mkdirSync(build, { recursive: true });
  const files = { BUILD_ID: "same", "required-server-files.json": { config: { deploymentId: build } }, "prerender-manifest.json": { notFoundRoutes: ["/gone"] } };
  for (const [file, content] of Object.entries(files)) writeFileSync(`${build}/${file}`, JSON.stringify(content));
  const Handler = createHandler(() => connection, name, { ...patient, maxWait: 0.05, ...options });
  return [Handler, (_requestHeaders = {}) => new Handler({ serverDistDir: `${build}/server`, _requestHeaders })];
}

/** Gives a site a record of revalidations that is older than its build. */
const predateBuild = (name) => void client.multi().hsetnx(`${name}:revalidations`, "epoch", "1.0").hsetnx(`${name}:revalidations`, "number", 1).exec();

const TAG = "t".repeat(256);
const getPage = async (request) => (await request.get("/", { kind: "APP_PAGE" }))?.value.html;
const setPage = (request, html) => request.set("/", { html, headers: { "x-next-cache-tags": TAG } }, { cacheControl: { revalidate: false } });
const result = (text) => ({ value: new Response(text).body, tags: [TAG], timestamp: performance.timeOrigin + performance.now(), revalidate: 600, expire: 600 });

async function visit(request, html) {
  return (await getPage(request)) ?? setPage(request, html).then(() => html);
}

test("a page from before a revalidation is not stored, however the renders overlap", async () => {
  for (const isOneRequest of [false, true]) {
    const [, request] = instance(`overlap${isOneRequest}`);
    const first = request();
    await getPage(first);
    await request().revalidateTag(TAG);
    await getPage(isOneRequest ? first : request());
    await setPage(first, "old");
    await setPage(request(), "without a miss");
    deepEqual([await visit(request(), "new"), await visit(request(), "newer")], ["new", "new"]);
  }
});

test("a function from before a revalidation is not stored, nor is a page that has joined it", async () => {
  const [Handler, request] = instance("joined");
  await Handler.get("f", []);
  const [old, page] = [result("old"), request()];
  await Handler.updateTags([TAG]);
  await Promise.all([Handler.get("f", []), getPage(page)]);
  await Handler.set("f", old);
  await setPage(page, "old");
  deepEqual([await Handler.get("f", []), await getPage(request())], [undefined, undefined]);
});

test("data is shared by paths, until the reader's path is revalidated or the record is lost", async () => {
  const [Handler] = instance("paths");
  for (const end of [() => Handler.updateTags(["/b"]), () => client.del("paths:revalidations"), () => {}]) {
    equal(await Handler.get("f", ["/b"]), undefined);
    await Handler.set("f", result("data"));
    await Handler.updateTags(["/c"]);
    for (const path of ["/a", "/b"]) equal(await new Response((await Handler.get("f", [path])).value).text(), "data");
    await end();
  }
});

test("the handler shares its tags with the other caches, also during a render", async () => {
  const [Handler] = instance("sharing");
  const other = new Cache(client, "other", { ...patient, ...policy });
  const store = async (meanwhile) => {
    await Handler.get("f", []);
    const entry = { ...result("data"), tags: ["shared"] };
    await meanwhile();
    await Handler.set("f", entry);
    return Boolean(await Handler.get("f", []));
  };
  deepEqual([await store(() => other.invalidateTags("shared")), await store(() => {})], [false, true]);
  await other.invalidateTags("shared");
  equal(await Handler.get("f", []), undefined);
  await other.set("k", 1, { tags: ["shared"] });
  await Handler.updateTags(["shared"]);
  equal(await other.get("k"), undefined);
});

test("a render just after a revalidation is due again when the hold-off ends", async () => {
  for (const [name, profile] of [["heldPath", undefined], ["heldStale", { expire: 600 }]]) {
    const [Handler] = instance(name, "one", client, { holdoff: 1 });
    const isFresh = async () => (await Handler.get("f", ["_N_T_/"]))?.revalidate > 0;
    const began = Date.now();
    await Handler.updateTags(["_N_T_/"], profile);
    await isFresh();
    const isInTime = Date.now() < began + 900;
    await Handler.set("f", result("before the commit"));
    if (isInTime) await until(async () => !(await isFresh()));
  }
});

test("builds have their own pages, and a failed revalidation reaches both in the end", async () => {
  const connection = flaky();
  const [[, one], [, two]] = [instance("builds", "one", connection), instance("builds", "two")];
  deepEqual([await visit(one(), "one"), await visit(two(), "two"), await getPage(one())], ["one", "two", "one"]);
  connection.errors.add("EVAL").add("CACHE.INVALIDATE");
  await one().revalidateTag([TAG]);
  equal(await getPage(one()), undefined);
  while (await getPage(two())) await sleep(10);
  for (const key of await client.keys("builds:*")) ok((await client.ttl(key)) !== -1);
});

/** Returns a function that starts a request, and the counters that have grown. No lock of this instance ends by itself. */
function patientInstance(name) {
  const events = [];
  return [instance(name, "one", client, { maxWait: 600, onEvent: (it) => events.push(it) })[1], events];
}

const PAGE = { kind: "APP_PAGE" };
const age = (entry) => (performance.timeOrigin + performance.now() - entry.lastModified) / 1000;
const isDue = (entry) => age(entry) > entry.cacheControl.revalidate && entry.cacheControl.revalidate !== false;

test("a fresh page has its true age, and one request renders a stale one", async () => {
  const [request] = patientInstance("ages");
  const first = request();
  await first.get("/", PAGE);
  await first.set("/", { html: "old" }, { cacheControl: { revalidate: 600 } });
  const { lastModified } = await request().get("/", PAGE);
  await sleep(5);
  equal((await request().get("/", PAGE)).lastModified, lastModified);

  await first.set("/other", { html: "old" }, { cacheControl: { revalidate: 0.001 } });
  await sleep(5);
  const began = performance.timeOrigin + performance.now();
  const entries = [await request({ purpose: "prefetch" }).get("/other", PAGE), await request().get("/other", PAGE), await request().get("/other", PAGE)];
  deepEqual(entries.map((it) => it.lastModified < began), [true, true, false]);
});

test("a revalidation with a profile leaves entries stale until it expires", async () => {
  const [request] = patientInstance("profile");
  const [first, DATA] = [request(), { kind: "FETCH", revalidate: 600, tags: [TAG] }];
  await visit(first, "old");
  await first.get("data", DATA);
  await first.set("data", { data: "old", revalidate: 600 }, { tags: [TAG] });
  await request().revalidateTag([TAG], { expire: 600 });
  const renderer = request();
  const [mine, others] = [await renderer.get("/", PAGE), await request().get("/", PAGE)];
  deepEqual([mine.value.html, isDue(mine), others.value.html, isDue(others)], ["old", true, "old", false]);
  // Each reader that may build a page from the data learns that it is stale.
  for (const reader of [renderer, request()]) ok(age(await reader.get("data", DATA)) > 600);
  await setPage(renderer, "new");
  const fresh = await request().get("/", PAGE);
  deepEqual([fresh.value.html, isDue(fresh)], ["new", false]);
  await request().revalidateTag([TAG], { expire: 0.001 });
  await sleep(5);
  equal(await getPage(request()), undefined);
});

test("a function that is marked stale is served, and asks for its refresh", async () => {
  const [Handler] = instance("marked");
  await Handler.get("f", []);
  await Handler.set("f", result("old"));
  await Handler.updateTags([TAG], { expire: 600 });
  equal((await Handler.get("f", [])).revalidate, -1);
  await Handler.set("f", result("new"));
  equal((await Handler.get("f", [])).revalidate, 600);
});

test("expired data is kept for the time when its source is down", async () => {
  const [request] = patientInstance("kept");
  const first = request();
  await first.get("data", { kind: "FETCH" });
  await first.set("data", { data: "old", revalidate: 0.001 }, {});
  await sleep(5);
  equal((await request().get("data", { kind: "FETCH" })).value.data, "old");
});

test("requests wait for a running render, and for nothing else", async (context) => {
  const [request, events] = patientInstance("idle");
  const server = createServer((incoming, response) => getPage(request(incoming.headers)).then(() => response.end()));
  await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
  context.after(() => server.close().closeAllConnections());
  const action = request();
  for (const lookUp of [
    () => getPage(request({ "next-action": "1" })),
    () => getPage(action).then(() => action.revalidateTag(["other"])),
    () => fetch(`http://127.0.0.1:${server.address().port}`).then(() => until(async () => !(await client.keys("idle:*render")).length)),
  ]) await lookUp();
  const renderer = request();
  await getPage(renderer);
  ok(!events.includes("waits"));
  const waiters = Array.from({ length: 20 }, () => getPage(request()));
  await until(() => events.filter((it) => it === "waits").length === 20);
  await setPage(renderer, "once");
  deepEqual(new Set(await Promise.all(waiters)), new Set(["once"]));
});

test("a lock outlasts its response while the value is being stored", async (context) => {
  const [Handler] = instance("storing", "one", client, { maxWait: 600 });
  let finish, stored;
  const server = createServer(async (_, response) => {
    await Handler.get("f", []);
    const entry = result("late");
    stored = Handler.set("f", new Promise((resolve) => (finish = () => resolve(entry))));
    response.end();
  });
  await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
  context.after(() => server.close().closeAllConnections());
  await fetch(`http://127.0.0.1:${server.address().port}`);
  const waiter = sleep(20).then(() => Handler.get("f", []));
  await sleep(50);
  finish();
  await stored;
  equal(await new Response((await waiter).value).text(), "late");
});

test("nobody waits for data that the last render has not stored", async () => {
  const [request, events] = patientInstance("unstored");
  const first = request();
  await getPage(first);
  await first.get("data", { kind: "FETCH" });
  await setPage(first, "without the data");
  await Promise.all([request().get("data", { kind: "FETCH" }), request().get("data", { kind: "FETCH" })]);
  ok(!events.includes("waits"));
});

test("res.revalidate() wins over a render that was already running", async () => {
  const [, request] = instance("demand");
  const [slow, onDemand] = [request(), request({ "x-prerender-revalidate": "secret" })];
  await getPage(slow);
  await visit(onDemand, "new");
  await setPage(slow, "old");
  equal(await getPage(request()), "new");
});

test("a page of the build does not come back after it was replaced", async () => {
  const read = async (request) => (await request.get("/gone", { kind: "PAGES" })).lastModified > 0;
  const [, request] = instance("replaced");
  predateBuild("replaced");
  const first = request();
  ok(await read(first));
  await first.set("/gone", { html: "back" }, { cacheControl: { revalidate: false } });
  await client.del(...(await client.keys("replaced:*/gone")));
  equal(await read(request()), false);
});

/** Returns an application whose build has the page "/", with a stand-in for the class of Next.js that reads it. */
function builtSite(name, version = "16.5.3") {
  predateBuild(name);
  const page = { lastModified: Date.now() - 60_000, value: { html: "built", headers: { "x-next-cache-tags": TAG } } };
  const files = {
    "BUILD_ID": "one",
    "required-server-files.json": '{"config": {}}',
    "prerender-manifest.json": '{"routes": {"/": {}}}',
    "node_modules/next/package.json": JSON.stringify({ version }),
    "node_modules/next/dist/server/lib/incremental-cache/file-system-cache.js": `const page = ${JSON.stringify(page)}; exports.default = class { get = async () => page };`,
  };
  for (const [file, content] of Object.entries(files)) {
    mkdirSync(dirname(`${name}/${file}`), { recursive: true });
    writeFileSync(`${name}/${file}`, content);
  }
  const connection = switchable();
  const Handler = createHandler(() => connection, name, { ...patient, maxWait: 0.05 });
  const request = (_requestHeaders = {}) => new Handler({ serverDistDir: `${name}/server`, _requestHeaders });
  return {
    request,
    setDown: (isDown) => (connection.refuses = isDown ? /./ : undefined),
    empty: async () => client.del(...(await client.keys(`${name}:*`))),
    /** Visits the page as Next.js does. A render gives this HTML, and without any it fails. */
    async visit(html) {
      const handler = request();
      const entry = await handler.get("/", PAGE);
      if (entry && !isDue(entry)) return entry.value.html;
      if (html) await setPage(handler, html);
      else if (entry) await handler.set("/", entry.value, { cacheControl: { revalidate: 600 } });
      return entry ? `stale ${entry.value.html}` : "miss";
    },
  };
}

test("in an outage a page of the build is served, and is stale until it has been rendered into memory", async (context) => {
  const [site, unchecked] = [builtSite("outage"), builtSite("outage")];
  let time = performance.now();
  context.mock.method(performance, "now", () => ++time);
  equal(await site.visit(), "built");
  for (const each of [site, unchecked]) each.setDown(true);
  deepEqual([await site.visit("new"), await site.visit("newer"), await unchecked.visit(), await unchecked.visit()], ["stale built", "new", "stale built", "built"]);
  time += 10_000;
  deepEqual([await site.visit("newer"), await site.visit("newest")], ["stale new", "newer"]);
  site.setDown(false);
  equal(await site.visit(), "built");
});

test("a page that another instance has revalidated just before an outage is not fresh", async () => {
  const [reader, renderer, writer] = [0, 1, 2].map(() => builtSite("before"));
  await writer.request().revalidateTag([TAG]);
  deepEqual([await renderer.visit("old"), await reader.visit()], ["miss", "old"]);
  await writer.request().revalidateTag([TAG]);
  for (const site of [reader, renderer]) {
    site.setDown(true);
    deepEqual([await site.visit("new"), await site.visit()], ["stale old", "new"]);
  }
});

test("a known revalidation forbids the page of the build, in an outage and in an emptied cache", async () => {
  for (const [at, fail] of [(site) => site.setDown(true), (site) => site.empty()].entries()) {
    const [own, informed, renewed] = [0, 1, 2].map(() => builtSite(`known${at}`));
    for (const site of [own, informed, renewed]) equal(await site.visit(), "built");
    await own.request().revalidateTag([TAG]);
    deepEqual([await informed.visit(), await renewed.visit("new")], ["miss", "miss"]);
    for (const site of at ? [own] : [own, informed, renewed]) await fail(site);
    deepEqual([await own.visit(), await informed.visit(), (await renewed.visit()).replace("stale ", "")], ["miss", "miss", "new"]);
  }
});

test("an emptied cache makes the page of the build stale, also again after its render has failed", async () => {
  const site = builtSite("emptied");
  equal(await site.visit(), "built");
  await site.empty();
  deepEqual([await site.visit(), await site.visit()], ["stale built", "built"]);
  await client.del(...(await client.keys("emptied:*:/")));
  deepEqual([await site.visit("new"), await site.visit()], ["stale built", "new"]);
  await client.del("emptied:revalidations");
  equal(await site.visit(), "stale new");
});

test("a new instance takes the page of the build as stale if the cache was emptied since the build", async () => {
  const [site, later] = [builtSite("later"), builtSite("later")];
  await site.request().revalidateTag([TAG]);
  deepEqual([await site.visit("new"), await site.visit()], ["miss", "new"]);
  await site.empty();
  deepEqual([await later.visit("new"), await later.visit()], ["stale built", "new"]);
});

test("revalidations during an outage apply at once, and reach the other instances afterwards", async () => {
  const onDemand = (site) => site.request({ "x-prerender-revalidate": "secret" }).get("/", PAGE);
  for (const [at, revalidate] of [(site) => site.request().revalidateTag([TAG]), onDemand].entries()) {
    const [site, other] = [builtSite(`during${at}`), builtSite(`during${at}`)];
    deepEqual([await site.visit(), await other.visit()], ["built", "built"]);
    site.setDown(true);
    await revalidate(site);
    deepEqual([await site.visit("new"), (await site.visit()).replace("stale ", "")], ["miss", "new"]);
    site.setDown(false);
    await until(async () => (await other.visit()) === "miss");
  }
});

test("an unsupported Next.js is refused", () => {
  for (const version of ["15.5.9", "16.4.0", "17.0.0"]) throws(builtSite(version, version).request, /needs Next.js 16.5/);
  builtSite("supported", "16.10.0-canary.1").request();
  process.chdir("15.5.9");
  try {
    throws(() => createHandler(() => client, "start"), /this is 15.5.9/);
  } finally {
    process.chdir("..");
  }
});

test("one handler stores images again after a failed one", async () => {
  const [request, events] = patientInstance("images");
  const [handler, IMAGE] = [request(), { kind: "IMAGE" }];
  deepEqual([await handler.get("i", IMAGE), await handler.get("i", IMAGE)], [null, null]);
  await handler.set("i", { ...IMAGE, etag: "1" }, { cacheControl: { revalidate: 600 } });
  deepEqual([(await handler.get("i", IMAGE)).value.etag, events.includes("waits")], ["1", false]);
});

test("a full cache records revalidations", async () => {
  const full = new Redis(Number(process.env.OWN_PORT), "127.0.0.1", { socketTimeout: 120_000 });
  const [[, one], [, two]] = [instance("full", "one", full), instance("full", "one", full)];
  await visit(one(), "old");
  await full.config("SET", "maxmemory", 1);
  await one().revalidateTag([TAG], { expire: 600 });
  ok(isDue(await two().get("/", PAGE)));
  await one().revalidateTag([TAG]);
  equal(await getPage(two()), undefined);
  await full.quit();
});
