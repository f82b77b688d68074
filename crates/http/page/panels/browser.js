// The key browser: finds keys by a pattern, and shows one key with the first part of its value. Other panels lead here.

import { ask, reasonOf } from "../api.js";
import { empty, html, scrolling, table } from "../dom.js";
import * as format from "../format.js";

/** @import { Child, FoundKeys, KeyValue, Panel, Status } from "../types" */

/** One click on Search or More sends at most so many requests while nothing is found. */
const ROUNDS_MAX = 10;
const LISTED_MAX = 2000;
/** The end of a name that a node has shortened for its statistics. */
const SHORTENED = /\.\.\. \(\d+ more bytes\)$/;

/** @type {(FoundKeys & { pattern: string, db: number, isBusy: boolean, problem: string }) | null} */
let search = null;
/** @type {{ name: string, db: number, key: KeyValue | null, readAt: number, problem: string } | null} */
let opened = null;

/**
 * A key's name that opens the key.
 * @param {string} name
 * @param {number} db
 */
export function keyLink(name, db) {
  const start = name.replace(SHORTENED, "");
  const target = start === name ? { key: name } : { pattern: `${start.replace(/[*?[]/g, "\\$&")}*` };
  return link(name, { "data-key": target.key ?? null, "data-pattern": target.pattern ?? null, "data-db": db });
}

/**
 * A prefix that lists its keys. Its `*` are wildcards already.
 * @param {string} prefix
 * @param {number} db
 */
export function prefixLink(prefix, db) {
  const pattern = prefix.replace(/[?[]/g, "\\$&");
  return link(prefix, { "data-pattern": /(?<!\\)\*$/.test(pattern) ? pattern : `${pattern}*`, "data-db": db });
}

/**
 * @param {string} text
 * @param {import("../dom.js").Attributes} attributes
 */
function link(text, attributes) {
  return html("button", { type: "button", class: "link", ...attributes }, html("code", {}, text || "(empty name)"));
}

/** @type {Panel} */
export const browser = {
  id: "browser",
  title: "Keys",
  width: "full",
  render: ({ status }) => [form(status), html("div", { class: "panes" }, found(), details())],
  listen(element, redraw) {
    const field = (/** @type {string} */ name) => /** @type {HTMLInputElement} */ (element.querySelector(`[name=${name}]`));
    element.addEventListener("submit", (event) => {
      event.preventDefault();
      begin(field("pattern").value || "*", Number(field("db").value), redraw);
    });
    document.addEventListener("click", async ({ target }) => {
      const button = target instanceof Element ? target.closest("button") : null;
      const { key, pattern, db, more } = button?.dataset ?? {};
      if (more !== undefined) await goOn(redraw);
      if (pattern !== undefined) {
        [field("pattern").value, field("db").value] = [pattern, String(db)];
        element.scrollIntoView();
        await begin(pattern, Number(db), redraw);
      }
      if (key !== undefined) {
        await open(key, Number(db), redraw);
        element.querySelector(".key")?.scrollIntoView({ block: "nearest" });
      }
    });
  },
};

/**
 * @param {string} pattern
 * @param {number} db
 * @param {() => void} redraw
 */
function begin(pattern, db, redraw) {
  search = { pattern, db, keys: [], cursor: "0-0", isBusy: false, problem: "" };
  opened = null;
  return goOn(redraw);
}

/** @param {() => void} redraw */
async function goOn(redraw) {
  const own = search;
  if (!own || own.isBusy) return;
  [own.isBusy, own.problem] = [true, ""];
  redraw();
  const before = own.keys.length;
  try {
    for (let round = 0; round < ROUNDS_MAX && own === search && own.cursor && own.keys.length === before; round += 1) {
      /** @type {FoundKeys} */
      const { keys, cursor } = await ask("api/keys", { pattern: own.pattern, db: String(own.db), cursor: own.cursor });
      // A scan may return a key twice.
      const known = new Set(own.keys.map((key) => key.name));
      own.keys.push(...keys.filter((key) => !known.has(key.name)).sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true })));
      own.cursor = cursor;
    }
  } catch (error) {
    own.problem = reasonOf(error);
  }
  own.isBusy = false;
  redraw();
}

