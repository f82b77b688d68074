// Serves hits and invalidations, and shares requests among the callers in one process.
//
// A caller may join a request that began before an invalidation, even one by another process. It therefore accepts the result
// only if its `validAt` is later than the start of its own call. Otherwise it shares the next request, which is new enough.
"use strict";
const { backlogOf } = require("./backlog.js");
const { driverFor } = require("./driver.js");
const { CacheError, CacheTimeout, TagsUnsupported } = require("./errors.js");
const { Keys } = require("./functions.js");
const { checkLifetime, timesOf } = require("./lifetime.js");
const { accepts, handTags, handed, outerLoads } = require("./loading.js");
const { Local, noteInvalidated } = require("./local.js");
const { Miss } = require("./miss.js");
const { Refreshes } = require("./refreshes.js");
const { settingsFor } = require("./settings.js");
const { SharedKey, Store, empty, ownsLease, refuseShared, scopedTags } = require("./store.js");
const { Semaphore, now, unlessAborted, within } = require("./waiting.js");

/**
 * @import { Cache as Api, Client, Key, Loader, Options, Policy } from "./index.js"
 * @import { Entry, Outcome } from "./store.js"
 */
/**
 * @typedef {Policy & {tags: readonly string[], loader: Loader<any, any>, isBatch: boolean, isWarming: boolean, outcomes?: Map<string, Outcome>, began: number, deadline: number}} Call
 * @typedef {{key: Key, name: string, entry: Entry}} Item
 */
/**
 * @typedef {object} Parts What the misses and loads of a cache work with.
 * @property {Store} store
 * @property {import("./settings.js").Settings} settings
 * @property {Map<string, import("./crowd.js").Crowd>} crowds
 * @property {Semaphore} fallbackLoads
 * @property {Local | undefined} local
 * @property {Refreshes} refreshes
 * @property {(key: Key) => string} name
 * @property {(tags: string[]) => string[]} scoped
 */

const REFRESH_CHECKS_MAX = 1000;
const LONE_SURROGATE = /\p{Surrogate}/u;
const UNWARMED = "the cache cannot be warmed: it is unavailable or full, or a failed invalidation is still being repeated";

/** Returns a glob pattern that matches only this text. @param {string} text */
const escaped = (text) => text.replace(/[*?[\]\\]/g, "\\$&");

/** @implements {Api} */
class Cache {
  /** The shared requests. @type {Map<string, Promise<Entry>>} */
  #flights = new Map();
  /** When the refresh of a stale key is next examined. @type {Map<string, number>} */
  #refreshChecks = new Map();
  /** The invalidations that have neither succeeded nor reached the backlog. @type {Set<Promise<void>>} */
  #invalidations = new Set();
  #client;
  /** @type {Parts} */
  #parts;
  #store;
  #prefix;
  #scope;
  #timeout;
  #local;
  /** @type {import("./backlog.js").Member} */
  #member;
  /** @type {Promise<void> | undefined} */
  #closing;

  /** @param {Client} client @param {string} name @param {Options} options */
  constructor(client, name, options = {}) {
    const driver = driverFor(client);
    const settings = settingsFor(name, options);
    this.#client = client;
    this.#store = new Store(driver, settings, backlogOf(client));
    this.#prefix = `${driver.prefix}${name}:`;
    this.#scope = driver.prefix + settings.tagScope;
    this.#timeout = settings.timeout;
    this.#local = settings.localTtl && !driver.isInMemory ? new Local(driver, this.#store, this.#prefix, settings) : undefined;
    this.#parts = {
      store: this.#store,
      settings,
      crowds: new Map(),
      fallbackLoads: new Semaphore(settings.maxFallbackLoads),
      local: this.#local,
      refreshes: new Refreshes(),
      name: (key) => this.#name(key),
      scoped: (tags) => scopedTags(this.#scope, tags),
    };
    this.#member = { store: this.#store, author: { name }, prefix: this.#prefix, scope: this.#scope, everything: `${escaped(this.#prefix)}*`, timeout: settings.timeout };
    this.#store.backlog.join(this.#member);
  }

