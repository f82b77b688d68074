// Remembers the invalidations that have failed, and repeats them. Until then, reads bypass the entries that they concern.
//
// All caches of a client share one backlog, because they can share keys and tags.
"use strict";
const { setTimeout: sleep } = require("node:timers/promises");
const { Breaker } = require("./breaker.js");
const { CacheTimeout, TagsUnsupported } = require("./errors.js");
const { atExit, cancelAtExit } = require("./exit.js");
const { isFollowed } = require("./postgres.js");
const { family } = require("./tags.js");
const { now, within } = require("./waiting.js");

/**
 * @import { Store } from "./store.js"
 * @typedef {"keys" | "tags" | "patterns"} Kind
 * @typedef {{name: string}} Author It stands for a cache, without keeping it alive.
 * @typedef {{store: Store, author: Author, prefix: string, scopes: import("./tags.js").Scopes, everything: string, timeout: number}} Member A cache. The pattern `everything` empties it.
 * @typedef {Map<string, Author[]>} Items The list is replaced if an item fails again. The item then outlasts a running repetition, which may be too early.
 */

const RETRY_MS = 250;
/** For this long, `close` and the end of the process wait for a server that cannot be reached. */
const LAST_TRY = 5;
const PAGE = 256;
/** The bound counts the length of each key or tag, and what a Map needs beside it. */
const BYTES_MAX = 16 << 20;
const ITEM_BYTES = 160;
/** Each pattern costs the server a pass over all of its keys. */
const PATTERNS_MAX = 100;
const SWEEP_TIMEOUT_MAX = 120;
/** An application may create a cache for each request, and each may invalidate the same key. */
const AUTHORS_MAX = 1000;

class Backlog {
  /** The keys, the tags of each list of scopes as JSON, and the patterns of each cache's prefix. @type {Record<Kind, Map<string, Items>>} */
  #groups = { keys: new Map(), tags: new Map(), patterns: new Map() };
  /** The open caches. An application may drop a cache without closing it. @type {Set<WeakRef<Member>>} */
  #members = new Set();
  /** @type {FinalizationRegistry<WeakRef<Member>>} */
  #dropped = new FinalizationRegistry((reference) => this.#members.delete(reference));
  #size = 0;
  #isAttended = false;
  /** The last repetition has failed for lack of a right, which waiting does not fix. */
  #isRefused = false;
  /** Is set once a pattern has outlasted the client's own timeout. */
  #sweepTimeout = 0;
  /** The scopes of which some tags have found no room. @type {Set<string>} */
  #overflowed = new Set();
  breaker = new Breaker();
  isStopped = false;
  /** The client's last request has got no answer. */
  isCutOff = false;
  /** Local copies from before this time may be among the outdated entries. */
  grownAt = -Infinity;

  get isEmpty() {
    return !this.#size;
  }

