// One key in the key browser: its figures, and a page of its value.

import { empty, html, note, scrolling, table } from "../dom.js";
import * as format from "../format.js";
import { addressOf, place } from "../place.js";
import { code, textOf } from "./text.js";

/** @import { Cell, Child, KeyValue, Text } from "../types" */

/** A string, also one that is cut short, or a bracket, comma or colon of JSON. An empty object or array is one token. */
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"?|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g;
const DEPTH_MAX = 40;
/** The address of a part leads back over so many earlier ones. */
const TRAIL_MAX = 20;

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
  return left > 0 ? `${format.duration(left)}, until ${end}` : `${format.duration(ttl)} when read`;
}

/**
 * Whether the TTL of the key or of a field has run out since it was read. It may have been renewed, so only a new read can tell.
 * @param {KeyValue} key
 * @param {number} readAt
 */
export function isDue({ ttl_ms, field_ttls_ms }, readAt) {
  return [ttl_ms, ...field_ttls_ms].some((ttl) => ttl !== null && ttl >= 0 && readAt + ttl <= Date.now());
}

/**
 * @param {KeyValue} key
 * @param {number} readAt
 * @returns {Child}
 */
export function value(key, readAt) {
  const { text, rows, is_partial, notice, entry } = key;
  if (notice) return [html("p", { class: "problem" }, notice), actions(key, false)];
  if (entry?.absence) return html("p", {}, entry.absence);
  const texts = (text === null ? rows.flat() : [text]).filter((cell) => typeof cell !== "string" && "text" in cell);
  if (text !== null && !shownTexts.has(key)) shownTexts.set(key, isJson(key, text) ? indented(textOf(text)) : textOf(text));
  const content = text === null ? elements(key, readAt) : html("pre", {}, code(shownTexts.get(key) ?? ""));
  const lacksField = place().field !== undefined && key.kind === "hash" && rows.length === 0;
  return [
    key.kind === "hash" && fieldForm(),
    lacksField ? empty("The hash has no such field.") : scrolling("Value", content),
    texts.some((cell) => cell.is_escaped) && note("Bytes that are no text are shown as escapes, such as \\xff."),
    !lacksField && (is_partial || key.order !== null) && note(is_partial && "Only a part of the value is shown. ", position(key)),
    actions(key, texts.some((cell) => cell.is_cut)),
  ];
}

/**
 * @param {KeyValue} key
 * @param {number} readAt
 */
function elements({ columns, rows, field_ttls_ms: ttls }, readAt) {
  const shown = (/** @type {Cell} */ cell) =>
    typeof cell !== "string" && "omitted_bytes" in cell ? html("span", { class: "muted" }, `${format.bytes(cell.omitted_bytes)}, too large to show here`) : code(textOf(cell));
  const titles = ttls.length > 0 ? [...columns, "TTL"] : columns;
  return table(titles.map((title) => [title, "cell"]), rows.map((row, at) => [...row.map(shown), ...(at < ttls.length ? [lifetime(ttls[at], readAt)] : [])]));
}

function fieldForm() {
  const input = html("input", { name: "field", value: place().field ?? "", autocomplete: "off", autocapitalize: "none", spellcheck: "false" });
  return html("form", { "data-field": "" }, html("label", {}, "Field", input), html("button", { type: "submit" }, "Look up"));
}

/** @param {KeyValue} key */
function position({ count, length, order }) {
  const { at = "0", field } = place();
  if (!count || length === null || field !== undefined) return null;
  const [first, last, all] = [Number(at) + 1, Number(at) + count, length].map((number) => number.toLocaleString("en"));
  return `Elements ${first} to ${last} of ${all}, ${order ?? "in no order"}.`;
}

/**
 * The links to the other parts. `at` in the address counts the elements before a part, and `back` lists the earlier parts.
 * @param {KeyValue} key
 * @param {boolean} isCut
 */
function actions({ next, count }, isCut) {
  const here = place();
  const link = (/** @type {string} */ label, /** @type {Record<string, string | number | null>} */ change) => html("a", { href: addressOf({ ...here, ...change }) }, label);
  const trail = here.back?.split(",") ?? [];
  const [at, from] = trail.at(-1)?.split(":") ?? [];
  const own = `${here.at ?? ""}:${here.from ?? ""}`;
  return html(
    "p",
    { class: "actions" },
    here.full === undefined && isCut && link("Show in full", { full: "1" }),
    here.field !== undefined && link("All fields", { field: null }),
    here.from !== undefined && link("First part", { from: null, at: null, back: null }),
    trail.length > 0 && link("Previous part", { from: from || null, at: at || null, back: trail.slice(0, -1).join(",") || null }),
    next !== null && link("Next part", { from: next, at: Number(here.at ?? 0) + (count ?? 0), back: [...trail, own].slice(-TRAIL_MAX).join(",") }),
  );
}

/**
 * Whether the text is an object or an array on one line. One with several lines has a layout of its own.
 * @param {KeyValue} key
 * @param {Text} cell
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
