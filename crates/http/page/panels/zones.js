// A grid of the nodes, with one row for each shard and one column for each zone.

import { bar, html, scrolling } from "../dom.js";
import * as format from "../format.js";
import { isDown } from "../shards.js";

/** @import { ClusterNode, Panel, Shard, View } from "../types" */

/** @type {Panel} */
export const zones = {
  id: "zones",
  title: "Zones and shards",
  width: "half",
  render(view) {
    const { nodes } = view.status.survey;
    const names = [...new Set(nodes.map((node) => node.zone))].sort();
    const heads = names.map((zone) => {
      const primaries = nodes.filter((node) => node.zone === zone && node.slot_count > 0).length;
      const note = `${primaries} ${primaries === 1 ? "primary" : "primaries"}`;
      return html("th", { scope: "col" }, zone ?? "No zone", " ", html("small", {}, note));
    });
    const rows = view.shards.map((shard) => {
      const cell = (/** @type {string | null} */ zone) => {
        const cards = shard.nodes.filter((node) => node.zone === zone).map((node) => nodeCard(node, view));
        return html("td", {}, cards.length > 0 && html("div", { class: "nodes" }, cards));
      };
      return html("tr", { "--color": shard.color }, shardHead(shard, view), names.map(cell));
    });
    const head = names.some((zone) => zone !== null) && html("thead", {}, html("tr", {}, html("td", {}), heads));
    const grid = html("table", { class: "zones", "--column": `${Math.floor(86 / names.length)}%` }, head, html("tbody", {}, rows));
    return scrolling("Nodes by shard and zone", grid);
  },
};

/**
 * @param {Shard} shard
 * @param {View} view
 */
function shardHead(shard, { status }) {
  const keys = shard.nodes.find((node) => node.keys !== null)?.keys;
  return html(
    "th",
    { scope: "row" },
    html("span", { class: "swatch" }, shard.name),
    status.survey.mode === "cluster" && shard.slotCount > 0 && html("small", {}, format.slotRanges(shard.slots)),
    shard.slotCount > 0 && keys !== undefined && html("small", {}, `${format.count(keys)} ${keys === 1 ? "key" : "keys"}`),
  );
}

/**
 * @param {ClusterNode} node
 * @returns {[className: string, word: string]}
 */
function stateOf(node) {
  switch (node.health) {
    case "up":
      return node.full ? ["warn", "full"] : ["good", "up"];
    case "unready":
      return ["warn", node.role === "replica" ? "not in sync" : "not ready"];
    case "unknown":
      return ["warn", "unknown"];
    case "suspected":
      return ["bad", "no answer"];
    case "failed":
      return ["bad", "failed"];
  }
}

/**
 * @param {ClusterNode} node
 * @param {View} view
 */
function nodeCard(node, { rates }) {
  const [className, state] = stateOf(node);
  const isOwner = node.role === "primary" && node.slot_count > 0;
  const role = node.role === "replica" ? "Replica" : !isOwner && isDown(node) ? "Former primary" : "Primary";
  const load = node.lag_bytes === null ? format.rate(rates.get(node.id)) : `lag ${format.bytes(node.lag_bytes)}`;
  // As in the chart, only what counts against a limit is compared with it.
  const memory = node.maxmemory ? `${format.bytes(node.counted_memory)} of ${format.bytes(node.maxmemory)}` : format.bytes(node.used_memory);
  const figures =
    node.used_memory === null
      ? html("p", { class: "figures" }, node.error ?? "not asked")
      : html("p", { class: "figures" }, html("span", {}, load), html("span", {}, memory));
  return html(
    "div",
    { class: `node ${className}${isOwner ? " owner" : ""}`, title: [node.product, node.id].filter(Boolean).join(", ") },
    html(
      "p",
      { class: "role" },
      html("span", {}, role, node.zone && html("span", { class: "zone" }, ` in ${node.zone}`)),
      html("span", { class: "state" }, state),
    ),
    html("p", { class: "address" }, node.address),
    figures,
    node.maxmemory !== null && bar((node.counted_memory ?? 0) / node.maxmemory),
    ...largestAccounts(node).map(([name, bytes]) =>
      html("p", { class: "figures" }, html("span", {}, `held by ${name.replace("_", " ")}`), html("span", {}, format.bytes(bytes))),
    ),
  );
}

/**
 * The accounts of working memory that are large enough to matter, the largest first.
 * @param {ClusterNode} node
 */
function largestAccounts(node) {
  const accounts = Object.entries(node.working_memory).filter(([, bytes]) => bytes >= 4 * 1024 * 1024);
  return accounts.sort(([, one], [, other]) => other - one).slice(0, 3);
}
