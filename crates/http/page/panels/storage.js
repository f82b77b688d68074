// The storage tier of each node: its space, where hits were served from, and the work of its disk. Hidden while no node has one.

import { bar, html, scrolling, table } from "../dom.js";
import * as format from "../format.js";

/** @import { Panel } from "../types" */

/** @type {[string, string][]} */
const COLUMNS = [
  ["Node", ""],
  ["State", ""],
  ["Files", "wide"],
  ["Keys on disk", "number optional"],
  ["Hits in memory", "number optional"],
  ["Hits on disk", "number"],
  ["Read p50", "number optional"],
  ["Read p99", "number"],
  ["Written", "number optional"],
];

/** @type {Panel} */
export const storage = {
  id: "storage",
  title: "Values on disk",
  width: "full",
  render({ status }) {
    const rows = status.survey.nodes.flatMap(({ id, address, storage: tier }) => {
      if (!tier) return [];
      const fields = status.details[id]?.fields ?? {};
      const figure = (/** @type {string} */ name) => (name in fields ? Number(fields[name]) : null);
      const [inMemory, onDisk] = [figure("storage_memory_hits"), figure("storage_disk_hits")];
      const hits = (/** @type {number | null} */ count) =>
        count ? `${format.count(count)} (${format.percent(count / ((inMemory ?? 0) + (onDisk ?? 0)))})` : format.count(count);
      const latency = (/** @type {string} */ name) => format.micros(figure("storage_reads") ? figure(name) : null);
      const tone = tier.state === "failing" || tier.damaged_values > 0 ? "bad" : tier.state === "ok" ? "good" : "warn";
      const damage = tier.damaged_values > 0 ? `, ${format.plural(tier.damaged_values, "damaged value")}` : "";
      const space = `${format.bytes(tier.file_bytes)} of ${format.bytes(tier.limit_bytes)}, ${format.bytes(tier.live_bytes)} live`;
      return [[
        address,
        html("span", { class: `state ${tone}` }, tier.state + damage),
        [space, bar(tier.file_bytes / Math.max(1, tier.limit_bytes))],
        format.count(tier.cold_keys),
        hits(inMemory),
        hits(onDisk),
        latency("storage_read_p50_usec"),
        latency("storage_read_p99_usec"),
        format.bytes(figure("storage_written_bytes")),
      ]];
    });
    return rows.length > 0 ? scrolling("Storage tiers by node", table(COLUMNS, rows)) : null;
  },
};
