// The commands for Larder, the fallback for other servers, and the meaning of their errors.
import { CacheError, CacheTimeout, TagsUnsupported } from "./errors.js";
import { millis, now, within } from "./waiting.js";

/**
 * @typedef {import("./driver.js").Word} Word
 * @typedef {object} Entry What is known of a key.
 * @property {"hit" | "miss" | "busy" | "down"} state
 * @property {number} validAt It reflects every invalidation that was acknowledged before this time.
 * @property {Buffer | null} data
 * @property {Buffer | null} token
 * @property {any} value
 */

export const TAGS_MAX = 1024;
const ENTRY_MAGIC = "L\x01";
const PLAIN_ABSENT = Buffer.from("\0absent");
const FAILURES_BEFORE_PAUSE = 3;
const PAUSE = 1;
const PROBE_INTERVAL = 5;
const WARNING_INTERVAL = 10;
const SERVER_LEASE = 10;
const UNKNOWN = /unknown command|unsupported command/;
const OTHER_FORMAT = /not a cache entry|larder-client|entry is damaged|tags are off/;

/** @param {Entry["state"]} state @param {Buffer | null} token @returns {Entry} */
const empty = (state, token = null) => ({ state, validAt: -Infinity, data: null, token, value: null });

export class Store {
  #driver;
  #settings;
  #lease;
  #failures = 0;
  #pausedUntil = 0;
  #plainUntil = 0;
  #quietUntil = 0;

  /** @param {import("./driver.js").Driver} driver @param {import("./settings.js").Settings} settings */
  constructor(driver, settings) {
    this.#driver = driver;
    this.#settings = settings;
    this.#lease = settings.lease === SERVER_LEASE ? [] : ["LEASE", `${millis(settings.lease)}`];
  }

  /** @param {Word[]} words A command whose first argument is its key. */
  async #send(...words) {
    return within(this.#driver.send(words, words[1]), this.#settings.requestTimeout);
  }

