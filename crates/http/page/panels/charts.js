// Load, latency, memory, keys, errors and connections for up to an hour.

import { chart, roundUp } from "../chart.js";
import { html, note } from "../dom.js";
import * as format from "../format.js";

/** @import { Panel, Point, Status } from "../types" */
/**
 * @typedef {object} Figure
 * @property {string} title
 * @property {[field: Exclude<keyof Point, "lacking">, label: string][]} series
 * @property {format.Format} format
 * @property {(highest: number) => number} top The upper end of the scale.
 * @property {boolean} [isMean] A node that is missing could lower it too.
 */

const ofCounts = (/** @type {number} */ most) => roundUp(Math.max(most, 10), 1000);
const ofBytes = (/** @type {number} */ most) => roundUp(Math.max(most, 1024), 1024);

/** @type {Figure} */
const MEMORY = { title: "Memory", series: [["memory", "all nodes"]], format: format.bytes, top: ofBytes };
/** @type {Figure} */
const LIMITED_MEMORY = { title: "Memory", series: [["used", "fullest primary"], ["limit", "limit"]], format: format.bytes, top: (most) => most };
/** @type {Figure[]} */
const FIGURES = [
  { title: "Requests", series: [["requests", ""]], format: format.rate, top: ofCounts },
  { title: "Hit ratio", series: [["hitRatio", ""]], format: format.percent, top: () => 1, isMean: true },
  { title: "Latency", series: [["p99", "p99"], ["p50", "p50"]], format: format.micros, top: ofCounts, isMean: true },
  { title: "Errors", series: [["errors", "all"], ["oomErrors", "OOM"]], format: format.rate, top: ofCounts },
  MEMORY,
  { title: "Keys", series: [["keys", ""]], format: format.count, top: ofCounts },
  { title: "Evictions", series: [["evictions", "keys"]], format: format.rate, top: ofCounts },
  { title: "Replication lag", series: [["lag", "largest"]], format: format.bytes, top: ofBytes },
  { title: "Connections", series: [["connections", "of applications"]], format: format.count, top: ofCounts },
  { title: "Network", series: [["sent", "out"], ["received", "in"]], format: format.bandwidth, top: ofBytes },
  { title: "CPU", series: [["cpu", "of a core, busiest node"]], format: format.percent, top: (most) => ofCounts(most * 100) / 100 },
];

/** The time between two samples. Points that are further apart are not joined by a line. */
const STEP_MS = 2000;
/** The events that get a line in the charts. */
const MARKED = ["failover", "flush", "invalidation", "standstill", "pause", "refusal"];

/** @type {number | null} The moment that the pointer or the arrow keys have chosen. All charts then show it. */
let chosen = null;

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
    if (all.length === 0) return note("The charts begin with the first samples, in a few seconds.");
    const now = all[all.length - 1].time;
    const [from, to] = zoom === null ? [now - rangeMinutes * 60_000, now] : [zoom - ZOOM_MS, Math.min(zoom + ZOOM_MS, now)];
    const within = all.filter(({ time }) => time >= from && time <= to);
    const points = within.length > 0 ? within : all;
    edges = { from: points[0].time, to: within.length > 0 ? to : now };
    const figures = FIGURES.map((figure) => (figure === MEMORY && points.some(({ limit }) => limit) ? LIMITED_MEMORY : figure));
    return [figures.map((figure) => card(figure, points, status, edges.to === now)), legend(status, points, all[0].time)];
  },
  listen(element, redraw) {
    /** @param {MouseEvent} event */
    const momentAt = ({ target, clientX }) => {
      const box = target instanceof Element ? target.closest(".plot")?.getBoundingClientRect() : null;
      return box ? edges.from + ((clientX - box.left) / box.width) * (edges.to - edges.from) : null;
    };
    const choose = (/** @type {number | null} */ moment) => {
      chosen = moment;
      redraw();
    };
    // The timeline has buttons with a moment too.
    document.addEventListener("click", (event) => {
      const { minutes, moment } = (event.target instanceof Element && event.target.closest("button")?.dataset) || {};
      if (minutes) [rangeMinutes, zoom] = [Number(minutes), null];
      zoom = moment ? Number(moment) : (momentAt(event) ?? zoom);
      if (moment) element.scrollIntoView({ block: "nearest" });
      redraw();
    });
    // The focus may be on a button of the timeline, from which the charts were zoomed.
    document.addEventListener("keydown", ({ key }) => {
      if (key !== "Escape" || (zoom === null && chosen === null)) return;
      zoom = null;
      choose(null);
      if (document.activeElement !== document.body) document.activeElement?.scrollIntoView({ block: "nearest" });
    });
    element.addEventListener("pointermove", (event) => choose(momentAt(event)));
    element.addEventListener("pointerleave", () => choose(null));
    element.addEventListener("focusout", () => (chosen = null));
    element.addEventListener("keydown", (event) => {
      if (!(event.target instanceof Element && event.target.matches("[role=slider]"))) return;
      const [at, step] = [chosen ?? edges.to, Math.max(STEP_MS, (edges.to - edges.from) / 100)];
      /** @type {Record<string, number | undefined>} */
      const moments = { ArrowLeft: at - step, ArrowRight: at + step, PageDown: at - 10 * step, PageUp: at + 10 * step, Home: edges.from, End: edges.to, Enter: at };
      const moment = moments[event.key];
      if (moment === undefined) return;
      event.preventDefault();
      if (event.key === "Enter") zoom = at;
      choose(Math.min(Math.max(moment, edges.from), edges.to));
    });
  },
};

