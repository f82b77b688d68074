// The optional cache in the memory of the process.
"use strict";
const { now } = require("./waiting.js");

class Local {
  /** The least recently used comes first. @type {Map<string, {validAt: number, data: Buffer | null}>} */
  #entries = new Map();
  #invalidatedAt = -Infinity;

  /** @param {number} ttl @param {number} size */
  constructor(ttl, size) {
    this.ttl = ttl;
    this.size = size;
  }

  /** @param {string} name @param {number} ttl */
  get(name, ttl) {
    const entry = this.#entries.get(name);
    this.#entries.delete(name);
    if (!entry || now() >= entry.validAt + Math.min(this.ttl, ttl)) return undefined;
    this.#entries.set(name, entry);
    return entry;
  }

  /** @param {string} name @param {import("./store.js").Entry} entry */
  put(name, { validAt, data }) {
    // A reply that was on its way during an invalidation may hold the old value.
    if (validAt <= this.#invalidatedAt) return;
    // Without a copy, the entry would keep the client's whole read buffer alive.
    this.#entries.set(name, { validAt, data: data && Buffer.from(data) });
    if (this.#entries.size > this.size) {
      const [oldest] = this.#entries.keys();
      this.#entries.delete(oldest);
    }
  }

  /** @param {string[]} [names] All keys by default. */
  forget(names) {
    this.#invalidatedAt = now();
    if (names) names.forEach((name) => this.#entries.delete(name));
    else this.#entries.clear();
  }
}

module.exports = { Local };