/**
 * @param {string} name
 * @param {number} db
 * @param {() => void} redraw
 */
async function open(name, db, redraw) {
  /** @type {NonNullable<typeof opened>} */
  const own = { name, db, key: null, readAt: Date.now(), problem: "" };
  opened = own;
  redraw();
  try {
    own.key = await ask("api/key", { name, db: String(db) });
  } catch (error) {
    own.problem = reasonOf(error);
  }
  redraw();
}

/** @param {Status} status */
function form(status) {
  const fields = Object.values(status.details).flatMap((details) => Object.keys(details?.fields ?? {}));
  const used = [...new Set(fields.filter((name) => /^db\d+$/.test(name)).map((name) => Number(name.slice(2))))].sort((a, b) => a - b);
  const plain = { autocomplete: "off", autocapitalize: "none", spellcheck: "false" };
  return html(
    "form",
    { role: "search" },
    html("label", { class: "pattern" }, "Pattern", html("input", { name: "pattern", placeholder: "user:*", ...plain })),
    html("label", {}, "Database", html("input", { name: "db", type: "number", min: 0, max: 255, value: 0, required: "" })),
    html("button", { type: "submit" }, "Search"),
    used.some((db) => db > 0) && html("span", { class: "muted" }, `Databases with keys: ${used.join(", ")}`),
  );
}

/** @param {string} text */
function problem(text) {
  const login = text.includes("login with a password") && [" ", html("a", { href: "login" }, "Log in")];
  return html("p", { class: "problem", role: "alert" }, text.trim(), login);
}

function found() {
  if (!search) return opened ? null : empty("Search for a pattern, or choose a prefix, a hot key or a big key.");
  const { keys, db, cursor, isBusy } = search;
  const rows = keys.map(({ name, is_cut }) => html("li", {}, is_cut ? html("code", {}, `${name}…`) : link(name, { "data-key": name, "data-db": db })));
  const hasMore = cursor !== null && keys.length < LISTED_MAX;
  const count = `${format.plural(keys.length, "key")} that you may read${cursor === null ? "" : " so far"}.`;
  return html(
    "div",
    { class: "found" },
    rows.length > 0 && scrolling("Keys that match", html("ul", {}, rows)),
    search.problem ? problem(search.problem) : html("p", { class: "note", role: "status" }, isBusy ? "Searching…" : count),
    hasMore && !search.problem && html("button", { type: "button", "data-more": "" }, "Search further"),
  );
}

function details() {
  if (!opened) return null;
  const { name, db, key, readAt } = opened;
  const title = html("h3", {}, html("code", {}, name || "(empty name)"), db > 0 && html("span", { class: "tag" }, `db ${db}`));
  /** @type {Child} */
  let content = opened.problem ? problem(opened.problem) : empty("Reading…");
  if (key) content = key.kind === "none" ? empty("This key does not exist any more.") : [facts(key), value(key)];
  const again = html("button", { type: "button", "data-key": name, "data-db": db }, "Read again");
  return html("div", { class: "key" }, title, content, key && html("p", { class: "note" }, `As of ${format.time(readAt)}. `, again));
}

/** @param {KeyValue} key */
function facts({ kind, ttl_ms: ttl, bytes, length }) {
  const lifetime = ttl === null ? "–" : ttl < 0 ? "none" : format.age(ttl / 1000);
  const rows = [["Type", kind], ["TTL", lifetime], ["Memory", format.bytes(bytes)]];
  if (length !== null) rows.push(["Length", format.plural(length, kind === "string" ? "byte" : "element")]);
  return html("dl", {}, rows.map(([term, text]) => html("div", {}, html("dt", {}, term), html("dd", {}, text))));
}

/** @param {KeyValue} key */
function value({ text, columns, rows, is_partial, notice }) {
  if (notice) return problem(notice);
  const cells = rows.map((row) => row.map((cell) => html("code", {}, cell)));
  const content = text === null ? table(columns.map((title) => [title, "cell"]), cells) : html("pre", {}, html("code", {}, text));
  return [scrolling("Value", content), is_partial && html("p", { class: "note" }, "Only the first part of the value is shown.")];
}
