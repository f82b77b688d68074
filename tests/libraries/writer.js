// The Node side of long_writes.py, with the arguments of writer.py. NODE_PATH must hold ioredis and pg.
const { createInterface } = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");
const { Pool } = require("pg");
const { Cache, WriteBehind } = require("../../clients/node");

const [role, port, databasePort, name, lease] = process.argv.slice(2);
const database = new Pool({ host: "127.0.0.1", port: Number(databasePort), user: "test", database: "postgres" });
const cache = new Cache(new Redis(Number(port), { socketTimeout: 5000 }).on("error", () => {}), name, { lease: Number(lease), onWarning() {} });

async function write(key) {
  await sleep(Math.random() * 3);
  const { rows } = await database.query("UPDATE counters SET count = count + 1 WHERE id = $1 RETURNING count", [key]);
  await sleep(Math.random() * 3);
  return rows[0].count;
}

async function save(changes) {
  await database.query("INSERT INTO saves (key, value) SELECT * FROM unnest($1::int[], $2::int[])", [changes.map((it) => it.key), changes.map((it) => it.value)]);
  await sleep(Math.random() * 50);
}

async function main() {
  if (role === "behind") await new WriteBehind(cache, save, { ttl: 600, refused: (error) => /^23/.test(error.code), batchSize: 20 }).run();
  for await (const line of createInterface({ input: process.stdin })) {
    const [key, kind] = line.split(" ");
    console.log(await cache.writeThrough(Number(key), write, { ttl: 600, version: kind === "versioned" ? Number : undefined }));
  }
  process.exit();
}
main();
