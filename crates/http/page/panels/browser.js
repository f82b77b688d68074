// The key browser: finds keys, and shows one of them. The address of the page says which.

import { Refusal, ask, reasonOf } from "../api.js";
import { empty, html, note, scrolling } from "../dom.js";
import * as format from "../format.js";
import { loginButton } from "../login.js";
import { addressOf, isBrowsing, nameOfKey, place } from "../place.js";
import { bytesOf } from "./text.js";
import { facts, isDue, value } from "./value.js";
import { askWhy, explanation, openMeantKey, whyLink } from "./why.js";

/** @import { Child, Finding, FoundKeys, KeyValue, Panel, Status } from "../types" */

/** A page of keys is complete with so many, or after so many requests. */
const PAGE_KEYS = 50;
const ROUNDS_MAX = 10;
const SEARCH_PARAMETERS = ["db", "text", "prefix", "beside", "cursor"];
const KEY_PARAMETERS = ["db", "key", "locator", "from", "full", "field"];

/** @type {(FoundKeys & { id: string, isBusy: boolean, error: unknown }) | null} */
let search = null;
/** @type {{ id: string, key: KeyValue | null, readAt: number, error: unknown, isBusy?: boolean, why?: Finding | null } | null} */
let opened = null;
/** @type {Map<string, string | null>} The cursor before each page that the viewer has reached from there. */
const earlierPages = new Map();

/** @param {string[]} names */
function pick(names) {
  return Object.fromEntries(Object.entries(place()).filter(([name]) => names.includes(name)));
}

/**
 * The locator of a name that is cut short begins with a digest of the whole.
 * @param {{ name: string, locator?: string | null }} key
 */
function identity({ name, locator }) {
  return `${locator?.split("-")[0] ?? ""} ${name}`;
}

/** @type {Panel} */
export const browser = {
  id: "browser",
  title: "Key browser",
  width: "full",
  render: ({ status }) => [form(status), html("div", { class: "panes" }, found(), details())],
  listen(element, redraw) {
    const field = (/** @type {string} */ name) => /** @type {HTMLInputElement | null} */ (element.querySelector(`[name=${name}]`));
    const follow = () => {
      if (!isBrowsing()) return;
      const [wanted, key] = [pick(SEARCH_PARAMETERS), pick(KEY_PARAMETERS)];
      if (search?.id !== addressOf(wanted)) {
        find(wanted, redraw);
        for (const [input, text] of /** @type {const} */ ([[field("text"), wanted.text ?? ""], [field("db"), wanted.db ?? "0"]])) {
          if (input) input.value = text;
        }
      }
      if (place().why !== undefined && wanted.text !== undefined) openMeantKey(wanted);
      if (key.key === undefined) opened = null;
      else if (opened?.id !== addressOf(key)) open(key, redraw).then(() => element.querySelector(".key")?.scrollIntoView({ block: "nearest" }));
      redraw();
    };
    element.addEventListener("submit", (event) => {
      event.preventDefault();
      if (event.target instanceof HTMLFormElement && event.target.dataset.field !== undefined) {
        location.hash = addressOf({ ...place(), field: field("field")?.value || null, from: null, at: null, back: null });
        return;
      }
      // The same search is repeated.
      search = null;
      location.hash = addressOf({ db: field("db")?.value, text: field("text")?.value || null });
      follow();
    });
    element.addEventListener("click", ({ target }) => {
      const button = target instanceof Element ? target.closest("button") : null;
      const isOpenRow = target instanceof Element && target.closest(".found a[aria-current=true]")?.getAttribute("href") === location.hash;
      if (button?.dataset.again !== undefined || isOpenRow) open(pick(KEY_PARAMETERS), redraw);
      const text = opened?.key?.text;
      if (button?.dataset.copy === "name") copy(format.keyName(place().key), button);
      if (button?.dataset.copy === "value" && typeof text === "string") copy(text, button);
      if (button?.dataset.save !== undefined && text && typeof text !== "string") save(bytesOf(text.text));
    });
    addEventListener("hashchange", follow);
    // The TTL counts down.
    setInterval(() => {
      if (!opened || !isBrowsing()) return;
      if (opened.key && !opened.isBusy && !document.hidden && isDue(opened.key, opened.readAt)) open(pick(KEY_PARAMETERS), redraw);
      redraw();
    }, 1000);
    follow();
  },
};

/**
 * The clipboard's own interface exists only with HTTPS.
 * @param {string} text
 * @param {HTMLElement} button
 */
function copy(text, button) {
  const fill = (/** @type {ClipboardEvent} */ event) => {
    event.clipboardData?.setData("text/plain", text);
    event.preventDefault();
  };
  document.addEventListener("copy", fill, { once: true });
  if (document.execCommand("copy")) button.textContent = "Copied";
}

/** @param {Blob} bytes The clipboard takes only text. */
function save(bytes) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(bytes);
  link.download = "value.bin";
  link.click();
  URL.revokeObjectURL(link.href);
}

/**
 * @param {Record<string, string>} wanted
 * @param {() => void} redraw
 */
