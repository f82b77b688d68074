// Reads and stores for a framework that renders between two separate calls, and may never make the second one.
//
// A lease that gets no value is left in place. Once it is older than `maxWait`, nobody waits for it and every render may store.
"use strict";
const { createHash } = require("node:crypto");
const { setTimeout: sleep } = require("node:timers/promises");
const { deserialize, serialize } = require("node:v8");
const { driverFor } = require("../driver.js");
const { settingsFor } = require("../settings.js");
const { Store, empty, ownsLease } = require("../store.js");
const { POLL, millis, now, within } = require("../waiting.js");
const { EVERYTHING, Revalidations } = require("./revalidations.js");

/**
 * @import { Entry } from "../store.js"
 * @typedef {{name: string, entry: Entry, began: number, position?: import("./revalidations.js").Position}} Render The right to store.
 * @typedef {{ttl: number, stale: number, tags: string[]}} Policy
 */

/** A render that takes longer is not stored, unless further requests for it extend the lease. */
const LEASE = 60;
// A plain DEL by each reader of an outdated value would void the lease that the first of them has taken.
const DELETE_VALUE = `
local value = redis.call('CACHE.GET', KEYS[1], 'LEASE', 0)[2]
if value and redis.sha1hex(value) == ARGV[1] then redis.call('DEL', KEYS[1]) end`;
const OPTIONS = ["maxWait", "maxTtl", "requestTimeout", "onEvent", "onWarning"];

/** @param {string} name @param {import("./index.js").HandlerOptions} options */
function handlerSettings(name, options) {
  const unknown = Object.keys(options).find((option) => !OPTIONS.includes(option));
  if (unknown) throw new TypeError(`unknown option '${unknown}'`);
  const { maxTtl = 86_400, ...others } = options;
  if (!(maxTtl > 0 && maxTtl <= 1e9)) throw new RangeError("maxTtl must be above 0, and at most 1e9");
  // Pages contain Buffers and Maps.
  const codec = { encode: serialize, decode: deserialize };
  return { ...settingsFor(name, { requestTimeout: 1, ...others, codec, lease: LEASE, jitter: 0 }), maxTtl };
}

class Renders {
  /** @type {Map<string, Promise<Entry>>} */
  #polls = new Map();

  /** @param {import("../index.js").Client} client @param {ReturnType<typeof handlerSettings>} settings */
  constructor(client, settings) {
    const driver = driverFor(client);
    this.driver = driver;
    this.settings = settings;
    this.store = new Store(driver, settings);
    this.prefix = `${driver.prefix}${settings.tagScope}:`;
    this.revalidations = new Revalidations(driver, this.store, this.prefix, settings);
  }

  /**
   * Returns a value, a render, both for a refresh, or neither in an outage.
   * @param {string} key @param {string[] | undefined} dataTags The reader's tags, unless the entry is a page.
   * @param {boolean} waits @param {(value: any) => boolean} accepts
   * @returns {Promise<{value?: any, render?: Render}>}
   */
  async read(key, dataTags, waits = true, accepts = () => true) {
    const { store, revalidations, settings } = this;
    const name = this.prefix + key;
    const deadline = now() + (waits ? settings.maxWait : 0);
    try {
      for (let tries = 0; tries < 2 && !revalidations.isBehind; tries++) {
        const entry = await this.#awaitEntry(name, deadline);
        const found = entry.value;
        if (found && dataTags && !(accepts(found.value) && (await revalidations.noneSince(found.position, [...found.tags, ...dataTags])))) {
          const hash = createHash("sha1").update(entry.data ?? "").digest("hex");
          await within(this.driver.send(["EVAL", DELETE_VALUE, "1", name, hash], name), settings.requestTimeout);
          continue;
        }
        if (!found && !entry.token) break;
        store.count(found ? "hits" : "misses");
        if (!entry.token || (found && entry.lease && now() < entry.lease.began + settings.maxWait)) return { value: found.value };
        store.count("loads");
        if (entry.lease) {
          store.count("fallbacks");
          store.extend(name, entry);
        }
        const position = dataTags && (await revalidations.record());
        return { value: found?.value, render: { name, entry: { ...entry, data: null, value: null }, position, began: now() } };
      }
    } catch (error) {
      store.warn("The cache cannot be read, so pages are rendered without it", error);
    }
    for (const counter of /** @type {const} */ (["misses", "loads", "fallbacks"])) store.count(counter);
    return {};
  }

  /** @param {string} name @param {number} deadline */
  async #awaitEntry(name, deadline) {
    let entry = await this.store.read(name, true, true);
    const awaited = entry.lease;
    const end = Math.min(deadline, (awaited?.began ?? Infinity) + this.settings.maxWait);
    if (entry.state === "busy" && now() < end) this.store.count("waits");
    while (entry.state === "busy" && now() < end && (entry.lease ?? awaited)?.id === awaited?.id) entry = await this.#poll(name);
    return entry;
  }

  /** Waiters share a request only until it is sent, so its reply is new enough for all of them. @param {string} name */
  async #poll(name) {
    const shared = this.#polls.get(name);
    if (shared) return shared.then((entry) => (ownsLease(entry) ? empty("busy") : { ...entry, value: this.store.decode(entry.data) }));
    const poll = sleep(millis(POLL)).then(() => {
      this.#polls.delete(name);
      return this.store.read(name, true, true);
    });
    this.#polls.set(name, poll);
    return poll;
  }

  /** Returns false if the value may be outdated. @param {Render} render @param {unknown} value @param {Policy} policy */
  async write({ name, entry, position }, value, policy) {
    const { store, revalidations, settings } = this;
    const tags = [...policy.tags, EVERYTHING];
    const ttl = Math.min(policy.ttl, settings.maxTtl);
    const stale = Math.max(0, Math.min(policy.stale, settings.maxTtl - ttl));
    try {
      const scoped = revalidations.scoped(tags);
      if (ttl > 0 && store.acceptsTags(scoped)) await store.write(name, { ...entry, data: store.encode({ value, tags, position }) }, { ttl, stale }, scoped);
      return !position || (await revalidations.noneSince(position, tags));
    } catch (error) {
      store.warn("A render was not stored", error);
      return false;
    }
  }

  /** @param {string} key */
  delete(key) {
    return within(this.store.delete([this.prefix + key]), this.settings.requestTimeout);
  }
}

module.exports = { LEASE, Renders, handlerSettings };
