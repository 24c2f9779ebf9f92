// Reads and removes all sessions of connect-redis, for clear.py: clear.js PORT SESSIONS
const assert = require("node:assert/strict");

const { RedisStore } = require("connect-redis");
const { createClient } = require("redis");

async function main(port, sessions) {
  const client = await createClient({ url: `redis://127.0.0.1:${port}` }).connect();
  const store = new RedisStore({ client });
  assert.equal((await store.all()).length, Number(sessions));
  await store.clear();
  await client.close();
}

main(...process.argv.slice(2));
