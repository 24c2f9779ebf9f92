// Uses the Redis port with ioredis. Takes the port. Prints `done`.
const assert = require("node:assert");
const { Redis } = require("ioredis");

async function main() {
  const client = new Redis(Number(process.argv[2]));
  assert.equal(await client.set("n", 41), "OK");
  assert.equal(await client.incr("n"), 42);
  assert.equal(await client.get("absent"), null);
  const replies = await client.pipeline().incr("n").decrby("n", 3).get("n").exec();
  assert.deepEqual(replies, [[null, 43], [null, 40], [null, "40"]]);
  const keys = [];
  for await (const page of client.scanStream({ match: "n*", count: 1 })) keys.push(...page);
  assert.deepEqual(keys, ["n"]);
  const session = await client.call("QUORATE", "OPEN");
  for (let attempt = 0; attempt < 2; attempt += 1) {
    // The retry gets the first reply.
    assert.equal(await client.call("QUORATE", "SESSION", session, 1, "INCR", "n"), 41);
  }
  assert.equal(await client.del("n"), 1);
  await client.quit();
  console.log("done");
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
