// GLIDE for Node, and LangChain.js, whose node-redis 4 reads FT.INFO by position.
// Usage: node programs.mjs PORT [cluster], with the output of corpus.py as its input. With `cluster`, GLIDE uses its cluster client.

import assert from "node:assert/strict";
import { json } from "node:stream/consumers";

import { RedisVectorStore } from "@langchain/redis";
import { GlideClient, GlideClusterClient, GlideFt, GlideJson } from "@valkey/valkey-glide";
import { createClient } from "redis";

const port = Number(process.argv[2]);
const isCluster = process.argv[3] === "cluster";
const { notes, vectors } = await json(process.stdin);

async function glide() {
  const options = { addresses: [{ host: "127.0.0.1", port }], requestTimeout: 30_000 };
  const client = await (isCluster ? GlideClusterClient : GlideClient).createClient(options);
  await assert.rejects(GlideFt.info(client, "pages"), /not found in database/);
  const attributes = { algorithm: "FLAT", type: "FLOAT32", dimensions: 384, distanceMetric: "COSINE" };
  const schema = [
    { type: "TAG", name: "$.topic", alias: "topic" },
    { type: "VECTOR", name: "$.v", alias: "v", attributes },
  ];
  await GlideFt.create(client, "pages", schema, { dataType: "JSON", prefixes: ["page:"] });
  for (const note of notes) {
    await GlideJson.set(client, `page:${note.rank}`, "$", JSON.stringify({ ...note, v: vectors[note.text] }));
    assert.deepEqual(await GlideJson.type(client, `page:${note.rank}`, { path: "$.v" }), ["array"]);
  }
  assert.deepEqual(new Set(await GlideFt.list(client)), new Set(["pages"]));
  assert.equal((await GlideFt.info(client, "pages")).num_docs, notes.length);
  for (const note of notes) {
    const value = Buffer.from(new Float32Array(vectors[note.question]).buffer);
    const query = `@topic:{${note.topic}}=>[KNN 2 @v $q]`;
    const [total, [best]] = await GlideFt.search(client, "pages", query, { params: [{ key: "q", value }] });
    assert.deepEqual([total, best.key], [2, `page:${note.rank}`]);
  }
  const rows = await GlideFt.aggregate(client, "pages", "@topic:{food}", { loadFields: ["@topic"] });
  assert.deepEqual(rows, Array(4).fill([{ key: "topic", value: "food" }]));
  await GlideFt.dropindex(client, "pages");
  client.close();
}

async function langChain() {
  const redisClient = await createClient({ url: `redis://127.0.0.1:${port}` }).connect();
  const embeddings = {
    embedDocuments: async (texts) => texts.map((text) => vectors[text]),
    embedQuery: async (text) => vectors[text],
  };
  const store = new RedisVectorStore(embeddings, { redisClient, indexName: "chain", customSchema: { topic: { type: "TAG" } } });
  const documents = notes.map((note) => ({ pageContent: note.text, metadata: { topic: note.topic } }));
  // The keys of the second call continue from the number of documents in FT.INFO.
  await store.addDocuments(documents.slice(0, 5));
  await store.addDocuments(documents.slice(5));
  for (const note of notes) {
    const [best] = await store.similaritySearch(note.question, 1);
    assert.equal(best.pageContent, note.text);
  }
  const filtered = await store.similaritySearchVectorWithScoreAndMetadata(vectors[notes[0].question], 10, { topic: "travel" });
  assert.deepEqual(filtered.map(([it]) => it.metadata.topic), Array(4).fill("travel"));
  await store.delete({ deleteAll: true });
  assert.deepEqual(await redisClient.keys("doc:chain:*"), []);
  await redisClient.quit();
}

await glide();
// LangChain writes its documents in one transaction, so it meets several shards only on the forwarding port.
if (!isCluster) await langChain();
console.log(isCluster ? "GLIDE for Node works" : "GLIDE for Node and LangChain.js work");
