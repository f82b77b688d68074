// What became of a key that the key browser cannot show.

import { ask } from "../api.js";
import { html } from "../dom.js";
import * as format from "../format.js";
import { addressOf } from "../place.js";

/** @import { Finding } from "../types" */

/**
 * The answer of `larder why`; `null` if the viewer may not ask, or the question fails.
 * @param {{ name: string } | { text: string }} subject An exact name, or a typed one.
 * @param {string} db
 * @returns {Promise<Finding | null>}
 */
export function askWhy(subject, db = "0") {
  return ask("api/why", { ...subject, db }).catch(() => null);
}

/** @param {Finding} finding */
export function explanation({ lines }) {
  return html("div", { class: "why", role: "status" }, lines.map((line) => html("p", {}, format.withLocalTimes(line))));
}

/**
 * Leads from a search that has not found the very name to that name's history.
 * @param {Record<string, string>} search
 * @param {boolean} hasMatches Then a text with `*` was a pattern.
 */
export function whyLink(search, hasMatches) {
  const { text } = search;
  if (!text || (hasMatches && text.includes("*"))) return null;
  return html("a", { href: addressOf({ ...search, why: 1 }) }, "What became of the key with this name?");
}

/**
 * Follows that link: opens the key that the typed text means, which only the nodes can tell.
 * @param {Record<string, string>} search
 */
export async function openMeantKey(search) {
  const address = location.hash;
  const finding = await askWhy({ text: search.text }, search.db);
  if (location.hash === address) location.replace(addressOf({ ...search, key: finding?.key ?? search.text.replaceAll("\\", "\\\\") }));
}
