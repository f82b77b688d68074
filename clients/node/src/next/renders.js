// Reads and stores for a framework that renders between two separate calls, and may never make the second one.
//
// Next.js decides when an entry is due, so the server only keeps entries and never asks for a refresh.
"use strict";
const { deserialize, serialize } = require("node:v8");
const { driverFor } = require("../driver.js");
const { isFollowed } = require("../postgres.js");
const { settingsFor } = require("../settings.js");
const { Store, empty } = require("../store.js");
const { sharedScope } = require("../tags.js");
const { Fallback } = require("./fallback.js");
const { Locks } = require("./locks.js");
const { Revalidations, clock } = require("./revalidations.js");
const { indexed } = require("./tags.js");

/**
 * @import { Position, Verdict } from "./revalidations.js"
 * @typedef {object} Render The right to store what a render that begins now produces.
 * @property {string} name
 * @property {Position} [position] Images have none, because nothing revalidates them.
 * @property {boolean} [isLocal] The cache is unavailable, so only this instance keeps the page.
 * @property {number} began
 * @property {string} [ticket] With it, the server checks the invalidations of other caches.
 * @property {boolean} [isDemanded] The application has asked for it, so it gets no hold-off.
 * @property {number} [seen] When the entry was stored that the render replaces.
 * @property {import("./requests.js").Lock} [lock]
 */
/**
 * @typedef {object} Reading
 * @property {import("./requests.js").Request} request
 * @property {string[]} tags The reader's own.
 * @property {(value: any) => Verdict} byAge
 * @property {(verdict: Verdict) => boolean} willRender Whether a render is likely to follow if the entry is due.
 * @property {boolean} [isPage]
 * @property {() => Promise<{value: any, tags: string[], build: string, key: string} | undefined>} [built] Reads the page, if the build has it.
 */
/**
 * @typedef {object} Found Without a render, nothing can be stored.
 * @property {any} [value] It is withheld if one of its tags has expired.
 * @property {Verdict} verdict
 * @property {Render} [render]
 * @property {boolean} [isRefreshing] Another request is rendering the stale entry.
 */

const FOLLOWED = "A page or function with the tags of `larder follow` is not stored, because Next.js cannot keep its bound. Cache only its data, in a `Cache`.";
const OPTIONS = ["holdoff", "maxWait", "maxTtl", "tagScope", "requestTimeout", "onEvent", "onWarning"];

/** @param {string} name @param {import("./index.js").HandlerOptions} options */
function handlerSettings(name, options) {
  const unknown = Object.keys(options).find((option) => !OPTIONS.includes(option));
  if (unknown) throw new TypeError(`unknown option '${unknown}'`);
  const { maxTtl = 86_400, ...others } = options;
  if (!(maxTtl > 0 && maxTtl <= 1e9)) throw new RangeError("maxTtl must be above 0, and at most 1e9");
  // Pages contain Buffers and Maps.
  const codec = { encode: serialize, decode: deserialize };
  const settings = settingsFor(name, { requestTimeout: 1, ...others, codec, jitter: 0 });
  return { ...settings, name, maxTtl, givenScope: options.tagScope };
}

/** Adds an entry's age to the verdict of its tags. @param {any} value @param {Verdict} verdict @param {Render} render @param {Reading} reading @returns {Found} */
function judged(value, verdict, render, reading) {
  if (!value || verdict === "expired") return { verdict: "expired", render };
  const byAge = reading.byAge(value);
  return { value, render, verdict: byAge === "fresh" ? verdict : byAge };
}

class Renders {
  /** @param {import("../index.js").Client} client @param {ReturnType<typeof handlerSettings>} settings */
  constructor(client, settings) {
    const driver = driverFor(client);
    this.settings = settings;
    this.isOffline = driver.isOffline;
    this.store = new Store(driver, settings);
    this.store.holdsParts = false;
    this.prefix = `${driver.prefix}${settings.name}:`;
    const own = driver.prefix + settings.name;
    this.scopes = [...new Set([own, settings.givenScope === undefined ? sharedScope(own) : driver.prefix + settings.givenScope])];
    this.revalidations = new Revalidations(this.store, this.prefix, { ...settings, scopes: this.scopes });
    this.fallback = new Fallback(this.revalidations);
    this.locks = new Locks(this.store, settings.maxWait);
  }

