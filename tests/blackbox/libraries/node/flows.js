// What bullmq's queues and flows do with a server, as JSON: ../test_node.py compares that for several numbers of shards.
//
// usage: node flows.js PORT
//
// Each of bullmq's steps is a script that builds the names of most keys itself, from those that it declares.

"use strict";

const { createRequire } = require("node:module");
const path = require("node:path");

const load = createRequire(path.join(process.env.NODE_MODULES_HOME, "index.js"));
const { FlowProducer, Queue, QueueEvents, Worker } = load("bullmq");

const connection = { host: "127.0.0.1", port: Number(process.argv[2]), maxRetriesPerRequest: null };
const open = [];
const opened = (one) => {
  open.push(one);
  return one;
};

// Jobs with priorities, some of which fail twice: one worker takes them in an order that is always the same.
async function jobs() {
  const queue = opened(new Queue("jobs", { connection }));
  const numbers = [...Array(60).keys()];
  await queue.addBulk(numbers.map((n) => ({ name: "job", data: { n }, opts: { priority: 1 + (n % 4), attempts: 3 } })));
  const order = [];
  const work = async (job) => {
    order.push(job.data.n);
    if (job.data.n % 10 === 3 && job.attemptsMade < 2) throw new Error("once more");
    return job.data.n * 2;
  };
  const worker = opened(new Worker("jobs", work, { connection, concurrency: 1, autorun: false }));
  const done = new Promise((resolve) => {
    let left = numbers.length;
    worker.on("completed", () => --left || resolve());
  });
  worker.run();
  await done;
  const values = (await queue.getCompleted(0, -1)).map((job) => job.returnvalue).sort((a, b) => a - b);
  return { order, values, counts: await queue.getJobCounts() };
}

// Parents that add up what their children return, whose children do the same, over three queues and many workers.
async function flows() {
  const sum = async (job) => {
    const values = Object.values(await job.getChildrenValues());
    return values.reduce((all, value) => all + value, job.data.n);
  };
  for (const name of ["top", "middle", "bottom"]) opened(new Worker(name, sum, { connection, concurrency: 8 }));
  const events = opened(new QueueEvents("top", { connection }));
  await events.waitUntilReady();
  const child = (n) => ({
    name: "child",
    queueName: "middle",
    data: { n },
    children: [...Array(n % 4).keys()].map((m) => ({ name: "leaf", queueName: "bottom", data: { n: m * 100 } })),
  });
  const flow = (n) => ({ name: "flow", queueName: "top", data: { n }, children: [...Array(1 + (n % 6)).keys()].map(child) });
  const trees = await opened(new FlowProducer({ connection })).addBulk([...Array(30).keys()].map(flow));
  return Promise.all(trees.map((tree) => tree.job.waitUntilFinished(events)));
}

async function main() {
  const found = { jobs: await jobs(), flows: await flows() };
  await Promise.all(open.map((one) => one.close()));
  console.log(JSON.stringify(found));
  process.exit(0);
}

main().catch((problem) => {
  console.error(problem);
  process.exit(1);
});
