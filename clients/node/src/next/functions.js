// The handler for "use cache".
"use strict";
const { performance } = require("node:perf_hooks");
const { now } = require("../waiting.js");
const { LEASE } = require("./renders.js");
const { digest } = require("./revalidations.js");

/** @import { Render, Renders } from "./renders.js" */

const KEYS_MAX = 10_000;
const RENDERS_MAX = 16;
// Suspicion passes through this many nested functions. Without an end, overlapping functions could suspect each other for ever.
const DEPTH = 4;

class Functions {
  /** The recent renders of each key, newest first. @type {Map<string, Render[]>} */
  #open = new Map();
  /** The functions that are being stored, or were found outdated. @type {Set<{began: number, ended: number, tags: string[], suspicion: Promise<number>}>} */
  #doubts = new Set();

  /** @param {Renders} renders */
  constructor(renders) {
    this.renders = renders;
  }

  /** @param {string} key It contains the build's ID. @param {string[]} softTags */
  async get(key, softTags) {
    const id = digest(key);
    const { value, render } = await this.renders.read(`function:${id}`, softTags);
    if (!render) return value && { ...value, value: new Response(value.value).body };
    const others = this.#open.get(id) ?? [];
    this.#open.delete(id);
    this.#open.set(id, [render, ...others.slice(1 - RENDERS_MAX)]);
    for (const [oldest, [{ began }]] of this.#open) {
      if (this.#open.size <= KEYS_MAX && now() < began + LEASE) break;
      this.#open.delete(oldest);
    }
    return undefined;
  }

  /** @param {string} key @param {Promise<any>} pending */
  async set(key, pending) {
    const entry = await pending;
    // `set` does not say which `get` it answers. Any token from before the function's start is safe, and no later one is.
    const began = (entry.timestamp - performance.timeOrigin) / 1000;
    const render = this.#open.get(digest(key))?.find((it) => it.began <= began + 1e-6);
    const doubt = { began, ended: now(), tags: entry.tags, suspicion: this.#store(render, entry, began) };
    for (const old of this.#doubts) {
      if (now() < old.ended + LEASE) break;
      this.#doubts.delete(old);
    }
    this.#doubts.add(doubt);
    if (!(await doubt.suspicion)) this.#doubts.delete(doubt);
  }

  /** @param {Render | undefined} render @param {any} entry @param {number} began */
  async #store(render, entry, began) {
    const suspicion = await this.suspicionOf(began, entry.tags);
    const value = await new Response(entry.value).arrayBuffer().catch(() => undefined);
    if (!render || !value || suspicion) {
      if (render) await this.renders.store.release(render.name, render.entry);
      return Math.max(0, suspicion - 1);
    }
    // As with Next.js's own handler, an entry ends at its `revalidate` time.
    const ttl = Math.min(entry.revalidate, entry.expire) - (now() - began);
    return (await this.renders.write(render, { ...entry, value }, { ttl, stale: 0, tags: entry.tags })) ? 0 : DEPTH;
  }

  /**
   * Next.js lets a render join a function that another request has begun, even before a revalidation. The render inherits the
   * function's tags, but its token is too new for the server to refuse it. The result is 0 if that cannot have happened.
   * @param {number} began @param {string[]} tags
   */
  async suspicionOf(began, tags) {
    const joined = [...this.#doubts].filter((it) => it.began < began && began < it.ended && it.tags.every((tag) => tags.includes(tag)));
    return Math.max(0, ...(await Promise.all(joined.map((it) => it.suspicion))));
  }
}

module.exports = { Functions };
