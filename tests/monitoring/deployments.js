// The status page with regions, with a proxy, and on a node that is cut off.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";

import { inspect, open, shows } from "./browser.js";
import { FIRST_PORT, LARDER, PASSWORD, WORK_FOLDER, start, startServer, until } from "./cluster.js";
import { larder, startProfile } from "./profile.js";

test("the link to another region is shown, and so is its failure", async (context) => {
  const [eu, us] = await Promise.all([0, 1].map((number) => startServer(number, "--masterauth", PASSWORD)));
  context.after(() => Promise.all([eu.stop(), us.stop()]));
  await larder("geo", "create", "--shared", "session:", `eu=${eu.address}`, `us=${us.address}`, "--pass", PASSWORD, "--yes");
  const page = await open(eu.url, "default", PASSWORD);
  await shows(page, "#regions tbody tr", /^us.*up/);
  await us.client.set("session:1", "written far away");
  await until("the key has arrived", () => eu.client.exists("session:1"));
  await us.kill();
  await shows(page, "#regions tbody tr", /^us.*down/);
  await inspect(page, "regions");
  await page.goto(`${eu.url}#keys?key=session:1`);
  await shows(page, "#browser .key pre", "written far away");
  await page.close();
});

test("a profile's page shows three zones and its proxy, and a node that is cut off invents nothing", async (context) => {
  const cluster = await startProfile();
  const options = ["--port", String(FIRST_PORT), "--reader-port", "0", "--name", "web-1", "--dir", WORK_FOLDER];
  const stopProxy = start(LARDER, ["proxy", join(cluster.folder, "proxy"), ...options]);
  context.after(() => Promise.all([stopProxy(), cluster.stop()]));
  const page = await open(cluster.primary.url, "larder", cluster.password("larder"));
  await shows(page, "#proxies tbody tr", "web-1");

  await page.setViewportSize({ width: 1280, height: 800 });
  assert.equal(await page.locator("#zones .scroll").evaluate((zones) => zones.scrollWidth - zones.clientWidth), 0);
  await larder("cluster", "config", "set", "slowlog-log-slower-than", "0", "--profile", cluster.folder, "--yes");
  await cluster.connect(cluster.primary, "shop").set("tea", "1");
  await shows(page, "#slow .command", /^set tea/i);
  assert.doesNotMatch(`${await page.locator("#slow .command").allInnerTexts()}`, /REPLCONF|SETTINGS|CLUSTER|PING|AUTH/i);

  cluster.replicas.forEach((node) => node.kill.signal("SIGSTOP"));
  await shows(page, "#verdict .word", "Down");
  await shows(page, "#timeline .failure", "stopped answering");
  await shows(page, "#slow", "are missing");
  assert.equal(await page.locator("#timeline .move, #timeline .failover").count(), 0);
  await page.goto(`${cluster.primary.url}#keys?key=tea`);
  await shows(page, "#browser .key .problem", /./);
  assert.doesNotMatch(await page.locator("#browser .key").innerText(), /does not exist/);
  await page.close();
});
