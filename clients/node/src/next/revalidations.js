// Revalidates tags on all instances.
//
// One hash numbers the revalidations. An entry has the number from before its render, and is outdated if one of its tags, or one of
// its reader's, has a later number. The numbers are microseconds of the server's clock, so a page from the build can be compared
// with them too. Losing the hash changes its epoch, which outdates all entries, and makes the pages of the build stale.
//
// The commit may follow its revalidation. So a revalidation counts again after `holdoff`, for the renders that began until then.
"use strict";
const { performance } = require("node:perf_hooks");
const { setTimeout: sleep } = require("node:timers/promises");
const { atExit, cancelAtExit } = require("../exit.js");
const { scopedTags } = require("../tags.js");
const { millis, within } = require("../waiting.js");
const { digest, isInherited, isShared, shortened } = require("./tags.js");

/**
 * @typedef {{epoch: string, number: number}} Position
 * @typedef {"fresh" | "stale" | "expired"} Verdict
 */

/** Every entry counts as having this tag, which replaces a backlog that grows too long. */
const EVERYTHING = "_larder_all";
const BACKLOG_MAX = 10_000;
const RETRY_MS = 500;
/** For this long, the end of the process waits for the repetitions. */
const LAST_TRY_MS = 5000;
/** The clock of the build's machine may be this far ahead of the server's. */
const SKEW_MS = 10_000;
// The hash is bounded, so it may grow in a full cache. A revalidation must not be lost there.
// Other regions get it by sharing the hash. If the hash has an `invalidate` prefix instead, they lose theirs, which is coarse but safe.
const RECORD = `#!lua flags=allow-oom
local time = redis.call('TIME')
redis.call('HSETNX', KEYS[1], 'epoch', table.concat(time, '.'))
local number = string.format('%.0f', math.max(time[1] * 1e6 + time[2], 1 + (redis.call('HGET', KEYS[1], 'number') or 0)))
redis.call('HSET', KEYS[1], 'number', number)
for at = 2, #ARGV, 2 do redis.call('HSET', KEYS[1], ARGV[at], number .. ARGV[at + 1]) end
redis.call('PEXPIRE', KEYS[1], ARGV[1])
if ARGV[2] and string.sub(ARGV[2], 1, 1) ~= 'p' then redis.pcall('REGION.INVALIDATE', KEYS[1]) end
return {redis.call('HGET', KEYS[1], 'epoch'), number}`;

// Next.js treats `Date.now()` during a render as a sign of dynamic content.
const clock = () => performance.timeOrigin + performance.now();
/** Tags share 65,536 fields, which bounds the hash. A collision costs only another load. @param {string} tag */
const expiredField = (tag) => digest(tag).slice(0, 4);
/** Its number is followed by the time at which the stale entries expire. @param {string} tag */
const staleField = (tag) => `s${expiredField(tag)}`;
/** Its number is followed by the ID of the build whose page was rendered again. @param {string} key */
const replacedField = (key) => `p${digest(key).slice(0, 8)}`;

class Revalidations {
  /** The tags whose revalidation has failed, with the seconds for which their entries may be served stale. @type {Map<string, number>} */
  #backlog = new Map();
  /** @type {{tags: Map<string, number>, sent: Promise<void>} | undefined} */
  #batch;
  /** Nothing is served from the cache until the backlog has reached the server. */
  isBehind = false;
  /** The position at which this instance began. @type {Position | undefined} */
  #start;
  #renewAt = 0;
  /** The server's clock less this instance's. */
  #offset = 0;
  /**
   * This instance's last revalidation of each field: when it began, when the server had it or had failed, and when the stale entries expire.
   * @type {Map<string, {began: number, settled: number, end: number}>}
   */
  #own = new Map();
  /** The highest number that this instance has seen. */
  latest = 0;

  /** @param {import("../store.js").Store} store @param {string} prefix @param {{maxTtl: number, requestTimeout: number, holdoff: number, scopes: string[]}} times */
  constructor(store, prefix, times) {
    this.store = store;
    this.times = times;
    this.key = `${prefix}revalidations`;
  }

