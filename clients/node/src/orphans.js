// Releases the leases that a lost connection has left without a load.
"use strict";
const { setTimeout: sleep } = require("node:timers/promises");
const { now } = require("./waiting.js");

/** @typedef {{name: string, token: Buffer | null, sent: number, lost: number}} Orphan */

const ORPHANS_MAX = 1000;
const RETRY_MS = 250;

class Orphans {
  /** @type {Orphan[]} */
  #queue = [];

  /** @param {(...words: (string | Buffer)[]) => Promise<any>} send @param {number} lease */
  constructor(send, lease) {
    this.send = send;
    this.lease = lease;
  }

  /**
   * A lease for which the queue has no room expires by itself.
   * @param {string} name @param {Buffer | null} token @param {number} sent Without a token: when the request was sent whose reply is lost.
   */
  add(name, token, sent = 0) {
    if (this.#queue.length < ORPHANS_MAX && this.#queue.push({ name, token, sent, lost: now() }) === 1) void this.#drain();
  }

  async #drain() {
    for (let orphan; (orphan = this.#queue[0]); this.#queue.shift()) {
      while (now() < orphan.lost + this.lease && !(await this.#release(orphan))) await sleep(RETRY_MS, null, { ref: false });
    }
  }

  /** @param {Orphan} orphan */
  async #release(orphan) {
    try {
      const token = orphan.token ?? (await this.#findToken(orphan));
      if (token) await this.send("CACHE.RELEASE", orphan.name, token);
      return true;
    } catch (error) {
      return isRefusal(error);
    }
  }

  /** A lease that began during the lost request is taken to be its own. A wrong guess costs only another load. @param {Orphan} orphan */
  async #findToken({ name, sent, lost }) {
    const asked = now();
    const [, , token, ageMs] = await this.send("CACHE.GET", name, "LEASE", "1", "SHARE", "0");
    return asked - lost - 0.001 <= ageMs / 1000 && ageMs / 1000 <= now() - sent + 0.001 ? token : null;
  }
}

/** Whether the server has answered, and would answer the same again. @param {unknown} error */
const isRefusal = (error) => /\b(ERR|OOM|WRONGTYPE|NOPERM|NOAUTH)\b/.test(`${error}`);

module.exports = { Orphans, isRefusal };
