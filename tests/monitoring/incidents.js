// Five incidents under load, each in a new cluster. The page is opened only afterwards, on a replica, with the login for on-call staff.
// The names of the screenshots do not give the causes away, so that somebody else can be asked to find them.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { open, photograph, shows } from "./browser.js";
import { until } from "./cluster.js";
import { startProfile, startShop } from "./profile.js";

/** The charts get this much ordinary load before and after an incident. */
const CALM_MS = 8000;
const INCIDENT_MS = 8000;

/** `play` causes the incident, and returns what the page must show: pairs of a selector and a text. */
function incident(title, picture, products, play) {
  test(title, async (context) => {
    const cluster = await startProfile();
    context.after(cluster.stop);
    const { web } = await startShop(cluster, products);
    await sleep(CALM_MS);
    const clues = await play(cluster, web);
    await sleep(CALM_MS);
    const page = await open(cluster.replicas[1].url, "oncall", cluster.password("oncall"));
    for (const [selector, text] of [...clues, ["#prefixes code", "product:*"]]) await shows(page, selector, text);
    await photograph(page, `incident-${picture}`);
    assert.ok((await page.locator("#timeline .failover").count()) <= 1, "the nodes' records of a failover are one event");
    await page.close();
  });
}

incident("a cron job flushes the cache", "d", 3000, async ({ connect, replicas }) => {
  const cron = connect(replicas[1], "nightly-cleanup");
  await cron.flushall();
  await cron.quit();
  return [["#timeline .flush", /It removed 3,200 keys.*nightly-cleanup at .* as the user default/]];
});

incident("the primary of a full cache crashes", "a", 40_000, async ({ primary }, web) => {
  await primary.kill();
  await until("a replica has taken over", () => web.set("probe", "1", "EX", 60));
  return [
    ["#timeline .failure", `Node ${primary.address} failed.`],
    ["#timeline .failover", `from ${primary.address}`],
    ["#charts .ranges", `lack the samples of ${primary.address}`],
    ["#charts .figure", /Memory.*48 MiB limit/],
  ];
});

incident("a worker leaks connections until it is restarted", "e", 3000, async ({ connect, primary }) => {
  const leaked = [];
  for (let round = 0; round < 10; round += 1) {
    leaked.push(...Array.from({ length: 30 }, () => connect(primary, "mail-worker")));
    await Promise.all([leaked.at(-1).ping(), sleep(INCIDENT_MS / 10)]);
  }
  await Promise.all([...leaked.map((client) => client.ping()), sleep(3000)]);
  leaked.forEach((client) => client.disconnect());
  return [["#clients tbody tr:first-child", /mail-worker.*peak 300/]];
});

incident("one huge value is read again and again", "b", 3000, async ({ connect, primary }) => {
  const reader = connect(primary, "storefront");
  await reader.set("product:catalog", Buffer.alloc(2 << 20, "c"), "EX", 3600);
  for (const end = Date.now() + INCIDENT_MS; Date.now() < end; await sleep(50)) await reader.getBuffer("product:catalog");
  return [
    ["#heavy-keys tbody tr:first-child", /product:\(hidden.*peak [\d.]+ MiB\/s/],
    ["#clients tr", /storefront.*peak [\d.]+ MiB\/s/],
    ["#big-keys tbody tr:first-child", "2 MiB"],
  ];
});

incident("the primary is frozen for a while", "c", 3000, async ({ primary }) => {
  primary.kill.signal("SIGSTOP");
  await sleep(INCIDENT_MS);
  primary.kill.signal("SIGCONT");
  return [["#timeline .standstill", new RegExp(`${primary.address} did not run for about \\d`)]];
});
