// Requests, hit ratio, latency, memory, evictions, errors and replication lag for up to an hour.

import { chart, roundUp } from "../chart.js";
import { html } from "../dom.js";
import * as format from "../format.js";

/** @import { Panel, Point, Status } from "../types" */
/**
 * @typedef {object} Figure
 * @property {string} title
 * @property {[field: Exclude<keyof Point, "promoted">, label: string][]} series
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
const RANGES = [[60, "1 hour"], [10, "10 min"]];
let rangeMinutes = RANGES[0][0];
/** @type {number | null} The moment in the middle of the charts, if they are zoomed in. They then show a minute, on a scale that fits it. */
let zoom = null;
const ZOOM_MS = 30_000;
/** The times at the edges of the charts as they were last drawn. */
let edges = { from: 0, to: 0 };

/** @type {Panel} */
export const charts = {
  id: "charts",
  title: "Charts",
  width: "full",
  isBare: true,
  render({ points: all, status }) {
    const now = status.time_ms;
    const [from, to] = zoom === null ? [now - rangeMinutes * 60_000, now] : [zoom - ZOOM_MS, Math.min(zoom + ZOOM_MS, now)];
    // The first refresh yields no rates.
    const known = all.length > 1 && all[0].requests === null ? all.slice(1) : all;
    const within = known.filter(({ time }) => time >= from && time <= to);
    const points = within.length > 0 ? within : known;
    edges = { from: points[0].time, to: within.length > 0 ? to : now };
    return [FIGURES.map((figure) => card(figure, points, status)), ranges(status, known[0].time)];
  },
  listen(element, redraw) {
    /** @param {PointerEvent} event */
    const follow = ({ type, target, clientX }) => {
      const plot = type === "pointermove" && target instanceof Element ? target.closest(".plot") : null;
      const box = plot?.getBoundingClientRect();
      pointer = box ? (clientX - box.left) / box.width : null;
      redraw();
    };
    element.addEventListener("click", ({ target, clientX }) => {
      if (!(target instanceof Element)) return;
      const { minutes, moment } = target.closest("button")?.dataset ?? {};
      const box = target.closest(".plot")?.getBoundingClientRect();
      if (minutes) [rangeMinutes, zoom] = [Number(minutes), null];
      if (moment) zoom = Number(moment);
      if (box) zoom = edges.from + ((clientX - box.left) / box.width) * (edges.to - edges.from);
      redraw();
    });
    element.addEventListener("pointermove", follow);
    element.addEventListener("pointerleave", follow);
  },
};

/**
 * @param {Status} status
 * @param {number} oldest The time of the first point.
 */
function ranges({ events }, oldest) {
  const failover = Math.max(...events.filter((event) => event.kind === "failover").map((event) => event.time_ms));
  const choice = (/** @type {string} */ label, /** @type {boolean} */ isChosen, /** @type {Record<string, number>} */ data) =>
    html("button", { type: "button", "aria-pressed": String(isChosen), ...data }, label);
  return html(
    "div",
    { class: "ranges", role: "group", "aria-label": "Time range of the charts" },
    html("small", {}, "Click a chart to zoom in."),
    RANGES.map(([minutes, label]) => choice(label, zoom === null && minutes === rangeMinutes, { "data-minutes": minutes })),
    failover >= oldest && choice("Last failover", zoom === failover, { "data-moment": failover }),
  );
}

/**
 * @param {Figure} figure
 * @param {Point[]} points
 * @param {Status} status
 */
function card(figure, points, status) {
  const spanMs = Math.max(edges.to - edges.from, 1000);
  const span = spanMs < 100_000 ? `${Math.round(spanMs / 1000)} s` : `${Math.round(spanMs / 60_000)} min`;
  const isLive = edges.to === status.time_ms;
  const xOf = (/** @type {number} */ time) => 1 - (edges.to - time) / spanMs;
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
  const failovers = status.events.filter((event) => event.kind === "failover" && xOf(event.time_ms) >= 0 && xOf(event.time_ms) <= 1);
  const marks = failovers.map((event) => ({ x: xOf(event.time_ms), kind: "failover" }));
  if (pointer !== null) marks.push({ x: xOf(shown.time), kind: "pointer" });

  const values = figure.series.map(([field, label], at) =>
    html("span", { class: `reading series-${at}` }, html("b", {}, figure.format(shown[field])), label && [" ", html("small", {}, label)]),
  );
  const label = `${figure.title} over ${span} until ${isLive ? "now" : format.time(edges.to)}, on a scale up to ${figure.format(top)}`;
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
      html("span", {}, isLive ? `${span} ago` : format.time(edges.from)),
      html("span", {}, pointer === null && isLive ? "now" : format.time(shown.time)),
    ),
  );
}
