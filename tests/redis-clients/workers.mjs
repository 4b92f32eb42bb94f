// The commands of workers.py with BullMQ, or with a library that waits in BLPOP.
//
//   REDIS_ADDRESS=HOST:PORT node workers.mjs bullmq|LIBRARY
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { connect, serve } from "./common.mjs";

const PAUSE_MS = 100;
const WORK_MS = 50;
const TIMEOUT_MS = 90_000;

const library = process.argv[2];
const address = process.env.REDIS_ADDRESS;
const accepted = [];
const runs = [];
const errors = [];

const noteError = (error) => void errors.push(String(error));
const run = async (number) => {
  await sleep(WORK_MS);
  runs.push(Number(number));
};

/** Starts a worker with default settings. Returns the function that adds a job. */
const startBullmq = async (name) => {
  const { Queue, Worker } = await import("bullmq");
  const { default: Redis } = await import("ioredis-6");
  const open = () => new Redis(`redis://${address}`, { maxRetriesPerRequest: null });

  new Worker(name, ({ data }) => run(data), { connection: open() }).on("error", noteError);
  const queue = new Queue(name, { connection: open() }).on("error", noteError);
  return (number) => queue.add("job", number);
};

/** Connects without an error listener. Returns the function that sends a command. */
const openSender = async () => {
  const client = await connect(library, address);
  if (library.startsWith("ioredis")) return (...words) => client.call(...words);
  if (library !== "redis-3") return (...words) => client.sendCommand(words);
  return (name, ...words) => promisify(client.send_command).call(client, name, words);
};

/** Starts a loop of BLPOP without a timeout. Returns the function that adds a job. */
const startList = async (name) => {
  const key = `${library}:${name}`;
  const producer = await openSender();
  const consumer = await openSender();
  const consume = async () => {
    for (;;) await consumer("BLPOP", key, "0").then(([, number]) => run(number), noteError);
  };

  consume();
  return (number) => producer("RPUSH", key, String(number));
};

const startWorker = library === "bullmq" ? startBullmq : startList;
const idle = await startWorker("idle");
const busy = await startWorker("busy");

let lastNumber = 0;
const add = async (queue) => {
  const number = ++lastNumber;
  await queue(number).then(() => accepted.push(number), noteError);
  return number;
};

let isProducing = false;
let production;
const produce = async () => {
  for (; isProducing; await sleep(PAUSE_MS)) await add(busy);
};

await serve({
  start: () => {
    isProducing = true;
    production = produce();
    return null;
  },
  report: async () => {
    isProducing = false;
    await production;

    // Each worker does its jobs in order, so no earlier job can follow these.
    const lastJobs = [await add(idle), await add(busy)];
    const isWorking = () => lastJobs.every((number) => runs.includes(number));
    const deadline = Date.now() + TIMEOUT_MS;
    while (!isWorking() && Date.now() < deadline) await sleep(WORK_MS);

    const jobs = accepted.splice(0);
    return {
      is_working: isWorking(),
      accepted: jobs.length,
      lost: jobs.filter((number) => !runs.includes(number)).length,
      doubled: runs.length - new Set(runs).size,
      errors: errors.splice(0),
    };
  },
});
