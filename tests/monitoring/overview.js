// The overview claims only what it knows, and looking at it changes nothing.

import assert from "node:assert/strict";
import { test } from "node:test";

import { open, shows } from "./browser.js";
import { PASSWORD, startServer, until } from "./cluster.js";

const SLOW_SCRIPT = "local start = redis.call('time')[1] repeat until redis.call('time')[1] - start > 0";

async function openServer(context, ...options) {
  const server = await startServer(0, ...options);
  context.after(server.stop);
  const openPage = async () => {
    const page = await open(server.url, "default", PASSWORD);
    context.after(() => page.close());
    return page;
  };
  return { server, client: server.client, openPage };
}

const reading = (page, title) => page.locator("#charts .figure").filter({ hasText: title }).locator(".reading b");

test("the page of a full, idle cache evicts nothing, charts no traffic, and has one figure for the memory", async (context) => {
  const { client, openPage } = await openServer(context, "--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru", "--save", "");
  for (let first = 0; first < 36_000; first += 100) {
    const names = Array.from({ length: 100 }, (_, at) => `catalogue:page:${first + at}`);
    await Promise.all([client.mget(names.slice(0, 5)), ...names.map((name) => client.set(name, "x".repeat(2000)))]);
  }
  await until("a sample has no request", async () => !(await client.info("recent")).trim().split("\n").at(-1).includes("requests"));
  const keys = await client.dbsize();
  const page = await openPage();
  await shows(page, "#misses", "The cache is full");
  await shows(page, "#prefixes code", "catalogue:");
  await until("the charts show no traffic", async () => `${await reading(page, "Network").allInnerTexts()}` === "0 B/s,0 B/s");
  assert.equal(await reading(page, "Requests").innerText(), "0/s");
  await until("the card and the chart agree", async () => {
    const charted = await reading(page, "Memory").first().innerText();
    return (await page.locator("#zones .node").innerText()).includes(`${charted} of 64 MiB`);
  });
  assert.equal(await client.dbsize(), keys);

  await page.setViewportSize({ width: 390, height: 800 });
  const prefix = page.locator("#misses .prefix code").first();
  await until("the misses have a prefix", async () => (await client.mget(Array.from({ length: 50 }, () => `catalogue:page:${Math.random()}`))) && prefix.count());
  assert.ok((await prefix.boundingBox()).height < 40, "the prefix has at most two lines");
});

test("lists that a crash has emptied say so", async (context) => {
  const { server, client, openPage } = await openServer(context, "--slowlog-log-slower-than", 0);
  await client.eval(SLOW_SCRIPT, 0);
  const page = await openPage();
  await shows(page, "#slow .command", "repeat until");
  assert.doesNotMatch(await page.locator("#slow").innerText(), /\bINFO|KEYSTATS|SLOWLOG|are lost/i);
  await server.kill();
  await server.start();
  await shows(page, "#slow", `the slow commands from before the restart of ${server.address}`);
  await shows(page, "#clients", "are lost");
  await shows(page, "#heavy-keys", "are lost");
});

test("Escape returns to the present, and the focus stays", async (context) => {
  const { client, openPage } = await openServer(context);
  await client.flushdb();
  const page = await openPage();
  const [chart, hour] = [page.getByRole("slider", { name: "Requests" }), page.getByRole("button", { name: "1 hour" })];
  for (const key of ["Home", "Enter", "Escape"]) await chart.press(key);
  await shows(page, "#charts .figure:first-child .axis span:last-child", "now");
  assert.match(await page.evaluate("document.activeElement.ariaLabel"), /^Requests/);

  const flush = page.locator("#timeline .flush button");
  const moment = await flush.getAttribute("data-moment");
  await flush.press("Enter");
  assert.equal(await hour.getAttribute("aria-pressed"), "false");
  await client.client("PAUSE", 1);
  await shows(page, "#timeline .pause", "CLIENT PAUSE");
  await page.keyboard.press("Escape");
  assert.equal(await hour.getAttribute("aria-pressed"), "true");
  assert.equal(await page.evaluate("document.activeElement.dataset.moment"), moment);

  await page.getByRole("button", { name: "Log out" }).click();
  await page.getByLabel("Password").waitFor();
  assert.deepEqual([await page.evaluate("sessionStorage.length"), await page.locator("#timeline li").count()], [0, 0]);
});

test("a hot key stays under the pointer", async (context) => {
  const { client, openPage } = await openServer(context);
  const page = await openPage();
  const heat = (name, count) => Promise.all(Array.from({ length: count }, () => client.get(name)));
  const first = page.locator("#hot-keys a").first();
  await until("a key is hot", async () => (await heat("early", 100)) && first.count());
  await first.hover();
  await shows(page, "#hot-keys.held", "early");
  await until("the page knows a hotter key", async () => (await heat("late", 3000)) && (await page.locator("#heavy-keys a").first().innerText()) === "late");
  await first.click();
  await shows(page, "#browser .key h3", "early");
});