  get length() {
    return Object.values(this.#groups).reduce((sum, groups) => [...groups.values()].reduce((more, items) => more + items.size, sum), 0);
  }

  /** @param {Member} member */
  join(member) {
    const reference = new WeakRef(member);
    this.#members.add(reference);
    this.#dropped.register(member, reference);
    this.isStopped = false;
    void this.#drain(member);
  }

  /** Gives the cache's own items a last try, and all items if no other cache is open. Returns whether some of its own remain. @param {Member} member */
  async leave(member) {
    const hasOwn = () => this.#items().some(({ authors }) => authors.includes(member.author));
    const isLast = () => [...this.#members].every((it) => (it.deref() ?? member) === member);
    await this.#lastTry(member, () => (isLast() ? !this.isEmpty : hasOwn()));
    for (const reference of this.#members) if ((reference.deref() ?? member) === member) this.#members.delete(reference);
    this.isStopped = !this.#members.size;
    if (this.isStopped) this.#reportLoss(member);
    return hasOwn();
  }

  #items() {
    return Object.entries(this.#groups).flatMap(([kind, groups]) => [...groups.values()].flatMap((items) => [...items.values()].map((authors) => ({ kind, authors }))));
  }

  /** Keys may be secrets, such as those of sessions, so only their number is logged. @param {Member} member */
  #reportLoss({ store }) {
    cancelAtExit(this);
    const counts = new Map();
    for (const what of this.#items().map(({ kind, authors }) => `${kind} of the cache '${authors[0].name}'`)) counts.set(what, (counts.get(what) ?? 0) + 1);
    const lost = [...counts].map(([what, count]) => `${what} (${count})`).join(", ");
    if (lost) store.warnOnce("lost", `Failed invalidations are lost, so their entries stay until their TTLs end: ${lost}`);
  }

  /** Tries until the server has or refuses the items, or the time is over. @param {Member} member @param {() => boolean} isPending */
  async #lastTry(member, isPending) {
    const deadline = now() + LAST_TRY;
    while (isPending() && now() < deadline) {
      await member.store.withConnection((store) => this.repeat({ ...member, store }), deadline - now()).catch(() => {});
      if (!isPending() || this.#isRefused) return;
      await sleep(RETRY_MS);
    }
  }

  /** A pattern covers its whole cache. Only the server knows the tags of an entry, so its reply is checked for those. @param {string} name */
  covers(name) {
    const { keys, patterns } = this.#groups;
    return Boolean(keys.get("")?.has(name)) || [...patterns.keys()].some((prefix) => name.startsWith(prefix));
  }

  /** An entry may have inherited keys, and tags of any scope. A family counts as soon as an item of any kind is queued. @param {string[]} tags */
  hasAnyTag(tags) {
    if (this.isEmpty) return false;
    if (tags.some((tag) => (family(tag) === tag && !isFollowed(tag)) || this.#groups.keys.get("")?.has(tag))) return true;
    for (const [scopes, items] of this.#groups.tags) {
      for (const scope of JSON.parse(scopes)) {
        const names = tags.filter((tag) => tag.startsWith(`${scope}:`)).map((tag) => tag.slice(scope.length + 1));
        if (names.some((name) => items.has(name) || this.#overflowed.has(scope))) return true;
      }
    }
    return false;
  }

  /** Returns a function for a write that begins now to call after its success. It withdraws the earlier deletions of the key. @param {string} name */
  superseder(name) {
    const items = this.#groups.keys.get("");
    const earlier = items?.get(name);
    return () => {
      if (earlier && items?.get(name) === earlier && items.delete(name)) this.#size -= name.length + ITEM_BYTES;
      return true;
    };
  }

  /** Returns whether there was room for each item. @param {Member} member @param {Kind} kind @param {string[]} items */
  add(member, kind, items) {
    member.store.count("failedInvalidations");
    this.grownAt = now();
    const owner = { keys: "", tags: JSON.stringify(member.scopes), patterns: member.prefix }[kind];
    const fits = items.every((item) => this.#insert(member.author, kind, owner, item));
    if (!fits) {
      for (const scope of kind === "tags" ? member.scopes : []) this.#overflowed.add(scope);
      const concerned = kind === "tags" ? [...this.#members].map((it) => it.deref() ?? member).filter((it) => it.scopes.some((scope) => member.scopes.includes(scope))) : [member];
      for (const { prefix, everything } of concerned) this.#insert(member.author, "patterns", prefix, everything, true);
      member.store.warnOnce("overflow", "Too many invalidations have failed to remember each. The caches of this process that they concern will be emptied instead.");
    }
    void this.#drain(member);
    return fits;
  }

  /** @param {Author} author @param {Kind} kind @param {string} owner @param {string} item */
  #insert(author, kind, owner, item, isForced = false) {
    /** @type {Items} */
    const items = this.#groups[kind].get(owner) ?? new Map();
    if (!items.has(item)) {
      if (!isForced && (this.#size >= BYTES_MAX || (kind === "patterns" && items.size >= PATTERNS_MAX))) return false;
      this.#size += item.length + ITEM_BYTES;
    }
    const others = (items.get(item) ?? []).filter((it) => it !== author).slice(-AUTHORS_MAX);
    this.#groups[kind].set(owner, items.set(item, others.concat(author)));
    return true;
  }

  /** @param {Member} member */
  async #drain(member) {
    if (this.isEmpty) return;
    atExit(this, { lastTry: () => this.#lastTry(member, () => !this.isEmpty), report: () => this.#reportLoss(member) });
    if (this.#isAttended) return;
    for (this.#isAttended = true; !this.isEmpty && !this.isStopped; ) {
      await sleep(RETRY_MS, null, { ref: false });
      if (!this.isStopped) await this.repeat(member);
    }
    this.#isAttended = false;
    if (!this.isEmpty) return;
    this.#overflowed.clear();
    cancelAtExit(this);
  }

  /** Sends each group until one of its pages fails altogether. @param {Member} member */
  async repeat(member) {
    for (const kind of /** @type {const} */ (["keys", "tags", "patterns"])) {
      const groups = this.#groups[kind];
      for (const [owner, items] of [...groups]) {
        // A client that is reconnecting would only queue the requests, and send all of them later.
        for (let hasProgress = true; hasProgress && items.size && !member.store.isReconnecting(); ) {
          const page = firstOf(items, kind === "patterns" ? 1 : PAGE);
          const outcomes = await this.#send(member, kind, owner, page.map(([item]) => item));
          for (const [at, [item, authors]] of page.entries()) {
            if (items.get(item) !== authors) continue;
            items.delete(item);
            // A failed item goes to the end, so that the keys of an unavailable shard do not keep the others waiting.
            if (outcomes[at]) this.#size -= item.length + ITEM_BYTES;
            else items.set(item, authors);
          }
          if (!items.size && groups.get(owner) === items) groups.delete(owner);
          hasProgress = outcomes.includes(true);
        }
      }
    }
  }

  /** Says for each item whether it needs no further repetition. @param {Member} member @param {Kind} kind @param {string} owner @param {string[]} items */
  async #send({ store, timeout }, kind, owner, items) {
    const fail = (/** @type {unknown} */ error) => {
      this.#isRefused = /NOPERM/.test(`${error}`);
      return false;
    };
    if (kind === "keys") return Promise.all(items.map((name) => within(store.delete([name]), timeout).then(() => true, fail)));
    let isSlow = false;
    const work = kind === "tags" ? store.deleteTagged(JSON.parse(owner), items) : store.deleteMatching(items[0], this.#sweepTimeout);
    const isDone = await within(work, Math.max(timeout, this.#sweepTimeout)).then(() => true, (error) => {
      isSlow = error instanceof CacheTimeout || /timeout|max retries/i.test(`${error}`);
      // Without the server's support, no entry has tags.
      return error instanceof TagsUnsupported || fail(error);
    });
    if (kind === "patterns") this.#sweepTimeout = isSlow ? Math.min(Math.max(2 * this.#sweepTimeout, 4), SWEEP_TIMEOUT_MAX) : 0;
    return items.map(() => isDone);
  }
}

/** @param {Items} items @param {number} count */
function firstOf(items, count) {
  const page = [];
  for (const item of items) if (page.push(item) === count) break;
  return page;
}

/** @type {WeakMap<object, Backlog>} */
const backlogs = new WeakMap();

/** @param {object} client */
function backlogOf(client) {
  const backlog = backlogs.get(client) ?? new Backlog();
  backlogs.set(client, backlog);
  return backlog;
}

module.exports = { Backlog, backlogOf };
