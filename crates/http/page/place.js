// The addresses of the key browser. They are in the fragment, so no server or proxy logs the name of a key.

import { html } from "./dom.js";
import * as format from "./format.js";

/** @import { PrefixRow } from "./types" */

const BROWSER = "#keys";
/** The end of a name that a node has shortened for its statistics. */
const SHORTENED = /\.\.\. \(\d+ more bytes\)$/;
/** The end of a name that the viewer may not see. */
const MASKED = /\(hidden [0-9a-f]{16}\)$/;

export function isBrowsing() {
  return location.hash.split("?")[0] === BROWSER;
}

/** The parameters of the present address. */
export function place() {
  return Object.fromEntries(new URLSearchParams(isBrowsing() ? location.hash.slice(BROWSER.length) : ""));
}

/** @param {Record<string, string | number | null | undefined>} parameters Those without a value, and database 0, are left out. */
export function addressOf(parameters) {
  const given = Object.entries(parameters).filter(([name, value]) => value !== null && value !== undefined && `${name}=${value}` !== "db=0");
  return `${BROWSER}?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}`;
}

/** @param {string} name */
export function nameOfKey(name) {
  return html("code", { class: "name" }, format.keyName(name) || "(empty name)");
}

/**
 * A key's name that opens the key.
 * @param {string} name
 * @param {number} db
 */
export function keyLink(name, db) {
  if (MASKED.test(name)) return nameOfKey(name);
  const start = name.replace(SHORTENED, "");
  return html("a", { href: addressOf(start === name ? { db, key: name } : { db, text: `${start}*` }) }, nameOfKey(name));
}

/**
 * A prefix that lists the keys of its row.
 * @param {PrefixRow} row
 */
export function prefixLink({ prefix, beside, db }) {
  return html("a", { href: addressOf({ db, prefix, beside: beside?.join("\n") }) }, nameOfKey(prefix));
}