  /** @param {number} time Of this instance's clock. */
  serverTime(time) {
    return time + this.#offset;
  }

  /** Returns a position after all earlier ones. @param {string[]} fields Names and suffixes in turn. @returns {Promise<Position>} */
  async record(fields = []) {
    const [epoch, number] = await this.#send(["EVAL", RECORD, "1", this.key, `${millis(2 * this.times.maxTtl)}`, ...fields]);
    const position = { epoch: `${epoch}`, number: Number(number) };
    this.#start ??= position;
    this.#offset = position.number / 1000 - clock();
    this.latest = Math.max(this.latest, position.number);
    this.#renewAt = clock() + millis(this.times.maxTtl / 2);
    return position;
  }

  /** Keeps a page of the build from coming back when its successor is evicted. @param {{build: string, key: string}} page */
  markReplaced({ build, key }) {
    return this.record([replacedField(key), ` ${build}`]);
  }

  /**
   * Judges an entry, and returns the position for a render that begins now. If the hash has been lost since, the entry may have
   * missed a revalidation. It is then expired, and `afterLoss` is the verdict of the revalidations that are still known.
   * @param {Position | undefined} since @param {string[]} tags @param {number} [began] The start of its render, by `serverTime`.
   * @returns {Promise<{verdict: Verdict, position: Position, afterLoss?: Verdict}>}
   */
  async check(since, tags, began) {
    const { position, judge } = await this.#read(tags, []);
    if (since && since.epoch !== position.epoch) return { position, verdict: "expired", afterLoss: judge(0) };
    // Without a position, an entry may have missed a revalidation of its tags. Images have neither.
    return { position, verdict: since ? judge(since.number, began) : tags.length ? "expired" : "fresh" };
  }

  /**
   * The same for a page from the build.
   * @param {{build: string, key: string}} page @param {number} builtAt @param {string[]} tags @returns {ReturnType<Revalidations["check"]>}
   */
  async checkBuilt({ build, key }, builtAt, tags) {
    const { position, judge, further: [replaced] } = await this.#read(tags, [replacedField(key)]);
    const start = this.#start ?? position;
    if (`${replaced}`.endsWith(` ${build}`)) return { position, verdict: "expired" };
    // The epoch begins with the second of the hash's creation. A hash that is younger than the build may lack some of its revalidations.
    if (position.epoch !== start.epoch || parseInt(position.epoch) * 1000 > builtAt - SKEW_MS) return { position, verdict: "expired", afterLoss: judge(0) };
    // The clock of the build's machine may be ahead.
    return { position, verdict: judge(Math.min(builtAt * 1000, start.number)) };
  }

  /**
   * Judges an entry by this instance's own revalidations, which needs no server. What came from the server may be outdated until the
   * revalidation has arrived there. A local render need only have begun after it.
   * @param {string[]} tags @param {number} since A time. @param {boolean} isLocal @returns {Verdict}
   */
  judgeOwn(tags, since, isLocal) {
    const notes = [...tags.map(expiredField), ...tags.map(staleField)].flatMap((field) => this.#own.get(field) ?? []);
    const ends = notes.filter(({ began, settled }) => (isLocal ? began : settled) > since).map(({ end }) => end);
    return ends.some((end) => end <= clock()) ? "expired" : ends.length ? "stale" : "fresh";
  }

  /** @param {Map<string, number>} tags */
  #noteOwn(tags) {
    return [...tags].map(([tag, seconds]) => {
      const note = { began: clock(), settled: Infinity, end: clock() + seconds * 1000 };
      this.#own.set((seconds > 0 ? staleField : expiredField)(tag), note);
      return note;
    });
  }

