// The proxies and their clients. Hidden while there is none.

import { scrolling, table } from "../dom.js";

/** @import { Panel } from "../types" */

/** @type {Panel} */
export const proxies = {
  id: "proxies",
  title: "Proxies",
  width: "full",
  render({ status }) {
    const rows = Object.entries(status.survey.proxies).map(([name, clients]) => [name, String(clients)]);
    if (rows.length === 0) return null;
    return scrolling("Proxies and their clients", table([["Proxy", "wide"], ["Clients", "number"]], rows));
  },
};
