// ioredis finds the primary and a replica on the Sentinel port. No acknowledged write may be lost.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";

const options = { sentinels: [{ host: "127.0.0.1", port: Number(process.argv[2]) }], name: "mymaster" };
const primaries = [new Redis(options), new Redis({ ...options, failoverDetector: true })];
let errors = 0;
for (const primary of primaries) primary.on("error", () => errors++);
let count = 0;
while (!(await primaries[0].exists("changed"))) {
  await primaries[count % 2].sadd("written", count++);
  await sleep(5);
}

// WAIT covers the writes of its own connection only.
for (const primary of primaries) await primary.wait(1, 0);
const replica = new Redis({ ...options, role: "slave" });
assert.equal(await replica.scard("written"), count);
await assert.rejects(replica.set("key", 1), /READONLY/);
for (const client of [...primaries, replica]) client.disconnect();
console.log(`${count} writes, none lost, ${errors} connection errors`);
