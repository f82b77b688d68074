// What only the Node package has, loaded as CommonJS. test_values.py runs this in an empty folder, with a server at PORT,
// and one at OWN_PORT whose options it may change.
const { deepEqual, equal, ok, rejects, throws } = require("node:assert/strict");
const { mkdirSync, writeFileSync } = require("node:fs");
const { createServer } = require("node:http");
const { after, test } = require("node:test");
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");
const { Cache, typedJson } = require("../../clients/node");
const { createHandler } = require("../../clients/node/src/next");

const client = new Redis(Number(process.env.PORT), "127.0.0.1", { socketTimeout: 120_000 });
const [policy, patient] = [{ ttl: 600 }, { requestTimeout: 120, onWarning() {} }];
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

test("typed values come back unchanged, and JSON warns once", async () => {
  const codec = typedJson({ URL: { type: URL, encode: String, decode: (text) => new URL(text) } });
  const values = [new Date(7), new Set([1]), new Map([[1, new Date(0)]]), Buffer.from([255]), NaN, [undefined], new URL("a:b")];
  const all = [values, 2n ** 70n, { $larder: "Date", value: 1 }, JSON.parse('{"__proto__": 1}')];
  deepEqual(codec.decode(Buffer.from(codec.encode(all))), all);
  throws(() => codec.encode(/a/), /RegExp/);
  for (const [at, value] of [{ a: [1, null], b: undefined }, ...values].entries()) {
    let warnings = 0;
    const cache = new Cache(client, `json${at}`, { ...patient, onWarning: () => warnings++ });
    for (const key of "ab") await cache.getOrLoad(key, () => ({ value }), policy);
    equal(warnings, at ? 1 : 0);
  }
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

test("the server restores seeded values that were compressed", async () => {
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
    deepEqual(await cache.get(round), value);
    compressed += (await client.strlen(`lz4:${round}`)) < value.length;
  }
  ok(compressed > 50);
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
  for (const commands of [["CACHE.GET"], ["CACHE.SET", "CACHE.RELEASE"]]) {
    equal(await new Cache(flaky(...commands), "lost", { ...patient, lease: 600 }).getOrLoad("k", String, policy), "k");
    while (await client.exists("lost:k")) await sleep(10);
  }
});

test("a load is aborted when its last caller has left, unless it is a refresh", async () => {
  const cache = new Cache(client, "abort", { ...patient, maxWait: 120, lease: 600 });
  const [loads, controllers] = [[], [new AbortController(), new AbortController(), new AbortController()]];
  const hang = (_, { signal }) => new Promise((resolve, reject) => loads.push({ signal, resolve }) && (signal.onabort = () => reject(signal.reason)));
  const call = (key, at) => rejects(cache.getOrLoad(key, hang, { ...policy, signal: controllers[at].signal }), { name: "AbortError" });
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
  await until(async () => (await cache.getOrLoad("stale", String, policy)) === "new");
  equal(loads[1].signal.aborted, false);
});

test("a deadline aborts a load, and maxLoadTime a refresh", async () => {
  const cache = new Cache(client, "deadline", { ...patient, timeout: 0.05, maxLoadTime: 0.1 });
  await client.call("CACHE.SET", "deadline:stale", "1", "TTL", 1, "STALE", 600_000);
  await sleep(5);
  for (const key of ["stale", "missing"]) {
    let seen;
    await cache.getOrLoad(key, (_, { signal }) => new Promise(() => (seen = signal)), policy).catch((error) => equal(error.name, "CacheTimeout"));
    await until(() => seen?.aborted);
  }
});

test("a client without a timeout is reported once", () => {
  const [warnings, careless] = [[], new Redis({ lazyConnect: true })];
  for (const each of [careless, careless, client]) new Cache(each, "advice", { onWarning: (text) => warnings.push(text) });
  deepEqual(warnings.map((text) => text.includes("socketTimeout")), [true]);
});

/** Returns an instance of Next.js, and a function that starts a request to it. @param {string} name */
function instance(name, build = "one", connection = client, options = {}) {
  mkdirSync(build, { recursive: true });
  const files = { BUILD_ID: "same", "required-server-files.json": { config: { deploymentId: build } }, "prerender-manifest.json": { notFoundRoutes: ["/gone"] } };
  for (const [file, content] of Object.entries(files)) writeFileSync(`${build}/${file}`, JSON.stringify(content));
  const Handler = createHandler(() => connection, name, { ...patient, maxWait: 0.05, ...options });
  return [Handler, (_requestHeaders = {}) => new Handler({ serverDistDir: `${build}/server`, _requestHeaders })];
}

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

test("a page of the build is used until it is replaced, or the revalidations are lost", async () => {
  const read = async (request) => (await request.get("/gone", { kind: "PAGES" })).lastModified > 0;
  const [[, replaced], [, lost]] = [instance("replaced"), instance("lost")];
  const first = replaced();
  deepEqual([await read(first), await read(lost())], [true, true]);
  await first.set("/gone", { html: "back" }, { cacheControl: { revalidate: false } });
  await client.del(...(await client.keys("replaced:*/gone")), "lost:revalidations");
  deepEqual([await read(replaced()), await read(lost())], [false, false]);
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
