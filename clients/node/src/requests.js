// Sends commands through the application's client, and tells an outage of the server from a mishap of this process.
"use strict";
const { setTimeout: sleep } = require("node:timers/promises");
const { ONLY_SHARD } = require("./breaker.js");
const { CacheError, CacheTimeout } = require("./errors.js");
const { isRefusal } = require("./orphans.js");
const { millis, now, within } = require("./waiting.js");

/** @import { Driver, Word } from "./driver.js" */

const RETRY = 0.1;
/** A deadline that is noticed this much too late has passed in a stall of the event loop. */
const STALL = 0.1;
/** The errors of a server that answers, but cannot serve a key until a failover has ended. */
const IN_FAILOVER = /\b(CLUSTERDOWN|MASTERDOWN|READONLY|TRYAGAIN|LOADING)\b/;

/** @param {unknown} error */
const isAnswer = (error) => isRefusal(error) || IN_FAILOVER.test(`${error}`) || /WRONGPASS|MIXED|CROSSSLOT/.test(`${error}`);
/** Whether the end of a failover could cure an error. @param {unknown} error */
const isPassing = (error) => IN_FAILOVER.test(`${error}`) || !(isAnswer(error) || (error instanceof CacheError && !(error instanceof CacheTimeout)));

class Requests {
  #driver;
  #settings;
  #breaker;
  /** The cache rides out an outage, and no read asks the server. */
  isOut = false;
  /** When a read was last sent for a second time. The first may have taken a lease. */
  repeatedAt = 0;

  /** @param {Driver} driver @param {import("./settings.js").Settings} settings @param {import("./backlog.js").Backlog} backlog */
  constructor(driver, settings, backlog) {
    this.#driver = driver;
    this.#settings = settings;
    this.#breaker = backlog.breaker;
    this.backlog = backlog;
    /** A read has the loader to turn to, whereas a deletion should outlast a failover. */
    this.deletionTimeout = Math.min(2.5 * settings.requestTimeout, settings.timeout);
  }

  /** @param {Word[]} words @param {Word} key */
  request(words, key) {
    return this.noted(this.#driver.send(words, key), key, this.#settings.requestTimeout);
  }

  /** Like `request`, but it outlasts a failover. @param {Word[]} words @param {Word} key */
  requestPatiently(words, key) {
    return this.noted(this.#driver.send(words, key), key, this.deletionTimeout);
  }

  /** Sends a read without a deadline, and repeats it once after a closed connection. @param {Word[]} words @param {string} key */
  sendRead(words, key) {
    const sent = now();
    return this.#driver.send(words, key).catch((error) => {
      if (isAnswer(error) || this.isFailing(key) || now() >= sent + this.#settings.requestTimeout / 2) throw error;
      this.repeatedAt = now();
      return this.#driver.send(words, key);
    });
  }

  /** Gives a request its deadline, and records whether the server has answered. @param {Promise<any>} request @param {Word} key @param {number} seconds */
  async noted(request, key, seconds) {
    const sent = now();
    try {
      let reply;
      try {
        reply = await within(request, seconds);
      } catch (error) {
        if (!(error instanceof CacheTimeout) || now() < sent + seconds + STALL) throw error;
        // The client's own socket timeout has expired in that stall too, so it reconnects and sends the request again.
        reply = await within(request, seconds / 2);
      }
      this.backlog.isCutOff = false;
      this.#breaker.noteAnswer(this.#breaker.streaks.size ? this.#driver.shardOf(key) : ONLY_SHARD, sent);
      return reply;
    } catch (error) {
      this.backlog.isCutOff = !isRefusal(error);
      this.#breaker[isAnswer(error) ? "noteAnswer" : "noteFailure"](this.#driver.shardOf(key), sent);
      throw error;
    }
  }

  /** Whether a read must leave the server alone. @param {string} name */
  isPaused(name) {
    return this.isOut || (this.#breaker.streaks.size > 0 && this.#breaker.isPaused(this.#driver.shardOf(name), this.#driver.isReconnecting()));
  }

  /** @param {string} name */
  isFailing(name) {
    return this.isOut || (this.#breaker.streaks.size > 0 && this.#breaker.isFailing(this.#driver.shardOf(name)));
  }

  /** Whether an invalidation would only wait for its timeout. Tags and patterns have no names, and need all shards. @param {string[]} [names] */
  isKnownDown(names) {
    if (this.isOut || !this.#breaker.streaks.size) return this.isOut;
    // The repetitions of the backlog are probes.
    const probed = this.backlog.isEmpty ? 0 : 2 * this.deletionTimeout;
    const isDown = (/** @type {string} */ shard) => this.#breaker.isDown(shard, this.deletionTimeout, this.#driver.isReconnecting() ? Infinity : probed);
    return names ? names.every((name) => isDown(this.#driver.shardOf(name))) : [...this.#breaker.streaks.keys()].some(isDown);
  }

  /**
   * Repeats an invalidation for as long as a failover may take. If an earlier one waits in the backlog, that time is over.
   * @template T
   * @param {() => Promise<T>} attempt
   */
  async insist(attempt) {
    const deadline = now() + this.deletionTimeout;
    for (;;) {
      try {
        return await attempt();
      } catch (error) {
        if (error instanceof CacheTimeout || !isPassing(error) || !this.backlog.isEmpty || this.#driver.isEnded() || now() >= deadline) throw error;
      }
      await sleep(millis(Math.min(RETRY, deadline - now())));
    }
  }
}

module.exports = { Requests, isAnswer };
