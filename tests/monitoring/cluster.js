// A cluster of three shards in three zones, with a password and a light load. `cargo xtask check monitoring` sets the variables.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import Redis from "ioredis";

export const { LARDER, REPOSITORY, WORK_FOLDER, PICTURE_FOLDER } = process.env;
export const FIRST_PORT = Number(process.env.FIRST_PORT);
export const PASSWORD = "monitoring-test";
const NODES = 6;

const children = new Set();
process.on("exit", () => children.forEach((child) => child.kill("SIGKILL")));
["SIGINT", "SIGTERM"].forEach((signal) => process.on(signal, () => process.exit(1)));

/** Starts a program that ends with this process at the latest. Returns the function that kills it, whose `signal` sends others. */
export function start(program, args) {
  const child = spawn(program, args, { stdio: "ignore" });
  const exited = once(child, "exit");
  children.add(child);
  const kill = async () => {
    child.kill("SIGKILL");
    await exited;
  };
  return Object.assign(kill, { signal: (name) => child.kill(name) });
}

/** Waits until `check` returns something true without throwing, and returns that. */
export async function until(what, check) {
  let failure;
  for (const deadline = Date.now() + 120_000; Date.now() < deadline; await sleep(250)) {
    const result = await check().catch((error) => void (failure = error));
    if (result) return result;
  }
  throw new Error(`waited in vain: ${what}`, { cause: failure });
}

class ClusterNode {
  constructor(number) {
    this.port = FIRST_PORT + number;
    this.httpPort = this.port + NODES;
    this.address = `127.0.0.1:${this.port}`;
    // Each replica is in the zone after its primary's.
    this.zone = `zone-${"abcbca"[number]}`;
    this.start();
    this.client = new Redis({ port: this.port, host: "127.0.0.1", password: PASSWORD }).on("error", () => {});
  }

  start() {
    const dir = join(WORK_FOLDER, String(this.port));
    mkdirSync(dir, { recursive: true });
    const options = {
      port: this.port,
      "http-port": this.httpPort,
      dir,
      save: "",
      workers: 1,
      requirepass: PASSWORD,
      masterauth: PASSWORD,
      maxmemory: "64mb",
      "maxmemory-policy": "allkeys-lru",
      maxstorage: "64mb",
      "storage-spill-all": "yes",
      "availability-zone": this.zone,
      "slowlog-log-slower-than": 200_000,
      "cluster-enabled": "yes",
      "cluster-balance": "no",
      "cluster-node-timeout": 9000,
      "repl-diskless-sync-delay": 0,
    };
    const words = Object.entries(options).flatMap(([name, value]) => [`--${name}`, String(value)]);
    this.kill = start(LARDER, [...words, "--storage-provider", "flash", "tier"]);
  }

  get(path) {
    const headers = { authorization: `Basic ${btoa(`default:${PASSWORD}`)}` };
    return fetch(`http://127.0.0.1:${this.httpPort}${path}`, { headers });
  }
}

/** Starts the nodes and the load. The first three nodes are the primaries. */
export async function startCluster(hotKey) {
  const nodes = Array.from({ length: NODES }, (_, number) => new ClusterNode(number));
  for (const [number, { client }] of nodes.entries()) {
    await until("the node runs", () => client.cluster("MYID"));
    const [first, next] = [number, number + 1].map((shard) => Math.floor((shard * 16384) / 3));
    if (number < 3) await client.cluster("ADDSLOTSRANGE", first, next - 1);
    await client.cluster("MEET", "127.0.0.1", FIRST_PORT);
  }
  for (const [shard, replica] of nodes.slice(3).entries()) {
    const id = await nodes[shard].client.cluster("MYID");
    await until("the replica knows its primary", () => replica.client.cluster("REPLICATE", id));
  }
  for (const node of nodes) await until("the node is ready", async () => (await node.get("/readyz")).ok);

  const seeds = nodes.map(({ port }) => ({ host: "127.0.0.1", port }));
  const client = new Redis.Cluster(seeds, { redisOptions: { password: PASSWORD }, enableOfflineQueue: false });
  client.on("error", () => {});
  await until("the client knows the slots", () => client.set(hotKey, "1"));
  const load = setInterval(loadOf(client, hotKey), 50);
  const stop = async () => {
    clearInterval(load);
    [client, ...nodes.map((node) => node.client)].forEach((one) => one.disconnect());
    await Promise.all(nodes.map((node) => node.kill()));
  };
  return { nodes, client, stop };
}

/** Cache reads of skewed popularity, from a fixed seed. A miss is followed by a write. */
function loadOf(client, hotKey) {
  let seed = 1;
  const random = () => (seed = (seed * 48271) % 2147483647) / 2147483647;
  const read = async (key) => (await client.get(key)) ?? client.set(key, "v".repeat(2000), "EX", 60);
  return () => {
    const keys = Array.from({ length: 16 }, () => `product:${Math.floor(3000 ** random())}`);
    // Requests fail while a primary is down.
    [hotKey, hotKey, ...keys].forEach((key) => read(key).catch(() => {}));
  };
}

/** A single server with a password and a status page. Servers that run at the same time need different numbers. */
export async function startServer(number, ...options) {
  const [port, httpPort] = [FIRST_PORT + number, FIRST_PORT + number + NODES];
  const dir = mkdtempSync(join(WORK_FOLDER, "server-"));
  const words = ["--port", port, "--http-port", httpPort, "--dir", dir, "--requirepass", PASSWORD, "--workers", 1, ...options].map(String);
  const client = new Redis({ port, host: "127.0.0.1", password: PASSWORD }).on("error", () => {});
  const server = { client, address: `127.0.0.1:${port}`, url: `http://127.0.0.1:${httpPort}/` };
  server.start = () => {
    server.kill = start(LARDER, words);
    return until("the server runs", () => client.dbsize().then(() => true));
  };
  server.stop = () => {
    client.disconnect();
    return server.kill();
  };
  await server.start();
  return server;
}
