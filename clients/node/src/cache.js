// Shares requests and loads among the callers in one process.
//
// A caller may join a request that began before an invalidation, even one by another process. It therefore accepts the result
// only if its `validAt` is later than the start of its own call. Otherwise it shares the next request, which is new enough.
import { AsyncLocalStorage } from "node:async_hooks";
import { setTimeout as sleep } from "node:timers/promises";
import { driverFor } from "./driver.js";
import { CacheError, CacheTimeout } from "./errors.js";
import { Local } from "./local.js";
import { settingsFor } from "./settings.js";
import { Store, TAGS_MAX } from "./store.js";
import { Semaphore, now, within } from "./waiting.js";

/**
 * @import { Cache as Api, Client, Key, Loader, Options, Policy } from "./index.js"
 * @import { Entry } from "./store.js"
 */
/**
 * @typedef {Required<Policy> & {loader: Loader<any, any>, isBatch: boolean, began: number, deadline: number}} Call
 * @typedef {{key: Key, name: string, entry: Entry}} Item
 * @typedef {{entry?: Entry, error?: unknown}} Outcome With neither, a waiter takes over.
 * @typedef {{outcome?: Promise<Outcome>, resolve?: (outcome: Outcome) => void}} Flight A shared request.
 */

const POLL_MS = 20;
const hasPermit = new AsyncLocalStorage();

/** @implements {Api} */
export class Cache {
  /** @type {Map<string, Flight>} */
  #flights = new Map();
  #store;
  #prefix;
  #scope;
  #timeout;
  #fallbackLoads;
  #local;

  /** @param {Client} client @param {string} name @param {Options} options */
  constructor(client, name, options = {}) {
    const driver = driverFor(client);
    const settings = settingsFor(name, options);
    this.#store = new Store(driver, settings);
    this.#prefix = `${driver.prefix}${name}:`;
    this.#scope = driver.prefix + settings.tagScope;
    this.#timeout = settings.timeout;
    this.#fallbackLoads = new Semaphore(settings.maxFallbackLoads);
    this.#local = settings.localTtl ? new Local(settings.localTtl, settings.localSize) : undefined;
  }

