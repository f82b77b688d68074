// Revalidates tags on all instances.
//
// The server's index deletes the entries that were stored with a tag. That is not enough for data, which other paths read under
// further tags, and which must be gone before a page can be rebuilt from it. So one hash also numbers the revalidations, and data
// is valid only if none of its tags has a later number. Losing the hash changes its epoch, which invalidates all data.
"use strict";
const { createHash } = require("node:crypto");
const { setTimeout: sleep } = require("node:timers/promises");
const { millis, within } = require("../waiting.js");

/** @typedef {{epoch: string, number: number}} Position */

/** Every entry has this tag, which replaces a backlog that grows too long. */
const EVERYTHING = "_larder_all";
const BACKLOG_MAX = 10_000;
const RETRY_MS = 500;
const RECORD = `
if redis.call('HEXISTS', KEYS[1], 'epoch') == 0 then redis.call('HSET', KEYS[1], 'epoch', table.concat(redis.call('TIME'), '.')) end
local number = redis.call('HINCRBY', KEYS[1], 'number', 1)
for at = 2, #ARGV do redis.call('HSET', KEYS[1], ARGV[at], number) end
redis.call('PEXPIRE', KEYS[1], ARGV[1])
return {redis.call('HGET', KEYS[1], 'epoch'), number}`;

/** @param {string} text */
const digest = (text) => createHash("sha256").update(text).digest("hex").slice(0, 32);
/** Tags share 65,536 fields, which bounds the hash. A collision costs only another load. @param {string} tag */
const field = (tag) => digest(tag).slice(0, 4);

class Revalidations {
  /** The tags whose revalidation has failed. @type {Set<string>} */
  #backlog = new Set();
  /** @type {{tags: Set<string>, sent: Promise<void>} | undefined} */
  #batch;
  /** Nothing is served from the cache until the backlog has reached the server. */
  isBehind = false;

  /** @param {import("../driver.js").Driver} driver @param {import("../store.js").Store} store @param {string} prefix @param {{maxTtl: number, requestTimeout: number}} times */
  constructor(driver, store, prefix, times) {
    this.driver = driver;
    this.store = store;
    this.prefix = prefix;
    this.times = times;
    this.key = `${prefix}revalidations`;
  }

  /** Next.js allows longer tags than the server. @param {string[]} tags */
  scoped(tags) {
    return [...new Set(tags)].map((tag) => this.prefix + (Buffer.byteLength(this.prefix + tag) > 255 ? digest(tag) : tag));
  }

  /** Without tags, this only returns the position for a load that begins now. @param {string[]} tags @returns {Promise<Position>} */
  async record(tags = []) {
    const [epoch, number] = await this.#send(["EVAL", RECORD, "1", this.key, `${millis(2 * this.times.maxTtl)}`, ...tags.map(field)]);
    return { epoch: `${epoch}`, number: Number(number) };
  }

  /** @param {Position} position @param {string[]} tags */
  async noneSince(position, tags) {
    const [epoch, ...numbers] = await this.#send(["HMGET", this.key, "epoch", ...[...new Set(tags)].map(field)]);
    return `${epoch}` === position.epoch && numbers.every((/** @type {Buffer | null} */ it) => Number(it) <= position.number);
  }

  /** Next.js calls each of its handlers with the same tags, and those calls share one revalidation. @param {string[]} tags */
  revalidate(tags) {
    const all = this.#batch?.tags ?? new Set();
    for (const tag of tags) all.add(tag);
    this.#batch ??= {
      tags: all,
      sent: Promise.resolve().then(() => {
        this.#batch = undefined;
        return this.#invalidate([...all]);
      }),
    };
    return this.#batch.sent;
  }

  /** @param {string[]} tags */
  async #invalidate(tags) {
    try {
      await this.record(tags);
      await within(this.store.deleteIndexed(this.scoped(tags)), 10 * this.times.requestTimeout);
    } catch (cause) {
      // The application cannot repeat it, because Next.js revalidates after its code has returned.
      for (const tag of tags) this.#backlog.add(this.#backlog.size < BACKLOG_MAX ? tag : EVERYTHING);
      if (!this.isBehind) void this.#catchUp();
      this.store.warn("A revalidation failed, and is repeated until it succeeds", cause);
    }
  }

  async #catchUp() {
    for (this.isBehind = true; this.#backlog.size; ) {
      await sleep(RETRY_MS, null, { ref: false });
      const tags = [...this.#backlog];
      this.#backlog.clear();
      await this.#invalidate(tags);
    }
    this.isBehind = false;
  }

  /** @param {string[]} words */
  #send(words) {
    return within(this.driver.send(words, this.key), this.times.requestTimeout);
  }
}

module.exports = { EVERYTHING, Revalidations, digest };
