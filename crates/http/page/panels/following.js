// The databases that `larder follow` follows, as each node's marks show them.

import { html, scrolling, table } from "../dom.js";
import { parse } from "./regions.js";

/** @import { Panel } from "../types" */

/** @type {[string, string][]} */
const COLUMNS = [["Source", ""], ["Node", "optional"], ["State", "wide"], ["Delay", "number"], ["Resets", "number"], ["Deleted", "number optional"]];

/** @type {Panel} */
export const following = {
  id: "following",
  title: "Followed databases",
  width: "full",
  render({ status }) {
    const rows = status.survey.nodes.flatMap(({ id, address }) => {
      const lines = Object.entries(status.details[id]?.fields ?? {}).filter(([name]) => /^followed\d+$/.test(name));
      return lines.map(([, text]) => parse(text)).map(({ source, db, lapsed, delay_ms, resets, deleted }) => [
        db === "0" ? source : `${source} in database ${db}`,
        address,
        lapsed === "1" ? html("span", { class: "state bad" }, "lapsed") : html("span", { class: "state good" }, "followed"),
        `${delay_ms} ms`,
        resets,
        deleted,
      ]);
    });
    return rows.length > 0 ? scrolling("Followed databases", table(COLUMNS, rows)) : null;
  },
};
