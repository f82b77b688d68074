// The keys with the most requests, those that take most bandwidth, and the largest keys.

import { bar, empty, html, note, table } from "../dom.js";
import * as format from "../format.js";
import { keyLink } from "../place.js";
import { noteOnMissing, noteOnRestarts } from "../shards.js";
import { PEAK_SECONDS, withPeak } from "./clients.js";

/** @import { Key, KeyStats, Panel, Shard, View } from "../types" */

const SHOWN = 10;
const DENIED = "This list needs the permission to run KEYSTATS. Add the rule +keystats.";

/** @type {Panel} */
export const hotKeys = {
  id: "hot-keys",
  title: "Hot keys",
  width: "half",
  render(view) {
    if (view.status.denied.includes("KEYSTATS")) return empty(DENIED);
    // Replicas serve reads of the same keys.
    const keys = ranked(view, (all) => all.flatMap((stats) => stats.hot));
    if (keys.length === 0) return [empty("No key that you may read is requested often."), missing(view)];
    return [list(keys, "Requests", format.rate), note("Estimated from a sample of the last ten seconds."), missing(view)];
  },
};

/** @type {Panel} */
export const heavyKeys = {
  id: "heavy-keys",
  title: "Keys by bandwidth",
  width: "half",
  render(view) {
    if (view.status.denied.includes("KEYSTATS")) return empty(DENIED);
    const keys = ranked(view, (all) => all.flatMap((stats) => stats.heavy)).slice(0, SHOWN - 3);
    const lacking = [noteOnMissing(view.status, "keys", (details) => details.keys && details.has_past), noteOnRestarts(view.status, "peaks", PEAK_SECONDS)];
    if (keys.length === 0) return [empty("No key that you may read has taken much bandwidth."), lacking];
    const remark = note("Estimated means of about ten seconds, sorted by their peaks in the last hour. The keys of one request share its bytes evenly.");
    return [list(keys, "Bandwidth", bandwidth), remark, lacking];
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
    if (keys.length === 0) return [empty(isScanning ? "The scan has just started." : "There is no key that you may read."), missing(view)];
    const remark = isScanning ? "The scan has not seen all keys yet." : "From a slow scan that runs while this page is open.";
    return [list(keys, "Size", format.bytes), note(remark), missing(view)];
  },
};

/** @type {format.Format} A key that has left the sample may still be used now and then. */
const bandwidth = (value) => (value === 0 ? "low" : format.bandwidth(value));

/** @param {View} view */
function missing({ status }) {
  return noteOnMissing(status, "keys", (details) => details.keys);
}

/**
 * The statistics of a shard's nodes, the primary's first.
 * @param {Shard} shard
 * @param {View} view
 */
function statsOf(shard, { status }) {
  return shard.nodes.flatMap((node) => status.details[node.id]?.keys ?? []);
}

/**
 * The keys with the largest amounts or peaks. The amounts of one key in one shard are added up.
 * @param {View} view
 * @param {(all: KeyStats[]) => Key[]} choose
 */
function ranked(view, choose) {
  /** @type {Map<string, Key & { shard: Shard | null }>} */
  const keys = new Map();
  for (const shard of view.shards) {
    for (const key of choose(statsOf(shard, view))) {
      const id = JSON.stringify([shard.name, key.db, key.name]);
      const known = keys.get(id);
      const peak = known?.peak && key.peak && known.peak[0] > key.peak[0] ? known.peak : key.peak;
      keys.set(id, { ...key, amount: key.amount + (known?.amount ?? 0), peak, shard: view.status.survey.mode === "cluster" ? shard : null });
    }
  }
  return [...keys.values()].sort((a, b) => (b.peak?.[0] ?? b.amount) - (a.peak?.[0] ?? a.amount)).slice(0, SHOWN);
}

/**
 * @param {(Key & { shard: Shard | null })[]} keys
 * @param {string} title
 * @param {format.Format} amount
 */
function list(keys, title, amount) {
  const rows = keys.map(({ name, db, kind, shard, amount: value, peak }) => [
    [keyLink(name, db), [format.typeName(kind), db > 0 && `db ${db}`].map((tag) => tag && html("span", { class: "tag" }, tag))],
    shard && html("span", { class: "swatch", "--color": shard.color }, shard.name),
    peak ? withPeak(value, { value: peak[0], time_ms: peak[1] * 1000 }, amount) : html("span", { class: "amount" }, bar(value / keys[0].amount), amount(value)),
  ]);
  const columns = /** @type {[string, string][]} */ ([
    ["Key", "wide"],
    ["Shard", keys[0].shard ? "optional" : "unused"],
    [title, "number"],
  ]);
  return table(columns, rows);
}
