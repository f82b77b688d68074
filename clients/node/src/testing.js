// A client that keeps a cache in memory, for the unit tests of an application. testing.d.ts describes it.
"use strict";
const { MemoryQueue } = require("./memory-queue.js");
const { isFollowed } = require("./postgres.js");

/**
 * @typedef {object} Stored Times are milliseconds. A key that is loaded for the first time has a lease, and an `until` that is over.
 * @property {Buffer | null} value
 * @property {string[]} tags
 * @property {number} freshUntil
 * @property {number} until
 * @property {number} [version]
 * @property {{id: string, began: number, until: number}} [lease]
 */

const DEFAULT_LEASE_MS = 10_000;
const ID_LENGTH = 16;
/** The token of a write-through begins with this digit. */
const RESERVED = "8";

/** @param {number} byte */
const literal = (byte) => `\\x${byte.toString(16).padStart(2, "0")}`;

/** Turns one part of a glob pattern into a regular expression. @param {string} part */
function translate(part) {
  if (!part.startsWith("[")) return { "*": "[^]*", "?": "[^]" }[part] ?? literal(part.charCodeAt(part.length - 1));
  const isNegated = part.startsWith("[^");
  const ranges = [...part.slice(isNegated ? 2 : 1).replace(/\]$/, "").matchAll(/\\(.)|(.)-(.)|(.)/gs)].map(([, ...groups]) => {
    const ends = Buffer.from(groups.join(""), "latin1");
    return `${literal(Math.min(...ends))}-${literal(Math.max(...ends))}`;
  });
  return `[${isNegated ? "^" : ""}${ranges.join("")}]`;
}

class MemoryClient {
  /** The caches keep no local copies of these values, and do not compress them. */
  isInMemory = true;
  /** Keys and tags are Latin-1, so that patterns match their bytes. @type {Map<string, Stored>} */
  #records = new Map();
  /** Leases and invalidations of tags are numbered together, so that a token tells which of those came later. */
  #number = 0;
  /** @type {Map<string, {number: number, time: number}>} */
  #invalidated = new Map();
  /** @type {Map<string, MemoryQueue>} */
  #queues = new Map();
  #skipped = 0;
  #now = 0;

  /** @param {number} seconds */
  advance(seconds) {
    if (!(seconds >= 0)) throw new RangeError("the time must be a number of seconds, and at least 0");
    this.#skipped += seconds;
  }

