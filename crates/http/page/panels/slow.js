// The newest entries in the slow logs of all nodes.

import { empty, html, table } from "../dom.js";
import * as format from "../format.js";

/** @import { Panel, SlowCommand, Status } from "../types" */

const SHOWN = 12;

/** @type {[string, string][]} */
const COLUMNS = [["Time", "muted"], ["Command", "wide"], ["Node", "optional"], ["Client", "optional client"], ["Duration", "number"]];

/** @type {Panel} */
export const slowCommands = {
  id: "slow",
  title: "Slow commands",
  width: "full",
  render({ status }) {
    if (status.denied.includes("SLOWLOG GET")) return empty("This list needs the permission to run SLOWLOG GET.");
    const rows = newest(status).map(({ time_s, micros, words, address, client, client_name, repeats }) => {
      const parts = words.map((word) => [word ?? html("span", { class: "tag" }, "hidden"), " "]);
      const title = words.map((word) => word ?? "…").join(" ");
      return [
        format.time(time_s * 1000),
        html("code", { class: "command", title }, repeats > 1 && [html("span", { class: "tag" }, `${repeats} times`), " "], parts),
        address,
        [client_name && html("code", {}, client_name), " ", client],
        format.micros(micros),
      ];
    });
    return rows.length > 0 ? table(COLUMNS, rows) : empty("No command has run longer than slowlog-log-slower-than.");
  },
};

/**
 * The newest entry of each different command, so that one that repeats does not crowd out the others.
 * @param {Status} status
 */
function newest({ survey, details }) {
  const entries = survey.nodes.flatMap(({ id, address }) => (details[id]?.slow ?? []).map((entry) => ({ ...entry, address })));
  /** @type {Map<string, SlowCommand & { address: string, repeats: number }>} */
  const commands = new Map();
  for (const entry of entries.sort((a, b) => b.time_s - a.time_s)) {
    const key = JSON.stringify(entry.words);
    const known = commands.get(key) ?? { ...entry, repeats: 0 };
    commands.set(key, { ...known, repeats: known.repeats + 1 });
  }
  return [...commands.values()].slice(0, SHOWN);
}
