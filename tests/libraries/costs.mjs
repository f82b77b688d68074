// The Node part of costs.py. The argument is a port.
import { deepStrictEqual } from "node:assert";
import { createRequire } from "node:module";
import { Cache } from "../../clients/node/src/index.js";

const client = new (createRequire(import.meta.url)("ioredis"))(Number(process.argv[2]));
const cache = new Cache(client, "node-cost");
const VALUE = Object.fromEntries(Array.from({ length: 10 }, (_, number) => [`field${number}`, `value ${number}`]));
const KEYS = Array.from({ length: 100 }, (_, number) => `node${number}`);
const ROUNDS = 21;
const ttl = 3600;
let keys = 0;

const newKey = () => `node-new${keys++}`;
const median = (numbers) => numbers.sort((a, b) => a - b)[numbers.length >> 1];

async function cpu(work, count) {
  const began = process.cpuUsage();
  for (let done = 0; done < count; done++) await work();
  const { user, system } = process.cpuUsage(began);
  return (user + system) / count;
}

async function compare(what, bar, count, ours, plain) {
  deepStrictEqual(await ours(), await plain());
  // The compiler's time is no part of a call.
  for (const work of [ours, plain]) await cpu(work, 10 * count);
  const rounds = [];
  while (rounds.length < ROUNDS) rounds.push([await cpu(ours, count), await cpu(plain, count)]);
  const times = [0, 1].map((side) => median(rounds.map((it) => it[side])).toFixed(0)).join(" and ");
  console.log(`${what.padEnd(32)} ${median(rounds.map(([own, other]) => own / other)).toFixed(2).padStart(5)} (bar ${bar})  ${times} us`);
}

async function plain(key) {
  const data = await client.get(key);
  if (data) return JSON.parse(data);
  await client.set(key, JSON.stringify(VALUE), "EX", ttl);
  return VALUE;
}

async function plainBatch(names) {
  const values = (await client.mget(names)).map((data) => data && JSON.parse(data));
  const missing = names.filter((_, at) => !values[at]);
  if (missing.length) await client.pipeline(missing.map((name) => ["set", name, JSON.stringify(VALUE), "EX", ttl])).exec();
  return values.map((value) => value ?? VALUE);
}

const ours = (key) => cache.getOrLoad(key, () => VALUE, { ttl });
const ourBatch = async (names) => [...(await cache.getManyOrLoad(names, (wanted) => new Map(wanted.map((it) => [it, VALUE])), { ttl })).values()];

await compare("Node: a hit", 1.2, 500, () => ours("node"), () => plain("node"));
await compare("Node: a miss", 1.8, 300, () => ours(newKey()), () => plain(newKey()));
await compare("Node: 100 hits", 1.8, 100, () => ourBatch(KEYS), () => plainBatch(KEYS));
await compare("Node: 100 misses", 1.8, 20, () => ourBatch(KEYS.map(newKey)), () => plainBatch(KEYS.map(newKey)));
await client.quit();
