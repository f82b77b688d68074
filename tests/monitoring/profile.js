// A cluster from `larder init` with TLS and its logins, on three loopback addresses, under the load of a shop.

import { execFile } from "node:child_process";
import { appendFileSync, mkdtempSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";

import Redis from "ioredis";

import { FIRST_PORT, LARDER, WORK_FOLDER, start, until } from "./cluster.js";

/** A profile has fixed ports, so each run takes addresses of its own. */
const addressOf = (number) => `127.${FIRST_PORT >> 8}.${FIRST_PORT & 255}.${number}`;
export const larder = (...words) => promisify(execFile)(LARDER, words);

/** Clusters that run at the same time need different numbers. */
export async function startProfile(number = 0) {
  const folder = join(mkdtempSync(join(WORK_FOLDER, "profile-")), "prod");
  const hosts = [1, 2, 3].map((node) => addressOf(3 * number + node));
  await larder("init", folder, ...hosts.map((host, at) => `${host}=zone-${"abc"[at]}`), "--bind-own-address");
  const nodes = hosts.map((host) => {
    const file = join(folder, "nodes", host, "larder.conf");
    appendFileSync(file, "maxmemory 48mb\nworkers 1\n");
    const node = { host, address: `${host}:7000`, url: `https://${host}:8080/`, start: () => (node.kill = start(LARDER, ["server", file])) };
    node.start();
    return node;
  });
  await until("the cluster is formed", () => larder("cluster", "apply", "--profile", folder, "--yes", "--allow-risk"));

  const password = (user) => readFileSync(join(folder, "passwords", user), "utf8").trim();
  const [clients, timers, ca] = [[], [], readFileSync(join(folder, "ca.crt"))];
  /** A connection to the forwarding port of a node. */
  const connect = (node, connectionName) => {
    const options = { host: node.host, port: 6379, tls: { ca }, password: password("default"), connectionName, enableReadyCheck: false };
    clients.push(new Redis(options).on("error", () => {}));
    return clients.at(-1);
  };
  const repeat = (ms, work) => timers.push(setInterval(work, ms));
  const stop = async () => {
    timers.forEach(clearInterval);
    clients.forEach((client) => client.disconnect());
    await Promise.all(nodes.map((node) => node.kill()));
  };

  const { stdout } = await larder("cluster", "status", "--profile", folder, "--json").catch((atRisk) => atRisk);
  const isPrimary = (node) => JSON.parse(stdout).nodes.some(({ address, role }) => address === node.address && role === "primary");
  const [primary, replicas] = [nodes.find(isPrimary), nodes.filter((node) => !isPrimary(node))];
  return { folder, ca, nodes, primary, replicas, password, connect, repeat, stop };
}

/** Sessions, and cache reads of skewed popularity over so many products. A miss is followed by a write. */
export async function startShop({ replicas, connect, repeat }, products) {
  let seed = 1;
  const random = () => (seed = (seed * 48271) % 2147483647) / 2147483647;
  const web = connect(replicas[0], "shop-web");
  const [page, sessions] = ["v".repeat(4000), Array.from({ length: 200 }, () => `session:${crypto.randomUUID()}`)];
  await Promise.all(sessions.map((name) => web.set(name, "a secret of the session", "EX", 3600)));
  for (let first = 0; first < Math.min(products, 12_000); first += 500) {
    await Promise.all(Array.from({ length: 500 }, (_, at) => web.set(`product:${first + at}`, page, "EX", 3600)));
  }
  const read = async (key) => (await web.get(key)) ?? web.set(key, page, "EX", 3600);
  repeat(50, () => {
    // Requests fail while a primary is down.
    web.get(sessions[0]).catch(() => {});
    Array.from({ length: 15 }, () => read(`product:${Math.floor(products ** Math.sqrt(random()))}`).catch(() => {}));
  });
  return { web, sessions };
}
