// The Node worker of README.md. Its argument is `ioredis`, `node-redis` or `node-redis-6`, which NODE_PATH must hold, or `node-memory`.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { Cache } from "../../clients/node/src/index.js";
import { MemoryClient } from "../../clients/node/src/testing.js";

const kind = process.argv[2];
const memory = kind === "node-memory" && new MemoryClient();
const library = memory || createRequire(import.meta.url)({ "node-redis": "redis", "node-redis-6": "redis-client-6" }[kind] ?? kind);
const loads = [];
const calls = new Map();
let cache, policy;

async function connect(port, mode, options) {
  if (memory) return memory;
  const address = { host: "127.0.0.1", port };
  if (kind === "ioredis") {
    const target = mode === "sentinel" ? { sentinels: [address], name: "mymaster" } : address;
    const redisOptions = { socketTimeout: 120_000 };
    const client = mode === "cluster" ? new library.Cluster([address], { slotsRefreshTimeout: 120_000, redisOptions, ...options }) : new library({ ...target, ...redisOptions, ...options });
    return client.on("error", () => {});
  }
  let client;
  if (mode === "cluster") client = library.createCluster({ rootNodes: [{ socket: address }], ...options });
  else if (mode === "sentinel") client = library.createSentinel({ sentinelRootNodes: [address], name: "mymaster", ...options });
  else client = library.createClient({ socket: address, ...options });
  const connected = client.on("error", () => {}).connect();
  if (mode === "down") connected.catch(() => {});
  else await connected;
  return client;
}

async function loader(keys, { addTags }) {
  console.log("load", ...(Array.isArray(keys) ? keys : []));
  const [answer, ...tags] = await new Promise((resolve) => loads.push(resolve));
  if (answer === "fail") throw Object.assign(new Error(), { name: "fail" });
  addTags(...tags);
  const value = answer === "none" ? undefined : Number(answer);
  return Array.isArray(keys) ? new Map(keys.filter((key) => key !== "none").map((key) => [key, value])) : value;
}

const report = (values) => console.log("got", ...values.map((value) => (value === null ? "none" : `${value}`)));
const verbs = {
  async open(name, port, json) {
    const { mode, node, ttl = 600, stale = 600, ...options } = JSON.parse(json.replace(/_(\w)/g, (_, letter) => letter.toUpperCase()));
    delete options.python;
    for (const name in options) options[name] ??= undefined;
    policy = { ttl: typeof ttl === "object" ? (value) => ttl[value ?? "none"] ?? 600 : ttl, stale: stale ?? undefined };
    const onWarning = (message) => console.log("warning", message);
    cache = new Cache(await connect(Number(port), mode, node), name, { timeout: 120, holdoff: 3600, maxWait: 600, requestTimeout: 120, lease: 600, onWarning, ...options });
  },
  get(key, count, ...tags) {
    const call = (_, number) => cache.getOrLoad(key.replace("#", number), loader, { ...policy, tags }).catch((error) => error.name);
    Promise.all(Array.from({ length: Number(count) }, call)).then(report);
  },
  many(...keys) {
    cache.getManyOrLoad(keys, loader, policy).then((values) => [...values.values()], (error) => [error.name]).then(report);
  },
  warm(...keys) {
    cache.warm(keys, loader, { ...policy, batchSize: 2 }).catch((error) => error.name).then((count) => report([count]));
  },
  close: () => cache.close(),
  forget: () => void loads.splice(0),
  call(id, ...keys) {
    calls.delete(id);
    const tagged = { ...policy, tags: ["t"] };
    const load = async (wanted) => {
      console.log("load", id);
      const answer = await new Promise((resolve) => calls.set(id, resolve));
      if (answer === "cancel") AbortSignal.abort().throwIfAborted();
      if (answer === "fail") throw new Error();
      const value = answer.startsWith("@") ? await cache.getOrLoad(answer.slice(1), () => 0, tagged) : Number(answer);
      return keys.length > 1 ? new Map(wanted.map((key) => [key, value])) : value;
    };
    const result = keys.length > 1 ? cache.getManyOrLoad(keys, load, tagged).then((all) => all.get(keys[0])) : cache.getOrLoad(keys[0], load, tagged);
    result.catch(() => "fail").then((value) => calls.get(id) === null || report([id, value]));
  },
  finish: (id, answer) => calls.get(id)(answer),
  cancel(id) {
    calls.get(id)("cancel");
    calls.set(id, null);
  },
  read: (key) => cache.get(key).then((value) => (value === undefined ? "missing" : `${value ?? "none"}`)),
  set: (key, value, ...tags) => cache.set(key, JSON.parse(value), { ...policy, tags }),
  copy: (from, to) => cache.get(from).then((value) => (value === undefined ? "missing" : cache.set(to, value, policy))),
  waits: () => `${cache.stats().waits}`,
  answer: (...words) => loads.shift()(words),
  invalidate: (key) => cache.invalidate(key),
  tag: (tag) => cache.invalidateTags(tag),
  match: (pattern) => cache.invalidateMatching(pattern),
};

for await (const line of createInterface({ input: process.stdin })) {
  const [verb, ...words] = line.trim().split(" ");
  try {
    console.log((await verbs[verb](...words)) ?? "ok");
  } catch (error) {
    console.log(error.name);
  }
}
process.exit();
