// Times features through a Node client: driver.js quorate|etcd|redis|bullmq ADDRESS
// scripts/compare/features.py describes the requests on stdin.

const { randomBytes } = require("node:crypto");
const { createInterface } = require("node:readline");

const SMALL = 100;
const KEYS = 10_000;
const WARM_UP = 0.3;

const stores = {
  async quorate(address) {
    const { Client } = await import("../../sdk/typescript/dist/node/index.js");
    const client = new Client(address.split(","));
    const { kv } = client;
    return {
      get: (key) => kv.get(key),
      set: (key, value) => kv.set(key, value),
      swap: (key, value) => kv.set(key, value, { ifValue: value }),
      getMany: (keys) => kv.getMany(keys),
      async list(prefix) {
        const rows = [];
        for await (const row of kv.list(prefix)) rows.push(row);
        return rows;
      },
      transaction(keys, value) {
        const pipeline = client.pipeline();
        keys.forEach((key) => pipeline.kv.set(key, value));
        return pipeline.execute();
      },
      lock: async (name) => (await client.lock(name)).release(),
      async follow(key) {
        const changes = kv.follow(key);
        await changes.next();
        return { next: () => changes.next(), close: () => changes.return() };
      },
      submit: (queue, payload) => client.queue(queue).submit(payload),
      work(queue, concurrency, handler) {
        const stop = new AbortController();
        const running = client.queue(queue).work(handler, { concurrency, signal: stop.signal });
        return () => (stop.abort(), running);
      },
    };
  },
  etcd(address) {
    const client = new (require("etcd3").Etcd3)({ hosts: address });
    return {
      get: (key) => client.get(key).buffer(),
      set: (key, value) => client.put(key).value(value).exec(),
      swap: async (key, value) =>
        (await client.if(key, "Value", "==", value).then(client.put(key).value(value)).commit()).succeeded,
      list: async (prefix) => Object.entries(await client.getAll().prefix(prefix).strings()),
      transaction: (keys, value) =>
        client
          .if(keys[0], "Version", ">", -1)
          .then(...keys.map((key) => client.put(key).value(value)))
          .commit(),
      lock: async (name) => (await client.lock(name).acquire()).release(),
      async follow(key) {
        const watcher = await client.watch().prefix(key).create();
        return { next: () => new Promise((resolve) => watcher.once("put", resolve)), close: () => watcher.cancel() };
      },
    };
  },
  redis(address) {
    const client = new (require("ioredis"))(address);
    return { get: (key) => client.get(key), getMany: (keys) => client.mget(keys) };
  },
  bullmq(address) {
    const { Queue, Worker } = require("bullmq");
    const [host, port] = address.split(":");
    const connection = { host, port: Number(port) };
    const queues = {};
    return {
      submit: (queue, payload) => (queues[queue] ??= new Queue(queue, { connection })).add("job", payload),
      work(queue, concurrency, handler) {
        const worker = new Worker(queue, handler, { connection, concurrency });
        return () => worker.close();
      },
    };
  },
};

const smallKey = (number) => `small/${String(number % KEYS).padStart(5, "0")}`;
const valueOf = (size) => (size > SMALL ? randomBytes(size) : "v".repeat(size));

function check(holds, what) {
  if (!holds) throw new Error(`${what} has a wrong result`);
}

// Each returns the operation, which gets the number of its caller and its own number.
const operations = {
  get: (store, { size }) => async (_, number) =>
    check((await store.get(size > SMALL ? "large" : smallKey(number))).length === size, "get"),
  set(store, { size, name }) {
    const value = valueOf(size);
    return (caller) => store.set(`${name}/${caller}`, value);
  },
  async swap(store, { size, name }) {
    const value = valueOf(size);
    await store.set(name, value);
    return async () => check(await store.swap(name, value), "swap");
  },
  get_many(store, { size }) {
    const keys = Array.from({ length: size }, (_, number) => smallKey(number));
    return async () => check((await store.getMany(keys)).at(-1).length === SMALL, "get_many");
  },
  list(store, { size }) {
    const prefix = smallKey(0).slice(0, -Math.log10(size));
    return async () => check((await store.list(prefix)).length === size, "list");
  },
  transaction(store, { size, name }) {
    const keys = Array.from({ length: size }, (_, number) => `${name}/${number}`);
    return () => store.transaction(keys, valueOf(SMALL));
  },
  lock: (store, { name }) => (caller) => store.lock(`${name}/${caller}`),
  async follow(store, { size, name }, cleanups) {
    const changes = await store.follow(name);
    cleanups.push(changes.close);
    return (_, number) => Promise.all([changes.next(), store.set(name, String(number).padEnd(size, "v"))]);
  },
  submit: (store, { size, name }) => () => store.submit(name, "v".repeat(size)),
};

/** Repeats an operation, and returns the microseconds for one. */
async function repeat(store, request) {
  const cleanups = [];
  const operation = await operations[request.op](store, request, cleanups);
  let number = 0;
  const run = async (secs) => {
    const first = number;
    const begun = performance.now();
    const call = async (_, caller) => {
      do await operation(caller, number++);
      while (performance.now() < begun + secs * 1e3);
    };
    await Promise.all(Array.from({ length: request.in_flight }, call));
    return ((performance.now() - begun) * 1e3) / (number - first);
  };
  await run(request.secs * WARM_UP);
  const us = await run(request.secs);
  await Promise.all(cleanups.map((cleanup) => cleanup()));
  return us;
}

/** Fills a queue, and returns the microseconds from the start of one job to that of the next. */
async function work(store, { name, size, in_flight }) {
  for (let left = size; left > 0; left -= 500)
    await Promise.all(Array.from({ length: Math.min(left, 500) }, () => store.submit(name, "v")));
  const starts = [];
  let stop;
  await new Promise((resolve) => {
    stop = store.work(name, in_flight, async () => void (starts.push(performance.now()) === size && resolve()));
  });
  await stop();
  return ((starts.at(-1) - starts[0]) * 1e3) / (size - 1);
}

async function main(system, address) {
  const store = await stores[system](address);
  for await (const line of createInterface(process.stdin)) {
    const request = JSON.parse(line);
    console.log(await (request.op === "work" ? work : repeat)(store, request));
  }
  process.exit();
}

main(...process.argv.slice(2));
