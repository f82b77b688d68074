// Serves hits and invalidations, and shares requests among the callers in one process.
//
// A caller may join a request that began before an invalidation, even one by another process. It therefore accepts the result
// only if its `validAt` is later than the start of its own call. Otherwise it shares the next request, which is new enough.
"use strict";
const { backlogOf } = require("./backlog.js");
const { changes } = require("./changes.js");
const { driverFor } = require("./driver.js");
const { CacheError, CacheTimeout, TagsUnsupported } = require("./errors.js");
const { Keys } = require("./functions.js");
const { Kinds } = require("./kinds.js");
const { checkLifetime, timesOf } = require("./lifetime.js");
const { accepts, handKeys, handTags, handed, heirs } = require("./loading.js");
const { Local, noteInvalidated } = require("./local.js");
const { Miss, loadAlone } = require("./miss.js");
const { Names } = require("./names.js");
const { Outage } = require("./outage.js");
const { Refreshes } = require("./refreshes.js");
const { Replicas } = require("./replicas.js");
const { settingsFor } = require("./settings.js");
const { SharedKey, Store, empty, isForbidden, ownsLease, refuseShared } = require("./store.js");
const { waitForFollower } = require("./follower.js");
const { isFollowed } = require("./postgres.js");
const { TAGS_MAX, fitted, scopedTags, sharedScope, tagOfKey, withFamilies } = require("./tags.js");
const { Semaphore, now, unlessAborted, within } = require("./waiting.js");

/**
 * @import { Cache as Api, Client, Key, Loader, Options, Policy } from "./index.js"
 * @import { Entry, Outcome } from "./store.js"
 */
/**
 * @typedef {Policy & import("./lifetime.js").Lifetime & {tags: readonly string[], loader: Loader<any, any>, isBatch: boolean, isWarming: boolean, outcomes?: Map<string, Outcome>, began: number, deadline: number}} Call
 * @typedef {{key: Key, name: string, entry: Entry}} Item
 */
/**
 * @typedef {object} Parts What the misses and loads of a cache work with.
 * @property {Store} store
 * @property {import("./settings.js").Settings} settings
 * @property {Map<string, import("./crowd.js").Crowd>} crowds
 * @property {Semaphore} fallbackLoads
 * @property {Semaphore | undefined} loadSlots
 * @property {Local | undefined} local
 * @property {Outage | undefined} outage
 * @property {(names: string[]) => Promise<Map<string, Buffer | null> | undefined>} [pending] Finds the keys in a write-behind queue.
 * @property {Refreshes} refreshes
 * @property {(key: Key) => string} name
 * @property {(tags: string[]) => string[]} scoped
 * @property {(key: Key, tags: string[], own: string[]) => string[]} withDeclared Adds the key's declared tags, and fits all into an entry. If that changes nothing, it returns the same array.
 */
/**
 * @typedef {object} Inside What a write-behind queue needs of its cache.
 * @property {Parts} parts
 * @property {string} prefix
 * @property {() => boolean} isClosed
 * @property {(names: string[]) => void} forget
 * @property {Cache["writeThrough"]} writeThrough
 */

/** @type {WeakMap<object, Inside>} */
const insides = new WeakMap();
const REFRESH_CHECKS_MAX = 1000;
const LONE_SURROGATE = /\p{Surrogate}/u;
const IN_OTHER_CACHE = "their key falls under another cache of this process.";
const UNWARMED = "the loaded values cannot be stored: the cache is unavailable or full, or a failed invalidation is still being repeated";

/** Returns a glob pattern that matches only this text. @param {string} text */
const escaped = (text) => text.replace(/[*?[\]\\]/g, "\\$&");

/** The server has no version 0, and a write without a version is always safe. @param {unknown} version */
function versionOption(version) {
  if (!((typeof version === "bigint" || Number.isSafeInteger(version)) && Number(version) >= 0 && Number(version) < 2 ** 63)) {
    throw new TypeError(`the function 'version' must return an integer from 0 to 2**63 - 1, not ${typeof version} ${version}`);
  }
  return version ? ["VERSION", `${version}`] : [];
}

