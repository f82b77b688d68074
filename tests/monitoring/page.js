// The status page in Chromium, before, during and after a failover. It leaves screenshots in PICTURE_FOLDER.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { after, afterEach, before, test } from "node:test";

import axe from "axe-core";
import { chromium } from "playwright-core";

import { PASSWORD, PICTURE_FOLDER, startCluster, until } from "./cluster.js";

const SCRIPT_KEY = "<script>window.injected=1</script>";
const IMAGE_NAME = "<img/src=x/onerror=window.injected=1>";
const SIZES = { wide: { width: 1360, height: 900 }, phone: { width: 375, height: 740 } };
const SLOW_SCRIPT = "local start = redis.call('time')[1] repeat until redis.call('time')[1] - start > 1";

let cluster, browser, page;
const complaints = [];

async function open(username, password) {
  const context = await browser.newContext({ httpCredentials: { username, password }, viewport: SIZES.wide });
  const page = await context.newPage();
  page.setDefaultTimeout(120_000);
  page.on("pageerror", (error) => complaints.push(error.message));
  page.on("console", (message) => message.type() === "error" && complaints.push(message.text()));
  await page.goto(`http://127.0.0.1:${cluster.nodes[0].httpPort}/`);
  return page;
}

const shows = (page, selector, text) => page.locator(selector).filter({ hasText: text }).first().waitFor();

