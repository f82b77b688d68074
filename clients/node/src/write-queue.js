// The keys of a write-behind queue on the server, which architecture/formats.md describes. _write_queue.py has the same scripts.
"use strict";
const { CacheError } = require("./errors.js");
const { QUEUE_MARK } = require("./store.js");
const { millis } = require("./waiting.js");

/**
 * @import { Word } from "./driver.js"
 * @typedef {{id: string, text: string, fields: Map<string, Buffer>}} Row An entry of one of the streams. `text` is its key.
 */

// KEYS are the stream, the index, the dead letters and the mark of a sole queue, which a region refuses. The worker's scripts run in a full cache too, because they make room.
const SCRIPTS = {
  append: `-- append: limit sole key kind ['value' bytes]
local old = redis.call('HGET', KEYS[2], ':' .. ARGV[3])
if not old and redis.call('XLEN', KEYS[1]) + redis.call('XLEN', KEYS[3]) >= tonumber(ARGV[1]) then return 0 end
if ARGV[2] == '1' then redis.call('SET', KEYS[4], '', 'NX') end
local time, last = redis.call('TIME'), redis.call('HGET', KEYS[2], 'version') or 0
local version = string.format('%.0f', math.max(time[1] * 1e6 + time[2], last + 1))
redis.call('XADD', KEYS[1], version .. '-0', 'key', ARGV[3], 'kind', unpack(ARGV, 4))
redis.call('HSET', KEYS[2], 'version', version, ':' .. ARGV[3], version .. '-0')
if old then redis.call('XDEL', KEYS[1], old) end
if ARGV[2] == '0' then redis.call('DEL', KEYS[4]) end
return 1`,
  find: `#!lua flags=no-writes
-- find: key...
local found = {}
for _, key in ipairs(ARGV) do
  local id = redis.call('HGET', KEYS[2], ':' .. key)
  if id then found[#found + 1] = redis.call('XRANGE', KEYS[1], id, id)[1] end
end
return found`,
  take: `#!lua flags=allow-oom
-- take: worker milliseconds after count
local time, held = redis.call('TIME'), redis.call('HMGET', KEYS[2], 'worker', 'until')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
if held[1] and held[1] ~= ARGV[1] and tonumber(held[2]) > now then return false end
redis.call('HSET', KEYS[2], 'worker', ARGV[1], 'until', string.format('%.0f', now + ARGV[2]))
if ARGV[4] == '0' then return {} end
return redis.call('XRANGE', KEYS[1], '(' .. ARGV[3], '+', 'COUNT', ARGV[4])`,
  settle: `#!lua flags=allow-oom
-- settle: error id...
for at = 2, #ARGV do
  local entry = redis.call('XRANGE', KEYS[1], ARGV[at], ARGV[at])[1]
  if entry then
    if ARGV[1] ~= '' then redis.call('XADD', KEYS[3], '*', 'version', ARGV[at], 'error', ARGV[1], unpack(entry[2])) end
    redis.call('XDEL', KEYS[1], ARGV[at])
    redis.call('HDEL', KEYS[2], ':' .. entry[2][2])
  end
end
return 1`,
  inspect: `#!lua flags=no-writes
-- inspect: count
return {redis.call('XLEN', KEYS[1]), redis.call('XLEN', KEYS[3]), ARGV[1] == '0' and {} or redis.call('XRANGE', KEYS[3], '-', '+', 'COUNT', ARGV[1])}`,
  discard: `-- discard: id...
for _, id in ipairs(ARGV) do redis.call('XDEL', KEYS[3], id) end
return 1`,
};
const START = "0-0";

/** @param {[Buffer, Buffer[]][]} reply @returns {Row[]} */
function rowsOf(reply) {
  return reply.map(([id, words]) => {
    const fields = new Map(words.flatMap((word, at) => (at % 2 ? [] : [/** @type {const} */ ([`${word}`, words[at + 1]])])));
    return { id: `${id}`, text: `${fields.get("key")}`, fields };
  });
}

/** The codec cannot read a queued write, which trying again does not fix. */
class Undecodable extends Error {}

/** Its methods reject with `CacheError` if the server fails. */
class WriteQueue {
  /** @param {import("./store.js").Store} store @param {string} prefix */
  constructor(store, prefix) {
    const name = prefix.slice(0, -1);
    this.store = store;
    this.prefix = prefix;
    this.keys = ["stream", "index", "dead", "sole"].map((part) => `${name}${QUEUE_MARK}${name}}:${part}`);
  }

  /** @param {keyof typeof SCRIPTS} script @param {Word[]} words */
  async #run(script, ...words) {
    const command = ["EVAL", SCRIPTS[script], `${this.keys.length}`, ...this.keys, ...words];
    return this.store[script === "append" ? "requestPatiently" : "request"](command, this.keys[0]).catch((cause) => {
      throw new CacheError(`a request to the write-behind queue failed, and may still take effect: ${cause}`, { cause });
    });
  }

  /** @param {import("./index.js").Key} key @param {Buffer | null} data @param {number} limit @param {boolean} isSole */
  async append(key, data, limit, isSole) {
    const kind = Number.isSafeInteger(key) ? "int" : "str";
    if (Number(await this.#run("append", `${limit}`, isSole ? "1" : "0", `${key}`, kind, ...(data ? ["value", data] : [])))) return;
    throw new CacheError(`the write-behind queue has 'maxPending' (${limit}) keys and dead letters: check its worker and the database`);
  }

  /** @param {string[]} names */
  async find(names) {
    try {
      const rows = rowsOf(await this.#run("find", ...names.map((name) => name.slice(this.prefix.length))));
      return new Map(rows.map(({ text, fields }) => [this.prefix + text, fields.get("value") ?? null]));
    } catch (error) {
      this.store.warn("Loaded values may lack their pending writes, and are not stored", error);
      return undefined;
    }
  }

  /** Makes a worker the active one for some time, and returns writes. Returns null while another is active. @param {string} worker @param {number} seconds */
  async take(worker, seconds, after = START, count = 0) {
    const reply = await this.#run("take", worker, `${millis(seconds)}`, after, `${count}`);
    return reply ? rowsOf(reply) : null;
  }

  /** Removes writes, unless newer ones have replaced them. With an error, they become dead letters. @param {Row[]} done @param {string} error */
  async settle(done, error) {
    await this.#run("settle", error, ...done.map(({ id }) => id));
  }

  async stats() {
    const [pending, dead] = await this.#run("inspect", "0");
    return { pending: Number(pending), deadLetters: Number(dead) };
  }

  /** @param {number} count */
  async deadLetters(count) {
    const [, , dead] = await this.#run("inspect", `${count}`);
    return rowsOf(dead).map((row) => ({ ...this.change(row, true), error: `${row.fields.get("error")}`, id: row.id }));
  }

  /** @param {{id: string}[]} letters */
  async discard(letters) {
    await this.#run("discard", ...letters.map(({ id }) => id));
  }

  /** @param {Row} row */
  change({ id, text, fields }, keepsBytes = false) {
    const key = `${fields.get("kind")}` === "int" && Number.isSafeInteger(Number(text)) ? Number(text) : text;
    let value = fields.get("value") ?? null;
    try {
      value = this.store.decode(value);
    } catch (cause) {
      if (!keepsBytes) throw new Undecodable(`the write cannot be decoded: ${cause}`, { cause });
    }
    return { key, value, version: parseInt(`${fields.get("version") ?? id}`, 10) };
  }
}

module.exports = { SCRIPTS, START, Undecodable, WriteQueue };
