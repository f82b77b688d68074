// The text at /metrics. A link to that path would not carry the page's login, so the browser would ask for another.

import { askForText, reasonOf } from "../api.js";
import { empty, html, note, scrolling } from "../dom.js";

/** @import { Panel } from "../types" */

/** @type {{ text?: string, problem?: string } | null} */
let shown = null;

/** @type {Panel} */
export const metrics = {
  id: "metrics",
  title: "Metrics",
  width: "full",
  render() {
    if (!shown) return null;
    if (shown.problem) return html("p", { class: "problem", role: "alert" }, shown.problem);
    if (shown.text === undefined) return empty("Reading…");
    return [scrolling("Text of the metrics", html("pre", {}, shown.text)), note("Prometheus gets this text from the path /metrics of this node.")];
  },
  listen(element, redraw) {
    const follow = async () => {
      /** @type {typeof shown} */
      const own = location.hash === `#${metrics.id}` ? {} : null;
      shown = own;
      redraw();
      if (!own) return;
      try {
        own.text = await askForText("metrics");
      } catch (error) {
        own.problem = reasonOf(error);
      }
      redraw();
      element.scrollIntoView();
    };
    addEventListener("hashchange", follow);
    follow();
  },
};
