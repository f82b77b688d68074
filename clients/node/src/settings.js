// The defaults and limits of the options.
"use strict";
const { defaultCodec } = require("./codecs.js");
const { checkLifetime } = require("./lifetime.js");

const MAX_WAIT = 2;

/** @import { Options } from "./index.js" */
/** @typedef {"readClient" | "ttl" | "stale" | "tags"} Optional */
/** @typedef {Required<Omit<Options, Optional>> & Pick<Options, Optional>} Settings */

/** @param {string} name @param {import("./index.js").Options} options @returns {Settings} */
function settingsFor(name, options) {
  if (typeof name !== "string") throw new TypeError("a cache needs a name");
  /** @type {Settings} */
  const settings = {
    ttl: undefined,
    stale: undefined,
    tags: undefined,
    codec: defaultCodec,
    tagScope: name,
    holdoff: 5,
    // The deadline must leave time for two waits and a load.
    maxWait: Math.min(MAX_WAIT, (options.timeout ?? Infinity) / 3),
    timeout: Math.max(30, 3 * (options.maxWait ?? 0)),
    requestTimeout: 2,
    lease: 10,
    maxLoadTime: 300,
    maxLoads: Infinity,
    maxFallbackLoads: Infinity,
    backgroundRefresh: false,
    aroundRefresh: (refresh) => refresh(),
    maxRefreshes: 100,
    refreshPause: 1,
    jitter: 0.1,
    localTtl: 0,
    localSize: 1000,
    outageTtl: 0,
    readClient: undefined,
    compressAbove: Infinity,
    onEvent: () => {},
    onWarning: (message) => console.warn(`larder-cache: ${message}`),
  };
  for (const [option, value] of Object.entries(options)) {
    if (!(option in settings)) throw new TypeError(`unknown option '${option}'`);
    if (value !== undefined) Object.assign(settings, { [option]: value });
  }
  for (const option of /** @type {const} */ (["timeout", "maxWait", "requestTimeout", "lease", "maxLoadTime", "maxLoads", "maxFallbackLoads", "maxRefreshes", "localSize"])) {
    if (!(settings[option] > 0)) throw new RangeError(`${option} must be above 0`);
  }
  if (!(settings.lease <= 3600 && settings.jitter >= 0 && settings.jitter <= 1 && settings.localTtl >= 0)) {
    throw new RangeError("lease must be at most 3600, jitter from 0 to 1, and localTtl at least 0");
  }
  if (!(settings.holdoff >= 0 && settings.holdoff <= 3600)) throw new RangeError("holdoff must be from 0 to 3600");
  if (!(settings.refreshPause >= 0 && settings.outageTtl >= 0)) throw new RangeError("refreshPause and outageTtl must be at least 0");
  if (settings.readClient && settings.localTtl) throw new TypeError("readClient cannot be combined with localTtl, because a copy from a replica could miss its notice");
  checkLifetime({ ttl: settings.ttl ?? 1, stale: settings.stale });
  if (settings.tags !== undefined && typeof settings.tags !== "function") throw new TypeError("the tags of a cache must be a function that takes a key");
  if (!(settings.compressAbove >= 0)) throw new RangeError("compressAbove must be at least 0");
  settings.requestTimeout = Math.min(settings.requestTimeout, settings.timeout);
  return settings;
}

module.exports = { settingsFor };
