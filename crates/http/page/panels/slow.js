// The worst and the newest commands in the slow logs of all nodes.

import { empty, html, table } from "../dom.js";
import * as format from "../format.js";
import { noteOnMissing, noteOnRestarts } from "../shards.js";

/** @import { Panel, SlowCommand, Status } from "../types" */

const WORST_SHOWN = 10;
const NEWEST_SHOWN = 5;
/** A longer command is folded. */
const LETTERS_MAX = 160;

/** @type {[string, string][]} */
const COLUMNS = [["Command", "wide"], ["Runs", "number"], ["Worst", "number"]];

/** @type {Panel} */
export const slowCommands = {
  id: "slow",
  title: "Slow commands",
  width: "full",
  render({ status }) {
    if (status.denied.includes("SLOWLOG GET")) return empty("This list needs the permission to run SLOWLOG GET. Add the rule +slowlog|get.");
    const rows = chosen(status).map(({ time_s, last_s, micros, words, address, client, client_name, count }) => {
      const sender = client !== null && [", from ", html("span", { class: "client" }, client_name && [html("code", {}, client_name), " at "], client)];
      const last = last_s !== time_s && `, last run at ${format.time(last_s * 1000)}`;
      return [
        [command(words), html("small", {}, `${format.time(time_s * 1000)} on ${address}`, sender, last)],
        format.count(count),
        format.micros(micros),
      ];
    });
    const missing = noteOnMissing(status, "slow commands", (details) => details.slow);
    const lost = noteOnRestarts(status, "slow commands");
    const none = missing || lost ? "The nodes that answer have logged no slow command since their start." : "No command has run longer than slowlog-log-slower-than since the start.";
    return [rows.length > 0 ? table(COLUMNS, rows) : empty(none), missing, lost];
  },
};

/** @param {SlowCommand["words"]} printable */
function command(printable) {
  const words = printable.map((word) => word && format.keyName(word));
  const whole = html("code", { class: "command" }, words.map((word) => [word ?? html("span", { class: "tag" }, "hidden"), " "]));
  const text = words.map((word) => word ?? "…").join(" ");
  return text.length <= LETTERS_MAX ? whole : html("details", {}, html("summary", {}, html("code", {}, `${text.slice(0, LETTERS_MAX)}…`)), whole);
}

/**
 * The worst run of each different command, so that one that repeats does not crowd out the others.
 * @param {Status} status
 */
function chosen({ survey, details }) {
  const entries = survey.nodes.flatMap(({ id, address }) => (details[id]?.slow ?? []).map((entry) => ({ ...entry, address })));
  /** @type {Map<string, SlowCommand & { address: string }>} */
  const commands = new Map();
  for (const entry of entries.sort((a, b) => b.micros - a.micros)) {
    const key = JSON.stringify(entry.words);
    const known = commands.get(key);
    commands.set(key, known ? { ...known, count: known.count + entry.count, last_s: Math.max(known.last_s, entry.last_s) } : entry);
  }
  const all = [...commands.values()];
  return [...all.slice(0, WORST_SHOWN), ...all.slice(WORST_SHOWN).sort((a, b) => b.last_s - a.last_s).slice(0, NEWEST_SHOWN)];
}
