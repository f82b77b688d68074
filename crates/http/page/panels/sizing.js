// The hit ratio that each node estimates for other amounts of memory.

import { scrolling, table } from "../dom.js";
import * as format from "../format.js";

/** @import { Panel } from "../types" */

/** @type {[percent: number, heading: string][]} */
const SIZES = [[25, "A quarter"], [50, "Half"], [100, "As now"], [200, "Twice"], [400, "Four times"]];

/** @type {Panel} */
export const sizing = {
  id: "sizing",
  title: "Estimated hit ratio by memory",
  width: "full",
  render({ status }) {
    const rows = status.survey.nodes.flatMap(({ id, address }) => {
      const fields = status.details[id]?.fields ?? {};
      const ratios = SIZES.map(([percent]) => fields[`estimate_at_${percent}_percent`]?.split("hit_ratio=")[1]);
      return ratios.every(Boolean) ? [[address, ...ratios.map((ratio) => format.percent(Number(ratio)))]] : [];
    });
    const columns = SIZES.map(([, heading]) => /** @type {[string, string]} */ ([heading, "number"]));
    return rows.length > 0 ? scrolling("Hit ratios by node", table([["Node", "wide"], ...columns], rows)) : null;
  },
};