  /** @param {string[]} tags @param {string[]} fields */
  async #read(tags, fields) {
    // The hash must outlast every entry, and the pages of the build last as long as they are read.
    if (clock() >= this.#renewAt) await this.record();
    const all = [...new Set([...tags.filter((tag) => !isInherited(tag)), EVERYTHING])];
    const [epoch, number, ...values] = await this.#send(["HMGET", this.key, "epoch", "number", ...all.map(expiredField), ...all.map(staleField), ...fields]);
    const position = epoch ? { epoch: `${epoch}`, number: Number(number) } : await this.record();
    this.latest = Math.max(this.latest, position.number);
    /** @type {[Buffer[], Buffer[]]} */
    const [expired, stale] = [values.splice(0, all.length), values.splice(0, all.length)];
    /** @param {number} since @returns {Verdict} */
    const judge = (since, began = Infinity) => {
      const outdates = (/** @type {number} */ at) => {
        const again = at / 1000 + this.times.holdoff * 1000;
        return at > since || (this.times.holdoff > 0 && began < again && again <= this.serverTime(clock()));
      };
      const ends = stale.map((it) => `${it ?? 0}`.split(" ").map(Number)).filter(([at]) => outdates(at)).map(([, end]) => end);
      if (expired.some((it) => outdates(Number(it))) || ends.some((end) => end <= clock())) return "expired";
      return ends.length ? "stale" : "fresh";
    };
    return { position, judge, further: values };
  }

  /**
   * Next.js calls each of its handlers with the same tags, and those calls share one revalidation.
   * @param {string[]} tags @param {number} seconds For how long the entries may be served stale.
   */
  revalidate(tags, seconds) {
    const all = this.#batch?.tags ?? new Map();
    for (const tag of tags) add(all, tag, seconds);
    this.#batch ??= {
      tags: all,
      sent: Promise.resolve().then(async () => {
        this.#batch = undefined;
        const notes = this.#noteOwn(all);
        await this.#invalidate(all);
        for (const note of notes) note.settled = clock();
      }),
    };
    return this.#batch.sent;
  }

  /** @param {Map<string, number>} tags */
  async #invalidate(tags) {
    const fields = [...tags].flatMap(([tag, seconds]) => (seconds > 0 ? [staleField(tag), ` ${Math.ceil(clock() + seconds * 1000)}`] : [expiredField(tag), ""]));
    const deleted = [...tags].flatMap(([tag, seconds]) => (seconds > 0 ? [] : [tag]));
    try {
      await Promise.all([this.record(fields), within(this.#deleteEntries(deleted), 10 * this.times.requestTimeout)]);
    } catch (cause) {
      // The application cannot repeat it, because Next.js revalidates after its code has returned.
      for (const [tag, seconds] of tags) add(this.#backlog, this.#backlog.size < BACKLOG_MAX ? tag : EVERYTHING, seconds);
      if (!this.isBehind) void this.#catchUp();
      this.store.warn("A revalidation failed, and is repeated until it succeeds", cause);
    }
  }

  /** Deletes this handler's entries, and those of the caches that share its tags. @param {string[]} tags */
  async #deleteEntries(tags) {
    const { scopes } = this.times;
    const [shared, own] = [tags.filter(isShared), tags.filter((tag) => !isShared(tag))].map((it) => shortened(scopes, it));
    await Promise.all([shared.length && this.store.deleteTagged(scopes, shared), this.store.deleteIndexed(scopedTags(scopes.slice(0, 1), own))]);
  }

  async #catchUp() {
    atExit(this, {
      lastTry: async () => {
        for (const end = clock() + LAST_TRY_MS; this.isBehind && clock() < end; ) await sleep(RETRY_MS / 10);
      },
      report: () => this.store.warnOnce("lost", "Failed revalidations are lost, so other instances serve their entries until those are due. Revalidate them again."),
    });
    for (this.isBehind = true; this.#backlog.size; ) {
      await sleep(RETRY_MS, null, { ref: false });
      const tags = this.#backlog;
      this.#backlog = new Map();
      await this.#invalidate(tags);
    }
    this.isBehind = false;
    cancelAtExit(this);
  }

  /** @param {string[]} words */
  #send(words) {
    return this.store.request(words, this.key);
  }
}

/** Of two revalidations of a tag, the stricter one counts. @param {Map<string, number>} tags @param {string} tag @param {number} seconds */
const add = (tags, tag, seconds) => tags.set(tag, Math.min(seconds, tags.get(tag) ?? Infinity));

module.exports = { Revalidations, clock };
