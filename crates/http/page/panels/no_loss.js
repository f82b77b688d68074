// Keepers, members and the wait at the commit gate. Hidden while keepers are off.

import { scrolling, table } from "../dom.js";
import { micros } from "../format.js";

/** @import { Panel } from "../types" */

/** @type {Panel} */
export const noLoss = {
  id: "no-loss",
  title: "Keepers and no-loss mode",
  width: "full",
  render({ status }) {
    const { nodes } = status.survey;
    if (!nodes.some((node) => node.keeper)) return null;
    const rows = nodes.map((node) => [
      node.address,
      node.keeper ? "yes" : "no",
      node.member === null ? "-" : node.member ? "yes" : "no",
      node.gate_waits ? micros((node.gate_wait_usec ?? 0) / node.gate_waits) : "-",
    ]);
    const list = table([["Node", "wide"], ["Keeper", ""], ["Has every write", ""], ["Mean wait for replicas", "number"]], rows);
    return scrolling("Keepers and members", list);
  },
};
