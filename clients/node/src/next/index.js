// The handler for Next.js. Its instances serve pages, routes, images and `fetch`, and its static methods serve "use cache".
"use strict";
const { dirname } = require("node:path");
const { Build, tagsOfPage } = require("./build.js");
const { Functions } = require("./functions.js");
const { Internals, checkVersion } = require("./internals.js");
const { Renders, handlerSettings } = require("./renders.js");
const { currentRequest } = require("./requests.js");
const { clock } = require("./revalidations.js");
const { collectParts } = require("./tags.js");

/**
 * @import { Found, Render } from "./renders.js"
 * @typedef {{revalidate: number | false, expire?: number}} Lifetime
 */

/** The longest that Next.js's profiles let an entry be served stale, in seconds. */
const FOREVER = 2 ** 32;

/** @param {number} lastModified @param {Lifetime} [lifetime] */
function byAge(lastModified, lifetime) {
  const age = (clock() - lastModified) / 1000;
  if (age > (lifetime?.expire ?? Infinity)) return "expired";
  return typeof lifetime?.revalidate === "number" && age > lifetime.revalidate ? "stale" : "fresh";
}

/** A tag that only one page has. @param {string} key */
const tagOfKey = (key) => `_larder_page:${key}`;

/** Next.js takes only an entry's age as a sign that it is stale. @param {any} entry @param {number} seconds */
const olderThan = (entry, seconds) => ({ ...entry, lastModified: Math.min(entry.lastModified, clock() - seconds * 1000 - 1) });

