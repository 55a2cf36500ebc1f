// Applications of ioredis, node-redis and BullMQ that find the primary through Sentinel. application_kit.py starts them, and describes
// the protocol.

"use strict";

const fs = require("node:fs");
const { createRequire } = require("node:module");
const path = require("node:path");
const { setTimeout: pause } = require("node:timers/promises");

const load = createRequire(path.join(process.env.NODE_MODULES_HOME, "index.js"));
const { name, ports, password, db, timeout, interval, journal } = JSON.parse(process.env.SETTINGS);
const sentinels = ports.map((port) => ({ host: "127.0.0.1", port }));
const timeoutMs = timeout * 1000;

function report(outcome) {
  fs.appendFileSync(journal, JSON.stringify([Number(process.hrtime.bigint()) / 1e9, outcome]) + "\n");
}

async function produce(write) {
  for (let number = 0; ; number++) {
    await write(number).then(() => report(number), (error) => report(`${error.constructor.name}: ${error.message}`));
    await pause(interval * 1000);
  }
}

// Without `failoverDetector`: if +switch-master arrives while ioredis 5.4 asks a Sentinel, that option closes the client for good.
const ioredisOptions = {
  sentinels, name, password, db, sentinelPassword: password,
  ...(timeout && { connectTimeout: timeoutMs, socketTimeout: timeoutMs, sentinelCommandTimeout: timeoutMs }),
};

const applications = {
  async ioredis() {
    const Redis = load("ioredis");
    const client = new Redis(ioredisOptions).on("error", console.error);
    await produce((number) => client.set(`item-${number}`, number));
  },
  async "node-redis"() {
    const limits = timeout && { pingInterval: timeoutMs / 3, socket: { connectTimeout: timeoutMs, socketTimeout: timeoutMs, reconnectStrategy: false } };
    const client = load("redis").createSentinel({
      name, sentinelRootNodes: sentinels, nodeClientOptions: { password, database: db, ...limits }, sentinelClientOptions: { password, ...limits },
    });
    await client.on("error", console.error).connect();
    await produce((number) => client.set(`item-${number}`, String(number)));
  },
  async BullMQ(role) {
    const { Queue, Worker } = load("bullmq");
    if (role === "worker") {
      const options = { connection: ioredisOptions, ...(timeout && { drainDelay: timeout / 2 }) }; // a blocking read must end before the timeout
      new Worker("jobs", async (job) => report(job.data.number), options).on("error", console.error);
    } else {
      const queue = new Queue("jobs", { connection: ioredisOptions }).on("error", console.error);
      await produce((number) => queue.add("report", { number }, { jobId: `item-${number}` }));
    }
  },
};

applications[process.argv[2]](process.argv[3]);
