// The handler for "use cache".
"use strict";
const { currentRequest } = require("./requests.js");
const { clock } = require("./revalidations.js");
const { digest } = require("./tags.js");

/** @import { Render, Renders } from "./renders.js" */

const KEYS_MAX = 10_000;
const RENDERS_MAX = 16;
/** A function that takes longer may not be stored. */
const RENDER_MS_MAX = 60_000;
// Suspicion passes through this many nested functions. Without an end, overlapping functions could suspect each other for ever.
const DEPTH = 4;

class Functions {
  /** The recent renders of each key, newest first. @type {Map<string, Render[]>} */
  #open = new Map();
  /** The functions that are being stored, or were found outdated. @type {Set<{began: number, ended: number, tags: string[], suspicion: Promise<number>}>} */
  #doubts = new Set();

  /** @param {Renders} renders @param {import("./internals.js").Internals} internals */
  constructor(renders, internals) {
    this.internals = internals;
    this.renders = renders;
  }

  /** @param {string} key It contains the build's ID. @param {string[]} softTags */
  async get(key, softTags) {
    const id = digest(key);
    const isDynamicRead = this.internals.isDynamicRead();
    const { value, verdict, render, isRefreshing } = await this.renders.read(`function:${id}`, {
      request: currentRequest(),
      tags: softTags,
      // As with Next.js's own handler, an entry ends at its `revalidate` time.
      byAge: (it) => (clock() > it.timestamp + Math.min(it.revalidate, it.expire) * 1000 ? "expired" : "fresh"),
      willRender: () => true,
    });
    if (render && verdict !== "fresh") this.#remember(id, render);
    if (verdict === "expired") return undefined;
    // A page must not be built from stale data, so only a dynamic reader leaves the refresh to another request.
    const isDue = verdict === "stale" && !(isRefreshing && isDynamicRead);
    return { ...value, revalidate: isDue ? -1 : value.revalidate, value: new Response(value.value).body };
  }

  /** @param {string} id @param {Render} render */
  #remember(id, render) {
    const others = this.#open.get(id) ?? [];
    this.#open.delete(id);
    this.#open.set(id, [render, ...others.slice(1 - RENDERS_MAX)]);
    for (const [oldest, [{ began }]] of this.#open) {
      if (this.#open.size <= KEYS_MAX && clock() < began + RENDER_MS_MAX) break;
      this.#open.delete(oldest);
    }
  }

  /** @param {string} key @param {Promise<any>} pending */
  async set(key, pending) {
    for (const { lock } of this.#open.get(digest(key)) ?? []) if (lock) lock.isStoring = true;
    const entry = await Promise.resolve(pending).catch(async (error) => {
      await this.#release(key);
      throw error;
    });
    // `set` does not say which `get` it answers. Any position from before the function's start is safe, and no later one is.
    const began = entry.timestamp;
    const render = this.#open.get(digest(key))?.find((it) => it.began <= began + 1e-3);
    const doubt = { began, ended: clock(), tags: entry.tags, suspicion: this.#store(key, render, entry, began) };
    for (const old of this.#doubts) {
      if (clock() < old.ended + RENDER_MS_MAX) break;
      this.#doubts.delete(old);
    }
    this.#doubts.add(doubt);
    if (!(await doubt.suspicion)) this.#doubts.delete(doubt);
  }

  /** @param {string} key */
  #release(key) {
    return Promise.all((this.#open.get(digest(key)) ?? []).map((it) => it.lock?.release()));
  }

  /** @param {string} key @param {Render | undefined} render @param {any} entry @param {number} began */
  async #store(key, render, entry, began) {
    const suspicion = await this.suspicionOf(began, entry.tags);
    const value = await new Response(entry.value).arrayBuffer().catch(() => undefined);
    if (!render || !value || suspicion) {
      await this.#release(key);
      return Math.max(0, suspicion - 1);
    }
    const ttl = Math.min(entry.revalidate, entry.expire) - (clock() - began) / 1000;
    const isCurrent = await this.renders.write(render, { ...entry, value }, { ttl, tags: entry.tags });
    await this.#release(key);
    return isCurrent ? 0 : DEPTH;
  }

  /**
   * Next.js lets a render join a function that another request has begun, even before a revalidation. The render inherits the
   * function's tags, but its position is too new to outdate it. The result is 0 if that cannot have happened.
   * @param {number} began @param {string[]} tags
   */
  async suspicionOf(began, tags) {
    const joined = [...this.#doubts].filter((it) => it.began < began && began < it.ended && it.tags.every((tag) => tags.includes(tag)));
    return Math.max(0, ...(await Promise.all(joined.map((it) => it.suspicion))));
  }
}

module.exports = { Functions };
