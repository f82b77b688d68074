// What fills the cache: the tree of key prefixes, with their sizes, TTLs, idle times, hits, misses and evictions.

import { bar, empty, html, scrolling, table } from "../dom.js";
import * as format from "../format.js";
import { prefixLink } from "../place.js";

/** @import { Panel, PrefixRow, Prefixes } from "../types" */

/** Fewer sampled keys say nothing about the number of keys. */
const SAMPLES_MIN = 5;

/** @type {Panel} */
export const prefixes = {
  id: "prefixes",
  title: "Key prefixes",
  width: "full",
  render({ status }) {
    if (status.denied.includes("KEYSTATS")) return empty("This tree needs the permission to run KEYSTATS. Add the rule +keystats.");
    const tree = status.prefixes;
    if (!tree) return null;
    if (tree.is_pending) return empty("The first sample is being drawn.");
    if (tree.prefixes.length === 0) return empty("The sample has no key that you may read.");
    return [gap(tree), scrolling("Key prefixes", list(tree)), html("p", { class: "note" }, note(tree))];
  },
};

/** @param {Prefixes} tree */
function gap({ unexplained_bytes: bytes }) {
  const text = `The sample does not explain ${format.bytes(bytes)} of the data, so the shares are lower bounds. A few large keys may hold the rest. The scan is looking for them.`;
  return bytes !== null && html("p", { class: "problem" }, text);
}

/** @param {Prefixes} tree */
function list(tree) {
  const columns = /** @type {[string, string][]} */ ([
    ["Prefix", "wide"],
    ["Keys", "number"],
    ["Size", "number"],
    ["Share", "number optional"],
    ["No TTL", "number optional"],
    ["Median idle", "number optional"],
    ["Hits", "number optional"],
    ["Misses", "number optional"],
    ["Hit ratio", "number"],
    ["Evictions", "number optional"],
  ]);
  return table(columns, tree.prefixes.map((row) => cells(row, tree)));
}

/**
 * @param {PrefixRow} row
 * @param {Prefixes} tree
 */
function cells(row, tree) {
  const { hits, misses, evictions } = row.per_second ?? { hits: 0, misses: 0, evictions: 0 };
  const error = row.byte_share_error >= 0.0005 ? ` ±${(row.byte_share_error * 100).toFixed(1)}` : "";
  const name = prefixLink(row);
  const isKnown = tree.is_complete || row.sampled_keys >= SAMPLES_MIN || (row.sampled_keys > 0 && row.is_counted);
  const sizes = [
    format.count(row.keys),
    html("span", { class: "amount" }, bar(row.byte_share), format.bytes(row.bytes)),
    `${row.lower_bound ? "≥ " : ""}${format.percent(row.byte_share)}${error}`,
    format.percent(row.no_ttl_share),
    row.idle ? idleTime(row.idle.p50_below_seconds) : "–",
  ];
  return [
    html("span", { class: "prefix", "--depth": row.depth }, name, Boolean(row.db) && html("span", { class: "tag" }, `db ${row.db}`)),
    ...(isKnown ? sizes : [html("small", { class: "few" }, "too few samples"), "–", "–", "–", "–"]),
    format.rate(hits),
    format.rate(misses),
    format.percent(hits + misses > 0 ? hits / (hits + misses) : null),
    format.rate(evictions),
  ];
}

/** @param {number | null} bound The upper bound in seconds; `null` stands for more than a week. */
function idleTime(bound) {
  if (bound === null) return "> 7 d";
  if (bound >= 86_400) return `< ${bound / 86_400} d`;
  if (bound >= 3600) return `< ${bound / 3600} h`;
  return bound >= 60 ? `< ${bound / 60} min` : `< ${bound} s`;
}

/** @param {Prefixes} tree */
function note({ samples, missing_shards: missing }) {
  const sentences = [
    `Estimated from a sample of ${format.plural(samples, "key")} that you may read, and of the last seconds' reads and evictions.`,
    "A * stands for an ID or for rare names, and ± for the 95% margin in points.",
  ];
  if (missing > 0) sentences.push(`The keys of ${format.plural(missing, "shard")} are not included.`);
  return sentences.join(" ");
}
