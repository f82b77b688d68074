// Runs a loader, stores its values, and gives its result to the waiters.
"use strict";
const { AsyncLocalStorage } = require("node:async_hooks");
const { setImmediate: nextTurn } = require("node:timers/promises");
const { timesOf } = require("./lifetime.js");
const { isFollowed } = require("./postgres.js");
const { tagOfKey } = require("./tags.js");
const { TIMER_MAX, millis, now, unlessAborted, within } = require("./waiting.js");

/**
 * @import { Call, Item, Parts } from "./cache.js"
 * @import { Crowd } from "./crowd.js"
 */

const ARRIVAL_POLL = 0.1;

/** @type {AsyncLocalStorage<Load[]>} */
const context = new AsyncLocalStorage();
let runningLoads = 0;

/** The running loads on whose behalf this code runs. */
const outerLoads = () => context.getStore()?.filter((load) => !load.isDone) ?? [];

/** A bundler may give the application another copy of this module than the handler for Next.js has. */
const RENDER = Symbol.for("larder-cache.render");

/** The loads, and the render of a framework, into which a cached value goes. @returns {{inherited: {add: (tag: string) => unknown}, asOf?: number}[]} */
function heirs() {
  const render = /** @type {any} */ (globalThis)[RENDER]?.();
  return render ? [...outerLoads(), render] : outerLoads();
}

/** Every value passes here on its way to a caller, which may be building another. @param {Parts} parts @param {Item["entry"]} entry @param {Call} [call] */
function handed(parts, entry, call) {
  for (const load of heirs()) {
    for (const tag of [...(entry.tags ?? []), ...parts.scoped([...(call?.tags ?? [])])]) load.inherited.add(tag);
    load.asOf = Math.min(load.asOf ?? Infinity, entry.asOf ?? Infinity);
  }
  return entry;
}

/** Precedes a read, because even a miss or an error may shape the outer value. Returns whether there is one. @param {string[]} names */
function handKeys(names) {
  const loads = heirs();
  for (const load of loads) for (const name of names) load.inherited.add(tagOfKey(name));
  return loads.length > 0;
}

/**
 * A caller that catches the error of a load may cache what it builds instead, which depends on the same tags.
 * @param {Parts} parts @param {readonly string[]} own @param {Iterable<string>} inherited
 */
function handTags(parts, own, inherited = []) {
  for (const load of heirs()) {
    for (const tag of inherited) load.inherited.add(tag);
    try {
      for (const tag of parts.scoped([...own])) load.inherited.add(tag);
    } catch {
      // An invalid tag may be the cause of that error.
    }
  }
}

/** Whether a hit that another caller has read is of use. That caller may have given `stale`, or may have needed no tags. @param {Call} call @param {Item["entry"]} entry */
const accepts = (call, entry) => entry.validAt > call.began && (!entry.isStale || Boolean(call.stale)) && (Boolean(entry.tags) || !heirs().length);

/** Whether an error comes from the abort signal of one caller. @param {any} error */
const isCancellation = (error) => [error, error?.cause].some((it) => /abort|cancel|^TimeoutError/i.test(`${it?.name} ${it?.code} ${it?.message}`));

/** @param {any} result @returns {[any, unknown][]} */
function pairsOf(result) {
  const pairs = result?.[Symbol.iterator] && [...result];
  if (pairs && pairs.every(Array.isArray)) return pairs;
  throw new TypeError("a loader of several keys must return a Map from keys to values: convert an object with new Map(Object.entries(object))");
}

/** Leaves out the writes that the codec cannot read. @param {Parts["store"]} store @param {Map<string, Buffer | null> | undefined} pending */
function decodeQueued(store, pending) {
  const values = new Map();
  for (const [name, data] of pending ?? []) {
    try {
      values.set(name, store.decode(data));
    } catch (error) {
      // The message may quote the value.
      store.warn("A queued write cannot be decoded, so its key is loaded without it", error instanceof Error ? error.name : "Error");
    }
  }
  return values;
}

