// The TypeScript client, as a driver for the fault cases. `quorate_harness::driver` has the protocol.
const { once } = require("node:events");
const { appendFileSync, existsSync } = require("node:fs");
const { createInterface } = require("node:readline");

// The TTL of what must not end by itself.
const LONG_MS = 600_000;

async function kinds(client, name) {
  const { kv } = client;
  const [a, b] = [`${name}/a`, `${name}/b`];
  const results = [await kv.get(a), await kv.set(a, 100, { ifAbsent: true })];
  results.push(await kv.set(a, "x", { ifAbsent: true }), await kv.set(a, "x", { ifValue: "99" }));
  results.push(await kv.set(a, "off", { ifValue: "100", ttlMs: LONG_MS }), await kv.get(a));
  const both = client.pipeline();
  both.kv.set(b, Uint8Array.of(55));
  both.kv.get(b);
  both.kv.delete(`${name}/c`);
  results.push(...(await both.execute()));
  const rows = [];
  for await (const row of kv.list(`${name}/`)) rows.push(row);
  return [...results, rows, await kv.delete(a), await kv.delete(a)];
}

function entryJson(entry) {
  return entry && { value: entry.value, mod_revision: entry.modRevision, expires: entry.ttlMs !== null };
}

async function revisions(kv, name) {
  const key = `${name}-revised`;
  const absent = entryJson(await kv.entry(key));
  const first = await kv.put(key, "a", { ifRevision: 0, ttlMs: LONG_MS });
  const read = await kv.entry(key);
  const second = await kv.put(key, `${read.value}b`, { ifRevision: read.modRevision, keepTtl: true });
  const results = { absent, first, read: entryJson(read), second, listed: [], deletes: [] };
  results.stale_set = await kv.set(key, "x", { ifRevision: first });
  results.conflict = await kv.put(key, "x", { ifRevision: first }).catch((error) => error.current);
  results.kept = entryJson(await kv.entry(key));
  for await (const row of kv.rows(key)) results.listed.push(row.modRevision);
  for (const condition of [{ ifRevision: first }, { ifValue: "a" }, { ifRevision: second }])
    results.deletes.push(await kv.delete(key, condition));
  return { ...results, deleted: entryJson(await kv.entry(key)) };
}

const waits = {
  watch: ({ client, name, signal }) => client.counter(name).watch({ from: 0, signal }).next(),
  lock: ({ client, name, signal }) => client.lock(name, { ttlMs: LONG_MS, signal }),
  async leader({ client, name, signal }) {
    for await (const leader of client.election(`${name}-leader`).observe({ signal })) if (leader) return;
  },
  async poll({ client, name }) {
    while (!(await client.longPoll("locks", "leader", { name: `${name}-leader` }, { waitMs: 60_000 })).leader);
  },
  job: ({ client, job }) => client.queue("unserved").wait(job),
  worker({ client, name }) {
    const stop = new AbortController();
    return client.queue(name).work(() => stop.abort(), { leaseMs: LONG_MS, signal: stop.signal });
  },
};

async function cancel(afterMs, call) {
  const signal = AbortSignal.timeout(afterMs);
  await call(signal).catch((error) => {
    if (!signal.aborted) throw error;
  });
}

