// BullMQ's producer, or with the argument `worker` its worker.
import { appendFileSync, readFileSync } from "node:fs";
import { Socket } from "node:net";
import { createInterface } from "node:readline";
import { Queue, Worker } from "bullmq";

const { APP_PASSWORD: password, APP_PORTS, APP_SERVICE: name, APP_JOURNAL, APP_QUEUE } = process.env;
const secured = process.env.APP_CA ? { username: process.env.APP_USER, tls: {} } : {};
const addresses = APP_PORTS.split(",").map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const connection = name ? { sentinels: addresses, name, password } : { ...addresses[0], ...secured, password };
const record = (event, job) => appendFileSync(APP_JOURNAL, `${event} ${job}\n`);
const version = (module) => JSON.parse(readFileSync(new URL(`node_modules/${module}/package.json`, import.meta.url))).version;

if (process.argv[2] === "worker") {
  new Worker(APP_QUEUE, async ({ data }) => record("ran", data.job), { connection }).on("error", console.error);
} else {
  const write = Socket.prototype.write;
  Socket.prototype.write = function (data, ...rest) {
    const job = this.remotePort && String(data).match(/job-\d+/);
    if (job) record("sent", job[0]);
    return write.call(this, data, ...rest);
  };
  const queue = new Queue(APP_QUEUE, { connection }).on("error", console.error);
  console.log(`ok BullMQ ${version("bullmq")} with ioredis ${version("ioredis")}`);
  for await (const line of createInterface({ input: process.stdin })) {
    try {
      if (line === "workers") console.log(`ok ${(await queue.getWorkers()).length}`);
      else console.log(`ok ${(await queue.add("work", { job: line.split(" ")[1] })).id}`);
    } catch (error) {
      console.log("error", error.message.replaceAll("\n", " "));
    }
  }
  process.exit();
}