  dropFollowed() {
    for (const [key, { tags }] of this.#records) if (tags.some(isFollowed)) this.#records.delete(key);
  }

  clear() {
    this.#records.clear();
    this.#queues.clear();
    this.#invalidated.clear();
  }

  /** @param {(string | Uint8Array)[]} command */
  async sendCommand(command) {
    const [name, key, ...words] = command.map((word) => Buffer.from(word).toString("latin1"));
    this.#now = Date.now() + this.#skipped * 1000;
    switch (name) {
      case "CACHE.GET":
      case "CACHE.PEEK":
        return this.#get(key, name === "CACHE.GET" ? words : ["LEASE", "0", ...words]).map((it) => (typeof it === "string" ? Buffer.from(it) : it));
      case "CACHE.RESERVE": {
        const lease = { id: RESERVED + this.#next().slice(1), began: this.#now, until: this.#now + Number(words[0]) };
        this.#records.set(key, { value: null, tags: [], freshUntil: 0, until: 0, lease });
        return Buffer.from(lease.id + this.#next());
      }
      case "EVAL": {
        const queue = this.#queues.get(words[1]) ?? new MemoryQueue();
        this.#queues.set(words[1], queue);
        return queue.run(key, words.slice(5), this.#now);
      }
      case "CACHE.SET":
        return this.#set(key, words);
      case "CACHE.EXTEND":
        return this.#moveEnd(key, words[0], (until) => Math.max(until, this.#now + Number(words[1])));
      case "CACHE.RELEASE":
        return this.#moveEnd(key, words[0], () => 0);
      case "CACHE.INVALIDATE":
        return this.#delete(key === "TAGS" ? this.#invalidateTags(words) : this.#matching(words[0]));
      case "CACHE.CHANGED": {
        const keeps = words[0] === "KEEP";
        this.#delete(this.#invalidateTags([key.slice(0, 255), ...words.slice(keeps ? 2 : 1)]).filter((outer) => outer !== key));
        return keeps ? 0 : this.#delete([key]);
      }
      case "DEL":
        return this.#delete([key, ...words]);
      default:
        throw new Error(`ERR the client in memory only serves a Cache, and has no ${name}`);
    }
  }

  /** @param {string} key */
  #find(key) {
    const record = this.#records.get(key);
    if (record?.lease && this.#now >= record.lease.until) record.lease = undefined;
    if (record && this.#now >= record.until && !record.lease) return void this.#records.delete(key);
    return record;
  }

  /** @param {string} key @param {string} token */
  #lease(key, token) {
    const lease = this.#find(key)?.lease;
    return lease?.id === token.slice(0, ID_LENGTH) ? lease : undefined;
  }

  #next() {
    return (++this.#number).toString(16).padStart(ID_LENGTH, "0");
  }

  /** @param {string} key @param {string[]} words */
  #get(key, words) {
    const option = (/** @type {string} */ name) => (words.includes(name) ? Number(words[words.indexOf(name) + 1]) : undefined);
    const [leaseMs = DEFAULT_LEASE_MS, shareMs] = [option("LEASE"), option("SHARE")];
    const record = this.#find(key) ?? { value: null, tags: [], freshUntil: 0, until: 0 };
    const [isFresh, isServable] = [this.#now < record.freshUntil, this.#now < record.until];
    const data = isServable && record.value ? Buffer.from(record.value) : null;
    const tags = words.includes("WITHTAGS") || words.includes("PART") ? [record.tags.map((tag) => Buffer.from(tag, "latin1"))] : [];
    const value = isServable && words.includes("DETAILS") ? [Math.max(0, Math.ceil(record.freshUntil - this.#now)), Buffer.from("plain"), data, ...tags] : data;
    const state = !isServable ? "miss" : !data ? "absent" : isFresh ? "hit" : "stale";
    const [isForced, isReserved] = [words.includes("FORCE"), record.lease?.id.startsWith(RESERVED)];
    if ((isFresh && !isForced) || !leaseMs) return [state, value, null];
    if (!record.lease || (isForced && !isReserved)) {
      const lease = { id: this.#next(), began: this.#now, until: this.#now + leaseMs };
      this.#records.set(key, { ...record, lease });
      return [state, value, lease.id + this.#next()];
    }
    const [{ id, began }, head] = [record.lease, [isServable ? state : "busy", value]];
    const age = Math.floor(this.#now - began);
    return shareMs === undefined ? [...head, null] : [...head, age >= shareMs && !isReserved ? id + this.#next() : null, age, id];
  }

  /** @param {string} key @param {string[]} words */
  #set(key, [value, ...rest]) {
    // TAGS is the last option, and a tag may be spelled like another.
    const tags = rest.includes("TAGS") ? rest.splice(rest.indexOf("TAGS")).slice(2) : [];
    const option = (/** @type {string} */ name) => (rest.includes(name) ? rest[rest.indexOf(name) + 1] : "");
    const [token, version] = [option("TOKEN"), Number(option("VERSION"))];
    if (token.startsWith(RESERVED) && !this.#admitsWrite(key, token, version)) return 0;
    const lease = this.#lease(key, token);
    if (token && !lease) return 0;
    const holdoff = Number(option("HOLDOFF"));
    const invalidations = (option("HOLDOFF") ? [...tags, key.slice(0, 255)] : tags).flatMap((name) => this.#invalidated.get(name) ?? []);
    if (token && invalidations.some(({ number }) => number > parseInt(token.slice(ID_LENGTH), 16))) {
      this.#moveEnd(key, token, () => 0);
      return 0;
    }
    const heldUntil = Math.max(...invalidations.map(({ time }) => time + holdoff));
    const end = lease && holdoff && lease.began < heldUntil ? Math.max(heldUntil, this.#now + 1) : Infinity;
    const freshUntil = Math.min(end, this.#now + Number(option("TTL")));
    const data = rest.includes("ABSENT") ? null : Buffer.from(value, "latin1");
    this.#records.set(key, { value: data, tags, freshUntil, until: Math.min(end, freshUntil + Number(option("STALE"))), version: version || this.#find(key)?.version });
    return 1;
  }

  /** @param {string} key @param {string} token @param {number} version */
  #admitsWrite(key, token, version) {
    const record = this.#find(key);
    const [known, isOwn] = [record?.version ?? 0, this.#lease(key, token)];
    if (isOwn && known < Math.max(version, 1)) return true;
    if (version && !isOwn && record?.lease?.id.startsWith(RESERVED)) record.version = Math.max(known, version);
    else if (!(version && record?.until && known >= version)) this.#records.delete(key);
    return false;
  }

  /** @param {string} key @param {string} token @param {(until: number) => number} move */
  #moveEnd(key, token, move) {
    const lease = this.#lease(key, token);
    if (lease) lease.until = move(lease.until);
    return lease ? 1 : 0;
  }

  /** Returns the keys that have one of them. @param {string[]} tags */
  #invalidateTags(tags) {
    for (const tag of tags) this.#invalidated.set(tag, { number: ++this.#number, time: this.#now });
    return [...this.#records].filter(([, record]) => record.tags.some((tag) => tags.includes(tag))).map(([key]) => key);
  }

  /** @param {string} glob */
  #matching(glob) {
    const pattern = new RegExp(`^${glob.replace(/\\.|\[(?:\\.|[^\]])*\]?|./gs, translate)}$`);
    return [...this.#records.keys()].filter((key) => pattern.test(key));
  }

  /** @param {string[]} keys */
  #delete(keys) {
    return keys.filter((key) => this.#find(key) && this.#records.delete(key)).length;
  }
}

module.exports = { MemoryClient };
