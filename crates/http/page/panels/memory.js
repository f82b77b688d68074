// What each node's memory consists of.

import { note, scrolling, table } from "../dom.js";
import * as format from "../format.js";
import { noteOnMissing } from "../shards.js";

/** @import { Panel } from "../types" */

/** @type {[string, string][]} */
const COLUMNS = [["Node", ""], ["Data", "number"], ["Backlog", "number"], ["Replica lag", "number"], ["Clients", "number"], ["Other", "number"], ["Total", "number"]];

/** @type {Panel} */
export const memory = {
  id: "memory",
  title: "Memory by node",
  width: "half",
  render({ status }) {
    const rows = status.survey.nodes.flatMap(({ id, address, used_memory }) => {
      const parts = status.details[id]?.memory;
      return parts ? [[address, ...[parts.data, parts.backlog, parts.lagging_replicas, parts.connections, parts.other, used_memory].map(format.bytes)]] : [];
    });
    return [
      scrolling("Parts of the memory by node", table(COLUMNS, rows)),
      note("Data includes a few megabytes of fixed tables. The backlog keeps recent writes for replicas that reconnect. Other is the program and its buffers. Most buffers do not count against maxmemory, so a total may exceed it."),
      noteOnMissing(status, "figures", (details) => details.memory),
    ];
  },
};
