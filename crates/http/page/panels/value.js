// One key in the key browser: its figures, and a page of its value.

import { html, note, scrolling, table } from "../dom.js";
import * as format from "../format.js";
import { addressOf, place } from "../place.js";

/** @import { Cell, Child, KeyValue } from "../types" */

/** A string, also one that is cut short, or a bracket, comma or colon of JSON. An empty object or array is one token. */
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"?|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g;
const DEPTH_MAX = 40;

/** @type {WeakMap<KeyValue, string>} Indenting megabytes for each drawing would take too long. */
const shownTexts = new WeakMap();

/**
 * @param {KeyValue} key
 * @param {number} readAt
 */
export function facts({ kind, ttl_ms: ttl, bytes, length, entry }, readAt) {
  const rows = [["Type", format.typeName(kind) + (entry ? " (cache entry)" : "")], ["TTL", lifetime(ttl, readAt)], ["Memory", format.bytes(bytes)]];
  if (length !== null) rows.push(["Length", format.plural(length, kind === "string" ? "byte" : "element")]);
  if (entry?.stored_ms) rows.push(["Stored", format.time(entry.stored_ms)]);
  if (entry?.fresh_until_ms) rows.push(["Fresh until", format.time(entry.fresh_until_ms)]);
  if (entry && entry.version !== "0") rows.push(["Version", entry.version]);
  if (entry?.tags.length) rows.push(["Tags", entry.tags.join(", ")]);
  return html("dl", {}, rows.map(([term, text]) => html("div", {}, html("dt", {}, term), html("dd", {}, text))));
}

/**
 * @param {number | null} ttl
 * @param {number} readAt
 */
function lifetime(ttl, readAt) {
  if (ttl === null) return "–";
  if (ttl < 0) return "none";
  const [end, left] = [format.time(readAt + ttl), readAt + ttl - Date.now()];
  return left > 0 ? `${format.duration(left)}, until ${end}` : `${format.duration(ttl)} when read, so it ended at ${end}`;
}

/**
 * @param {KeyValue} key
 * @param {number} readAt
 * @returns {Child}
 */
export function value(key, readAt) {
  const { text, rows, field_ttls_ms: ttls, is_partial, next, notice, entry } = key;
  if (notice) return html("p", { class: "problem" }, notice);
  if (entry?.absence) return html("p", {}, entry.absence);
  const cells = (text === null ? rows.flat() : [text]).filter((cell) => typeof cell !== "string");
  const columns = ttls.length > 0 ? [...key.columns, "TTL"] : key.columns;
  const shownRows = rows.map((row, at) => [...row.map((cell) => html("code", {}, textOf(cell))), ...(at < ttls.length ? [lifetime(ttls[at], readAt)] : [])]);
  if (text !== null && !shownTexts.has(key)) shownTexts.set(key, isJson(key, text) ? indented(textOf(text)) : textOf(text));
  const content = text === null ? table(columns.map((title) => [title, "cell"]), shownRows) : html("pre", {}, html("code", {}, shownTexts.get(key) ?? ""));
  const here = place();
  const link = (/** @type {string} */ label, /** @type {Record<string, string | null>} */ change) => html("a", { href: addressOf({ ...here, ...change }) }, label);
  return [
    scrolling("Value", content),
    cells.some((cell) => cell.is_escaped) && note("Bytes that are no text are shown as escapes, such as \\xff."),
    is_partial && note("Only a part of the value is shown."),
    html(
      "p",
      { class: "actions" },
      here.full === undefined && cells.some((cell) => cell.is_cut) && link("Show in full", { full: "1" }),
      here.from !== undefined && link("First part", { from: null }),
      next !== null && link("Next part", { from: next }),
    ),
  ];
}

/** @param {Cell} cell */
function textOf(cell) {
  return typeof cell === "string" ? cell : cell.text + (cell.is_cut ? "…" : "");
}

/**
 * Whether the text is an object or an array on one line. One with several lines has a layout of its own.
 * @param {KeyValue} key
 * @param {Cell} cell
 */
function isJson({ kind }, cell) {
  if (typeof cell !== "string") return !cell.is_escaped && (format.typeName(kind) === "JSON" || /^\[?\{"[^\n]*$/.test(cell.text));
  try {
    return !cell.trim().includes("\n") && typeof JSON.parse(cell) === "object";
  } catch {
    return false;
  }
}

/**
 * Changes only white space. Parsing would round large numbers, and reorder some fields.
 * @param {string} json
 */
function indented(json) {
  let depth = 0;
  const line = (/** @type {number} */ change) => `\n${"  ".repeat(Math.min(Math.max((depth += change), 0), DEPTH_MAX))}`;
  return json.replace(TOKEN, (token) => {
    if (token === "{" || token === "[") return token + line(1);
    if (token === "}" || token === "]") return line(-1) + token;
    if (token === ",") return token + line(0);
    return token === ":" ? ": " : token.trim() && token;
  });
}
