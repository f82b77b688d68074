// One interface to ioredis and node-redis. Commands carry whole keys, and strings in replies are Buffers.
"use strict";
const { ONLY_SHARD } = require("./breaker.js");
const { ioredisLines, nodeRedisLines } = require("./lines.js");

/**
 * @typedef {string | Buffer} Word
 * @typedef {object} Driver
 * @property {string} prefix The client's key prefix, which `send` does not add.
 * @property {(words: Word[], key?: Word) => Promise<any>} send
 * @property {() => Promise<Driver[]>} primaries
 * @property {boolean} isCluster
 * @property {(key: Word) => string} shardOf The address of the key's primary, if the client knows it.
 * @property {boolean} [isInMemory] It is the client of testing.js.
 * @property {import("./lines.js").NewLine} newLine
 * @property {() => boolean} isReconnecting Whether a command would only wait in the client's queue.
 * @property {() => boolean} isOffline The same, but also while the client tries to connect.
 * @property {() => boolean} isEnded Whether the client has stopped connecting, as after `quit`.
 * @property {() => boolean} needsAdvice True once for a client that would wait for ever for a frozen server, and has an option against that.
 */

const AS_BUFFERS = { typeMapping: { ["$".charCodeAt(0)]: Buffer } };
// With this as its receiver, ioredis's callBuffer returns the command instead of sending it. That gives a command of the
// application's own copy of ioredis, without a key prefix and without auto-pipelining, which misroutes unknown commands.
const BUILDER = { options: {}, sendCommand: (/** @type {unknown} */ command) => command };

const advised = new WeakSet();

/** @param {any} client @returns {Driver} */
function driverFor(client) {
  if (client?.isInMemory === true) return { ...nodeRedis(client), isInMemory: true };
  if (typeof client?.callBuffer === "function") return ioredis(client);
  if (typeof client?.withTypeMapping === "function") return nodeRedis(client);
  throw new TypeError("the client must be one of ioredis 5, or of node-redis 5 or later");
}

/** @param {any} client @returns {Driver} */
function ioredis(client) {
  return {
    prefix: text(client.options.keyPrefix),
    isCluster: Boolean(client.isCluster),
    shardOf: (key) => (client.isCluster && client.slots[slotOf(key)]?.[0]) || ONLY_SHARD,
    newLine: ioredisLines(client),
    isReconnecting: () => client.status === "reconnecting",
    isOffline: () => client.status !== "ready",
    isEnded: () => client.status === "end",
    needsAdvice: () => !(client.isCluster ? client.options.redisOptions : client.options)?.socketTimeout && !advised.has(client) && Boolean(advised.add(client)),
    send(words, key) {
      const command = client.callBuffer.apply(BUILDER, words);
      if (client.isCluster && key) command.getKeys = () => [key];
      client.sendCommand(command);
      return command.promise;
    },
    primaries: async () => (client.isCluster ? client.nodes("master") : [client]).map(ioredis),
  };
}

/** @param {any} client @returns {Driver} */
function nodeRedis(client) {
  const isCluster = "masters" in client;
  const isSentinel = "getMasterNode" in client;
  const isOffline = () => !isCluster && !isSentinel && client.isReady === false;
  return {
    prefix: text(client._self?._keyPrefix),
    isCluster,
    shardOf: (key) => (isCluster && client.slots[slotOf(key)]?.master.address) || ONLY_SHARD,
    newLine: nodeRedisLines(client),
    isReconnecting: isOffline,
    isOffline,
    isEnded: () => client.isOpen === false,
    needsAdvice: () => false,
    send(words, key) {
      if (isCluster) return client.sendCommand(key, false, words, AS_BUFFERS);
      return isSentinel ? client.sendCommand(false, words, AS_BUFFERS) : client.sendCommand(words, AS_BUFFERS);
    },
    async primaries() {
      const clients = isCluster ? client.masters.map((/** @type {unknown} */ node) => client.nodeClient(node)) : [client];
      return (await Promise.all(clients)).map(nodeRedis);
    },
  };
}

/** The CRC-16 (XMODEM) of the key or of its hash tag, modulo the number of slots. @param {Word} key */
function slotOf(key) {
  const bytes = Buffer.from(key);
  const open = bytes.indexOf("{");
  const close = open < 0 ? -1 : bytes.indexOf("}", open);
  let crc = 0;
  for (const byte of close > open + 1 ? bytes.subarray(open + 1, close) : bytes) {
    crc ^= byte << 8;
    for (let bit = 0; bit < 8; bit++) crc = (crc & 0x8000 ? (crc << 1) ^ 0x1021 : crc << 1) & 0xffff;
  }
  return crc % 16_384;
}

/** @param {Word | undefined} prefix */
function text(prefix) {
  if (Buffer.isBuffer(prefix) && !prefix.equals(Buffer.from(`${prefix}`))) throw new TypeError("the client's keyPrefix must be UTF-8");
  return `${prefix ?? ""}`;
}

module.exports = { driverFor };
