// The Node library in front of a Map. A write invalidates by key or, on Larder, every other time by tag.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { Cache, TagsUnsupported } from "../../clients/node/src/index.js";

const require = createRequire(import.meta.url);
const Redis = require("ioredis");
const { APP_PASSWORD: password, APP_PORTS, APP_SERVICE: name } = process.env;
const secured = process.env.APP_CA ? { username: process.env.APP_USER, tls: {} } : {};
const addresses = APP_PORTS.split(",").map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const client = new Redis(name ? { sentinels: addresses, name, password } : { ...addresses[0], ...secured, password });
const cache = new Cache(client.on("error", console.error), "library");
const database = new Map();
let hasTags = true;

const verbs = {
  get: (key) => cache.getOrLoad(key, () => database.get(key), { ttl: 3600, tags: hasTags ? [key] : [] }),
  async set(key, value) {
    database.set(key, value);
    try {
      if (hasTags && value % 2) return await cache.invalidateTags(key);
    } catch (error) {
      if (!(error instanceof TagsUnsupported)) throw error;
      hasTags = false;
    }
    return cache.invalidate(key);
  },
};

console.log(`ok larder-cache with ioredis ${require("ioredis/package.json").version}`);
for await (const line of createInterface({ input: process.stdin })) {
  const [verb, ...words] = line.split(" ");
  try {
    console.log("ok", (await verbs[verb](...words)) ?? "");
  } catch (error) {
    console.log("error", error.message.replaceAll("\n", " "));
  }
}
process.exit();
