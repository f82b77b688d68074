// Chromium for the tests of the status page. Screenshots go to PICTURE_FOLDER.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { after, afterEach } from "node:test";

import axe from "axe-core";
import { chromium } from "playwright-core";

import { PICTURE_FOLDER } from "./cluster.js";

const SIZES = { wide: { width: 1360, height: 900 }, phone: { width: 375, height: 740 } };
/** It is far from UTC, so that a time in UTC stands out. */
export const TIME_ZONE = "Asia/Kolkata";

const executablePath = execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
const complaints = [];

// Refused logins and dead nodes are parts of the tests.
afterEach(() => assert.deepEqual(complaints.splice(0).filter((text) => !text.startsWith("Failed to load resource")), []));
after(() => browser.close());

export const shows = (page, selector, text) => page.locator(selector).filter({ hasText: text }).first().waitFor();

/** Fills in the form, which must be open. */
export async function logIn(page, user, password) {
  await page.getByLabel("User", { exact: true }).fill(user);
  await page.getByLabel("Password").fill(password);
  await page.getByLabel("Password").press("Enter");
}

/** Opens a page in a new window, and logs in. The browser does not know a profile's CA. */
export async function open(url, user, password) {
  const context = await browser.newContext({ viewport: SIZES.wide, timezoneId: TIME_ZONE, ignoreHTTPSErrors: true, permissions: ["clipboard-read"] });
  const page = await context.newPage();
  page.setDefaultTimeout(120_000);
  page.on("pageerror", (error) => complaints.push(error.message));
  page.on("console", (message) => message.type() === "error" && complaints.push(message.text()));
  await page.goto(url);
  if (user !== undefined) {
    await logIn(page, user, password);
    await shows(page, "#user", user);
  }
  return page;
}

export function photograph(page, name) {
  return page.screenshot({ path: join(PICTURE_FOLDER, `${name}.png`), fullPage: true });
}

/** Checks and photographs the page at both widths and in both colour schemes. */
export async function inspect(page, name) {
  await page.getByRole("button", { name: "Pause" }).click();
  await page.evaluate(axe.source);
  for (const [size, colorScheme] of [["phone", "light"], ["wide", "dark"], ["wide", "light"]]) {
    await page.setViewportSize(SIZES[size]);
    await page.emulateMedia({ colorScheme });
    await photograph(page, `${name}-${size}-${colorScheme}`);
    assert.equal(await page.evaluate("document.documentElement.scrollWidth"), SIZES[size].width, "nothing sticks out");
    const { violations } = await page.evaluate("axe.run({ preload: false, resultTypes: ['violations'] })");
    assert.deepEqual(violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`), []);
  }
  await page.getByRole("button", { name: "Pause" }).click();
}
