// The last values of a cache with `outageTtl`, which it serves only while the server does not answer.
//
// An outage begins with the first request that gets no answer. From then on, only a probe in the background asks the server. If only
// one shard may be down, each read still asks, and a copy stands in for those that fail.
"use strict";
const { setTimeout: sleep } = require("node:timers/promises");
const { changes } = require("./changes.js");
const { heirs } = require("./loading.js");
const { empty, isForbidden } = require("./store.js");
const { now } = require("./waiting.js");

/** @import { Entry, Store } from "./store.js" */

const PROBE_PAUSE_MS = 250;
/** The probe of a cache that nobody reads ends after this time, because the application may have dropped that cache. */
const IDLE = 60;

class Outage {
  /** The least recently used comes first. @type {Map<string, {validAt: number, freshUntil: number, data: Buffer | null, tags?: string[]}>} */
  #copies = new Map();
  #wantedUntil = -Infinity;
  isClosed = false;

  /** @param {Store} store @param {string} scope @param {import("./settings.js").Settings} settings */
  constructor(store, scope, { outageTtl, localSize }) {
    this.store = store;
    this.scope = scope;
    this.ttl = outageTtl;
    this.size = localSize;
    changes.isWanted = true;
  }

  /**
   * Takes a hit or a loaded value. A local copy is known to be valid until a later time than that of its read.
   * @param {string} name @param {Pick<Entry, "validAt" | "data" | "isStale" | "freshUntil" | "tags">} entry
   */
  keep(name, { validAt: readAt, data, isStale, freshUntil = Infinity, tags }, confirmedAt = -Infinity) {
    const [old, validAt] = [this.#copies.get(name), Math.max(readAt, confirmedAt)];
    if (old && old.validAt > validAt) return;
    this.#copies.delete(name);
    const same = old && (old.data && data ? old.data.equals(data) : old.data === data) ? old : undefined;
    // Such a reply does not say when the TTL ends or has ended. Only an earlier copy of the value can.
    const isUndated = isStale || freshUntil === Infinity;
    if (isUndated && !same) return;
    this.#copies.set(name, {
      validAt,
      freshUntil: isUndated && same ? Math.min(freshUntil, same.freshUntil) : freshUntil,
      // Without a copy, the entry would keep the client's whole read buffer alive.
      data: same ? same.data : data && Buffer.from(data),
      tags,
    });
    if (this.#copies.size > this.size) {
      const [oldest] = this.#copies.keys();
      this.#copies.delete(oldest);
    }
  }

  /** @param {string} name @returns {Entry | undefined} */
  get(name) {
    return this.store.isOut ? this.#copyOf(name, 0) : undefined;
  }

  /** @param {string} name @param {number} stale @returns {Entry | undefined} */
  #copyOf(name, stale) {
    // A loader could store what it builds from an unchecked value in a cache that is up.
    const copy = !heirs().length && this.#copies.get(name);
    if (!copy || now() >= Math.min(copy.validAt + this.ttl, copy.freshUntil + stale) || copy.validAt <= changes.last(name, this.scope, copy.tags)) return undefined;
    this.#copies.delete(name);
    this.#copies.set(name, copy);
    return { ...empty("hit", copy.validAt), data: copy.data, isStale: now() >= copy.freshUntil };
  }

  /** Takes a reply that has no value to serve, and returns the copy if that is due to an outage. @param {string} name @param {Entry} entry */
  insteadOf(name, { state, isFull, tags }, stale = 0) {
    const { store } = this;
    if (state === "miss" || state === "busy") this.#copies.delete(name);
    // The backlog also bypasses the entries of a server that answers, but refuses to delete them.
    if (state !== "down" || isFull || !(store.isFailing(name) || store.backlog.isCutOff || !(tags || store.bypasses(name)))) return undefined;
    this.begin(name);
    return this.#copyOf(name, stale);
  }

  /** @param {string} name */
  begin(name) {
    this.#wantedUntil = now() + IDLE;
    if (!this.store.isOut && this.store.backlog.breaker.isWhollyFailing()) void this.#probe(name);
  }

  /** @param {string} name */
  async #probe(name) {
    const { store } = this;
    store.isOut = true;
    while (!this.isClosed && now() < this.#wantedUntil) {
      // A client that is reconnecting would only queue the request.
      if (!store.isReconnecting() && (await store.request(["EXISTS", name], name).then(() => true, isForbidden))) break;
      await sleep(PROBE_PAUSE_MS, null, { ref: false });
    }
    store.isOut = false;
    store.endPauses([]);
  }
}

module.exports = { Outage };
