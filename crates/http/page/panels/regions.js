// The links from each primary to the other active-active regions.

import { html, scrolling, table } from "../dom.js";

/** @import { Panel } from "../types" */

/** @type {[string, string][]} */
const COLUMNS = [["Region", ""], ["Node", "optional"], ["Link", "wide"], ["Lag", "number"], ["Tombstones", "number optional"]];

/** @type {Record<string, string>} */
const CLASSES = { up: "good", syncing: "warn", down: "bad" };

/** @type {Panel} */
export const regions = {
  id: "regions",
  title: "Regions",
  width: "full",
  render({ status }) {
    const rows = status.survey.nodes.flatMap(({ id, address }) => {
      const fields = status.details[id]?.fields ?? {};
      const links = Object.entries(fields).filter(([name]) => name.startsWith("region_peer"));
      return links.map(([, text]) => parse(text)).filter(({ state }) => state in CLASSES).map(({ name, state, error, lag_ms }) => [
        name,
        address,
        [html("span", { class: `state ${CLASSES[state]}` }, state), " ", html("span", { class: "muted" }, error ?? "")],
        `${lag_ms} ms`,
        fields["region_tombstones"] ?? "",
      ]);
    });
    return rows.length > 0 ? scrolling("Links to other regions", table(COLUMNS, rows)) : null;
  },
};

/**
 * The fields of a line of INFO.
 * @param {string} text
 * @returns {Record<string, string>}
 */
export function parse(text) {
  return Object.fromEntries(text.split(/,(?=[a-z_]+=)/).map((pair) => pair.split(/=(.*)/, 2)));
}
