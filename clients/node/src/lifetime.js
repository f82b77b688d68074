// How long a value is cached. Times are seconds.
"use strict";

/** @typedef {{ttl: number | ((value: any) => number), stale?: number}} Lifetime */

/** @param {Lifetime} lifetime */
function checkLifetime({ ttl, stale = 0 }) {
  const fixed = typeof ttl === "function" ? 1 : ttl;
  if (!(fixed > 0 && stale >= 0 && Number.isFinite(fixed + stale))) throw new RangeError("ttl must be a number above 0 or a function, and stale at least 0");
}

/** Returns undefined for a value that must not be stored. @param {Lifetime} lifetime @param {unknown} value */
function timesOf({ ttl: rule, stale }, value) {
  const ttl = typeof rule === "function" ? rule(value ?? null) : rule;
  if (!Number.isFinite(ttl)) throw new RangeError("the function 'ttl' must return a finite number, or 0 for a value that is not stored");
  // A time that is computed from an expiry date may already be over.
  return ttl > 0 ? { ttl, stale: stale ?? 0 } : undefined;
}

module.exports = { checkLifetime, timesOf };
