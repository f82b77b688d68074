// Knows which caches of this process lie within another, as `user:email` does within `user`.
"use strict";

/** An application may create a cache for each of its tenants. */
const INNER_MAX = 100_000;

/** The longer prefixes within each prefix of each server. A set lives as long as a cache of its prefix or of a longer one. @type {Map<string, WeakRef<Set<string>>>} */
const spaces = new Map();
/** @type {FinalizationRegistry<string>} */
const dropped = new FinalizationRegistry((id) => spaces.get(id)?.deref() || spaces.delete(id));
/** @type {WeakMap<object, number>} */
const clientNumbers = new WeakMap();
let clients = 0;

/** Is equal for clients that are known to reach the same database. @param {any} client */
function serverOf(client) {
  const options = client.options ?? {};
  const { host, port = 6379, path } = options.socket ?? options;
  if ((host || path) && !options.sentinels) return `${path || `${host === "localhost" ? "127.0.0.1" : host}:${port}`}/${options.db ?? options.database ?? 0}`;
  if (!clientNumbers.has(client)) clientNumbers.set(client, ++clients);
  return `${clientNumbers.get(client)}`;
}

/** @param {string} name */
const prefixes = (name) => [...name.matchAll(/:/g)].map(({ index }) => name.slice(0, index + 1));

/** @param {string} id */
function spaceOf(id) {
  let space = spaces.get(id)?.deref();
  if (!space) {
    space = new Set();
    spaces.set(id, new WeakRef(space));
    dropped.register(space, id);
  }
  return space;
}

class Names {
  #spaces;

  /** @param {object} client @param {string} prefix */
  constructor(client, prefix) {
    const server = serverOf(client);
    this.#spaces = prefixes(prefix).map((it) => spaceOf(`${server} ${it}`));
    for (const outer of this.#spaces.slice(0, -1)) if (outer.size < INNER_MAX) outer.add(prefix);
  }

  /** Returns the name of the inner cache to which a key belongs. @param {string} name */
  otherCache(name) {
    const inner = this.#spaces[this.#spaces.length - 1];
    return inner.size ? prefixes(name).find((it) => inner.has(it))?.slice(0, -1) : undefined;
  }
}

module.exports = { Names };
