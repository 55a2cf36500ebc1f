// Does a client of JavaScript find the primary through Sentinels, and the next one when the first is gone?
//
// usage: node sentinel.js LIBRARY NAME PORT...     (started by a test in tests/blackbox/sentinel, which owns the servers and kills the primary)
//
// LIBRARY is ioredis or redis; NAME is what the Sentinels call the primary, PORTs are theirs. The script says to which port
// it writes, once at the start and once after that has changed, and then looks whether what two replicas had acknowledged is there.

"use strict";

const assert = require("node:assert/strict");
const { createRequire } = require("node:module");
const path = require("node:path");
const { setTimeout: pause } = require("node:timers/promises");

const load = createRequire(path.join(process.env.NODE_MODULES_HOME, "index.js"));
const [library, name, ...ports] = process.argv.slice(2);
const sentinels = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));

// Each gives a function that sends a command to the primary, whoever that is.
const makers = {
  async ioredis() {
    const Redis = load("ioredis");
    const client = new Redis({ sentinels, name, sentinelRetryStrategy: () => 100, retryStrategy: () => 100 });
    client.on("error", () => {}); // a primary that goes is the test
    return (...words) => client.call(...words);
  },
  async redis() {
    const { createSentinel } = load("redis");
    // By default it waits for ever where a Sentinel has not noticed yet that the primary is gone, and names it once more.
    const nodeClientOptions = { socket: { reconnectStrategy: false } };
    const client = createSentinel({ name, sentinelRootNodes: sentinels, scanInterval: 1000, nodeClientOptions });
    client.on("error", () => {});
    await client.connect();
    return (...words) => client.sendCommand(false, words);
  },
};

async function main() {
  const send = await makers[library]();
  const port = async () => /tcp_port:(\d+)/.exec(await send("INFO", "server"))[1];
  const first = await port();
  assert.equal(await send("SET", "before", "1"), "OK");
  assert.equal(Number(await send("WAIT", "2", "50000")), 2);
  process.stdout.write(`writes to ${first}\n`);
  for (;;) {
    try {
      if ((await port()) !== first && (await send("SET", "after", "2")) === "OK") break;
    } catch {
      // The old primary is gone, or the next one is not yet told to be one.
    }
    await pause(50);
  }
  process.stdout.write(`writes to ${await port()}\n`);
  assert.equal(await send("GET", "before"), "1");
  process.exit(0);
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
