// Takes a call from its first replies to its values, by waiting, polling and loading.
"use strict";
const { Crowd, Waiter } = require("./crowd.js");
const { CacheTimeout } = require("./errors.js");
const { Load, accepts, handTags, handed, outerLoads } = require("./loading.js");
const { empty, ownsLease } = require("./store.js");
const { POLL, now, unlessAborted } = require("./waiting.js");

/**
 * @import { Call, Item, Parts } from "./cache.js"
 * @import { Entry } from "./store.js"
 * @typedef {{key: Item["key"], name: string, crowd: Crowd, waiter: Waiter, reply?: Entry}} Place A key that has no value yet.
 */

class Miss {
  /** @type {Set<Place>} */
  #places = new Set();
  /** @type {Map<string, any>} */
  #values = new Map();
  /** @type {Crowd[]} */
  #crowds = [];
  #outer = outerLoads();
  #hasWaited = false;
  #pollAt = -Infinity;

  /** @param {Parts} parts @param {Call} call */
  constructor(parts, call) {
    this.parts = parts;
    this.call = call;
  }

  /** @param {Item[]} items */
  async values(items) {
    handTags(this.parts, this.call.tags);
    try {
      for (const item of items) this.#join(item);
      while (this.#places.size) {
        this.call.signal?.throwIfAborted();
        const load = this.#chooseLoad(this.#collect());
        if (load) for (const { name, entry } of await load.values()) this.#values.set(name, handed(this.parts, entry, this.call).value);
        else if (this.#places.size) await this.#wait();
      }
      return this.#values;
    } finally {
      for (const place of this.#places) {
        if (place.reply) void this.parts.store.release(place.name, place.reply);
        this.#leave(place);
      }
      for (const crowd of this.#crowds) crowd.calls.delete(this);
      for (const crowd of this.#crowds) for (const load of crowd.loads) load.abortUnlessWanted();
    }
  }

  /** @param {Item} item */
  #join({ key, name, entry }) {
    const { crowds, settings, store } = this.parts;
    store.count(entry.state === "hit" ? "hits" : "misses");
    const crowd = Crowd.of(crowds, name);
    crowd.waiters++;
    crowd.calls.set(this, this.call.began);
    this.#crowds.push(crowd);
    const waiter = new Waiter(crowd, settings, this.call.began, this.#outer.reduce((sum, load) => sum + load.waited, 0));
    // The first reply does not describe the lease, so it must not replace one that does.
    this.#places.add({ key, name, crowd, waiter, reply: entry.state === "busy" ? empty("busy") : entry });
  }

  /** @param {Place} place */
  #leave(place) {
    const { crowd } = place;
    this.#places.delete(place);
    crowd.waiters--;
    if (crowd.poller === this) {
      crowd.poller = undefined;
      crowd.wake();
    }
    crowd.dismissIfEmpty();
  }

  /** @param {Entry} entry */
  #mustLoad(entry) {
    if (ownsLease(entry)) return true;
    return entry.state === "hit" ? entry.token && !this.#hasWaited : this.call.isBatch && entry.state !== "busy";
  }

  /** Tells the crowds what the server has answered, and takes the valid results. Returns the keys that this call must load. */
  #collect() {
    const [{ began, isBatch, isWarming }, { outage }] = [this.call, this.parts];
    /** @type {Map<Place, Entry>} */
    const own = new Map();
    for (const place of this.#places) {
      const { name, crowd, reply } = place;
      place.reply = undefined;
      if (reply) crowd.observe(reply);
      const hasResult = accepts(this.call, crowd.result);
      if (!hasResult && crowd.failure && crowd.failure.validAt > began && !isBatch) {
        if (reply) void this.parts.store.release(name, reply);
        handTags(this.parts, crowd.failure.tags, crowd.failure.inherited);
        throw crowd.failure.error;
      }
      const copy = !isWarming && outage?.get(name);
      if (reply && this.#mustLoad(reply)) {
        own.set(place, reply);
      } else if (hasResult) {
        this.#values.set(name, this.parts.store.decode(handed(this.parts, crowd.result, this.call).data));
        outage?.keep(name, crowd.result);
        this.#leave(place);
      } else if (copy) {
        // In an outage, a load that began before this call is recent enough.
        this.#values.set(name, this.parts.store.decode(copy.data));
        this.#leave(place);
      } else if (this.#outer.some((load) => load.parts === this.parts && load.names.has(name))) {
        // The outer load holds the lease, and would wait for itself.
        own.set(place, empty("nested"));
      }
    }
    return own;
  }

