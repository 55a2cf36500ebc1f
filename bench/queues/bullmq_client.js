// A BullMQ producer or worker. `Library` in ../job_queues.py describes the arguments.

"use strict";

const fs = require("node:fs");
const { createRequire } = require("node:module");
const path = require("node:path");
const readline = require("node:readline");

const { Queue, Worker } = createRequire(path.join(process.env.NODE_MODULES_HOME, "index.js"))("bullmq");

const [role, port, tagged, progressFile] = process.argv.slice(2);
const options = { connection: { host: "127.0.0.1", port: Number(port) }, prefix: tagged === "1" ? "{bull}" : "bull" };
const progress = fs.openSync(progressFile, "a");

async function produce() {
  const queue = new Queue("jobs", options);
  for await (const line of readline.createInterface({ input: process.stdin })) {
    for (let number = 0; number < Number(line); number++) await queue.add("increment", { number });
    fs.writeSync(progress, ".");
  }
  await queue.close();
}

if (role === "producer") {
  produce();
} else {
  new Worker("jobs", async (job) => job.data.number + 1, options).on("completed", () => fs.writeSync(progress, "."));
}
