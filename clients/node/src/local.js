// The optional cache in the memory of the process. It serves copies only while its listener receives invalidations.
"use strict";
const { setImmediate: nextTurn } = require("node:timers/promises");
const { Listener, SILENCE } = require("./listener.js");
const { isFollowed } = require("./postgres.js");
const { now } = require("./waiting.js");

const CHANGES_MAX = 10_000;
const RETRY = 1;
const TURN = 0.005;

/** When this process has last invalidated each tag. A copy in any of its caches may have inherited one. Earlier ones count as all tags. */
const tagChanges = { all: -Infinity, last: -Infinity, followed: -Infinity, /** @type {Map<string, number>} */ each: new Map() };

/** @param {string[]} tags */
function noteInvalidated(tags) {
  tagChanges.last = now();
  for (const tag of tags) tagChanges.each.set(tag, tagChanges.last);
  if (tagChanges.each.size > CHANGES_MAX) Object.assign(tagChanges, { all: tagChanges.last, each: new Map() });
}

/** A writer has waited for the follower, which may have invalidated any of its tags. */
function noteFollowed() {
  tagChanges.last = tagChanges.followed = now();
}

/** @param {{validAt: number, tags: string[]}} copy */
const hasChangedTag = ({ validAt, tags }) => tags.some((tag) => validAt <= (tagChanges.each.get(tag) ?? tagChanges.all) || (validAt <= tagChanges.followed && isFollowed(tag)));

class Local {
  /** The least recently used comes first. @type {Map<string, {validAt: number, freshUntil: number, data: Buffer | null, tags: string[]}>} */
  #entries = new Map();
  /** The recent changes of single keys. Earlier ones count as changes of all keys, at `#changedAt`. @type {Map<string, number>} */
  #changes = new Map();
  #changedAt = -Infinity;
  #retryAt = -Infinity;
  /** @type {Listener | undefined} */
  #listener;
  readAt = now();

  /** @param {import("./driver.js").Driver} driver @param {import("./store.js").Store} store @param {string} prefix @param {import("./settings.js").Settings} settings */
  constructor(driver, store, prefix, { localTtl, localSize }) {
    this.driver = driver;
    this.store = store;
    this.prefix = prefix;
    this.ttl = localTtl;
    this.size = localSize;
  }

  /** Hits wait for nothing, so a stream of them would never let the event loop read a notice. */
  needsTurn() {
    return now() >= this.readAt + TURN;
  }

  async takeTurn() {
    await nextTurn();
    this.readAt = now();
  }

  /** Is called by the listener when it ends. @param {unknown} error */
  stop(error) {
    this.#listener = undefined;
    this.#retryAt = now() + RETRY;
    this.forget();
    if (error) this.store.warn("The local cache is off until it can receive invalidations", error);
  }

  close() {
    this.#listener?.close();
    this.#retryAt = Infinity;
  }

  /** The time until which all notices have arrived. */
  confirmedAt() {
    return (this.#listener?.heardUntil ?? -Infinity) - SILENCE;
  }

  #isCurrent() {
    return now() < (this.#listener?.heardUntil ?? -Infinity);
  }

  /** @param {string} name @param {number} ttl */
  get(name, ttl) {
    const entry = this.#entries.get(name);
    this.#entries.delete(name);
    if (!entry || now() >= Math.min(entry.validAt + Math.min(this.ttl, ttl), entry.freshUntil) || !this.#isCurrent()) return undefined;
    // No notice comes for an invalidation that has failed.
    if (entry.validAt <= this.store.backlog.grownAt || (entry.validAt <= tagChanges.last && hasChangedTag(entry))) return undefined;
    this.#entries.set(name, entry);
    return entry;
  }

  /** @param {string} name @param {import("./store.js").Entry} entry */
  put(name, { validAt, data, isStale, freshUntil = Infinity, tags = [] }) {
    // After a hit, the client is known to reach the server.
    if (!this.#listener && now() >= this.#retryAt) void (this.#listener = new Listener(this, this.driver)).run();
    // A reply that was on its way during an invalidation may hold the old value.
    if (validAt <= (this.#changes.get(name) ?? this.#changedAt) || isStale || !this.#isCurrent()) return;
    // Without a copy, the entry would keep the client's whole read buffer alive.
    this.#entries.set(name, { validAt, freshUntil, tags, data: data && Buffer.from(data) });
    if (this.#entries.size > this.size) {
      const [oldest] = this.#entries.keys();
      this.#entries.delete(oldest);
    }
  }

  /** @param {string[]} [names] All keys by default. */
  forget(names) {
    if (!names) this.#entries.clear();
    for (const name of names ?? []) {
      this.#entries.delete(name);
      this.#changes.set(name, now());
    }
    if (names && this.#changes.size <= CHANGES_MAX) return;
    this.#changes.clear();
    this.#changedAt = now();
  }
}

module.exports = { Local, noteFollowed, noteInvalidated };
