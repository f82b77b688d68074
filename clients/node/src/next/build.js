// What `next build` has left on disk: the build's ID, and the pages that it has rendered.
"use strict";
const { readFileSync, statSync } = require("node:fs");
const { join } = require("node:path");
const { deflateSync, inflateSync } = require("node:zlib");
const { digest } = require("./tags.js");

/** Returns the path within a key of Next.js, which stores the root as "/index". @param {string} key */
const pathOf = (key) => key.replace(/^.*?\/\$(?=\/)/, "").replace(/^\/index(?=\/|$)/, "") || "/";

/** @param {any} value @returns {string[]} */
const tagsOfPage = (value) => value?.headers?.["x-next-cache-tags"]?.split(",") ?? [];

/**
 * The state from which Next.js resumes a shell also holds the data of the pages that were built with it. No revalidation of those
 * pages would reach that copy, so this removes the data that has other tags than the shell's own.
 * @param {string} postponed The length of React's part, that part, and the data. @param {(tags: string[]) => boolean} keeps
 */
function trimShell(postponed, keeps) {
  const start = postponed.indexOf(":") + 1 + parseInt(postponed);
  try {
    const data = JSON.parse(`${inflateSync(Buffer.from(postponed.slice(start), "base64"))}`);
    for (const entries of [data.store.cache, data.store.fetch]) {
      for (const [key, it] of Object.entries(entries)) if (!keeps(it?.entry?.tags ?? it?.tags ?? [])) delete entries[key];
    }
    return postponed.slice(0, start) + deflateSync(JSON.stringify(data)).toString("base64");
  } catch {
    // The shell has no data.
    return postponed;
  }
}

class Build {
  #files;
  #builtAt;
  #shells;
  /** @type {Set<string>} */
  #notFound;
  /** The lifetimes of the pages and shells of the build. @type {Map<string, {revalidate: number | false, expire?: number}>} */
  #pages = new Map();
  /** @type {Set<string>} */
  #emptyShells = new Set();
  /** The dynamic routes in the order in which Next.js matches them. @type {{pattern: RegExp, isUpgraded: boolean}[]} */
  #routes;
  /** @type {WeakMap<object, object>} */
  #trimmed = new WeakMap();

  /** @param {{serverDistDir: string}} context @param {import("./internals.js").Internals} internals */
  constructor(context, internals) {
    const path = (/** @type {string} */ file) => join(context.serverDistDir, "..", file);
    const { config } = JSON.parse(readFileSync(path("required-server-files.json"), "utf8"));
    const { notFoundRoutes, routes = {}, dynamicRoutes = {} } = JSON.parse(readFileSync(path("prerender-manifest.json"), "utf8"));
    // With a deployment ID, all builds have the same BUILD_ID.
    this.id = digest([readFileSync(path("BUILD_ID"), "utf8"), config.deploymentId].join()).slice(0, 16);
    this.#files = internals.fileCache(context);
    this.#builtAt = statSync(path("prerender-manifest.json")).mtimeMs;
    this.#shells = new Set(Object.keys(dynamicRoutes));
    this.#notFound = new Set(notFoundRoutes);
    this.#routes = Object.values(config.partialPrefetching ? dynamicRoutes : {}).map((it) => ({
      pattern: new RegExp(it.routeRegex),
      isUpgraded: it.remainingPrerenderableParams?.length > 0,
    }));
    for (const [name, it] of Object.entries(routes)) this.#pages.set(name, { revalidate: it.initialRevalidateSeconds ?? false, expire: it.initialExpireSeconds });
    for (const [name, it] of Object.entries(dynamicRoutes)) {
      if (it.fallback || it.response) this.#pages.set(name, { revalidate: it.fallbackRevalidate ?? false, expire: it.fallbackExpire });
      if (it.response === "empty") this.#emptyShells.add(name);
    }
  }

  /** @param {string} key */
  has(key) {
    return this.#pages.has(pathOf(key)) || this.#notFound.has(pathOf(key));
  }

  /** Returns a page as the build has rendered it. @param {string} key @param {{kind: string}} context */
  async page(key, context) {
    const path = pathOf(key);
    const page = this.isNotFound(key, context) ? { value: null, lastModified: this.#builtAt } : await this.#files?.get(key, context);
    if (!page) return undefined;
    const value = this.#shells.has(path) && page.value?.postponed ? this.#shell(page.value, this.#emptyShells.has(path)) : page.value;
    return { ...page, value, cacheControl: page.cacheControl ?? this.#pages.get(path) };
  }

  /** @param {{postponed: string}} value @param {boolean} isEmpty */
  #shell(value, isEmpty) {
    const keeps = (/** @type {string[]} */ tags) => !isEmpty && tags.every((tag) => tagsOfPage(value).includes(tag));
    if (!this.#trimmed.has(value)) this.#trimmed.set(value, { ...value, postponed: trimShell(value.postponed, keeps) });
    return this.#trimmed.get(value);
  }

  /** Whether Next.js answers a miss from the route's shell, and renders the page in the background. @param {string} key */
  isUpgraded(key) {
    return this.#routes.find(({ pattern }) => pattern.test(pathOf(key)))?.isUpgraded ?? false;
  }

  /** @param {string} key @param {{kind: string}} context */
  isNotFound(key, { kind }) {
    return kind === "PAGES" && this.#notFound.has(pathOf(key));
  }

  /**
   * An empty shell and the page of `fallback: true` have no data that could be outdated, and only the build can render them.
   * @param {string} key @param {{kind: string, isFallback?: boolean}} context
   */
  isPlaceholder(key, { kind, isFallback }) {
    return kind === "PAGES" ? Boolean(isFallback) : kind === "APP_PAGE" && this.#emptyShells.has(pathOf(key));
  }
}

module.exports = { Build, tagsOfPage };
