// The status page over HTTPS, with the logins of a profile.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { inspect, logIn, open, shows } from "./browser.js";
import { startProfile, startShop } from "./profile.js";

let cluster, shop, page;

before(async () => {
  cluster = await startProfile();
  shop = await startShop(cluster, 1000);
  page = await open(cluster.replicas[1].url);
});

after(() => cluster?.stop());

test("a failed login says why", async () => {
  await logIn(page, "monitor", "wrong");
  await shows(page, "#login", "The login as monitor failed. The user name or the password is wrong");
  await logIn(page, "proxy", cluster.password("proxy"));
  await shows(page, "#login", /as proxy failed.*no permission to run INFO/);
});

test("a user who may not browse is told so, and can change the user there", async () => {
  await logIn(page, "monitor", cluster.password("monitor"));
  await shows(page, "#user", "monitor");
  await shows(page, "#verdict .primaries", cluster.primary.address);
  await shows(page, "#clients", "needs the permission to run CLIENT LIST");
  await page.getByRole("link", { name: "Metrics" }).click();
  await shows(page, "#metrics pre", "redis_connected_clients");
  await inspect(page, "metrics");
  await page.getByRole("link", { name: "Key browser" }).click();
  await shows(page, "#browser .problem", "User monitor has no permissions to run the 'scan' command.");
  await page.locator("#browser").getByRole("button", { name: "Change user" }).click();
  await logIn(page, "larder", cluster.password("larder"));
  await shows(page, "#user", "larder");
  await page.locator("#browser .found li a").first().click();
  await shows(page, "#browser .key dl", "string");
  await page.close();
});

test("on-call staff see all lists, but no value and no whole name", async () => {
  const oncall = await open(cluster.replicas[1].url, "oncall", cluster.password("oncall"));
  await shows(oncall, "#hot-keys code", /^session:\(hidden [0-9a-f]{16}\)$/);
  await shows(oncall, "#big-keys code", "product:(hidden");
  await shows(oncall, "#heavy-keys code", "(hidden");
  await shows(oncall, "#prefixes code", "session:*");
  await Promise.all(Array.from({ length: 300 }, (_, at) => shop.web.get(`product:${5000 + at}`)));
  await shows(oncall, "#misses tr", /product:\*.*100%/);
  await shows(oncall, "#clients tr", /shop-web.*as default/);
  const text = await oncall.locator("main").innerText();
  assert.doesNotMatch(text, /needs the permission|product:\d|a secret/);
  assert.ok(!text.includes(shop.sessions[0]));
  await inspect(oncall, "oncall");
  await oncall.goto(`${cluster.replicas[1].url}#keys?key=${shop.sessions[0]}`);
  await shows(oncall, "#browser .key .problem", "no permission to read this key");
  await shows(oncall, "#browser .key .why", "The key exists");
  await oncall.goto(`${cluster.replicas[1].url}#keys?text=session:unknown`);
  await oncall.getByRole("link", { name: "What became of the key" }).click();
  await shows(oncall, "#browser .key .why", "has not been removed since");
  await oncall.close();
});
