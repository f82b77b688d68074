// The keys of real arguments, what is declared for them, and the values that database drivers return. test_values.py runs it.
"use strict";
const { deepStrictEqual, equal, notEqual, ok, rejects, throws } = require("node:assert");
const { test } = require("node:test");
const { inspect } = require("node:util");
const { Cache, WriteBehind, keyOf, typedJson } = require("../../clients/node");
const { MemoryClient } = require("../../clients/node/src/testing.js");

const policy = { ttl: 600 };
const open = (client = new MemoryClient(), name = "c", options = {}) => new Cache(client, name, { onWarning() {}, ...options });
const cached = (fn, key, options) => open().cached(fn, (...args) => ({ key: key(...args), ...policy }), options);

test("a call that is not cached is a part of the outer value too", async () => {
  const client = new MemoryClient();
  const price = open(client, "price").cached(Number, (number) => ({ key: number, ...policy }));
  const totals = open(client, "total");
  equal(await price(7), await totals.getOrLoad("k", () => price("7"), policy));
  equal(await totals.get("k"), 7);
  await price.invalidate(7);
  equal(await totals.get("k"), undefined);
});

test("keyOf keeps different arguments apart, and equal ones together", async () => {
  const leaves = [null, undefined, "null", 1, "1", 1n, -0, 0, NaN, true, "", '","', new Date(0), new Date(0).toJSON(), /a/, Buffer.from("1"), new URLSearchParams("a=1&a=2"), new URLSearchParams("a=2&a=1")];
  const wrap = (it) => [it, [it], [it, it], { a: it }, { b: it }, new Set([it]), new Map([["a", it]])];
  const show = (it) => inspect(it, { depth: 9 });
  const values = leaves.flatMap(wrap).flatMap(wrap);
  const read = cached(show, keyOf);
  for (const value of values) equal(await read(value), show(value));
  equal(keyOf({ a: 1, b: new Set([1, 2]) }, new URLSearchParams("a=1&b=2")), keyOf({ b: new Set([2, 1]), a: 1 }, new URLSearchParams("b=2&a=1")));
  notEqual(keyOf("a", "b"), keyOf(["a", "b"]));
  const circle = [];
  circle.push(circle);
  for (const value of [new (class User {})(), () => 1, Symbol("a"), circle]) throws(() => keyOf(value), /a key cannot contain/);
});

test("a key that loses the contents of an argument is refused", async () => {
  class Secret {
    #id = 1;
    get id() {
      return this.#id;
    }
  }
  for (const value of [new Set([1]), new Map([[1, 2]]), new URLSearchParams("a=1"), /a/, new Secret(), () => 1]) {
    for (const argument of [value, { filter: [value] }, { id: 1, value }]) await rejects(cached((it) => it && 1, (it) => JSON.stringify([it]))(argument), /keyOf/);
  }
  await rejects(cached((it) => it.size, (it) => `${it}`)(new Set()), /\[object Set\]/);
  equal(await cached((user) => user.roles.size, (user) => user.id)({ id: 1, roles: new Set([1]) }), 1);
  equal(await cached((roles) => roles.has("admin"), (roles) => `${roles.has("admin")}`)(new Set(["guest"])), false);
});

test("properties that are named by symbols reach the key, or the call is refused", async () => {
  const [above, below] = [{ price: { [Symbol.for("gt")]: 5 } }, { price: { [Symbol.for("lt")]: 5 } }];
  await rejects(cached((it) => inspect(it), (it) => JSON.stringify(it))(above), /symbols.*keyOf/);
  notEqual(keyOf(above), keyOf(below));
  equal(await cached((user) => user.id, (user) => user.id)({ id: 1, [Symbol("state")]: 2 }), 1);
  await rejects(cached((it) => inspect(it), (it) => `${new URLSearchParams(it)}`)({ a: { b: 1 } }), /keyOf/);
});

test("lists that are joined to the same text get their own results", async () => {
  const read = cached((list) => list.length, (list) => list.join("|"));
  deepStrictEqual([await read(["a", "b"]), await read(["a|b"]), await read(["a", "b"])], [2, 1, 2]);
});

