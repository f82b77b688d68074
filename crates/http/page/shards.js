// Groups the nodes of a survey into shards.

import { note } from "./dom.js";
import * as format from "./format.js";

/** @import { ClusterNode, Details, Shard, Status, Survey } from "./types" */

const COLORS = 8;

/**
 * The first slot of the shard that each node was last seen in. A failed primary has no slots and no primary after a failover,
 * but people look for it in its old place.
 * @type {Map<string, number>}
 */
const lastSeenIn = new Map();

/** @param {ClusterNode} node */
export function isDown(node) {
  return node.health === "failed" || node.health === "suspected";
}

/**
 * The remark for a list to which some nodes have not contributed.
 * @param {Status} status
 * @param {string} what The subject of its sentence, in the plural.
 * @param {(details: Details) => unknown} part A node's contribution.
 */
export function noteOnMissing({ survey, details }, what, part, verb = "are") {
  const missing = survey.nodes.filter(({ id }) => !details[id] || !part(details[id])).map((node) => node.address);
  return missing.length > 0 && note(`Incomplete: the ${what} of ${format.some(missing)} ${verb} missing.`);
}

/**
 * The remark for a list that the nodes keep only in memory, if some have restarted.
 * @param {Status} status
 * @param {string} what The subject of its sentence, in the plural.
 * @param {number} reachSeconds An earlier restart has lost nothing that the list would show.
 */
export function noteOnRestarts({ survey, details, events, time_ms: now }, what, reachSeconds = Infinity) {
  const restarted = new Set(events.filter(({ kind }) => kind === "crash" || kind === "stop").flatMap((event) => event.nodes));
  const names = survey.nodes.flatMap(({ id, address }) => {
    const uptime = details[id]?.uptime_s ?? Infinity;
    return restarted.has(address) && uptime < reachSeconds ? [`${address} at ${format.time(now - uptime * 1000)}`] : [];
  });
  return names.length > 0 && note(`Incomplete: the ${what} from before the restart of ${format.some(names)} are lost.`);
}

/**
 * The shards in the order of their slots. A last one without slots has the remaining nodes, if there are any.
 * @param {Survey} survey
 * @returns {Shard[]}
 */
export function shardsOf({ nodes, mode }) {
  if (mode === "standalone") {
    const ordered = [...nodes].sort((a, b) => a.role.localeCompare(b.role));
    return [{ name: "All keys", color: "var(--shard-0)", slots: [[0, 16383]], slotCount: 16384, nodes: ordered }];
  }
  const owners = nodes.filter((node) => node.slot_count > 0).sort((a, b) => a.slots[0][0] - b.slots[0][0]);
  const shards = owners.map((owner, at) => ({
    name: `Shard ${at + 1}`,
    color: `var(--shard-${at % COLORS})`,
    slots: owner.slots,
    slotCount: owner.slot_count,
    nodes: [owner],
  }));
  /** @type {Shard} */
  const rest = { name: "Without slots", color: "var(--line)", slots: [], slotCount: 0, nodes: [] };
  for (const node of nodes.filter((node) => node.slot_count === 0)) {
    const former = isDown(node) ? shards.find(({ slots }) => slots[0][0] === lastSeenIn.get(node.id)) : undefined;
    (shards.find((shard) => shard.nodes[0].id === node.primary) ?? former ?? rest).nodes.push(node);
  }
  for (const shard of shards) shard.nodes.forEach(({ id }) => lastSeenIn.set(id, shard.slots[0][0]));
  return rest.nodes.length > 0 ? [...shards, rest] : shards;
}
