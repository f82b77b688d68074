// The keys that cannot be evicted, because `key-groups` keeps them or they lack a TTL. Hidden while no node has any.

import { bar, scrolling, table } from "../dom.js";
import * as format from "../format.js";

/** @import { Panel } from "../types" */

/** @type {[string, string][]} */
const COLUMNS = [
  ["Node", ""],
  ["Keys", "number"],
  ["Size", "number"],
  ["For lack of a TTL", "number optional"],
  ["Share of the room for data", "wide"],
];

/** @type {Panel} */
export const kept = {
  id: "kept",
  title: "Keys that are never evicted",
  width: "full",
  render({ status }) {
    const rows = status.survey.nodes.flatMap(({ id, address }) => {
      const { keys = 0, bytes = 0, bytes_without_ttl: withoutTtl = 0, share = null } = status.details[id]?.kept ?? {};
      const filled = share === null ? "No limit" : [format.percent(Math.min(1, share)), bar(Math.min(1, share))];
      return keys > 0 ? [[address, format.count(keys), format.bytes(bytes), format.bytes(withoutTtl), filled]] : [];
    });
    return rows.length > 0 ? scrolling("Unevictable keys by node", table(COLUMNS, rows)) : null;
  },
};
