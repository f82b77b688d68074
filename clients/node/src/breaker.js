// Decides from a client's failed requests whether its server is down. Nothing here sends a request.
//
// A cluster's client has a breaker for each primary. Any other client has one, although a proxy may hide several shards behind it.
"use strict";
const { now } = require("./waiting.js");

const FAILURES_BEFORE_PAUSE = 3;
/** While failures alternate with answers, one shard behind a proxy is down, and a few of its keys may come in a row by chance. */
const FAILURES_BESIDE_ANSWERS = 12;
const PAUSE = 1;
/** A failure says nothing about the server after this time. */
const MEMORY = 10;
/** A timer may fire this much too early. */
const TIMER_SLACK = 0.01;
const ONLY_SHARD = "";

class Breaker {
  /** The requests to each shard that have failed in a row. @type {Map<string, {began: number, failedAt: number, failuresLeft: number, pausedUntil: number}>} */
  streaks = new Map();
  /** When the last request that got an answer was sent. */
  #answeredAt = -Infinity;
  #alternatedAt = -Infinity;

  /** @param {string} shard @param {number} sent */
  noteAnswer(shard, sent) {
    this.#answeredAt = sent;
    const streak = this.streaks.size && this.streaks.get(shard);
    if (!streak) return;
    this.streaks.delete(shard);
    if (streak.failuresLeft > 0) this.#alternatedAt = now();
  }

  /** @param {string} shard @param {number} sent */
  noteFailure(shard, sent) {
    if (shard === ONLY_SHARD && this.#answeredAt > sent) {
      this.#alternatedAt = now();
      return;
    }
    // A primary that has been replaced gets no further request.
    for (const [name, { failedAt }] of this.streaks) if (sent >= failedAt + MEMORY) this.streaks.delete(name);
    const isPartial = shard === ONLY_SHARD && sent < this.#alternatedAt + MEMORY;
    const streak = this.streaks.get(shard) ?? { began: sent, failedAt: sent, failuresLeft: isPartial ? FAILURES_BESIDE_ANSWERS : FAILURES_BEFORE_PAUSE, pausedUntil: 0 };
    streak.failedAt = now();
    if (--streak.failuresLeft <= 0) streak.pausedUntil = now() + PAUSE;
    this.streaks.set(shard, streak);
  }

  /** Whether the last request has failed, and only a moment ago. @param {string} shard */
  isFailing(shard) {
    return now() < (this.streaks.get(shard)?.failedAt ?? -Infinity) + PAUSE;
  }

  /** Whether nothing suggests that other keys would get an answer. */
  isWhollyFailing() {
    return this.isFailing(ONLY_SHARD) && now() >= this.#alternatedAt + PAUSE;
  }

  /** After several failures in a row, only one read per pause tries the server, and none while the client waits to reconnect. @param {string} shard @param {boolean} isReconnecting */
  isPaused(shard, isReconnecting) {
    const streak = this.streaks.get(shard);
    if (!streak || streak.failuresLeft > 0) return false;
    if (now() < streak.pausedUntil || isReconnecting) return true;
    streak.pausedUntil = now() + PAUSE;
    return false;
  }

  /**
   * Whether the shard has been silent for longer than a failover takes.
   * @param {string} shard @param {number} seconds @param {number} unprobed For how long it cannot have come back unnoticed.
   */
  isDown(shard, seconds, unprobed) {
    const streak = this.streaks.get(shard);
    return streak !== undefined && streak.failedAt - streak.began >= seconds - TIMER_SLACK && now() < streak.failedAt + PAUSE + unprobed;
  }
}

module.exports = { Breaker, ONLY_SHARD };
