// Reads fresh values from the replicas of a cache with `readClient`. Everything else is left to the primary.
"use strict";
const { changes } = require("./changes.js");
const { heirs } = require("./loading.js");
const { isUnknown } = require("./store.js");
const { now } = require("./waiting.js");

/** @import { Entry, Store } from "./store.js" */

/** The reader port stops using a replica that is about this far behind. */
const LAG = 2;
const PAUSE = 5;

class Replicas {
  #unusedUntil = -Infinity;

  /** @param {Store} store @param {Store} primary @param {string} scope */
  constructor(store, primary, scope) {
    this.store = store;
    this.primary = primary;
    this.scope = scope;
    changes.isWanted = true;
  }

  /** Returns only a hit. A replica may not have this process's recent changes, so those keys are left out. @param {string} name @returns {Promise<Entry | undefined>} */
  async read(name) {
    const { store, primary, scope } = this;
    // A loader would store what it builds from an old value for a whole TTL.
    if (heirs().length || primary.isOut || now() < this.#unusedUntil || store.isReconnecting()) return undefined;
    const [validAt, isPlain] = [now() - LAG, primary.isPlain()];
    if (primary.bypasses(name) || changes.last(name, scope, []) >= validAt) return undefined;
    try {
      const entry = await store.readReplica(name, isPlain);
      if (entry?.state !== "hit" || entry.isStale || primary.backlog.hasAnyTag(entry.tags ?? [])) return undefined;
      return changes.last(name, scope, entry.tags) < validAt ? { ...entry, validAt } : undefined;
    } catch (error) {
      await this.#failed(name, error);
      return undefined;
    }
  }

  /** @param {string} name @param {unknown} error */
  async #failed(name, error) {
    const { primary } = this;
    if (/cache entry|larder-client|WRONGTYPE/.test(`${error}`)) return;
    if (isUnknown(error)) {
      // Redis and Valkey lack the command too, but can serve their plain values.
      await primary.peek(name, false);
      if (primary.isPlain()) return;
      primary.warnOnce("replicas", "'readClient' is not used, because its server lacks CACHE.PEEK, and so cannot read Larder's entries.");
    } else {
      primary.warn("A replica has failed, so reads go to the primary", error);
    }
    this.#unusedUntil = now() + PAUSE;
  }
}

module.exports = { Replicas };