  /** @param {string} what @param {unknown} error */
  warn(what, error) {
    if (now() < this.#quietUntil) return;
    this.#quietUntil = now() + WARNING_INTERVAL;
    this.#settings.onWarning(`${what}: ${error}`);
  }

  /** @param {unknown} value */
  encode(value) {
    return value === null || value === undefined ? null : Buffer.from(this.#settings.codec.encode(value));
  }

  /** @param {Buffer | null} data @returns {any} */
  decode(data) {
    return data && this.#settings.codec.decode(data);
  }

  /** @param {string} name @param {boolean} hasTags @returns {Promise<Entry>} */
  async read(name, hasTags) {
    const sent = now();
    // After several timeouts in a row, only one read per pause tries the server.
    if (this.#failures >= FAILURES_BEFORE_PAUSE) {
      if (sent < this.#pausedUntil) return empty("down");
      this.#pausedUntil = sent + PAUSE;
    }
    if (sent < this.#plainUntil && !hasTags) return this.#readPlain(name);
    let request;
    try {
      request = this.#driver.send(["CACHE.GET", name, ...this.#lease], name);
      const [state, data, token] = await within(request, this.#settings.requestTimeout);
      this.#failures = 0;
      if (!data && `${state}` !== "absent") return empty(token ? "miss" : "busy", token);
      return this.#hit(sent, data, token) ?? this.#discard(name);
    } catch (error) {
      // A late reply may bring a lease that nobody will use.
      request?.then((reply) => this.release(name, reply[2])).catch(() => {});
      if (!UNKNOWN.test(`${error}`)) return OTHER_FORMAT.test(`${error}`) ? this.#discard(name) : this.#failed(error);
    }
    if (hasTags) throw new TagsUnsupported();
    if (!this.#plainUntil) this.#settings.onWarning("The server lacks CACHE.GET. Using GET and SET, without protection from stampedes and stale values.");
    // The server is probed again later, because the application may be moved while it runs.
    this.#plainUntil = now() + PROBE_INTERVAL;
    return this.#readPlain(name);
  }

  /** @param {string} name */
  async #readPlain(name) {
    const sent = now();
    try {
      const data = await this.#send("GET", name);
      this.#failures = 0;
      if (!data || data.toString("latin1", 0, ENTRY_MAGIC.length) === ENTRY_MAGIC) return empty("miss");
      return this.#hit(sent, PLAIN_ABSENT.equals(data) ? null : data, null) ?? empty("miss");
    } catch (error) {
      return this.#failed(error);
    }
  }

  /** @param {number} validAt @param {Buffer | null} data @param {Buffer | null} token @returns {Entry | undefined} */
  #hit(validAt, data, token) {
    try {
      return { state: "hit", validAt, data, token, value: this.decode(data) };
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

  /** @param {unknown} cause */
  #failed(cause) {
    if (/WRONGTYPE|NOPERM|NOAUTH|WRONGPASS/.test(`${cause}`)) throw new CacheError(`the server refuses the read: ${cause}`, { cause });
    if (cause instanceof CacheTimeout) {
      this.#failures++;
      this.#pausedUntil = now() + PAUSE;
    }
    this.warn("The cache is unavailable, so reads go to the loader", cause);
    return empty("down");
  }

  /**
   * Stores a loaded value. An accepted token proves that the value was still valid when it was sent.
   * @param {string} name @param {Entry} entry @param {{ttl: number, stale: number}} times @param {string[]} tags
   */
  async write(name, entry, { ttl, stale }, tags) {
    const { data, token } = entry;
    if (!token && tags.length) throw new TagsUnsupported();
    const options = ["TTL", `${millis(ttl)}`, "STALE", `${millis(stale)}`, "JITTER", `${Math.round(this.#settings.jitter * 100)}`];
    if (!data) options.push("ABSENT");
    if (tags.length) options.push("TAGS", `${tags.length}`, ...tags);
    const sent = now();
    try {
      if (!token) await this.#send("SET", name, data ?? PLAIN_ABSENT, "PX", `${millis(ttl)}`);
      else if (Number(await this.#send("CACHE.SET", name, data ?? "", "TOKEN", token, ...options)) === 1) entry.validAt = sent;
    } catch (error) {
      if (tags.length && /tags are off|syntax error/.test(`${error}`)) throw new TagsUnsupported();
      this.warn("A loaded value was not stored", error);
      void this.release(name, token);
    }
  }

  /** If this fails, the lease expires. @param {string} name @param {Buffer | null} token */
  async release(name, token) {
    if (token) await this.#send("CACHE.RELEASE", name, token).catch(() => {});
  }

  /** Extends the leases until the returned timer is cleared. @param {{name: string, entry: Entry}[]} items @param {() => void} onEnd */
  renew(items, onEnd) {
    const lease = millis(this.#settings.lease);
    const end = now() + this.#settings.maxLoadTime;
    const timer = setInterval(() => {
      if (now() >= end) {
        clearInterval(timer);
        return onEnd();
      }
      for (const { name, entry: { token } } of items) {
        if (!token) continue;
        this.#send("CACHE.EXTEND", name, token, `${lease}`).then(
          (held) => Number(held) || onEnd(),
          (error) => this.warn("A lease was not extended", error),
        );
      }
    }, lease / 3);
    return timer.unref();
  }

  /** @param {Word[]} names */
  async delete(names) {
    await Promise.all(names.map((name) => this.#driver.send(["DEL", name], name)));
  }

  /** @param {string[]} tags @param {string[]} stamps */
  async deleteTagged(tags, stamps) {
    await this.delete(stamps);
    for (let start = 0; start < tags.length; start += TAGS_MAX) {
      if (!(await this.#invalidate("TAGS", ...tags.slice(start, start + TAGS_MAX)))) throw new TagsUnsupported();
    }
  }

  /** @param {string} pattern */
  async deleteMatching(pattern) {
    if (await this.#invalidate("MATCH", pattern)) return;
    for (const primary of await this.#driver.primaries()) {
      let cursor = "0";
      do {
        const [next, names] = await primary.send(["SCAN", cursor, "MATCH", pattern, "COUNT", "1000"]);
        await this.delete(names);
        cursor = `${next}`;
      } while (cursor !== "0");
    }
  }

  /** Returns false if the server lacks this kind of invalidation. @param {string[]} selection */
  async #invalidate(...selection) {
    try {
      await this.#driver.send(["CACHE.INVALIDATE", ...selection]);
      return true;
    } catch (error) {
      if (UNKNOWN.test(`${error}`) || /tags are off/.test(`${error}`)) return false;
      throw error;
    }
  }
}