  /** @param {string} key @param {Reading} reading @returns {Promise<Found>} */
  async read(key, reading) {
    const [{ store }, name] = [this, this.prefix + key];
    const found = await this.#claim(name, reading).then((it) => this.#withTicket(it)).catch((error) => {
      store.warn("The cache cannot be read, so only the pages of the build are served without a render", error);
      return this.#lookLocally(name, reading);
    });
    store.count(found.verdict === "expired" ? "misses" : "hits");
    if (found.verdict !== "fresh" && !found.isRefreshing && reading.willRender(found.verdict)) {
      store.count("loads");
      if (!found.render?.lock) store.count("fallbacks");
    }
    return found;
  }

  /** @param {Found} found */
  async #withTicket(found) {
    const { render, verdict } = found;
    if (!render?.position || verdict === "fresh" || found.isRefreshing) return found;
    try {
      Object.assign(render, { ticket: await this.store.ticket(render.name), began: clock() });
    } catch (error) {
      void render.lock?.release();
      throw error;
    }
    return found;
  }

  /** @param {string} name @param {Reading} reading @returns {Promise<Found>} */
  async #claim(name, reading) {
    for (let hasWaited = false; ; hasWaited = true) {
      const found = await this.#look(name, reading);
      if (found.verdict === "fresh" || !found.render || found.render.isLocal || !reading.willRender(found.verdict)) return found;
      const { lock, holder } = await this.locks.take(name, reading.request, !reading.isPage);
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
    const { store, revalidations, fallback } = this;
    const asOf = clock();
    // A page that is at hand does not wait for a connection that has been lost.
    const isCutOff = reading.built && revalidations.latest > 0 && this.isOffline();
    const { state, value: entry, data } = revalidations.isBehind || isCutOff ? empty("down") : await store.peek(name, true);
    if (state === "down") return this.#lookLocally(name, reading);
    const built = entry ? undefined : await reading.built?.();
    const tags = [...((entry ?? built)?.tags ?? []), ...reading.tags];
    const checked = await (built ? revalidations.checkBuilt(built, built.value.lastModified, tags) : revalidations.check(entry?.position, entry ? tags : [], entry?.began));
    const render = { name, position: checked.position, began: clock(), seen: entry?.stored };
    if (!reading.built) return judged(entry?.value, checked.verdict, render, reading);
    let { verdict } = checked;
    /** @type {import("./fallback.js").Version | undefined} */
    let version = entry ? { value: entry.value, tags: entry.tags, size: data?.length ?? 0 } : undefined;
    if (checked.afterLoss && checked.afterLoss !== "expired") {
      // The page may have missed a revalidation, but only one that is known keeps it from being served during its next render.
      const known = fallback.recall(name, tags, reading.tags);
      version ??= known.version;
      verdict = known.verdict === "expired" ? "expired" : "stale";
    }
    fallback.remember(name, { version: verdict === "expired" ? undefined : version, verdict, asOf });
    return judged((version ?? built)?.value, verdict, render, reading);
  }

  /** Without the cache, only the pages of the build can be served. @param {string} name @param {Reading} reading @returns {Promise<Found>} */
  async #lookLocally(name, reading) {
    const built = await reading.built?.();
    if (!built) return { verdict: "expired" };
    const { version, verdict } = this.fallback.recall(name, built.tags, reading.tags);
    return judged((version ?? built).value, verdict, { name, began: clock(), isLocal: true }, reading);
  }

  /**
   * Returns false if the value may be outdated.
   * @param {Render} render @param {unknown} value @param {{ttl?: number, tags: string[], isBuilt?: boolean, replaces?: {build: string, key: string}}} policy
   */
  async write(render, value, { ttl = Infinity, tags, isBuilt, replaces }) {
    const { store, revalidations, settings } = this;
    const { name, position } = render;
    try {
      const began = render.isDemanded ? undefined : revalidations.serverTime(render.began);
      const data = store.encode({ value, tags, position, began, stored: clock() });
      const all = indexed(this.scopes, tags);
      const names = all?.some(isFollowed) ? store.warnOnce("followed", FOLLOWED) : all;
      const keep = () => isBuilt && this.fallback.keep(name, { value, tags, size: data?.length ?? 0 }, render);
      if (render.isLocal) {
        keep();
        return false;
      }
      const [{ verdict }, { state, value: other }] = await Promise.all([revalidations.check(position, tags), store.peek(name, true)]);
      // Of two overlapping renders, the first to finish wins, unless the other began after a revalidation.
      const isBeaten = position && other?.stored !== render.seen && other?.position?.epoch === position.epoch && other.position.number >= position.number;
      if (verdict === "expired" || isBeaten || state === "down" || !names) {
        store.count("refusedStores");
      } else if (ttl > 0) {
        if (replaces) await revalidations.markReplaced(replaces);
        const times = { ttl: Math.min(ttl, settings.maxTtl), stale: 0, holdsOff: Boolean(render.ticket) && !render.isDemanded };
        // The source has not changed, so other regions keep their copies.
        const isStored = await store.put(name, data, times, names, ["LOCAL", ...(render.ticket ? ["TICKET", render.ticket] : [])]);
        if (!isStored) return false;
        if (verdict === "fresh") keep();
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
