// The status page in Chromium, before, during and after a failover.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { inspect, open, shows } from "./browser.js";
import { PASSWORD, startCluster, until } from "./cluster.js";

const SCRIPT_KEY = "<script>window.injected=1</script>";
const IMAGE_NAME = "<img/src=x/onerror=window.injected=1>";
const SLOW_SCRIPT = "local start = redis.call('time')[1] repeat until redis.call('time')[1] - start > 1";

let cluster, page;

const openAs = (user, password) => open(`http://127.0.0.1:${cluster.nodes[0].httpPort}/`, user, password);
const follow = (name) => page.getByRole("link", { name, exact: true }).click();

async function search(text) {
  await follow("Key browser");
  await page.getByLabel("A name, a part of one").fill(text);
  await page.getByLabel("A name, a part of one").press("Enter");
}

before(async () => {
  cluster = await startCluster(SCRIPT_KEY);
  await cluster.client.set(IMAGE_NAME, "v".repeat(300_000));
  await cluster.client.rpush("queue:mail", Array(5000).fill("m".repeat(200)));
  await cluster.client.hset("catalog", Object.fromEntries(Array.from({ length: 2000 }, (_, at) => [at, "c".repeat(300)])));
  await cluster.nodes[1].client.client("SETNAME", IMAGE_NAME);
  await cluster.nodes[1].client.eval(SLOW_SCRIPT, 0, SCRIPT_KEY);
  page = await openAs("default", PASSWORD);
});

after(() => cluster?.stop());

test("a healthy cluster is shown with its zones, load and keys", async () => {
  await shows(page, "#verdict .word", "Healthy");
  assert.deepEqual(await page.locator("#zones thead th").allInnerTexts(), ["a", "b", "c"].map((zone) => `zone-${zone} 1 primary`));
  assert.equal(await page.locator("#zones .node").count(), 6);
  await shows(page, "#verdict .primaries", cluster.nodes[2].address);
  await shows(page, "#charts .figure", /Memory.*64 MiB limit/);
  await until("every chart has a value", async () => (await page.locator(".reading b").allInnerTexts()).filter((text) => /^\d/.test(text)).length === 15);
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
  await inspect(page, "healthy");
});

test("charts can be read and zoomed by keyboard, and the focus stays on its key", async () => {
  const requests = page.getByRole("slider", { name: "Requests" });
  await requests.press("Home");
  const first = Number(await requests.getAttribute("aria-valuenow"));
  await requests.press("ArrowRight");
  assert.ok(Number(await requests.getAttribute("aria-valuenow")) > first);
  await requests.press("Enter");
  assert.equal(await page.getByRole("button", { name: "1 hour" }).getAttribute("aria-pressed"), "false");
  await requests.press("Escape");

  await page.locator("#hot-keys a").filter({ hasText: SCRIPT_KEY }).focus();
  await until("another key is hotter", async () => {
    await Promise.all(Array.from({ length: 500 }, () => cluster.client.get("newcomer")));
    return (await page.locator("#hot-keys a").first().innerText()) === "newcomer";
  });
  assert.equal(await page.evaluate("document.activeElement.textContent"), SCRIPT_KEY);
});

test("a prefix, a hot key and a pattern lead to a value, which stays text", async () => {
  await page.locator("#prefixes a").filter({ hasText: "product:*" }).first().click();
  await page.locator("#browser .found li a").first().click();
  await shows(page, "#browser .key", /string|does not exist/);
  await follow("Overview");
  await page.locator("#hot-keys a").filter({ hasText: SCRIPT_KEY }).click();
  await shows(page, "#browser .key h3", SCRIPT_KEY);
  await cluster.client.hset("markup", IMAGE_NAME, SCRIPT_KEY);
  await search("mark*");
  await follow("markup");
  await shows(page, "#browser .key tbody tr", IMAGE_NAME + SCRIPT_KEY);
  assert.equal(await page.locator("main script, main img").count(), 0);
  assert.equal(await page.evaluate("window.injected"), undefined);
  await search("catalog");
  await shows(page, "#browser .key", /2,000 elements.*Only a part.*Next part/s);
  await inspect(page, "keys");
});

test("a search, its pages and a key have addresses", async () => {
  await Promise.all(Array.from({ length: 300 }, (_, number) => cluster.client.set(`paged:${number}`, `value ${number}`)));
  const names = async () => {
    await shows(page, "#browser .found [role=status]", "on this page");
    return page.locator("#browser .found li").allInnerTexts();
  };
  await search("paged");
  await shows(page, "#browser .found li", "paged:");
  const first = await names();
  await follow("Next page");
  await shows(page, "#browser .found", "Previous page");
  const second = await names();
  assert.deepEqual(second.filter((name) => first.includes(name)), []);
  await follow(second[0]);
  await page.reload();
  await shows(page, "#browser .key pre", second[0].replace("paged:", "value "));
  assert.deepEqual(await names(), second);
  await page.goBack();
  await page.goBack();
  await shows(page, "#browser .found li", new RegExp(`^${first[0]}$`));
});