/** A hook that has not awaited the loader, or has swallowed its error, must not leave an empty value behind. @param {Parts["settings"]["aroundRefresh"]} hook @param {() => Promise<void>} run */
async function around(hook, run) {
  /** @type {Promise<void> | undefined} */
  let running;
  await hook(() => (running = run()));
  if (!running) throw new TypeError("the hook 'aroundRefresh' must call its argument");
  await running;
}

/** The second argument of a loader. An object literal with a getter would cost a third of a miss. */
class Tools {
  /** It is an own property, so that spreading the object keeps it. */
  static #signal = {
    enumerable: true,
    /** @this {Tools} */
    get() {
      return this.#signalOf();
    },
  };
  #signalOf;

  /** @param {string[]} tags @param {() => AbortSignal} signalOf @param {Load} load */
  constructor(tags, signalOf, load) {
    this.addAge = (/** @type {number} */ seconds) => {
      if (!(seconds >= 0)) throw new RangeError("an age must be at least 0");
      load.asOf = Math.min(load.asOf, load.created - seconds);
    };
    this.#signalOf = signalOf;
    this.addTags = (/** @type {string[]} */ ...more) => void tags.push(...more);
    Object.defineProperty(this, "signal", Tools.#signal);
  }
}

/** One call of a loader. */
class Load {
  isDone = false;
  /** It counts for `maxLoads`. */
  hasSlot = false;
  /** It counts for `maxFallbackLoads`. */
  hasPermit = false;
  /** The keys and the scoped tags of the cached values that the loader has read. @type {Set<string>} */
  inherited = new Set();
  /** The time of its oldest data, if that is known to precede its start. */
  asOf = Infinity;
  /** The call's tags, and those that the loader has added. @type {string[]} */
  #tags;
  #isBackground = false;
  /** @type {Load[]} */
  #outer = outerLoads();
  #sharesError;
  /** It is costly, and most loaders never ask for their signal. @type {AbortController | undefined} */
  #madeController;
  /** @type {NodeJS.Timeout | undefined} */
  #abortion;
  #hasLoaded = false;
  /** @type {NodeJS.Timeout | undefined} */
  #renewal;

  /** @param {Parts} parts @param {Call} call @param {(Item & {crowd: Crowd})[]} items */
  constructor(parts, call, items) {
    this.parts = parts;
    this.call = call;
    this.#tags = [...call.tags];
    const created = (this.created = now());
    const abortUnlessWanted = () => this.#abortUnlessWanted();
    this.items = items.map(({ key, name, entry, crowd }) => ({ key, name, entry, crowd, created, began: Infinity, abortUnlessWanted }));
    this.names = new Set(items.map(({ name }) => name));
    this.waited = now() - call.began;
    this.#sharesError = !call.isBatch;
    for (const item of this.items) item.crowd.loads.push(item);
  }

  get #controller() {
    return (this.#madeController ??= new AbortController());
  }

  /** Returns the loaded entries, or the cached ones if a refresh fails. @returns {Promise<Item[]>} */
  async values() {
    try {
      const isFurther = !this.call.isWarming && this.items.every(({ entry }) => entry.state === "busy");
      const loaded = isFurther ? this.#firstValues(this.#run()) : this.#run();
      return await within(unlessAborted(loaded, this.call.signal), this.call.deadline - now());
    } catch (error) {
      // A load that outlives its caller may fail only because that caller's connections are closed.
      this.#sharesError = false;
      if (this.call.isWarming || this.call.signal?.aborted || !(await this.#hasCachedValues())) throw error;
      this.parts.store.warn("A refresh failed, so the cached value is served", error);
      for (const { entry } of this.items) if (entry.isStale) this.parts.store.count("staleHits");
      return this.items;
    }
  }

  /** A waiter that has started a load still takes the first value that arrives. @param {Promise<Item[]>} own */
  async #firstValues(own) {
    const ended = own.then(() => true, () => true);
    while (now() < this.call.deadline && !(await within(ended, ARRIVAL_POLL).catch(() => false))) {
      const stored = await this.#storedByOthers();
      if (!stored || this.#hasLoaded) continue;
      this.#sharesError = false;
      return stored;
    }
    return own;
  }

  async #storedByOthers() {
    const found = [];
    for (const { key, name } of this.items) {
      const entry = await this.parts.store.peek(name, false);
      if (entry.state !== "hit" || !accepts(this.call, entry)) return undefined;
      found.push({ key, name, entry });
    }
    return found;
  }

  async #hasCachedValues() {
    if (this.items.some(({ entry }) => entry.state !== "hit")) return false;
    // The TTL may have ended during an early refresh.
    const entries = this.call.stale ? [] : await Promise.all(this.items.map(({ name }) => this.parts.store.peek(name, false)));
    return entries.every(({ state, isStale }) => state === "hit" && !isStale);
  }

