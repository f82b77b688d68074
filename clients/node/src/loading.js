// Runs a loader, stores its values, and gives its result to the waiters.
"use strict";
const { AsyncLocalStorage } = require("node:async_hooks");
const { now, within } = require("./waiting.js");

/**
 * @import { Call, Item, Parts } from "./cache.js"
 * @import { Crowd } from "./crowd.js"
 */

/** @type {AsyncLocalStorage<Load[]>} */
const context = new AsyncLocalStorage();
let runningLoads = 0;

/** The running loads on whose behalf this code runs. */
const outerLoads = () => context.getStore()?.filter((load) => !load.isDone) ?? [];

/** Whether an error comes from the abort signal of one caller. @param {any} error */
const isCancellation = (error) => [error, error?.cause].some((it) => /abort|cancel|^TimeoutError/i.test(`${it?.name} ${it?.code} ${it?.message}`));

/** One call of a loader. */
class Load {
  isDone = false;
  /** @type {Load[]} */
  #outer = outerLoads();
  #sharesError;

  /** @param {Parts} parts @param {Call} call @param {(Item & {crowd: Crowd})[]} items @param {boolean} hasPermit */
  constructor(parts, call, items, hasPermit) {
    this.parts = parts;
    this.call = call;
    this.items = items.map((item) => ({ ...item, began: Infinity }));
    this.names = new Set(items.map(({ name }) => name));
    this.hasPermit = hasPermit;
    this.waited = now() - call.began;
    this.#sharesError = !call.isBatch && !hasPermit;
    for (const item of this.items) item.crowd.loads.push(item);
  }

  /** Returns the loaded entries, or the cached ones if a refresh fails. @returns {Promise<Item[]>} */
  async values() {
    try {
      return await within(this.#run(), this.call.deadline - now());
    } catch (error) {
      // A load that outlives its caller may fail only because that caller's connections are closed.
      this.#sharesError = false;
      if (this.items.some(({ entry }) => entry.state !== "hit")) throw error;
      this.parts.store.warn("A refresh failed, so the cached value is served", error);
      return this.items;
    }
  }

  async #run() {
    const { store, fallbackLoads } = this.parts;
    const renewal = store.renew(this.items);
    runningLoads++;
    try {
      // A nested load takes no permit, because the outer loads might hold them all.
      if (this.items.some(({ entry }) => entry.state === "down" && !entry.isFull) && ![this, ...this.#outer].some((load) => load.hasPermit)) {
        await fallbackLoads.acquire(this.call.deadline);
        this.hasPermit = true;
      }
      return await this.#loadAndStore();
    } catch (error) {
      store.count("loadErrors");
      // The waiters must have the error before the release lets one of them take the lease.
      const [{ crowd, began }] = this.items;
      if (this.#sharesError && began < Infinity && !isCancellation(error)) crowd.failure = { error, validAt: began };
      await this.#release();
      throw error;
    } finally {
      clearInterval(renewal);
      this.#finish();
    }
  }

  #release() {
    return Promise.all(this.items.map(({ name, entry }) => this.parts.store.release(name, entry)));
  }

  #finish() {
    this.isDone = true;
    for (const item of this.items) {
      const { crowd } = item;
      crowd.loads = crowd.loads.filter((load) => load !== item);
      crowd.changedAt = now();
      crowd.wake();
      crowd.dismissIfEmpty();
    }
    if (this.hasPermit) this.parts.fallbackLoads.release();
    // Before Node 24, an enabled storage slows down every promise of the process.
    if (!--runningLoads) context.disable();
  }

  async #loadAndStore() {
    const { call, items, parts } = this;
    const { store } = parts;
    store.count("loads");
    if (items.some(({ entry }) => entry.lease || entry.state === "busy" || entry.state === "down")) store.count("fallbacks");
    const validAt = now();
    for (const item of items) item.began = validAt;
    const tags = [...call.tags];
    const keys = items.map(({ key }) => key);
    // Awaiting within the context extends it to query builders, which start their work in `then`.
    const load = async () => await call.loader(call.isBatch ? keys : keys[0], { addTags: (...more) => void tags.push(...more) });
    const result = await context.run([this, ...this.#outer], load);
    const byName = call.isBatch && new Map([...result].map(([key, value]) => [parts.name(key), value]));
    const scoped = parts.scoped(tags);
    const isCacheable = store.acceptsTags(scoped);
    if (!isCacheable) await this.#release();
    const stores = items.map(async ({ key, name, crowd, entry: { state, token, lease } }) => {
      const data = store.encode(byName ? byName.get(name) : result);
      /** @type {Item["entry"]} */
      const entry = { state: "hit", validAt, data, token, lease, value: store.decode(data) };
      // A miss has no token only on a server without leases.
      if (isCacheable && (token || state === "miss")) await store.write(name, entry, call, scoped);
      if (isCacheable) parts.local?.put(name, entry);
      crowd.observe(entry);
      return { key, name, entry };
    });
    return Promise.all(stores);
  }
}

module.exports = { Load, outerLoads };
