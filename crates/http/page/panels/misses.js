// Why reads miss, for the whole cache and for its large prefixes, and what would help.

import { html, note, scrolling, table } from "../dom.js";
import * as format from "../format.js";
import { prefixLink } from "../place.js";

/** @import { Child, MissShares, Panel, PrefixRow } from "../types" */

/** @type {[keyof MissShares, string][]} */
const CAUSES = [["expired", "Expired"], ["evicted", "Evicted"], ["deleted", "Deleted or invalidated"], ["not_seen", "Not seen before"], ["unknown", "Unknown"]];
/** A prefix is large with this share of the bytes, or of the misses. */
const LARGE_SHARE = 0.05;

/** @type {Panel} */
export const misses = {
  id: "misses",
  title: "Causes of misses",
  width: "full",
  render({ status }) {
    if (!status.misses) return null;
    const { count, shares, silent_nodes: silent, advice } = status.misses;
    const prefixes = large(status.prefixes?.prefixes ?? []);
    const rows = [[html("b", {}, "Whole cache"), ...cells(shares)], ...prefixes.map((row) => [name(row), ...cells(row.miss_causes)])];
    const columns = CAUSES.map(([, title]) => /** @type {[string, string]} */ ([title, "number"]));
    return [
      html("p", {}, advice),
      scrolling("Causes of misses", table([["Keys", "wide"], ...columns], rows)),
      note(
        `Estimated from ${format.count(count)} missed reads of the last five minutes. Prefixes count only while this page is open.`,
        " A key that was removed over an hour ago may count as not seen before.",
        silent > 0 && ` The misses of ${format.plural(silent, "node")} without key-history are not included.`,
      ),
    ];
  },
};

/** @param {PrefixRow[]} rows */
function large(rows) {
  const rate = (/** @type {PrefixRow} */ row) => row.per_second?.misses ?? 0;
  const all = rows.filter((row) => row.depth === 0).reduce((sum, row) => sum + rate(row), 0);
  return rows.filter((row) => (rate(row) > 0 || row.miss_causes) && (row.byte_share >= LARGE_SHARE || rate(row) >= all * LARGE_SHARE));
}

/** @param {PrefixRow} row */
function name(row) {
  return html("span", { class: "prefix", "--depth": row.depth }, prefixLink(row), Boolean(row.db) && html("span", { class: "tag" }, `db ${row.db}`));
}

/**
 * @param {MissShares | undefined} shares
 * @returns {Child[]}
 */
function cells(shares) {
  if (!shares) return ["–", "–", "–", "–", html("small", { class: "few" }, "too few samples")];
  return CAUSES.map(([cause]) => `${Math.round(shares[cause] * 100)}%`);
}