async function find(wanted, redraw) {
  /** @type {NonNullable<typeof search>} */
  const own = { id: addressOf(wanted), keys: [], missing: [], cursor: wanted.cursor ?? "0-0", isBusy: true, error: null };
  search = own;
  try {
    for (let round = 0; round < ROUNDS_MAX && own === search && own.cursor && own.keys.length < PAGE_KEYS; round += 1) {
      /** @type {FoundKeys} */
      const { keys, missing, cursor } = await ask("api/keys", { ...wanted, cursor: own.cursor });
      // A scan may return a key twice.
      const known = new Set(own.keys.map(identity));
      own.keys.push(...keys.filter((key) => !known.has(identity(key))));
      own.keys.sort((a, b) => Number(b.is_exact) - Number(a.is_exact) || a.name.localeCompare(b.name, "en", { numeric: true }));
      own.missing.push(...missing);
      own.cursor = cursor;
      // A pasted name opens its key.
      if (round === 0 && own === search && own.keys[0]?.is_exact && isBrowsing() && place().key === undefined) {
        location.replace(addressOf({ ...wanted, key: own.keys[0].name }));
      }
      redraw();
    }
    if (own.cursor) earlierPages.set(addressOf({ ...wanted, cursor: own.cursor }), wanted.cursor ?? null);
  } catch (error) {
    own.error = error;
  }
  own.isBusy = false;
  redraw();
}

/**
 * @param {Record<string, string>} wanted
 * @param {() => void} redraw
 */
async function open(wanted, redraw) {
  const [{ key: name, ...rest }, id] = [wanted, addressOf(wanted)];
  /** @type {NonNullable<typeof opened>} */
  const own = opened?.id === id ? opened : { id, key: null, readAt: 0, error: null };
  opened = own;
  own.isBusy = true;
  try {
    [own.key, own.error] = [await ask("api/key", { ...rest, name }), null];
  } catch (error) {
    [own.key, own.error] = [null, error];
  }
  own.readAt = Date.now();
  own.why = own.key?.kind === "none" || own.error instanceof Refusal ? await askWhy({ name }, rest.db) : null;
  own.isBusy = false;
  redraw();
}

/** @param {Status} status */
function form(status) {
  const fields = Object.values(status.details).flatMap((details) => Object.keys(details?.fields ?? {}));
  const used = [...new Set(fields.filter((name) => /^db\d+$/.test(name)).map((name) => Number(name.slice(2))))].sort((a, b) => a - b);
  const plain = { autocomplete: "off", autocapitalize: "none", spellcheck: "false" };
  const { text = "", db = 0 } = place();
  return html(
    "form",
    { role: "search" },
    html("label", { class: "pattern" }, "A name, a part of one, or a pattern with *", html("input", { name: "text", value: text, placeholder: "user:*", ...plain })),
    html("label", {}, "Database", html("input", { name: "db", type: "number", min: 0, max: 255, value: db, required: "" })),
    html("button", { type: "submit" }, "Search"),
    used.some((db) => db > 0) && html("span", { class: "muted" }, `Databases with keys: ${used.join(", ")}`),
  );
}

/** @param {unknown} error */
function problem(error) {
  return html("p", { class: "problem", role: "alert" }, reasonOf(error), error instanceof Refusal && [" ", loginButton()]);
}

function found() {
  if (!search) return null;
  const { keys, missing, cursor, isBusy, error } = search;
  const wanted = pick(SEARCH_PARAMETERS);
  const rows = keys.map(({ name, locator }) => {
    const isOpen = name === place().key && locator === (place().locator ?? null);
    const attributes = { href: addressOf({ ...wanted, key: name, locator }), "aria-current": String(isOpen) };
    return html("li", {}, html("a", attributes, nameOfKey(locator ? `${name}…` : name)));
  });
  const isAll = cursor === null && wanted.cursor === undefined;
  const count = `${format.plural(keys.length, "key")} that you may read${isAll ? "" : " on this page"}.`;
  const page = (/** @type {string} */ label, /** @type {string | null} */ cursor) => html("a", { href: addressOf({ ...wanted, cursor }) }, label);
  const before = earlierPages.get(search.id);
  return html(
    "div",
    { class: "found" },
    wanted.prefix !== undefined && html("h3", {}, "The keys of the prefix ", html("code", {}, wanted.prefix)),
    rows.length > 0 && scrolling("Keys that match", html("ul", {}, rows)),
    error ? problem(error) : html("p", { class: "note", role: "status" }, isBusy ? "Searching…" : count),
    missing.map((reason) => problem(`The keys of one shard are missing. ${reason}`)),
    html(
      "p",
      { class: "actions" },
      wanted.cursor !== undefined && page(before === undefined ? "First page" : "Previous page", before ?? null),
      cursor !== null && !isBusy && !error && page("Next page", cursor),
      !isBusy && !keys[0]?.is_exact && !(error && !(error instanceof Refusal)) && whyLink(wanted, keys.length > 0),
    ),
  );
}

function details() {
  const { key: name, db, locator } = place();
  if (!opened || name === undefined) return null;
  const { key, readAt, error } = opened;
  const title = html("h3", {}, nameOfKey(locator ? `${name}…` : name), Number(db) > 0 && html("span", { class: "tag" }, `db ${db}`));
  /** @type {Child} */
  let content = error ? problem(error) : empty("Reading…");
  if (key) content = key.kind === "none" ? empty("This key does not exist.") : [facts(key, readAt), value(key, readAt)];
  if (opened.why) content = [error ? problem(error) : null, explanation(opened.why)];
  const action = (/** @type {string} */ label, /** @type {Record<string, string>} */ data) => html("button", { type: "button", ...data }, label);
  const text = key?.is_partial ? null : key?.text;
  const actions = [
    action("Read again", { "data-again": "" }),
    !locator && action("Copy name", { "data-copy": "name" }),
    typeof text === "string" ? action("Copy value", { "data-copy": "value" }) : Boolean(text?.is_escaped && !text.is_cut) && action("Save value", { "data-save": "" }),
  ];
  return html("div", { class: "key" }, title, html("p", { class: "actions" }, actions), content, key && note(`As of ${format.time(readAt)}.`));
}
