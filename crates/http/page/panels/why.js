// What became of a key that the key browser cannot show.

import { ask } from "../api.js";
import { html } from "../dom.js";
import { addressOf } from "../place.js";

/**
 * The sentences of `larder why`; `null` if the viewer may not ask, or the question fails.
 * @param {string} name
 * @param {string} db
 * @returns {Promise<string[] | null>}
 */
export function askWhy(name, db = "0") {
  return ask("api/why", { name, db }).then((answer) => answer.sentences, () => null);
}

/** @param {string[]} sentences */
export function explanation(sentences) {
  return html("div", { class: "why", role: "status" }, sentences.map((sentence) => html("p", {}, sentence)));
}

/**
 * Leads from a search that has not found the very name to that name's history.
 * @param {Record<string, string>} search
 */
export function whyLink(search) {
  const { text } = search;
  if (!text || text.includes("*")) return null;
  return html("a", { href: addressOf({ ...search, key: text }) }, "What became of the key with this name?");
}