/**
 * @param {Status} status
 * @param {Point[]} points
 * @param {number} oldest The time of the first point of all.
 */
function legend({ events }, points, oldest) {
  const failover = Math.max(...events.filter((event) => event.kind === "failover").map((event) => event.time_ms));
  const choice = (/** @type {string} */ label, /** @type {boolean} */ isChosen, /** @type {Record<string, number>} */ data) =>
    html("button", { type: "button", "aria-pressed": String(isChosen), ...data }, label);
  const lacking = [...new Set(points.flatMap((point) => point.lacking ?? []))];
  return html(
    "div",
    { class: "card ranges" },
    html(
      "div",
      { role: "group", "aria-label": "Time range of the charts" },
      RANGES.map(([minutes, label]) => choice(label, zoom === null && minutes === rangeMinutes, { "data-minutes": minutes })),
      failover >= oldest && choice("Last failover", zoom === failover, { "data-moment": failover }),
    ),
    note("A click or Enter zooms in, and Escape returns to the present. The arrow keys move through time. Dashed lines are events of the timeline."),
    points.some(({ lacks }) => lacks > 0) &&
      note(html("span", { class: "swatch doubt" }), `Incomplete: shaded times lack the samples of ${format.some(lacking) || "a former node"}. A gap is unknown.`),
  );
}

/**
 * The runs of points that lack some node, as pairs of times.
 * @param {Point[]} points
 */
function doubtsOf(points) {
  /** @type {[number, number][]} */
  const runs = [];
  for (const { time } of points.filter(({ lacks }) => lacks > 0)) {
    const last = runs.at(-1);
    if (last && time - last[1] <= STEP_MS) last[1] = time;
    else runs.push([time - STEP_MS, time]);
  }
  return runs;
}

/**
 * @param {Figure} figure
 * @param {Point[]} points
 * @param {Status} status
 * @param {boolean} isLive
 */
function card(figure, points, status, isLive) {
  const spanMs = Math.max(edges.to - edges.from, 1000);
  const xOf = (/** @type {number} */ time) => 1 - (edges.to - time) / spanMs;
  const distance = (/** @type {Point} */ point) => Math.abs(point.time - (chosen ?? edges.to));
  const shown = points.reduce((best, point) => (distance(point) < distance(best) ? point : best));
  const top = figure.top(Math.max(...figure.series.flatMap(([field]) => points.map((point) => point[field] ?? 0))));

  const lines = figure.series.map(([field]) =>
    points.flatMap((point, at) => {
      const value = point[field];
      /** @type {import("../chart.js").Line} */
      const gap = at > 0 && point.time - points[at - 1].time > STEP_MS ? [[0, null]] : [];
      return gap.concat([[xOf(point.time), value === null ? null : value / top]]);
    }),
  );
  const events = status.events.filter(({ kind, time_ms }) => MARKED.includes(kind) && xOf(time_ms) >= 0 && xOf(time_ms) <= 1);
  const marks = events.map((event) => ({ x: xOf(event.time_ms), kind: `event ${event.kind}` }));
  if (chosen !== null) marks.push({ x: xOf(shown.time), kind: "pointer" });
  /** @type {[number, number][]} */
  const doubts = doubtsOf(points).map(([from, to]) => [Math.max(0, xOf(from)), xOf(to)]);

  const readings = figure.series.map(([field, label]) => {
    const isPartial = shown.lacks > 0 && shown[field] !== null && field !== "limit";
    return [`${isPartial ? (figure.isMean ? "≈ " : "≥ ") : ""}${figure.format(shown[field])}`, label];
  });
  const values = readings.map(([value, label], at) =>
    html("span", { class: `reading series-${at}` }, html("b", {}, value), label && [" ", html("small", {}, label)]),
  );
  const slider = {
    role: "slider",
    tabindex: 0,
    "aria-label": `${figure.title}, on a scale up to ${figure.format(top)}`,
    "aria-valuemin": edges.from,
    "aria-valuemax": edges.to,
    "aria-valuenow": shown.time,
    "aria-valuetext": `${readings.flat().join(" ")} at ${format.time(shown.time)}`,
  };
  return html(
    "div",
    { class: "card figure" },
    html("h3", {}, figure.title),
    html("p", { class: "readings" }, values),
    html("p", { class: "axis", "aria-hidden": "true" }, figure.format(top)),
    html("div", slider, chart(lines, marks, doubts)),
    html(
      "p",
      { class: "axis", "aria-hidden": "true" },
      html("span", {}, format.time(edges.from)),
      html("span", {}, chosen === null && isLive ? "now" : format.time(shown.time)),
    ),
  );
}
