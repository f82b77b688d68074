// Deadlines, and the bound on concurrent loads. Times are seconds.
"use strict";
const { performance } = require("node:perf_hooks");
const { CacheTimeout } = require("./errors.js");

const POLL = 0.02;
const TIMER_MAX = 2 ** 31 - 1;

const now = () => performance.now() / 1000;
/** @param {number} seconds */
const millis = (seconds) => Math.ceil(seconds * 1000);

/**
 * Rejects when the time is over. The work itself goes on.
 * @template T
 * @param {Promise<T>} work
 * @param {number} seconds
 * @returns {Promise<T>}
 */
function within(work, seconds) {
  return new Promise((resolve, reject) => {
    // After a stall of the event loop, replies that have already arrived are read first.
    const expire = () => setImmediate(() => reject(new CacheTimeout()));
    const timer = setTimeout(expire, Math.min(Math.max(millis(seconds), 1), TIMER_MAX));
    work.then(
      (value) => {
        // Node then keeps its list of the timers with this delay, which it would otherwise build again for each request.
        clearTimeout(timer.unref());
        resolve(value);
      },
      (error) => {
        clearTimeout(timer);
        reject(error);
      },
    );
  });
}

/**
 * Rejects with the reason of an abort. The work itself goes on.
 * @template T
 * @param {Promise<T>} work
 * @param {AbortSignal | undefined} signal
 * @returns {Promise<T>}
 */
function unlessAborted(work, signal) {
  if (!signal) return work;
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort);
    work.then(resolve, reject).finally(() => signal.removeEventListener("abort", abort));
  });
}

class Semaphore {
  /** @type {Set<() => void>} */
  #waiters = new Set();
  #free;

  /** @param {number} permits */
  constructor(permits) {
    this.#free = permits;
  }

  tryAcquire() {
    if (this.#free <= 0) return false;
    this.#free--;
    return true;
  }

  /** @param {number} deadline @param {string} refusal The message of the error at the deadline. */
  async acquire(deadline, refusal) {
    if (this.tryAcquire()) return;
    let wake = () => {};
    const woken = new Promise((resolve) => this.#waiters.add((wake = () => resolve(null))));
    await within(woken, deadline - now()).catch(() => {
      if (this.#waiters.delete(wake)) throw new CacheTimeout(refusal);
    });
  }

  release() {
    const [next] = this.#waiters;
    if (this.#waiters.delete(next)) next();
    else this.#free++;
  }
}

module.exports = { POLL, Semaphore, TIMER_MAX, millis, now, unlessAborted, within };