/** @param {() => import("../index.js").Client} connect @param {string} name @param {import("./index.js").HandlerOptions} options */
function createHandler(connect, name, options = {}) {
  if (typeof connect !== "function") throw new TypeError("createHandler needs a function that returns the client");
  const settings = handlerSettings(name, options);
  // Next.js loads the handler in its own program, but the working folder may belong to another application.
  checkVersion([dirname(process.argv[1] ?? "."), "."]);
  /** The values that Next.js has got. It stores one again if its render fails. @type {WeakSet<object>} */
  const served = new WeakSet();
  /** @type {Functions | undefined} */
  let opened;
  /** @type {Build | undefined} */
  let build;
  /** @type {Internals | undefined} */
  let borrowed;
  /** @type {any} */
  let functionsOfBuild;
  const internals = (folder = ".") => (borrowed ??= new Internals(folder));
  // A build shares data among its pages only in memory. It must not depend on the server, nor on what an earlier build has fetched.
  const isBuilding = () => process.env.NEXT_PHASE === "phase-production-build";
  const isOff = () => isBuilding() || process.env.NODE_ENV === "development";
  const open = () => {
    collectParts(internals());
    return new Functions(new Renders(connect(), settings), internals());
  };
  const functions = () => (opened ??= open());
  const functionCache = () => (!isOff() ? functions() : isBuilding() ? (functionsOfBuild ??= internals().functionCache()) : undefined);
  /** @param {string | string[]} tags @param {{expire?: number}} [profile] */
  const revalidate = async (tags, profile) => {
    if (!isOff() && tags.length) await functions().renders.revalidations.revalidate([tags].flat(), profile ? Math.min(profile.expire ?? FOREVER, FOREVER) : 0);
  };

  return class Handler {
    /** @param {string} key @param {string[]} softTags */
    static get = async (key, softTags = []) => functionCache()?.get(key, softTags);
    /** @param {string} key @param {Promise<any>} pending */
    static set = async (key, pending) => functionCache()?.set(key, pending);
    static refreshTags = async () => {};
    /** Infinity makes Next.js leave the tags of paths to `get`. */
    static getExpiration = async () => Infinity;
    static updateTags = revalidate;

    /**
     * The last read of each key, and how many calls of `set` it awaits. Next.js creates a handler for each request. If misses of one
     * key still overlap, only the first one's position is old enough for all of them.
     * @type {Map<string, {render?: Render, count: number}>}
     */
    #reads = new Map();
    #context;
    #headers;
    #firstRequest = currentRequest();

    /** @param {{serverDistDir: string, _requestHeaders?: Record<string, unknown>}} context */
    constructor(context) {
      this.#context = context;
      this.#headers = context._requestHeaders ?? {};
      if (!borrowed) checkVersion([context.serverDistDir]);
      internals(context.serverDistDir);
    }

    resetRequestCache() {}

    /** @param {string | string[]} tags @param {{expire?: number}} [profile] */
    async revalidateTag(tags, profile) {
      // No render revalidates, so this request has only looked its entries up.
      await Promise.all([revalidate(tags, profile), this.#request.release()]);
    }

    /** The Pages Router may use the handler of another request. */
    get #request() {
      return currentRequest(this.#firstRequest);
    }

    get #build() {
      return (build ??= new Build(this.#context, internals()));
    }

    /** @param {string} key @param {{kind: string, isFallback?: boolean, revalidate?: number | false, tags?: string[], softTags?: string[]}} context */
    async get(key, context) {
      const { kind } = context;
      if (isOff()) return (isBuilding() && kind === "FETCH" && (await internals().fileCache(this.#context)?.get(key, context))) || null;
      if (kind === "FETCH") return this.#getData(key, context);
      if (this.#build.isPlaceholder(key, context)) return (await this.#build.page(key, context)) ?? null;
      if (kind !== "IMAGE") return this.#getPage(key, context);
      // One handler serves all images, so it cannot tell when a request has failed. Each instance therefore renders for itself.
      const reading = { request: this.#request, tags: [], byAge: () => byAge(clock()), willRender: () => false };
      return (await functions().renders.read(`${this.#build.id}:${key}`, reading)).value ?? null;
    }

    /** @param {string} key @param {{revalidate?: number | false, tags?: string[], softTags?: string[]}} context */
    async #getData(key, { revalidate, tags = [], softTags = [] }) {
      // Another caller may have stored a `fetch` for longer than this one accepts.
      const seconds = (/** @type {any} */ entry) => revalidate || entry.value.revalidate;
      const isDynamicRead = internals().isDynamicRead();
      const { value: entry, verdict, isRefreshing } = await this.#read(key, {
        tags: [...tags, ...softTags],
        byAge: (it) => byAge(it.lastModified, { revalidate: seconds(it) }),
        willRender: () => true,
      });
      if (verdict !== "stale") return entry ?? null;
      // A page must not be built from stale data, so only a dynamic reader leaves the refresh to another request.
      return isRefreshing && isDynamicRead ? { ...entry, lastModified: clock() } : olderThan(entry, seconds(entry) || FOREVER);
    }

    /** @param {string} key @param {{kind: string}} context */
    async #getPage(key, context) {
      const headers = this.#headers;
      const isOnDemand = "x-prerender-revalidate" in headers;
      const built = async () => {
        const value = await this.#build.page(key, context);
        return value ? { value, tags: tagsOfPage(value.value), build: this.#build.id, key } : undefined;
      };
      const { value: entry, verdict, isRefreshing, render } = await this.#read(key, {
        tags: [tagOfKey(key)],
        isPage: true,
        built: this.#build.has(key) ? built : undefined,
        byAge: (it) => byAge(it.lastModified, it.cacheControl),
        // A Server Action renders no missing page, and a prefetch no stale one.
        willRender: (due) => !isOnDemand && (due === "stale" ? headers.purpose !== "prefetch" : !("next-action" in headers)),
      });
      if (isOnDemand) await this.#demand(key, render);
      if (entry?.value) served.add(entry.value);
      // A waiter that missed too would make all of its instance's waiting requests resume the shell. A navigation starts no upgrade.
      if (!entry && render?.lock) render.lock.awaitsUpgrade = !("rsc" in headers) && this.#build.isUpgraded(key);
      // After a plain miss, Next.js would bring back the "not found" of the build.
      if (!entry) return this.#build.isNotFound(key, context) ? { value: null, lastModified: -1 } : null;
      if (verdict !== "stale") return entry;
      // Next.js renders whatever looks stale, so the age is hidden while another instance renders the page.
      if (isRefreshing) return { ...entry, lastModified: clock() };
      const cacheControl = { ...entry.cacheControl, revalidate: entry.cacheControl?.revalidate || 1 };
      return { ...olderThan(entry, cacheControl.revalidate), cacheControl };
    }

    /** `res.revalidate()` always renders. Its later position makes it win over the renders that are already running. @param {string} key @param {Render} [render] */
    async #demand(key, render) {
      const position = render?.position && (await functions().renders.revalidations.record().catch(() => undefined));
      // The new page will not reach the cache, so the old one there must expire when the cache is back.
      if (!position) await revalidate(tagOfKey(key));
      if (render) Object.assign(render, position ? { position, isDemanded: true, ticket: await functions().renders.store.ticket(render.name).catch(() => undefined) } : { began: clock(), isLocal: true });
    }

    /** @param {string} key @param {Omit<import("./renders.js").Reading, "request">} reading @returns {Promise<Found>} */
    async #read(key, reading) {
      const found = await functions().renders.read(`${this.#build.id}:${key}`, { ...reading, request: this.#request });
      this.#request.firstRead ??= found.render;
      const earlier = this.#reads.get(key);
      const read = earlier?.count ? earlier : { render: found.render, count: 0 };
      if (found.verdict !== "fresh") read.count++;
      this.#reads.set(key, read);
      return found;
    }

    /** Next.js does not read the data of `res.revalidate()` first. The request's first read is old enough for it. @param {string} key */
    #renderFor(key) {
      const read = this.#reads.get(key);
      if (read?.count) read.count--;
      if (read) return read.render;
      const { position, began = 0 } = this.#request.firstRead ?? {};
      return position && { name: this.#name(key), position, began };
    }

    /** @param {string} key */
    #name(key) {
      return `${functions().renders.prefix}${this.#build.id}:${key}`;
    }

    /** @param {string} key @param {any} value @param {{fetchCache?: boolean, tags?: string[], cacheControl?: Lifetime}} context */
    async set(key, value, context) {
      const { fetchCache, tags = [], cacheControl } = context;
      if (isOff()) return void (isBuilding() && fetchCache && (await internals().fileCache(this.#context)?.set(key, value, context)));
      const { renders } = functions();
      const entry = { value, cacheControl, lastModified: clock() };
      if (value?.kind === "IMAGE") return void (await renders.write({ name: this.#name(key), began: clock() }, entry, { tags: [] }));
      const render = this.#renderFor(key);
      if (render?.lock) render.lock.isStoring = true;
      const all = [...tags, ...tagsOfPage(value)];
      if (render && !(await functions().suspicionOf(render.began, all))) {
        // The entry outlasts its lifetime, because Next.js falls back on it while the source is down.
        const isBuilt = this.#build.has(key);
        await renders.write(render, entry, { tags: all, isBuilt, replaces: isBuilt && !served.has(value) ? { build: this.#build.id, key } : undefined });
      }
      // The end of a page's render is also the end of the loads within it, of which some may have failed.
      await Promise.all([render?.lock?.release(), cacheControl && this.#request.release()]);
    }
  };
}

module.exports = { createHandler };
