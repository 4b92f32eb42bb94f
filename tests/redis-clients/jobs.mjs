// A BullMQ queue and its worker. Each uses its own address.
//
//   node jobs.mjs HOST:PORT HOST:PORT
//
// `report` waits for the jobs that were accepted since `start`, and returns their number.
import { FlowProducer, Queue, Worker } from "bullmq";
import Redis from "ioredis-6";
import { setTimeout as sleep } from "node:timers/promises";
import { serve } from "./common.mjs";

const [producer, consumer] = process.argv.slice(2).map((address) => new Redis(`redis://${address}`, { maxRetriesPerRequest: null }));
const [queue, flows] = [new Queue("jobs", { connection: producer }), new FlowProducer({ connection: producer })];
const waiting = new Set();
const done = new Set();
// Short locks return a job soon if the reply that gave it to the worker was lost.
const options = { connection: consumer, lockDuration: 4000, stalledInterval: 1000, maxStalledCount: 10, runRetryDelay: 500, concurrency: 4 };
await new Worker("jobs", async ({ data }) => void done.add(data), options).waitUntilReady();

let [number, isRunning] = [0, false];
let traffic;
// A flow is a transaction of Lua scripts.
const add = (data) => (data % 2 ? queue.add("job", data) : flows.add({ name: "job", queueName: "jobs", data }));
const run = async () => {
  for (; isRunning; await sleep(50)) await add(++number).then(() => waiting.add(number), () => {});
};

await serve({
  start: () => {
    isRunning = true;
    waiting.clear();
    traffic = run();
    return true;
  },
  report: async () => {
    isRunning = false;
    await traffic;
    // Both kinds of job must be accepted again.
    for (const data of [++number, ++number]) await add(data).then(() => waiting.add(data));
    while ([...waiting].some((data) => !done.has(data))) await sleep(20);
    return waiting.size;
  },
});
