// The load of the busiest users on all nodes together. Hidden while only the default user has connected.

import { scrolling, table } from "../dom.js";
import * as format from "../format.js";
import { sum, usersOf } from "../history.js";
import { noteOnMissing } from "../shards.js";

/** @import { Panel } from "../types" */

const SHOWN = 20;

/** @type {[string, string][]} */
const COLUMNS = [
  ["User", "wide"],
  ["Requests", "number"],
  ["Connections", "number"],
  ["Refused requests", "number optional"],
  ["Refused connections", "number optional"],
  ["Time throttled", "number optional"],
];

/** @type {Panel} */
export const users = {
  id: "users",
  title: "Load by user",
  width: "full",
  render({ status, userRates }) {
    const nodes = Object.values(status.details).map(usersOf);
    const names = [...new Set(nodes.flatMap((node) => [...node.keys()]))];
    if (names.every((name) => name === "default")) return null;
    names.sort((a, b) => (userRates.get(b) ?? 0) - (userRates.get(a) ?? 0) || a.localeCompare(b));
    const rows = names.slice(0, SHOWN).map((name) => {
      const total = (/** @type {string} */ figure) => sum(nodes.map((node) => node.get(name)?.[figure]));
      return [
        name,
        format.rate(userRates.get(name)),
        format.count(total("connections")),
        format.count(total("rejected_requests")),
        format.count(total("rejected_connections")),
        format.micros(total("throttled_usec")),
      ];
    });
    return [scrolling("Requests and connections by user", table(COLUMNS, rows)), noteOnMissing(status, "figures", () => true)];
  },
};
