// The rules for waiting: when a caller stops waiting for another caller's load. Nothing here sends a request.
//
// A load may have begun before an invalidation, even one by another process. A caller therefore accepts a result only if its
// `validAt` is later than the start of the call.
"use strict";
const { empty, ownsLease } = require("./store.js");
const { TIMER_MAX, millis, now } = require("./waiting.js");

/**
 * @import { Entry } from "./store.js"
 * @typedef {{entry: Entry, created: number, began: number, abortUnlessWanted: () => void}} Running A load of one key in this process. It may wait for `maxLoads` before it begins.
 */

const LEASE_ID_LENGTH = 16;

/** The callers and loads of one missing key in this process. */
class Crowd {
  /** @type {Set<() => void>} */
  #sleepers = new Set();
  waiters = 0;
  /** When each call began that still needs the key, whether it waits or loads. @type {Map<object, number>} */
  calls = new Map();
  /** @type {Running[]} */
  loads = [];
  /** One waiter asks the server for all. @type {object | undefined} */
  poller;
  seen = empty("busy");
  /** When a load of this process last took or ended a lease, which outdates earlier replies. */
  changedAt = -Infinity;
  result = empty("busy");
  /** @type {{error: unknown, validAt: number, tags: string[], inherited: Set<string>} | undefined} */
  failure;

  /** @param {() => void} onEmpty */
  constructor(onEmpty) {
    this.onEmpty = onEmpty;
  }

  /** Returns the crowd of a key, which is created if it has none. @param {Map<string, Crowd>} crowds @param {string} name */
  static of(crowds, name) {
    /** @type {Crowd} */
    const crowd = crowds.get(name) ?? new Crowd(() => crowds.get(name) === crowd && crowds.delete(name));
    crowds.set(name, crowd);
    return crowd;
  }

  dismissIfEmpty() {
    if (!this.waiters && !this.loads.length) this.onEmpty();
  }

  /** @param {number} until @returns {Promise<void>} */
  sleep(until) {
    return new Promise((resolve) => {
      const wake = () => {
        clearTimeout(timer);
        this.#sleepers.delete(wake);
        resolve();
      };
      const timer = setTimeout(wake, Math.min(Math.max(millis(until - now()), 1), TIMER_MAX));
      this.#sleepers.add(wake);
    });
  }

  wake() {
    for (const wake of this.#sleepers) wake();
  }

  /** @param {Entry} entry */
  observe(entry) {
    const { seen } = this;
    if (entry.state === "hit") {
      if (entry.validAt > this.result.validAt) this.result = entry;
      this.wake();
    } else if (ownsLease(entry)) {
      this.seen = empty("busy");
      this.changedAt = now();
    } else if (entry.validAt >= seen.validAt || entry.state === "down") {
      if (entry.state !== seen.state || entry.lease?.id !== seen.lease?.id || (seen.validAt <= this.changedAt && this.changedAt < entry.validAt)) this.wake();
      this.seen = entry;
    }
  }
}

/** One call's wait for one key. */
class Waiter {
  /** @type {string | undefined} */
  #awaited;
  #isVoided = false;

  /** @param {Crowd} crowd @param {import("./settings.js").Settings} settings @param {number} began @param {number} waited By outer calls. */
  constructor(crowd, settings, began, waited) {
    this.crowd = crowd;
    this.settings = settings;
    this.began = began;
    this.shareAt = began - waited + settings.maxWait;
  }

  isInformed() {
    // Asking an unreachable server again would only add its timeout to the call.
    const { seen, changedAt } = this.crowd;
    return seen.state === "down" || seen.validAt > Math.max(this.began, changedAt);
  }

  /** When this waiter starts a load for its crowd, unless a value or another reply arrives first. */
  loadsAt() {
    const { seen, loads } = this.crowd;
    // A load before the first poll would have no token.
    if (!this.isInformed()) return Infinity;
    // Without leases, only the loads of this process count.
    if (seen.state !== "busy") return this.#after(loads, loads.length - 1);
    if (seen.lease) {
      this.#awaited ??= seen.lease.id;
      this.#isVoided ||= seen.lease.id !== this.#awaited;
      this.shareAt = Math.min(this.shareAt, Math.max(this.began, seen.lease.began + this.settings.maxWait));
    }
    const further = loads.filter((load) => this.#isSecondChance(load));
    const shared = further.filter((load) => !ownsLease(load.entry));
    return Math.max(this.#isVoided ? -Infinity : this.shareAt, this.#after(further, shared.length));
  }

  /** The end of the pause after the last of these loads. Its bound leaves each caller the time for a load. @param {Running[]} loads @param {number} doublings */
  #after(loads, doublings) {
    const { maxWait, timeout } = this.settings;
    const first = Math.min(maxWait, timeout);
    return loads.length ? loads[loads.length - 1].created + Math.min(first * 2 ** doublings, Math.max(first, timeout / 2)) : -Infinity;
  }

  /** Whether a load is not the one that this waiter has given up on, and can still give it a valid value. @param {Running} load */
  #isSecondChance(load) {
    const lease = load.entry.lease?.id ?? load.entry.token?.toString("latin1", 0, LEASE_ID_LENGTH);
    if (ownsLease(load.entry) && (this.#awaited ?? lease) === lease) return false;
    return load.began > this.began || lease === this.crowd.seen.lease?.id;
  }
}

module.exports = { Crowd, Waiter };
