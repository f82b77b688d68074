// Serves hits and invalidations, and shares requests among the callers in one process.
//
// A caller may join a request that began before an invalidation, even one by another process. It therefore accepts the result
// only if its `validAt` is later than the start of its own call. Otherwise it shares the next request, which is new enough.
"use strict";
const { driverFor } = require("./driver.js");
const { CacheError, CacheTimeout, TagsUnsupported } = require("./errors.js");
const { outerLoads } = require("./loading.js");
const { Local } = require("./local.js");
const { Miss } = require("./miss.js");
const { settingsFor } = require("./settings.js");
const { SharedKey, Store, empty, ownsLease } = require("./store.js");
const { Semaphore, now, unlessAborted, within } = require("./waiting.js");

/**
 * @import { Cache as Api, Client, Key, Loader, Options, Policy } from "./index.js"
 * @import { Entry } from "./store.js"
 */
/**
 * @typedef {Required<Omit<Policy, "signal">> & {signal?: AbortSignal, loader: Loader<any, any>, isBatch: boolean, began: number, deadline: number}} Call
 * @typedef {{key: Key, name: string, entry: Entry}} Item
 */
/**
 * @typedef {object} Parts What the misses and loads of a cache work with.
 * @property {Store} store
 * @property {import("./settings.js").Settings} settings
 * @property {Map<string, import("./crowd.js").Crowd>} crowds
 * @property {Semaphore} fallbackLoads
 * @property {Local | undefined} local
 * @property {(key: Key) => string} name
 * @property {(tags: string[]) => string[]} scoped
 */

const REFRESH_CHECKS_MAX = 1000;

/** @implements {Api} */
class Cache {
  /** The shared requests. @type {Map<string, Promise<Entry>>} */
  #flights = new Map();
  /** When the refresh of a stale key is next examined. @type {Map<string, number>} */
  #refreshChecks = new Map();
  /** @type {Parts} */
  #parts;
  #store;
  #prefix;
  #scope;
  #timeout;
  #local;

