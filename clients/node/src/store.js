// The commands for Larder, the fallback for other servers, and the meaning of their errors.
"use strict";
// Node 18.15 has added this function.
const { isAscii = () => false } = require("node:buffer");
const { Backlog } = require("./backlog.js");
const { CacheError, CacheTimeout, TagsUnsupported } = require("./errors.js");
const { heirs } = require("./loading.js");
const { compress, decompress } = require("./lz4.js");
const { Orphans, isRefusal } = require("./orphans.js");
const { isFollowed } = require("./postgres.js");
const { Requests, isAnswer } = require("./requests.js");
const { TAGS_MAX, family, scopedTags, withFamilies } = require("./tags.js");
const { millis, now, within } = require("./waiting.js");

/**
 * @typedef {import("./driver.js").Word} Word
 * @typedef {{tags: readonly string[], stale?: number}} Reader
 * @typedef {"stored" | "refused" | "failed"} Outcome What has become of a loaded value. The server refuses it if its lease has ended.
 * @typedef {{ttl: number, stale: number, holdsOff?: boolean, age?: number}} Times With `holdsOff`, a value from just after an invalidation ends early. The data may be `age` older than the lease.
 * @typedef {{name: string, entry: Entry, times: Times, tags: string[]}} Loaded
 * @typedef {object} Entry What is known of a key.
 * @property {"hit" | "miss" | "busy" | "down" | "nested"} state
 * @property {number} validAt It reflects every invalidation that was acknowledged before this time.
 * @property {Buffer | null} data
 * @property {Buffer | null} token
 * @property {any} value
 * @property {boolean} [isStale]
 * @property {number} [freshUntil] The end of the TTL, if the server has reported it.
 * @property {string[]} [tags] With their scopes, if the read has asked for them.
 * @property {number} [asOf] The last time at which a value with the follower's tags was known to be current.
 * @property {boolean} [isFull] The server has no memory for a lease. It still serves hits, so loads are not limited as in an outage.
 * @property {{id: string, began: number}} [lease] Another caller's lease. A token beside it may store, but must not release.
 */

const ENTRY_MAGIC = "L\x01";
const PLAIN_ABSENT = Buffer.from("\0absent");
const PROBE_INTERVAL = 5;
const WARNING_INTERVAL = 10;
const SERVER_LEASE = 10;
const AGE_MAX = 3600;
const RESTS_MAX = 10_000;
/** One command with more keys would hold the server up for other clients. */
const BATCH_MAX = 250;
/** After a refused batch, each key gets a command of its own for this long. */
const UNBATCHED = 60;
const HIT = Buffer.from("hit");
/** The state of a part that is no entry. */
const PLAIN = Buffer.from("plain");
/** After a value of this size, a cache asks for compressed values, which another process may have stored. */
const LARGE = 16 << 10;
/** The keys of a write-behind queue contain this, and no pattern deletes them. */
const QUEUE_MARK = "\0writes{";
const UNKNOWN = /unknown command|unsupported command|command called from script/;
// CACHE.SET has no option for this. Byte 3 of an entry tells the server and the Rust client that its value is an LZ4 block.
const SET_COMPRESSED = `
local stored = redis.call('CACHE.SET', KEYS[1], unpack(ARGV))
if stored == 1 then redis.call('SETRANGE', KEYS[1], 3, string.char(0x32)) end
return stored`;
/** What a server of release 0.8 says to the options PART and HOLDOFF. */
const OLD_SERVER = /syntax error/;
const OTHER_FORMAT = /not a cache entry|larder-client|entry is damaged/;

/** @param {Entry["state"]} state @param {number} validAt @param {Buffer | null} token @returns {Entry} */
const empty = (state, validAt = -Infinity, token = null) => ({ state, validAt, data: null, token, value: null });
/** @param {Entry} entry */
const ownsLease = (entry) => Boolean(entry.token && !entry.lease);

/** The clients write a command of strings much faster than one with a Buffer. @param {Buffer | null} data @returns {Word} */
const wordOf = (data) => (!data ? "" : data.length < LARGE && isAscii(data) ? data.toString("latin1") : data);

/** @param {unknown} error */
const isUnknown = (error) => UNKNOWN.test(`${error}`);
/** @param {unknown} error */
const isForbidden = (error) => /NOPERM|NOAUTH|WRONGPASS/.test(`${error}`);

/** What a stale entry is to a caller that has given no `stale`. @param {Entry} entry @param {boolean} hasShared @returns {Entry} */
function withoutValue(entry, hasShared) {
  const { validAt, token, lease } = entry;
  // The server has neither given a lease nor described one, so it refuses writes.
  if (hasShared && !token && !lease) return { ...empty("down"), isFull: true };
  return { ...empty(ownsLease(entry) ? "miss" : "busy", validAt, token), lease };
}