test("a pasted name finds its key, and values are readable", async () => {
  const text = 'नमस्ते สวัสดี ❤️\n"quoted \\"twice\\""';
  for (const name of ["page:/products?id=7&tags[]=a", "App\\Models\\User", "App\\notes", "two  spaces", "कुंजी:❤️"]) {
    await cluster.client.set(name, name + text, "EX", 258_000);
    await search(name);
    await until(name, async () => (await page.locator("#browser .key pre").textContent()) === name + text);
  }
  await shows(page, "#browser .key dl", /2 d 23 h (39|40) min, until/);
  await page.getByRole("button", { name: "Copy value" }).click();
  assert.equal(await page.evaluate("navigator.clipboard.readText()"), `कुंजी:❤️${text}`);

  await cluster.client.set(`long:${"n".repeat(5000)}`, "a long name");
  await cluster.client.call("PEXPIREAT", `long:${"n".repeat(5000)}`, "9000000000000000000");
  await search("long:*");
  await page.locator("#browser .found li a").filter({ hasText: "long:n" }).click();
  await shows(page, "#browser .key", /until the far future.*a long name/s);
  await cluster.client.hset("basket", "tea", "1");
  await cluster.client.call("HEXPIRE", "basket", 258_000, "FIELDS", 1, "tea");
  await search("basket");
  await shows(page, "#browser .key tbody tr", /tea12 d 23 h (39|40) min, until/);

  await cluster.client.rpush("jobs", `${"j".repeat(600)}end`);
  await search("jobs");
  await follow("Show in full");
  await shows(page, "#browser .key td", /j{600}end/);
  await cluster.client.xadd("orders", "1-1", "item", "old one");
  await cluster.client.xadd("orders", "2-1", "item", "new one");
  await search("orders");
  await shows(page, "#browser .key tbody tr:first-child", "2-1itemnew one");
  await cluster.client.call("CACHE.SET", "entry", '{"id":12345678901234567890,"tags":[]}', "TTL", 600_000, "TAGS", 1, "shop");
  await search("entry");
  await shows(page, "#browser .key dl", /cache entry.*Tagsshop/);
  assert.equal(await page.locator("#browser .key pre").textContent(), '{\n  "id": 12345678901234567890,\n  "tags": []\n}');
  await inspect(page, "entry");
  await follow("Overview");
});

test("a user sees only the keys and parts that the permissions allow", async () => {
  const rules = ["on", ">pass", "%R~product:*", "+info", "+cluster", "+keystats"];
  for (const { client } of cluster.nodes) await client.acl("SETUSER", "shop", ...rules);
  const limited = await openAs("shop", "pass");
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
  await primary.client.client("PAUSE", 1, "WRITE");
  const holders = cluster.nodes.filter((node) => node !== primary);
  const copies = () => Promise.all(holders.map(({ client }) => client.info("timelinecopies")));
  await until("another node has the event", async () => (await copies()).join().includes("CLIENT PAUSE"));
  await primary.kill();
  await shows(page, "#verdict .word", "Down");
  await shows(page, "#timeline .pause", `Recorded on ${primary.address}`);
  await shows(page, "#timeline li", `Node ${primary.address} failed.`);
  await shows(page, "#slow", `slow commands of ${primary.address} are missing`);
  await inspect(page, "down");
  await search("product:*");
  await shows(page, "#browser .found li", "product:");
  await follow("Overview");
  await page.getByRole("button", { name: /^Show \d+ more/ }).click();
  await shows(page, "#verdict li", replica.address);

  await replica.client.config("SET", "cluster-replica-no-failover", "no");
  await shows(page, "#timeline .failover", `${replica.address} took over slots 10922-16383 from ${primary.address}.`);
  await shows(page, "#verdict li", "would not survive the loss of zone zone-a");
  const target = await cluster.nodes[0].client.cluster("MYID");
  await until("the move starts", () => cluster.nodes[1].client.cluster("MIGRATESLOTS", "SLOTSRANGE", 5461, 5960, "NODE", target));
  await shows(page, "#timeline .move", `${cluster.nodes[1].address} handed slots 5461-5960 to ${cluster.nodes[0].address}.`);
  await shows(page, "#zones th", "0–5960");
  await inspect(page, "failed-over");

  primary.start();
  await shows(page, "#timeline li", `Node ${primary.address} is back.`);
  await shows(page, "#verdict", "6 of 6");

  const late = await openAs("default", PASSWORD);
  await late.getByRole("button", { name: "Last failover" }).click();
  await late.locator("#charts .mark.failover").first().waitFor({ state: "attached" });
  await shows(late, "#timeline .crash", primary.address);
  assert.equal(await late.locator("#timeline .failover").count(), 1);
  await shows(late, "#charts .ranges", `lack the samples of ${primary.address}`);
  await late.close();
});

test("the page says so when its own node is frozen, and names the others", async () => {
  await page.locator("#slow").scrollIntoViewIfNeeded();
  cluster.nodes[0].kill.signal("SIGSTOP");
  const frozen = Date.now();
  await shows(page, "#problem", "This node does not answer.");
  assert.ok(Date.now() - frozen < 8000, "three refreshes, and one more for a busy machine");
  assert.ok((await page.locator("#problem").boundingBox()).y >= 0);
  assert.equal(await page.locator("#problem a").first().getAttribute("href"), `http://127.0.0.1:${cluster.nodes[1].httpPort}/#verdict`);
  cluster.nodes[0].kill.signal("SIGCONT");
  await page.locator("#problem").waitFor({ state: "hidden" });
  await shows(page, "#timeline .standstill", cluster.nodes[0].address);
  await cluster.nodes[0].kill();
  await shows(page, "#problem", "This node does not answer.");
  await page.close();
});
