// The state of the cluster in one word, its risks in sentences, and its size.

import { html, svg } from "../dom.js";
import * as format from "../format.js";
import { sum } from "../history.js";
import { isDown } from "../shards.js";

/** @import { Panel, Status, View } from "../types" */

const LOOKS = {
  healthy: { className: "good", word: "Healthy", sign: "M7 12.5l3.3 3.3L17 9" },
  "at risk": { className: "warn", word: "At risk", sign: "M12 6.5v7M12 17.4v.1" },
  down: { className: "bad", word: "Down", sign: "M8 8l8 8M16 8l-8 8" },
  unknown: { className: "plain", word: "This node only", sign: "M12 11v6.5M12 6.9v.1" },
};

const SHOWN = 4;

let isExpanded = false;

/** @type {Panel} */
export const verdict = {
  id: "verdict",
  title: "State",
  width: "full",
  isBare: true,
  render(view) {
    const { status } = view;
    const look = LOOKS[status.has_verdict ? status.survey.verdict : "unknown"];
    const icon = svg(
      "svg",
      { class: "sign", viewBox: "0 0 24 24", "aria-hidden": "true" },
      svg("circle", { cx: 12, cy: 12, r: 12 }),
      svg("path", { d: look.sign }),
    );
    const all = status.has_verdict ? status.survey.findings : [];
    // While the cluster is down, its further risks would only distract from the cause.
    const worst = all.filter((finding) => look !== LOOKS.down || finding.verdict === "down").slice(0, SHOWN);
    const work = all.filter((finding) => finding.kind === "long_work").slice(0, SHOWN);
    const urgent = [...new Set([...worst, ...work])];
    const findings = (isExpanded ? all : urgent).map((finding) => {
      const className = finding.verdict === "healthy" ? "plain" : LOOKS[finding.verdict].className;
      return html("li", { class: className }, withCode(finding.text));
    });
    const words = html(
      "div",
      { class: "words", role: "status" },
      html("p", { class: "word" }, look.word),
      primaries(view),
      look === LOOKS.healthy && html("p", {}, reassurance(status)),
      findings.length > 0 && html("ul", {}, findings),
      urgent.length < all.length &&
        html("button", { type: "button", "aria-expanded": String(isExpanded) }, isExpanded ? "Show fewer" : `Show ${all.length - urgent.length} more`),
      status.notice && html("p", { class: "muted" }, status.notice),
    );
    return html("div", { class: `card summary ${look.className}` }, icon, words, totals(view));
  },
  listen(element, redraw) {
    element.addEventListener("click", ({ target }) => {
      if (!(target instanceof HTMLButtonElement)) return;
      isExpanded = !isExpanded;
      redraw();
    });
  },
};

/**
 * Findings put commands between backticks.
 * @param {string} text
 */
function withCode(text) {
  return text.split("`").map((part, at) => (at % 2 === 1 ? html("code", {}, part) : part));
}

/** @param {View} view */
function primaries({ shards }) {
  const leaders = shards.flatMap(({ nodes: [first], slotCount }) => (slotCount > 0 && first.role === "primary" ? [first] : []));
  const names = leaders.map((node) => node.address + (node.error === null && !isDown(node) ? "" : " (no answer)"));
  return names.length > 0 && html("p", { class: "primaries" }, names.length === 1 ? "Primary: " : "Primaries: ", html("b", {}, format.some(names)));
}

/** @param {Status} status */
function reassurance({ survey }) {
  if (survey.mode === "standalone") return "The server is running. Outside cluster mode, Larder does not fail over by itself.";
  const hasZones = survey.nodes.every((node) => node.zone !== null);
  return `All slots are served, and the cluster would survive the loss of any one ${hasZones ? "node or zone" : "node"}.`;
}

/**
 * A sum, which is marked if it lacks a node.
 * @param {(number | null | undefined)[]} values
 */
function total(values) {
  const known = sum(values);
  return `${known !== null && values.some((value) => typeof value !== "number") ? "≥ " : ""}${format.count(known)}`;
}

/** @param {View} view */
function totals({ status, shards }) {
  const { nodes, mode, backup_age_seconds: backupAge } = status.survey;
  const holders = mode === "standalone" ? shards[0].nodes.slice(0, 1) : nodes.filter((node) => node.slot_count > 0);
  // While a primary is down, its replica still knows how many keys the shard has.
  const keysOf = (/** @type {string} */ id) => nodes.find((node) => node.primary === id && node.keys !== null)?.keys;
  const figures = [
    ["Nodes up", `${nodes.filter((node) => !isDown(node) && (node.health !== "unknown" || node.error === null)).length} of ${nodes.length}`],
    ...(mode === "cluster" ? [["Shards", `${holders.length}`]] : []),
    ["Keys", total(holders.map((node) => node.keys ?? keysOf(node.id)))],
    ["Clients", total(nodes.map((node) => status.details[node.id]?.clients))],
    ...(backupAge === null ? [] : [["Backup age", format.age(backupAge)]]),
  ];
  return html("dl", { class: "totals" }, figures.map(([name, value]) => html("div", {}, html("dt", {}, name), html("dd", {}, value))));
}