  /** @param {Key} key @param {Call["loader"]} loader @param {Policy} policy */
  async getOrLoad(key, loader, policy) {
    const call = this.#call(loader, policy, false);
    const name = this.#name(key);
    const kept = this.#local?.get(name, call.ttl);
    if (kept) return this.#store.decode(kept.data);
    for (let running; (running = this.#flights.get(name)); ) {
      const shared = await this.#join(name, running, call);
      if (shared && shared.validAt > call.began) return this.#store.decode(shared.data);
    }

    /** @type {Flight} */
    const flight = {};
    this.#flights.set(name, flight);
    let entry;
    try {
      while ((entry = await this.#store.read(name, call.tags.length > 0)).state === "busy") await pause(call);
    } catch (error) {
      this.#land(name, flight, {});
      throw error;
    }
    if (entry.state === "hit") {
      this.#local?.put(name, entry);
      this.#land(name, flight, { entry });
      if (entry.token) [{ entry }] = await this.#loadOrStale([{ key, name, entry }], call);
      return entry.value;
    }
    // Without its lease the value will be refused, so the waiters ask the server again.
    const loading = this.#load([{ key, name, entry }], call, () => this.#land(name, flight, {}));
    loading.then(
      ([loaded]) => this.#land(name, flight, loaded),
      (error) => this.#land(name, flight, { error }),
    );
    const [loaded] = await within(loading, call.deadline - now()).finally(() => this.#detach(name, flight));
    return loaded.entry.value;
  }

  /** @param {readonly any[]} keys @param {Call["loader"]} loader @param {Policy} policy */
  async getManyOrLoad(keys, loader, policy) {
    const call = this.#call(loader, policy, true);
    const byName = new Map(keys.map((key) => [this.#name(key), key]));
    const values = new Map();
    for (const name of byName.keys()) {
      const kept = this.#local?.get(name, call.ttl);
      if (kept) values.set(name, this.#store.decode(kept.data));
    }
    while (values.size < byName.size) {
      const missing = [...byName].filter(([name]) => !values.has(name));
      const items = await Promise.all(missing.map(async ([name, key]) => ({ key, name, entry: await this.#store.read(name, call.tags.length > 0) })));
      // Loading before waiting keeps two overlapping batches from waiting for each other.
      const own = items.filter(({ entry }) => entry.token || entry.state === "miss" || entry.state === "down");
      const loaded = own.length ? await this.#loadOrStale(own, call) : [];
      for (const { name, entry } of [...items, ...loaded]) {
        if (entry.state !== "hit") continue;
        values.set(name, entry.value);
        this.#local?.put(name, entry);
      }
      if (values.size < byName.size && !own.length) await pause(call);
    }
    return new Map(keys.map((key) => [key, values.get(this.#name(key))]));
  }

  /** @template {unknown[]} A @param {(...args: A) => unknown} fn @param {(...args: A) => Policy & {key: Key}} describe */
  cached(fn, describe) {
    return async (/** @type {A} */ ...args) => {
      const { key, ...policy } = describe(...args);
      return this.getOrLoad(key, () => fn(...args), policy);
    };
  }

  /** @param {Key[]} keys */
  async invalidate(...keys) {
    const names = keys.map((key) => this.#name(key));
    await this.#invalidating(this.#store.delete(names), names);
  }

  /** @param {string[]} tags */
  async invalidateTags(...tags) {
    const stamps = tags.map((tag) => `${this.#scope}\0tag:${tag}`);
    await this.#invalidating(this.#store.deleteTagged(this.#scoped(tags), stamps));
  }

  /** @param {string} pattern */
  async invalidateMatching(pattern) {
    if (typeof pattern !== "string") throw new TypeError("the pattern must be a string");
    await this.#invalidating(this.#store.deleteMatching(this.#prefix.replace(/[*?[\]\\]/g, "\\$&") + pattern));
  }

  /** @param {Promise<void>} work @param {string[]} [names] */
  async #invalidating(work, names) {
    try {
      await within(work, this.#timeout);
    } catch (cause) {
      if (cause instanceof CacheError && !(cause instanceof CacheTimeout)) throw cause;
      throw new CacheError(`the invalidation failed and must be repeated: ${cause}`, { cause });
    } finally {
      for (const name of names ?? this.#flights.keys()) this.#flights.delete(name);
      this.#local?.forget(names);
    }
  }

  /** @param {Key} key */
  #name(key) {
    if (typeof key !== "string" && typeof key !== "number") throw new TypeError("a key must be a string or a number");
    return this.#prefix + key;
  }

  /** @param {string[]} tags */
  #scoped(tags) {
    if (tags.some((tag) => typeof tag !== "string")) throw new TypeError("a tag must be a string");
    const names = [...new Set(tags)].map((tag) => `${this.#scope}:${tag}`);
    if (names.some((name) => Buffer.byteLength(name) > 255)) throw new RangeError("a tag with its scope may have at most 255 bytes");
    return names;
  }

  /** @param {Call["loader"]} loader @param {Policy} policy @param {boolean} isBatch @returns {Call} */
  #call(loader, policy, isBatch) {
    for (const option in policy) {
      if (option !== "ttl" && option !== "stale" && option !== "tags") throw new TypeError(`unknown option '${option}'`);
    }
    const { ttl, stale = ttl / 2, tags = [] } = policy;
    if (!(ttl > 0 && stale >= 0 && Number.isFinite(ttl + stale))) throw new RangeError("ttl must be a number above 0, and stale at least 0");
    if (!Array.isArray(tags)) throw new TypeError("tags must be an array of strings");
    const began = now();
    return { loader, ttl, stale, tags, isBatch, began, deadline: began + this.#timeout };
  }

  /** @param {string} name @param {Flight} flight @param {Call} call */
  async #join(name, flight, call) {
    flight.outcome ??= new Promise((resolve) => (flight.resolve = resolve));
    try {
      const outcome = await within(flight.outcome, call.deadline - now());
      if ("error" in outcome) throw outcome.error;
      return outcome.entry;
    } finally {
      // A loader that never returns must not block its key for ever.
      this.#detach(name, flight);
    }
  }

  /** @param {string} name @param {Flight} flight */
  #detach(name, flight) {
    if (this.#flights.get(name) === flight) this.#flights.delete(name);
  }

  /** @param {string} name @param {Flight} flight @param {Outcome} outcome */
  #land(name, flight, outcome) {
    this.#detach(name, flight);
    flight.resolve?.(outcome);
  }

  /** @param {Item[]} items @param {Call} call */
  async #loadOrStale(items, call) {
    try {
      return await within(this.#load(items, call), call.deadline - now());
    } catch (error) {
      if (items.some(({ entry }) => entry.state !== "hit")) throw error;
      this.#store.warn("A refresh failed, so the cached value is served", error);
      return items;
    }
  }

  /** @param {Item[]} items @param {Call} call @returns {Promise<Item[]>} */
  async #load(items, call, onLeaseEnd = () => {}) {
    const renewal = this.#store.renew(items, onLeaseEnd);
    try {
      // A nested load takes no permit, because the outer loads might hold them all.
      if (items.every(({ entry }) => entry.state !== "down") || hasPermit.getStore()) return await this.#loadAndStore(items, call);
      await this.#fallbackLoads.acquire(call.deadline);
      return await hasPermit.run(true, () => this.#loadAndStore(items, call)).finally(() => this.#fallbackLoads.release());
    } catch (error) {
      await Promise.all(items.map(({ name, entry }) => this.#store.release(name, entry.token)));
      throw error;
    } finally {
      clearInterval(renewal);
    }
  }

  /** @param {Item[]} items @param {Call} call @returns {Promise<Item[]>} */
  async #loadAndStore(items, call) {
    const validAt = now();
    const tags = [...call.tags];
    const keys = items.map(({ key }) => key);
    const result = await call.loader(call.isBatch ? keys : keys[0], { addTags: (...more) => void tags.push(...more) });
    const byName = call.isBatch && new Map([...result].map(([key, value]) => [this.#name(key), value]));
    const scoped = this.#scoped(tags);
    if (scoped.length > TAGS_MAX) throw new RangeError(`an entry may have at most ${TAGS_MAX} tags`);
    const stores = items.map(async ({ key, name, entry: { state, token } }) => {
      const data = this.#store.encode(byName ? byName.get(name) : result);
      /** @type {Entry} */
      const entry = { state: "hit", validAt, data, token, value: this.#store.decode(data) };
      if (state !== "down") await this.#store.write(name, entry, call, scoped);
      this.#local?.put(name, entry);
      return { key, name, entry };
    });
    return Promise.all(stores);
  }
}

/** @param {Call} call */
async function pause(call) {
  if (now() >= call.deadline) throw new CacheTimeout();
  await sleep(POLL_MS);
}
