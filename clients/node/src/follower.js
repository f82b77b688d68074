// Lets a writer wait until the follower has invalidated what its commits have outdated.
"use strict";
const { randomUUID } = require("node:crypto");
const { setTimeout: sleep } = require("node:timers/promises");
const { changes } = require("./changes.js");
const { CacheError } = require("./errors.js");
const { noteFollowed } = require("./local.js");
const { sourceOf } = require("./postgres.js");
const { isForbidden } = require("./store.js");
const { now } = require("./waiting.js");

const POLL_MS_MAX = 50;

/** @param {import("./store.js").Store} store @param {string} database @param {(sql: string) => unknown} run @param {number} timeout */
async function waitForFollower(store, database, run, timeout) {
  const id = randomUUID();
  await run(`SELECT pg_logical_emit_message(true, 'larder', 'wait ${id}'::text)`);
  const [key, deadline] = [`${sourceOf(database)}/wait/${id}`, now() + timeout];
  // BLPOP would hold up the other requests on the client's connection.
  for (let pause = 1; now() < deadline; pause = Math.min(2 * pause, POLL_MS_MAX)) {
    await sleep(pause);
    const reply = await store.request(["LPOP", key], key).catch((cause) => {
      if (isForbidden(cause)) throw new CacheError(`the wait needs the right to LPOP on ${sourceOf(database)}/wait/*: ${cause}`, { cause });
    });
    if (!reply) continue;
    // The notices for local copies, and the deletions for replicas, may still be on their way.
    noteFollowed();
    changes.note("followed", [""]);
    return true;
  }
  return false;
}

module.exports = { waitForFollower };
