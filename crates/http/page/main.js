// Fetches the status again and again, and has each panel draw it.

import { Refusal, ask, reasonOf } from "./api.js";
import { byId, html, update } from "./dom.js";
import * as format from "./format.js";
import { History } from "./history.js";
import { askForLogin, listenForLogins } from "./login.js";
import { browser } from "./panels/browser.js";
import { charts } from "./panels/charts.js";
import { clients } from "./panels/clients.js";
import { bigKeys, heavyKeys, hotKeys } from "./panels/keys.js";
import { memory } from "./panels/memory.js";
import { metrics } from "./panels/metrics.js";
import { misses } from "./panels/misses.js";
import { noLoss } from "./panels/no_loss.js";
import { prefixes } from "./panels/prefixes.js";
import { proxies } from "./panels/proxies.js";
import { following } from "./panels/following.js";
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
import { isBrowsing } from "./place.js";
import { shardsOf } from "./shards.js";
import { holdWhilePointedAt, keepingFocus } from "./steady.js";

/** @import { Panel, Status, View } from "./types" */

/** @type {Panel[]} */
const PANELS = [
  verdict, zones, timeline, charts, clients, hotKeys, heavyKeys, bigKeys, memory, prefixes, misses, slowCommands,
  noLoss, proxies, regions, following, storage, users, slots, kept, sizing, metrics, browser,
];

const INTERVAL_MS = 2000;
const HIDDEN_INTERVAL_MS = 15_000;
/** An answer takes 1.5 s longer while another node is silent. Beyond this, the page's own node is taken for silent. */
const LATE_MS = 3500;

const history = new History();
/** @type {View | null} */
let view = null;
let isPaused = false;

/**
 * Adds a panel to the page, and returns the function that draws it.
 * @param {Panel} panel
 */
function mount(panel) {
  const body = html("div", { class: "body" });
  const title = html("h2", { id: `${panel.id}-title`, class: panel.isBare ? "unseen" : null, tabindex: -1 }, panel.title);
  const className = `${panel.width} ${panel.isBare ? "bare" : "card"}`;
  const attributes = { id: panel.id, class: className, "aria-labelledby": title.id, hidden: "" };
  byId("panels").append(html("section", attributes, title, body));
  const section = byId(panel.id);
  const isHeld = holdWhilePointedAt(section);
  const draw = () => {
    const isShown = isBrowsing() === (panel === browser);
    if (isShown && panel !== browser && isHeld()) return;
    const content = view && isShown && panel.render(view);
    section.hidden = !content;
    keepingFocus(body, title, () => update(body, content));
  };
  panel.listen?.(section, draw);
  return draw;
}

function drawAll() {
  byId("to-keys").setAttribute("aria-current", String(isBrowsing()));
  byId("to-overview").setAttribute("aria-current", String(!isBrowsing()));
  drawings.forEach((draw) => draw());
}

/** The browser cannot scroll to a panel that was hidden when the address changed. */
function goToPlace() {
  drawAll();
  document.getElementById(location.hash.slice(1))?.scrollIntoView();
}

/** @param {Status} status */
function show(status) {
  const isFirst = view === null;
  view = { status, points: history.points, rates: history.rates, userRates: history.userRates, shards: shardsOf(status.survey) };
  const own = status.survey.nodes.find((node) => node.id === status.node);
  update(byId("source"), own ? `seen from ${own.address}` : "");
  update(byId("updated"), `Updated ${format.time(status.time_ms)}`);
  update(byId("user"), ["User ", html("b", {}, status.user)]);
  byId("viewer").hidden = false;
  document.querySelector("nav")?.removeAttribute("hidden");
  document.title = status.has_verdict ? `Larder: ${status.survey.verdict}` : "Larder";
  if (isFirst) goToPlace();
  else drawAll();
}

/** The pages of the other nodes, as far as they have one. */
function otherPages() {
  const { survey, details, node } = view?.status ?? {};
  return (survey?.nodes ?? []).flatMap(({ id, address }) => {
    const port = id !== node && details?.[id]?.http_port;
    return port ? [[" ", html("a", { href: `${location.protocol}//${address.replace(/\d+$/, String(port))}/${location.hash}` }, address)]] : [];
  });
}

/** @param {string} text Empty if there is no problem. */
function showProblem(text) {
  const others = otherPages().slice(0, 5);
  const shown = view && ` The page shows the state at ${format.time(view.status.time_ms)}.`;
  update(byId("problem"), text && [text, shown, others.length > 0 && [" Try another node:", others]]);
  byId("problem").hidden = !text;
  byId("panels").classList.toggle("stale", Boolean(text));
  if (text) document.title = "Larder: no answer";
}

/** The charts do without the last hour until it can be had. */
async function fetchPast() {
  history.lacksPast = false;
  try {
    history.fill(await ask("api/history"));
    if (view && !isPaused) view.points = history.points;
    drawAll();
  } catch {
    history.lacksPast = true;
  }
}

/** Returns false if the login is refused. Asking again would only fill the node's log. */
async function refresh() {
  const alarm = setTimeout(() => showProblem("This node does not answer."), LATE_MS);
  try {
    /** @type {Status} */
    const status = await ask("api/status");
    history.add(status);
    if (!isPaused) show(status);
    showProblem("");
    if (history.lacksPast && !document.hidden) fetchPast();
  } catch (error) {
    const isRefused = error instanceof Refusal;
    if (view || !isRefused) showProblem(reasonOf(error));
    if (isRefused) askForLogin(reasonOf(error), true);
    return !isRefused;
  } finally {
    clearTimeout(alarm);
  }
  return true;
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
  for (let interval = INTERVAL_MS / 4; await refresh(); interval = document.hidden ? HIDDEN_INTERVAL_MS : INTERVAL_MS) {
    await rest(interval);
  }
}

const drawings = PANELS.map(mount);
byId("pause").addEventListener("click", () => {
  isPaused = !isPaused;
  byId("pause").setAttribute("aria-pressed", String(isPaused));
});
addEventListener("hashchange", goToPlace);
// Nothing that the former user has seen may stay.
listenForLogins(() => location.reload());
keepRefreshing();
