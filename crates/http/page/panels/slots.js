// All 16,384 slots from left to right: their owners, and their requests, keys or memory.

import { html, svg } from "../dom.js";
import * as format from "../format.js";
import { isDown } from "../shards.js";

/** @import { Panel, Shard, View } from "../types" */

const SLOTS = 16384;
/** `column` is the position in a row of `KeyStats.ranges`. */
const MEASURES = [
  { name: "Requests", column: 2, format: format.rate },
  { name: "Keys", column: 3, format: format.count },
  { name: "Memory", column: 4, format: format.bytes },
];

let measure = MEASURES[0];

/** @type {Panel} */
export const slots = {
  id: "slots",
  title: "Slots",
  width: "full",
  render(view) {
    if (view.status.survey.mode !== "cluster") return null;
    const shards = view.shards.filter((shard) => shard.slotCount > 0);
    const buttons = MEASURES.map((one) => html("button", { type: "button", "aria-pressed": String(one === measure) }, one.name));
    const loads = shards.map((shard) => ({ shard, ranges: rangesOf(shard, view) }));
    const isDenied = view.status.denied.includes("KEYSTATS");
    return [
      !isDenied && html("div", { class: "choices", role: "group", "aria-label": "Measure" }, buttons),
      !isDenied && columns(loads),
      owners(shards, view),
      html("p", { class: "axis", "aria-hidden": "true" }, ["0", "4096", "8192", "12288", "16383"].map((slot) => html("span", {}, slot))),
      legend(loads),
      isDenied ? html("p", { class: "note" }, "The load needs the permission to run KEYSTATS.") : busiest(view),
    ];
  },
  listen(element, redraw) {
    element.addEventListener("click", ({ target }) => {
      if (!(target instanceof HTMLButtonElement)) return;
      measure = MEASURES.find((one) => one.name === target.textContent) ?? measure;
      redraw();
    });
  },
};

/** @typedef {{ shard: Shard, ranges: { first: number, last: number, value: number }[] }} Load */

/**
 * All nodes of a shard serve requests, but only one copy of its data counts.
 * @param {Shard} shard
 * @param {View} view
 */
function rangesOf(shard, { status }) {
  const known = shard.nodes.flatMap((node) => status.details[node.id]?.keys ?? []);
  const rows = (measure === MEASURES[0] ? known : known.slice(0, 1)).flatMap((stats) => stats.ranges);
  return rows.map((row) => ({ first: row[0], last: row[1], value: row[measure.column] })).filter(({ value }) => value > 0);
}

/**
 * One column for each range of slots. Shards that share a range are stacked.
 * @param {Load[]} loads
 */
function columns(loads) {
  /** @type {Map<number, number>} */
  const heights = new Map();
  const parts = loads.flatMap(({ shard, ranges }) =>
    ranges.map((range) => {
      heights.set(range.first, (heights.get(range.first) ?? 0) + range.value);
      return { ...range, shard, upper: heights.get(range.first) ?? 0 };
    }),
  );
  const top = Math.max(0, ...heights.values());
  const rectangles = parts.map(({ first, last, value, shard, upper }) => {
    const [y, height] = [100 - (upper / top) * 100, (value / top) * 100].map((number) => number.toFixed(2));
    const title = svg("title", {}, `${shard.name}, slots ${first}–${last}: ${measure.format(value)}`);
    return svg("rect", { x: first + 6, width: last - first - 11, y, height, "--color": shard.color }, title);
  });
  const label = `${measure.name} by range of slots. The list below gives the total of each shard.`;
  return [
    html("p", { class: "axis" }, top > 0 ? `${measure.format(top)} in a range of 64 slots` : "Nothing measured yet"),
    svg("svg", { class: "columns", viewBox: `0 0 ${SLOTS} 100`, preserveAspectRatio: "none", role: "img", "aria-label": label }, rectangles),
  ];
}

/**
 * A strip in the colours of the owners. Moving slots are marked, and slots without a working owner show the red background.
 * @param {Shard[]} shards
 * @param {View} view
 */
function owners(shards, { status }) {
  const owned = shards.filter(({ nodes }) => !isDown(nodes[0])).flatMap(({ slots, color }) =>
    slots.map(([first, last]) => svg("rect", { x: first, width: last - first + 1, height: 10, "--color": color })),
  );
  const moving = status.survey.moves.flatMap(({ slots }) =>
    slots.map(([first, last]) => svg("rect", { class: "moving", x: first, width: Math.max(32, last - first + 1), y: 3, height: 4 })),
  );
  return svg("svg", { class: "owners", viewBox: `0 0 ${SLOTS} 10`, preserveAspectRatio: "none", "aria-hidden": "true" }, owned, moving);
}

/** @param {Load[]} loads */
function legend(loads) {
  const items = loads.map(({ shard, ranges }) => {
    const total = ranges.reduce((sum, { value }) => sum + value, 0);
    return html(
      "li",
      { "--color": shard.color },
      html("span", { class: "swatch" }, shard.name),
      html("span", { class: "muted" }, ` ${format.plural(shard.slotCount, "slot")}`, total > 0 && `, ${measure.format(total)}`),
    );
  });
  return html("ul", { class: "legend" }, items);
}

/** @param {View} view */
function busiest({ status }) {
  /** @type {Map<number, number>} */
  const rates = new Map();
  for (const [slot, rate] of Object.values(status.details).flatMap((details) => details?.keys?.hot_slots ?? [])) {
    rates.set(slot, (rates.get(slot) ?? 0) + rate);
  }
  const texts = [...rates].sort(([, a], [, b]) => b - a).slice(0, 5).map(([slot, rate]) => `${slot} (${format.rate(rate)})`);
  return texts.length > 0 && html("p", { class: "note" }, `Busiest slots: ${texts.join(", ")}`);
}
