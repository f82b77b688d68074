// Derives single RESP2 connections from the application's client. They never reconnect, have no timeout, and do not keep the process alive.
"use strict";

/**
 * @typedef {{host: string, port: number}} Address A node of a cluster. An empty host is that of the other nodes.
 * @typedef {object} Line
 * @property {() => Promise<unknown>} connect
 * @property {(words: string[]) => Promise<any>} send
 * @property {(channel: string, receive: (keys: unknown[] | null) => void) => Promise<unknown>} subscribe
 * @property {() => void} close
 * @typedef {(address: Address | undefined, onError: (error: unknown) => void) => Promise<Line>} NewLine
 */

/** A retry must not always go to the same dead node. @template T @param {T[]} nodes */
function anyOf(nodes) {
  if (!nodes.length) throw new Error("the client has no connection to the cluster");
  return nodes[Math.floor(Math.random() * nodes.length)];
}

/** @param {any} client @returns {NewLine} */
const ioredisLines = (client) => async (address, onError) => {
  const source = client.isCluster ? anyOf(client.nodes("all")) : client;
  const target = address && client.natMapper({ host: address.host || source.options.host, port: address.port });
  const line = source.duplicate({ ...target, protocol: 2, keyPrefix: "", socketTimeout: undefined, lazyConnect: true, retryStrategy: null, sentinelRetryStrategy: null, reconnectOnError: null, failoverDetector: false });
  line.on("error", onError).on("end", () => onError(new Error("the connection is closed"))).on("connect", () => line.stream.unref());
  return {
    connect: () => line.connect(),
    send: (words) => line.call(...words),
    subscribe: (channel, receive) => line.on("messageBuffer", (/** @type {Buffer} */ _, /** @type {any} */ keys) => receive(keys)).subscribe(channel),
    close: () => line.disconnect(),
  };
};

/** @param {any} client @param {Address | undefined} address */
async function nodeRedisSource(client, address) {
  // A Sentinel client has no public way to its primary's client.
  if ("getMasterNode" in client) return { source: await client._self._execute(false, async (/** @type {unknown} */ it) => it) };
  if (!("masters" in client)) return { source: client };
  // Asking the cluster for a dead node's client would keep it from finding the new primary.
  const source = anyOf([...client.masters, ...client.replicas].map((node) => node.client).filter((it) => it?.isReady));
  if (!address) return { source };
  const announced = { host: address.host || source.options.socket.host, port: address.port };
  const [map, name] = [client._self._options.nodeAddressMap, `${announced.host}:${announced.port}`];
  return { source, target: (typeof map === "function" ? map(name) : map?.[name]) ?? announced };
}

/** @param {any} client @returns {NewLine} */
const nodeRedisLines = (client) => async (address, onError) => {
  const { source, target } = await nodeRedisSource(client, address);
  const socket = { ...source.options?.socket, ...target, reconnectStrategy: false, socketTimeout: undefined };
  const line = source.duplicate({ socket, RESP: 2, clientSideCache: undefined, maintNotifications: "disabled", commandOptions: undefined }).on("error", onError);
  line.unref();
  return {
    connect: () => line.connect(),
    send: (words) => line.sendCommand(words, { typeMapping: {} }),
    subscribe: (channel, receive) => line.subscribe(channel, receive),
    close: () => void (line.isOpen && line.destroy()),
  };
};

module.exports = { ioredisLines, nodeRedisLines };
