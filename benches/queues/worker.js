// The Node programs of scripts/soak/queues.sh and backlog.sh:
// worker.js quorate SERVERS | refill SERVERS CONCURRENCY | bullmq PORT | fill-bullmq PORT COUNT

const CONCURRENCY = 256;
const CHUNK = 1_000;
const [program, address, count] = process.argv.slice(2);
const connection = { host: "127.0.0.1", port: Number(address) };

async function openQueue() {
  const { Client } = await import("../../sdk/typescript/dist/node/index.js");
  return new Client(address.split(",")).queue("bench");
}

const programs = {
  async quorate() {
    const queue = await openQueue();
    await queue.work(async () => {}, { concurrency: CONCURRENCY });
  },
  // Each job submits another one, so the backlog keeps its size.
  async refill() {
    const queue = await openQueue();
    await queue.work(async () => void (await queue.submit("")), { concurrency: Number(count) });
  },
  bullmq() {
    const { Worker } = require("bullmq");
    new Worker("bench", async () => {}, { connection, concurrency: CONCURRENCY });
  },
  async "fill-bullmq"() {
    const { Queue } = require("bullmq");
    const queue = new Queue("bench", { connection });
    for (let left = Number(count); left > 0; left -= CHUNK) {
      await queue.addBulk(Array.from({ length: Math.min(left, CHUNK) }, () => ({ name: "empty", data: {} })));
    }
    await queue.close();
  },
};

programs[program]();
