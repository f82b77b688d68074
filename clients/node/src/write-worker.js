// Gives the writes of a queue to the database.
//
// A failed batch is split in two, until each bad row is alone. Such a row is then tried by itself, with growing pauses, and holds up no other.
"use strict";
const { randomUUID } = require("node:crypto");
const { setTimeout: sleep } = require("node:timers/promises");
const { CacheError } = require("./errors.js");
const { millis, now } = require("./waiting.js");
const { START, Undecodable } = require("./write-queue.js");

/**
 * @import { Row, WriteQueue } from "./write-queue.js"
 * @typedef {{save: (changes: any[]) => unknown, refused: (error: any) => unknown, batchSize: number, interval: number}} Plan
 */

const PAUSE_MIN = 0.05;
const PAUSE_MAX = 1;
const ROW_PAUSE_MAX = 10;
/** Finding one bad row takes fewer failures in a row than this, so the database is taken to be down after them. */
const FAILURES_OF_SEARCH = 12;
const ERROR_LENGTH_MAX = 1000;

/** One run of a worker. Of all workers of a queue, only the one with its lease saves. */
class Worker {
  #id = randomUUID();
  #heldUntil = -Infinity;
  #failures = 0;
  /** The rows that have failed alone. @type {Map<string, {due: number, pause: number}>} */
  #retries = new Map();

  /** @param {import("./cache.js").Inside} cache @param {WriteQueue} queue @param {Plan} plan @param {AbortSignal | undefined} signal */
  constructor(cache, queue, plan, signal, deadline = Infinity) {
    this.cache = cache;
    this.queue = queue;
    this.plan = plan;
    this.signal = signal;
    this.deadline = deadline;
    this.lease = cache.parts.settings.lease;
  }

  #goesOn() {
    return !this.signal?.aborted && !this.cache.isClosed() && now() < this.deadline;
  }

  /** @param {number} seconds */
  #pause(seconds) {
    return sleep(millis(seconds), null, { signal: this.signal }).catch(() => {});
  }

  /** Returns whether the queue was found empty. @param {boolean} untilEmpty */
  async run(untilEmpty) {
    try {
      for (; this.#goesOn(); await this.#pause(this.plan.interval)) {
        try {
          // A client that is reconnecting would only queue the requests.
          if (this.queue.store.isReconnecting()) continue;
          await this.#makePass();
          if (untilEmpty && !(await this.queue.stats()).pending) return true;
        } catch (error) {
          if (!(error instanceof CacheError)) throw error;
          this.queue.store.warn("The write-behind worker waits for the cache", error);
        }
      }
      return false;
    } finally {
      if (now() < this.#heldUntil) await this.#take(0).catch(() => {});
    }
  }

  /** @param {number} seconds */
  async #take(seconds, after = START, count = 0) {
    const sent = now();
    const page = await this.queue.take(this.#id, seconds, after, count);
    this.#heldUntil = page ? sent + seconds : -Infinity;
    return page ?? [];
  }

  /** Goes through the queue once, oldest first. */
  async #makePass() {
    const seen = new Set();
    for (let after = START; this.#goesOn(); ) {
      const page = await this.#take(this.lease, after, this.plan.batchSize);
      const due = page.filter(({ id }) => (this.#retries.get(id)?.due ?? Infinity) <= now()).map((row) => [row]);
      const batches = [page.filter(({ id }) => !this.#retries.has(id)), ...due];
      // After a pause of this process, another worker may have saved newer writes of these keys.
      for (let batch; this.#goesOn() && now() < this.#heldUntil && (batch = batches.shift()); ) {
        if (batch.length && !(await this.#attempt(batch))) batches.unshift(batch.slice(0, batch.length >> 1), batch.slice(batch.length >> 1));
      }
      for (const { id } of page) if (this.#retries.has(id)) seen.add(id);
      if (batches.length || page.length < this.plan.batchSize) break;
      after = page[page.length - 1].id;
    }
    this.#retries = new Map([...this.#retries].filter(([id]) => seen.has(id)));
  }

  /** Returns false if the batch must be split. @param {Row[]} batch */
  async #attempt(batch) {
    const { store, prefix } = this.queue;
    const failure = await this.#save(batch);
    if (!failure || failure.error instanceof Undecodable || this.plan.refused(failure.error)) {
      this.#failures = 0;
      if (failure && batch.length > 1) return false;
      // A reader that finds no pending write must find no older entry either. The deletion also reaches other regions.
      const names = batch.map(({ text }) => prefix + text);
      await store.delete(names).catch((cause) => Promise.reject(new CacheError(`saved keys were not invalidated: ${cause}`, { cause }))).finally(() => this.cache.forget(names));
      await this.queue.settle(batch, failure ? `${failure.error}`.slice(0, ERROR_LENGTH_MAX) || "refused" : "");
      if (failure) store.warn("A write was refused, and is now a dead letter", failure.error);
      return true;
    }
    store.warn("Queued writes were not saved, and are tried again", failure.error);
    const earlier = this.#retries.get(batch[0].id);
    if (batch.length === 1) {
      const pause = earlier ? Math.min(2 * earlier.pause, ROW_PAUSE_MAX) : PAUSE_MIN;
      this.#retries.set(batch[0].id, { due: now() + pause, pause });
    }
    if (!earlier && ++this.#failures > FAILURES_OF_SEARCH) await this.#pause(Math.min(PAUSE_MIN * (this.#failures - FAILURES_OF_SEARCH), PAUSE_MAX));
    return batch.length === 1;
  }

  /** @param {Row[]} batch @returns {Promise<{error: unknown} | undefined>} */
  async #save(batch) {
    if (now() > this.#heldUntil - this.lease / 2) {
      await this.#take(this.lease);
      if (now() >= this.#heldUntil) throw new CacheError("another worker has taken over");
    }
    const end = now() + this.cache.parts.settings.maxLoadTime;
    const renewal = setInterval(() => now() < end && this.#take(this.lease).catch(() => {}), millis(this.lease / 4)).unref();
    try {
      await this.plan.save(batch.map((row) => this.queue.change(row)));
      return undefined;
    } catch (error) {
      return { error };
    } finally {
      clearInterval(renewal);
    }
  }
}

module.exports = { Worker };
