// The clients with most connections and most bandwidth, now and in the last hour.

import { empty, html, note, scrolling, table } from "../dom.js";
import * as format from "../format.js";
import { noteOnMissing, noteOnRestarts } from "../shards.js";

/** @import { BusyClient, Highest, Panel } from "../types" */

/** The nodes keep peaks for so long. */
export const PEAK_SECONDS = 3600;
/** So many are shown for each measure. */
const SHOWN = 4;

/** @type {((client: BusyClient) => number)[]} */
const MEASURES = [
  (client) => client.connections,
  (client) => client.bytes_per_second,
  (client) => client.most_connections?.value ?? 0,
  (client) => client.most_bytes?.value ?? 0,
];

/** @type {[string, string][]} */
const COLUMNS = [["Client", "wide"], ["Connections", "number"], ["Bandwidth", "number"]];

/** @type {Panel} */
export const clients = {
  id: "clients",
  title: "Busiest clients",
  width: "full",
  render({ status }) {
    if (status.denied.includes("CLIENT LIST")) return empty("This list needs the permission to run CLIENT LIST.");
    const all = status.survey.nodes.flatMap(({ id, address }) => (status.details[id]?.busy_clients ?? []).map((client) => ({ ...client, node: address })));
    const leaders = MEASURES.map((measure) => all.filter((client) => measure(client) > 0).sort((a, b) => measure(b) - measure(a)).slice(0, SHOWN));
    // By their peaks, which change less often than their present figures.
    const shown = [...new Set([2, 3, 0, 1].flatMap((measure) => leaders[measure]))];
    const rows = shown.map((client) => [
      [client.name ? html("code", {}, client.name) : client.name === null ? "Various names" : "Without a name", " ", origin(client)],
      withPeak(client.connections, client.most_connections, format.count),
      withPeak(client.bytes_per_second, client.most_bytes, format.bandwidth),
    ]);
    const lost = noteOnRestarts(status, "clients and peaks", PEAK_SECONDS);
    return [
      rows.length > 0 ? scrolling("Connections and bandwidth by client", table(COLUMNS, rows)) : empty(`No application has connected ${lost ? "since the restart" : "in the last hour"}.`),
      note("A client is all connections to a node with the same machine, user and name. Peaks are those of the last hour."),
      noteOnMissing(status, "clients", (details) => details.has_past),
      lost,
    ];
  },
};

/** @param {BusyClient & { node: string }} client */
function origin({ host, user, node }) {
  return html("span", { class: "muted" }, `from ${host ?? "further machines"}${user === null ? "" : ` as ${user}`}, on ${node}`);
}

/**
 * A present value, and below it the peak.
 * @param {number} value
 * @param {Highest | null} peak
 * @param {format.Format} show
 */
export function withPeak(value, peak, show) {
  return [show(value), peak && html("small", { class: "peak" }, `peak ${show(Math.max(value, peak.value))} `, html("span", {}, `at ${format.time(peak.time_ms)}`))];
}