  /** Loading its own keys before it waits keeps two overlapping batches from waiting for each other. @param {Map<Place, Entry>} own */
  #chooseLoad(own) {
    const { settings, store } = this.parts;
    const others = [...this.#places].filter((place) => !own.has(place));
    const givesUp = others.some(({ waiter }) => now() >= waiter.loadsAt());
    // A batch takes all its keys along, because a load for each in turn would add up.
    for (const place of givesUp ? others : []) {
      own.set(place, place.crowd.seen);
      if (place.crowd.seen.state !== "busy" || now() < place.waiter.shareAt) continue;
      store.warnOnce("wait", `A load took longer than 'maxWait' (${settings.maxWait} s), so waiting processes load too. Raise that option if your loads are this slow.`);
    }
    if (!own.size) return undefined;
    const load = new Load(this.parts, this.call, [...own].map(([{ key, name, crowd }, entry]) => ({ key, name, crowd, entry })));
    for (const place of own.keys()) this.#leave(place);
    return load;
  }

  /** Returns when the decision may have changed. A batch polls for itself. */
  async #wait() {
    const { call, parts: { store } } = this;
    const [{ crowd, waiter }] = this.#places;
    if (!this.#hasWaited) store.count("waits");
    this.#hasWaited = true;
    if (now() >= call.deadline) throw new CacheTimeout();
    let until = Infinity;
    if (call.isBatch || ((crowd.poller ??= this) === this && crowd.seen.state !== "down")) {
      if (now() >= this.#pollAt || crowd.changedAt > this.#pollAt - POLL) return this.#poll();
      until = this.#pollAt;
    } else if (!waiter.isInformed()) {
      until = now() + POLL;
    }
    return unlessAborted(crowd.sleep(Math.min(until, call.deadline, waiter.loadsAt())), call.signal);
  }

  async #poll() {
    const places = [...this.#places];
    const replies = await this.parts.store.readAll(places.map(({ name }) => name), this.call, true);
    const leased = places.flatMap(({ key, name }, at) => (ownsLease(replies[at]) ? [{ key, name, entry: replies[at] }] : []));
    const taken = new Map(this.parts.refreshes.takeOver(this.parts, this.call, leased).map(({ name, entry }) => [name, entry]));
    places.forEach((place, at) => (place.reply = taken.get(place.name) ?? replies[at]));
    this.#pollAt = now() + POLL;
  }
}

/** The usual miss: this call has the lease, and no other caller of this process wants the key yet. @param {Parts} parts @param {Call} call @param {Item} item */
async function loadAlone(parts, call, { key, name, entry }) {
  handTags(parts, call.tags);
  parts.store.count("misses");
  if (call.signal?.aborted) {
    void parts.store.release(name, entry);
    throw call.signal.reason;
  }
  const crowd = Crowd.of(parts.crowds, name);
  crowd.calls.set(call, call.began);
  crowd.observe(entry);
  try {
    const [loaded] = await new Load(parts, call, [{ key, name, entry, crowd }]).values();
    return handed(parts, loaded.entry, call).value;
  } finally {
    crowd.calls.delete(call);
    for (const load of crowd.loads) load.abortUnlessWanted();
  }
}

module.exports = { Miss, loadAlone };