  /** @param {Key} key @param {Call["loader"]} loader @param {Policy} policy */
  getOrLoad(key, loader, policy) {
    return unlessAborted(this.#getOrLoad(key, loader, policy), policy?.signal);
  }

  /** @param {readonly any[]} keys @param {Call["loader"]} loader @param {Policy} policy */
  getManyOrLoad(keys, loader, policy) {
    const run = async () => this.#getMany(keys, this.#call(loader, policy, true));
    return unlessAborted(run(), policy?.signal);
  }

  /**
   * Each batch is a call with a deadline of its own. Only one runs at a time, which spares the source.
   * @param {Iterable<any> | AsyncIterable<any>} keys @param {Call["loader"]} loader @param {Policy & {batchSize?: number}} options
   */
  async warm(keys, loader, { batchSize = 100, ...policy }) {
    if (typeof keys === "string") throw new TypeError("keys must be an array or another iterable");
    if (!(batchSize >= 1)) throw new RangeError("batchSize must be at least 1");
    /** @type {Key[]} */
    const batch = [];
    let stored = 0;
    const load = async () => {
      let rest = batch.splice(0);
      // An invalidation or a restart of the server ends leases, so refused keys get a second turn.
      for (let turn = 0; turn < 2; turn++) {
        const outcomes = await unlessAborted(this.#warmBatch(rest, this.#call(loader, policy, true)), policy.signal);
        stored += [...outcomes.values()].filter((it) => it === "stored").length;
        rest = rest.filter((key) => outcomes.get(this.#name(key)) === "refused");
        if (!rest.length) break;
      }
    };
    for await (const key of keys) if (batch.push(key) >= batchSize) await load();
    await load();
    return stored;
  }

  /** @param {Key[]} keys @param {Call} call */
  async #warmBatch(keys, call) {
    /** @type {Map<string, Outcome>} */
    const outcomes = new Map();
    await this.#store.backlog.repeat({ ...this.#member, timeout: this.#parts.settings.requestTimeout });
    this.#store.endPauses(keys.map((key) => this.#name(key)));
    await this.#getMany(keys, { ...call, isWarming: true, outcomes });
    if ([...outcomes.values()].includes("failed")) throw new CacheError(UNWARMED);
    return outcomes;
  }

  /** @param {Key} key @param {Call["loader"]} loader @param {Policy} policy */
  async #getOrLoad(key, loader, policy) {
    const call = this.#call(loader, policy, false);
    const name = this.#name(key);
    if (this.#local?.needsTurn()) await this.#local.takeTurn();
    const kept = this.#kept(name, call);
    if (kept) return this.#hit(this.#store.decode(kept.data));
    for (let running; (running = this.#flights.get(name)); ) {
      const shared = await running.catch(() => undefined);
      if (shared && shared.state !== "hit") return this.#miss({ key, name, entry: shared.token ? empty("busy") : shared }, call);
      if (shared && accepts(call, shared)) return this.#hit(this.#store.decode(handed(this.#parts, shared, call).data));
    }

    const flight = this.#store.read(name, call);
    this.#flights.set(name, flight);
    let entry;
    try {
      entry = await flight;
    } finally {
      if (this.#flights.get(name) === flight) this.#flights.delete(name);
    }
    if (entry.isStale) entry = await this.#checkRefresh(name, entry);
    if (entry.token) [{ entry }] = this.#parts.refreshes.takeOver(this.#parts, call, [{ key, name, entry }]);
    if (entry.state !== "hit" || entry.token) return this.#miss({ key, name, entry }, call);
    this.#local?.put(name, entry);
    return this.#hit(handed(this.#parts, entry, call).value);
  }

  /** @param {readonly any[]} keys @param {Call} call */
  async #getMany(keys, call) {
    const byName = new Map(keys.map((key) => [this.#name(key), key]));
    const values = new Map();
    if (this.#local?.needsTurn()) await this.#local.takeTurn();
    for (const name of byName.keys()) {
      const kept = this.#kept(name, call);
      if (kept) values.set(name, this.#hit(this.#store.decode(kept.data)));
    }
    const names = [...byName.keys()].filter((name) => !values.has(name));
    let entries = await this.#store.readAll(names, call);
    if (entries.some((it) => it.isStale)) entries = await Promise.all(entries.map((it, at) => this.#checkRefresh(names[at], it)));
    const items = names.map((name, at) => ({ key: byName.get(name), name, entry: entries[at] }));
    if (call.isWarming && entries.some((it) => it.state === "down")) {
      for (const { name, entry } of items) void this.#store.release(name, entry);
      throw new CacheError(UNWARMED);
    }
    const unserved = [];
    for (const { key, name, entry } of this.#parts.refreshes.takeOver(this.#parts, call, items)) {
      if (entry.state !== "hit" || entry.token) {
        unserved.push({ key, name, entry });
        continue;
      }
      values.set(name, this.#hit(handed(this.#parts, entry, call).value));
      this.#local?.put(name, entry);
    }
    if (unserved.length) for (const [name, value] of await new Miss(this.#parts, call).values(unserved)) values.set(name, value);
    return new Map(keys.map((key) => [key, values.get(this.#name(key))]));
  }

  /** @param {Key} key */
  async get(key) {
    this.#checkOpen();
    const name = this.#name(key);
    if (this.#local?.needsTurn()) await this.#local.takeTurn();
    const kept = this.#kept(name);
    if (kept) return this.#hit(this.#store.decode(kept.data));
    const entry = await this.#store.peek(name, false);
    // No refresh would follow, so a stale value counts as missing.
    if (entry.state !== "hit" || entry.isStale) return void this.#store.count("misses");
    this.#local?.put(name, entry);
    return this.#hit(handed(this.#parts, entry).value);
  }

  /** @param {Key} key @param {unknown} value @param {Omit<Policy, "signal">} policy */
  async set(key, value, policy) {
    if ("signal" in policy) throw new TypeError("unknown option 'signal'");
    const [name, call] = [this.#name(key), this.#call(() => value, policy, false)];
    const tags = scopedTags(this.#scope, [...call.tags]);
    /** An error of the value or its tags, which repeating cannot fix. @type {unknown} */
    let refusal;
    const store = async () => {
      const [data, times] = [this.#store.encode(value), timesOf(call, value)];
      if (!times || !this.#store.acceptsTags(tags)) return false;
      const supersede = this.#store.backlog.superseder(name);
      return this.#store.put(name, data, times, tags).then(supersede, (error) => {
        if (error instanceof TagsUnsupported || error instanceof SharedKey) throw error;
        return this.#store.warn("A value was not stored", error);
      });
    };
    // The old value must go even if the new one cannot be stored.
    const work = store().catch((error) => void (refusal = error)).then((isStored) => (isStored ? undefined : this.#store.delete([name])));
    await this.#invalidating(work, "keys", [name]);
    if (refusal) throw refusal;
  }

  /** @param {(...args: any) => unknown} fn @param {(...args: any) => Policy & {key: Key}} describe @param {{ignore?: readonly (number | "this")[]}} options */
  cached(fn, describe, { ignore = [] } = {}) {
    const [cache, keys] = [this, new Keys(fn, describe, ignore, this.#client, this.#prefix)];
    /** @this {unknown} @param {unknown[]} args */
    async function read(...args) {
      const { key, ...policy } = describe.apply(this, args);
      keys.check(this, args, key);
      const reason = keys.ambiguity(this, args, cache.#name(key).slice(cache.#prefix.length));
      if (reason) {
        cache.#store.warnOnce(keys.name + reason, `Some calls of ${keys.name} are not cached, because ${reason}`);
        handTags(cache.#parts, policy.tags ?? []);
        return (await fn.apply(this, args)) ?? null;
      }
      keys.claim(key);
      return cache.getOrLoad(key, () => fn.apply(this, args), policy);
    }
    /** @this {unknown} @param {unknown[]} args */
    async function invalidate(...args) {
      // In `read.invalidate()`, the function itself must not stand in for the object whose key is meant.
      await cache.invalidate(describe.apply(this === read ? undefined : this, args).key);
    }
    return Object.assign(read, { invalidate });
  }

  stats() {
    return { ...this.#store.counts };
  }

  /** @param {Key[]} keys */
  async invalidate(...keys) {
    this.#checkOpen();
    const names = keys.map((key) => this.#name(key));
    await this.#invalidating(this.#store.delete(names), "keys", names);
  }

  /** @param {string[]} tags */
  async invalidateTags(...tags) {
    this.#checkOpen();
    // A tag that is invalid must not reach the backlog.
    scopedTags(this.#scope, tags);
    await this.#invalidating(this.#store.deleteTagged(this.#scope, tags), "tags", tags);
  }

  /** @param {string} pattern */
  async invalidateMatching(pattern) {
    this.#checkOpen();
    if (typeof pattern !== "string") throw new TypeError("the pattern must be a string");
    const whole = escaped(this.#prefix) + pattern;
    await this.#invalidating(this.#store.deleteMatching(whole), "patterns", [whole]);
  }

  close() {
    return (this.#closing ??= this.#close());
  }

  async #close() {
    const { refreshes, settings, store: { backlog } } = this.#parts;
    this.#local?.close();
    await refreshes.finish(Math.min(settings.maxWait, settings.timeout));
    await Promise.allSettled(this.#invalidations);
    if (!(await backlog.leave(this.#member))) return;
    const fate = backlog.isStopped ? "their entries stay until their TTLs end" : "they are repeated only while another cache of its client is open";
    throw new CacheError(`the cache is closed, but some of its invalidations have not succeeded: ${fate}`);
  }

  #checkOpen() {
    if (this.#closing) throw new CacheError("the cache is closed");
  }

  /** @param {Promise<void>} work @param {import("./backlog.js").Kind} kind @param {string[]} items */
  async #invalidating(work, kind, items) {
    const names = kind === "keys" ? items : undefined;
    const attempt = this.#whileConnected(work);
    this.#invalidations.add(attempt);
    try {
      await attempt;
    } catch (cause) {
      if (cause instanceof CacheError && !(cause instanceof CacheTimeout)) throw cause;
      refuseShared(cause);
      this.#store.backlog.add(this.#member, kind, items);
      throw new CacheError(`the invalidation failed, and is repeated in the background: ${cause}`, { cause });
    } finally {
      this.#invalidations.delete(attempt);
      for (const name of names ?? this.#flights.keys()) this.#flights.delete(name);
      for (const name of names ?? []) this.#parts.crowds.delete(name);
      this.#local?.forget(names);
      if (kind === "tags") noteInvalidated(scopedTags(this.#scope, items));
    }
  }

  /** A connected server gets the whole `timeout`, because a pattern may need it. A client without a connection only queues the work. @param {Promise<void>} work */
  async #whileConnected(work) {
    const deadline = now() + this.#timeout;
    const ended = work.then(() => true, () => true);
    while (!(await within(ended, Math.min(this.#parts.settings.requestTimeout, deadline - now())).catch(() => false))) {
      if (this.#store.isOffline()) throw new CacheTimeout("the client has no connection to the server");
      if (now() >= deadline) throw new CacheTimeout("the server has not answered within 'timeout'");
    }
    await work;
  }

  /** @param {Key} key */
  #name(key) {
    if (typeof key !== "string" && typeof key !== "number") throw new TypeError("a key must be a string or a number");
    // UTF-8 has the same bytes for each of them.
    if (typeof key === "string" && LONE_SURROGATE.test(key)) throw new TypeError("a key cannot contain half of a surrogate pair: pass it through JSON.stringify");
    return this.#prefix + key;
  }

  /** @param {Call["loader"]} loader @param {Policy} policy @param {boolean} isBatch @returns {Call} */
  #call(loader, policy, isBatch) {
    this.#checkOpen();
    for (const option in policy) {
      if (option !== "ttl" && option !== "stale" && option !== "tags" && option !== "signal") throw new TypeError(`unknown option '${option}'`);
    }
    const { ttl, stale, tags = [], signal } = policy;
    signal?.throwIfAborted();
    checkLifetime(policy);
    if (!Array.isArray(tags)) throw new TypeError("tags must be an array of strings");
    const began = now();
    return { loader, ttl, stale, tags, signal, isBatch, isWarming: false, began, deadline: began + this.#timeout };
  }

  /** @param {string} name @param {Call} [call] */
  #kept(name, call) {
    // A notice may still be on its way, and a loader would store what it builds from the old copy for a whole TTL.
    return this.#local && !call?.isWarming && !outerLoads().length ? this.#local.get(name, typeof call?.ttl === "number" ? call.ttl : Infinity) : undefined;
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
    if (!entry.isStale || entry.token || this.#store.isResting(name)) return entry;
    if (now() < (this.#refreshChecks.get(name) ?? 0) || crowds.get(name)?.loads.some((load) => load.entry.lease)) return entry;
    if (this.#refreshChecks.size >= REFRESH_CHECKS_MAX) this.#refreshChecks.clear();
    this.#refreshChecks.set(name, now() + maxWait / 4);
    const again = await this.#store.read(name, { tags: [], stale: Infinity }, true);
    return ownsLease(again) || (again.state === "hit" && again.lease && now() >= again.lease.began + maxWait) ? again : entry;
  }
}

module.exports = { Cache };