/** @implements {Api} */
class Cache {
  /** The shared requests. One for a part tells the server that the value is nested. @type {Map<string, {entry: Promise<Entry>, isPart: boolean}>} */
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
  #names;
  #kinds;
  #scope;
  #scopes;
  #timeout;
  #local;
  #outage;
  #replicas;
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
    this.#names = new Names(client, this.#prefix);
    this.#kinds = new Kinds(settings);
    this.#scope = driver.prefix + settings.tagScope;
    this.#scopes = options.tagScope === undefined ? [this.#scope, sharedScope(driver.prefix + name)] : [this.#scope];
    this.#timeout = settings.timeout;
    this.#local = settings.localTtl && !driver.isInMemory ? new Local(driver, this.#store, this.#prefix, settings) : undefined;
    this.#outage = settings.outageTtl && !driver.isInMemory ? new Outage(this.#store, this.#scope, settings) : undefined;
    const reader = settings.readClient && driverFor(settings.readClient);
    if (reader?.isCluster) throw new TypeError("readClient must be a client of the reader port or of a replica, not a cluster client");
    this.#replicas = reader && new Replicas(new Store(reader, settings), this.#store, this.#scope);
    this.#parts = {
      store: this.#store,
      settings,
      crowds: new Map(),
      fallbackLoads: new Semaphore(settings.maxFallbackLoads),
      loadSlots: settings.maxLoads < Infinity ? new Semaphore(settings.maxLoads) : undefined,
      local: this.#local,
      outage: this.#outage,
      refreshes: new Refreshes(),
      name: (key) => this.#name(key),
      scoped: (tags) => scopedTags(this.#scopes, tags),
      withDeclared: (key, tags, own) => {
        const declared = scopedTags(this.#scopes, this.#kinds.tags(key));
        const all = declared.length ? [...new Set([...tags, ...declared])] : tags;
        // A value keeps its own tags in its own scope, where the libraries of every release invalidate them.
        return all.length <= TAGS_MAX ? all : fitted(all, new Set([...own, ...declared].filter((tag) => tag.startsWith(`${this.#scope}:`))));
      },
    };
    this.#member = { store: this.#store, author: { name }, prefix: this.#prefix, scopes: this.#scopes, everything: `${escaped(this.#prefix)}*`, timeout: settings.timeout };
    this.#store.backlog.join(this.#member);
    insides.set(this, {
      parts: this.#parts,
      prefix: this.#prefix,
      isClosed: () => Boolean(this.#closing),
      forget: (names) => this.#forget("keys", names),
      writeThrough: (key, write, options = {}) => this.#writeThrough(key, write, options),
    });
  }

  /** @param {Key} key @param {Call["loader"]} loader @param {Policy} policy */
  getOrLoad(key, loader, policy = {}) {
    return unlessAborted(this.#getOrLoad(key, loader, policy), policy?.signal);
  }

  /** @param {readonly any[]} keys @param {Call["loader"]} loader @param {Policy} policy */
  getManyOrLoad(keys, loader, policy = {}) {
    const run = async () => (keys.length ? this.#getMany(keys, this.#call(loader, policy, keys, true)) : (this.#checkOpen(), new Map()));
    return unlessAborted(run(), policy?.signal);
  }

  /**
   * Each batch is a call with a deadline of its own. Only one runs at a time, which spares the source.
   * @param {Iterable<any> | AsyncIterable<any>} keys @param {Call["loader"]} loader @param {Policy & {batchSize?: number}} options
   */
  async warm(keys, loader, { batchSize = 100, ...policy } = {}) {
    if (typeof keys === "string") throw new TypeError("keys must be an array or another iterable");
    if (!(batchSize >= 1)) throw new RangeError("batchSize must be at least 1");
    /** @type {Key[]} */
    const batch = [];
    let stored = 0;
    const load = async () => {
      let rest = batch.splice(0);
      // An invalidation or a restart of the server ends leases, so refused keys get a second turn.
      for (let turn = 0; turn < 2; turn++) {
        const outcomes = await unlessAborted(this.#warmBatch(rest, this.#call(loader, policy, rest, true)), policy.signal);
        stored += [...outcomes.values()].filter((it) => it === "stored").length;
        rest = rest.filter((key) => outcomes.get(this.#name(key)) === "refused");
        if (!rest.length) break;
      }
    };
    for await (const key of keys) if (batch.push(key) >= batchSize) await load();
    this.#checkOpen();
    if (batch.length) await load();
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
    const call = this.#call(loader, policy, [key], false);
    const name = this.#name(key);
    const isPart = handKeys([name]);
    if (this.#local?.needsTurn()) await this.#local.takeTurn();
    const kept = this.#kept(name, call);
    if (kept) return this.#hit(kept);
    const replicated = this.#replicas && (await this.#replicas.read(name));
    if (replicated) return this.#served(name, replicated, call);
    // In an outage, a request from before it may still be waiting for its timeout.
    for (let running; !this.#store.isOut && (running = this.#flights.get(name)) && (running.isPart || !isPart); ) {
      const shared = await running.entry.catch(() => undefined);
      if (shared && shared.state !== "hit") return this.#miss({ key, name, entry: shared.token ? empty("busy") : shared }, call);
      if (shared && accepts(call, shared)) return this.#hit(handed(this.#parts, shared, call));
    }

    const flight = { entry: this.#store.read(name, call), isPart };
    this.#flights.set(name, flight);
    let entry;
    try {
      entry = await flight.entry;
    } finally {
      if (this.#flights.get(name) === flight) this.#flights.delete(name);
    }
    if (entry.isStale) entry = await this.#checkRefresh(name, entry);
    if (entry.token) [{ entry }] = this.#parts.refreshes.takeOver(this.#parts, call, [{ key, name, entry }]);
    if (entry.state !== "hit" || entry.token) return this.#miss({ key, name, entry }, call);
    return this.#served(name, entry, call);
  }

  /** @param {readonly any[]} keys @param {Call} call */
  async #getMany(keys, call) {
    const allNames = keys.map((key) => this.#name(key));
    handKeys(allNames);
    const byName = new Map();
    allNames.forEach((name, at) => byName.set(name, keys[at]));
    const values = new Map();
    if (this.#local?.needsTurn()) await this.#local.takeTurn();
    for (const name of this.#local ? byName.keys() : []) {
      const kept = this.#kept(name, call);
      if (kept) values.set(name, this.#hit(kept));
    }
    const replicas = !call.isWarming && this.#replicas;
    if (replicas) {
      for (const [name, entry] of await Promise.all([...byName.keys()].map(async (it) => /** @type {const} */ ([it, await replicas.read(it)])))) {
        if (entry) values.set(name, this.#served(name, entry, call));
      }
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
      values.set(name, this.#served(name, entry, call));
    }
    if (unserved.length) for (const [name, value] of await this.#misses(unserved, call)) values.set(name, value);
    const byKey = new Map();
    allNames.forEach((name, at) => byKey.set(keys[at], values.get(name)));
    return byKey;
  }

  /** @param {Key} key */
  async get(key) {
    this.#checkOpen();
    const name = this.#name(key);
    handKeys([name]);
    if (this.#local?.needsTurn()) await this.#local.takeTurn();
    const kept = this.#kept(name);
    if (kept) return this.#hit(kept);
    const entry = (this.#replicas && (await this.#replicas.read(name))) ?? (await this.#store.peek(name, false));
    // No refresh would follow, so a stale value counts as missing.
    if (entry.state === "hit" && !entry.isStale) return this.#served(name, entry);
    const copy = this.#outage?.insteadOf(name, entry);
    return copy ? this.#servedCopy(copy) : void this.#store.count("misses");
  }

  /** @param {Key} key @param {Call["loader"]} loader @param {Policy} policy */
  refresh(key, loader, policy = {}) {
    return unlessAborted(this.#refresh(key, loader, policy), policy?.signal);
  }

  /** @param {Key} key @param {Call["loader"]} loader @param {Policy} policy */
  async #refresh(key, loader, policy) {
    const [name, call, store] = [this.#name(key), { ...this.#call(loader, policy, [key], false), isWarming: true, outcomes: new Map() }, this.#store];
    await store.backlog.repeat({ ...this.#member, timeout: this.#parts.settings.requestTimeout });
    store.endPauses([name]);
    const forced = await store.force(name, call.tags.length > 0);
    if (!forced) await this.invalidate(key);
    const entry = forced ?? (await store.read(name, call));
    if (entry.state === "down") throw new CacheError(UNWARMED);
    const value = await this.#miss({ key, name, entry }, call);
    changes.note("key", [name]);
    if (call.outcomes.get(name) === "failed") throw new CacheError(UNWARMED);
    return value;
  }

  /** @param {Key} key @param {unknown} value @param {Omit<Policy, "signal">} policy */
  set(key, value, policy = {}) {
    return this.setMany([[key, value]], policy);
  }

  /** @param {Iterable<readonly [Key, unknown]>} values @param {Omit<Policy, "signal">} policy */
  async setMany(values, policy = {}) {
    if (!values?.[Symbol.iterator]) throw new TypeError("the values must be a Map or pairs: convert an object with Object.entries(object)");
    const byName = new Map([...values].map(([key, value]) => [this.#name(key), { key, value }]));
    this.#checkOpen();
    if (byName.size) await this.#put(byName, this.#writePolicy(policy, [...byName.values()].map(({ key }) => key)));
  }

  /** @param {any} key @param {(key: any, tools: Pick<import("./index.js").Load, "addTags">) => any} write @param {Omit<Policy, "signal"> & {version?: (value: any) => number | bigint}} options */
  async writeThrough(key, write, options = {}) {
    if (this.#parts.pending) throw new TypeError("a cache with a WriteBehind takes no writeThrough, because an older queued write would undo it: call its write");
    return this.#writeThrough(key, write, options);
  }

  /** @param {any} key @param {(key: any, tools: Pick<import("./index.js").Load, "addTags">) => any} write @param {Omit<Policy, "signal"> & {version?: (value: any) => number | bigint}} options */
  async #writeThrough(key, write, { version, ...rest }) {
    const [name, policy, store] = [this.#name(key), this.#writePolicy(rest, [key]), this.#store];
    const token = store.isFailing(name) ? undefined : await store.reserve(name);
    this.#forget("keys", [name]);
    const invalidate = () => this.#invalidating(() => store.delete([name]), "keys", [name]);
    let value, condition;
    try {
      value = (await write(key, { addTags: (...more) => void policy.tags.push(...scopedTags(this.#scopes, more)) })) ?? null;
      condition = version && value !== null ? versionOption(version(value)) : [];
    } catch (error) {
      // The write may still have changed the source.
      await invalidate().catch(() => {});
      throw error;
    }
    // A function that returns nothing has not deleted its row.
    await (token && value !== null ? this.#put(new Map([[name, { key, value }]]), policy, ["TOKEN", token, ...condition]) : invalidate());
    return value;
  }

  /** Returns the policy with the scopes of its tags. @param {Omit<Policy, "signal">} policy @param {Key[]} keys */
  #writePolicy(policy, keys) {
    if ("signal" in policy) throw new TypeError("unknown option 'signal'");
    const { ttl, stale, tags } = this.#call(() => {}, policy, keys, false);
    return { ttl, stale, tags: scopedTags(this.#scopes, [...tags]) };
  }

  /** @param {Map<string, {key: Key, value: unknown}>} values @param {import("./lifetime.js").Lifetime & {tags: string[]}} policy @param {import("./driver.js").Word[]} condition */
  async #put(values, policy, condition = []) {
    /** An error of a value or its tags, which repeating cannot fix. @type {unknown} */
    let refusal;
    const store = async (/** @type {string} */ name) => {
      const { key, value } = /** @type {{key: Key, value: unknown}} */ (values.get(name));
      const tags = this.#parts.withDeclared(key, policy.tags, policy.tags);
      if (tags.some(isFollowed)) throw new TypeError("a followed value can only be loaded, because nothing tells how old a written one is: write to the database alone");
      const [data, times] = [this.#store.encode(value), timesOf(policy, value)];
      if (!times || !this.#store.acceptsTags(tags)) return false;
      const supersede = this.#store.backlog.superseder(name);
      return this.#store.put(name, data, times, tags, condition).then(supersede, (error) => {
        if (error instanceof TagsUnsupported || error instanceof SharedKey) throw error;
        return this.#store.warn("A value was not stored", error);
      });
    };
    // The old value must go even if the new one cannot be stored, and so must the values that were built from it.
    const replace = (/** @type {string} */ name) => store(name).catch((error) => void (refusal = error)).then((isStored) => this.#store.delete([name], Boolean(isStored)));
    await this.#invalidating(() => Promise.all([...values.keys()].map(replace)), "keys", [...values.keys()]);
    if (refusal) throw refusal;
  }

  /** @param {(...args: any) => unknown} fn @param {(...args: any) => Policy & {key: Key}} describe @param {{ignore?: readonly (number | string)[]}} options */
  cached(fn, describe, { ignore = [] } = {}) {
    const [cache, keys] = [this, new Keys(fn, describe, ignore, this.#client, this.#prefix)];
    this.#kinds.declare(keys);
    /** @this {unknown} @param {unknown[]} args */
    async function read(...args) {
      const { key, ...policy } = describe.apply(this, args);
      keys.check(this, args, key);
      const reason = cache.#names.otherCache(cache.#prefix + key) ? IN_OTHER_CACHE : keys.ambiguity(this, args, cache.#name(key).slice(cache.#prefix.length));
      if (reason) {
        cache.#store.warnOnce(keys.name + reason, `Some calls of ${keys.name} are not cached, because ${reason}`);
        handTags(cache.#parts, [...(policy.tags ?? []), ...cache.#kinds.tags(key)]);
        // The server learns of a part only by a read.
        if (handKeys([cache.#prefix + key])) await cache.#store.peek(cache.#prefix + key, false);
        return (await fn.apply(this, args)) ?? null;
      }
      keys.claim(this, key);
      return cache.getOrLoad(key, () => fn.apply(this, args), policy);
    }
    /** @this {unknown} @param {unknown[]} args */
    async function invalidate(...args) {
      // In `read.invalidate()`, the function itself must not stand in for the object whose key is meant.
      const { key } = describe.apply(this === read ? undefined : this, args);
      if (!cache.#names.otherCache(cache.#prefix + key)) await cache.invalidate(key);
    }
    return Object.assign(read, { invalidate });
  }

  stats() {
    return { ...this.#store.counts, queuedInvalidations: this.#store.backlog.length };
  }

  /** @param {Key[]} keys */
  async invalidate(...keys) {
    this.#checkOpen();
    const names = keys.map((key) => this.#name(key));
    await this.#invalidating(() => this.#store.delete(names), "keys", names);
  }

  /** @param {string[]} tags */
  async invalidateTags(...tags) {
    this.#checkOpen();
    // A tag that is invalid must not reach the backlog.
    scopedTags(this.#scopes, tags);
    await this.#invalidating(() => this.#store.deleteTagged(this.#scopes, tags), "tags", tags);
  }

  /** @param {string} pattern */
  async invalidateMatching(pattern) {
    this.#checkOpen();
    if (typeof pattern !== "string") throw new TypeError("the pattern must be a string");
    const whole = escaped(this.#prefix) + pattern;
    await this.#invalidating(() => this.#store.deleteMatching(whole), "patterns", [whole]);
  }

  /** @param {string} database @param {(sql: string) => unknown} run */
  async waitForFollower(database, run, timeout = 10) {
    this.#checkOpen();
    const memory = /** @type {{dropFollowed?: () => void}} */ (this.#client);
    return memory.dropFollowed ? (memory.dropFollowed(), true) : waitForFollower(this.#store, database, run, timeout);
  }

  close() {
    return (this.#closing ??= this.#close());
  }

  async #close() {
    const { refreshes, settings, store: { backlog } } = this.#parts;
    this.#local?.close();
    if (this.#outage) this.#outage.isClosed = true;
    await refreshes.finish(Math.min(settings.maxWait, settings.timeout));
    await Promise.allSettled(this.#invalidations);
    if (!(await backlog.leave(this.#member))) return;
    const fate = backlog.isStopped ? "their entries stay until their TTLs end" : "they are repeated only while another cache of its client is open";
    throw new CacheError(`the cache is closed, but some of its invalidations have not succeeded: ${fate}`);
  }

  #checkOpen() {
    if (this.#closing) throw new CacheError("the cache is closed");
  }

  /** @param {() => Promise<unknown>} work @param {import("./backlog.js").Kind} kind @param {string[]} items */
  async #invalidating(work, kind, items) {
    if (!items.length) return;
    const attempt = this.#store.isKnownDown(kind === "keys" ? items : undefined) ? Promise.reject(new CacheTimeout("the server has not answered the last requests")) : this.#whileConnected(work());
    this.#invalidations.add(attempt);
    try {
      await attempt;
    } catch (cause) {
      if (cause instanceof CacheError && !(cause instanceof CacheTimeout)) throw cause;
      refuseShared(cause);
      if (this.#store.isOffline()) this.#store.backlog.isCutOff = true;
      if (!this.#store.backlog.add(this.#member, kind, items) || !this.#outage || isForbidden(cause)) {
        const reason = this.#store.isOffline() ? "the client has no connection to the server" : cause;
        throw new CacheError(`the invalidation failed, and is repeated in the background: ${reason}`, { cause });
      }
      this.#store.warn("An invalidation failed, and is repeated in the background", cause);
      this.#outage.begin(kind === "keys" ? items[0] : this.#prefix);
    } finally {
      this.#invalidations.delete(attempt);
      this.#forget(kind, items);
    }
  }

  /** Drops what this process knows of invalidated entries. @param {import("./backlog.js").Kind} kind @param {string[]} items */
  #forget(kind, items) {
    const names = kind === "keys" ? items : undefined;
    for (const name of names ?? this.#flights.keys()) this.#flights.delete(name);
    for (const name of names ?? []) this.#parts.crowds.delete(name);
    this.#local?.forget(names);
    if (kind === "patterns") return changes.note("prefix", [this.#prefix]);
    const tags = withFamilies(names?.map(tagOfKey) ?? scopedTags(this.#scopes, items));
    noteInvalidated(tags);
    changes.note("tag", tags);
    changes.note(names ? "key" : "scope", names ?? [this.#scope]);
  }

  /** A connected server gets the whole `timeout`, because a pattern may need it. A client without a connection only queues the work. @param {Promise<unknown>} work */
  async #whileConnected(work) {
    const deadline = now() + this.#timeout;
    const ended = work.then(() => true, () => true);
    while (!(await within(ended, Math.min(this.#store.deletionTimeout, deadline - now())).catch(() => false))) {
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
    const name = this.#prefix + key;
    const other = this.#names.otherCache(name);
    if (other) throw new RangeError(`a key of the cache '${this.#prefix.slice(0, -1)}' falls under the cache '${other}': use that cache, or rename one of the two`);
    return name;
  }

  /** @param {Call["loader"]} loader @param {Policy} policy @param {readonly Key[]} keys @param {boolean} isBatch @returns {Call} */
  #call(loader, policy, keys, isBatch) {
    this.#checkOpen();
    for (const option in policy) {
      if (option !== "ttl" && option !== "stale" && option !== "tags" && option !== "signal") throw new TypeError(`unknown option '${option}'`);
    }
    const { tags = [], signal } = policy;
    signal?.throwIfAborted();
    const { ttl, stale } = this.#kinds.lifetime(keys, policy);
    checkLifetime({ ttl, stale });
    if (!Array.isArray(tags)) throw new TypeError("tags must be an array of strings");
    const began = now();
    return { loader, ttl, stale, tags, signal, isBatch, isWarming: false, began, deadline: began + this.#timeout };
  }

  /** @param {string} name @param {Call} [call] */
  #kept(name, call) {
    // A notice may still be on its way, and a loader would store what it builds from the old copy for a whole TTL.
    if (!this.#local || call?.isWarming || heirs().length) return undefined;
    const kept = this.#local.get(name, typeof call?.ttl === "number" ? call.ttl : Infinity);
    if (kept) this.#outage?.keep(name, kept, this.#local.confirmedAt());
    return kept;
  }

  /** Returns this caller's own copy of a value that others share. @param {Pick<Entry, "data" | "isStale">} entry */
  #hit(entry) {
    this.#store.countHit(entry);
    return this.#store.decode(entry.data);
  }

  /** Returns the value of a hit that this caller has read from a server. @param {string} name @param {Entry} entry @param {Call} [call] */
  #served(name, entry, call) {
    this.#local?.put(name, entry);
    this.#outage?.keep(name, entry);
    this.#store.countHit(entry);
    return handed(this.#parts, entry, call).value;
  }

  /** @param {Entry} copy */
  #servedCopy(copy) {
    this.#store.count("outageHits");
    return this.#hit(copy);
  }

  /** @param {Item} item @param {Call} call */
  async #miss(item, call) {
    if (!this.#outage && item.entry.state === "miss" && item.entry.token && !this.#parts.crowds.has(item.name)) return loadAlone(this.#parts, call, item);
    return (await this.#misses([item], call)).get(item.name);
  }

  /** Finds the values that the server has not supplied. @param {Item[]} items @param {Call} call */
  async #misses(items, call) {
    const { outage, crowds, refreshes, settings, store } = this.#parts;
    if (!outage || call.isWarming) return new Miss(this.#parts, call).values(items);
    const copies = new Map(items.map(({ name, entry }) => [name, outage.insteadOf(name, entry, call.stale)]));
    const missing = items.filter(({ name }) => !copies.get(name));
    const due = items.filter(({ name }) => copies.get(name)?.isStale && !crowds.has(name) && !store.isResting(name));
    if (due.length && settings.backgroundRefresh) refreshes.start(this.#parts, call, due.splice(0));
    const values = await new Miss(this.#parts, call).values([...missing, ...due]).catch((error) => {
      if (missing.length || call.signal?.aborted) throw error;
      store.warn("A refresh failed, so the cached value is served", error);
      return new Map();
    });
    for (const [name, copy] of copies) if (copy && !values.has(name)) values.set(name, this.#servedCopy(copy));
    return values;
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

module.exports = { Cache, insides };