/** In place of its value, a missing part may have tags for the outer value. @param {Buffer} state @param {any} data */
function withoutTags(state, data) {
  if (!Array.isArray(data) || state.length !== "miss".length) return data;
  for (const heir of heirs()) for (const tag of data) heir.inherited.add(`${tag}`);
  return null;
}

/** @param {unknown} cause */
function refuseShared(cause) {
  if (!/cannot be merged between regions/.test(`${cause}`)) return;
  throw new SharedKey(`the key has a shared prefix, and a cache in several regions needs an invalidate prefix: ${cause}`, { cause });
}

/** A mistake in the configuration, which repeating cannot fix. */
class SharedKey extends CacheError {}

class Store extends Requests {
  #driver;
  #settings;
  #lease;
  #plainUntil = 0;
  /** Until these times, the server counts as one of release 0.8, and the user as confined to its cache's own scope. */
  #oldUntil = 0;
  #confinedUntil = 0;
  #quietUntil = 0;
  #unbatchedUntil;
  /** The details cost a hit a tenth more, so a cache asks for them only once it has a use for them. */
  #wantsDetails;
  /** Until these times, a key whose refresh has failed is not refreshed again. The earliest comes first. @type {Map<string, number>} */
  #rests = new Map();
  #warned = new Set();
  #orphans;
  /** A framework keeps track of how its own entries nest. */
  holdsParts = true;
  counts = { hits: 0, staleHits: 0, outageHits: 0, misses: 0, loads: 0, loadErrors: 0, loadSeconds: 0, waits: 0, fallbacks: 0, refusedStores: 0, failedInvalidations: 0 };

  /** @param {import("./driver.js").Driver} driver @param {import("./settings.js").Settings} settings */
  constructor(driver, settings, backlog = new Backlog()) {
    super(driver, settings, backlog);
    this.#wantsDetails = settings.compressAbove < Infinity || settings.localTtl > 0 || settings.outageTtl > 0;
    // A cluster's node takes only the keys of one slot in a command.
    this.#unbatchedUntil = driver.isCluster || driver.isInMemory ? Infinity : 0;
    this.#driver = driver;
    this.#settings = settings;
    this.#orphans = new Orphans((...words) => this.#send(...words), settings.lease);
    this.#lease = settings.lease === SERVER_LEASE ? [] : ["LEASE", `${millis(settings.lease)}`];
  }

