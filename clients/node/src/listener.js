// Receives the server's notices of changed keys, without which the local cache serves nothing.
//
// A listener has one connection to each primary, and one that watches for a failover. Any failure ends it, and a later hit starts the next.
"use strict";
const { setTimeout: sleep } = require("node:timers/promises");
const { isRefusal } = require("./orphans.js");
const { millis, now, within } = require("./waiting.js");

/** @import { Address, Line } from "./lines.js" */

const CHANNEL = "__redis__:invalidate";
const HEARTBEAT = 0.5;
/** A connection that has not answered for this long may have lost notices. */
const SILENCE = 3;
const IDLE = 60;

class Listener {
  /** @type {Line[]} */
  #lines = [];
  #hasEnded = false;
  heardUntil = -Infinity;

  /** @param {import("./local.js").Local} local @param {import("./driver.js").Driver} driver */
  constructor(local, driver) {
    this.local = local;
    this.driver = driver;
  }

  async run() {
    try {
      const watcher = await this.#open();
      const slots = await this.#view(watcher);
      const primaries = new Map(Array.isArray(slots) ? slots.map(({ host, port }) => [`${host}:${port}`, { host, port }]) : []);
      const subscribers = await Promise.all((this.driver.isCluster ? [...primaries.values()] : [undefined]).map((address) => this.#subscribe(address)));
      // The replies to earlier reads may be outdated, and no notice would say so.
      this.local.forget();
      while (!this.#hasEnded && now() < this.local.readAt + Math.max(IDLE, this.local.ttl)) {
        const sent = now();
        // On a subscribed connection, iovalkey and ioredis before 5.9 know this command only in lower case.
        const [view] = await Promise.all([this.#view(watcher), ...subscribers.map((line) => within(line.send(["ping"]), SILENCE))]);
        if (JSON.stringify(view) !== JSON.stringify(slots)) break;
        // A reply follows all notices from before its request.
        this.heardUntil = sent + SILENCE;
        await sleep(millis(HEARTBEAT), null, { ref: false });
      }
      this.#end();
    } catch (error) {
      this.#end(error);
    }
  }

  close() {
    this.#end();
  }

  /** @param {unknown} [error] */
  #end(error) {
    const isFirst = !this.#hasEnded;
    this.#hasEnded = true;
    for (const line of this.#lines.splice(0)) line.close();
    if (isFirst) this.local.stop(error);
  }

  /** @param {Address} [address] */
  async #open(address) {
    const opened = this.driver.newLine(address, (error) => this.#end(error)).then((line) => {
      this.#lines.push(line);
      if (!this.#hasEnded) return line.connect().then(() => line);
      this.#end();
      throw new Error("the listener has ended");
    });
    return within(opened, SILENCE);
  }

  /** Returns something that a failover changes. Behind a forwarding port, the server sends a notice instead. @param {Line} line */
  async #view(line) {
    if (!this.driver.isCluster) return within(line.send(["ROLE"]), SILENCE).then(([role]) => `${role}`, (error) => (isRefusal(error) ? "" : Promise.reject(error)));
    /** @type {[number, number, [string | null, number]][]} */
    const slots = await within(line.send(["CLUSTER", "SLOTS"]), SILENCE);
    return slots.map(([first, last, [host, port]]) => ({ first, last, host: host ?? "", port })).sort((one, other) => one.first - other.first);
  }

  /** @param {Address} [address] */
  async #subscribe(address) {
    const line = await this.#open(address);
    const id = await within(line.send(["CLIENT", "ID"]), SILENCE);
    await within(line.send(["CLIENT", "TRACKING", "ON", "REDIRECT", `${id}`, "BCAST", "PREFIX", this.local.prefix]), SILENCE);
    await within(line.subscribe(CHANNEL, (keys) => this.local.forget(keys?.map(String))), SILENCE);
    return line;
  }
}

module.exports = { Listener, SILENCE };
