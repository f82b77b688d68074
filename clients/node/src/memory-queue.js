// What the scripts of a write-behind queue do, for the client in memory.
"use strict";
const { SCRIPTS } = require("./write-queue.js");

/** @typedef {[id: string, fields: string[]]} Row Its strings are Latin-1. */

/** @param {Row[]} rows */
const reply = (rows) => rows.map(([id, fields]) => [Buffer.from(id), fields.map((it) => Buffer.from(it, "latin1"))]);

class MemoryQueue {
  /** The last write of each key. The oldest comes first. @type {Map<string, Row>} */
  #pending = new Map();
  /** @type {Row[]} */
  #dead = [];
  #version = 0;
  #worker = "";
  #until = 0;

  /** @param {string} script @param {string[]} words @param {number} now */
  run(script, words, now) {
    switch (script) {
      case SCRIPTS.append: {
        const [limit, , key, ...rest] = words;
        if (!this.#pending.delete(key) && this.#pending.size + this.#dead.length >= Number(limit)) return 0;
        this.#version = Math.max(Math.floor(now * 1000), this.#version + 1);
        this.#pending.set(key, [`${this.#version}-0`, ["key", key, "kind", ...rest]]);
        return 1;
      }
      case SCRIPTS.find:
        return reply(words.map((key) => this.#pending.get(key)).filter((it) => it !== undefined));
      case SCRIPTS.take: {
        const [worker, millis, after, count] = words;
        if (worker !== this.#worker && now < this.#until) return null;
        [this.#worker, this.#until] = [worker, now + Number(millis)];
        return reply([...this.#pending.values()].filter(([id]) => parseInt(id, 10) > parseInt(after, 10)).slice(0, Number(count)));
      }
      case SCRIPTS.settle:
        for (const [key, [id, fields]] of this.#pending) {
          if (words.includes(id, 1) && this.#pending.delete(key) && words[0]) this.#dead.push([id, ["version", id, "error", words[0], ...fields]]);
        }
        return 1;
      case SCRIPTS.inspect:
        return [this.#pending.size, this.#dead.length, reply(this.#dead.slice(0, Number(words[0])))];
      case SCRIPTS.discard:
        this.#dead = this.#dead.filter(([id]) => !words.includes(id));
        return 1;
      default:
        throw new Error("ERR the client in memory runs no scripts");
    }
  }
}

module.exports = { MemoryQueue };
