// ioredis without cluster mode on a forwarding port. It works until the key `changed` exists, and every count must be exact.
import assert from "node:assert/strict";
import Redis from "ioredis";

const options = { port: Number(process.argv[2]), enableAutoPipelining: true, retryStrategy: () => null };
const [redis, listener] = [new Redis(options), new Redis(options)];
redis.defineCommand("add", { numberOfKeys: 1, lua: "return redis.call('INCRBY', KEYS[1], ARGV[1])" });
const names = Array.from({ length: 50 }, (_, number) => `counter:${number}`);
await listener.subscribe("news");

let rounds = 0;
for (let isLast = false; !isLast; rounds += 1) {
  isLast = await redis.exists("changed");
  const all = (value) => names.map(() => value);
  assert.deepEqual(await Promise.all(names.map((name) => redis.incr(name))), all(3 * rounds + 1));
  assert.deepEqual(await Promise.all(names.map((name) => redis.add(name, 2))), all(3 * rounds + 3));
  assert.deepEqual(await redis.mget(names), all(String(3 * rounds + 3)));
  const heard = new Promise((resolve) => listener.once("message", (_, message) => resolve(message)));
  await redis.publish("news", rounds);
  assert.equal(await heard, String(rounds));
}
await Promise.all([redis.quit(), listener.quit()]);
console.log(`${rounds} rounds`);
