// Reads and stores for a framework that renders between two separate calls, and may never make the second one.
//
// Next.js decides when an entry is due, so the server only keeps entries and never asks for a refresh.
"use strict";
const { deserialize, serialize } = require("node:v8");
const { driverFor } = require("../driver.js");
const { settingsFor } = require("../settings.js");
const { Store, TAGS_MAX } = require("../store.js");
const { Locks } = require("./locks.js");
const { Revalidations, clock } = require("./revalidations.js");

/**
 * @import { Position, Verdict } from "./revalidations.js"
 * @typedef {object} Render The right to store what a render that begins now produces.
 * @property {string} name
 * @property {Position} [position] Images have none, because nothing revalidates them.
 * @property {number} began
 * @property {number} [seen] When the entry was stored that the render replaces.
 * @property {import("./requests.js").Lock} [lock]
 */
/**
 * @typedef {object} Reading
 * @property {import("./requests.js").Request} request
 * @property {string[]} tags The reader's own.
 * @property {(value: any) => Verdict} byAge
 * @property {(verdict: Verdict) => boolean} willRender Whether a render is likely to follow if the entry is due.
 * @property {() => Promise<{value: any, tags: string[], build: string, key: string} | undefined>} [built] The page from the build. Data has no such function.
 */
/**
 * @typedef {object} Found Without a render, the cache is unavailable.
 * @property {any} [value] It is withheld if one of its tags has expired.
 * @property {Verdict} verdict
 * @property {Render} [render]
 * @property {boolean} [isRefreshing] Another request is rendering the stale entry.
 */

const OPTIONS = ["maxWait", "maxTtl", "requestTimeout", "onEvent", "onWarning"];

/** @param {string} name @param {import("./index.js").HandlerOptions} options */
function handlerSettings(name, options) {
  const unknown = Object.keys(options).find((option) => !OPTIONS.includes(option));
  if (unknown) throw new TypeError(`unknown option '${unknown}'`);
  const { maxTtl = 86_400, ...others } = options;
  if (!(maxTtl > 0 && maxTtl <= 1e9)) throw new RangeError("maxTtl must be above 0, and at most 1e9");
  // Pages contain Buffers and Maps.
  const codec = { encode: serialize, decode: deserialize };
  return { ...settingsFor(name, { requestTimeout: 1, ...others, codec, jitter: 0 }), maxTtl };
}

class Renders {
  /** @param {import("../index.js").Client} client @param {ReturnType<typeof handlerSettings>} settings */
  constructor(client, settings) {
    const driver = driverFor(client);
    this.settings = settings;
    this.store = new Store(driver, settings);
    this.prefix = `${driver.prefix}${settings.tagScope}:`;
    this.revalidations = new Revalidations(this.store, this.prefix, settings);
    this.locks = new Locks(this.store, settings.maxWait);
  }

  /** @param {string} key @param {Reading} reading @returns {Promise<Found>} */
  async read(key, reading) {
    const { store } = this;
    /** @type {Found} */
    const found = await this.#claim(this.prefix + key, reading).catch((error) => {
      store.warn("The cache cannot be read, so pages are rendered without it", error);
      return { verdict: "expired" };
    });
    store.count(found.verdict === "expired" ? "misses" : "hits");
    if (found.verdict !== "fresh" && !found.isRefreshing && reading.willRender(found.verdict)) {
      store.count("loads");
      if (!found.render?.lock) store.count("fallbacks");
    }
    return found;
  }

  /** @param {string} name @param {Reading} reading @returns {Promise<Found>} */
  async #claim(name, reading) {
    for (let hasWaited = false; ; hasWaited = true) {
      const found = await this.#look(name, reading);
      if (found.verdict === "fresh" || !found.render || !reading.willRender(found.verdict)) return found;
      const { lock, holder } = await this.locks.take(name, reading.request, !reading.built);
      if (lock) return this.#lookAgain(name, reading, lock);
      if (holder && found.verdict === "stale") return { ...found, isRefreshing: true };
      // If the awaited render has brought nothing, the waiters do not take turns.
      if (!holder || hasWaited) return found;
      this.store.count("waits");
      await this.locks.wait(name, holder);
    }
  }

  /** The last holder of the lock may have stored the entry just before. @param {string} name @param {Reading} reading @param {import("./requests.js").Lock} lock */
  async #lookAgain(name, reading, lock) {
    let found;
    try {
      found = await this.#look(name, reading);
      // A stale entry is served first, and rendered in the background.
      lock.outlivesResponse = found.verdict === "stale";
      if (found.render && found.verdict !== "fresh") found.render.lock = lock;
      return found;
    } finally {
      if (!found?.render?.lock) void lock.release();
    }
  }

  /** @param {string} name @param {Reading} reading @returns {Promise<Found>} */
  async #look(name, reading) {
    const { store, revalidations } = this;
    if (revalidations.isBehind) return { verdict: "expired" };
    const { state, value: entry } = await store.peek(name, true);
    if (state === "down") return { verdict: "expired" };
    const built = entry ? undefined : await reading.built?.();
    const { verdict, position } = await (built
      ? revalidations.checkBuilt(built, built.value.lastModified, built.tags)
      : revalidations.check(entry?.position, entry ? [...entry.tags, ...reading.tags] : []));
    const render = { name, position, began: clock(), seen: entry?.stored };
    const value = (entry ?? built)?.value;
    if (!value || verdict === "expired") return { verdict: "expired", render };
    const byAge = reading.byAge(value);
    return { value, render, verdict: byAge === "fresh" ? verdict : byAge };
  }

  /**
   * Returns false if the value may be outdated.
   * @param {Render} render @param {unknown} value @param {{ttl?: number, tags: string[], replaces?: {build: string, key: string}}} policy
   */
  async write(render, value, { ttl = Infinity, tags, replaces }) {
    const { store, revalidations, settings } = this;
    const { name, position } = render;
    try {
      const [{ verdict }, { state, value: other }] = await Promise.all([revalidations.check(position, tags), store.peek(name, true)]);
      // Of two overlapping renders, the first to finish wins, unless the other began after a revalidation.
      const isBeaten = position && other?.stored !== render.seen && other?.position?.epoch === position.epoch && other.position.number >= position.number;
      if (verdict === "expired" || isBeaten || state === "down") {
        store.count("refusedStores");
      } else if (ttl > 0) {
        if (replaces) await revalidations.markReplaced(replaces);
        // The server's index only frees the memory of expired entries early, so an entry can do without it.
        const indexed = revalidations.scoped(tags).slice(0, TAGS_MAX);
        await store.put(name, store.encode({ value, tags, position, stored: clock() }), { ttl: Math.min(ttl, settings.maxTtl), stale: 0 }, indexed);
        await this.locks.clear(name);
      }
      return verdict === "fresh";
    } catch (error) {
      store.warn("A render was not stored", error);
      return false;
    } finally {
      await render.lock?.release();
    }
  }
}

module.exports = { Renders, handlerSettings };
