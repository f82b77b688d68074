// The modules of Next.js that the handler borrows. They are no public interface, so a missing one must not keep the handler from loading.
"use strict";
const { createRequire } = require("node:module");
const { resolve } = require("node:path");

/** Next.js's own default for its cache in memory. */
const MEMORY = 50 * 1024 * 1024;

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

  /** Whether the data that is being read goes only into one response, and not into a cached page or function. */
  isDynamicRead() {
    return this.#workUnit?.getStore()?.type === "request";
  }
}

module.exports = { Internals };
