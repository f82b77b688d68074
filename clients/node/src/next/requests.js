// Finds the HTTP request on whose behalf Next.js calls the handler, and reports the end of its response.
//
// Next.js creates several handlers for one request, and none for "use cache", so the handler's object does not identify it.
"use strict";
const { AsyncLocalStorage } = require("node:async_hooks");
const { subscribe } = require("node:diagnostics_channel");

/** @typedef {{release: (isUnused?: boolean) => Promise<void>, outlivesResponse: boolean, isStoring?: boolean}} Lock */

class Request {
  /** Its locks by the names of their entries. @type {Map<string, Lock>} */
  locks = new Map();
  /** Its first read, which is old enough for all that it renders. @type {import("./renders.js").Render | undefined} */
  firstRead;

  /** A lock whose value is on its way to the server is released after that. @param {(lock: Lock) => boolean} selects */
  async release(selects = () => true) {
    await Promise.all([...this.locks.values()].filter((lock) => !lock.isStoring && selects(lock)).map((lock) => lock.release(true)));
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

subscribe("http.server.response.finish", (/** @type {any} */ { request: message }) => {
  const known = byMessage.get(message);
  // The last data of a response is stored just after its end.
  for (const request of known ? [known] : early) if (request.locks.size) setImmediate(() => request.release((lock) => !lock.outlivesResponse));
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
