// Uses npm packages as their manuals say. REDIS_PORT names the port of a server without keys.
//
// These tests also pass against Redis.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const http = require("node:http");
const { test } = require("node:test");
const { setTimeout: sleep } = require("node:timers/promises");

const { RedisStore } = require("connect-redis");
const session = require("express-session");
const { Redis } = require("ioredis");
const { RateLimiterRedis, RateLimiterRes } = require("rate-limiter-flexible");
const { createClient } = require("redis");
const Redlock = require("redlock");

const url = `redis://127.0.0.1:${process.env.REDIS_PORT}`;
// Longer than any test, in seconds.
const HOUR = 3600;

function ioredis(t, protocol) {
  const client = new Redis(url, { protocol });
  t.after(() => client.quit());
  return client;
}

async function nodeRedis(t, protocol) {
  const client = await createClient({ url, RESP: protocol }).connect();
  t.after(() => client.close());
  return client;
}

// The test that starts this program limits the time.
async function waitUntil(condition) {
  while (!(await condition())) await sleep(20);
}

async function checkLimiter(options, key) {
  const limiter = new RateLimiterRedis({ ...options, points: 5, duration: HOUR });
  const outcomes = await Promise.allSettled(Array.from({ length: 12 }, () => limiter.consume(key)));
  assert.equal(outcomes.filter(({ value }) => value).length, 5);
  assert.equal(outcomes.filter(({ reason }) => reason instanceof RateLimiterRes).length, 7);
  const { consumedPoints, msBeforeNext } = await limiter.get(key);
  assert.equal(consumedPoints, 12);
  assert.ok(msBeforeNext > 0 && msBeforeNext <= HOUR * 1000, `${msBeforeNext} ms`);
  assert.ok(await limiter.delete(key));
  await limiter.block(key, 1);
  await waitUntil(async () => (await limiter.get(key)) === null);
}

// Returns a function that requests a path, as a browser with cookies does.
async function serveVisits(t, store) {
  const sessions = session({ store, secret: "test", resave: false, saveUninitialized: false });
  const server = http.createServer((request, response) =>
    sessions(request, response, () => {
      if (request.url === "/logout") return request.session.destroy(() => response.end());
      request.session.visits = (request.session.visits ?? 0) + 1;
      response.end(String(request.session.visits));
    }),
  );
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  let cookie = "";
  return async (path) => {
    const response = await fetch(`http://127.0.0.1:${server.address().port}${path}`, { headers: { cookie } });
    cookie = response.headers.get("set-cookie")?.split(";")[0] ?? cookie;
    return response.text();
  };
}

for (const protocol of [2, 3]) {
  test(`redlock, RESP${protocol}`, async (t) => {
    const client = ioredis(t, protocol);
    const redlock = new Redlock([client], { retryCount: 0 });
    const lock = await redlock.lock(["a", "b"], HOUR * 1000);
    await assert.rejects(redlock.lock("b", 1000), Redlock.LockError);
    await lock.extend(2 * HOUR * 1000);
    assert.ok((await client.ttl("a")) > HOUR);
    await lock.unlock();
    assert.equal(await client.exists("a", "b"), 0);
    await assert.rejects(lock.extend(1000), Redlock.LockError);
  });

  test(`rate-limiter-flexible, RESP${protocol}`, async (t) => {
    await Promise.all([
      checkLimiter({ storeClient: ioredis(t, protocol) }, "ada"),
      checkLimiter({ storeClient: await nodeRedis(t, protocol), useRedisPackage: true }, "bob"),
    ]);
  });

  test(`connect-redis, RESP${protocol}`, async (t) => {
    const client = await nodeRedis(t, protocol);
    const store = new RedisStore({ client, ttl: HOUR });
    const visit = await serveVisits(t, store);
    assert.deepEqual([await visit("/"), await visit("/")], ["1", "2"]);
    const [{ id, visits }, ...others] = await store.all();
    assert.deepEqual([visits, others], [2, []]);
    assert.ok((await client.ttl(`sess:${id}`)) > 0);
    await visit("/logout");
    assert.equal(await store.length(), 0);
    assert.equal(await visit("/"), "1");
    await store.clear();
    assert.equal(await store.length(), 0);
  });
}
