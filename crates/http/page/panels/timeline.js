// Failovers, slot moves and failures, as the node that serves the page has seen them.

import { empty, html } from "../dom.js";
import * as format from "../format.js";

/** @import { Panel } from "../types" */

const LABELS = { failover: "Failover", move: "Slots moved", failure: null, recovery: null, change: null };

/** @type {Panel} */
export const timeline = {
  id: "timeline",
  title: "Timeline",
  width: "third",
  render({ status }) {
    if (status.events.length === 0) return empty("The timeline needs the permission to run CLUSTER NODES.");
    const items = status.events.map(({ time_ms, kind, text }) =>
      html(
        "li",
        { class: kind },
        html("time", { datetime: new Date(time_ms).toISOString() }, format.time(time_ms)),
        html("p", {}, LABELS[kind] && html("b", {}, `${LABELS[kind]}. `), text),
      ),
    );
    return html("ol", { class: "events", tabindex: 0, "aria-label": "Events, newest first" }, items);
  },
};