  /** @param {Word[]} words A command whose first argument is its key. */
  #send(...words) {
    return this.request(words, words[1]);
  }

  /** Whether the server has only GET and SET. */
  isPlain() {
    return now() < this.#plainUntil;
  }

  isReconnecting() {
    return this.#driver.isReconnecting();
  }

  isOffline() {
    return this.#driver.isOffline();
  }

  /**
   * Runs the work on a connection of its own if the client has none, because that may be closed, or seconds away from its next attempt.
   * @param {(store: Store) => Promise<void>} work @param {number} seconds
   */
  async withConnection(work, seconds) {
    // One connection does not reach all shards.
    if (!this.isOffline() || this.#driver.isCluster) return within(work(this), seconds);
    const line = await within(this.#driver.newLine(undefined, () => {}), seconds);
    /** @type {import("./driver.js").Driver} */
    const driver = { ...this.#driver, send: (words) => line.send(words.map(String)), primaries: async () => [driver], isReconnecting: () => false };
    await within(line.connect().then(() => work(new Store(driver, this.#settings))), seconds).finally(line.close);
  }

  /** Lets the next read ask the server, and refresh these keys, whatever has failed before. @param {string[]} names */
  endPauses(names) {
    this.backlog.breaker.streaks.clear();
    for (const name of names) this.#rests.delete(name);
  }

  /** @param {string} name */
  rest(name) {
    this.#rests.delete(name);
    for (const [oldest, end] of this.#rests) {
      if (now() < end && this.#rests.size < RESTS_MAX) break;
      this.#rests.delete(oldest);
    }
    this.#rests.set(name, now() + this.#settings.refreshPause);
  }

  /** @param {string} name */
  isResting(name) {
    return this.#rests.size > 0 && now() < (this.#rests.get(name) ?? 0);
  }

  /** Whether the entry may be one whose invalidation has failed. @param {string} name */
  bypasses(name) {
    return !this.backlog.isEmpty && this.backlog.covers(name) && this.#warnOfBypass();
  }

  #warnOfBypass() {
    this.warn("Reads go to the loader", "an invalidation has failed, and is being repeated");
    return true;
  }

  /** The tags are wanted if an outer value may inherit them, or if they may outdate the entry in this process. @param {boolean} shares */
  #replyOptions(shares) {
    const isPart = this.holdsParts && heirs().length > 0;
    if (isPart && now() >= this.#oldUntil) return ["DETAILS", "LZ4", "PART"];
    const wantsTags = shares || isPart || this.#settings.localTtl || this.#settings.outageTtl || !this.backlog.isEmpty;
    return wantsTags ? ["DETAILS", "LZ4", "WITHTAGS"] : this.#wantsDetails ? ["DETAILS", "LZ4"] : [];
  }

  /** @param {string} name @param {string[]} options */
  #askEntry(name, options, shares = false) {
    const words = ["CACHE.GET", name, ...options, ...this.#replyOptions(shares)];
    const request = this.sendRead(words, name);
    return words.at(-1) === "PART" ? this.#orOld(request, () => this.sendRead([...words.slice(0, -1), "WITHTAGS"], name)) : request;
  }

  /** Repeats a request in the form of release 0.8 if the server needs that. @param {Promise<any>} request @param {() => Promise<any>} again */
  #orOld(request, again) {
    return request.catch((error) => {
      if (!OLD_SERVER.test(`${error}`)) throw error;
      this.#oldUntil = now() + PROBE_INTERVAL;
      return again();
    });
  }

  /** Only the details tell whether the record of an absent value is stale. With a token, it counts as stale. @param {any[]} reply */
  #lacksDetails([state, data, token]) {
    if (data || token || state.length !== "absent".length) return false;
    return (this.#wantsDetails = true);
  }

  /** @param {string} what @param {unknown} error */
  warn(what, error) {
    if (now() < this.#quietUntil) return;
    this.#quietUntil = now() + WARNING_INTERVAL;
    this.#settings.onWarning(`${what}: ${error}`);
  }

  /** @param {string} topic @param {string} message */
  warnOnce(topic, message) {
    if (this.#warned.has(topic)) return;
    this.#warned.add(topic);
    this.#settings.onWarning(message);
  }

  /** @param {Pick<Entry, "isStale">} entry */
  countHit({ isStale }) {
    this.count("hits");
    if (isStale) this.count("staleHits");
  }

  /** @param {import("./index.js").Counter} counter */
  count(counter) {
    this.counts[counter]++;
    try {
      this.#settings.onEvent(counter);
    } catch (error) {
      this.warn("The hook 'onEvent' failed", error);
    }
  }

  /** @param {unknown} value */
  encode(value) {
    return value === null || value === undefined ? null : Buffer.from(this.#settings.codec.encode(value));
  }

  /**
   * A server without tags cannot have stored the tagged parts, so those lie elsewhere and are out of reach.
   * @param {string[]} own @param {Set<string>} inherited @param {Entry[]} entries
   */
  tagsToStore(own, inherited, entries) {
    return entries.some(({ token }) => token) ? [...new Set([...own, ...inherited])] : own;
  }

  /** @param {string[]} tags */
  acceptsTags(tags) {
    if (tags.length <= TAGS_MAX) return true;
    this.warnOnce("tags", `A value with more than ${TAGS_MAX} tags is not cached. Give it fewer, broader tags.`);
    this.count("refusedStores");
    return false;
  }

  /** @param {Buffer | null} data @returns {any} */
  decode(data) {
    return data && this.#settings.codec.decode(data);
  }

  /**
   * With `shares`, the entry also describes another caller's lease.
   * @param {string} name @param {Reader} reader @param {number} sent The start of the first request for it. @returns {Promise<Entry>}
   */
  async read(name, reader, shares = false, sent = now()) {
    const hasTags = reader.tags.length > 0;
    if (this.bypasses(name) || this.isPaused(name)) return empty("down");
    if (sent < this.#plainUntil && !hasTags) return this.#readPlain(name);
    let request;
    try {
      // Taking a lease only to release it would turn each read of a resting key into two writes. A miss then counts as "busy".
      const options = !shares && this.isResting(name) ? ["LEASE", "0"] : [...this.#lease];
      if (shares) options.push("SHARE", "0");
      request = this.#askEntry(name, options, shares);
      const reply = await this.noted(request, name, this.#settings.requestTimeout);
      return this.#entryOf(name, reply, reader, shares, sent);
    } catch (error) {
      // A late or lost reply may have a lease that nobody will use.
      request?.then((reply) => this.#abandon(name, reply), (cause) => isRefusal(cause) || this.#orphans.add(name, null, sent)).catch(() => {});
      if (!UNKNOWN.test(`${error}`)) return this.#recover(name, error);
    }
    this.#fallBack(hasTags);
    return this.#readPlain(name);
  }

  /**
   * Takes a reply of CACHE.GET.
   * @param {string} name @param {any[]} reply @param {Reader} reader @param {boolean} shares @param {number} sent @returns {Entry | Promise<Entry>}
   */
  #entryOf(name, reply, reader, shares, sent) {
    if (this.#lacksDetails(reply)) return this.read(name, reader, shares);
    const [state, found, token, ageMs, id] = reply;
    const data = withoutTags(state, found);
    if (PLAIN.equals(state)) return this.#discard(name);
    const entry = !data && state.length !== "absent".length ? empty(token && !id ? "miss" : "busy", sent, token) : this.#hit(sent, data, token, state);
    if (!entry) return this.#discard(name);
    if (id) entry.lease = { id: `${id}`, began: now() - ageMs / 1000 };
    if (entry.state === "busy" && this.repeatedAt > sent) this.#orphans.add(name, null, sent);
    if (this.#isOutdated(entry)) return this.release(name, entry).then(() => ({ ...empty("down"), tags: entry.tags }));
    return entry.isStale && !reader.stale ? withoutValue(entry, shares) : entry;
  }

  /** @param {string} name @param {unknown} error */
  async #recover(name, error) {
    return OTHER_FORMAT.test(`${error}`) ? this.#discard(name) : this.#failed(error);
  }

  /** Has the lease of a reply released. @param {string} name @param {unknown} reply */
  #abandon(name, reply) {
    const [, , token, , id] = Array.isArray(reply) ? reply : [];
    if (token && !id) this.#orphans.add(name, token);
  }

  /** Reads without taking a lease. @param {string} name @param {boolean} hasTags @returns {Promise<Entry>} */
  async peek(name, hasTags) {
    const sent = now();
    if (this.bypasses(name) || this.isPaused(name)) return empty("down");
    if (sent < this.#plainUntil && !hasTags) return this.#readPlain(name);
    try {
      const reply = await this.noted(this.#askEntry(name, ["LEASE", "0"]), name, this.#settings.requestTimeout);
      if (this.#lacksDetails(reply)) return this.peek(name, hasTags);
      const [state, data] = [reply[0], withoutTags(reply[0], reply[1])];
      const entry = `${state}` === "miss" || PLAIN.equals(state) ? undefined : this.#hit(sent, data, null, state);
      return entry && this.#isOutdated(entry) ? { ...empty("down"), tags: entry.tags } : (entry ?? empty("miss", sent));
    } catch (error) {
      if (!UNKNOWN.test(`${error}`)) return OTHER_FORMAT.test(`${error}`) ? empty("miss", sent) : this.#failed(error);
    }
    this.#fallBack(hasTags);
    return this.#readPlain(name);
  }

  /** Whether the invalidation of one of its tags has failed. @param {Entry} entry */
  #isOutdated({ tags }) {
    return tags && this.backlog.hasAnyTag(tags) && this.#warnOfBypass();
  }

  /** @param {boolean} hasTags */
  #fallBack(hasTags) {
    if (hasTags) throw new TagsUnsupported();
    this.warnOnce("plain", "The server lacks CACHE.GET. Using GET and SET, without protection from stampedes and stale values.");
    // The server is probed again later, because the application may be moved while it runs.
    this.#plainUntil = now() + PROBE_INTERVAL;
  }

  /** If one read is refused, the leases of the others are released. @param {string[]} names @param {Reader} reader @returns {Promise<Entry[]>} */
  async readAll(names, reader, shares = false) {
    const isTroubled = this.isOut || this.isPlain() || !this.backlog.isEmpty || this.backlog.breaker.streaks.size || names.some((name) => this.isResting(name));
    const batch = !isTroubled && this.#isBatch(names) && (await this.#readBatch(names, reader, shares));
    const reads = batch || names.map((name) => this.read(name, reader, shares));
    if (!reads.some((it) => it instanceof Promise)) return /** @type {Entry[]} */ (reads);
    return Promise.all(reads).catch(async (error) => {
      await Promise.allSettled(reads.map(async (read, at) => this.release(names[at], await read)));
      throw error;
    });
  }

  /** @param {unknown[]} keys */
  #isBatch(keys) {
    return keys.length > 1 && now() >= this.#unbatchedUntil;
  }

  /**
   * Sends CACHE.MGET or CACHE.MSET, and returns a reply for each key, or undefined if each needs a command of its own.
   * @param {string} command @param {Word[]} words @param {number} width The number of words for each key. @param {Word[]} options
   * @returns {Promise<any[] | undefined>}
   */
  async #sendBatch(command, words, width, options) {
    const pages = [];
    for (let at = 0; at < words.length; at += BATCH_MAX * width) {
      const page = words.slice(at, at + BATCH_MAX * width);
      const request = [command, `${page.length / width}`].concat(/** @type {string[]} */ (page), /** @type {string[]} */ (options));
      pages.push(command === "CACHE.MGET" ? this.sendRead(request, `${words[0]}`) : this.#driver.send(request));
    }
    try {
      const replies = await this.noted(Promise.all(pages), words[0], this.#settings.requestTimeout);
      return replies.length > 1 ? replies.flat() : replies[0];
    } catch (error) {
      if (!isAnswer(error)) throw error;
      // The server or the user may lack the command. Or one shard has failed it, while the others have taken their leases.
      this.#unbatchedUntil = now() + UNBATCHED;
      if (!isForbidden(error)) this.repeatedAt = now();
      return undefined;
    }
  }

  /** @param {string[]} names @param {Reader} reader @param {boolean} shares @returns {Promise<(Entry | Promise<Entry>)[]>} */
  async #readBatch(names, reader, shares) {
    const sent = now();
    let replies;
    try {
      replies = await this.#sendBatch("CACHE.MGET", names, 1, [...this.#lease, ...(shares ? ["SHARE", "0"] : []), ...this.#replyOptions(shares)]);
    } catch (error) {
      for (const name of names) this.#orphans.add(name, null, sent);
      return names.map(() => this.#failed(error));
    }
    if (!replies) return names.map((name) => this.read(name, reader, shares, sent));
    return replies.map((reply, at) => {
      if (Array.isArray(reply)) return this.#entryOf(names[at], reply, reader, shares, sent);
      return Buffer.isBuffer(reply) ? (this.#hit(sent, reply, null, HIT) ?? this.#discard(names[at])) : this.#recover(names[at], reply);
    });
  }

  /** @param {string} name */
  async #readPlain(name) {
    const sent = now();
    try {
      const data = await this.noted(this.sendRead(["GET", name], name), name, this.#settings.requestTimeout);
      return this.#plainEntry(sent, data);
    } catch (error) {
      return this.#failed(error);
    }
  }

  /** @param {number} sent @param {Buffer | null} data */
  #plainEntry(sent, data) {
    if (!data || data.toString("latin1", 0, ENTRY_MAGIC.length) === ENTRY_MAGIC) return empty("miss", sent);
    return this.#hit(sent, PLAIN_ABSENT.equals(data) ? null : data, null) ?? empty("miss", sent);
  }

  /** Rejects with the client's error. @param {string} name @param {boolean} isPlain */
  async readReplica(name, isPlain) {
    const sent = now();
    if (isPlain) return this.#plainEntry(sent, await this.#send("GET", name));
    const [state, data] = await this.#send("CACHE.PEEK", name, "DETAILS", "LZ4", "WITHTAGS");
    return data ? this.#hit(sent, data, null, state) : undefined;
  }

  /**
   * Takes the lease even of a fresh entry. Returns undefined if the entry is unreadable.
   * @param {string} name @param {boolean} hasTags @returns {Promise<Entry | undefined>}
   */
  async force(name, hasTags) {
    if (this.isOut || this.bypasses(name)) return empty("down");
    const sent = now();
    try {
      const [state, data, token] = await this.#send("CACHE.GET", name, ...this.#lease, "FORCE", "DETAILS", "LZ4");
      if (!data) return empty(token ? "miss" : "busy", sent, token);
      return token ? this.#hit(sent, data, token, state) : empty("down");
    } catch (error) {
      if (OTHER_FORMAT.test(`${error}`)) return undefined;
      if (!isUnknown(error)) return this.#failed(error);
    }
    this.#fallBack(hasTags);
    return empty("miss", sent);
  }

  /** Marks the start of a load without a lease. A server of release 0.8 gives none. @param {string} name @returns {Promise<string | undefined>} */
  async ticket(name) {
    if (now() < this.#oldUntil) return undefined;
    try {
      return `${(await this.#send("CACHE.TICKET", name))[0]}`;
    } catch (error) {
      if (!isUnknown(error) && !isForbidden(error)) throw error;
      this.#oldUntil = now() + PROBE_INTERVAL;
      return undefined;
    }
  }

  /** @param {string} name @returns {Promise<Buffer | undefined>} */
  async reserve(name) {
    return this.#send("CACHE.RESERVE", name, `${millis(this.#settings.lease)}`).catch((error) => {
      refuseShared(error);
      if (isUnknown(error)) this.warnOnce("reserve", "The server lacks CACHE.RESERVE. A write-through only invalidates its key.");
    });
  }

  /**
   * @param {number} validAt @param {Buffer | null | [number, Buffer, Buffer | null, Buffer[]?, number?]} reply The value's part of a reply, or a plain value.
   * @param {Buffer | null} token @param {Buffer} [state] A plain value has none. @returns {Entry | undefined}
   */
  #hit(validAt, reply, token, state) {
    try {
      const unreported = state ? undefined : [];
      if (!Array.isArray(reply)) {
        if (reply && reply.length > LARGE) this.#wantsDetails = true;
        return { state: "hit", validAt, data: reply, token, value: this.decode(reply), isStale: state && state.length !== "hit".length, tags: unreported };
      }
      const [freshMs, encoding, stored, names, ageMs] = reply;
      const tags = names?.map(String) ?? unreported;
      const data = stored && encoding.length === "lz4".length ? decompress(stored) : stored;
      return { state: "hit", validAt, data, token, value: this.decode(data), freshUntil: validAt + freshMs / 1000, isStale: !freshMs, tags, asOf: ageMs === undefined ? undefined : validAt - ageMs / 1000 };
    } catch (error) {
      // The message may quote the value.
      this.warn("Replacing a value that cannot be decoded", error instanceof Error ? error.name : "Error");
      return undefined;
    }
  }

  /** Deletes a value of another format, so that the next read gets a lease. @param {string} name */
  #discard(name) {
    return this.#send("DEL", name).then(() => empty("busy"), (error) => this.#failed(error));
  }

  /** @param {unknown} cause @returns {Entry} */
  #failed(cause) {
    refuseShared(cause);
    if (isForbidden(cause) || /WRONGTYPE/.test(`${cause}`)) throw new CacheError(`the server refuses the read: ${cause}`, { cause });
    if (/\bOOM /.test(`${cause}`)) {
      this.warn("The cache is full, so loaded values are not stored", cause);
      return { ...empty("down"), isFull: true };
    }
    if (cause instanceof CacheTimeout) {
      if (!this.isOffline() && this.#driver.needsAdvice()) this.#settings.onWarning("The client has no 'socketTimeout', so it stays with a frozen primary after a failover. Set that option.");
    }
    this.warn("The cache is unavailable, so reads go to the loader", cause);
    return empty("down");
  }

  /**
   * Stores loaded values. An accepted token proves that a value was still valid when it was sent.
   * @param {Loaded[]} values @returns {Promise<Outcome[]>}
   */
  async write(values) {
    if (values.some(({ entry, tags }) => tags.length && !entry.token)) throw new TagsUnsupported();
    const sent = now();
    const batch = this.#isBatch(values) ? await this.#writeBatches(values) : undefined;
    const replies = values.map((it) => batch?.get(it) ?? this.#writeOne(it).catch((error) => error));
    const settled = batch?.size === values.length ? replies : await Promise.all(replies);
    return values.map(({ name, entry }, at) => {
      if (settled[at] instanceof Error) {
        this.warn(OLD_SERVER.test(`${settled[at]}`) ? "A followed value was not stored, because that needs Larder 0.9" : "A loaded value was not stored", settled[at]);
        void this.release(name, entry);
        return "failed";
      }
      if (!entry.token) return "stored";
      if (Number(settled[at]) !== 1) {
        this.count("refusedStores");
        return "refused";
      }
      entry.validAt = sent;
      return "stored";
    });
  }

  /** @param {Loaded} value */
  #writeOne({ name, entry: { data, token }, times, tags }) {
    if (!token) return this.#send("SET", name, data ?? PLAIN_ABSENT, "PX", `${millis(times.ttl)}`);
    const set = () => this.#set(name, data, times, tags, ["TOKEN", token.toString("latin1")]);
    return this.#orOld(set(), set);
  }

  /** Returns the replies for the values that it has sent. Those of one command have the same options. @param {Loaded[]} values */
  async #writeBatches(values) {
    const { tags } = values[0];
    /** The groups of absent values have negative TTLs. @type {Map<number, Loaded[]>} */
    const groups = new Map();
    for (const value of values) {
      const { data, token } = value.entry;
      // A value with declared tags has an array of its own.
      if (!token || value.tags !== tags || (data && data.length > this.#settings.compressAbove)) continue;
      const id = data ? value.times.ttl : -value.times.ttl;
      if (!groups.get(id)?.push(value)) groups.set(id, [value]);
    }
    /** @type {Map<Loaded, unknown>} */
    const replies = new Map();
    const send = async (/** @type {Loaded[]} */ group) => {
      /** @type {Word[]} */
      const words = [];
      for (const { name, entry } of group) words.push(name, entry.token?.toString("latin1") ?? "", wordOf(entry.data));
      const options = this.#storeOptions(group[0].times, !group[0].entry.data, tags);
      const batch = await this.#sendBatch("CACHE.MSET", words, 3, options).catch((error) => group.map(() => error));
      batch?.forEach((reply, at) => replies.set(group[at], reply));
    };
    await Promise.all([...groups.values()].filter((group) => group.length > 1).map(send));
    return replies;
  }

  /** @param {Times} times @param {boolean} isAbsent @param {string[]} tags */
  #storeOptions({ ttl, stale, holdsOff, age = 0 }, isAbsent, tags) {
    const options = ["TTL", `${millis(ttl)}`, "JITTER", `${Math.round(this.#settings.jitter * 100)}`];
    if (stale) options.push("STALE", `${millis(stale)}`);
    if (holdsOff && this.#settings.holdoff && now() >= this.#oldUntil) options.push("HOLDOFF", `${millis(this.#settings.holdoff)}`);
    // A server of release 0.8 would keep a followed value for its whole TTL, and must refuse it for this option.
    if ((age && now() >= this.#oldUntil) || tags.some(isFollowed)) options.push("AGE", `${millis(Math.min(age, AGE_MAX))}`);
    if (isAbsent) options.push("ABSENT");
    if (tags.length) options.push("TAGS", `${tags.length}`, ...tags);
    return options;
  }

  /**
   * Stores a value from its writer, which ends the lease of any running load. If the server refuses a condition, it keeps no older value.
   * @param {string} name @param {Buffer | null} data @param {Times} times @param {string[]} tags @param {Word[]} condition
   */
  async put(name, data, times, tags, condition = []) {
    try {
      if (Number(await this.#set(name, data, times, tags, condition))) return true;
      this.count("refusedStores");
      return false;
    } catch (error) {
      if (tags.length && UNKNOWN.test(`${error}`)) throw new TagsUnsupported();
      if (UNKNOWN.test(`${error}`)) {
        this.#fallBack(false);
        await this.#send("SET", name, data ?? PLAIN_ABSENT, "PX", `${millis(times.ttl)}`);
      } else if (OTHER_FORMAT.test(`${error}`) || /WRONGTYPE/.test(`${error}`)) {
        await this.#send("DEL", name);
        await this.#set(name, data, times, tags, condition);
      } else {
        refuseShared(error);
        throw error;
      }
    }
    return true;
  }

  /** @param {string} name @param {Buffer | null} data @param {{ttl: number, stale: number}} times @param {string[]} tags @param {Word[]} token */
  #set(name, data, times, tags, token) {
    const options = [...token, ...this.#storeOptions(times, !data, tags)];
    if (data && data.length > this.#settings.compressAbove && !this.#driver.isInMemory) {
      const packed = compress(data);
      if (packed.length < 0.9 * data.length) return this.request(["EVAL", SET_COMPRESSED, "1", name, packed, ...options], name);
    }
    return this.request(["CACHE.SET", name, wordOf(data), ...options], name);
  }

  /** Ends a load whose value is not stored. An old value goes too, because the source has answered with another. @param {string} name @param {Entry} entry */
  async decline(name, entry) {
    await (entry.state === "hit" ? this.#send("DEL", name).catch(() => {}) : this.release(name, entry));
  }

  /** @param {string} name @param {Entry} entry */
  async release(name, { token, lease }) {
    if (token && !lease) await this.#send("CACHE.RELEASE", name, token).catch(() => this.#orphans.add(name, token));
  }

  /** @param {string} name @param {Entry} entry */
  extend(name, { token }) {
    if (token) this.#send("CACHE.EXTEND", name, token, `${millis(this.#settings.lease)}`).catch((error) => this.warn("A lease was not extended", error));
  }

  /** Extends the leases until the returned timer is cleared. @param {{name: string, entry: Entry}[]} items */
  renew(items) {
    const end = now() + this.#settings.maxLoadTime;
    // The owner of a shared lease may have died, and its lease may be about to end.
    for (const { name, entry } of items) if (entry.lease) this.extend(name, entry);
    const timer = setInterval(() => {
      if (now() >= end) clearInterval(timer);
      else for (const { name, entry } of items) this.extend(name, entry);
    }, millis(this.#settings.lease) / 3);
    return timer.unref();
  }

  /** Invalidates keys, and the values that were built from them. With `keeps`, only those values go. @param {string[]} names */
  delete(names, keeps = false) {
    return this.#insistOnEach(names, (name) => this.#change(name, keeps));
  }

  /** Deletes only the keys themselves. @param {Word[]} names */
  #unlink(names) {
    return this.#insistOnEach(names, (name) => this.#driver.send(["DEL", name], name));
  }

  /** @template {Word} Name @param {Name[]} names @param {(name: Name) => Promise<unknown>} send */
  async #insistOnEach(names, send) {
    /** @type {Map<string, Name[]>} */
    const shards = new Map();
    for (const name of names) if (!shards.get(this.#driver.shardOf(name))?.push(name)) shards.set(this.#driver.shardOf(name), [name]);
    const attempt = (/** @type {Name[]} */ keys) => this.noted(Promise.all(keys.map(send)), keys[0], this.deletionTimeout);
    await Promise.all([...shards.values()].map((keys) => this.insist(() => attempt(keys))));
  }

  /** Sends CACHE.CHANGED, or DEL where the server or the user lacks that. @param {string} name @param {boolean} keeps */
  async #change(name, keeps) {
    let isRefused = false;
    try {
      if (!this.isPlain()) return await this.#driver.send(["CACHE.CHANGED", name, ...(keeps ? ["KEEP"] : []), "TAG", family(name)], name);
    } catch (error) {
      isRefused = /NOPERM/.test(`${error}`);
      if (!isRefused && !isUnknown(error) && !/MIXED/.test(`${error}`)) throw error;
    }
    if (!keeps) await this.#driver.send(["DEL", name], name);
    if (isRefused) this.warnOnce("changed", "The user may not run CACHE.CHANGED, so the invalidation of a key does not reach the values that were built from it.");
  }

  /** @param {import("./tags.js").Scopes} scopes @param {string[]} names */
  async deleteTagged(scopes, names) {
    const isWide = scopes.length > 1 && now() >= this.#confinedUntil;
    try {
      await this.#deleteInScopes(isWide ? scopes : scopes.slice(0, 1), names);
    } catch (error) {
      if (!isWide || !/NOPERM/.test(`${error}`)) throw error;
      await this.#deleteInScopes(scopes.slice(0, 1), names);
      this.#confinedUntil = now() + PROBE_INTERVAL;
      this.warnOnce("confined", "The user may invalidate only the tags of this cache, so those of other caches stay. Set 'tagScope' if that is intended.");
    }
  }

  /** @param {import("./tags.js").Scopes} scopes @param {string[]} names */
  async #deleteInScopes(scopes, names) {
    const tags = withFamilies(scopedTags(scopes, names));
    // These keys are the stamps of the Rust client's tags.
    await this.#unlink(names.map((name) => `${scopes[0]}\0tag:${name}`));
    await this.deleteIndexed(tags);
    // A load that began during the first pass may have read an entry that the pass had yet to delete.
    await this.deleteIndexed(tags);
  }

  /** @param {string[]} tags */
  async deleteIndexed(tags) {
    for (let start = 0; start < tags.length; start += TAGS_MAX) {
      if (!(await this.#invalidate(["TAGS", ...tags.slice(start, start + TAGS_MAX)]))) throw new TagsUnsupported();
    }
  }

  /** @param {string} pattern @param {number} patience If it is not 0, it replaces the client's own timeout. */
  async deleteMatching(pattern, patience = 0) {
    // A pass over all keys may take the whole `timeout`, which only a server that answers is given. A refusal is an answer.
    await this.noted(this.#driver.send(["EXISTS", pattern], pattern).catch(() => {}), pattern, this.deletionTimeout);
    if (await this.#invalidate(["MATCH", pattern], patience)) return;
    for (const primary of await this.#driver.primaries()) {
      let cursor = "0";
      do {
        const [next, names] = await primary.send(["SCAN", cursor, "MATCH", pattern, "COUNT", "1000"]);
        await this.#unlink(names.filter((/** @type {Buffer} */ name) => !name.includes(QUEUE_MARK)));
        cursor = `${next}`;
      } while (cursor !== "0");
    }
  }

  /** Sends a request that may outlast the client's socket timeout, on a connection of its own. @param {string[]} words @param {number} seconds */
  async #askPatiently(words, seconds) {
    const line = await this.#driver.newLine(undefined, () => {});
    await within(line.connect().then(() => line.send(words)), seconds).finally(line.close);
  }

  /** Returns false if the server lacks this kind of invalidation. @param {string[]} selection */
  async #invalidate(selection, patience = 0) {
    const words = ["CACHE.INVALIDATE", ...selection];
    try {
      await this.insist(() => (patience ? this.#askPatiently(words, patience) : this.#driver.send(words)));
      return true;
    } catch (error) {
      if (UNKNOWN.test(`${error}`)) return false;
      throw error;
    }
  }
}

module.exports = { QUEUE_MARK, SharedKey, Store, empty, isForbidden, isUnknown, ownsLease, refuseShared };
