// Two Socket.IO servers that share a room through Redis, and two rate limiters that share a counter. Each uses its own address.
//
//   node adapter.mjs pubsub|streams LIBRARY HOST:PORT HOST:PORT
//
// The first server broadcasts all the time, and a client of the second listens. `report` returns the counts since the last report.
import { createAdapter } from "@socket.io/redis-adapter";
import { createAdapter as createStreamsAdapter } from "@socket.io/redis-streams-adapter";
import { once } from "node:events";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { RateLimiterRedis } from "rate-limiter-flexible";
import { Server } from "socket.io";
import { io } from "socket.io-client";
import { connect, serve } from "./common.mjs";

const [kind, library, ...addresses] = process.argv.slice(2);
const key = `${kind}-${library}`;
const hosts = [];
for (const address of addresses) {
  const [publisher, subscriber] = [await connect(library, address), await connect(library, address)];
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const adapter = kind === "streams" ? createStreamsAdapter(publisher, { streamName: key, channelPrefix: key }) : createAdapter(publisher, subscriber, { key });
  const server = new Server(http, { adapter });
  const options = { keyPrefix: key, points: 1e9, duration: 3600, useRedisPackage: library.startsWith("redis") };
  hosts.push({ server, port: http.address().port, limiter: new RateLimiterRedis({ storeClient: publisher, ...options }) });
}

let [sent, heard, consumed, failed, counted] = [0, [], 0, 0, 0];
const listener = io(`http://127.0.0.1:${hosts[1].port}`, { transports: ["websocket"] }).on("number", (number) => heard.push(number));
await once(listener, "connect");
// The streams adapter has no position until its first message, so it can miss that one.
let hasPosition = false;
listener.on("first", () => (hasPosition = true));
for (; !hasPosition; await sleep(20)) hosts[0].server.emit("first");

let isRunning = false;
let traffic;
const run = async () => {
  for (; isRunning; await sleep(20)) {
    hosts[0].server.emit("number", ++sent);
    await Promise.all(hosts.map(({ limiter }) => limiter.consume("user").then(() => consumed++, () => failed++)));
  }
};

await serve({
  start: () => {
    [sent, heard, consumed, failed, isRunning] = [0, [], 0, 0, true];
    traffic = run();
    return true;
  },
  report: async () => {
    // Wait for fresh messages, which shows that the subscription is back.
    for (const first = sent + 5; !(heard.at(-1) >= first); ) await sleep(20);
    isRunning = false;
    await traffic;
    while (heard.at(-1) !== sent) await sleep(20);
    const [total, sockets] = [(await hosts[0].limiter.get("user")).consumedPoints, await hosts[0].server.fetchSockets()];
    const unique = new Set(heard).size;
    const report = { sent, lost: sent - unique, repeated: heard.length - unique, consumed, failed, counted: total - counted };
    counted = total;
    return { ...report, sockets: sockets.length };
  },
});
