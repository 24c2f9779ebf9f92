// Counts with a client that finds the primary through Sentinel. Takes `ioredis` or `node-redis`, and
// the ports of all servers.
//
// Prints each count, and ends when stdin is closed.
const { setTimeout: sleep } = require("node:timers/promises");

const [library, ...ports] = process.argv.slice(2);
const sentinels = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const report = (error) => console.error(error.message);

const connect = {
  ioredis: () => new (require("ioredis"))({ name: "orders", sentinels }).on("error", report),
  "node-redis": () =>
    require("redis").createSentinel({ name: "orders", sentinelRootNodes: sentinels }).on("error", report).connect(),
};

async function main() {
  const client = await connect[library]();
  process.stdin.on("end", () => process.exit()).resume();
  for (;;) {
    await client.incr(library).then((count) => console.log(String(count)), report);
    await sleep(20);
  }
}

main();
