// The TypeScript client, as a driver for the fault cases. `quorate_harness::driver` has the protocol.
const { once } = require("node:events");
const { createInterface } = require("node:readline");

function operations(client, name) {
  const counter = client.counter(name);
  let events, lock;
  return {
    add: ({ timeout_ms }) => counter.add(1, { timeoutMs: timeout_ms }),
    get: ({ timeout_ms }) => counter.get({ timeoutMs: timeout_ms }),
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
  };
}

async function main() {
  const quorate = await import("../../../../sdk/typescript/dist/node/index.js");
  const kinds = new Map([
    [quorate.RefusedError, "refused"],
    [quorate.NotAppliedError, "not_applied"],
    [quorate.OutcomeUnknownError, "unknown"],
  ]);
  const settings = JSON.parse(process.argv[2]);
  const client = new quorate.Client(settings.servers, {
    ca: settings.ca ?? undefined,
    token: settings.token ?? undefined,
    timeoutMs: settings.timeout_ms,
    sessionTtlMs: settings.session_ttl_ms,
  });
  const run = operations(client, settings.name);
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
