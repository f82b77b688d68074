// The modules of Next.js that the handler borrows. They are no public interface, so a missing one must not keep the handler from loading.
"use strict";
const { createRequire } = require("node:module");
const { resolve } = require("node:path");

/** Next.js's own default for its cache in memory. */
const MEMORY = 50 * 1024 * 1024;
const SUPPORTED = { major: 16, minor: 5 };

/** Refuses a Next.js whose rules differ from those that the handler follows. @param {string[]} folders The first from which Next.js is found counts. */
function checkVersion(folders) {
  const [version] = folders.flatMap((folder) => {
    try {
      return [`${createRequire(resolve(folder, "index.js"))("next/package.json").version}`];
    } catch {
      return [];
    }
  });
  const [major, minor] = version?.split(".").map(Number) ?? [];
  if (!version || (major === SUPPORTED.major && minor >= SUPPORTED.minor)) return;
  throw new Error(
    `larder-cache needs Next.js ${SUPPORTED.major}.${SUPPORTED.minor} or a later ${SUPPORTED.major}.x, and this is ${version}: ` +
      "install such a version, or remove cacheHandler and cacheHandlers from next.config.js",
  );
}

class Internals {
  #require;
  #workUnit;

  /** @param {string} folder Any folder within the application. */
  constructor(folder) {
    this.#require = createRequire(resolve(folder, "index.js"));
    this.#workUnit = this.#load("app-render/work-unit-async-storage.external")?.workUnitAsyncStorage;
  }

  /** @param {string} path */
  #load(path) {
    try {
      return this.#require(`next/dist/server/${path}`);
    } catch {
      return undefined;
    }
  }

  /** Next.js's own cache, which reads the files of the build and writes only to memory. @param {object} context */
  fileCache(context) {
    const FileCache = this.#load("lib/incremental-cache/file-system-cache")?.default;
    return FileCache && new FileCache({ ...context, revalidatedTags: [], flushToDisk: false, maxMemoryCacheSize: MEMORY });
  }

  /** Next.js's own handler for "use cache". */
  functionCache() {
    return this.#load("lib/cache-handlers/default")?.createDefaultCacheHandler(MEMORY);
  }

  /** The tags of the cached page or function that is being rendered, which Next.js passes on to those around it. @returns {string[] | undefined} */
  tagsOfRender() {
    const unit = this.#workUnit?.getStore();
    return unit && "tags" in unit ? (unit.tags ??= []) : undefined;
  }

  /** Whether the data that is being read goes only into one response, and not into a cached page or function. */
  isDynamicRead() {
    return this.#workUnit?.getStore()?.type === "request";
  }
}

module.exports = { Internals, checkVersion };
