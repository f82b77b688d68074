// The times and tags that a cache or its functions declare for a key. Every way to store that key gets them.
"use strict";

/**
 * @import { Key, Policy } from "./index.js"
 * @import { Keys } from "./functions.js"
 */

/** An application may cache a function for each of its tenants. */
const FUNCTIONS_MAX = 1000;

class Kinds {
  /** By the shapes of their keys. @type {Map<string, Keys>} */
  #functions = new Map();
  #settings;

  /** @param {import("./settings.js").Settings} settings */
  constructor(settings) {
    this.#settings = settings;
  }

  /** @param {Keys} keys */
  declare(keys) {
    if (keys.shapeId && this.#functions.size < FUNCTIONS_MAX) this.#functions.set(keys.shapeId, keys);
  }

  /** The policy of the function that has this key. @param {Key} key */
  #policyOf(key) {
    let found;
    for (const keys of this.#functions.values()) {
      const policy = keys.policyFor(key);
      if (policy && (!found || keys.rank > found.keys.rank)) found = { keys, policy };
    }
    return found;
  }

  /** The call's times come first, then those of the function that has all these keys, and then the cache's. @param {readonly Key[]} keys @param {Policy} own */
  lifetime(keys, { ttl, stale }) {
    const [first, ...others] = ttl === undefined && this.#functions.size ? keys.map((key) => this.#policyOf(key)) : [];
    const declared = first && others.every((it) => it?.keys === first.keys) ? first.policy : undefined;
    const chosen = ttl ?? declared?.ttl ?? this.#settings.ttl;
    if (chosen === undefined) throw new RangeError("the call needs a ttl, because neither the cache nor one of its functions declares one for all of its keys");
    return { ttl: chosen, stale: stale ?? declared?.stale ?? this.#settings.stale };
  }

  /** @param {Key} key @returns {readonly string[]} */
  tags(key) {
    const own = this.#settings.tags?.(key) ?? [];
    if (!Array.isArray(own)) throw new TypeError("the function 'tags' must return an array of strings");
    if (!this.#functions.size) return own;
    // A tag may be an argument that the key lacks.
    return [...own, ...(this.#policyOf(key)?.policy.tags ?? []).filter((it) => typeof it === "string")];
  }
}

module.exports = { Kinds };