/** Checks and photographs the page at both widths and in both colour schemes. */
async function inspect(name) {
  await page.getByRole("button", { name: "Pause" }).click();
  for (const [size, colorScheme] of [["phone", "light"], ["wide", "dark"], ["wide", "light"]]) {
    await page.setViewportSize(SIZES[size]);
    await page.emulateMedia({ colorScheme });
    await page.screenshot({ path: join(PICTURE_FOLDER, `${name}-${size}-${colorScheme}.png`), fullPage: true });
    assert.equal(await page.evaluate("document.documentElement.scrollWidth"), SIZES[size].width, "nothing sticks out");
    const { violations } = await page.evaluate("axe.run({ preload: false, resultTypes: ['violations'] })");
    assert.deepEqual(violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`), []);
  }
  await page.getByRole("button", { name: "Pause" }).click();
}

before(async () => {
  cluster = await startCluster(SCRIPT_KEY);
  await cluster.client.set(IMAGE_NAME, "v".repeat(300_000));
  await cluster.client.rpush("queue:mail", Array(5000).fill("m".repeat(200)));
  await cluster.client.hset("catalog", Object.fromEntries(Array.from({ length: 2000 }, (_, at) => [at, "c".repeat(300)])));
  await cluster.nodes[1].client.client("SETNAME", IMAGE_NAME);
  await cluster.nodes[1].client.eval(SLOW_SCRIPT, 0, SCRIPT_KEY);
  const executablePath = execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
  browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
  page = await open("default", PASSWORD);
  await page.evaluate(axe.source);
});

afterEach(() => assert.deepEqual(complaints.splice(0), []));
after(() => Promise.all([browser?.close(), cluster?.stop()]));

test("a healthy cluster is shown with its zones, load and keys", async () => {
  await shows(page, "#verdict .word", "Healthy");
  assert.deepEqual(await page.locator("#zones thead th").allInnerTexts(), ["a", "b", "c"].map((zone) => `zone-${zone} 1 primary`));
  assert.equal(await page.locator("#zones .node").count(), 6);
  await until("every chart has a value", async () => (await page.locator(".reading b").allInnerTexts()).every((text) => /^\d/.test(text)));
  await shows(page, "#big-keys tbody tr:first-child", "queue:mail");
  await shows(page, "#prefixes code", "product:*");
  await shows(page, "#storage tbody tr", /of 64 MiB.*%/);
  const tops = await page.locator("#zones, #timeline").evaluateAll((panels) => panels.map((panel) => panel.offsetTop));
  assert.equal(tops[0], tops[1], "no optional panel splits the row of the zones and the timeline");
  await shows(page, "#slots .note", "Busiest slots");
  await page.getByRole("button", { name: "Memory" }).click();
  await shows(page, "#slots .legend", "MiB");
  await page.getByRole("button", { name: "Requests" }).click();
});

test("names of keys and clients stay text", async () => {
  await shows(page, "#hot-keys code", SCRIPT_KEY);
  await shows(page, "#big-keys code", IMAGE_NAME);
  await shows(page, "#slow .command", SCRIPT_KEY);
  await shows(page, "#slow .client", IMAGE_NAME);
  assert.equal(await page.locator("main script, main img").count(), 0);
  assert.equal(await page.evaluate("window.injected"), undefined);
  await inspect("healthy");
});

test("a prefix, a hot key and a pattern lead to a value, which stays text", async () => {
  await page.locator("#prefixes button").filter({ hasText: "product:*" }).first().click();
  await page.locator("#browser .found li button").first().click();
  await shows(page, "#browser .key dl", "string");
  await page.locator("#hot-keys button").filter({ hasText: SCRIPT_KEY }).click();
  await shows(page, "#browser .key h3", SCRIPT_KEY);
  await cluster.client.hset("markup", IMAGE_NAME, SCRIPT_KEY);
  await page.getByLabel("Pattern").fill("mark*");
  await page.getByLabel("Pattern").press("Enter");
  await page.locator("#browser .found").getByRole("button", { name: "markup" }).click();
  await shows(page, "#browser .key tbody tr", IMAGE_NAME + SCRIPT_KEY);
  assert.equal(await page.locator("main script, main img").count(), 0);
  assert.equal(await page.evaluate("window.injected"), undefined);
  await page.locator("#big-keys button").filter({ hasText: "catalog" }).click();
  await shows(page, "#browser .key", /2,000 elements.*Only the first part/s);
  await inspect("keys");
});

test("a user sees only the keys and parts that the permissions allow", async () => {
  const rules = ["on", ">pass", "%R~product:*", "+info", "+cluster", "+keystats"];
  for (const { client } of cluster.nodes) await client.acl("SETUSER", "shop", ...rules);
  const limited = await open("shop", "pass");
  await shows(limited, "#hot-keys code", "product:1");
  await shows(limited, "#prefixes code", "product:*");
  await shows(limited, "#slow", "needs the permission to run SLOWLOG GET");
  assert.doesNotMatch(await limited.locator("main").innerText(), /injected|queue:mail/);
  await limited.close();
});

test("a failover and a slot move appear as they happen", async () => {
  const [primary, replica] = [cluster.nodes[2], cluster.nodes[5]];
  // Without this, the failover can be over between two refreshes.
  await replica.client.config("SET", "cluster-replica-no-failover", "yes");
  await primary.kill();
  await shows(page, "#verdict .word", "Down");
  await shows(page, "#timeline li", `Node ${primary.address} failed.`);
  await inspect("down");
  await page.getByRole("button", { name: /^Show \d+ more/ }).click();
  await shows(page, "#verdict li", replica.address);

  await replica.client.config("SET", "cluster-replica-no-failover", "no");
  await shows(page, "#timeline .failover", `${replica.address} took over slots 10922-16383 from ${primary.address}.`);
  await shows(page, "#verdict li", "would not survive the loss of zone zone-a");
  const target = await cluster.nodes[0].client.cluster("MYID");
  await until("the move starts", () => cluster.nodes[1].client.cluster("MIGRATESLOTS", "SLOTSRANGE", 5461, 5960, "NODE", target));
  await shows(page, "#timeline .move", `${cluster.nodes[1].address} handed slots 5461-5960 to ${cluster.nodes[0].address}.`);
  await shows(page, "#zones th", "0–5960");
  await inspect("failed-over");

  primary.start();
  await shows(page, "#timeline li", `Node ${primary.address} is back.`);
  await shows(page, "#verdict", "6 of 6");

  const late = await open("default", PASSWORD);
  await late.getByRole("button", { name: "Last failover" }).click();
  await late.locator("#charts .mark.failover").first().waitFor({ state: "attached" });
  await late.close();
});

test("the page says so when its own node is gone", async () => {
  await cluster.nodes[0].kill();
  await shows(page, "#problem", "This node does not answer.");
  await page.close();
  assert.deepEqual(complaints.splice(0).filter((text) => !text.includes("net::ERR_")), []);
});
