// What this instance knows about the pages of the build, for the time when the cache is down or has been emptied.
//
// It keeps the last version of each such page, and the instance's own revalidations. A page that one of those forbids is expired.
// Another instance may have revalidated a page at any time since its last read, so an outage makes it stale at once. It is then rendered into this memory.
"use strict";
const { clock } = require("./revalidations.js");

/**
 * @import { Revalidations, Verdict } from "./revalidations.js"
 * @typedef {{value: any, tags: string[], size: number}} Version A render that has replaced the build's own.
 * @typedef {object} Known
 * @property {Version} [version]
 * @property {Verdict} verdict By its tags, and not by its age.
 * @property {number} asOf The verdict reflects the revalidations before this time.
 * @property {boolean} [isLocal] It was rendered without the cache.
 * @property {number} [number] The latest position that was known when it was rendered without the cache.
 */

/** For this long, a page that was rendered during an outage counts as fresh. */
const TRUST_MS = 10_000;
const BYTES_MAX = 50 * 1024 * 1024;

class Fallback {
  /** The build bounds the number of pages. @type {Map<string, Known>} */
  #pages = new Map();
  /** The pages that have a version, of which the least recently used comes first. @type {Set<Known>} */
  #versions = new Set();
  #size = 0;

  /** @param {Revalidations} revalidations */
  constructor(revalidations) {
    this.revalidations = revalidations;
  }

  /** @param {string} name @param {Known} known */
  remember(name, known) {
    const earlier = this.#pages.get(name);
    if (earlier) this.#drop(earlier);
    this.#pages.set(name, known);
    if (!known.version) return;
    this.#versions.add(known);
    this.#size += known.version.size;
    for (const oldest of this.#versions) {
      if (this.#size <= BYTES_MAX) break;
      this.#drop(oldest);
    }
  }

  /** The build's own page must not come back in place of its successor. @param {Known} known */
  #drop(known) {
    if (!known.version) return;
    this.#versions.delete(known);
    this.#size -= known.version.size;
    Object.assign(known, { version: undefined, verdict: "expired" });
  }

  /** Keeps a render, unless a later one or a later confirmation of the page is known. @param {string} name @param {Version} version @param {{began: number, isLocal?: boolean}} render */
  keep(name, version, { began, isLocal }) {
    const known = this.#pages.get(name);
    const isOvertaken = known && known.verdict === "fresh" && known.asOf > began;
    if (!isOvertaken) this.remember(name, { version, verdict: "fresh", asOf: began, isLocal, number: this.revalidations.latest });
  }

  /**
   * Judges a page without the server. Without a version, the verdict is about the build's own page.
   * @param {string} name @param {string[]} builtTags @param {string[]} readersTags @returns {{version?: Version, verdict: Verdict}}
   */
  recall(name, builtTags, readersTags) {
    const { version, verdict = "stale", asOf = -Infinity, number = 0, isLocal = false } = this.#pages.get(name) ?? {};
    const own = this.revalidations.judgeOwn([...(version?.tags ?? builtTags), ...readersTags], asOf, isLocal);
    if (verdict === "expired" || own === "expired") return { verdict: "expired" };
    // A later position means that something was revalidated since, but not what.
    const isTrusted = isLocal && verdict === "fresh" && own === "fresh" && clock() < asOf + TRUST_MS && number >= this.revalidations.latest;
    return { version, verdict: isTrusted ? "fresh" : "stale" };
  }
}

module.exports = { Fallback };
