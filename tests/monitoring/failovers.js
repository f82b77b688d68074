// Each crash and each planned failover is one failover in the timeline, and no move of slots. Several clusters run at the same time,
// which keeps the machine busy.

import assert from "node:assert/strict";
import { get } from "node:https";
import { json } from "node:stream/consumers";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { until } from "./cluster.js";
import { larder, startProfile } from "./profile.js";

const CLUSTERS = 5;
/** A node keeps the last 50 events of a kind. */
const ROUNDS = 40;
/** Each node looks at its routing table twice a second. */
const OBSERVATION_MS = 700;

function statusOf(cluster, node) {
  const options = { ca: cluster.ca, auth: `oncall:${cluster.password("oncall")}` };
  return new Promise((resolve, reject) => get(`${node.url}api/status`, options, (response) => resolve(json(response))).on("error", reject));
}

/** The primary's address, once it has two replicas in sync. */
async function settledPrimary(cluster, viewer) {
  const { nodes } = (await statusOf(cluster, viewer)).survey;
  const primaries = nodes.filter((node) => node.role === "primary");
  return nodes.every((node) => node.health === "up") && primaries.length === 1 && primaries[0].address;
}

async function failOver(cluster, primary, round) {
  const successor = cluster.nodes.filter((node) => node !== primary)[(round >> 1) % 2];
  const hasMoved = async () => (await statusOf(cluster, successor)).survey.nodes.some((node) => node.slot_count > 0 && node.address !== primary.address);
  if (round % 2 === 0) {
    await primary.kill();
    await until("a replica has taken over", hasMoved);
    primary.start();
  } else {
    await until("the failover is accepted", async () => (await hasMoved()) || larder("cluster", "failover", successor.address, "--profile", cluster.folder, "--yes"));
  }
  const address = await until("the cluster has settled", () => settledPrimary(cluster, successor));
  return cluster.nodes.find((node) => node.address === address);
}

describe(`${CLUSTERS * ROUNDS} failovers`, { concurrency: true }, () => {
  for (let number = 0; number < CLUSTERS; number += 1) {
    test(`cluster ${number + 1}`, async (context) => {
      const cluster = await startProfile(number);
      context.after(cluster.stop);
      await until("the cluster has settled", () => settledPrimary(cluster, cluster.primary));
      const writer = cluster.connect(cluster.replicas[0], "writer");
      // Requests fail while a primary is down.
      cluster.repeat(200, () => writer.incr("counter").catch(() => {}));
      const began = Date.now();
      for (let round = 0, primary = cluster.primary; round < ROUNDS; round += 1) {
        primary = await failOver(cluster, primary, round);
        await sleep(OBSERVATION_MS);
        const { events } = await until("the page answers", () => statusOf(cluster, cluster.nodes[round % 3]));
        const own = events.filter((event) => event.time_ms >= began);
        const ofKind = (kind) => own.filter((event) => event.kind === kind);
        const story = `round ${round}:\n${[...ofKind("move"), ...ofKind("failover")].map(({ time_ms, text }) => `${time_ms} ${text}`).join("\n")}`;
        assert.equal(ofKind("move").length, 0, story);
        // A busy machine adds failovers of its own. One that is missing or listed twice breaks the chain of primaries.
        const changes = ofKind("failover").map(({ text }) => text.match(/^(\S+) took over .* from (\S+)\.$/));
        assert.ok(changes.length > round, story);
        assert.deepEqual(
          changes.slice(1).map(([, successor]) => successor),
          changes.slice(0, -1).map(([, , predecessor]) => predecessor),
          story,
        );
      }
    });
  }
});
