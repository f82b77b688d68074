// Finds the HTTP request on whose behalf Next.js calls the handler, and reports the end of its response.
//
// Next.js creates several handlers for one request, and none for "use cache", so the handler's object does not identify it.
"use strict";
const { AsyncLocalStorage } = require("node:async_hooks");
const { subscribe } = require("node:diagnostics_channel");

/**
 * @typedef {object} Lock
 * @property {(isUnused?: boolean) => Promise<void>} release
 * @property {boolean} outlivesResponse
 * @property {boolean} [awaitsUpgrade] The response is resumed from a shell, while the page is rendered beside it.
 * @property {boolean} [isStoring]
 */

const UPGRADE_MS_MIN = 1000;

class Request {
  /** Its locks by the names of their entries. @type {Map<string, Lock>} */
  locks = new Map();
  /** Its first read, which is old enough for all that it renders. @type {import("./renders.js").Render | undefined} */
  firstRead;
  #began = performance.now();

  /** A lock whose value is on its way to the server is released after that. @param {(lock: Lock) => boolean} selects */
  async release(selects = () => true) {
    await Promise.all([...this.locks.values()].filter((lock) => !lock.isStoring && selects(lock)).map((lock) => lock.release(true)));
  }

  /** Releases the locks for which no render remains. @param {boolean} hasFailed */
  finish(hasFailed) {
    const isAwaited = (/** @type {Lock} */ lock) => Boolean(lock.awaitsUpgrade) && !hasFailed;
    // The last data of a response is stored just after its end.
    setImmediate(() => this.release((lock) => !lock.outlivesResponse && !isAwaited(lock)));
    if (![...this.locks.values()].some(isAwaited)) return;
    // An upgrade has waited for the same data as the response, so it is about to be stored. If it fails, Next.js does not say so.
    setTimeout(() => this.release(isAwaited), Math.max(UPGRADE_MS_MIN, performance.now() - this.#began)).unref();
  }
}

/** @type {AsyncLocalStorage<Request>} */
const current = new AsyncLocalStorage();
/** @type {WeakMap<object, Request>} */
const byMessage = new WeakMap();
/** Next.js loads the handler during its first requests, whose start is therefore missed. @type {Set<Request>} */
const early = new Set();
const EARLY_MAX = 1000;

subscribe("http.server.request.start", (/** @type {any} */ { request: message }) => {
  const request = new Request();
  byMessage.set(message, request);
  current.enterWith(request);
});

subscribe("http.server.response.finish", (/** @type {any} */ { request: message, response }) => {
  const known = byMessage.get(message);
  for (const request of known ? [known] : early) if (request.locks.size) request.finish(response.statusCode >= 500);
});

/** Returns a stand-in if the request is unknown. The end of any unknown request counts as its end. @param {Request} [standIn] */
function currentRequest(standIn) {
  let request = current.getStore() ?? standIn;
  if (!request) {
    request = new Request();
    if (early.size < EARLY_MAX) early.add(request);
  }
  return request;
}

module.exports = { Request, currentRequest };
