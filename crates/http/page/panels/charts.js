// Requests, hit ratio, latency, memory, evictions, errors and replication lag for up to an hour.

import { chart, roundUp } from "../chart.js";
import { html } from "../dom.js";
import * as format from "../format.js";

/** @import { Panel, Point, View } from "../types" */
/**
 * @typedef {object} Figure
 * @property {string} title
 * @property {[field: keyof Point, label: string][]} series
 * @property {format.Format} format
 * @property {(highest: number) => number} top The upper end of the scale.
 */

/** @type {Figure[]} */
const FIGURES = [
  { title: "Requests", series: [["requests", ""]], format: format.rate, top: (most) => roundUp(Math.max(most, 10), 1000) },
  { title: "Hit ratio", series: [["hitRatio", ""]], format: format.percent, top: () => 1 },
  { title: "Latency", series: [["p99", "p99"], ["p50", "p50"]], format: format.micros, top: (most) => roundUp(Math.max(most, 10), 1000) },
  { title: "Memory", series: [["memory", "all nodes"]], format: format.bytes, top: (most) => roundUp(most * 1.05, 1024) },
  { title: "Evictions", series: [["evictions", "keys"]], format: format.rate, top: (most) => roundUp(Math.max(most, 10), 1000) },
  { title: "Errors", series: [["errors", "all"], ["oomErrors", "OOM"]], format: format.rate, top: (most) => roundUp(Math.max(most, 10), 1000) },
  { title: "Replication lag", series: [["lag", "largest"]], format: format.bytes, top: (most) => roundUp(Math.max(most, 1024), 1024) },
];

/** Refreshes that are further apart are not joined by a line. */
const GAP_MS = 90_000;

/** @type {number | null} Where the pointer is in a chart, from 0 to 1. All charts then show that moment. */
let pointer = null;

/** @type {[minutes: number, label: string][]} */
const RANGES = [[60, "1 hour"], [15, "15 min"], [2, "2 min"]];
let rangeMinutes = RANGES[0][0];

/** @type {Panel} */
export const charts = {
  id: "charts",
  title: "Charts",
  width: "full",
  isBare: true,
  render(view) {
    const recent = view.points.filter(({ time }) => time >= view.status.time_ms - rangeMinutes * 60_000);
    const points = recent.length > 0 ? recent : view.points;
    const choice = (/** @type {[number, string]} */ [minutes, label]) =>
      html("button", { type: "button", "data-minutes": minutes, "aria-pressed": String(minutes === rangeMinutes) }, label);
    const ranges = html("div", { class: "ranges", role: "group", "aria-label": "Time range of the charts" }, RANGES.map(choice));
    return [FIGURES.map((figure) => card(figure, { ...view, points })), ranges];
  },
  listen(element, redraw) {
    /** @param {PointerEvent} event */
    const follow = ({ type, target, clientX }) => {
      const plot = type === "pointermove" && target instanceof Element ? target.closest(".plot") : null;
      const box = plot?.getBoundingClientRect();
      pointer = box ? (clientX - box.left) / box.width : null;
      redraw();
    };
    element.addEventListener("click", ({ target }) => {
      if (!(target instanceof HTMLElement) || !target.dataset.minutes) return;
      rangeMinutes = Number(target.dataset.minutes);
      redraw();
    });
    element.addEventListener("pointermove", follow);
    element.addEventListener("pointerleave", follow);
  },
};

/**
 * @param {Figure} figure
 * @param {View} view
 */
function card(figure, { points: all, status }) {
  // The first refresh yields no rates.
  const points = all.length > 1 && all[0].requests === null ? all.slice(1) : all;
  const spanMs = Math.max(status.time_ms - points[0].time, 1000);
  const span = spanMs < 100_000 ? `${Math.round(spanMs / 1000)} s` : `${Math.round(spanMs / 60_000)} min`;
  const xOf = (/** @type {number} */ time) => 1 - (status.time_ms - time) / spanMs;
  const distance = (/** @type {Point} */ point) => Math.abs(xOf(point.time) - (pointer ?? 1));
  const shown = points.reduce((best, point) => (distance(point) < distance(best) ? point : best));
  const top = figure.top(Math.max(...figure.series.flatMap(([field]) => points.map((point) => point[field] ?? 0))));

  const lines = figure.series.map(([field]) =>
    points.flatMap((point, at) => {
      const value = point[field];
      /** @type {import("../chart.js").Line} */
      const gap = at > 0 && point.time - points[at - 1].time > GAP_MS ? [[0, null]] : [];
      return gap.concat([[xOf(point.time), value === null ? null : value / top]]);
    }),
  );
  const failovers = status.events.filter((event) => event.kind === "failover" && xOf(event.time_ms) >= 0);
  const marks = failovers.map((event) => ({ x: xOf(event.time_ms), kind: "failover" }));
  if (pointer !== null) marks.push({ x: xOf(shown.time), kind: "pointer" });

  const values = figure.series.map(([field, label], at) =>
    html("span", { class: `reading series-${at}` }, html("b", {}, figure.format(shown[field])), label && [" ", html("small", {}, label)]),
  );
  const label = `${figure.title} over the last ${span}, on a scale up to ${figure.format(top)}`;
  return html(
    "div",
    { class: "card figure" },
    html("h3", {}, figure.title),
    html("p", { class: "readings" }, values),
    html("p", { class: "axis", "aria-hidden": "true" }, figure.format(top)),
    chart(label, lines, marks),
    html(
      "p",
      { class: "axis", "aria-hidden": "true" },
      html("span", {}, `${span} ago`),
      html("span", {}, pointer === null ? "now" : format.time(shown.time)),
    ),
  );
}
