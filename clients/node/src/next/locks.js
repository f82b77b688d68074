// Tells other requests that a render is running. A lock only saves work: no stored value depends on it.
//
// Next.js does not report a render that fails, and it looks some entries up without rendering them. A lock therefore also ends with
// the request that has taken it, or shortly afterwards if that request upgrades a shell, and at the latest after `maxWait`.
"use strict";
const { randomUUID } = require("node:crypto");
const { setTimeout: sleep } = require("node:timers/promises");
const { POLL, millis, now } = require("../waiting.js");

/** @import { Lock, Request } from "./requests.js" */

const LOCK_MAX = 3600;
// Data that is never stored, such as a `fetch` that gets a 404, would make each request wait for the whole response of another.
// Its lock is therefore replaced with this marker, for which nobody waits. A stored value removes the marker.
const UNSTORED = "unstored";
const RELEASE = `
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return end
redis.call('DEL', KEYS[1])
if ARGV[2] then redis.call('SET', KEYS[1], ARGV[2], 'EX', 10) end`;

class Locks {
  /** @type {Map<string, Promise<string>>} */
  #polls = new Map();

  /** @param {import("../store.js").Store} store @param {number} maxWait */
  constructor(store, maxWait) {
    this.store = store;
    this.seconds = Math.min(maxWait, LOCK_MAX);
  }

  /**
   * Returns the lock, or the ID of another request's. It returns neither if this request has it already, if nobody should wait, or if the cache is full.
   * @param {string} name @param {Request} request @param {boolean} isData @returns {Promise<{lock?: Lock, holder?: string}>}
   */
  async take(name, { locks }, isData) {
    const [key, id] = [lockKey(name), randomUUID()];
    if (locks.has(name)) return {};
    try {
      const holder = await this.store.request(["SET", key, id, "NX", "GET", "PX", `${millis(this.seconds)}`], key);
      if (holder) return locks.has(name) || `${holder}` === UNSTORED ? {} : { holder: `${holder}` };
    } catch (error) {
      if (/\bOOM /.test(`${error}`)) return {};
      throw error;
    }
    const expiry = setTimeout(() => locks.delete(name), millis(this.seconds)).unref();
    const release = async (isUnused = false) => {
      clearTimeout(expiry);
      if (locks.get(name) === lock && locks.delete(name)) await this.store.request(["EVAL", RELEASE, "1", key, id, ...(isData && isUnused ? [UNSTORED] : [])], key).catch(() => {});
    };
    const lock = { release, outlivesResponse: false };
    locks.set(name, lock);
    return { lock };
  }

  /** Ends the waiting for an entry that has been stored, even if another request has its lock. @param {string} name */
  async clear(name) {
    await this.store.request(["DEL", lockKey(name)], lockKey(name));
  }

  /** Returns when that holder's lock has ended. @param {string} name @param {string} holder */
  async wait(name, holder) {
    const deadline = now() + this.seconds;
    while (now() < deadline && (await this.#poll(lockKey(name))) === holder);
  }

  /** @param {string} key */
  #poll(key) {
    const poll = this.#polls.get(key) ?? sleep(millis(POLL)).then(async () => {
      this.#polls.delete(key);
      return `${await this.store.request(["GET", key], key)}`;
    });
    this.#polls.set(key, poll);
    return poll;
  }
}

/** Next.js's keys never contain a zero byte. @param {string} name */
const lockKey = (name) => `${name}\0render`;

module.exports = { Locks };