  /** @param {Client} client @param {string} name @param {Options} options */
  constructor(client, name, options = {}) {
    const driver = driverFor(client);
    const settings = settingsFor(name, options);
    this.#store = new Store(driver, settings);
    this.#prefix = `${driver.prefix}${name}:`;
    this.#scope = driver.prefix + settings.tagScope;
    this.#timeout = settings.timeout;
    this.#local = settings.localTtl ? new Local(driver, this.#store, this.#prefix, settings) : undefined;
    this.#parts = {
      store: this.#store,
      settings,
      crowds: new Map(),
      fallbackLoads: new Semaphore(settings.maxFallbackLoads),
      local: this.#local,
      name: (key) => this.#name(key),
      scoped: (tags) => this.#scoped(tags),
    };
  }

  /** @param {Key} key @param {Call["loader"]} loader @param {Policy} policy */
  getOrLoad(key, loader, policy) {
    return unlessAborted(this.#getOrLoad(key, loader, policy), policy?.signal);
  }

  /** @param {readonly any[]} keys @param {Call["loader"]} loader @param {Policy} policy */
  getManyOrLoad(keys, loader, policy) {
    return unlessAborted(this.#getManyOrLoad(keys, loader, policy), policy?.signal);
  }

  /** @param {Key} key @param {Call["loader"]} loader @param {Policy} policy */
  async #getOrLoad(key, loader, policy) {
    const call = this.#call(loader, policy, false);
    const name = this.#name(key);
    if (this.#local?.needsTurn()) await this.#local.takeTurn();
    const kept = this.#kept(name, call.ttl);
    if (kept) return this.#hit(this.#store.decode(kept.data));
    for (let running; (running = this.#flights.get(name)); ) {
      const shared = await running.catch(() => undefined);
      if (shared && shared.state !== "hit") return this.#miss({ key, name, entry: shared.token ? empty("busy") : shared }, call);
      if (shared && shared.validAt > call.began) return this.#hit(this.#store.decode(shared.data));
    }

    const flight = this.#store.read(name, call.tags.length > 0);
    this.#flights.set(name, flight);
    let entry;
    try {
      entry = await flight;
    } finally {
      if (this.#flights.get(name) === flight) this.#flights.delete(name);
    }
    if (entry.isStale) entry = await this.#checkRefresh(name, entry);
    if (entry.state !== "hit" || entry.token) return this.#miss({ key, name, entry }, call);
    this.#local?.put(name, entry);
    return this.#hit(entry.value);
  }

  /** @param {readonly any[]} keys @param {Call["loader"]} loader @param {Policy} policy */
  async #getManyOrLoad(keys, loader, policy) {
    const call = this.#call(loader, policy, true);
    const byName = new Map(keys.map((key) => [this.#name(key), key]));
    const values = new Map();
    if (this.#local?.needsTurn()) await this.#local.takeTurn();
    for (const name of byName.keys()) {
      const kept = this.#kept(name, call.ttl);
      if (kept) values.set(name, this.#hit(this.#store.decode(kept.data)));
    }
    const names = [...byName.keys()].filter((name) => !values.has(name));
    let entries = await this.#store.readAll(names, call.tags.length > 0);
    if (entries.some((it) => it.isStale)) entries = await Promise.all(entries.map((it, at) => this.#checkRefresh(names[at], it)));
    const unserved = [];
    for (const [at, name] of names.entries()) {
      const entry = entries[at];
      if (entry.state !== "hit" || entry.token) {
        unserved.push({ key: byName.get(name), name, entry });
        continue;
      }
      values.set(name, this.#hit(entry.value));
      this.#local?.put(name, entry);
    }
    if (unserved.length) for (const [name, value] of await new Miss(this.#parts, call).values(unserved)) values.set(name, value);
    return new Map(keys.map((key) => [key, values.get(this.#name(key))]));
  }

  /** @param {Key} key */
  async get(key) {
    const name = this.#name(key);
    if (this.#local?.needsTurn()) await this.#local.takeTurn();
    const kept = this.#kept(name, Infinity);
    if (kept) return this.#hit(this.#store.decode(kept.data));
    const entry = await this.#store.peek(name, false);
    // No refresh would follow, so a stale value counts as missing.
    if (entry.state !== "hit" || entry.isStale) return void this.#store.count("misses");
    this.#local?.put(name, entry);
    return this.#hit(entry.value);
  }

  /** @param {Key} key @param {unknown} value @param {Omit<Policy, "signal">} policy */
  async set(key, value, policy) {
    if ("signal" in policy) throw new TypeError("unknown option 'signal'");
    const [name, call] = [this.#name(key), this.#call(() => value, policy, false)];
    const tags = this.#scoped([...call.tags]);
    /** An error of the value or its tags, which repeating cannot fix. @type {unknown} */
    let refusal;
    const store = async () => {
      const data = this.#store.encode(value);
      if (!this.#store.acceptsTags(tags)) return false;
      return this.#store.put(name, data, call, tags).then(() => true, (error) => {
        if (error instanceof TagsUnsupported || error instanceof SharedKey) throw error;
        return this.#store.warn("A value was not stored", error);
      });
    };
    // The old value must go even if the new one cannot be stored.
    const work = store().catch((error) => void (refusal = error)).then((isStored) => (isStored ? undefined : this.#store.delete([name])));
    await this.#invalidating(work, [name]);
    if (refusal) throw refusal;
  }

  /** @param {(...args: any) => unknown} fn @param {(...args: any) => Policy & {key: Key}} describe */
  cached(fn, describe) {
    const cache = this;
    return /** @this {unknown} @param {unknown[]} args */ async function (...args) {
      const { key, ...policy } = describe.apply(this, args);
      return cache.getOrLoad(key, () => fn.apply(this, args), policy);
    };
  }

  stats() {
    return { ...this.#store.counts };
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
      for (const name of names ?? []) this.#parts.crowds.delete(name);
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
      if (option !== "ttl" && option !== "stale" && option !== "tags" && option !== "signal") throw new TypeError(`unknown option '${option}'`);
    }
    const { ttl, stale = ttl / 2, tags = [], signal } = policy;
    signal?.throwIfAborted();
    if (!(ttl > 0 && stale >= 0 && Number.isFinite(ttl + stale))) throw new RangeError("ttl must be a number above 0, and stale at least 0");
    if (!Array.isArray(tags)) throw new TypeError("tags must be an array of strings");
    const began = now();
    return { loader, ttl, stale, tags, signal, isBatch, began, deadline: began + this.#timeout };
  }

  /** @param {string} name @param {number} ttl */
  #kept(name, ttl) {
    // A notice may still be on its way, and a loader would store what it builds from the old copy for a whole TTL.
    return this.#local && !outerLoads().length ? this.#local.get(name, ttl) : undefined;
  }

  /** @param {any} value */
  #hit(value) {
    this.#store.count("hits");
    return value;
  }

  /** @param {Item} item @param {Call} call */
  async #miss(item, call) {
    return (await new Miss(this.#parts, call).values([item])).get(item.name);
  }

  /** Gets a token if the refresh of a stale entry is overdue, so that a hung one does not keep it stale. @param {string} name @param {Entry} entry */
  async #checkRefresh(name, entry) {
    const { crowds, settings: { maxWait } } = this.#parts;
    if (!entry.isStale || entry.token || maxWait === Infinity) return entry;
    if (now() < (this.#refreshChecks.get(name) ?? 0) || crowds.get(name)?.loads.some((load) => load.entry.lease)) return entry;
    if (this.#refreshChecks.size >= REFRESH_CHECKS_MAX) this.#refreshChecks.clear();
    this.#refreshChecks.set(name, now() + maxWait / 4);
    const again = await this.#store.read(name, false, true);
    return ownsLease(again) || (again.state === "hit" && again.lease && now() >= again.lease.began + maxWait) ? again : entry;
  }
}

module.exports = { Cache };