test("a key that omits a destructured parameter is refused, and the error's cure works", async () => {
  const argument = { id: 7, page: { size: 5 }, locale: "en" };
  const functions = [
    [({ id, locale }) => id + locale, "locale"],
    [async function title({ id = (1, 2), /* , page */ "locale": language = "}" } = {}) { return id + language; }, "locale"],
    [({ id, page: { size } }) => id + size, "page.size"],
    [({ id, locale: _, ...rest }) => id + _ + rest.page.size, "locale", "page"],
  ];
  for (const [fn, ...ignore] of functions) {
    for (const [at, name] of ignore.entries()) await rejects(cached(fn, ({ id }) => id, { ignore: ignore.slice(0, at) })(argument), new RegExp(`omits '${name}'`));
    equal(await cached(fn, ({ id }) => id, { ignore })(argument), await fn(argument));
    equal(await cached(fn, keyOf)(argument), await fn(argument));
  }
});

test("a key under another cache is refused", async () => {
  const client = new MemoryClient();
  const [outer, inner] = [open(client, "a"), open(client, "a:b")];
  await inner.set("k", "inner", policy);
  await rejects(outer.get("b:k"), /falls under the cache 'a:b'/);
  const read = outer.cached(() => "outer", (key) => ({ key, ...policy }));
  await read.invalidate("b:k");
  deepStrictEqual([await read("b:k"), await inner.get("k"), await outer.get("bk"), await open(undefined, "a").get("b:k")], ["outer", "inner", undefined, undefined]);
});

test("the results of pg and postgres.js are cached", async () => {
  // These have the form of the drivers' classes.
  class Result extends Array {
    static get [Symbol.species]() {
      return Array;
    }
  }
  class PostgresInterval {
    days = 2;
  }
  class Moment extends Date {}
  const rows = Object.defineProperty(Result.of({ age: new PostgresInterval(), at: new Moment(5) }), "count", { value: 1 });
  deepStrictEqual(await open().getOrLoad("k", () => rows, policy), [{ age: { days: 2 }, at: new Date(5) }]);
  await rejects(open().set("k", Object.assign(new Moment(), { zone: "UTC" }), policy), /typedJson\(\{ Moment: /);
  await rejects(open().set("k", { format() {} }, policy), ({ message }) => !message.includes("typedJson"));
});

test("a queued write that cannot be decoded becomes a dead letter", async () => {
  class Money {}
  const [client, saved] = [new MemoryClient(), []];
  const codec = typedJson({ Money: { type: Money, encode: () => 1, decode: () => new Money() } });
  const old = new WriteBehind(open(client, "c", { codec }), () => {}, policy);
  await old.write("k", new Money());
  await old.write("other", 1);
  const cache = open(client);
  const queue = new WriteBehind(cache, (changes) => saved.push(...changes.map(({ key }) => key)), policy);
  equal(await cache.getOrLoad("k", () => "the row", policy), "the row");
  await queue.flush();
  deepStrictEqual(saved, ["other"]);
  ok(Buffer.isBuffer((await queue.deadLetters())[0].value));
});

test("every way to store gets the times and tags that the cache or a function declares", async () => {
  const all = (keys) => new Map(keys.map((key) => [key, 1]));
  const stores = [
    (cache, key) => cache.getOrLoad(key, String),
    (cache, key) => cache.getManyOrLoad([key, key + 100], all),
    (cache, key) => cache.warm([key, key + 100], all),
    (cache, key) => cache.refresh(key, String),
    (cache, key) => cache.setMany(all([key, key + 100])),
    (cache, key) => cache.writeThrough(key, String),
    (cache, key) => new WriteBehind(cache, () => {}).write(key, 1),
  ];
  const client = new MemoryClient();
  const caches = [open(client, "own", { ttl: 60, tags: (key) => [`row:${key}`] }), open(client, "function")];
  caches[1].cached(String, (id) => ({ key: id, ttl: 60, tags: [`row:${id}`] }));
  for (const cache of caches) {
    for (const [key, store] of stores.entries()) {
      await store(cache, key);
      const neighbour = await cache.get(key + 100);
      ok(await cache.get(key));
      await cache.invalidateTags(`row:${key}`);
      deepStrictEqual([await cache.get(key), await cache.get(key + 100)], [undefined, neighbour]);
    }
  }
  client.advance(60);
  for (const cache of caches) equal(await cache.get(101), undefined);
  const other = open(client, "other", policy);
  equal(await other.writeThrough("k", (_, { addTags }) => addTags("added") ?? 1), await other.get("k"));
  await other.invalidateTags("added");
  equal(await other.get("k"), undefined);
  await rejects(open().set("k", 1), /needs a ttl/);
});
