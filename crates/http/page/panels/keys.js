// The keys with the most requests, and the largest keys.

import { bar, empty, html, table } from "../dom.js";
import * as format from "../format.js";
import { keyLink } from "./browser.js";

/** @import { Key, KeyStats, Panel, Shard, View } from "../types" */

const SHOWN = 10;
const DENIED = "This list needs the permission to run KEYSTATS.";

/** @type {Panel} */
export const hotKeys = {
  id: "hot-keys",
  title: "Hot keys",
  width: "half",
  render(view) {
    if (view.status.denied.includes("KEYSTATS")) return empty(DENIED);
    // Replicas serve reads of the same keys.
    const keys = ranked(view, (all) => all.flatMap((stats) => stats.hot));
    if (keys.length === 0) return empty("No key that you may read is requested often.");
    return [list(keys, "Requests", format.rate), html("p", { class: "note" }, "Estimated from a sample of the last ten seconds.")];
  },
};

/** @type {Panel} */
export const bigKeys = {
  id: "big-keys",
  title: "Big keys",
  width: "half",
  render(view) {
    if (view.status.denied.includes("KEYSTATS")) return empty(DENIED);
    const keys = ranked(view, (all) => all[0]?.big ?? []);
    const isScanning = view.shards.some((shard) => statsOf(shard, view)[0]?.is_scanned === false);
    if (keys.length === 0) return empty(isScanning ? "The scan has just started." : "There is no key that you may read.");
    const note = isScanning ? "The scan has not seen all keys yet." : "From a slow scan that runs while this page is open.";
    return [list(keys, "Size", format.bytes), html("p", { class: "note" }, note)];
  },
};

/**
 * The statistics of a shard's nodes, the primary's first.
 * @param {Shard} shard
 * @param {View} view
 */
function statsOf(shard, { status }) {
  return shard.nodes.flatMap((node) => status.details[node.id]?.keys ?? []);
}

/**
 * The keys with the largest amounts. The amounts of one key in one shard are added up.
 * @param {View} view
 * @param {(all: KeyStats[]) => Key[]} choose
 */
function ranked(view, choose) {
  /** @type {Map<string, Key & { shard: Shard | null }>} */
  const keys = new Map();
  for (const shard of view.shards) {
    for (const key of choose(statsOf(shard, view))) {
      const id = JSON.stringify([shard.name, key.db, key.name]);
      const amount = key.amount + (keys.get(id)?.amount ?? 0);
      keys.set(id, { ...key, amount, shard: view.status.survey.mode === "cluster" ? shard : null });
    }
  }
  return [...keys.values()].sort((a, b) => b.amount - a.amount).slice(0, SHOWN);
}

/**
 * @param {(Key & { shard: Shard | null })[]} keys
 * @param {string} title
 * @param {format.Format} amount
 */
function list(keys, title, amount) {
  const rows = keys.map(({ name, db, kind, shard, amount: value }) => [
    [keyLink(name, db), [kind, db > 0 && `db ${db}`].map((tag) => tag && html("span", { class: "tag" }, tag))],
    shard && html("span", { class: "swatch", "--color": shard.color }, shard.name),
    html("span", { class: "amount" }, bar(value / keys[0].amount), amount(value)),
  ]);
  const columns = /** @type {[string, string][]} */ ([
    ["Key", "wide"],
    ["Shard", keys[0].shard ? "optional" : "unused"],
    [title, "number"],
  ]);
  return table(columns, rows);
}
