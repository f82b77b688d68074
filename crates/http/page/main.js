// Fetches the status again and again, and has each panel draw it.

import { ask, reasonOf } from "./api.js";
import { html, update } from "./dom.js";
import * as format from "./format.js";
import { History } from "./history.js";
import { browser } from "./panels/browser.js";
import { charts } from "./panels/charts.js";
import { bigKeys, hotKeys } from "./panels/keys.js";
import { noLoss } from "./panels/no_loss.js";
import { prefixes } from "./panels/prefixes.js";
import { proxies } from "./panels/proxies.js";
import { regions } from "./panels/regions.js";
import { kept } from "./panels/kept.js";
import { sizing } from "./panels/sizing.js";
import { slots } from "./panels/slots.js";
import { slowCommands } from "./panels/slow.js";
import { storage } from "./panels/storage.js";
import { timeline } from "./panels/timeline.js";
import { users } from "./panels/users.js";
import { verdict } from "./panels/verdict.js";
import { zones } from "./panels/zones.js";
import { shardsOf } from "./shards.js";

/** @import { Panel, Status, View } from "./types" */

/** @type {Panel[]} */
const PANELS = [verdict, charts, zones, timeline, noLoss, proxies, regions, storage, users, slots, kept, sizing, prefixes, hotKeys, bigKeys, browser, slowCommands];

const INTERVAL_MS = 2000;
const HIDDEN_INTERVAL_MS = 15_000;

const history = new History();
/** @type {View | null} */
let view = null;
let isPaused = false;

/** @param {string} id */
function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`index.html has no element ${id}`);
  return element;
}

/**
 * Adds a panel to the page, and returns the function that draws it.
 * @param {Panel} panel
 */
function mount(panel) {
  const body = html("div", { class: "body" });
  const title = html("h2", { id: `${panel.id}-title`, class: panel.isBare ? "unseen" : null }, panel.title);
  const className = `${panel.width} ${panel.isBare ? "bare" : "card"}`;
  const attributes = { id: panel.id, class: className, "aria-labelledby": title.id, hidden: "" };
  byId("panels").append(html("section", attributes, title, body));
  const section = byId(panel.id);
  const draw = () => {
    const content = view && panel.render(view);
    section.hidden = !content;
    update(body, content);
  };
  panel.listen?.(section, draw);
  return draw;
}

/** @param {Status} status */
function show(status) {
  const events = history.withFailovers(status.events);
  view = { status: { ...status, events }, points: [...history.points], rates: history.rates, userRates: history.userRates, shards: shardsOf(status.survey) };
  const own = status.survey.nodes.find((node) => node.id === status.node);
  update(byId("source"), own ? `seen from ${own.address}` : "");
  update(byId("updated"), `Updated ${format.time(status.time_ms)}`);
  document.title = status.has_verdict ? `Larder: ${status.survey.verdict}` : "Larder";
  drawings.forEach((draw) => draw());
}

/** @param {string} text Empty if there is no problem. */
function showProblem(text) {
  update(byId("problem"), text);
  byId("problem").hidden = !text;
  byId("panels").classList.toggle("stale", Boolean(text));
}

async function refresh() {
  try {
    /** @type {Status} */
    const status = await ask("api/status");
    history.add(status);
    // The charts do without the nodes' samples if those cannot be had.
    if (history.lacksPast && !document.hidden) history.fill(await ask("api/history").catch(() => []));
    if (!isPaused) show(status);
    showProblem("");
  } catch (error) {
    const shown = view ? ` The page shows the state at ${format.time(view.status.time_ms)}.` : "";
    showProblem(`${reasonOf(error)}${shown}`);
    document.title = "Larder: no answer";
  }
}

/**
 * Waits so long, or until the tab is shown or hidden.
 * @param {number} ms
 */
function rest(ms) {
  const signal = AbortSignal.timeout(Math.ceil(ms));
  return new Promise((resolve) => {
    signal.addEventListener("abort", resolve);
    document.addEventListener("visibilitychange", resolve, { signal });
  });
}

async function keepRefreshing() {
  // Rates need two answers, so the second comes sooner.
  for (let interval = INTERVAL_MS / 4; ; interval = document.hidden ? HIDDEN_INTERVAL_MS : INTERVAL_MS) {
    const began = performance.now();
    await refresh();
    // A large or slow cluster is asked less often.
    await rest(Math.max(interval, performance.now() - began));
  }
}

const drawings = PANELS.map(mount);
byId("pause").addEventListener("click", () => {
  isPaused = !isPaused;
  byId("pause").setAttribute("aria-pressed", String(isPaused));
});
keepRefreshing();
