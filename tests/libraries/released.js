// The Node part of test_released.py. The arguments are `write` or `read`, a port, and the folder of the library.
"use strict";
const { deepStrictEqual } = require("node:assert");
const Redis = require("ioredis");

const [action, port, folder] = process.argv.slice(2);
const { Cache, WriteBehind, typedJson } = require(folder);
const ttl = 99 * 365 * 86_400;

class Money {
  constructor(cents) {
    this.cents = cents;
  }
}

const SHARED = { when: new Date(86_400_250), large: 2n ** 70n, bytes: Buffer.from([0, 255]), set: new Set([1]), map: new Map([[7, "a"]]) };
const VALUES = {
  shared: SHARED,
  plain: { a: [1, null, "é"] },
  absent: null,
  own: [undefined, -0, NaN, new URL("http://localhost/a"), new Uint8Array([1]), Object.create(null), { $larder: "Set", value: 1 }, new Money(5)],
  compressed: Array(500).fill(new Date(0)),
};

async function main(client) {
  const codec = typedJson({ Money: { type: Money, encode: (it) => it.cents, decode: (cents) => new Money(cents) } });
  const [cache, saved] = [new Cache(client, "node", { codec, compressAbove: 2000 }), []];
  const save = (changes) => {
    if (changes.some(({ key }) => key === "refused")) throw new RangeError("no such row");
    saved.push(...changes.map(({ key, value }) => [key, value]));
  };
  const queue = new WriteBehind(new Cache(client, "node-queue", { codec, onWarning() {} }), save, { ttl: 1, refused: () => true });
  const writes = [[7, new Money(1)], ["shared", SHARED], ["deleted", null]];
  if (action === "write") {
    await cache.setMany(Object.entries(VALUES), { ttl, tags: ["t"] });
    await queue.write("refused", new Money(2));
    await queue.flush();
    for (const [key, value] of writes) await queue.write(key, value);
    return;
  }
  for (const [key, value] of Object.entries(VALUES)) deepStrictEqual(await cache.get(key), value);
  deepStrictEqual(await new Cache(client, "python").get("shared"), SHARED);
  await queue.flush();
  deepStrictEqual(saved, writes);
  deepStrictEqual((await queue.deadLetters()).map(({ key, value }) => [key, value]), [["refused", new Money(2)]]);
}

const client = new Redis(Number(port));
void main(client).finally(() => client.disconnect());
