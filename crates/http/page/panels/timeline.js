// What has happened to the cluster, from the records of all nodes.

import { empty, html, note } from "../dom.js";
import * as format from "../format.js";
import { noteOnMissing } from "../shards.js";

/** @import { Panel, TimelineEvent } from "../types" */

/** @type {Record<string, string | undefined>} */
const LABELS = {
  failover: "Failover", move: "Slots moved", crash: "Restart", standstill: "Standstill", pause: "Pause", refusal: "Refused writes", flush: "Flush",
  invalidation: "Mass invalidation",
};
/** The charts reach back so far. */
const CHARTED_MS = 60 * 60_000;

/** @type {Panel} */
export const timeline = {
  id: "timeline",
  title: "Timeline",
  width: "half",
  render({ status }) {
    const items = status.events.map((event) => {
      const { time_ms, kind, text } = event;
      const time = html("time", { datetime: new Date(time_ms).toJSON() }, format.time(time_ms));
      const label = LABELS[kind];
      const isCharted = label !== undefined && status.time_ms - time_ms < CHARTED_MS;
      return html(
        "li",
        { class: kind },
        isCharted ? html("button", { type: "button", class: "link", "data-moment": time_ms, title: "Show in the charts" }, time) : time,
        html("p", {}, label ? html("b", {}, `${label}. `) : null, text, extent(event), cause(event)),
      );
    });
    return [
      items.length > 0 ? html("div", { class: "room" }, html("ol", { class: "events", tabindex: 0, "aria-label": "Events, newest first" }, items)) : empty("No event is recorded."),
      !status.has_verdict && note("Failovers and failures need the permission to run CLUSTER NODES."),
      noteOnMissing(status, "latest events", (details) => details.has_past, "may be"),
    ];
  },
};

/** @param {TimelineEvent} event */
function extent({ keys, requests, nodes, cause, repeats, last_ms }) {
  const where = `on ${format.some(nodes)}`;
  if (requests !== undefined) return ` That hit ${format.plural(requests, "request")} ${where} until ${format.time(last_ms)}.`;
  const sentence = keys === undefined ? cause && ` Recorded ${where}.` : ` It removed ${format.plural(keys, "key")} ${where}.`;
  return [sentence ?? null, repeats > 0 && ` It ran ${repeats + 1} times until ${format.time(last_ms)}.`];
}

/** @param {TimelineEvent} event */
function cause({ cause }) {
  if (!cause) return null;
  const { user, address, name } = cause;
  const client = address !== null && ["the client ", name !== null && [html("code", {}, name), " "], `at ${address}`];
  if (!client && user === null) return " The client's name needs the permission to run CLIENT LIST.";
  return [" Sent by ", client, client && user !== null && " as ", user !== null && ["the user ", html("code", {}, user)], "."];
}
