// The public class for write-behind, which index.d.ts describes.
"use strict";
const { insides } = require("./cache.js");
const { CacheError, CacheTimeout } = require("./errors.js");
const { checkLifetime } = require("./lifetime.js");
const { now } = require("./waiting.js");
const { WriteQueue } = require("./write-queue.js");
const { Worker } = require("./write-worker.js");

/** @import { Cache, DeadLetter, Key, QueueOptions, WriteBehind as Api } from "./index.js" */

/** @implements {Api} */
class WriteBehind {
  #inside;
  #queue;
  #plan;
  #lifetime;
  #maxPending;
  #isSole;
  #stopper = new AbortController();

  /** @param {Cache} cache @param {(changes: any[]) => unknown} save @param {QueueOptions} options */
  constructor(cache, save, { ttl, stale, refused = () => false, batchSize = 500, interval = 0.1, maxPending = 100_000, severalRegions = false, ...others } = {}) {
    const [inside, [unknown]] = [insides.get(cache), Object.keys(others)];
    if (!inside || typeof save !== "function" || typeof refused !== "function") throw new TypeError("WriteBehind needs a Cache, and functions for save and refused");
    if (unknown) throw new TypeError(`unknown option '${unknown}'`);
    if (!(Number.isInteger(batchSize) && batchSize >= 1 && maxPending >= 1 && interval > 0)) throw new RangeError("batchSize and maxPending must be at least 1, and interval above 0");
    this.#lifetime = { ttl, stale };
    checkLifetime({ ttl: ttl ?? 1, stale });
    this.#inside = inside;
    this.#queue = new WriteQueue(inside.parts.store, inside.prefix);
    this.#plan = { save, refused, batchSize, interval };
    this.#maxPending = Math.min(maxPending, Number.MAX_SAFE_INTEGER);
    this.#isSole = !severalRegions;
    inside.parts.pending = (names) => this.#queue.find(names);
  }

  /** @param {Key} key @param {unknown} value @param {{tags?: readonly string[]}} options */
  async write(key, value, { tags } = {}) {
    const { store } = this.#queue;
    const data = store.encode(value);
    let isQueued = false;
    const append = async () => {
      await this.#queue.append(key, data, this.#maxPending, this.#isSole);
      isQueued = true;
      return store.decode(data);
    };
    await this.#inside.writeThrough(key, append, { ...this.#lifetime, tags }).catch((error) => {
      // The write is safe, and a failed invalidation is repeated.
      if (!isQueued || !(error instanceof CacheError)) throw error;
      store.warn("A queued write was not cached", error);
    });
  }

  async run() {
    await new Worker(this.#inside, this.#queue, this.#plan, this.#stopper.signal).run(false);
  }

  stop() {
    this.#stopper.abort();
  }

  async flush(timeout = 30) {
    if (this.#inside.isClosed()) throw new CacheError("the cache is closed");
    if (await new Worker(this.#inside, this.#queue, this.#plan, undefined, now() + timeout).run(true)) return;
    throw new CacheTimeout("the write-behind queue has not become empty in time: the warnings have the errors of the database or the cache");
  }

  stats() {
    return this.#queue.stats();
  }

  deadLetters(count = 100) {
    return this.#queue.deadLetters(count);
  }

  /** @param {DeadLetter[]} letters */
  discard(...letters) {
    return this.#queue.discard(letters);
  }
}

module.exports = { WriteBehind };
