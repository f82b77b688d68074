// A line chart. It stretches to the size of its element, so it needs no redraw when the window changes.

import { svg } from "./dom.js";

/** @typedef {[x: number, y: number | null][]} Line Points from left to right, with both coordinates from 0 to 1. */

/**
 * The lowest round number that is at least `value`.
 * @param {number} value
 * @param {number} unit 1000, or 1024 for bytes.
 */
export function roundUp(value, unit) {
  const scale = unit ** Math.floor(Math.log(Math.max(value, 1)) / Math.log(unit));
  const steps = [1, 2, 4, 6, 10, 20, 40, 60, 100, 200, 400, 600];
  return scale * (steps.find((step) => step * scale >= value) ?? unit);
}

/**
 * @param {Line[]} lines The first one is filled. An unknown value leaves a gap.
 * @param {{ x: number, kind: string }[]} marks Vertical lines.
 * @param {[from: number, to: number][]} doubts The parts in which the lines lack some node.
 */
export function chart(lines, marks, doubts) {
  const grid = [0, 50, 100].map((y) => svg("path", { class: "grid", d: `M0 ${y}H100` }));
  const paths = lines.map((line, at) => {
    const runs = unbrokenRuns(line);
    const outline = runs.map((run) => `M${run.map((point) => point.join(" ")).join("L")}h0`);
    const area = runs.map((run, number) => `${outline[number]}V100H${run[0][0]}Z`);
    return svg(
      "g",
      { class: `series-${at}` },
      at === 0 && svg("path", { class: "area", d: area.join("") }),
      svg("path", { class: "line", d: outline.join("") }),
    );
  });
  const verticals = marks.map(({ x, kind }) => svg("path", { class: `mark ${kind}`, d: `M${(x * 100).toFixed(2)} 0V100` }));
  const attributes = { class: "plot", viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" };
  const bands = doubts.map(([from, to]) => `M${(from * 100).toFixed(2)} 0H${(to * 100).toFixed(2)}V100H${(from * 100).toFixed(2)}Z`);
  return svg("svg", attributes, svg("path", { class: "doubt", d: bands.join("") }), grid, paths, verticals);
}

/**
 * The parts of a line between its gaps, in the coordinates of the SVG.
 * @param {Line} line
 */
function unbrokenRuns(line) {
  /** @type {string[][][]} */
  const runs = [[]];
  for (const [x, y] of line) {
    if (y === null) runs.push([]);
    else runs[runs.length - 1].push([(x * 100).toFixed(2), (100 - y * 100).toFixed(2)]);
  }
  return runs.filter((run) => run.length > 0);
}