  /** Runs a refresh for which no caller waits. It is no part of an outer load, and is aborted after `maxLoadTime`. */
  inBackground() {
    this.#outer = [];
    this.#isBackground = true;
    this.#sharesError = false;
    this.#abortion = setTimeout(() => this.#controller.abort(), Math.min(millis(this.parts.settings.maxLoadTime), TIMER_MAX)).unref();
    // The caller gets its value before the loader's first step, which may take long.
    return nextTurn().then(() => this.#run());
  }

  /** Lets other processes refresh the keys, even if the loader ignores its signal. */
  async abandon() {
    clearInterval(this.#renewal);
    this.#controller.abort();
    await this.#release();
  }

  /** A load that nobody waits for would only hold its database connection. A refresh goes on, for `maxLoadTime`. */
  #abortUnlessWanted() {
    const { maxWait, timeout, maxLoadTime } = this.parts.settings;
    const began = this.call.began + this.waited;
    if (this.#abortion || this.#hasLoaded) return;
    // Later calls do not wait for a load that is overdue, and a steady stream of them must not keep a hung one alive.
    for (const { crowd } of this.items) for (const call of crowd.calls.values()) if (call < began + Math.min(maxWait, timeout)) return;
    const delay = this.items.some(({ entry }) => entry.state === "hit") ? began + maxLoadTime - now() : 0;
    this.#abortion = setTimeout(() => this.#controller.abort(), Math.min(Math.max(millis(delay), 0), TIMER_MAX)).unref();
  }

  async #run() {
    const { store, fallbackLoads, loadSlots } = this.parts;
    this.#renewal = store.renew(this.items);
    runningLoads++;
    try {
      // A nested load takes no permit, because the outer loads might hold them all.
      const isLimited = !this.#outer.some((load) => load.hasSlot);
      if (isLimited && this.#isDown() && ![this, ...this.#outer].some((load) => load.hasPermit)) {
        await fallbackLoads.acquire(this.call.deadline, "the cache is unavailable, and 'maxFallbackLoads' loads are already running");
        this.hasPermit = true;
        this.#controller.signal.throwIfAborted();
      }
      if (isLimited && loadSlots) {
        // A caller that has a value to serve does not wait.
        const hasValues = !this.#isBackground && !this.call.isWarming && this.items.every(({ entry }) => entry.state === "hit");
        await loadSlots.acquire(hasValues ? -Infinity : this.call.deadline, "'maxLoads' loads are already running");
        this.hasSlot = true;
        this.#controller.signal.throwIfAborted();
        // The loads of one key may have queued up, and only the first must run.
        if (this.items.every(({ crowd, entry: { token, lease } }) => (!token || lease) && accepts(this.call, crowd.result))) {
          return this.items.map(({ key, name, crowd: { result } }) => ({ key, name, entry: { ...result, value: store.decode(result.data) } }));
        }
      }
      return await this.#loadAndStore();
    } catch (error) {
      for (const { name, entry } of this.items) if (entry.state === "hit" || store.isOut) store.rest(name);
      store.count("loadErrors");
      if (!this.#isBackground) handTags(this.parts, this.#tags);
      // The waiters must have the error before the release lets one of them take the lease.
      const [{ crowd, began }] = this.items;
      if (this.#sharesError && began < Infinity && !isCancellation(error)) crowd.failure = { error, validAt: began, tags: this.#tags, inherited: this.inherited };
      await this.#release();
      throw error;
    } finally {
      clearInterval(this.#renewal);
      this.#finish();
    }
  }

  #isDown() {
    return this.items.some(({ entry }) => entry.state === "down" && !entry.isFull);
  }

  #release() {
    return Promise.all(this.items.map(({ name, entry }) => this.parts.store.release(name, entry)));
  }

  #finish() {
    this.isDone = true;
    clearTimeout(this.#abortion);
    for (const item of this.items) {
      const { crowd } = item;
      crowd.loads = crowd.loads.filter((load) => load !== item);
      crowd.changedAt = now();
      crowd.wake();
      crowd.dismissIfEmpty();
    }
    if (this.hasPermit) this.parts.fallbackLoads.release();
    if (this.hasSlot) this.parts.loadSlots?.release();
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
    const tags = this.#tags;
    const isCutOff = this.#isDown() && (store.backlog.isCutOff || items.some(({ name }) => store.isFailing(name)));
    // The writes that wait in a write-behind queue are newer than the source. They are unknown if that cannot be read.
    const pending = !parts.pending ? new Map() : isCutOff ? undefined : await parts.pending(items.map(({ name }) => name));
    const queued = decodeQueued(store, pending);
    const isNewest = queued.size === pending?.size;
    const keys = items.filter(({ name }) => !queued.has(name)).map(({ key }) => key);
    const tools = /** @type {Tools & {signal: AbortSignal}} */ (new Tools(tags, () => this.#controller.signal, this));
    // Awaiting within the context extends it to query builders, which start their work in `then`.
    const load = async () => await call.loader(call.isBatch ? keys : keys[0], tools);
    /** @type {unknown} */
    let result = [];
    const run = async () => void (result = await context.run([this, ...this.#outer], load));
    const began = now();
    try {
      if (keys.length) await (this.#isBackground ? around(parts.settings.aroundRefresh, run) : run());
    } finally {
      store.counts.loadSeconds += now() - began;
    }
    this.#hasLoaded = true;
    clearTimeout(this.#abortion);
    const byName = call.isBatch && new Map(pairsOf(result).map(([key, value]) => [parts.name(key), value]));
    const own = parts.scoped(tags);
    const scoped = store.tagsToStore(own, this.inherited, items.map(({ entry }) => entry));
    const allTags = [...own, ...this.inherited];
    const [loadedAt, age] = [now(), Math.max(0, this.created - this.asOf)];
    /** @type {import("./store.js").Loaded[]} */
    const storable = [];
    /** @type {(() => Promise<void>)[]} */
    const unstored = [];
    const loaded = items.map((item) => {
      const { key, name, entry: { state, token, lease } } = item;
      const value = queued.has(name) ? queued.get(name) : byName ? byName.get(name) : result;
      const data = store.encode(value);
      const times = timesOf(call, value);
      const stored = parts.withDeclared(key, scoped, own);
      const known = stored === scoped ? allTags : [...stored, ...this.inherited];
      const isCacheable = store.acceptsTags(stored);
      // A load from before a failed invalidation still has its lease.
      const isCurrent = isNewest && !store.backlog.hasAnyTag(known);
      /** @type {Item["entry"]} */
      const entry = { state: "hit", validAt, data, token, lease, value: store.decode(data), tags: known, freshUntil: times ? loadedAt + times.ttl : -Infinity };
      if (age || known.some(isFollowed)) entry.asOf = this.created - age;
      if (!isCurrent || !isCacheable || !times) unstored.push(() => (isCurrent ? store.decline(name, item.entry) : store.release(name, item.entry)));
      // A miss has no token only on a server without leases.
      else if (token || state === "miss") storable.push({ name, entry, times: { ...times, holdsOff: !call.isWarming, age }, tags: stored });
      if (!isCurrent || (isCacheable && times)) call.outcomes?.set(name, !isCurrent || state === "down" ? "failed" : "refused");
      return { key, name, entry };
    });
    if (unstored.length) await Promise.all(unstored.map((end) => end()));
    const outcomes = await store.write(storable);
    outcomes.forEach((outcome, at) => call.outcomes?.set(storable[at].name, outcome));
    loaded.forEach(({ name, entry }, at) => {
      // The notice of this store may arrive after the caller's next read.
      parts.local?.forget([name]);
      parts.outage?.keep(name, entry);
      items[at].crowd.observe(entry);
    });
    return loaded;
  }
}

module.exports = { Load, RENDER, accepts, handKeys, handTags, handed, heirs, outerLoads };
