// Refuses a cached function whose calls would share a key. The key comes from code, so it is tried with other arguments.
"use strict";

/** @typedef {(...args: any) => {key: import("./index.js").Key}} Describe */

const OWNERS_MAX = 1000;

/** Values that a key which depends on this one can hardly all map to the same text, even if it rounds or clamps. @param {unknown} value */
function substitutes(value) {
  if (typeof value === "number") return [undefined, 0, -987_654_321, 987_654_321];
  if (typeof value === "string") return [undefined, "", "0", "other"];
  return [undefined, true, false];
}

/** A failure shows that an argument is used. @param {() => {key: unknown}} describe @param {unknown} key */
function keeps(describe, key) {
  try {
    return describe().key === key;
  } catch {
    return false;
  }
}

/** The keys of one cached function. */
class Keys {
  /** The positions of the arguments, and "this", that are known to reach the key or are ignored. @type {Set<number | string>} */
  #covered;

  /**
   * @param {Function} fn @param {Describe} describe @param {readonly (number | "this")[]} ignore
   * @param {Map<string, string>} owners The source of the function that has each of the cache's recent keys.
   */
  constructor(fn, describe, ignore, owners) {
    this.source = `${fn}`;
    this.name = fn.name || "the function";
    this.describe = describe;
    this.owners = owners;
    this.#covered = new Set(/\bthis\b/.test(this.source) ? ignore : [...ignore, "this"]);
    // Callers such as `map` pass more arguments than a function takes. Its `length` does not count optional ones.
    const hasOptional = /^[^)]*(=(?!>)|\.\.\.)|\barguments\b|\[native code\]/.test(this.source);
    this.count = hasOptional ? Infinity : fn.length;
  }

  /** @param {unknown} self @param {unknown[]} args @param {import("./index.js").Key} key */
  check(self, args, key) {
    for (let at = 0; at < Math.min(args.length, this.count); at++) {
      if (args[at] === undefined || this.#covered.has(at)) continue;
      const withOther = (/** @type {unknown} */ other) => () => this.describe.apply(self, args.map((it, place) => (place === at ? other : it)));
      this.#cover(at, substitutes(args[at]).every((other) => keeps(withOther(other), key)));
    }
    if (self !== undefined && !this.#covered.has("this")) this.#cover("this", keeps(() => this.describe.apply(undefined, args), key));
    const owner = this.owners.get(`${key}`);
    if (owner === this.source) return;
    if (owner) throw new TypeError(`${this.name} has the same key as another cached function: give each its own text in the key`);
    if (this.owners.size >= OWNERS_MAX) this.owners.clear();
    this.owners.set(`${key}`, this.source);
  }

  /** @param {number | "this"} input @param {boolean} isOmitted */
  #cover(input, isOmitted) {
    if (isOmitted) {
      const [what, cure] = [input === "this" ? "'this'" : `argument ${input}`, `cached(fn, describe, { ignore: [${JSON.stringify(input)}] })`];
      throw new TypeError(`the key of ${this.name} omits ${what}, so a call could get the result of another. If the result does not depend on it, use ${cure}`);
    }
    this.#covered.add(input);
  }
}

module.exports = { Keys };
