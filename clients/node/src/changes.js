// When this process has last changed each key, tag and pattern. Values that the server has not confirmed are checked against it.
"use strict";
const { isFollowed } = require("./postgres.js");
const { now } = require("./waiting.js");

const CHANGES_MAX = 20_000;

class Changes {
  /** Nothing is recorded until a cache has an option that needs it. */
  isWanted = false;
  /** The oldest comes first. @type {Map<string, number>} */
  #times = new Map();
  /** The changes that have been forgotten count as changes of everything. */
  #floor = -Infinity;

  /** `scope` stands for any tag of a scope, `prefix` for any pattern of a cache, and `followed` for any row. @param {"key" | "tag" | "scope" | "prefix" | "followed"} kind @param {string[]} items */
  note(kind, items) {
    for (const item of this.isWanted ? items : []) {
      this.#times.delete(`${kind} ${item}`);
      this.#times.set(`${kind} ${item}`, now());
      if (this.#times.size <= CHANGES_MAX) continue;
      const [[oldest, time]] = this.#times;
      this.#times.delete(oldest);
      this.#floor = time;
    }
  }

  /** An entry whose tags are unknown may have any of its scope. @param {string} name @param {string} scope @param {string[] | undefined} tags */
  last(name, scope, tags) {
    const prefixes = [...name.matchAll(/:/g)].map(({ index }) => `prefix ${name.slice(0, index + 1)}`);
    const marks = [`key ${name}`, ...prefixes, ...(tags?.map((tag) => `tag ${tag}`) ?? [`scope ${scope}`])];
    if (tags?.some(isFollowed)) marks.push("followed ");
    return marks.reduce((last, mark) => Math.max(last, this.#times.get(mark) ?? this.#floor), -Infinity);
  }
}

module.exports = { changes: new Changes() };
