// The handler for Next.js. Its instances serve pages, routes and `fetch`, and its static methods serve "use cache".
"use strict";
const { readFileSync } = require("node:fs");
const { join } = require("node:path");
const { performance } = require("node:perf_hooks");
const { Functions } = require("./functions.js");
const { Renders, handlerSettings } = require("./renders.js");
const { digest } = require("./revalidations.js");

// Next.js treats `Date.now()` during a render as a sign of dynamic content.
const clock = () => performance.timeOrigin + performance.now();

/** @param {string} serverDistDir */
function describeBuild(serverDistDir) {
  const read = (/** @type {string} */ file) => readFileSync(join(serverDistDir, "..", file), "utf8");
  const { config } = JSON.parse(read("required-server-files.json"));
  const { notFoundRoutes, dynamicRoutes = {} } = JSON.parse(read("prerender-manifest.json"));
  const emptyShells = Object.values(dynamicRoutes).filter((it) => config.partialPrefetching && it.response === "empty" && it.remainingPrerenderableParams?.length);
  const patterns = emptyShells.map((it) => new RegExp(it.routeRegex));
  const fallbacks = Object.values(dynamicRoutes).filter((it) => `${it.fallback}`.endsWith(".html")).map((it) => new RegExp(it.routeRegex));
  const withoutLocale = (/** @type {string} */ path) => (config.i18n ? path.replace(/^\/[^/]+/, "") : path);
  return {
    // With a deployment ID, all builds have the same BUILD_ID.
    id: digest([read("BUILD_ID"), config.deploymentId].join()).slice(0, 16),
    /**
     * Whether a miss must be reported as an expired entry. Next.js would otherwise bring back the "not found" of the build, or ask
     * for an empty shell, which only the build can render. With `fallback: true`, it would send a placeholder and leave the lease unused.
     * @param {string} key @param {string} kind
     */
    needsFullRender(key, kind) {
      const path = key.replace(/^.*?\/\$(?=\/)/, "");
      if (kind === "PAGES") return notFoundRoutes.includes(path) || fallbacks.some((it) => it.test(withoutLocale(path)));
      return kind === "APP_PAGE" && patterns.some((it) => it.test(path));
    },
  };
}

/** @param {() => import("../index.js").Client} connect @param {string} name @param {import("./index.js").HandlerOptions} options */
function createHandler(connect, name, options = {}) {
  if (typeof connect !== "function") throw new TypeError("createHandler needs a function that returns the client");
  const settings = handlerSettings(name, options);
  /** @type {Functions | undefined} */
  let opened;
  /** @type {ReturnType<typeof describeBuild> | undefined} */
  let build;
  const isOff = () => process.env.NEXT_PHASE === "phase-production-build" || process.env.NODE_ENV === "development";
  const functions = () => (opened ??= new Functions(new Renders(connect(), settings)));
  /** @param {string | string[]} tags */
  const revalidate = async (tags) => (isOff() || !tags.length ? undefined : functions().renders.revalidations.revalidate([tags].flat()));

  return class Handler {
    /** @param {string} key @param {string[]} softTags */
    static get = async (key, softTags = []) => (isOff() ? undefined : functions().get(key, softTags));
    /** @param {string} key @param {Promise<any>} pending */
    static set = async (key, pending) => (isOff() ? undefined : functions().set(key, pending));
    static refreshTags = async () => {};
    /** Infinity makes Next.js leave the tags of paths to `get`. */
    static getExpiration = async () => Infinity;
    static updateTags = revalidate;

    /**
     * The misses that await their `set`. Next.js creates a handler for each request. If misses of one key still overlap, only the
     * first one's token is old enough for all of them.
     * @type {Map<string, {render?: import("./renders.js").Render, count: number}>}
     */
    #open = new Map();
    #context;
    revalidateTag = revalidate;

    /** @param {{serverDistDir: string, _requestHeaders?: Record<string, unknown>}} context */
    constructor(context) {
      this.#context = context;
    }

    resetRequestCache() {}

    /** @param {string} key */
    #name(key) {
      build ??= describeBuild(this.#context.serverDistDir);
      return `${build.id}:${key}`;
    }

    /** @param {string} key @param {{kind: string, revalidate?: number | false, tags?: string[], softTags?: string[]}} context */
    async get(key, { kind, revalidate, tags = [], softTags = [] }) {
      if (isOff()) return null;
      const { renders } = functions();
      // Another caller may have stored a `fetch` for longer than this one accepts.
      const accepts = (/** @type {any} */ it) => !revalidate || clock() <= it.lastModified + revalidate * 1000;
      const dataTags = kind === "FETCH" ? [...tags, ...softTags] : undefined;
      const { value: cached, render } = await renders.read(this.#name(key), dataTags, !this.#open.has(key), accepts);
      // Next.js renders whatever looks stale, so only the holder of a token may see an entry's age.
      if (cached && !render) return { ...cached, lastModified: clock() };
      const open = this.#open.get(key) ?? { render, count: 0 };
      open.count++;
      this.#open.set(key, open);
      const seconds = cached?.cacheControl?.revalidate;
      if (seconds) return { ...cached, lastModified: Math.min(cached.lastModified, clock() - seconds * 1000 - 1) };
      return build?.needsFullRender(key, kind) ? { value: null, lastModified: -1 } : null;
    }

    /** @param {string} key @param {any} value @param {{kind?: string, tags?: string[], cacheControl?: {revalidate: number | false, expire?: number}}} context */
    async set(key, value, { kind, tags = [], cacheControl }) {
      if (isOff()) return;
      const { renders } = functions();
      const open = this.#open.get(key);
      if (open && !--open.count) this.#open.delete(key);
      // `res.revalidate()` renders without a token. The deletion also voids older renders, and the next request stores the page.
      if (this.#context._requestHeaders?.["x-prerender-revalidate"]) return renders.delete(this.#name(key));
      const render = open?.render;
      if (!render) return;
      const all = [...tags, ...(value?.headers?.["x-next-cache-tags"]?.split(",") ?? [])];
      // After a failed render, Next.js stores the previous entry again, even the empty one from `get`.
      const isEmpty = kind === "APP_PAGE" && !value;
      if (isEmpty || (await functions().suspicionOf(render.began, all))) return renders.store.release(render.name, render.entry);
      const seconds = cacheControl?.revalidate ?? value?.revalidate;
      const ttl = typeof seconds === "number" ? seconds : settings.maxTtl;
      // Data has no stale period, or a page could be rebuilt from stale data.
      const stale = cacheControl ? (cacheControl.expire ?? Infinity) - ttl : 0;
      await renders.write(render, { value, cacheControl, lastModified: clock() }, { ttl, stale, tags: all });
    }
  };
}

module.exports = { createHandler };