function blockUntil(path) {
  appendFileSync(`${path}.begun`, ".");
  while (!existsSync(path)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
}

function operations(quorate, settings) {
  const connect = () =>
    new quorate.Client(settings.servers.length > 0 ? settings.servers : undefined, {
      ca: settings.ca ?? undefined,
      token: settings.token ?? undefined,
      tokenFile: settings.token_file ?? undefined,
      discover: settings.discover,
      timeoutMs: settings.timeout_ms ?? undefined,
      sessionTtlMs: settings.session_ttl_ms,
    });
  const { name } = settings;
  const client = connect();
  const counter = client.counter(name);
  const ended = [];
  const closed = [];
  let events, changes, mirror, lock, lease, finish;
  let calls = 0;
  const finished = new Promise((resolve) => (finish = resolve));
  const handle = async (job) => {
    const { payload } = job;
    calls++;
    if (payload === "hold") await finished;
    if (payload === "fail") throw new Error("out of paper");
    if (payload === "final") throw new quorate.FinalError("out of paper");
    if (payload === "crash") throw Object.create(null);
    if (payload === "long") return "x".repeat(65_537);
    if (payload === "binary") return Uint8Array.of(97, 0xff);
    if (payload.startsWith("resume ")) {
      if (job.attempt > 1) return job.lastProgress;
      job.progress(payload);
      throw new Error("interrupted");
    }
    if (payload === "count") job.completion.counter(name).add(1);
    if (payload === "later" && !job.lastProgress) {
      job.progress("postponed");
      job.postpone(10);
    }
    if (payload === "slot") {
      if (!job.postponements) job.postpone(10);
      return [job.slot.getTime(), job.postponements];
    }
    if (payload.startsWith("/")) blockUntil(payload);
    return payload;
  };
  return {
    add: ({ timeout_ms }) => counter.add(1, { timeoutMs: timeout_ms }),
    get: ({ timeout_ms }) => counter.get({ timeoutMs: timeout_ms }),
    async add_among_gets({ timeout_ms }) {
      const getTwice = () => Promise.allSettled([1, 2].map(() => counter.get({ timeoutMs: timeout_ms })));
      let isAdding = true;
      const earlier = (async () => {
        while (isAdding) await getTwice();
      })();
      const added = await counter.add(1, { timeoutMs: timeout_ms }).finally(() => (isAdding = false));
      const later = (await getTwice()).filter(({ status }) => status === "fulfilled");
      await earlier;
      return Math.min(Number(added), ...later.map(({ value }) => Number(value)));
    },
    async adds({ count, in_flight }) {
      const values = [];
      const start = performance.now();
      const call = async () => {
        while (count-- > 0) values.push(await counter.add(1));
      };
      await Promise.all(Array.from({ length: in_flight }, call));
      return { seconds: (performance.now() - start) / 1000, values };
    },
    async atomic({ amount }) {
      const replies = await client.atomic([1, amount].map((each) => ({ counter: { add: { name, amount: each } } })));
      return replies.map((reply) => reply.value);
    },
    watch({ after }) {
      events = counter.watch({ from: after });
    },
    next: async () => (await events.next()).value.value,
    async lock({ ttl_ms }) {
      lock = await client.lock(name, { ttlMs: ttl_ms });
      return lock.token;
    },
    fenced_add: () => lock.client.counter(name).add(1),
    is_lost: () => lock.signal.aborted,
    async until_lost() {
      if (!lock.signal.aborted) await once(lock.signal, "abort");
    },
    async release() {
      await lock.release();
    },
    async nested_add() {
      const inner = await lock.client.lock(`${name}-inner`, { ttlMs: LONG_MS });
      return inner.client.counter(name).add(1).finally(() => inner.release());
    },
    async block({ held, lose }) {
      const take = {
        lock: () => client.lock(name),
        leadership: () => client.election(name).campaign("me"),
        lease: () => client.lease({ ttlMs: LONG_MS }),
      };
      const resource = await take[held]();
      if (lose && held === "lease") await client.leases.revoke(resource.id);
      else if (lose) await client.call("locks", "force_release", { name });
      // Node 20 cannot parse `await using`.
      await resource[Symbol.asyncDispose]();
    },
    add_with_fence: ({ token }) => client.fenced(String(token)).counter(name).add(1),
    async lease({ ttl_ms }) {
      lease = await client.lease({ ttlMs: ttl_ms });
      await client.counter(`${name}-leased`).set(1, { lease: lease.id });
      return lease.id;
    },
    revoke: () => lease.revoke(),
    async list() {
      const rows = [];
      for await (const row of client.counters({ prefix: "many/" })) rows.push(row);
      return rows;
    },
    get_many: ({ count }) => client.getCounters(Array.from({ length: count }, (_, n) => `many/${n}`)),
    keys: async () => ({ kinds: await kinds(client, name), revisions: await revisions(client.kv, name) }),
    fenced_set: () => lock.client.kv.set(name, "x"),
    follow() {
      changes = client.kv.follow("config/");
    },
    next_changes: async () => Object.fromEntries((await changes.next()).value),
    follow_within({ max_silence_ms }) {
      changes = client.kv.follow("config/", { maxSilenceMs: max_silence_ms });
    },
    follow_age: () => changes.ageMs,
    async mirror({ max_silence_ms }) {
      mirror = await client.kv.mirror("config/", { maxSilenceMs: max_silence_ms });
    },
    mirrored: () => Object.fromEntries(mirror.snapshot()),
    async wait_for_key({ after, timeout_ms }) {
      const entry = await client.kv.wait("config/flag", { after, timeoutMs: timeout_ms });
      return entry?.deleted ? "deleted" : entryJson(entry);
    },
    async sum() {
      let sum = 0;
      for await (const [, value] of client.kv.list("config/")) sum += Number(value);
      return sum;
    },
    delete_prefix: () => client.kv.deletePrefix(`${name}/`),
    async submit_special() {
      const queue = client.queue(name);
      await queue.limit(1000, { perKey: true });
      await queue.schedule(name, "slot", { cron: "0 3 1 1 *" });
      return [await queue.submit("fail", { atMostOnce: true }), await queue.runSchedule(name)];
    },
    dead: async () => (await client.queue(name).dead()).map(({ id }) => id),
    poll_held: async ({ token, wait_ms }) =>
      (await client.longPoll("locks", "held", { token }, { waitMs: wait_ms })).held,
    is_writable: async () => (await client.health()).writable,
    async take() {
      await client.limit(name, { rate: 100, perMs: 60_000 }).take(1, { waitMs: 60_000 });
    },
    work({ lease_ms }) {
      client.queue(name).work(handle, { leaseMs: lease_ms });
    },
    pool({ concurrency, job_timeout_ms }) {
      client.queue(name).work(handle, { leaseMs: LONG_MS, concurrency, jobTimeoutMs: job_timeout_ms });
    },
    async work_briefly({ stop_after_ms }) {
      let timer;
      const handle = () => void (timer ??= setTimeout(() => process.kill(process.pid, "SIGTERM"), stop_after_ms));
      await client.queue(name).work(handle, { leaseMs: LONG_MS, concurrency: 4, stopOn: ["SIGTERM"] });
    },
    async checkout({ amount }) {
      const order = client.pipeline({ idempotencyKey: name });
      const sold = order.counter(name).add(amount, { max: 10 });
      const job = order.queue(name).enqueue({ amount }, { unique: "order" });
      await order.execute();
      return [sold.value, job.value.id, job.value.created];
    },
    async schedule() {
      await client.queue(name).schedule(name, "count", { everyMs: 1_000 });
      return (await client.queue(name).schedules()).map((row) => row.name);
    },
    finish() {
      finish();
      return calls;
    },
    async wait_for_job({ job }) {
      const { state, attempts, result } = await client.queue(name).wait(job);
      return [state, attempts, result];
    },
    begin_waits({ job }) {
      for (const [kind, wait] of Object.entries(waits)) {
        wait({ client: connect(), name: `${name}-awaited`, job }).then(() => ended.push(kind));
      }
    },
    ended_waits: () => ended,
    async use_and_close() {
      const client = connect();
      await client.counter(name).add(1);
      await waits.watch({ client, name });
      await waits.lock({ client, name });
      await client.close();
      closed.push(client);
    },
    async cancel_reads({ count }) {
      await Promise.all(Array.from({ length: count }, (_, n) => cancel(n % 20, (signal) => counter.get({ signal }))));
    },
    async cancel_waits({ after_ms }) {
      for (const wait of [waits.lock, waits.leader, waits.watch]) {
        await cancel(after_ms, (signal) => wait({ client, name, signal }));
      }
    },
  };
}

async function main() {
  const quorate = await import(process.env.TYPESCRIPT_CLIENT);
  const kinds = new Map([
    [quorate.RefusedError, "refused"],
    [quorate.NotAppliedError, "not_applied"],
    [quorate.OutcomeUnknownError, "unknown"],
  ]);
  const run = operations(quorate, JSON.parse(process.argv[2]));
  for await (const line of createInterface({ input: process.stdin })) {
    const request = JSON.parse(line);
    let reply;
    try {
      reply = { ok: (await run[request.op](request)) ?? null };
    } catch (error) {
      const kind = kinds.get(error.constructor);
      if (!kind) throw error;
      reply = { error: { kind, code: error.refusal ?? error.code, message: error.message } };
    }
    console.log(JSON.stringify(reply, (_, value) => (typeof value === "bigint" ? Number(value) : value)));
  }
}

main();
