// The key browser with odd names, large values and keys that change while they are shown.

import assert from "node:assert/strict";
import { buffer } from "node:stream/consumers";
import { after, before, test } from "node:test";

import { TIME_ZONE, open, shows } from "./browser.js";
import { PASSWORD, startServer, until } from "./cluster.js";

let server, client, page;

const follow = (name) => page.getByRole("link", { name, exact: true }).click();
const numbered = (count, name) => Array.from({ length: count }, (_, at) => name(at + 1));

async function search(text, db = 0) {
  await follow("Key browser");
  await page.getByRole("spinbutton", { name: "Database" }).fill(String(db));
  await page.getByLabel("A name, a part of one").fill(text);
  await page.getByLabel("A name, a part of one").press("Enter");
}

async function askWhy(text) {
  await search(text);
  await follow("What became of the key with this name?");
}

before(async () => {
  server = await startServer(0, "--save", "");
  ({ client } = server);
  page = await open(server.url, "default", PASSWORD);
});

after(() => server?.stop());

test("the history reads a name as the search does, and has local times", async () => {
  for (const [name, typed] of [["g:pasted", "g:pasted "], ["App\\Jobs\\report", "App\\Jobs\\report"], ["two\nlines", "two\\nlines"], ["star*name", "star*name"]]) {
    await client.multi().set(name, "x").del(name).exec();
    await askWhy(typed);
    await shows(page, "#browser .key h3", typed.trim());
    await shows(page, "#browser .why", "It was deleted");
  }
  const { removal } = await page.evaluate("import('./api.js').then(({ ask }) => ask('api/why', { name: 'star*name' }))");
  await shows(page, "#browser .why", new Date(removal.time_ms).toLocaleTimeString("en-GB", { timeZone: TIME_ZONE }));
  assert.doesNotMatch(await page.locator("#browser .key").innerText(), /UTC/);
});

test("the history covers other databases, and blames no invalidation of other keys", async () => {
  await client.multi().set("elsewhere", "x").move("elsewhere", 1).exec();
  await askWhy("elsewhere");
  await shows(page, "#browser .why", /In database 1:\s*The key exists/);
  await client.mset(numbered(900, (number) => [`invm:${number}`, "x"]).flat());
  await client.call("CACHE.INVALIDATE", "MATCH", "invm:*");
  await askWhy("never:was");
  await shows(page, "#browser .why", "It never existed");
  await search("x", 16);
  await shows(page, "#browser .problem", "There is no database 16.");
  assert.equal(await page.locator("#browser .problem").count(), 1);
});

test("a key is read again when its TTL has run out, and on a click", async () => {
  await client.set("lock", "first", "EX", 600);
  await search("lock");
  await shows(page, "#browser .key pre", "first");
  await client.set("lock", "second", "EX", 6);
  await follow("lock");
  await shows(page, "#browser .key pre", "second");
  await client.expire("lock", 600);
  await shows(page, "#browser .key dl", /TTL9 min/);
});

test("a name has one form, and a binary value is saved as it is", async () => {
  const [name, bytes] = ["App\\Models\\user\\new", Buffer.from([0, 10, 92, 110, 255, 27, 195, 164])];
  await client.set(name, bytes);
  await search(name);
  await page.getByRole("button", { name: "Copy name" }).click();
  assert.equal(await page.evaluate("navigator.clipboard.readText()"), name);
  assert.equal(await page.locator("#browser .key h3").innerText(), name);
  const [download] = await Promise.all([page.waitForEvent("download"), page.getByRole("button", { name: "Save value" }).click()]);
  assert.deepEqual(await buffer(await download.createReadStream()), bytes);
  await client.mset(numbered(2000, (number) => [`App\\Models\\node:${number}`, "x".repeat(100)]).flat());
  await follow("Overview");
  await shows(page, "#prefixes code", "App\\Models\\node:");
});

test("a pattern finds what SCAN finds", async () => {
  await client.mset("a:needle:0", 1, "a:needle:1", 1, "a:needle:2", 1);
  for (const [text, count] of [[" *needle* ", 3], ["a:needle:[0-1]", 2], ["a:n?edle:2", 1]]) {
    await search(text);
    await shows(page, "#browser .found [role=status]", `${count} key`);
  }
});

test("a huge field hides no other, and a field can be looked up", async () => {
  await client.hset("profile", "photo", "p".repeat(9 << 20), "name", "tea");
  await search("profile");
  await shows(page, "#browser .key", /hash.*2 elements.*nametea.*photo9 MiB, too large/s);
  await client.hset("wide", numbered(5000, (number) => [`field${number}`, `value${number}`]).flat());
  await search("wide");
  await shows(page, "#browser .key dl", "5,000 elements");
  await page.getByLabel("Field", { exact: true }).fill("field4321");
  await page.getByRole("button", { name: "Look up" }).click();
  await until("one row is left", async () => (await page.locator("#browser .key tbody").textContent()) === "field4321value4321");
});

test("megabytes of text are shown in full, and only their visible part is laid out", async () => {
  const text = "some words of text, ".repeat(325_000);
  await client.set("book", text);
  await search("book");
  await follow("Show in full");
  await page.locator("#browser .key .block").first().waitFor();
  assert.ok((await page.locator("#browser .key pre").textContent()) === text);
  assert.equal(await page.locator("#browser .key .block").last().evaluate((block) => block.ownerDocument.defaultView.getComputedStyle(block).contentVisibility), "auto");
});

test("the parts of a collection have a position, an order and a way back", async () => {
  await client.rpush("list", numbered(120, String));
  await client.zadd("ranks", numbered(120, (number) => [number, `member${number}`]).flat());
  await Promise.all(numbered(100, (number) => client.xadd("events", `${number}-0`, "field", "value")));
  for (const [name, rest] of [["list", "120, from the head"], ["ranks", "120, lowest score first"], ["events", "100, newest first"]]) {
    await search(name);
    await shows(page, "#browser .key", `Elements 1 to 50 of ${rest}.`);
    await follow("Next part");
    await shows(page, "#browser .key", `Elements 51 to 100 of ${rest}.`);
    assert.equal(await page.getByRole("link", { name: "Next part" }).count(), name === "events" ? 0 : 1);
    await follow("Previous part");
    await shows(page, "#browser .key", `Elements 1 to 50 of ${rest}.`);
  }
});
