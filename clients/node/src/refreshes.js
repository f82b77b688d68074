// Decides what becomes of a token that arrives with a usable value: the caller refreshes it, the background does, or nobody does yet.
"use strict";
const { Crowd } = require("./crowd.js");
const { Load } = require("./loading.js");
const { within } = require("./waiting.js");

/** @import { Call, Item, Parts } from "./cache.js" */

class Refreshes {
  /** @type {Map<Load, Promise<unknown>>} */
  #running = new Map();
  #isClosed = false;

  /** Returns the items without the tokens that the caller need not use. @param {Parts} parts @param {Call} call @param {Item[]} items @returns {Item[]} */
  takeOver(parts, call, items) {
    const { settings, store } = parts;
    const due = items.filter(({ entry }) => entry.state === "hit" && entry.token);
    if (!due.length || call.isWarming) return items;
    // A reply may have been on its way when the pause began.
    const unused = new Set(due.filter(({ name }) => store.isResting(name)));
    const wanted = new Set(settings.backgroundRefresh ? due.filter((item) => !unused.has(item)) : []);
    if (wanted.size && !this.start(parts, call, [...wanted])) {
      store.warnOnce("refreshes", `'maxRefreshes' (${settings.maxRefreshes}) refreshes are running, so further stale values are served without one. Check the source, or raise that option.`);
      for (const item of wanted) {
        store.rest(item.name);
        unused.add(item);
      }
    }
    for (const { name, entry } of unused) void store.release(name, entry);
    return items.map((item) => (unused.has(item) || wanted.has(item) ? { ...item, entry: { ...item.entry, token: null } } : item));
  }

  /** @param {Parts} parts @param {Call} call @param {Item[]} items */
  start(parts, call, items) {
    if (this.#running.size >= parts.settings.maxRefreshes || this.#isClosed) return false;
    const load = new Load(parts, call, items.map((item) => ({ ...item, crowd: Crowd.of(parts.crowds, item.name) })));
    const ended = load.inBackground().catch((error) => parts.store.warn("A refresh failed, so the cached value is served", error));
    this.#running.set(load, ended.finally(() => this.#running.delete(load)));
    return true;
  }

  /** Waits for the running refreshes, and then aborts them. @param {number} seconds */
  async finish(seconds) {
    this.#isClosed = true;
    await within(Promise.all(this.#running.values()), seconds).catch(() => {});
    await Promise.all([...this.#running.keys()].map((load) => load.abandon()));
  }
}

module.exports = { Refreshes };
